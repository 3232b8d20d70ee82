//! Connects fenced steps to the rest of the node: their messages, and the tasks between the parts.

use moim_core::NodeId;
use moim_protocol::api::ReplicaError;
use moim_protocol::message::fence::{Answer, Call, CallBody, FenceMessage, Pass};
use moim_protocol::message::wide::WideMessage;
use moim_protocol::message::{Message, OpId};
use moim_protocol::target::{Asker, Passage};
use moim_replication::replica::Work;
use moim_state::admitted::passing;
use moim_state::fence_tasks::FenceTask;
use moim_steps::fence::{Caller, LatchingRead};

use super::Node;

impl Node {
    pub(super) fn on_fence(&mut self, from: NodeId, message: FenceMessage) {
        let state = &mut self.state;
        match message {
            FenceMessage::Pulse(clock, lost, silent_ms) => {
                if state.on_clock_report(from, clock, &lost, silent_ms) {
                    self.follow_clock_report();
                }
            }
            FenceMessage::Busy(busy_ms) => {
                let busy_ms = busy_ms.min(state.options.request_timeout_ms);
                state.peers.excuse(from, state.now.mono_ms + u64::from(busy_ms));
            }
            FenceMessage::LongWork(stall_ms) => state.on_long_work(stall_ms),
            FenceMessage::Late(message) => state.on_late_message(from, message),
            FenceMessage::Call(call) if call.to == state.own() => self.on_call(from, call),
            FenceMessage::Call(call) => self.pass_call_on(from, call),
            FenceMessage::Calls(calls) => {
                for call in calls {
                    self.on_fence(from, FenceMessage::Call(call));
                    self.run_tasks();
                }
            }
            FenceMessage::Group(group, round, message) => {
                self.fence.on_message(from, group, round, message, state);
            }
            FenceMessage::Passing(pass, request) => self.on_passing(from, pass, *request),
            FenceMessage::Detour(detour) => {
                if let Some((sender, message)) = state.on_detour(from, detour) {
                    self.on_message(sender, message);
                }
            }
            FenceMessage::Unsettled(reply) => self.on_unsettled(from, *reply),
            FenceMessage::Wide(WideMessage::Locked(reply)) => {
                self.coordinator.quorums_mut().note_locked(&reply, false);
                self.on_message(from, *reply);
            }
            FenceMessage::Wide(WideMessage::Prepared(reply)) => {
                self.coordinator.quorums_mut().note_locked(&reply, true);
                self.on_message(from, *reply);
            }
            FenceMessage::Wide(message) => self.coordinator.on_wide_message(from, message, state),
            FenceMessage::Finished(rounds) => self.fence.on_finished(rounds, state),
            FenceMessage::Regroups(version) => self.on_regroups(from, version),
            FenceMessage::Regrouped(version) => self.on_regrouped(from, version),
            FenceMessage::VotesLost(loss) => self.fence.on_votes_lost(from, loss, state),
            FenceMessage::NoEarlierVotes(loss) => self.fence.on_no_earlier_votes(from, loss, state),
        }
    }

    /// Handles a read or a write-back that need not wait for latches.
    fn on_passing(&mut self, from: NodeId, pass: Pass, request: Message) {
        let state = &mut self.state;
        // A read that has waited for the disk comes from this node itself.
        let (from, passage) = match pass {
            Pass::Step(group, step) => (step.ballot.node, Passage::Step(group.voting())),
            Pass::Repair => (from, Passage::Repair),
        };
        let asker = |op, budget_ms| Asker { passage, ..state.asker(from, op, budget_ms) };
        match request {
            Message::Write { op, namespace, key, object, budget_ms } => {
                let asker = asker(op, budget_ms);
                state.stats.replica_requests += 1;
                self.on_write(asker, (namespace, &key), object);
            }
            Message::WriteBack { op, write } => {
                self.replica.on_write_back(asker(op, write.budget_ms), *write, state);
            }
            Message::Read { op, namespace, ref key, want, is_use, budget_ms } => {
                let asker = asker(op, budget_ms);
                let latching = match (pass, state.placement.locate(namespace, key)) {
                    (Pass::Step(group, step), Some(target)) => {
                        self.fence.latch_read(asker, (group, step), &target, state)
                    }
                    _ => LatchingRead::Latched,
                };
                match latching {
                    LatchingRead::Latched => self.on_read(asker, (namespace, key), (want, is_use)),
                    LatchingRead::After(batch) => {
                        state.send(state.own(), batch, passing(Some(&pass), request));
                    }
                    LatchingRead::Refused => {}
                }
            }
            _ => unreachable!("the codec admits no other message with a pass"),
        }
    }

    /// Handles a replica's reply about a key whose step is not settled.
    fn on_unsettled(&mut self, from: NodeId, reply: Message) {
        let (quorums, state) = (self.coordinator.quorums_mut(), &mut self.state);
        match answered_op(&reply).filter(|&op| quorums.needs_settled_replies(op, from, state)) {
            Some(op) => drop(quorums.refused(op, from, ReplicaError::NotReady, state)),
            None => self.on_message(from, reply),
        }
    }

    fn on_call(&mut self, via: NodeId, Call { from, op, body, .. }: Call) {
        let (state, caller) = (&mut self.state, Caller { node: from, via, op });
        match body {
            // A duplicate of an attempt that was answered must not run.
            CallBody::Attempt(attempt) => {
                if from == state.own() || self.coordinator.delivery_mut().is_new_forward(from, op) {
                    self.fence.on_attempt(caller, attempt, state);
                }
            }
            CallBody::Poll(place, id) => self.fence.on_poll(caller, place, id, state),
            CallBody::Answer(clock, answer) => {
                state.hear_clock(from, clock);
                self.coordinator.delivery_mut().on_attempt_answer(op, answer, state);
            }
            CallBody::Undeliverable => self.coordinator.delivery_mut().on_undeliverable(op, state),
        }
    }

