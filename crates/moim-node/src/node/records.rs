//! Adopts later versions of the cluster record, and handles peers that have another version.
//!
//! A record is adopted only when it is durable, and all parts of the node switch to it in the same
//! step.

use bytes::Bytes;
use moim_commands::events::Notifier;
use moim_core::register::Ballot;
use moim_core::ring::Ring;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{Effect, ReplicaError};
use moim_protocol::membership::{Change, ClusterRecord};
use moim_protocol::message::fence::{FenceMessage, Pass};
use moim_protocol::message::{AtomicWrite, Message, OverviewMessage, Vote};
use moim_protocol::mutations::Mutation;
use moim_protocol::status::changes::holds_keys;
use moim_protocol::{keyspace, wire};
use moim_replication::stability::Stability;
use moim_state::completeness::RefillCause;
use moim_state::node_state::KeptRecord;
use moim_state::placement::OwnershipChange;
use moim_storage::{Family, Write};

use super::Node;
use crate::ring_change::{PendingWork, RingChange};

/// The most requests from peers with a later record that are kept until that record arrives.
const EARLY_MAX: usize = 4_096;

impl Node {
    /// Whether this node has left its cluster, or was removed or excluded. The server should stop it
    /// once it has delivered its hints and finished its [hand-over](Self::removal).
    pub fn has_left(&self) -> bool {
        self.state.has_left()
    }

    /// Whether this node has voted for its own leave, and no member has confirmed the result. The members may be too few to
    /// repeat that vote.
    pub fn has_untold_leave(&self) -> bool {
        self.ring_change.has_untold_leave(&self.state)
    }

    /// Returns the number of hints, or `None` until all of them have been read from disk.
    pub fn hints(&self) -> Option<u64> {
        self.replica.hints_known()
    }

    /// Whether all connected members have adopted this node's record.
    pub fn is_record_everywhere(&self) -> bool {
        let version = self.state.placement.version();
        let is_member = |peer: &NodeId| self.record().is_some_and(|it| !it.is_outsider(*peer));
        let mut connected = self.state.peers.connected().into_iter().filter(is_member);
        connected.all(|peer| self.state.peers.record_of(peer) >= version)
    }

    /// The maker of a namespace's keyspace notifications, unless they are off.
    pub fn notifier(&self, namespace: NamespaceId) -> Option<Notifier> {
        self.state.notifier(namespace)
    }

    /// Returns the reason if a change is invalid.
    pub fn check_change(&self, change: &Change) -> Result<(), String> {
        RingChange::check(change, &self.state)?;
        let id = match change {
            Change::OneSlot(id) => *id,
            Change::Convert(conversion) => conversion.before.id(),
            _ => return Ok(()),
        };
        match self.state.placement.policy(id) {
            Some(policy) if self.consensus.holds_keys_of(id, &self.state) => {
                Err(holds_keys(&policy.name))
            }
            _ => Ok(()),
        }
    }

    /// Stores a later record. The node adopts it when it is durable.
    pub(super) fn keep_later_record(&mut self, record: ClusterRecord) {
        if record.version <= self.kept_record || !self.may_adopt(&record) {
            return;
        }
        let Some(mut record) = self.leases.admit_record(record, &self.state) else { return };
        // The members that a recovery has left out may have raised the level among themselves.
        record.level = record.level.max(self.kept_level);
        self.replica.prepare_removal(&record, &mut self.state);
        self.accept_loss_if_forced(&record);
        if let Some(cause) = self.refill_cause(&record) {
            self.state.completeness.expect_record(cause, record.clone(), &self.state.placement);
            self.state.keep_refill();
        }
        self.state.clear_doubtful_trees();
        (self.kept_record, self.kept_level) = (record.version, record.level);
        let (key, value) =
            (Bytes::from_static(keyspace::META_RECORD), wire::encode_record(&record));
        let batch = self.state.store.write(Write::Put { family: Family::Meta, key, value });
        self.state.when_kept(batch, KeptRecord::Later(Box::new(record)));
    }

