//! The queries and messages of wide steps that several parts use.

use bytes::Bytes;
use moim_core::hidden::Region;
use moim_core::object::{Collection, Location};
use moim_core::ring::Slot;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::message::Message;
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::message::wide::{WideMessage, marked};
use moim_protocol::route::Voting;
use moim_protocol::rule::{RegionRule, WideRule};
use moim_protocol::target::{Passage, Target};

use super::NodeState;
use crate::locks::parts::{PartId, StoredPart};
use crate::locks::{LockIndex, table_key, voting_of};

impl NodeState {
    /// Takes the copies of the lock tables and parts out of the meta keys of a starting node.
    pub fn restore_locks(&mut self, stored: &mut Vec<(Bytes, Bytes)>) {
        let name = if self.keeps(RegionRule::OwnLocks) { &self.info.member.dc } else { "" };
        self.store.locks = LockIndex::restore(stored, Region::named(name));
    }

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
        let Passage::Step(voting) = passage else { return marked(reply, self.is_locked(target)) };
        let is_locked = self.store.locks.is_locked_for(target.namespace, target.key(), voting);
        if is_locked
            && self.parts_locking_for(target.namespace, target.key(), voting).next().is_some()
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

    /// Whether this replica may still get writes of a wide step in such a namespace.
    pub fn awaits_wide_step(&self, is_such: impl Fn(NamespaceId) -> bool) -> bool {
        let locks = &self.store.locks;
        let held = locks.tables().filter(|(place, .., table)| {
            self.placement.owns_place(*place)
                && table.0.iter().any(|it| it.state == crate::locks::State::Held)
        });
        let parts = self.locking_parts().map(|(id, _)| id.0);
        held.map(|(place, ..)| place.namespace).chain(parts).any(is_such)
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

    /// Those among them that a step with these voters waits for.
    pub fn parts_locking_for(
        &self,
        namespace: NamespaceId,
        key: &[u8],
        voting: Voting,
    ) -> impl Iterator<Item = (&PartId, &StoredPart)> + use<'_> {
        self.parts_locking(namespace, key).filter(move |(id, _)| voting_of(&id.1) == voting)
    }

    /// The key of the lock table that a step with these voters reads.
    pub fn table_key(&self, voting: Voting, slot: Slot) -> Bytes {
        table_key(self.store.locks.region_of(voting), slot)
    }

    /// The number of parts that keep a ring change from ending. The next owners of their keys may not know them.
    /// The tables of a region that loses its copies count too, because no other region recovers them.
    pub fn parts_before_move(&self) -> u64 {
        let is_moving = |(_, part): &(&PartId, &StoredPart)| {
            part.partitions(self.partitions_in_force()).any(|it| self.placement.is_moving(it))
                && self.keeps(WideRule::MovesWait)
        };
        let leaving = self.store.locks.tables().filter(|&(place, _, voting, _)| {
            voting == Voting::Regional
                && self.placement.owns_place(place)
                && self.placement.is_region_leaving(place.namespace)
        });
        (self.locking_parts().filter(is_moving).count() + leaving.count()) as u64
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