    /// Relays a call between two nodes whose link has failed.
    fn pass_call_on(&mut self, from: NodeId, call: Call) {
        let (state, is_attempt) = (&mut self.state, matches!(call.body, CallBody::Attempt(_)));
        if call.from != from
            || (is_attempt && !self.coordinator.delivery_mut().is_new_forward(from, call.op))
        {
            return;
        }
        if is_attempt {
            state.relay_yield(call.to, from);
        }
        let body = match call.body {
            CallBody::Attempt(_) if !state.is_linked(call.to) => CallBody::Undeliverable,
            CallBody::Poll(..) if !state.is_linked(call.to) => {
                CallBody::Answer(state.clock_reading(), Answer::Unknown)
            }
            _ => return state.send_fence(call.to, FenceMessage::Call(call)),
        };
        let back = Call { from: state.own(), to: from, op: call.op, body };
        state.send_fence(from, FenceMessage::Call(back));
    }

    /// Tells the peers if this node has lost or found one, and stops waiting for those that it has lost.
    pub(super) fn announce_links(&mut self) {
        if self.state.send_clock_reports() {
            self.follow_links();
            for target in self.replica.take_orphans(&self.state) {
                self.coordinator.delivery_mut().repair_orphan(&target, &mut self.state);
            }
        }
    }

    /// Reacts to a peer that has lost or found a member. In a large cluster, the many clock reports
    /// of one turn share that work.
    fn follow_clock_report(&mut self) {
        if self.state.peers.is_large() {
            self.state.late.is_changed = true;
        } else {
            self.follow_links();
        }
    }

    /// Stops waiting for the peers that this turn has found late.
    pub(super) fn follow_late_peers(&mut self) {
        if std::mem::take(&mut self.state.late.is_changed) {
            self.follow_links();
        }
    }

    fn follow_links(&mut self) {
        self.channels.reroute(&mut self.state);
        self.fence.watch_groups(&mut self.state);
        self.coordinator.delivery_mut().reroute(&mut self.state);
    }

    pub(super) fn on_fence_task(&mut self, task: FenceTask) {
        let state = &mut self.state;
        match task {
            FenceTask::Run(admitted) => self.coordinator.delivery_mut().run_fenced(admitted, state),
            FenceTask::Load(op, target) => self.replica.work(Work::Load { op, target }, state),
            FenceTask::Loaded(op, copy) => {
                let (queues, quorums) = self.coordinator.queues_mut();
                queues.on_loaded(op, copy, quorums);
            }
            FenceTask::Propose(proposal) => self.fence.on_proposal(proposal, state),
            FenceTask::Abandoned(group, step) => self.fence.on_abandoned(group, step, state),
            FenceTask::Check(job, latching) => self.replica.check_entry(job, latching, state),
            FenceTask::Checked(vote, result) => self.fence.on_checked(vote, result, state),
            FenceTask::Confirmed(vote, batch) => self.fence.on_confirmed(vote, batch, state),
            FenceTask::Differs(vote, positions) => self.fence.on_different(vote, positions, state),
            FenceTask::Store(job, storing) => self.replica.store_entry(job, storing, state),
            FenceTask::Stored(vote, result) => self.fence.on_stored(vote, result, state),
            FenceTask::Decided(op, decision) => {
                let (queues, quorums) = self.coordinator.queues_mut();
                queues.on_decided(op, decision, quorums);
            }
            FenceTask::Ended(ticket, outcome) => self.fence.on_ended(ticket, outcome, state),
            FenceTask::Read(asker, namespace, key, want) => {
                self.replica.on_read(asker, (namespace, &key), want, state);
            }
            FenceTask::Unlatched => self.replica.on_unlatched(state),
            FenceTask::EarlyWrites => {
                self.fence.repair_early(self.replica.take_early_writes(), state);
            }
            FenceTask::RenewWakeUps => self.coordinator.delivery_mut().renew_wake_ups(state),
            FenceTask::Bulk(from, question) => self.resume_question(from, question),
            FenceTask::Repair(it, keys) => {
                self.coordinator.delivery_mut().repair_keys(it, keys, state);
            }
            FenceTask::Probe(it, place) => {
                self.coordinator.delivery_mut().probe_group(it, place, state);
            }
            FenceTask::Recovered(it, is_done) => self.fence.on_recovered(it, is_done, state),
        }
    }

    /// Answers a question about many keys that has waited for votes. The ring may have changed meanwhile.
    fn resume_question(&mut self, from: NodeId, question: Message) {
        let is_current =
            from == self.state.own() || self.state.peers.record_of(from) == self.own_record();
        if let Some(question) =
            if is_current { Some(question) } else { self.screen(from, question) }
        {
            self.on_question(from, question);
        }
    }
}

/// The operation that a replica's reply belongs to.
fn answered_op(reply: &Message) -> Option<OpId> {
    match reply {
        Message::ReadReply { op, .. } | Message::WriteReply { op, .. } => Some(*op),
        Message::Fence(it) if let FenceMessage::Wide(WideMessage::Locked(reply)) = &**it => {
            answered_op(reply)
        }
        _ => None,
    }
}
