//! The read path. The coordinator asks one replica for the object and the others for a digest. If
//! they differ, it fetches the objects and joins them.
//!
//! If the namespace's levels promise strong reads, the joined object is written back to enough
//! owners before the client gets it. Otherwise the stale owners are repaired after the reply. In a
//! sloppy namespace, fallbacks are asked when too few owners are reachable (`fallback`).

use std::borrow::Cow;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::{Object, Version};
use moim_core::quorum::Level;
use moim_protocol::api::{Intent, ReplicaError};
use moim_protocol::limits::is_eviction;
use moim_protocol::message::{Message, OpId, ReadPart, ReadResult};
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::{EvictionRule, Safeguard};
use moim_protocol::status::PeerState;
use moim_protocol::stored::StoredObject;
use moim_state::admitted::{LockState, passing, unavailable};
use moim_state::node_state::{NodeState, Timer};
use moim_state::owners::{Owners, Voters};
use moim_state::peers::Peer;
use smallvec::SmallVec;

use super::elements::Unreadable;
use super::hedge::Pace;
use super::holders::{
    CopyState, DigestedObject, Holder, HolderReply, ReadOp, ReadQuestion, ReadStep, agreed_object,
    reply_of,
};
use super::staleness::StalenessOp;
use super::votes::{Quota, Votes};
use super::{Job, Operation, Origin, Quorums};
use crate::quorums::Referral;

/// A fenced step repeats an unanswered read or write-back after this many milliseconds. The time grows as it waits.
const REPEAT_MS: u64 = 200;

/// The place of a slow replica in [`Quorums::read_order`].
const SLOW: u8 = 6;

/// The greatest distance of a healthy replica in this data centre.
pub(super) const NEAR: u8 = 3;

/// The distance of a replica in this data centre that lags.
pub(super) const LAGGING: u8 = 4;

/// When a step next repeats a message that it first sent at `first_mono_ms`.
pub(super) fn repeat_mono_ms(first_mono_ms: u64, state: &NodeState) -> u64 {
    state.now.mono_ms + REPEAT_MS + state.now.mono_ms.saturating_sub(first_mono_ms) / 4
}

impl Quorums {
    /// Starts a read that asks the `preferred` owner first.
    pub fn begin_read_at(
        &mut self,
        mut job: Job,
        preferred: Option<NodeId>,
        state: &mut NodeState,
    ) {
        Self::follow_ring(&mut job.admitted, state);
        // A wide step must not miss the last write of the node that has locked the key.
        let grantor = job.origin.grantor();
        // A slow disk would hold up the whole group of a step.
        let avoids_own = job.admitted.pass.is_some()
            && matches!(job.origin, Origin::Step(_))
            && state.has_slow_commit();
        let own = Self::own_copy_of(&job, state).filter(|_| !avoids_own).or(grantor);
        let preferred = preferred.or(grantor);
        let mut owners = self.read_order(job.admitted.read_owners(), own.is_some(), state);
        if preferred.is_some() {
            owners.sort_by_key(|&(_, owner)| (Some(owner) != own, Some(owner) != preferred));
        } else if avoids_own {
            owners.sort_by_key(
                |&(distance, owner)| if owner == state.own() { SLOW } else { distance },
            );
        }
        let watched = Self::may_seek_fallbacks(&job.admitted, state);
        let namespace = job.admitted.target.namespace;
        let sampled_wall_ms = self.sample_staleness(&job.origin, state);
        let owners = owners.into_iter().map(|(_, owner)| owner);
        // The operation is large, so build it directly on the heap.
        let mut read =
            Box::write(Box::new_uninit(), ReadOp::new(job, owners, own, sampled_wall_ms));
        let id = state.next_op();
        if read.job.origin.is_asked() && read.job.admitted.is_use {
            self.sharing.note(&read.job.admitted.target, id);
        }
        let is_asked = Self::ask_first(id, &mut read, state);
        self.operations.insert(id, Operation::Read(read));
        if watched {
            Self::watch_owners(id, namespace, state);
        }
        self.hedging.earn();
        self.hedging.review(state.now.mono_ms, |peer| state.is_near(peer));
        if !is_asked {
            self.drive_read(id, state);
        }
        self.look_later(id, state);
    }

