//! Asks all sentinels at once, and decides whom to believe.

use std::time::Duration;

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use redis::{AsyncConnectionConfig, ProtocolVersion};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::pause::Stage;
use super::report::Report;
use super::{Access, Address, Shared};
use crate::connect_error::{Peer, explain};

/// How much slower than the fastest sentinel another may be, apart from the link's latency.
const PATIENCE: Duration = Duration::from_millis(500);

/// What the sentinels' reports add up to.
pub(super) struct Verdict {
    pub(super) master: Result<Address>,
    pub(super) epoch: u64,
    /// Set if the master is being replaced, or its successor is not known yet.
    pub(super) failover: Option<Stage>,
}

impl Shared {
    /// Asks the configured sentinels, and all that are being followed. Each report of a configured
    /// one is passed to `on_report` as it arrives.
    ///
    /// # Errors
    ///
    /// Fails if none of the configured ones responds.
    pub(super) async fn survey(
        &self,
        access: &Access,
        on_report: impl Fn(&Report),
    ) -> Result<Verdict> {
        let configured = &self.sentinels.hosts;
        let mut requests = JoinSet::new();
        for (index, host) in configured.iter().enumerate() {
            let client = self.client(host, access, ProtocolVersion::RESP2)?;
            let service = self.sentinels.service.clone();
            let settings = self.connection_settings();
            requests.spawn(async move {
                let asking = async {
                    let opening = client.get_multiplexed_async_connection_with_config(&settings);
                    Report::request(&mut opening.await?, &service).await
                };
                (index, asking.await)
            });
        }

        // Behind a load balancer, a subscription may reach another sentinel than a new connection.
        for (index, followed) in (configured.len()..).zip(self.attempts.borrow().values().flatten())
        {
            let mut connection = followed.connection.clone();
            let service = self.sentinels.service.clone();
            requests
                .spawn(async move { (index, Report::request(&mut connection, &service).await) });
        }

        // Only the sentinel in charge knows of a failover, so the first report is not enough.
        let began = Instant::now();
        let mut deadline = None;
        let mut reports = Vec::from_iter((0..requests.len()).map(|_| None));
        let mut failure = None::<Error>;
        let mut has_response = false;
        loop {
            let next = match deadline {
                Some(deadline) => timeout_at(deadline, requests.join_next()).await.ok().flatten(),
                None => requests.join_next().await,
            };
            let Some(Ok((index, reply))) = next else { break };

            match reply {
                reply if index >= configured.len() => reports[index] = reply.ok().flatten(),
                Ok(report) => {
                    if let Some(report) = &report {
                        on_report(report);
                        deadline.get_or_insert(began + 2 * began.elapsed() + PATIENCE);
                    }
                    has_response = true;
                    reports[index] = report;
                }
                // A rejection says more than a sentinel that is down.
                Err(error) if failure.as_ref().is_none_or(Error::is_unavailable) => {
                    let over_tls = Some(self.connector.config.is_over_tls());
                    failure = Some(explain(error, Peer::Sentinels, over_tls));
                }
                Err(_) => {}
            }
        }

        let (configured, announced) = reports.split_at(configured.len());
        match failure {
            Some(failure) if !has_response => Err(failure),
            _ => Ok(judge(configured, announced)),
        }
    }

    pub(super) fn connection_settings(&self) -> AsyncConnectionConfig {
        let limit = Some(self.connector.config.options().timeouts().connect);
        AsyncConnectionConfig::new().set_connection_timeout(limit).set_response_timeout(limit)
    }
}

/// Believes the configured sentinels with the highest epoch, and among those the majority.
///
/// The `announced` ones can only show that the master is changing. Behind NAT, their addresses may
/// lead to the sentinels of another deployment.
fn judge(configured: &[Option<Report>], announced: &[Option<Report>]) -> Verdict {
    let Some(epoch) = configured.iter().flatten().map(|report| report.epoch).max() else {
        let message = "the sentinels have no working master with this name; check the name";
        return Verdict { master: Err(unavailable(message)), epoch: 0, failover: None };
    };

    let newest = configured.iter().flatten().filter(|report| report.epoch == epoch);
    let named: Vec<_> = newest.filter_map(|report| report.master.as_ref()).collect();
    let votes = |master: &&Address| named.iter().filter(|other| *other == master).count();
    let master = named.iter().copied().rev().max_by_key(votes).cloned().ok_or_else(|| {
        unavailable("the sentinels report that the master is down, and have not replaced it yet")
    });

    let all = configured.iter().chain(announced).flatten();
    Verdict { master, epoch, failover: all.filter_map(|report| report.stage(epoch)).max() }
}

fn unavailable(message: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(epoch: u64, port: u16) -> Option<Report> {
        let master = Some((String::new(), port));
        Some(Report { epoch, master, ..Report::default() })
    }

    fn port(configured: &[Option<Report>], announced: &[Option<Report>]) -> (u16, bool) {
        let verdict = judge(configured, announced);
        (verdict.master.unwrap().1, verdict.failover.is_some())
    }

    #[test]
    fn believes_the_highest_epoch_and_then_the_majority() {
        assert_eq!(port(&[report(1, 1), None, report(2, 2), report(1, 1)], &[]), (2, false));
        assert_eq!(port(&[report(0, 1), report(0, 2), report(0, 2)], &[]), (2, false));
        assert_eq!(port(&[report(0, 1), report(0, 2)], &[]), (1, false));
    }

    #[test]
    fn announced_sentinel_never_names_the_master() {
        assert_eq!(port(&[report(1, 1)], &[report(7, 2)]), (1, true));
    }
}
