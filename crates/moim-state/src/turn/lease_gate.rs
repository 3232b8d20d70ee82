//! Passes the replies and votes of namespaces with read leases to the part `leases`.

use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::BatchId;
use moim_protocol::message::Message;
use moim_protocol::rule::LeaseRule;

use super::{Task, Turn};

/// A reply that counts towards a quorum.
#[derive(Debug)]
pub struct QuorumReply {
    pub place: Place,
    pub to: NodeId,
    pub reveals: BatchId,
    pub message: Message,
}

impl Turn {
    /// Whether a namespace uses read leases.
    #[inline]
    pub fn has_leases(&self, namespace: NamespaceId) -> bool {
        self.placement.policy(namespace).is_some_and(|policy| policy.read_leases) && self.adopted
    }

    /// Like [`Self::send`], for a vote or the reply to a read. The message also waits for the recalls in its partition.
    #[inline]
    pub fn send_about(&mut self, place: Place, to: NodeId, reveals: BatchId, message: Message) {
        if self.has_leases(place.namespace) {
            self.tasks.push_back(Task::QuorumReply(Box::new(QuorumReply {
                place,
                to,
                reveals,
                message,
            })));
        } else {
            self.send(to, reveals, message);
        }
    }

    /// Recalls the promises for keys whose reads must now wait, although their copies have not changed.
    #[inline]
    pub fn recall<'key>(&mut self, place: Place, keys: impl Iterator<Item = &'key [u8]>) {
        if self.store.leased.is_on
            && self.has_leases(place.namespace)
            && self.keeps(LeaseRule::Votes)
        {
            keys.for_each(|key| self.store.leased.note(place, Some(moim_core::fingerprint(key))));
        }
    }
}
