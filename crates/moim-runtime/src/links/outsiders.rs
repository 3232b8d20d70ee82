//! Remembers the peers that have proven the cluster's secret but are not known as members.
//!
//! `moim kubernetes` learns from them that a pod has a new volume, or that the cluster exists
//! already. It therefore never has to send the password to another pod.

use std::collections::BTreeMap;

use moim_api::document;
use moim_core::NodeId;

use super::Links;
use super::link::Link;

/// The number of remembered addresses. Above it all are forgotten, and learned again at the next connection.
const OUTSIDERS_MAX: usize = 256;

/// The last node that advertised each peer address, unless it was a member.
#[derive(Debug, Default)]
pub(super) struct Outsiders(BTreeMap<String, Outsider>);

#[derive(Debug)]
struct Outsider {
    node: NodeId,
    has_rejected: bool,
}

impl Links {
    /// Returns the outsiders that have not become members.
    pub fn outsiders(&self) -> Vec<document::Outsider> {
        let (outsiders, members) = (self.outsiders.borrow(), self.members.borrow());
        let others = outsiders.0.iter().filter(|(_, it)| !members.contains_key(&it.node));
        let describe = |(address, it): (&String, &Outsider)| document::Outsider {
            node: it.node.to_string(),
            peer_address: address.clone(),
            has_rejected: it.has_rejected,
        };
        others.map(describe).collect()
    }

    /// Records the peer of a link that has come to stand.
    pub(super) fn note_peer(&self, link: &Link) {
        let known = &mut self.outsiders.borrow_mut().0;
        if self.members.borrow().contains_key(&link.peer) {
            known.remove(&link.advertised);
        } else if known.get(&link.advertised).is_none_or(|it| it.node != link.peer) {
            if known.len() >= OUTSIDERS_MAX {
                known.clear();
            }
            let outsider = Outsider { node: link.peer, has_rejected: false };
            known.insert(link.advertised.clone(), outsider);
        }
    }

    /// Records that a member of some cluster has closed its link to this node, which has no cluster.
    pub(super) fn note_rejection(&self, link: &Link) {
        if let Some(outsider) = self.outsiders.borrow_mut().0.get_mut(&link.advertised) {
            outsider.has_rejected = true;
        }
    }
}
