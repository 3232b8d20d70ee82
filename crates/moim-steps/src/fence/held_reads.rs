//! Lets a read wait while this owner has voted for a write of its key, and has not stored it.
//!
//! Another owner may have stored the entry already. Without the wait, a client could read one key of a step there, and
//! then miss the step's other key here. An acknowledged write never depends on the wait. So a read is answered at once if
//! the vote cannot be settled, as on the smaller side of a split.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_protocol::api::ReplicaError;
use moim_protocol::message::{Message, ReadPart, ReadResult};
use moim_protocol::rule::FenceRule;
use moim_protocol::target::{Asker, Target};
use moim_state::fence_tasks::FenceTask;
use moim_state::turn::Turn;

use super::partition::FencedPartition;
use super::{Context, Fence};

/// Reads no longer wait for a vote that is this many request timeouts old.
const TIMEOUTS_MAX: u64 = 2;

/// A read that waits for a vote.
#[derive(Debug)]
pub(super) struct HeldRead {
    asker: Asker,
    key: Bytes,
    want: (ReadPart, bool),
}

impl Fence {
    /// Whether this owner has voted for an entry of a partition and has not stored it.
    pub fn has_open_vote(&self, place: Place) -> bool {
        self.shared.open.contains(&place)
    }

    /// Whether such an entry writes this key.
    pub fn has_open_vote_on(&self, place: Place, key: &[u8]) -> bool {
        let vote = || self.partitions.get(&place)?.vote.as_ref();
        self.has_open_vote(place) && vote().is_some_and(|vote| vote.entry.writes_key(key))
    }

    /// Whether this owner has voted for a write of a key, and has not stored it.
    #[inline]
    pub fn reserves(&self, target: &Target) -> bool {
        self.has_open_vote_on(target.place(), target.key())
    }

    /// Keeps a read if it must wait. Returns whether it has done so.
    #[inline]
    pub fn holds_read(
        &mut self,
        asker: Asker,
        (namespace, key): (NamespaceId, &[u8]),
        want: (ReadPart, bool),
        turn: &mut Turn,
    ) -> bool {
        if self.shared.open.is_empty() || !matches!(want.0, ReadPart::Object | ReadPart::Digest) {
            return false;
        }
        let partition = turn.placement.partition_of(namespace, key);
        let place = partition.map(|partition| Place { partition, namespace });
        let Some(place) = place.filter(|it| self.shared.open.contains(it)) else { return false };
        let held = self.with_partition(place, turn, |partition, cx| {
            let is_written = partition.vote.as_ref().is_some_and(|vote| vote.entry.writes_key(key));
            if !is_written || !partition.will_settle(cx) {
                return false;
            }
            if cx.shared.held_reads < cx.turn.options.reads_waiting_max {
                cx.shared.held_reads += 1;
                partition.held_reads.push(HeldRead {
                    asker,
                    key: Bytes::copy_from_slice(key),
                    want,
                });
            } else {
                refuse(asker, ReplicaError::Overloaded, cx.turn);
            }
            true
        });
        held.unwrap_or(false)
    }
}

impl FencedPartition {
    /// Whether the vote will probably be settled soon.
    fn will_settle(&self, cx: &Context<'_>) -> bool {
        let turn = &*cx.turn;
        let Some(vote) = &self.vote else { return false };
        let timeout_ms = u64::from(turn.options.request_timeout_ms);
        // Reads must go on while disks are too full for votes.
        let has_room = self.voters.is_majority(|it| turn.can_ask(it) && !turn.is_full(it));
        let wait_ms = if has_room { TIMEOUTS_MAX * timeout_ms } else { timeout_ms / 4 };
        turn.now.mono_ms < vote.since_mono_ms + wait_ms
            && self.voters.is_majority(|owner| turn.can_ask(owner))
            && self.inability(cx).is_none()
            && turn.keeps(FenceRule::Hold)
    }

    /// Probes the leader if reads wait for its entry and it has gone quiet. Returns whether it is bypassed, so that another
    /// owner should settle the vote.
    pub(super) fn probe_leader_for_reads(&self, turn: &mut Turn) -> bool {
        let (leader, namespace, owners) =
            (self.promised.node, self.place.namespace, &self.voters.owners);
        let quiet_since_ms = turn.now.mono_ms.saturating_sub(turn.probe_after_ms());
        if self.held_reads.is_empty() || !turn.peers.is_silent_since(leader, quiet_since_ms) {
            return false;
        }
        if let Some(witness) = turn.witness_against(leader, namespace, owners, self.voters.sets) {
            turn.probe(leader, Some(witness));
        }
        turn.is_bypassed_in(namespace, owners, leader)
    }

    pub(super) fn watch_reads(&mut self, cx: &mut Context<'_>) {
        if !self.held_reads.is_empty() && !self.will_settle(cx) {
            self.answer_reads(cx);
        }
    }

    /// Passes the waiting reads to the replica.
    pub(super) fn answer_reads(&mut self, cx: &mut Context<'_>) {
        cx.shared.held_reads -= self.held_reads.len();
        for HeldRead { asker, key, want } in std::mem::take(&mut self.held_reads) {
            cx.turn.queue_fence(FenceTask::Read(asker, self.place.namespace, key, want));
        }
    }

    /// Makes the waiting reads start again, because the vote is dropped although the other owners may have stored it.
    /// They may have answered the same reads before they did.
    pub(super) fn restart_reads(&mut self, cx: &mut Context<'_>) {
        cx.shared.held_reads -= self.held_reads.len();
        for read in std::mem::take(&mut self.held_reads) {
            refuse(read.asker, ReplicaError::ReadAgain, cx.turn);
        }
    }
}

fn refuse(asker: Asker, why: ReplicaError, turn: &mut Turn) {
    let (op, result) = (asker.op, ReadResult::Refused(why));
    let reply = Message::ReadReply { op, result, from_disk: false, complete: Hlc::ZERO };
    turn.send_plain(asker.node, reply);
}
