//! The checks of `lockctl doctor`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use lock_core::Result;
use lock_core::backend::{Examine, Finding, async_trait, limited};
use lock_core::clock::SystemClock;

use crate::net::proto::{Header, MemberList, MemberStatus, Range, Txn};
use crate::net::{Connection, Endpoint, Reason};
use crate::ops::{Store, wall_micros};

/// A history of this many revisions takes tens of megabytes.
const LONG_HISTORY: i64 = 100_000;

/// How long connecting waits for the version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(1);

/// By how many microseconds tokens may be ahead of this host's clock without a warning.
const MAX_TOKEN_LEAD: u64 = 5_000_000;

#[async_trait]
impl Examine for Store {
    async fn examine(&self) -> Result<Vec<Finding>> {
        let endpoints = &self.client.dialer.endpoints;
        let members: Vec<_> = endpoints.iter().map(|one| self.examine_member(one)).collect();

        let mut findings = Vec::new();
        let mut clusters = BTreeSet::new();
        let mut reached = BTreeSet::new();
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
        let revision = self.prepare().await?.revision;
        findings.extend(self.examine_history(revision).await?);
        findings.extend(self.examine_base(revision));
        findings.push(examine_size(&*self.client.connection().await?, reached.len()).await?);
        Ok(findings)
    }
}

impl Store {
    /// Logs a warning if the member in use runs a version with known bugs. Recent versions show
    /// their status only to `root`.
    pub(crate) async fn warn_if_outdated(connection: &Connection) {
        let status =
            limited(&SystemClock, VERSION_TIMEOUT, connection.call(&MemberStatus {})).await;
        if let Ok(status) = status
            && let Some(advice) = outdated(&status.version)
        {
            tracing::warn!(version = status.version, "etcd is out of date: {advice}");
        }
    }

    /// Returns a member's identity, and what it reports about itself.
    async fn examine_member(&self, endpoint: &Endpoint) -> Result<(Header, Vec<Finding>)> {
        let dialer = &self.client.dialer;
        let name = &endpoint.authority;
        let (connection, header) = dialer.dial_member(endpoint).await?;
        let status = limited(&SystemClock, dialer.timeout, connection.call(&MemberStatus {})).await;
        let Some(status) = unless_denied(status)? else {
            let what = format!(
                "{name} responds, but its version and alarms are unknown; run `etcdctl endpoint \
                 status` as `root`"
            );
            return Ok((header, vec![Finding::unknown(what)]));
        };

        let version = &status.version;
        let megabytes = status.db_size.unsigned_abs().div_ceil(1 << 20);
        let what = format!("{name} runs etcd {version}, with a database of {megabytes} MiB");
        let mut findings = vec![match outdated(version) {
            Some(advice) => Finding::problem(what, advice),
            None => Finding::fine(what),
        }];

        // `examine_quota` reports a full quota, once for the whole cluster.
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

    fn examine_base(&self, revision: i64) -> Option<Finding> {
        let lead =
            self.base()?.saturating_add(revision.unsigned_abs()).checked_sub(wall_micros())?;
        (lead > MAX_TOKEN_LEAD).then(|| {
            Finding::problem(
                format!("fencing tokens are {} s ahead of this host's clock", lead / 1_000_000),
                "they would fall if the base were deleted or the cluster rebuilt before that time",
            )
        })
    }

    /// Finds out whether old revisions are compacted, by reading one.
    async fn examine_history(&self, revision: i64) -> Result<Option<Finding>> {
        if revision <= LONG_HISTORY {
            return Ok(None);
        }
        let old = Range { revision: revision - LONG_HISTORY, ..self.keys.nothing().range() };
        match self.client.read(old).await {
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

async fn examine_size(connection: &Connection, reached: usize) -> Result<Finding> {
    let Some(list) = unless_denied(connection.call(&MemberList {}).await)? else {
        return Ok(Finding::unknown(
            "the cluster's members are unknown; run `etcdctl member list` as `root`",
        ));
    };
    // A proxy lists itself as the only member, without an id.
    if list.members.iter().any(|member| member.id == 0) {
        return Ok(Finding::problem(
            "the endpoint is etcd's `grpc-proxy`",
            "it can confirm keep-alives that the leader has not received; list the members instead",
        ));
    }

    let voters = list.members.iter().filter(|member| !member.is_learner).count();
    let what = format!("voting members: {voters}; reached through the URL: {reached}");
    Ok(match (voters, reached) {
        (..3, _) => Finding::problem(what, "locks stop working if one member fails; run three"),
        (_, 1) => Finding::problem(
            what,
            "the client cannot fail over, unless the endpoint is a load balancer; list all members",
        ),
        _ => Finding::fine(what),
    })
}

fn unless_denied<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_denied() => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the advice for a version that is too old.
fn outdated(version: &str) -> Option<&'static str> {
    let numbers = version.split(['.', '-']).map_while(|number| number.parse().ok());
    match numbers.collect::<Vec<u32>>()[..] {
        [..3, ..] | [3, ..4, ..] => Some("this version is not supported; use 3.4.20 or later"),
        [3, 4, ..20, ..] | [3, 5, ..7, ..] => Some(
            "in this version, a full quota costs every held lock, and a new member can reject \
             logins; use at least 3.4.20 or 3.5.7",
        ),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_patch_releases_are_outdated() {
        for version in ["3.3.27", "3.4.19", "3.5.0-rc.1", "3.5.6"] {
            assert!(outdated(version).is_some(), "{version}");
        }
        for version in ["3.4.20", "3.5.7", "3.6.0", "4.0.0"] {
            assert_eq!(outdated(version), None, "{version}");
        }
    }
}
