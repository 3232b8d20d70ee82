//! Lets a read wait while this owner has voted for a write of its key, and has not stored it.
//!
//! The write may be acknowledged, or another owner may have stored it already. Without the wait, a client could miss it here.
//! If the vote cannot be settled, as on the smaller side of a split, the replica answers at once. It then marks its reply as
//! unsettled (`quorums/unsettled`).

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_protocol::api::ReplicaError;
use moim_protocol::message::fence::GroupMessage;
use moim_protocol::message::{Message, ReadPart, ReadResult};
use moim_protocol::route::Voting;
use moim_protocol::rule::FenceRule;
use moim_protocol::scope::GroupId;
use moim_protocol::target::{Asker, Target};
use moim_state::fence_tasks::FenceTask;
use moim_state::node_state::{NOTHING, NodeState};

use super::group::FencedGroup;
use super::{Context, Fence};

/// Requests no longer wait for a vote or a latch that is this many request timeouts old.
const TIMEOUTS_MAX: u64 = 2;

/// A read that waits for a vote.
#[derive(Debug)]
pub(super) struct HeldRead {
    asker: Asker,
    key: Bytes,
    want: (ReadPart, bool),
}

impl Fence {
    /// Whether a step that this owner has not stored may write a partition.
    pub fn has_open_step(&self, place: Place, state: &NodeState) -> bool {
        self.shared.open.range(groups_of_one(place)).next().is_some()
            || state.read_latches.has_any_in(place)
    }

    /// The group in which this owner has voted for a write of a key, and has not stored it. The
    /// latest vote counts, because the former voters of an earlier one may be unreachable.
    fn open_vote_on(&self, place: Place, key: &[u8]) -> Option<GroupId> {
        let open = &self.shared.open;
        let single = open.range(groups_of_one(place));
        let writes_key = |&id: &GroupId| {
            let group = self.groups.get(id).filter(|it| it.scope.contains(place.partition));
            group.and_then(|it| it.vote.as_ref()).is_some_and(|vote| vote.entry.writes_key(key))
        };
        single
            .chain(open.range(GroupId::range(place.namespace, 1)))
            .copied()
            .filter(writes_key)
            .max_by_key(|&id| Some(self.groups.get(id)?.vote.as_ref()?.serial))
    }

    /// Whether this owner has voted for a write of a key, and has not stored it.
    #[inline]
    pub fn has_open_vote_on(&self, place: Place, key: &[u8]) -> bool {
        !self.shared.open.is_empty() && self.open_vote_on(place, key).is_some()
    }

    /// The same for a located key.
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
        state: &mut NodeState,
    ) -> bool {
        if self.shared.open.is_empty() || !matches!(want.0, ReadPart::Object | ReadPart::Digest) {
            return false;
        }
        let Some(partition) = state.placement.partition_of(namespace, key) else { return false };
        // A vote that ends a part unlocks its keys, and the reply would still report the lock.
        let on_part = || {
            let mut parts = state.parts_locking(namespace, key);
            parts.find_map(|((_, name), part)| self.open_vote_on(part.place, name))
        };
        let vote = self.open_vote_on(Place { partition, namespace }, key);
        let Some(id) = vote.or_else(on_part) else { return false };
        let read = HeldRead { asker, key: Bytes::copy_from_slice(key), want };
        self.with_group(id, state, |group, cx| group.holds(read, cx)).unwrap_or(false)
    }
}

impl FencedGroup {
    fn holds(&mut self, read: HeldRead, cx: &mut Context<'_>) -> bool {
        if !self.will_settle_vote(cx) {
            cx.state.set_latches_overdue(self.id, true);
            let rejects = self.rejects_unsettled_reads(cx.state);
            if rejects {
                refuse(read.asker, ReplicaError::NotReady, cx.state);
            }
            return rejects;
        }
        if cx.shared.held_reads >= cx.state.options.reads_waiting_max {
            refuse(read.asker, ReplicaError::Overloaded, cx.state);
            return true;
        }
        let is_early = self.vote.as_ref().is_some_and(|vote| vote.may_be_acknowledged);
        let leader = self.voted.ballot.node;
        if self.held_reads.is_empty()
            && is_early
            && leader != cx.state.own()
            && cx.state.can_ask(leader)
        {
            self.send((leader, NOTHING), self.voted, GroupMessage::Awaited, cx.state);
        }
        cx.shared.held_reads += 1;
        self.held_reads.push(read);
        true
    }

