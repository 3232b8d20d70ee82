//! Wide steps: programs whose keys are in several slots.
//!
//! One node, the *transaction coordinator*, takes its waiting programs as one step. It reads their
//! keys, runs the programs, and commits in all groups at once (`parts`). Where that is impossible
//! or keeps failing, it locks the keys first. It then commits in one slot, the *home*, and delivers
//! the writes to the others. Each of those actions is an ordinary request to a slot
//! ([`moim_state::locks`]). `docs/internals/algorithms.md` explains the protocol, and
//! [`moim_protocol::rule::WideRule`] lists its rules.
//!
//! An answer only queues a [`WideEvent`]. [`Wide::advance_wide`] handles the events at the end of the turn.
//!
//! | file | contents |
//! |---|---|
//! | `queue` | the requests that wait for a step, and their retries |
//! | `gathering` | letting short pipelines share a step |
//! | `delegation` | passing competing requests to one coordinator |
//! | `step` | the state of a step, and its phases |
//! | `calls` | the requests of a step, and their answers |
//! | `elements` | getting the elements and pages of large collections |
//! | `trial` | running the programs on the keys that were read |
//! | `memory` | limiting the values that steps read |
//! | `optimistic` | checking the reads of a step that takes no locks |
//! | `parts` | committing a step in all its groups at once |
//! | `commit` | committing a step in its home, and delivering its writes |
//! | `spare_home` | keeping all keys locked until a step has published its messages |
//! | `recovery` | finishing or cancelling the steps of coordinators that are gone |
//! | `plain` | plain reads and writes that meet a lock |

mod calls;
mod commit;
mod delegation;
mod elements;
mod gathering;
mod memory;
mod optimistic;
mod parts;
mod plain;
mod queue;
mod recovery;
mod spare_home;
mod step;
mod trial;

use std::collections::{BTreeMap, BTreeSet};

use moim_commands::program::ScriptEngine;
use moim_core::maps::SlabMap;
use moim_core::ring::Slot;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::consensus::RequestKey;
use moim_protocol::message::OpId;
use moim_protocol::message::wide::WideMessage;
use moim_replication::quorums::{WideCall, WideEvent, WideReceiver};
use moim_state::locks::parts::PartId;
use moim_state::turn::{Timer, Turn};

use self::delegation::Delegations;
use self::queue::Queue;
use self::recovery::Recovery;
use self::step::Step;
use crate::delivery::Delivery;

/// The interval at which deadlines, parked requests and old locks are looked at, in milliseconds.
const TICK_MS: u64 = 50;

/// The wide steps of this node.
#[derive(Debug, Default)]
pub struct Wide {
    queue: Queue,
    /// The steps that this node executes or recovers, by number.
    steps: BTreeMap<u64, Box<Step>>,
    last_number: u64,
    /// The steps that may be able to continue.
    ready: BTreeSet<u64>,
    /// The steps that continue in a later millisecond than this one.
    paused: (Vec<u64>, u64),
    /// The calls that wait for elements or pages, each with its step and its deadline.
    transfers: SlabMap<OpId, (u64, WideCall, u64)>,
    /// The steps that only have to remove their records, by home. That shares a step with the home's next lock, or a
    /// sync with the other removals of this tick.
    forgetting: BTreeMap<(NamespaceId, Slot), u64>,
    /// The parts that are deleted at the next tick.
    ended_parts: Vec<PartId>,
    contested: parts::Contested,
    delegations: Delegations,
    recovery: Recovery,
    /// Until this time, steps are expected to publish messages.
    publishes_until_mono_ms: u64,
    is_tick_set: bool,
}

impl Wide {
    /// Records the end of a transfer, if a step waits for it.
    pub(super) fn note_transfer(&mut self, op: OpId, event: WideEvent, delivery: &mut Delivery) {
        if let Some((step, call, _)) = self.transfers.remove(&op) {
            delivery.quorums_mut().note_wide(WideReceiver::Step(step, call), event);
        }
    }

    /// Whether any request across slots waits or runs.
    pub(super) fn is_busy(&self) -> bool {
        !self.steps.is_empty()
            || self.queue.len() > 0
            || !self.delegations.is_idle()
            || !self.ended_parts.is_empty()
    }

    /// Issues the id of a step or a receipt.
    fn next_id(&mut self, turn: &Turn) -> RequestKey {
        self.last_number += 1;
        RequestKey { origin: (turn.own(), turn.run), number: self.last_number }
    }

    /// Removes the record that this node's last step has left in a slot.
    fn forget_in(&mut self, namespace: NamespaceId, slot: Slot) {
        let number = self.forgetting.remove(&(namespace, slot));
        if let Some(step) = number.and_then(|it| self.steps.get_mut(&it)) {
            step.calls.extend(step.delayed.drain(..));
            self.ready.insert(step.number);
        }
    }

    fn send_delayed_calls(&mut self) {
        self.forgetting.clear();
        for step in self.steps.values_mut().filter(|it| !it.delayed.is_empty()) {
            step.calls.extend(step.delayed.drain(..));
            self.ready.insert(step.number);
        }
    }