    /// Adopts a later record that has become durable.
    pub(super) fn adopt_record(&mut self, record: ClusterRecord) {
        let before = self.state.placement.version();
        if record.version <= before {
            return;
        }
        self.check_adoption(&record);
        self.lag.follow_record(&self.state);
        let ring_before = self.state.placement.ring().map(Ring::version);
        let cause = self.refill_cause(&record);
        let previous = self.state.placement.record().cloned();
        let former_co_owners = self.state.placement.co_owners().to_vec();
        let former_voting = self.usual_voting();
        let OwnershipChange { gained, dropped } = self.state.placement.set_record(record.clone());
        self.state.forget_prefetched();
        if let Some(previous) = &previous {
            self.state.keep_traffic(&previous.replacements.current);
            self.state.store.young.follow(previous, &record);
        }
        self.state.events_changed(previous.as_ref());
        let has_new_ring = ring_before != Some(record.ring.version());
        self.note_ring(has_new_ring, previous.as_ref(), &record);
        self.tell_version();
        let mono_ms = self.state.now.mono_ms;
        self.state.peers.part_from_others(|node| record.member(node).is_some(), mono_ms);
        self.know_members();
        self.begin_regrouping(&former_voting);
        // A new user or library must not restart a transfer that has run for hours.
        let alike = previous.as_ref().filter(|previous| has_same_owners(previous, &record));
        let is_replacement = alike.is_some_and(|it| it.replacements != record.replacements);
        if alike.is_none()
            || self.state.completeness.lost.iter().any(|it| record.is_deleted(it.namespace))
        {
            self.state.completeness.ring_changed(&self.state.placement);
            self.state.clear_doubtful_trees();
        }
        self.state.bookmarks.is_changed = true;
        let has_begun =
            self.state.completeness.follow_record(cause, &gained, &self.state.placement);
        self.state.stats.fillings += u64::from(has_begun);
        self.state.completeness.note_blank(self.state.store.trees());
        if has_begun || cause == Some(RefillCause::Straying) {
            self.stability = Stability::default();
        }
        self.recovery.record_changed();
        let state = &mut self.state;
        if is_replacement {
            self.stability.write_completeness(state);
        } else {
            self.stability.ring_changed(before, &gained, state);
        }
        self.ring_change.record_changed(before, state);
        self.ring_change.confirm_again(state);
        self.lag.follow_record(state);
        self.anti_entropy.ring_changed(state);
        self.replica.ring_changed(before, dropped, state);
        self.coordinator.delivery_mut().ring_changed(before, state);
        if has_new_ring {
            self.coordinator.delivery_mut().claim_keys_again(
                (record.version == before + 1).then_some(&former_co_owners[..]),
                state,
            );
        }
        state.effects.push(Effect::Adopted(Box::new(record)));
        self.follow_groups();
        self.disconnect_excluded();
        self.refuse_older_peers();
        let moved = std::mem::take(&mut self.moved_early);
        self.members_moved(&moved);
        self.restore_known_addresses();
        self.take_early();
    }

    fn check_adoption(&self, record: &ClusterRecord) {
        debug_assert!(
            record.version <= self.kept_record,
            "a record is stored before it is adopted"
        );
        debug_assert!(
            self.record().is_none_or(|it| it.level <= record.level),
            "the feature level never goes down"
        );
        debug_assert!(record.level <= self.stored_level(), "the directory was not marked");
    }

    /// Records the time if a new record changes the owners, or belongs to a ring change.
    fn note_ring(
        &mut self,
        is_new: bool,
        previous: Option<&ClusterRecord>,
        record: &ClusterRecord,
    ) {
        if is_new {
            self.state.note_new_owners();
        }
        if is_new || record.next.is_some() || previous.is_some_and(|it| it.next.is_some()) {
            self.state.ring_record_mono_ms = Some(self.state.now.mono_ms);
        }
    }

    /// Handles the requests that peers sent before this node had their record.
    pub(super) fn take_early(&mut self) {
        for (from, message) in std::mem::take(&mut self.early) {
            self.on_peer(from, message);
        }
    }

