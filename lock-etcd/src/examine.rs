//! The checks of `lockctl doctor`.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use lock_core::Result;
use lock_core::backend::{Examine, Finding, async_trait, limited};
use lock_core::clock::SystemClock;

use crate::net::proto::{Header, MemberList, MemberStatus, Txn};
use crate::net::{Connection, Endpoint, Reason};
use crate::ops::Store;

/// A history of this many revisions takes tens of megabytes.
const LONG_HISTORY: i64 = 100_000;

#[async_trait]
impl Examine for Store {
    async fn examine(&self) -> Result<Vec<Finding>> {
        let endpoints = &self.client.dialer.endpoints;
        let members: Vec<_> = endpoints.iter().map(|one| self.examine_member(one)).collect();
        let (mut findings, mut clusters, mut reached) =
            (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for (endpoint, examined) in endpoints.iter().zip(join_all(members).await) {
            let name = &endpoint.authority;
            match examined {
                Ok((header, found)) => {
                    clusters.insert(header.cluster_id);
                    reached.insert(header.member_id);
                    findings.extend(found);
                }
                Err(error) => findings.push(Finding::problem(
                    format!("{name} is not usable: {error:#}"),
                    "the cluster tolerates one failure fewer; repair the member, or remove it from \
                     the URL",
                )),
            }
        }
        if clusters.len() > 1 {
            findings.push(Finding::problem(
                format!("the endpoints belong to {} different clusters", clusters.len()),
                "clients of different clusters can hold the same lock; list the members of only one",
            ));
        }
        findings.extend(self.examine_quota().await?);
        findings.extend(self.examine_permission().await?);
        findings.extend(self.examine_history().await?);
        findings.extend(examine_size(&*self.client.connection().await?, reached.len()).await?);
        Ok(findings)
    }
}

impl Store {
    /// Returns a member's identity, and what it reports about itself.
    async fn examine_member(&self, endpoint: &Endpoint) -> Result<(Header, Vec<Finding>)> {
        let (dialer, name) = (&self.client.dialer, &endpoint.authority);
        let (connection, header) = dialer.dial_member(endpoint).await?;
        let status = limited(&SystemClock, dialer.timeout, connection.call(&MemberStatus {})).await;
        let Some(status) = unless_denied(status)? else {
            let what = format!("{name} responds, but shows its status only to `root`");
            return Ok((header, vec![Finding::fine(what)]));
        };
        let (version, megabytes) =
            (&status.version, status.db_size.unsigned_abs().div_ceil(1 << 20));
        let what = format!("{name} runs etcd {version}, with a database of {megabytes} MiB");
        let mut numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
        let mut findings = vec![match (numbers.next(), numbers.next()) < (Some(3), Some(4)) {
            true => Finding::problem(what, "this version is not supported; use 3.4 or later"),
            false => Finding::fine(what),
        }];
        let alarms = status.errors.iter().filter(|alarm| !alarm.contains("NOSPACE"));
        findings.extend(alarms.map(|alarm| {
            let advice = "requests may fail; see the member's log";
            Finding::problem(format!("{name} reports: {}", alarm.trim()), advice)
        }));
        Ok((header, findings))
    }

    /// Tries to grant a lease, because recent versions show their alarms only to `root`.
    async fn examine_quota(&self) -> Result<Option<Finding>> {
        let Err(error) = self.client.grant(1).await else { return Ok(None) };
        if Reason::of(&error) != Some(Reason::NoSpace) {
            return Err(error);
        }
        Ok(Some(Finding::problem(
            "the storage quota is full, and etcd has raised its NOSPACE alarm",
            "no lock can be acquired; compact and defragment the cluster, then run `etcdctl alarm \
             disarm`",
        )))
    }

    async fn examine_permission(&self) -> Result<Option<Finding>> {
        let write = self.client.txn(Txn::of([self.keys.nothing().delete()])).await;
        Ok(unless_denied(write)?.is_none().then(|| {
            let advice = "it can only inspect locks; grant its role `readwrite` on the prefix";
            Finding::problem("the user may not write under the prefix", advice)
        }))
    }

    /// Finds out whether old revisions are compacted, by reading one.
    async fn examine_history(&self) -> Result<Option<Finding>> {
        let revision = self.prepare().await?.revision;
        let mut read = self.keys.nothing().get();
        match &mut read.range {
            Some(range) if revision > LONG_HISTORY => range.revision = revision - LONG_HISTORY,
            _ => return Ok(None),
        }
        match self.client.txn(Txn::of([read])).await {
            Err(error) if Reason::of(&error) == Some(Reason::Compacted) => Ok(None),
            Err(error) => Err(error),
            Ok(_) => Ok(Some(Finding::problem(
                format!("etcd keeps more than {LONG_HISTORY} old revisions"),
                "every lock adds two, until the quota is full; set `--auto-compaction-retention` \
                 if it is not set",
            ))),
        }
    }
}

async fn examine_size(connection: &Connection, reached: usize) -> Result<Option<Finding>> {
    let Some(list) = unless_denied(connection.call(&MemberList {}).await)? else { return Ok(None) };
    let voters = list.members.iter().filter(|member| !member.is_learner).count();
    let what = format!("voting members: {voters}; reached through the URL: {reached}");
    Ok(Some(match (voters, reached) {
        (..3, _) => Finding::problem(what, "locks stop working if one member fails; run three"),
        (_, 1) => Finding::problem(
            what,
            "the client cannot fail over, unless the endpoint is a load balancer; list all members",
        ),
        _ => Finding::fine(what),
    }))
}

fn unless_denied<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_denied() => Ok(None),
        result => result.map(Some),
    }
}