    fn will_settle_vote(&self, cx: &Context<'_>) -> bool {
        self.vote.as_ref().is_some_and(|vote| self.will_settle(vote.since_mono_ms, cx))
            && cx.state.keeps(FenceRule::Hold)
    }

    /// Whether a vote or a latch of this age will probably be settled soon.
    pub(super) fn will_settle(&self, since_mono_ms: u64, cx: &Context<'_>) -> bool {
        let state = &*cx.state;
        let timeout_ms = u64::from(state.options.request_timeout_ms);
        // Reads must go on while disks are too full for votes.
        let has_room = self.voters.is_majority(|it| state.can_ask(it) && !state.is_full(it));
        let wait_ms = if has_room { TIMEOUTS_MAX * timeout_ms } else { timeout_ms / 4 };
        // Local requests must not time out behind a takeover among the former voters of all regions.
        let is_former = !self.id.is_regional
            && state.placement.usual_voting(self.id.namespace) == Voting::Regional;
        let wait_ms = if is_former { wait_ms.min(timeout_ms / 2) } else { wait_ms };
        state.now.mono_ms < since_mono_ms + wait_ms
            && self.voters.is_majority(|owner| state.can_ask(owner))
            && self.inability(cx).is_none()
    }

    pub(super) fn watch_reads(&mut self, cx: &mut Context<'_>) {
        if !self.held_reads.is_empty() && !self.will_settle_vote(cx) {
            cx.state.set_latches_overdue(self.id, true);
            if self.rejects_unsettled_reads(cx.state) {
                self.refuse_reads(&ReplicaError::NotReady, cx);
            } else {
                self.answer_reads(cx);
            }
        }
    }

    /// While a disk is full, coordinators count unsettled replies. A strict namespace must then give no reply at all for a
    /// key that an open vote writes.
    fn rejects_unsettled_reads(&self, state: &NodeState) -> bool {
        state.is_any_full()
            && state.placement.policy(self.id.namespace).is_some_and(|policy| !policy.sloppy)
    }

    /// Passes the waiting reads to the replica.
    pub(super) fn answer_reads(&mut self, cx: &mut Context<'_>) {
        cx.shared.held_reads -= self.held_reads.len();
        for HeldRead { asker, key, want } in std::mem::take(&mut self.held_reads) {
            cx.state.queue_fence(FenceTask::Read(asker, self.id.namespace, key, want));
        }
    }

    /// Makes the waiting reads start again, because the vote is dropped although the other owners may have stored it.
    /// They may have answered the same reads before they did.
    pub(super) fn restart_reads(&mut self, cx: &mut Context<'_>) {
        self.refuse_reads(&ReplicaError::ReadAgain, cx);
    }

    fn refuse_reads(&mut self, why: &ReplicaError, cx: &mut Context<'_>) {
        cx.shared.held_reads -= self.held_reads.len();
        for read in std::mem::take(&mut self.held_reads) {
            refuse(read.asker, why.clone(), cx.state);
        }
    }
}

/// The global and the regional group that have only this partition.
fn groups_of_one(place: Place) -> std::ops::RangeInclusive<GroupId> {
    let global = GroupId::of_one(place);
    global..=global.with_voting(Voting::Regional)
}

/// Rejects a read.
pub(super) fn refuse(asker: Asker, why: ReplicaError, state: &mut NodeState) {
    let (op, result) = (asker.op, ReadResult::Refused(why));
    let reply = Message::ReadReply { op, result, from_disk: false, complete: Hlc::ZERO };
    state.send_plain(asker.node, reply);
}
