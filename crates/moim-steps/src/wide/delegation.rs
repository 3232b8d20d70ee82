//! Passes competing requests to one coordinator, so that they share its steps instead of waiting
//! for each other.
//!
//! The client's node is the coordinator by default. If it loses a key to a node of a lower rank, it
//! remembers that key for a while, and *delegates* the requests that name it. That is only a hint:
//! locks keep any two coordinators apart.
//!
//! A delegated request stores its outcome in a *receipt*, which its step locks and writes like any
//! other key. If the coordinator is lost, the client's node runs the request itself, and finds the
//! receipt if it has run already.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::hidden::Hidden;
use moim_core::ring::Slot;
use moim_protocol::api::Outcome;
use moim_protocol::message::OpId;
use moim_protocol::message::fence::ClockReading;
use moim_protocol::message::wide::{Delegation, WideMessage};
use moim_protocol::rule::WideRule;
use moim_state::locks::key_with_id;
use moim_state::turn::Turn;

use super::Wide;
use super::queue::{EXTRA_TIMEOUTS, Mode, Sender, Work};
use crate::delivery::Delivery;

/// How often one request is delegated.
pub(super) const DELEGATIONS_MAX: u8 = 3;

/// A request with more bytes of commands is not delegated.
const DELEGATED_BYTES_MAX: usize = 1 << 20;

/// How long a node remembers the coordinator of a key, in milliseconds.
const HINT_MS: u64 = 30_000;

/// The most keys whose coordinators a node remembers.
const HINTS_MAX: usize = 4_096;

/// The interval at which a coordinator is asked whether it still has a request, in milliseconds.
const POLL_MS: u64 = 200;

/// The requests that this node has delegated or accepted.
#[derive(Debug, Default)]
pub(super) struct Delegations {
    /// The coordinator of each contended key by its hash, with the time at which the hint ends.
    hints: BTreeMap<u64, (NodeId, u64)>,
    sent: BTreeMap<OpId, Sent>,
    /// The requests of other nodes, each with the latest deadline that its node has sent.
    accepted: BTreeMap<(NodeId, OpId), u64>,
}

#[derive(Debug)]
struct Sent {
    work: Work,
    coordinator: NodeId,
    poll_mono_ms: u64,
}

/// Orders the coordinators of a namespace. Each namespace has its own order, which spreads the
/// load.
fn rank(node: NodeId, work: &Work) -> u64 {
    moim_core::fingerprint(&(node.0 ^ u64::from(work.request.namespace.0)).to_be_bytes())
}

/// The deadline of a request on the clock of its coordinator.
fn deadline_at(coordinator: NodeId, work: &Work, turn: &Turn) -> ClockReading {
    let (heard, clock_ms) = turn.clock_of(coordinator);
    ClockReading {
        mono_ms: (clock_ms + work.deadline_mono_ms).saturating_sub(turn.now.mono_ms),
        ..heard
    }
}

impl Delegations {
    pub(super) fn is_idle(&self) -> bool {
        self.sent.is_empty()
    }

    /// Records that another coordinator uses a key that this request needs.
    pub(super) fn note_rival(&mut self, work: &Work, key: &Bytes, rival: NodeId, turn: &Turn) {
        let best = self.coordinator_of(work, turn).unwrap_or_else(|| turn.own());
        if rank(rival, work) >= rank(best, work) || !turn.keeps(WideRule::Delegate) {
            return;
        }
        if self.hints.len() >= HINTS_MAX {
            self.hints.clear();
        }
        // Later requests are recognised only by the keys that they name.
        let key = if work.keys.contains(key) { key } else { &work.keys[0] };
        self.hints.insert(work.key_hash(key), (rival, turn.now.mono_ms + HINT_MS));
    }

    /// Gives the keys of a refused pipeline to the nearby node of the lowest rank. A refusal seldom names the rival, but the
    /// rival chooses the same node.
    pub(super) fn note_competition(&mut self, work: &Work, turn: &Turn) {
        let best = self.coordinator_of(work, turn).unwrap_or_else(|| turn.own());
        let members = turn.placement.other_members().into_iter();
        let near = members.filter(|&it| turn.is_linked(it) && turn.is_near(it));
        let Some(coordinator) = near.min_by_key(|&it| rank(it, work)) else { return };
        if rank(coordinator, work) >= rank(best, work) || !turn.keeps(WideRule::Delegate) {
            return;
        }
        if self.hints.len() + work.keys.len() > HINTS_MAX {
            self.hints.clear();
        }
        let hint = (coordinator, turn.now.mono_ms + HINT_MS);
        self.hints.extend(work.keys.iter().take(HINTS_MAX).map(|key| (work.key_hash(key), hint)));
    }

    fn coordinator_of(&self, work: &Work, turn: &Turn) -> Option<NodeId> {
        let keys = work.keys.iter().take_while(|_| !self.hints.is_empty());
        let hints = keys.filter_map(|key| self.hints.get(&work.key_hash(key)));
        let usable =
            hints.filter(|&&(node, until_ms)| turn.now.mono_ms < until_ms && turn.is_linked(node));
        usable.map(|&(node, _)| node).min_by_key(|&node| rank(node, work))
    }

    pub(super) fn on_poll(
        &mut self,
        from: NodeId,
        op: OpId,
        deadline: ClockReading,
        turn: &mut Turn,
    ) {
        match self.accepted.get_mut(&(from, op)) {
            Some(until_ms) if deadline.run == turn.run => *until_ms = deadline.mono_ms,
            _ => turn.send_wide(from, WideMessage::Unknown(op)),
        }
    }

