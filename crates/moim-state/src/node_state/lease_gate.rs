//! Passes the replies and votes of namespaces with read leases to the part `leases`.

use moim_core::merkle::Place;
use moim_core::object::Header;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::BatchId;
use moim_protocol::message::Message;
use moim_protocol::rule::LeaseRule;
use moim_protocol::scope::GroupId;
use moim_protocol::target::{Passage, Target};

use super::{NodeState, Task};
use crate::read_latches::Hold;

/// A reply that counts towards a quorum.
#[derive(Debug)]
pub struct QuorumReply {
    pub place: Place,
    /// Whether the reply concerns several partitions, so that it waits for the recalls of the whole namespace.
    pub is_of_group: bool,
    pub to: NodeId,
    pub reveals: BatchId,
    pub message: Message,
}

impl NodeState {
    /// Whether the replica would delay or mark a reply with this copy, which `batch` has written.
    /// A read from the cache must not return such a copy. `keeps` says whether a rule applies.
    #[inline]
    pub fn withholds_copy(
        &self,
        target: &Target,
        copy: Option<&Header>,
        batch: BatchId,
        keeps: impl Fn(LeaseRule) -> bool,
    ) -> bool {
        (self.holds_back(batch) && keeps(LeaseRule::Durable))
            || (self.is_locked(target) && keeps(LeaseRule::Locks))
            || self.read_hold(target, copy, Passage::Plain) != Hold::None
    }

    /// Whether a namespace uses read leases.
    #[inline]
    pub fn has_leases(&self, namespace: NamespaceId) -> bool {
        self.placement.policy(namespace).is_some_and(|policy| policy.read_leases) && self.adopted
    }

    /// Orders the owners that this node asks for promises. The ids after its own come first, so that all nodes grant about
    /// equally many.
    #[inline]
    pub fn grantor_rank(&self, owner: NodeId) -> u64 {
        owner.0.wrapping_sub(self.own().0)
    }

    /// Like [`Self::send`], for a vote or the reply to a read. The message also waits for the recalls in its partition.
    #[inline]
    pub fn send_about(&mut self, place: Place, to: NodeId, reveals: BatchId, message: Message) {
        self.send_about_group(GroupId::of_one(place), to, reveals, message);
    }

    /// The same for a reply that concerns all partitions of a group.
    #[inline]
    pub fn send_about_group(
        &mut self,
        id: GroupId,
        to: NodeId,
        reveals: BatchId,
        message: Message,
    ) {
        if self.has_leases(id.namespace) {
            let (place, is_of_group) = (id.place(), !id.is_single());
            let reply = QuorumReply { place, is_of_group, to, reveals, message };
            self.tasks.push_back(Task::QuorumReply(Box::new(reply)));
        } else {
            self.send(to, reveals, message);
        }
    }

    /// Recalls the promises for keys whose reads must now wait, although their copies have not changed.
    #[inline]
    pub fn recall<'key>(&mut self, namespace: NamespaceId, keys: impl Iterator<Item = &'key [u8]>) {
        if self.store.leased.is_on && self.has_leases(namespace) && self.keeps(LeaseRule::Votes) {
            for key in keys {
                if let Some(partition) = self.placement.partition_of(namespace, key) {
                    let place = Place { partition, namespace };
                    self.store.leased.note(place, Some(moim_core::fingerprint(key)));
                }
            }
        }
    }
}
