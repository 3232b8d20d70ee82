//! Remembers the peers that have proven the cluster's secret but are not known as members.
//!
//! `moim kubernetes` learns from them that a pod has a new volume, or that the cluster exists
//! already. It therefore never has to send the password to another pod. `moim doctor` reports
//! those that belong to another cluster.

use std::time::Duration;

use moim_api::document;
use moim_core::NodeId;
use moim_core::maps::SlabMap;
use tokio::time::Instant;

use super::Links;
use super::link::Link;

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
            is_of_other_cluster: it.connected.elapsed() < RECENT
                && own.zip(it.cluster).is_some_and(|(own, theirs)| own != theirs),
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

    /// Records that a member of some cluster has closed its link to this node, which has no cluster.
    pub(super) fn note_rejection(&self, link: &Link) {
        if let Some(outsider) = self.outsiders.borrow_mut().0.get_mut(&link.advertised) {
            outsider.has_rejected = true;
        }
    }
}