    /// The time up to which this node may move the deadline of a request.
    pub(super) fn latest_deadline(&self, work: &Work) -> u64 {
        match work.sender {
            Sender::Client(_) => u64::MAX,
            Sender::Node(node, op) => self.accepted.get(&(node, op)).copied().unwrap_or(0),
        }
    }

    pub(super) fn answer(&mut self, to: NodeId, op: OpId, answer: WideMessage, turn: &mut Turn) {
        self.accepted.remove(&(to, op));
        turn.send_wide(to, answer);
    }
}

impl Wide {
    /// Passes a request on if a better coordinator is known. Otherwise returns it.
    pub(super) fn delegate(&mut self, mut work: Work, turn: &mut Turn) -> Option<Work> {
        let may_leave = matches!(work.mode, Mode::Parts | Mode::LockFirst)
            && work.delegations_left > 0
            && !work.is_alone;
        let coordinator = self.delegations.coordinator_of(&work, turn);
        let Some(coordinator) =
            coordinator.filter(|_| may_leave && work.weight() <= DELEGATED_BYTES_MAX)
        else {
            return Some(work);
        };
        if let Sender::Node(node, op) = work.sender {
            self.delegations.answer(node, op, WideMessage::Declined(op, Some(coordinator)), turn);
            return None;
        }
        let receipt = key_with_id(Hidden::Receipt, Slot::of_key(&work.keys[0]), self.next_id(turn));
        let op = turn.next_op();
        let delegation = Delegation {
            request: work.request.clone(),
            receipt: work.receipt.insert(receipt).clone(),
            pair_bytes_max: work.pair_bytes_max,
            age_ms: work.age_ms,
            deadline: deadline_at(coordinator, &work, turn),
        };
        work.delegations_left -= 1;
        turn.stats.wide_delegations += 1;
        turn.send_wide(coordinator, WideMessage::Delegate(op, Box::new(delegation)));
        self.delegations
            .sent
            .insert(op, Sent { work, coordinator, poll_mono_ms: turn.now.mono_ms + POLL_MS });
        None
    }

    pub(super) fn on_delegate(
        &mut self,
        from: NodeId,
        op: OpId,
        delegation: Delegation,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let Delegation { request, receipt, pair_bytes_max, age_ms, deadline } = delegation;
        // A duplicate of a request that was declined must not run.
        if !delivery.is_new_forward(from, op) {
            return;
        }
        let is_able = deadline.run == turn.run
            && turn.admission().is_ok()
            && self.queue.len() < turn.options.updates_per_slot_max;
        let admitted = delivery.admit(&request, pair_bytes_max, turn).ok().filter(|_| is_able);
        let work = admitted.map(|it| Work::new(Sender::Node(from, op), request, &it, turn));
        let Some(mut work) = work.filter(|work| work.locking == Mode::LockFirst) else {
            return turn.send_wide(from, WideMessage::Declined(op, None));
        };
        if turn.keeps(WideRule::Deadline) {
            work.deadline_mono_ms = work.deadline_mono_ms.min(deadline.mono_ms);
        }
        self.delegations.accepted.insert((from, op), deadline.mono_ms);
        self.queue_work(Work { receipt: Some(receipt), age_ms, ..work }, delivery, turn);
    }

    pub(super) fn on_delegation_done(
        &mut self,
        op: OpId,
        outcome: Outcome,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        if let Some(sent) = self.delegations.sent.remove(&op) {
            self.end_work(sent.work, outcome, WideMessage::Done, delivery, turn);
        }
    }

    pub(super) fn on_declined(
        &mut self,
        op: OpId,
        better: Option<NodeId>,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let delegations = &mut self.delegations;
        let Some(Sent { mut work, coordinator, .. }) = delegations.sent.remove(&op) else { return };
        if let Some(better) = better.filter(|&node| turn.is_linked(node)) {
            for key in &work.keys {
                delegations.hints.entry(work.key_hash(key)).and_modify(|hint| hint.0 = better);
            }
        } else {
            delegations.hints.retain(|_, hint| hint.0 != coordinator);
            work.delegations_left = 0;
        }
        // A long step gets more time only on the client's node.
        if work.request.timeout_ms.is_none() {
            let until_ms = turn.now.mono_ms + u64::from(turn.options.request_timeout_ms);
            work.deadline_mono_ms = work.deadline_mono_ms.max(until_ms);
        }
        self.queue_work(Work { receipt: None, ..work }, delivery, turn);
    }

    /// Runs a request here whose coordinator may have run it.
    pub(super) fn on_delegation_lost(
        &mut self,
        op: OpId,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        if let Some(sent) = self.delegations.sent.remove(&op) {
            self.queue_work(Work { delegations_left: 0, patience: 0, ..sent.work }, delivery, turn);
        }
    }

    pub(super) fn watch_delegations(&mut self, delivery: &mut Delivery, turn: &mut Turn) {
        let (now_ms, mut lost) = (turn.now.mono_ms, Vec::new());
        for (&op, Sent { work, coordinator, poll_mono_ms }) in &mut self.delegations.sent {
            // A step that has run in time gets more time for its commit, unless the client has set the timeout.
            let timeouts = if work.request.timeout_ms.is_none() { EXTRA_TIMEOUTS } else { 0 };
            let until_ms =
                work.deadline_mono_ms + timeouts * u64::from(turn.options.request_timeout_ms);
            if now_ms >= until_ms || !turn.is_linked(*coordinator) {
                lost.push(op);
            } else if now_ms >= *poll_mono_ms {
                *poll_mono_ms = now_ms + POLL_MS;
                work.extend(u64::MAX, turn);
                turn.send_wide(
                    *coordinator,
                    WideMessage::Poll(op, deadline_at(*coordinator, work, turn)),
                );
            }
        }
        for op in lost {
            self.on_delegation_lost(op, delivery, turn);
        }
    }
}
