//! The queries and messages of wide steps that several parts use.

use moim_core::object::{Collection, Location};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::message::Message;
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::message::wide::{WideMessage, marked};
use moim_protocol::rule::WideRule;
use moim_protocol::target::{Passage, Target};

use super::NodeState;
use crate::locks::parts::{PartId, StoredPart};

impl NodeState {
    pub fn send_wide(&mut self, to: NodeId, message: WideMessage) {
        self.send_fence(to, FenceMessage::Wide(message));
    }

    /// Whether this node's replica knows a lock on the key.
    #[inline]
    pub fn is_locked(&self, target: &Target) -> bool {
        self.store.locks.is_locked(target.namespace, target.key())
    }

    /// Marks the reply to a read if its key is locked. A step also learns whether a part locks the key.
    #[inline]
    pub fn with_locks(&self, reply: Message, target: &Target, passage: Passage) -> Message {
        let is_locked = self.is_locked(target);
        if is_locked
            && passage == Passage::Step
            && self.parts_locking(target.namespace, target.key()).next().is_some()
        {
            return Message::Fence(Box::new(FenceMessage::Wide(WideMessage::Prepared(
                reply.into(),
            ))));
        }
        marked(reply, is_locked)
    }

    /// Returns a part if it locks its keys. The copy of a former owner is never updated, so it does not count.
    pub fn locking_part(&self, id: &PartId) -> Option<&StoredPart> {
        self.store
            .locks
            .parts
            .get(id)
            .filter(|it| it.locks_keys() && self.placement.repairs(it.place))
    }

    /// The parts that lock any keys.
    pub fn locking_parts(&self) -> impl Iterator<Item = (&PartId, &StoredPart)> {
        self.store.locks.parts.all().filter(|(id, _)| self.locking_part(id).is_some())
    }

    /// The parts that lock a key.
    pub fn parts_locking(
        &self,
        namespace: NamespaceId,
        key: &[u8],
    ) -> impl Iterator<Item = (&PartId, &StoredPart)> + use<'_> {
        let parts = self.store.locks.parts.guarding(namespace, key);
        parts.filter_map(|id| Some((id, self.locking_part(id)?)))
    }

    /// The number of parts that keep a ring change from ending. The next owners of their keys may not know them.
    pub fn parts_before_move(&self) -> u64 {
        let is_moving = |(_, part): &(&PartId, &StoredPart)| {
            part.partitions(self.partitions_in_force()).any(|it| self.placement.is_moving(it))
                && self.keeps(WideRule::MovesWait)
        };
        self.locking_parts().filter(is_moving).count() as u64
    }

    /// Whether neither this node nor any peer that it reaches can reach `node`.
    pub fn is_cut_off(&self, node: NodeId) -> bool {
        self.next_hop(node).is_none()
    }

    /// Returns `node` if this node reaches it, and otherwise a peer that does.
    pub fn next_hop(&self, node: NodeId) -> Option<NodeId> {
        let reaches =
            |&peer: &NodeId| self.is_linked(peer) && (peer == node || self.are_linked(peer, node));
        std::iter::once(node).chain(self.peers.iter().map(|(peer, _)| peer)).find(reaches)
    }

    /// Returns a stub that names a source which this node reaches. The leader of a consistent group may have answered
    /// through a relay, and the other owners store the same rows. The choice varies with `attempt`.
    pub fn with_reachable_source(
        &self,
        target: &Target,
        stub: Collection,
        attempt: u64,
    ) -> Collection {
        let is_lost = |it: &Location| {
            !self.is_linked(it.node) && self.placement.is_consistent(target.namespace)
        };
        let Some(location) = stub.location().filter(is_lost) else { return stub };
        let owners = self
            .placement
            .owners_of(target)
            .into_iter()
            .filter(|&it| it != self.own() && self.is_linked(it));
        let source =
            owners.min_by_key(|it| moim_core::fingerprint(&(it.0 ^ attempt).to_be_bytes()));
        stub.to_stub(Location { node: source.unwrap_or(location.node), ..location })
    }
}
