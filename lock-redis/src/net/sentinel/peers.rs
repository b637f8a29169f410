//! Decides which of the sentinels that the others announce must be followed.
//!
//! Sentinels are told apart by their IDs, since one can have several addresses. Asking for an ID
//! would need another permission, but a sentinel lists every ID except its own.

use std::collections::{HashMap, HashSet};

use lock_core::Result;
use redis::aio::MultiplexedConnection;

use super::Address;
use super::report::{Peer, View};

/// The outcome of the latest attempt to follow each sentinel.
pub(super) type Attempts = HashMap<Address, Result<Followed>>;

/// A sentinel that is being followed.
pub(super) struct Followed {
    pub(super) connection: MultiplexedConnection,
    pub(super) view: View,
    /// Whether it has denied some or all of the subscriptions.
    pub(super) is_denied: bool,
}

/// What the followed sentinels know about each other.
pub(super) struct Roster<'a>(HashMap<&'a Address, &'a View>);

impl<'a> Roster<'a> {
    pub(super) fn new(attempts: &'a Attempts) -> Self {
        let views = attempts.iter().filter_map(|(at, one)| Some((at, &one.as_ref().ok()?.view)));
        Self(views.collect())
    }

    fn peers(&self) -> impl Iterator<Item = &'a Peer> {
        self.0.values().flat_map(|view| view.peers.iter().flatten())
    }

    /// Returns the highest epoch of the master that any of them has reported.
    pub(super) fn epoch(&self) -> u64 {
        let epochs = self.0.values().filter_map(|view| Some(view.report.as_ref()?.epoch));
        epochs.max().unwrap_or_default()
    }

    /// Returns the `configured` addresses, and those of the sentinels that they do not reach.
    pub(super) fn wanted(&self, configured: &[Address]) -> HashSet<Address> {
        let working = || self.peers().filter(|peer| peer.is_up);
        let ids: HashSet<_> = working().map(|peer| &*peer.id).collect();
        let own_id = |view: &View| {
            let mut unlisted = ids.iter().filter(|id| view.peers.is_some() && !view.lists(id));
            unlisted.next().filter(|_| unlisted.next().is_none()).copied()
        };
        let reached: HashSet<_> =
            configured.iter().filter_map(|host| own_id(self.0.get(host)?)).collect();

        // A sentinel that is followed stays so when no other is left to list it.
        let announced = working().map(|peer| &peer.address).chain(self.0.keys().copied());
        let is_reached = |address: &Address| {
            working().any(|peer| peer.address == *address && reached.contains(&*peer.id))
        };
        announced.filter(|address| !is_reached(address)).chain(configured).cloned().collect()
    }

    /// Returns whether `view` can come from the sentinel that is announced at `address`. Behind
    /// NAT, that address may lead to another sentinel, even one of another deployment.
    pub(super) fn confirms(&self, address: &Address, view: &View) -> bool {
        let has_other_id = self.peers().any(|one| one.address == *address && view.lists(&one.id));
        let shares_a_peer = self.peers().any(|peer| view.lists(&peer.id));
        let shares_the_master = view.monitored().is_some()
            && self.0.values().any(|other| other.monitored() == view.monitored());
        !has_other_id && (shares_a_peer || shares_the_master)
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::Report;
    use super::*;

    const MASTER: u16 = 100;

    fn at(port: u16) -> Address {
        (String::new(), port)
    }

    /// Each peer's ID is the port on which it is announced.
    fn view(master: u16, peers: &[u16]) -> View {
        let peer = |&port: &u16| Peer { id: port.to_string(), address: at(port), is_up: true };
        let report = Report { monitored: Some(at(master)), ..Report::default() };
        View { report: Some(report), peers: Some(peers.iter().map(peer).collect()) }
    }

    fn dialed(configured: &[u16], followed: &[(u16, &[u16])]) -> Vec<u16> {
        let views: Vec<_> =
            followed.iter().map(|(port, peers)| (at(*port), view(MASTER, peers))).collect();
        let roster = Roster(views.iter().map(|(address, view)| (address, view)).collect());
        let wanted = roster.wanted(&configured.iter().copied().map(at).collect::<Vec<_>>());
        let mut ports: Vec<_> = wanted.into_iter().map(|(_, port)| port).collect();
        ports.retain(|port| !configured.contains(port));
        ports.sort_unstable();
        ports
    }

    /// The URL calls the sentinels 1, 2 and 3 by the names 11, 12 and 13, and 1 also 21.
    #[test]
    fn dials_only_the_sentinels_that_the_url_does_not_reach() {
        let first = (11, &[2, 3][..]);
        let second = (12, &[1, 3][..]);
        assert_eq!(dialed(&[11, 12, 13], &[first, second, (13, &[1, 2])]), [0; 0]);
        assert_eq!(dialed(&[11, 12, 13], &[first, second]), [3]);
        assert_eq!(dialed(&[11, 12, 21], &[first, second, (21, &[2, 3])]), [3]);
        assert_eq!(dialed(&[11], &[first, (1, &[2, 3]), (2, &[1, 3])]), [2, 3]);
    }

    #[test]
    fn sentinel_that_knows_too_few_others_stands_for_none_of_them() {
        assert_eq!(dialed(&[11, 12], &[(11, &[]), (12, &[1, 3])]), [1, 3]);
    }

    #[test]
    fn peers_outlast_the_sentinel_that_announced_them() {
        assert_eq!(dialed(&[11], &[(2, &[1])]), [1, 2]);
    }

    #[test]
    fn recognizes_a_peer_with_another_id() {
        let first = (at(11), view(MASTER, &[2, 3]));
        let roster = Roster(HashMap::from([(&first.0, &first.1)]));
        let confirms = |master, peers| roster.confirms(&at(2), &view(master, peers));

        assert!(confirms(MASTER + 1, &[1, 3]), "it has completed a failover");
        assert!(confirms(MASTER, &[]), "it has just started");
        assert!(!confirms(MASTER, &[1, 2]));
        assert!(!confirms(MASTER + 1, &[7, 8]));
    }
}