    fn add_step(&mut self, step: Step) {
        self.ready.insert(step.number);
        let replaced = self.steps.insert(step.number, Box::new(step));
        assert!(replaced.is_none(), "the number of a step is never used again");
    }
}

impl Wide {
    /// Starts and continues wide steps. Returns whether anything happened.
    pub(crate) fn advance_wide(
        &mut self,
        scripts: &mut dyn ScriptEngine,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) -> bool {
        if !self.is_busy()
            && !delivery.quorums().has_wide_events()
            && turn.store.locks.is_empty()
            && !delivery.slots().has_parked()
        {
            return false;
        }
        if !std::mem::replace(&mut self.is_tick_set, true) {
            turn.timers.set(turn.now.mono_ms + TICK_MS, Timer::Wide);
        }
        if self.paused.1 < turn.now.mono_ms {
            self.ready.extend(self.paused.0.drain(..));
        }
        let mut has_advanced = self.deliver_wide_events(delivery, turn);
        self.start_wide_steps(turn);
        while let Some(number) = self.ready.pop_first() {
            has_advanced = true;
            if let Some(mut step) = self.steps.remove(&number)
                && self.advance_wide_step(&mut step, scripts, delivery, turn)
            {
                self.steps.insert(number, step);
            }
        }
        has_advanced
    }

    /// Passes the queued events to their receivers. Returns whether there were any.
    pub(super) fn deliver_wide_events(&mut self, delivery: &mut Delivery, turn: &mut Turn) -> bool {
        let has_events = delivery.quorums().has_wide_events();
        while let Some((receiver, event)) = delivery.quorums_mut().take_wide_event() {
            self.deliver_wide(receiver, event, delivery, turn);
        }
        has_events
    }

    fn deliver_wide(
        &mut self,
        receiver: WideReceiver,
        event: WideEvent,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        match (receiver, event) {
            (WideReceiver::Step(number, call), event) => {
                if let Some(step) = self.steps.get_mut(&number) {
                    step.take_answer(call, event, turn);
                    self.ready.insert(number);
                }
            }
            (WideReceiver::Work(number), WideEvent::Ended(waited)) => {
                self.resume_work(number, waited, delivery, turn);
            }
            (WideReceiver::Read(job), WideEvent::Ended(waited)) => {
                Self::resume_read(job, waited, delivery, turn);
            }
            (WideReceiver::Write(write), event) => {
                Self::advance_locked_write(write, event, delivery, turn);
            }
            (receiver, event) => unreachable!("{receiver:?} does not ask for {event:?}"),
        }
    }

    pub(crate) fn on_wide_tick(&mut self, delivery: &mut Delivery, turn: &mut Turn) {
        self.is_tick_set = false;
        self.send_delayed_calls();
        let (slots, quorums) = delivery.slots_mut();
        slots.unpark_due(quorums, turn);
        self.watch_transfers(delivery, turn);
        self.watch_delegations(delivery, turn);
        self.watch_deadlines(delivery, turn);
        self.watch_locks(delivery, turn);
        self.forget_parts(delivery, turn);
        self.watch_parts(delivery, turn);
        self.contested.expire(turn);
    }

    pub(crate) fn on_wide_message(
        &mut self,
        from: NodeId,
        message: WideMessage,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        match message {
            WideMessage::Probe(RequestKey { origin: (to, _), .. }, _)
            | WideMessage::Probed(_, to, _)
                if to != turn.own() =>
            {
                turn.send_wide(to, message);
            }
            WideMessage::Probe(id, asker) => {
                let is_running = self
                    .steps
                    .get(&id.number)
                    .is_some_and(|step| step.lock.id == id && step.is_own());
                turn.send_wide(from, WideMessage::Probed(id, asker, is_running));
            }
            WideMessage::Probed(id, _, is_running) => {
                self.recovery.on_probed(id, is_running, turn);
            }
            WideMessage::Delegate(op, delegation) => {
                self.on_delegate(from, op, *delegation, delivery, turn);
            }
            WideMessage::Poll(op, deadline) => {
                self.delegations.on_poll(from, op, deadline, turn);
            }
            WideMessage::Done(op, outcome) => self.on_delegation_done(op, *outcome, delivery, turn),
            WideMessage::Declined(op, better) => self.on_declined(op, better, delivery, turn),
            WideMessage::Unknown(op) => self.on_delegation_lost(op, delivery, turn),
            WideMessage::WantPages(op, keys) => {
                let rows = elements::supply(&keys, turn);
                turn.send_wide(from, WideMessage::Pages(op, rows));
            }
            WideMessage::Pages(op, rows) => {
                self.note_transfer(op, WideEvent::Pages(rows), delivery);
            }
            WideMessage::Locked(_) | WideMessage::Prepared(_) => {
                unreachable!("the node unwraps a marked reply")
            }
        }
    }
}
