//! Remembers the peers that have proven the cluster's secret but are not known as members.
//!
//! `moim kubernetes` learns from them that a pod has a new volume, or that the cluster exists
//! already. It therefore never has to send the password to another pod. `moim doctor` reports
//! those that belong to another cluster.
//!
//! A dialer of another cluster also shows whether it expected a member here: only then does its hello
//! have the marks of its co-owners' disks. A lone server has no co-owners, and so never expects one.

use std::time::Duration;

use moim_api::document;
use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_protocol::membership::Hello;
use tokio::time::Instant;

use super::link::Link;
use super::{Dialed, Links};

/// The number of remembered addresses. Above it all are forgotten, and learned again at the next connection.
const OUTSIDERS_MAX: usize = 256;

/// A rejected peer that is still running connects again within this time.
const RECENT: Duration = Duration::from_secs(15);

const _: () = assert!(RECENT.as_secs() > 2 * super::REFUSED_WAIT.as_secs());

/// The last node that advertised each peer address, unless it was a member.
#[derive(Debug, Default)]
pub(super) struct Outsiders(SlabMap<String, Outsider>);

#[derive(Debug)]
struct Outsider {
    node: NodeId,
    has_rejected: bool,
    cluster: Option<u64>,
    connected: Instant,
}

/// Whether two nodes belong to different clusters.
fn differ(one: Option<u64>, other: Option<u64>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

impl Links {
    /// Returns the outsiders that have not become members.
    pub fn outsiders(&self) -> Vec<document::Outsider> {
        let own = (self.hello)().cluster;
        let (outsiders, members) = (self.outsiders.borrow(), self.members.borrow());
        let others = outsiders.0.iter().filter(|(_, it)| !members.contains_key(&it.node));
        let describe = |(address, it): (&String, &Outsider)| document::Outsider {
            node: it.node.to_string(),
            peer_address: address.clone(),
            has_rejected: it.has_rejected,
            is_of_other_cluster: it.connected.elapsed() < RECENT && differ(own, it.cluster),
        };
        others.map(describe).collect()
    }

    /// Records the peer of a link that has come to stand.
    pub(super) fn note_peer(&self, link: &Link) {
        let known = &mut self.outsiders.borrow_mut().0;
        let before = known.remove(&link.advertised);
        if self.members.borrow().contains_key(&link.peer) {
            return;
        }
        if known.len() >= OUTSIDERS_MAX {
            known.clear();
        }
        let outsider = Outsider {
            node: link.peer,
            has_rejected: before.is_some_and(|it| it.node == link.peer && it.has_rejected),
            cluster: link.cluster,
            connected: Instant::now(),
        };
        known.insert(link.advertised.clone(), outsider);
    }

    /// Removes the marks from a dialer's hello if the peer is of another cluster, and has no member's address.
    pub(super) fn hide_marks_from_outsider(&self, own: &mut Hello, theirs: &Hello) {
        let is_theirs = |address: &String| *address == theirs.info.peer_address;
        if differ(own.cluster, theirs.cluster) && !self.members.borrow().values().any(is_theirs) {
            own.seen.marks.clear();
        }
    }

    /// Records whether the peer of a new link has expected a member of another cluster at this address.
    pub(super) fn note_expectation(&self, link: &Link, theirs: &Hello) {
        if link.dialed == Dialed::There
            && !theirs.seen.marks.is_empty()
            && !self.members.borrow().contains_key(&link.peer)
            && differ((self.hello)().cluster, theirs.cluster)
        {
            self.expected_by.set(Some(link.advertised.clone()));
        }
    }

    /// Waits until a member of another cluster dials this node as a fellow member. Returns its peer address.
    pub async fn until_expected_elsewhere(&self) -> String {
        loop {
            match self.expected_by.take() {
                Some(address) => return address,
                None => self.established.notified().await,
            }
        }
    }

    /// Records that a member of some cluster has closed its link to this node, which has no cluster.
    pub(super) fn note_rejection(&self, link: &Link) {
        if let Some(outsider) = self.outsiders.borrow_mut().0.get_mut(&link.advertised) {
            outsider.has_rejected = true;
        }
    }
}