    /// Returns this node if the read must include its own copy. The node that serialises a key
    /// builds on its own last write, and must not miss that write just because its disk is slow.
    fn own_copy_of(job: &Job, state: &NodeState) -> Option<NodeId> {
        let own = state.own();
        let serialises = matches!(job.origin, Origin::Step(_) | Origin::Recovery(_))
            && !state.has_bug(Mutation::OwnCopySkipped);
        (serialises && job.admitted.owners.contains(&own)).then_some(own)
    }

    /// Returns the current time if this read is sampled for staleness. Only client reads are
    /// sampled.
    fn sample_staleness(&mut self, origin: &Origin, state: &mut NodeState) -> Option<u64> {
        let (one_in, checks_max) =
            (state.options.staleness_one_in, state.options.staleness_checks_max);
        let sampled =
            origin.is_asked() && self.staleness.samples(state.now.mono_ms, one_in, checks_max);
        sampled.then_some(state.now.wall_ms)
    }

    /// Sets the read's hedge timer, using the longest delay among the replicas that were asked.
    pub(super) fn look_later(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Read(read)) = self.operations.get_mut(id) else { return };
        let now_ms = state.now.mono_ms;
        let delays = read.late().map(|(node, _)| {
            self.hedging.delay_ms(node, || state.is_near(node), now_ms, &state.options)
        });
        let at = now_ms + u64::from(delays.max().unwrap_or(state.options.read_retry_ms));
        Self::look_at(id, at, read.job.admitted.deadline_mono_ms, state);
    }

    /// Sets the read's next timer, or its deadline if that comes first. A read has only one timer
    /// at a time, because most reads finish before the first one fires.
    fn look_at(id: OpId, at_mono_ms: u64, deadline_mono_ms: u64, state: &mut NodeState) {
        if at_mono_ms < deadline_mono_ms {
            state.timers.set(at_mono_ms, Timer::ReadRetry(id));
        } else {
            state.timers.set(deadline_mono_ms, Timer::Deadline(id));
        }
    }

    /// Sorts the owners in the order in which a read asks them:
    ///
    /// 1. This node.
    /// 2. Nodes on the same machine, which cost no network traffic.
    /// 3. Peers that already get a message in this turn. Messages to one peer are sent together, so
    ///    this saves a separate send, which is the main cost of a small message.
    /// 4. Other peers in this data centre, then those of them that lag, then peers in other data centres.
    /// 5. Nodes that were slow recently, then those that are silent or do not hear this node.
    ///    Unreachable nodes come last and are never asked. A peer with a slow disk counts as slow if it is far away, or if a
    ///    step reads, because the last step's write is probably not durable there.
    pub(super) fn read_order(
        &self,
        owners: impl Iterator<Item = NodeId>,
        own_first: bool,
        state: &NodeState,
    ) -> SmallVec<(u8, NodeId), 4> {
        let (own, here) = (state.own(), &state.info.member);
        let now_ms = state.now.mono_ms;
        let lags = |peer: &Peer, pace| pace == Pace::Lagging || peer.lateness.is_lagging(now_ms);
        let distance_of = |peer: &Peer, pace| match peer.state() {
            PeerState::Up
                if !state.peer_reaches(peer.info.member.node, own)
                    && state.keeps(Safeguard::DeafOwnersLast) =>
            {
                7
            }
            PeerState::Up
                if (own_first || peer.info.member.dc != here.dc)
                    && state.yields_for_disk(peer.info.member.node) =>
            {
                6
            }
            PeerState::Up if peer.info.member.machine == here.machine && !lags(peer, pace) => 1,
            PeerState::Up if peer.info.member.dc != here.dc => 5,
            PeerState::Up if lags(peer, pace) => LAGGING,
            PeerState::Up if state.addressed.has(peer.info.member.node) => 2,
            PeerState::Up => NEAR,
            PeerState::Silent => 7,
            PeerState::Skipped => 8,
            PeerState::Unreachable => 9,
        };
        let distance = |node: NodeId| match self.hedging.pace(node, now_ms, &state.options) {
            _ if node == own && own_first => 0,
            Pace::Slow => SLOW,
            _ if node == own => 0,
            pace => state.peers.get(node).map_or(9, |peer| distance_of(peer, pace)),
        };
        let mut order: SmallVec<(u8, NodeId), 4> =
            owners.map(|node| (distance(node), node)).collect();
        order.sort_by_key(|&(distance, _)| distance);
        order
    }

    /// Sends the first R requests, before the operation is registered. Returns whether the read now
    /// only has to wait.
    fn ask_first(id: OpId, read: &mut ReadOp, state: &mut NodeState) -> bool {
        let mut missing = read.admitted().needs_r();
        for at in 0..read.holders.len() {
            if missing == 0 {
                break;
            }
            let node = read.holders[at].node;
            if state.can_ask(node) {
                let want = read.wanted();
                let question = read.ask(node, want, state.now.mono_ms);
                Self::send_question(id, node, question, state);
                missing -= 1;
            } else {
                read.set(node, HolderReply::Failed(state.why_not(node)));
            }
        }
        let is_asked = missing == 0 && read.admitted().r != Level::EachQuorum;
        debug_assert!(
            !is_asked || matches!(read.step(), ReadStep::Wait),
            "the read has further steps"
        );
        is_asked
    }

    /// Handles a replica's reply to a read.
    pub fn on_read_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: ReadResult,
        from_disk: bool,
        complete: Hlc,
        state: &mut NodeState,
    ) {
        let result = match result {
            ReadResult::Regional(object) => self.regional_read(from, id, object, state),
            other => other,
        };
        match self.operations.get_mut(id) {
            Some(Operation::Read(read)) => {
                let Some((_, asked_ms)) = read.late().find(|(late, _)| *late == from) else {
                    return;
                };
                read.from_disk |= from_disk;
                if complete > Hlc::ZERO && state.is_plausible(complete) {
                    read.note_complete(from, complete);
                }
                let took_ms = state.now.mono_ms.saturating_sub(asked_ms);
                self.hedging.observe(from, state.now.mono_ms, took_ms);
                match read.cached_reply(&result, state).map_or_else(|| reply_of(result), Ok) {
                    Ok(reply) => read.set(from, reply),
                    Err(why) => return self.read_refused(id, from, why, state),
                }
                self.drive_read(id, state);
            }
            Some(Operation::Inspect(_)) => self.inspect_reply(from, id, result, state),
            Some(Operation::Idle(_)) => self.idle_reply(from, id, &result, state),
            Some(Operation::Staleness(_)) => self.staleness_reply(from, id, result, state),
            _ => {}
        }
    }

    pub(crate) fn read_refused(
        &mut self,
        id: OpId,
        node: NodeId,
        why: ReplicaError,
        state: &mut NodeState,
    ) {
        if why == ReplicaError::ReadAgain
            && let Some(Operation::Read(read)) = self.operations.remove(id)
        {
            return self.restart_read(id, read, state);
        }
        if let Some(Operation::Read(read)) = self.operations.get_mut(id) {
            read.set(node, HolderReply::Failed(why));
            self.drive_read(id, state);
        }
    }

    /// Starts a read again, and discards the replies that it had under this id.
    pub(super) fn restart_read(&mut self, id: OpId, mut read: Box<ReadOp>, state: &mut NodeState) {
        let next = read.next.take();
        self.begin_read(read.into_job(), state);
        self.read_ended(id, next, state);
    }

    /// Handles a read's hedge timer: asks another replica if the credit allows it.
    pub fn on_read_retry(&mut self, id: OpId, state: &mut NodeState) {
        match self.operations.get(id) {
            Some(Operation::Write(op)) => return Self::repeat_write_back(id, op, state),
            Some(_) => self.begin_next(id, state),
            None => return,
        }
        let Some(Operation::Read(read)) = self.operations.get_mut(id) else { return };
        let now_ms = state.now.mono_ms;
        let (started, deadline) =
            (read.job.admitted.started_mono_ms, read.job.admitted.deadline_mono_ms);
        let (retry_at, last_at) =
            (started + u64::from(state.options.read_retry_ms), started.midpoint(deadline));
        let silent =
            read.late().any(|(node, asked_ms)| state.peers.is_silent_since(node, asked_ms));
        let is_stalled = Self::probe_quiet_replicas(read, state);
        let (allowed, next_at) = match () {
            () if now_ms < retry_at => (is_stalled || self.hedging.take_hedge(), retry_at),
            // All requests of a slot wait for the read of its step, so that read needs no credit.
            () if read.job.admitted.is_fenced && state.keeps(Safeguard::RepeatReads) => {
                (true, repeat_mono_ms(started, state))
            }
            () if now_ms < last_at => (silent || self.hedging.take_retry(), last_at),
            () => (true, deadline),
        };
        Self::look_at(id, next_at, deadline, state);
        // A lost message must not hold up all requests of a slot.
        if read.job.admitted.is_fenced {
            let is_overdue = |&(node, asked_ms): &(NodeId, u64)| {
                let usual_ms = self.hedging.p95_ms(node, now_ms).map_or(0, u64::from);
                node != state.own()
                    && (now_ms >= last_at || now_ms >= asked_ms + REPEAT_MS / 2 + usual_ms)
            };
            let late: Owners = read.late().filter(is_overdue).map(|(node, _)| node).collect();
            let has_object = read.count(|reply| matches!(reply, HolderReply::Object(_))) > 0;
            let want =
                if has_object && !read.mismatch { ReadPart::Digest } else { ReadPart::Object };
            late.into_iter().for_each(|node| self.ask(id, node, want, state));
        }
        if allowed {
            self.hedge(id, state);
        }
    }

    /// Probes the awaited replicas in this data centre that have sent nothing since they were asked. Returns whether
    /// there are any.
    fn probe_quiet_replicas(read: &ReadOp, state: &mut NodeState) -> bool {
        let mut has_probed = false;
        for (node, asked_ms) in read.late() {
            // A message may have been on its way when the replica was asked.
            let is_quiet = state.peers.is_silent_since(node, asked_ms + 1);
            if is_quiet && state.is_near(node) {
                state.probe(node, None);
                has_probed = true;
            }
        }
        has_probed
    }

    /// Asks one more replica, for the object if none has arrived yet and otherwise for a digest.
    fn hedge(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Read(read)) = self.operations.get_mut(id) else { return };
        let object_missing = read.count(|reply| matches!(reply, HolderReply::Object(_))) == 0;
        let want = if object_missing { ReadPart::Object } else { ReadPart::Digest };
        let Some(node) = self.ask_more(id, want, state) else {
            // The remaining owners are unreachable and are now marked as failed.
            return self.drive_read(id, state);
        };
        state.stats.read_retries += 1;
        if let Some(Operation::Read(read)) = self.operations.get_mut(id) {
            read.hedge = Some(node);
        }
    }

    pub(super) fn drive_read(&mut self, id: OpId, state: &mut NodeState) {
        loop {
            let Some(Operation::Read(read)) = self.operations.get_mut(id) else { return };
            match read.step() {
                _ if read.is_fetching || read.awaits_merge => return,
                ReadStep::Wait => {
                    let asked = || read.count(|reply| matches!(reply, HolderReply::Asked(..)));
                    debug_assert!(asked() > 0, "the read is waiting but has asked no replica");
                    return;
                }
                ReadStep::AskMore(want) => {
                    self.ask_more(id, want, state);
                }
                ReadStep::Fallback => {
                    if !self.ask_read_fallback(id, state)
                        && let Some(Operation::Read(read)) = self.operations.get_mut(id)
                    {
                        read.alone = true;
                    }
                }
                ReadStep::Fetch(nodes) => return self.fetch(id, &nodes, state),
                ReadStep::Done if read.distrusts_fallbacks(state) => {
                    return Self::read_again_soon(id, state);
                }
                ReadStep::Done if read.leave_out_early(state) => {}
                ReadStep::Done if read.fetch_elements(id, state) => return,
                ReadStep::Done => match read.leave_out_unreadable(state) {
                    None => return self.read_done(id, state),
                    Some(Unreadable::LeftOut) => {}
                    Some(Unreadable::AskMore) => {
                        self.ask_more(id, ReadPart::Object, state);
                    }
                    Some(Unreadable::Wait) => return,
                    Some(Unreadable::ReadAgain) => return Self::read_again_soon(id, state),
                },
                ReadStep::Impossible if read.waits_for_ring(state) => {
                    return Self::retry_for_ring(id, state);
                }
                ReadStep::Impossible => return self.read_failed(id, state),
            }
        }
    }

    /// Asks the next owner that has not been asked, skipping unreachable ones. Returns that owner.
    fn ask_more(&mut self, id: OpId, want: ReadPart, state: &mut NodeState) -> Option<NodeId> {
        loop {
            let Some(Operation::Read(read)) = self.operations.get_mut(id) else { return None };
            let mut unasked =
                read.holders.iter().filter(|holder| matches!(holder.reply, HolderReply::Unasked));
            let node = unasked.next()?.node;
            if state.can_ask(node) {
                self.ask(id, node, want, state);
                return Some(node);
            }
            let why = state.why_not(node);
            if let Some(Operation::Read(read)) = self.operations.get_mut(id) {
                read.set(node, HolderReply::Failed(why));
            }
        }
    }

    pub(super) fn ask(&mut self, id: OpId, node: NodeId, want: ReadPart, state: &mut NodeState) {
        let Some(Operation::Read(read)) = self.operations.get_mut(id) else { return };
        let question = read.ask(node, want, state.now.mono_ms);
        Self::send_question(id, node, question, state);
    }

    fn send_question(op: OpId, node: NodeId, question: ReadQuestion, state: &mut NodeState) {
        let ReadQuestion { namespace, key, want, is_use, deadline_mono_ms, pass } = question;
        let budget_ms = state.budget_ms(deadline_mono_ms);
        let read = Message::Read { op, namespace, key, want, is_use, budget_ms };
        state.send_plain(node, passing(pass.as_deref(), read));
    }

    fn fetch(&mut self, id: OpId, nodes: &[NodeId], state: &mut NodeState) {
        debug_assert!(!nodes.is_empty(), "the read is waiting but has asked no replica");
        if let Some(Operation::Read(read)) = self.operations.get_mut(id)
            && !std::mem::replace(&mut read.mismatch, true)
        {
            state.stats.read_mismatches += 1;
        }
        for &node in nodes {
            if state.can_ask(node) {
                self.ask(id, node, ReadPart::Object, state);
            } else {
                return self.read_refused(id, node, state.why_not(node), state);
            }
        }
    }

    /// Finishes a read that has the objects of R replicas. The reply follows the write-back, if one
    /// is required.
    fn read_done(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Read(mut read)) = self.operations.remove(id) else { return };
        let next = read.next.take();
        let is_locked = matches!(read.job.admitted.lock, LockState::Met(..));
        if let Origin::Step(_) | Origin::Wide(_) = read.job.origin {
            let complete = read.complete();
            read.job.note_read(complete);
        }
        if is_locked
            && read.job.origin.waits_for_locks(moim_protocol::rule::WideRule::GetWaits, state)
        {
            self.refer(Referral::LockedRead(read.into_job()), state);
        } else {
            self.answer_read(read, state);
        }
        self.read_ended(id, next, state);
    }

    fn answer_read(&mut self, read: Box<ReadOp>, state: &mut NodeState) {
        debug_assert!(read.answered() >= read.needed(), "fewer than R have answered");
        let wall_ms = read.job.admitted.admitted_wall_ms;
        Self::observe_latency(&read.job.origin, read.job.admitted.started_mono_ms, state);
        state.stats.read_hedges_won += u64::from(read.hedge_won());
        let asked_again = state.stats.read_retries;
        debug_assert!(state.stats.read_hedges_won <= asked_again, "more hedges won than were sent");
        // The cause of the slow replica's delay is unknown, but it cannot have answered from
        // memory.
        let from_disk = read.from_disk || read.hedge_won();
        self.observe_late(&read, state);
        let joined = if state.has_bug(Mutation::RepairResurrects) {
            Self::resurrected(&read, state).map(Cow::Owned).or_else(|| read.joined(state))
        } else {
            read.joined(state)
        };
        let joined = joined.as_deref();
        self.note_use(&read.job, joined.map(|it| &it.stored), state);
        if let Some(began_wall_ms) = read.sampled_wall_ms {
            let answer = joined.map(|held| held.stored.header.clone());
            let unknown = |holder: &&Holder| {
                !holder.is_fallback && holder.reply.state() == CopyState::Unknown
            };
            let others = read.holders.iter().filter(unknown).map(|holder| holder.node);
            let check = StalenessOp::new(&read.job.admitted, began_wall_ms, answer, others);
            self.check_staleness(check, state);
        }
        let copy_state = CopyState::of(joined);
        let holds = |reply: &HolderReply| reply.state() == copy_state;
        let is_sloppy = read.is_sloppy();
        state.stats.sloppy_reads += u64::from(is_sloppy);
        let agrees = |holder: &Holder| {
            holder.reply.state() == CopyState::Unknown
                || holder.is_empty_handed()
                || holds(&holder.reply)
        };
        let Some(DigestedObject { stored, .. }) =
            joined.filter(|_| !read.holders.iter().all(agrees))
        else {
            let reader = (read.job.origin, wall_ms);
            return self.finish_read(reader, agreed_object(&read.holders), from_disk, state);
        };
        let stored = stored.clone();
        if !stored.is_readable() {
            // The siblings together are too large for any replica to store. Return all of them
            // anyway, because a client can resolve only siblings that it has read. Until it does,
            // later reads may see fewer.
            return self.finish_read((read.job.origin, wall_ms), Some(&stored), from_disk, state);
        }
        // Fallbacks need no repair, because they hand off their copies themselves.
        let owners = read.holders.iter().filter(|holder| !holder.is_fallback);
        let stale: Owners =
            owners.filter(|holder| !holds(&holder.reply)).map(|holder| holder.node).collect();
        state.stats.read_repairs += stale.len() as u64;
        let quotas = Self::still_missing(&read, copy_state, &stale, state);
        if !quotas.is_empty()
            && (state.keeps(EvictionRule::WriteBack) || !is_eviction(&stored.header))
        {
            let votes = Votes::among(&stale, quotas);
            return self.begin_write_back(read.job, stored, stale, votes, state);
        }
        let repair = Job { origin: Origin::Nobody, admitted: read.job.admitted.clone() };
        self.finish_read((read.job.origin, wall_ms), Some(&stored), from_disk, state);
        let votes = Votes::new(&stale, 1, 1);
        self.begin_write_back(repair, stored, stale, votes, state);
    }

    /// Counts the result of a read as a hit or a miss.
    #[inline]
    pub(super) fn note_use(
        &mut self,
        job: &Job,
        found: Option<&StoredObject>,
        state: &mut NodeState,
    ) {
        let readers = match &job.origin {
            _ if !job.admitted.is_use => return,
            Origin::Nobody => return,
            Origin::Readers(readers) => readers.len(),
            Origin::Wide(receiver) => {
                matches!(&**receiver, super::WideReceiver::Read(read) if read.found.is_none())
                    .into()
            }
            origin => origin.is_asked().into(),
        };
        let live = found.filter(|it| it.is_live(state.now.wall_ms));
        state.limits.note_use(&job.admitted.target, live.is_some(), readers);
        // The deliberate bug keeps a key by writing it again.
        if !state.keeps(EvictionRule::NoRewrite)
            && state.evicts(job.admitted.target.namespace)
            && let Some(Object::Lww(version)) = live.map(StoredObject::whole)
        {
            let again = StoredObject::new(Object::Lww(Version {
                written: state.stamp(),
                base: None,
                ..version
            }));
            self.begin_write(
                Job { origin: Origin::Nobody, admitted: job.admitted.clone() },
                again,
                None,
                state,
            );
        }
    }

    /// How many `stale` owners in each group must store the result before the read may return it.
    /// Holders that already reported this version count towards the requirement.
    fn still_missing(
        read: &ReadOp,
        copy_state: CopyState,
        stale: &[NodeId],
        state: &NodeState,
    ) -> SmallVec<Quota, 1> {
        let admitted = read.admitted();
        // A sloppy read promises nothing about later reads, so it waits only for the reachable
        // owners.
        let within_reach = stale.iter().filter(|&&owner| state.can_ask(owner)).count();
        let within_reach = u8::try_from(within_reach).unwrap_or(u8::MAX);
        let most = if read.is_sloppy() { within_reach } else { u8::MAX };
        let quota = |(voters, needed): (Voters, u8)| {
            let is_voter = |node: NodeId| {
                let at = admitted.owners.iter().position(|&owner| owner == node);
                at.is_some_and(|at| voters.has(at))
            };
            let counts = |holder: &&Holder| {
                holder.reply.state() == copy_state && (holder.is_fallback || is_voter(holder.node))
            };
            let holders = read.holders.iter().filter(counts).count();
            let holders = u8::try_from(holders).expect("at most twice COPIES_MAX");
            let needed = needed.saturating_sub(holders).min(most);
            let places = stale.iter().enumerate().filter(|(_, owner)| is_voter(**owner));
            let in_force = places.fold(0, |places, (at, _)| places | 1 << at);
            let voters = Voters { in_force, next: 0 };
            (needed > 0).then_some(Quota { voters, needed, needed_next: needed, shown: needed })
        };
        Self::write_back(admitted, state)
            .into_iter()
            .chain(Self::local_write_back(admitted, state))
            .filter_map(quota)
            .collect()
    }

    /// A deliberate bug for the simulator: if the copies differ, a live value wins and gets a new
    /// timestamp.
    fn resurrected(read: &ReadOp, state: &mut NodeState) -> Option<DigestedObject> {
        let wall_ms = state.now.wall_ms;
        let known = read.holders.iter().filter(|holder| holder.reply.state() != CopyState::Unknown);
        let states: Vec<_> = known.map(|holder| holder.reply.state()).collect();
        let live = read.holders.iter().find_map(|holder| match &holder.reply {
            HolderReply::Object(Some(held)) => match held.stored.whole() {
                Object::Lww(version) if version.is_live(wall_ms) => Some(version),
                _ => None,
            },
            _ => None,
        })?;
        if states.windows(2).all(|pair| pair[0] == pair[1]) {
            return None;
        }
        let written = state.stamp();
        Some(DigestedObject::new(StoredObject::new(Object::Lww(Version { written, ..live }))))
    }

    /// Records the time that each pending replica has taken so far, as a lower bound of its
    /// latency.
    fn observe_late(&mut self, read: &ReadOp, state: &mut NodeState) {
        for (node, asked_ms) in read.late() {
            let took_ms = state.now.mono_ms.saturating_sub(asked_ms);
            self.hedging.observe(node, state.now.mono_ms, took_ms);
        }
    }

    fn read_failed(&mut self, id: OpId, state: &mut NodeState) {
        if let Some(Operation::Read(mut read)) = self.operations.remove(id) {
            let next = read.next.take();
            self.answer_unread(*read, 0, state);
            self.read_ended(id, next, state);
        }
    }

    pub(crate) fn read_deadline(&mut self, id: OpId, mut read: ReadOp, state: &mut NodeState) {
        if read.is_fetching
            && read.job.origin.is_of_client()
            && read.job.admitted.wait_for_load(state)
        {
            return self.restart_read(id, Box::new(read), state);
        }
        let next = read.next.take();
        let waited_ms = read.job.admitted.waited_ms(state.now.mono_ms);
        self.observe_late(&read, state);
        for holder in &read.holders {
            if matches!(holder.reply, HolderReply::Asked(..)) && read.job.admitted.counts_misses {
                state.missed_deadline(holder.node, waited_ms);
            }
        }
        self.answer_unread(read, waited_ms, state);
        self.read_ended(id, next, state);
    }

    fn answer_unread(&mut self, read: ReadOp, waited_ms: u32, state: &mut NodeState) {
        if read.is_fetching {
            let admitted = &read.job.admitted;
            let missing = std::iter::once((state.own(), ReplicaError::CatchUp));
            let outcome = unavailable(Intent::Read, admitted.r, (admitted.needs_r(), 0), missing);
            return self.finish(read.job.origin, outcome, state);
        }
        let counts = (read.needed(), read.answered());
        let missing = read.holders.iter().filter_map(|holder| match &holder.reply {
            HolderReply::Failed(why) => Some((holder.node, why.clone())),
            HolderReply::Asked(..) => Some((holder.node, ReplicaError::NoAnswer(waited_ms))),
            _ => None,
        });
        let outcome = unavailable(Intent::Read, read.job.admitted.r, counts, missing);
        self.finish(read.job.origin, outcome, state);
    }
}
