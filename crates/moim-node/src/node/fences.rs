//! Connects fenced steps to the rest of the node: their messages, and the tasks between the parts.

use moim_core::NodeId;
use moim_protocol::message::fence::{Answer, Call, CallBody, FenceMessage};
use moim_state::fence_tasks::FenceTask;
use moim_steps::fence::Caller;

use super::Node;

impl Node {
    pub(super) fn on_fence(&mut self, from: NodeId, message: FenceMessage) {
        let turn = &mut self.turn;
        match message {
            FenceMessage::Pulse(clock, lost) => {
                if turn.on_pulse(from, clock, lost) {
                    self.follow_pulse();
                }
            }
            FenceMessage::Busy(busy_ms) => {
                let busy_ms = busy_ms.min(turn.options.request_timeout_ms);
                turn.peers.excuse(from, turn.now.mono_ms + u64::from(busy_ms));
            }
            FenceMessage::Late(message) => turn.on_late_message(from, message),
            FenceMessage::Call(call) if call.to == turn.own() => self.on_call(from, call),
            FenceMessage::Call(call) => self.pass_call_on(from, call),
            FenceMessage::Group(place, round, message) => {
                self.fence.on_message(from, place, round, message, turn);
            }
            FenceMessage::Wide(moim_protocol::message::wide::WideMessage::Locked(reply)) => {
                self.coordinator.quorums_mut().note_locked(&reply);
                self.on_message(from, *reply);
            }
            FenceMessage::Wide(message) => self.coordinator.on_wide_message(from, message, turn),
            FenceMessage::Finished(rounds) => self.fence.on_finished(rounds, turn),
        }
    }

    fn on_call(&mut self, via: NodeId, Call { from, op, body, .. }: Call) {
        let (turn, caller) = (&mut self.turn, Caller { node: from, via, op });
        match body {
            // A duplicate of an attempt that was answered must not run.
            CallBody::Attempt(attempt) => {
                if from == turn.own() || self.coordinator.delivery_mut().is_new_forward(from, op) {
                    self.fence.on_attempt(caller, attempt, turn);
                }
            }
            CallBody::Poll(place, id) => self.fence.on_poll(caller, place, id, turn),
            CallBody::Answer(clock, answer) => {
                turn.hear_clock(from, clock);
                self.coordinator.delivery_mut().on_attempt_answer(op, answer, turn);
            }
            CallBody::Undeliverable => self.coordinator.delivery_mut().on_undeliverable(op, turn),
        }
    }

    /// Relays a call between two nodes whose link has failed.
    fn pass_call_on(&mut self, from: NodeId, call: Call) {
        let (turn, is_attempt) = (&mut self.turn, matches!(call.body, CallBody::Attempt(_)));
        if call.from != from
            || (is_attempt && !self.coordinator.delivery_mut().is_new_forward(from, call.op))
        {
            return;
        }
        if is_attempt {
            turn.relay_yield(call.to, from);
        }
        let body = match call.body {
            CallBody::Attempt(_) if !turn.is_linked(call.to) => CallBody::Undeliverable,
            CallBody::Poll(..) if !turn.is_linked(call.to) => {
                CallBody::Answer(turn.clock_reading(), Answer::Unknown)
            }
            _ => return turn.send_fence(call.to, FenceMessage::Call(call)),
        };
        let back = Call { from: turn.own(), to: from, op: call.op, body };
        turn.send_fence(from, FenceMessage::Call(back));
    }

    /// Tells the peers if this node has lost or found one, and stops waiting for those that it has lost.
    pub(super) fn announce_links(&mut self) {
        if self.turn.send_pulses() {
            self.follow_links();
            for target in self.replica.take_orphans(&self.turn) {
                self.coordinator.delivery_mut().repair_orphan(&target, &mut self.turn);
            }
        }
    }

    /// Reacts to a peer that has lost or found a member. In a large cluster, the many pulses of one turn share that work.
    fn follow_pulse(&mut self) {
        if self.turn.peers.is_large() {
            self.turn.late.is_changed = true;
        } else {
            self.follow_links();
        }
    }

    /// Stops waiting for the peers that this turn has found late.
    pub(super) fn follow_late_peers(&mut self) {
        if std::mem::take(&mut self.turn.late.is_changed) {
            self.follow_links();
        }
    }

    fn follow_links(&mut self) {
        self.fence.watch_partitions(&mut self.turn);
        self.coordinator.delivery_mut().reroute_attempts(&mut self.turn);
        self.coordinator.delivery_mut().reroute_submissions(&mut self.turn);
    }

    pub(super) fn on_fence_task(&mut self, task: FenceTask) {
        let turn = &mut self.turn;
        match task {
            FenceTask::Run(admitted) => self.coordinator.delivery_mut().run_fenced(admitted, turn),
            FenceTask::Propose(proposal) => self.fence.on_proposal(proposal, turn),
            FenceTask::Check(job) => self.replica.check_entry(job, turn),
            FenceTask::Checked(vote, result) => self.fence.on_checked(vote, result, turn),
            FenceTask::Store(job) => self.replica.store_entry(job, turn),
            FenceTask::Stored(vote, result) => self.fence.on_stored(vote, result, turn),
            FenceTask::Decided(op, result) => {
                let (slots, quorums) = self.coordinator.slots_mut();
                slots.on_decided(op, result, quorums);
            }
            FenceTask::Ended(ticket, outcome) => self.fence.on_ended(ticket, outcome, turn),
            FenceTask::Read(asker, namespace, key, want) => {
                self.replica.on_read(asker, (namespace, &key), want, turn);
            }
        }
    }
}