    /// Returns the version of the adopted record, or 0 if there is none.
    pub(super) fn own_record(&self) -> u64 {
        if self.state.adopted { self.state.placement.version() } else { 0 }
    }

    /// Filters a message from a peer with another record, and returns it if it can be handled now.
    /// A request under an older record is refused if its key has changed owners since. A request
    /// under a later record waits for that record.
    pub(super) fn screen(&mut self, from: NodeId, message: Message) -> Option<Message> {
        let (own, theirs) = (self.own_record(), self.state.peers.record_of(from));
        debug_assert_ne!(own, theirs, "a peer with the same record needs no screening");
        if self.state.record().is_some_and(|record| record.is_excluded(from)) {
            return None;
        }
        if theirs > own {
            // This node will receive the peer's record soon.
            // If its disk is stalled, it declines attempts instead, so that they move on to another owner.
            let is_call = matches!(&message, Message::Fence(it) if matches!(**it, FenceMessage::Call(_) | FenceMessage::Calls(_)));
            if !depends_on_owners(&message) || (is_call && self.state.disk_stall().is_some()) {
                return Some(message);
            }
            self.keep_early(from, message);
            return None;
        }
        let is_mutated = self.state.has_bug(Mutation::OldRingsAnswered);
        if is_mutated || self.is_asked_rightly(&message, theirs) {
            return Some(message);
        }
        self.on_outdated_request(from);
        // The coordinator restarts reads and writes under the later record.
        let Message::Overview(message) = message else { return None };
        let refusal = message.refusal(ReplicaError::NotReady)?;
        self.state.send_plain(from, Message::Overview(refusal));
        None
    }

    /// Keeps a request until this node has its record. Each call of a list counts towards the limit.
    fn keep_early(&mut self, from: NodeId, mut message: Message) {
        if let Message::Fence(fence) = &mut message
            && let FenceMessage::Calls(calls) = &mut **fence
        {
            for call in std::mem::take(calls) {
                self.keep_early(from, Message::Fence(Box::new(FenceMessage::Call(call))));
            }
        } else if self.early.len() < EARLY_MAX {
            self.early.push((from, message));
        }
    }

    /// Whether the partitions in a message still have the owners that they had in this older
    /// version.
    fn is_asked_rightly(&self, message: &Message, version: u64) -> bool {
        let placement = &self.state.placement;
        let Some(ring) = placement.ring() else { return true };
        let is_right = |partition| placement.is_known_at(version, partition);
        let is_key_right =
            |namespace, key: &[u8]| placement.partition_of(namespace, key).is_none_or(is_right);
        let is_step_right = |step: &AtomicWrite| {
            step.writes.first().is_none_or(|write| is_key_right(step.namespace, &write.key))
        };
        match message {
            Message::Write { namespace, key, .. }
            | Message::Read { namespace, key, .. }
            | Message::Hint { namespace, key, .. } => is_key_right(*namespace, key),
            Message::WriteBack { write, .. } => is_key_right(write.namespace, &write.key),
            Message::Relay { write, .. } => is_key_right(write.namespace, &write.key),
            Message::Fence(it) if let FenceMessage::Passing(Pass::Repair, request) = &**it => {
                self.is_asked_rightly(request, version)
            }
            Message::AtomicWrite(step) => is_step_right(step),
            Message::RelayStep(relayed) => is_step_right(&relayed.step),
            Message::Overview(OverviewMessage::Keys { range, .. }) => {
                range.partitions().all(is_right)
            }
            Message::Overview(OverviewMessage::Objects { question, .. }) => {
                let asked = question.first..=question.last;
                ring.partitions().all().filter(|at| asked.contains(at)).all(is_right)
            }
            Message::Overview(OverviewMessage::Count { from, .. }) => {
                ring.partitions().all().skip_while(|at| at < from).all(is_right)
            }
            _ => true,
        }
    }

    pub(super) fn on_vote(&mut self, from: NodeId, version: u64, ballot: Ballot, vote: Vote) {
        if self.recovery.held_by(&self.state).is_some() {
            return;
        }
        let decided = self.ring_change.on_vote(from, (version, ballot), vote, &mut self.state);
        if let Some(record) = decided.and_then(|record| wire::decode_record(record).ok()) {
            self.keep_later_record(record);
        }
    }

