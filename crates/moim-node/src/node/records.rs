//! What follows when the cluster record changes: every part acts by the new one from the same moment.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::register::Ballot;
use moim_core::ring::Ring;
use moim_storage::{Family, Write};

use super::Node;
use crate::api::{Effect, Why};
use crate::keyspace;
use crate::membership::{Change, Record};
use crate::message::{Message, Vote};
use crate::options::Mutation;
use crate::placement::Moved;
use crate::ring_change::{RingChange, Unfinished};
use crate::turn::KeptRecord;
use crate::wire;

/// Requests of peers that know a later record, kept until this node has it as well: it is on its way.
const EARLY_MAX: usize = 4_096;

impl Node {
    /// Whether this node was a member and is none any more. It ends what it has begun, and should be stopped: its peers part from it
    /// after some seconds.
    pub fn has_left(&self) -> bool {
        self.turn.has_left()
    }

    /// Copies that it keeps for others, or `None` while it does not know them all yet.
    pub fn hints(&self) -> Option<u64> {
        self.replica.hints_known()
    }

    /// Whether all members that are connected act by the record that this node has.
    pub fn is_record_everywhere(&self) -> bool {
        let version = self.turn.placement.version();
        let is_member = |peer: &NodeId| self.record().is_some_and(|it| !it.excludes(*peer));
        let mut connected = self.turn.peers.connected().into_iter().filter(is_member);
        connected.all(|peer| self.turn.peers.record_of(peer) >= version)
    }

    /// Why a change of the ring cannot be, if it cannot.
    pub fn check_change(&self, change: &Change) -> Result<(), String> {
        RingChange::check(change, &self.turn)
    }

    /// A later record is known: it counts once it is durable.
    pub(super) fn keep_later_record(&mut self, mut record: Record) {
        if record.version <= self.kept_record || !self.may_adopt(&record) {
            return;
        }
        // The members that a recovery has left out may have raised the level among themselves.
        record.level = record.level.max(self.kept_level);
        self.replica.prepare_removal(&record, &mut self.turn);
        (self.kept_record, self.kept_level) = (record.version, record.level);
        let (key, value) =
            (Bytes::from_static(keyspace::META_RECORD), wire::encode_record(&record));
        let batch = self.turn.store.write(Write::Put { family: Family::Meta, key, value });
        self.turn.when_kept(batch, KeptRecord::Later(Box::new(record)));
    }

    /// A later record is durable.
    pub(super) fn adopt_record(&mut self, record: Record) {
        let before = self.turn.placement.version();
        if record.version <= before {
            return;
        }
        debug_assert!(record.version <= self.kept_record, "the disk knows the record first");
        debug_assert!(record.level >= self.feature_level(), "the feature level never goes down");
        debug_assert!(record.level <= self.stored_level(), "the directory is marked first");
        let ring_before = self.turn.placement.ring().map(Ring::version);
        let has_strayed = self.has_strayed_from(&record);
        let Moved { gained, dropped } = self.turn.placement.set_record(record.clone());
        self.turn.forget_prefetched();
        self.tell_version();
        let mono_ms = self.turn.now.mono_ms;
        self.turn.peers.part_from_others(|node| record.member(node).is_some(), mono_ms);
        self.know_members();
        self.turn.copies.ring_changed(&self.turn.placement);
        if has_strayed {
            self.refill_after_straying();
        }
        self.recovery.record_changed();
        let turn = &mut self.turn;
        self.stability.ring_changed(before, &gained, turn);
        self.ring_change.record_changed(turn);
        self.anti_entropy.ring_changed(turn);
        self.replica.ring_changed(before, dropped, turn);
        self.coordinator.ring_changed(before, turn);
        if turn.placement.ring().map(Ring::version) != ring_before {
            self.coordinator.claim_keys_again(turn);
        }
        turn.effects.push(Effect::Adopted(Box::new(record.clone())));
        self.disconnect_fenced(&record);
        self.refuse_older_peers();
        let moved = std::mem::take(&mut self.moved_early);
        self.members_moved(&moved);
        self.restore_known_addresses();
        self.take_early();
    }

    /// Does what peers have asked that had this node's record before it had.
    pub(super) fn take_early(&mut self) {
        for (from, message) in std::mem::take(&mut self.early) {
            self.on_peer(from, message);
        }
    }

    fn tell_version(&mut self) {
        let version = self.turn.placement.version();
        for peer in self.turn.peers.connected() {
            self.turn.send_plain(peer, Message::Adopted { version });
        }
    }

    /// A peer says by which record it acts.
    pub(super) fn on_adopted(&mut self, from: NodeId, version: u64) {
        self.turn.peers.has_adopted(from, version);
        self.compare_records(from);
    }

    /// Brings the later of two records to the one that lacks it.
    pub(super) fn compare_records(&mut self, peer: NodeId) {
        let (own, theirs) = (self.turn.placement.version(), self.turn.peers.record_of(peer));
        if theirs > own && self.turn.founding.is_none() {
            self.turn.send_plain(peer, Message::Adopted { version: own });
        } else if theirs < own && self.turn.peers.may_send_record(peer, own, self.turn.now.mono_ms)
        {
            self.send_record(peer);
        }
    }

