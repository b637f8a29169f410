//! Reports the sentinels that could start a failover without this client noticing.

use lock_core::__private::warn;
use lock_core::backend::Finding;
use lock_core::{Error, ErrorKind};
use tokio::time::timeout;

use super::peers::{Attempts, Roster};
use super::{Address, Deployment, Shared};

const RISK: &str = "can give two holders, and lose writes";

impl Deployment {
    /// Returns a problem for each sentinel that is not followed, or else one finding about all.
    pub(crate) async fn examine(&self) -> Vec<Finding> {
        // A configured sentinel may time out, and then a peer.
        let limit = 3 * self.connector().config.options().timeouts().connect;
        let has_all = |attempts: &Attempts| self.shared.has_tried_all(attempts);
        let _ = timeout(limit, self.shared.attempts.subscribe().wait_for(has_all)).await;

        let attempts = self.shared.attempts.borrow();
        let mut hosts = Vec::from_iter(Roster::new(&attempts).wanted(&self.shared.sentinels.hosts));
        hosts.sort();
        let failure = |host| match attempts.get(host) {
            Some(Ok(followed)) => followed.is_denied.then(denial),
            Some(Err(error)) => Some(error.clone()),
            None => Some(Error::new(ErrorKind::Unavailable, "it has not responded")),
        };
        let problem = |host| {
            let (what, advice) = describe(host, &failure(host)?);
            Some(Finding::problem(what, advice))
        };

        let problems: Vec<_> = hosts.iter().filter_map(problem).collect();
        if problems.is_empty() { vec![examine_peers(&attempts)] } else { problems }
    }
}

impl Shared {
    /// Logs that a sentinel has rejected this client, unless one has done so before.
    pub(super) fn warn_once(&self, host: &Address, error: &Error) {
        let (what, advice) = describe(host, error);
        self.warning.call_once(|| warn("redis", &format!("{what}. {advice}")));
    }
}

pub(super) fn denial() -> Error {
    Error::new(ErrorKind::Denied, "its ACL denies this user a subscription")
}

/// Returns what is wrong with a sentinel, and what to do about it.
fn describe((host, port): &Address, error: &Error) -> (String, String) {
    let remedy = if error.is_denied() {
        "Give every sentinel the same user and password, and permit `+subscribe &*` to that user."
    } else {
        "Restore it, or name every sentinel in the URL by an address that clients can use."
    };
    (
        format!("the events of the sentinel {host}:{port} cannot be followed: {error}"),
        format!("A failover that it starts {RISK}. {remedy}"),
    )
}

/// Reports whether there may be more sentinels than those that are followed.
fn examine_peers(attempts: &Attempts) -> Finding {
    let views = || attempts.values().flatten().map(|followed| &followed.view);
    let counts = views().filter_map(|view| Some(view.report.as_ref()?.other_sentinels));
    let others = counts.max().unwrap_or_default();

    if others == 0 || views().any(|view| view.peers.is_some()) {
        Finding::fine("every sentinel announces its failovers to this client")
    } else if others < views().count() {
        Finding::unknown(
            "whether every sentinel is followed is unknown, because they refuse to list each \
             other; check that the URL names each one, or permit `+sentinel|sentinels`",
        )
    } else {
        Finding::problem(
            "there are more sentinels than the URL names, and they refuse to list each other",
            format!(
                "A failover that one of the others starts {RISK}. Permit `+sentinel|sentinels` to \
                 the sentinels' user, or name every sentinel in the URL."
            ),
        )
    }
}