    /// Continues a switch to one slot without waiting for the next tick, because the namespace
    /// takes no writes meanwhile. Called when a turn ends.
    pub(super) fn continue_changes(&mut self) {
        if self.ring_change.take_urgency(&self.state) {
            self.check_switches();
            self.ring_change.propose_next(&mut self.state);
            self.run_local();
        }
    }

    fn check_switches(&mut self) {
        let Some(record) = self.state.record().filter(|it| !it.switching.is_empty()) else {
            return;
        };
        let owed = self.replica.owed_among(&record.switching, &self.state);
        let oldest = [self.coordinator.quorums().oldest(), self.replica.oldest_load()];
        let queued = record.switching.iter().filter(|&&id| {
            self.coordinator.queues().has_any_of(id)
                || self.fence.has_open_votes_in(id)
                || self.state.store.locks.tables().any(|(place, ..)| place.namespace == id)
                || self.state.store.locks.parts.open().any(|it| it.place.namespace == id)
                || self.consensus.has_unapplied_writes(id, &self.state)
        });
        let queued = queued.copied().collect();
        let has_keys = |id: &NamespaceId| self.consensus.holds_keys_of(*id, &self.state);
        let logged = record.switching.iter().copied().filter(has_keys).collect();
        let unfinished =
            PendingWork { oldest: oldest.into_iter().flatten().min(), queued, logged, owed };
        self.ring_change.check_switches(&unfinished, &mut self.state);
    }

    pub(super) fn on_ring_change_tick(&mut self) {
        self.replica.look_at_leftovers();
        self.replica.continue_removal(&mut self.state);
        self.ring_change.forget_told_leave(&mut self.state);
        self.decide_recovery();
        self.recovery.ask_again(&mut self.state);
        self.advance_restore();
        self.forget_former_voters();
        self.fence.ask_for_earlier_votes(&mut self.state);
        self.coordinator.delivery_mut().delete_abandoned_keys(&mut self.state);
        let owed = self.replica.owed(&self.state);
        self.check_switches();
        self.state.votes_moving =
            self.fence.votes_before_move(&self.state) + self.state.parts_before_move();
        if !self.state.avoids_stamps() {
            self.advance_end_of_eviction();
        }
        for end in self.undecided_switches.ends(&self.state) {
            self.ring_change.ask(end, &self.state);
        }
        self.ring_change.on_tick(owed, self.moved_bytes(), &mut self.state);
        self.compare_all_records();
    }
}

/// Whether `later` directly follows `previous`, and gives all data the same owners and quorums. A skipped version could
/// have cancelled a move that `later` has begun again.
fn has_same_owners(previous: &ClusterRecord, later: &ClusterRecord) -> bool {
    later.version == previous.version + 1
        && later.ring == previous.ring
        && later.next == previous.next
        && later.gone == previous.gone
        && later.disks == previous.disks
        && later.namespaces == previous.namespaces
// A new generation starts empty, so a transfer treats its keys like any later writes.
&& later.one_slot.symmetric_difference(&previous.one_slot).all(|id| later.is_deleted(*id) || later.replacements.spares().any(|it| it.1 == *id))
}

/// Whether the answer to a message depends on the owners of a partition.
fn depends_on_owners(message: &Message) -> bool {
    if let Message::Fence(message) = message {
        return !message.is_about_sender() && !matches!(**message, FenceMessage::Wide(_));
    }
    matches!(
        message,
        Message::Write { .. }
            | Message::WriteBack { .. }
            | Message::AtomicWrite(_)
            | Message::Relay { .. }
            | Message::RelayStep(_)
            | Message::Read { .. }
            | Message::Hint { .. }
            | Message::Forward { .. }
            | Message::Handover { .. }
            | Message::Overview(
                OverviewMessage::Keys { .. }
                    | OverviewMessage::Count { .. }
                    | OverviewMessage::Objects { .. }
            )
            | Message::Exchange { .. }
            | Message::Consensus(_)
    )
}