    /// The version of the record by which this node acts; 0 if there is none.
    pub(super) fn own_record(&self) -> u64 {
        if self.turn.adopted { self.turn.placement.version() } else { 0 }
    }

    /// Whether what a peer asks about a key is to be answered, which goes by another record: not if that is older, and the key has had
    /// other owners since; and not yet, if it is later. Gives back what is to be done.
    pub(super) fn fence(&mut self, from: NodeId, message: Message) -> Option<Message> {
        let (own, theirs) = (self.own_record(), self.turn.peers.record_of(from));
        debug_assert_ne!(own, theirs, "who goes by the same record is answered");
        if self.turn.record().is_some_and(|record| record.is_fenced(from)) {
            return None;
        }
        if theirs > own {
            // Its record is on its way.
            if !depends_on_owners(&message) {
                return Some(message);
            }
            if self.early.len() < EARLY_MAX {
                self.early.push((from, message));
            }
            return None;
        }
        let is_mutated = self.turn.options.mutation == Some(Mutation::OldRingsAnswered);
        if is_mutated || self.is_asked_rightly(&message, theirs) {
            return Some(message);
        }
        self.compare_records(from);
        // Reads and writes begin anew with the later record.
        let refusal = match message {
            Message::Keys { op, .. } => Message::KeysReply { op, result: Err(Why::NotReady) },
            Message::Count { op, .. } => Message::CountReply { op, result: Err(Why::NotReady) },
            _ => return None,
        };
        self.turn.send_plain(from, refusal);
        None
    }

    /// Whether those who go by this older record are right about who owns what a message asks about.
    fn is_asked_rightly(&self, message: &Message, version: u64) -> bool {
        let placement = &self.turn.placement;
        let Some(ring) = placement.ring() else { return true };
        let is_right = |partition| placement.is_known_at(version, partition);
        let is_key_right =
            |namespace, key| placement.partition_of(namespace, key).is_none_or(is_right);
        match message {
            Message::Write { namespace, key, .. }
            | Message::Read { namespace, key, .. }
            | Message::Hint { namespace, key, .. } => is_key_right(*namespace, key),
            Message::WriteBack { write, .. } => is_key_right(write.namespace, &write.key),
            Message::Relay { write, .. } => is_key_right(write.namespace, &write.key),
            Message::WriteGroup(group) => {
                group.writes.first().is_none_or(|write| is_key_right(group.namespace, &write.key))
            }
            Message::Keys { partition, .. } => is_right(*partition),
            Message::Count { from, .. } => {
                ring.partitions().all().skip_while(|at| at < from).all(is_right)
            }
            _ => true,
        }
    }

    pub(super) fn on_vote(&mut self, from: NodeId, version: u64, ballot: Ballot, vote: Vote) {
        if self.recovery.held_by(&self.turn).is_some() {
            return;
        }
        let decided = self.ring_change.on_vote(from, (version, ballot), vote, &mut self.turn);
        if let Some(record) = decided.and_then(|record| wire::decode_record(record).ok()) {
            self.keep_later_record(record);
        }
    }

    /// Continues a switch to one slot without waiting for the next tick, because the namespace takes no writes meanwhile. Called
    /// when a turn ends.
    pub(super) fn continue_changes(&mut self) {
        if self.ring_change.take_urgency(&self.turn) {
            self.check_switches();
            self.ring_change.propose_next(&mut self.turn);
            self.run_local();
        }
    }

    fn check_switches(&mut self) {
        let Some(record) = self.turn.record().filter(|it| !it.switching.is_empty()) else { return };
        let owed = self.replica.owed_among(&record.switching, &self.turn);
        let oldest = [self.coordinator.oldest(), self.replica.oldest_load()];
        let queued = record.switching.iter().filter(|&&id| self.coordinator.has_updates_of(id));
        let queued = queued.copied().collect();
        let unfinished = Unfinished { oldest: oldest.into_iter().flatten().min(), queued, owed };
        self.ring_change.check_switches(&unfinished, &mut self.turn);
    }

    pub(super) fn on_ring_change_tick(&mut self) {
        self.replica.look_at_leftovers();
        self.replica.continue_removal(&mut self.turn);
        self.decide_recovery();
        self.recovery.ask_again(&mut self.turn);
        // Nobody has counted on a write retry, so a leaving node does not wait until a full owner accepts one.
        let blocked: u64 = self.turn.full_peers().map(|peer| self.replica.owed_to(peer).0).sum();
        let owed = self.replica.owed() - blocked;
        self.check_switches();
        self.ring_change.on_tick(owed, self.moved_bytes(), &mut self.turn);
        for peer in self.turn.peers.connected() {
            self.compare_records(peer);
        }
    }
}

/// Whether what a peer asks is answered by who owns what.
fn depends_on_owners(message: &Message) -> bool {
    matches!(
        message,
        Message::Write { .. }
            | Message::WriteBack { .. }
            | Message::WriteGroup(_)
            | Message::Relay { .. }
            | Message::Read { .. }
            | Message::Hint { .. }
            | Message::Forward { .. }
            | Message::Handover { .. }
            | Message::Keys { .. }
            | Message::Count { .. }
            | Message::Exchange { .. }
    )
}
