//! Passes events, ticks and messages to the wide steps of this node.

use moim_commands::program::ScriptEngine;
use moim_core::NodeId;
use moim_protocol::consensus::RequestKey;
use moim_protocol::message::wide::WideMessage;
use moim_replication::quorums::{WideEvent, WideReceiver};
use moim_state::node_state::Timer;

use super::elements::supply;
use super::recovery::Recovery;
use super::requests::Cx;
use super::state::Wide;

/// The interval at which deadlines, parked requests and old locks are looked at, in milliseconds.
const TICK_MS: u64 = 50;

impl Wide {
    /// Starts and continues wide steps. Returns whether anything happened.
    pub(crate) fn advance_wide(&mut self, scripts: &mut dyn ScriptEngine, cx: &mut Cx<'_>) -> bool {
        if !self.is_busy()
            && !cx.delivery.quorums().has_wide_events()
            && cx.state.store.locks.is_empty()
            && !cx.delivery.queues().has_parked()
        {
            return false;
        }
        if !std::mem::replace(&mut self.is_tick_set, true) {
            cx.state.timers.set(cx.state.now.mono_ms + TICK_MS, Timer::Wide);
        }
        if self.paused.1 < cx.state.now.mono_ms {
            self.ready.extend(self.paused.0.drain(..));
        }
        let mut has_advanced = self.deliver_wide_events(cx);
        self.start_wide_steps(cx.state);
        self.watch_finishes(cx.state);
        while let Some(number) = self.ready.pop_first() {
            has_advanced = true;
            if let Some(mut step) = self.steps.remove(&number)
                && self.advance_wide_step(&mut step, scripts, cx)
            {
                self.steps.insert(number, step);
            } else if let Some(mut recovery) = self.recoveries.remove(&number)
                && self.advance_recovery(&mut recovery, cx)
            {
                self.recoveries.insert(number, recovery);
            }
        }
        has_advanced
    }

    /// Passes the queued events to their receivers. Returns whether there were any.
    pub(crate) fn deliver_wide_events(&mut self, cx: &mut Cx<'_>) -> bool {
        let has_events = cx.delivery.quorums().has_wide_events();
        while let Some((receiver, event)) = cx.delivery.quorums_mut().take_wide_event() {
            self.deliver_wide(receiver, event, cx);
        }
        has_events
    }

    fn deliver_wide(&mut self, receiver: WideReceiver, event: WideEvent, cx: &mut Cx<'_>) {
        match (receiver, event) {
            (WideReceiver::Step(number, call), event) => {
                if let Some(step) = self.steps.get_mut(&number) {
                    step.txn.awaited -= 1;
                    step.take_answer(call, event, cx.state);
                    self.ready.insert(number);
                } else if let Some(Recovery { txn, .. }) = self.recoveries.get_mut(&number) {
                    txn.awaited -= 1;
                    txn.take_answer(call, event, cx.state);
                    self.ready.insert(number);
                }
            }
            (WideReceiver::Work(number), WideEvent::Ended(waited)) => {
                self.resume_work(number, waited, cx);
            }
            (WideReceiver::Read(read), event) => Self::advance_locked_read(read, event, cx),
            (WideReceiver::Write(write), event) => {
                Self::advance_locked_write(write, event, cx);
            }
            (receiver, event) => unreachable!("{receiver:?} does not ask for {event:?}"),
        }
    }

    pub(crate) fn on_wide_tick(&mut self, cx: &mut Cx<'_>) {
        self.is_tick_set = false;
        self.send_delayed_calls();
        let (queues, quorums) = cx.delivery.queues_mut();
        queues.unpark_due(quorums, cx.state);
        self.watch_transfers(cx);
        self.watch_delegations(cx);
        self.watch_deadlines(cx);
        self.watch_locks(cx);
        self.forget_parts(cx);
        self.watch_parts(cx);
        self.contested.expire(cx.state);
    }

    pub(crate) fn on_wide_message(&mut self, from: NodeId, message: WideMessage, cx: &mut Cx<'_>) {
        match message {
            WideMessage::Probe(RequestKey { origin: (to, _), .. }, _)
            | WideMessage::Probed(_, to, _)
                if to != cx.state.own() =>
            {
                cx.state.send_wide(to, message);
            }
            WideMessage::Probe(id, asker) => {
                let adoption = self.recoveries.get(&id.number).filter(|it| it.adopted().is_some());
                let is_running = self.steps.get(&id.number).is_some_and(|it| it.txn.lock.id == id)
                    || adoption.is_some_and(|it| it.txn.lock.id == id);
                cx.state.send_wide(from, WideMessage::Probed(id, asker, is_running));
            }
            WideMessage::Probed(id, _, is_running) => {
                self.watches.on_probed(id, is_running, cx.state);
            }
            WideMessage::Delegate(op, delegation) => {
                self.on_delegate(from, op, *delegation, cx);
            }
            WideMessage::Poll(op, deadline) => {
                self.delegations.on_poll(from, op, deadline, cx.state);
            }
            WideMessage::Done(op, outcome) => self.on_delegation_done(op, *outcome, cx),
            WideMessage::Declined(op, better) => self.on_declined(op, better, cx),
            WideMessage::Unknown(op) => self.on_delegation_lost(op, cx),
            WideMessage::WantPages(op, keys) => {
                let rows = supply(&keys, cx.state);
                cx.state.send_wide(from, WideMessage::Pages(op, rows));
            }
            WideMessage::Pages(op, rows) => {
                self.note_transfer(op, WideEvent::Pages(rows), cx.delivery);
            }
            WideMessage::Locked(_) | WideMessage::Prepared(_) => {
                unreachable!("the node unwraps a marked reply")
            }
        }
    }
}
