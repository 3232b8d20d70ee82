//! A member's part in a cut.

use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::pin::{PinWork, View};
use moim_protocol::api::{Action, BatchId, DiskRoom, Effect, Input, Request};
use moim_protocol::cut::{CutMessage, PIN_MS, Stage};
use moim_protocol::namespace::{Namespace, SCRIPTS};
use moim_protocol::rule::Safeguard;
use moim_state::node_state::Timer;
use moim_state::pins::Pin;

use super::{Node, send};

/// The most pins that a node keeps. Each holds memory and disk space.
const PINS_MAX: usize = 4;

/// The interval at which a new pin is checked until its view is readable, in milliseconds.
const FILL_POLL_MS: u64 = 2;

/// The requests that wait for a cut.
#[derive(Debug)]
pub(super) struct Hold {
    leader: NodeId,
    id: u64,
    only: Option<NamespaceId>,
    began_mono_ms: u64,
    until_mono_ms: u64,
    progress: Progress,
    pub(super) requests: Vec<Input>,
    /// The last durable batch, if the node must not learn of it yet.
    durable: Option<BatchId>,
}

#[derive(Debug)]
enum Progress {
    Draining,
    Drained,
    /// The node waits for the moment of its pin.
    Settling {
        wall_ms: u64,
        record: u64,
    },
    /// The pin has the batches up to this one.
    Pinned(BatchId, Box<Pin>),
}

impl Node {
    /// Returns an input unless it has to wait for the end of a hold. Reads wait too, so that none overtakes a write.
    #[inline]
    pub(in crate::node) fn unless_held_for_cut(&mut self, input: Input) -> Option<Input> {
        if self.cuts.hold.is_none() { Some(input) } else { self.hold_input(input) }
    }

    #[cold]
    fn hold_input(&mut self, input: Input) -> Option<Input> {
        let is_held = |it: &Request| {
            !matches!(it.action, Action::Objects { .. } | Action::Heat | Action::Moment(_))
                && self.is_cut(it.namespace)
        };
        let waits = match &input {
            Input::Request(_, request) => is_held(request),
            Input::SilentRequest(_, request)
            | Input::TransferRequest(_, request)
            | Input::RequestAfter(_, request, _) => is_held(request),
            Input::Abandon(_) => true,
            _ => false,
        };
        let hold = self.cuts.hold.as_mut()?;
        match (input, &hold.progress) {
            (Input::Durable(batch), &Progress::Pinned(pinned, _))
                if batch > pinned && self.state.keeps(Safeguard::FrozenPins) =>
            {
                hold.durable = Some(batch);
                (pinned > self.state.durable()).then_some(Input::Durable(pinned))
            }
            (input, _) if waits => {
                hold.requests.push(input);
                None
            }
            (input, _) => Some(input),
        }
    }

    /// Whether the cut of the current hold has this namespace.
    fn is_cut(&self, namespace: NamespaceId) -> bool {
        let Some(only) = self.cuts.hold.as_ref().and_then(|hold| hold.only) else { return true };
        self.state.placement.policy(namespace).is_some_and(|it| it.origin() == only)
    }

    pub(super) fn on_hold(
        &mut self,
        (leader, id): (NodeId, u64),
        only: Option<NamespaceId>,
        limit_ms: u32,
    ) {
        let (now_ms, state) = (self.state.now.mono_ms, &mut self.state);
        if self.cuts.hold.as_ref().is_some_and(|hold| hold.id == id) {
            return;
        }
        if self.cuts.hold.is_some()
            || now_ms < self.cuts.rests_until_mono_ms
            || state.pins.by_id.len() >= PINS_MAX
        {
            return send(leader, id, CutMessage::Busy, state);
        }
        let until_mono_ms = now_ms + u64::from(limit_ms);
        state.timers.set(until_mono_ms, Timer::Updates);
        self.cuts.hold = Some(Box::new(Hold {
            leader,
            id,
            only,
            began_mono_ms: now_ms,
            until_mono_ms,
            progress: Progress::Draining,
            requests: Vec::new(),
            durable: None,
        }));
        if !self.may_pin() {
            send(leader, id, CutMessage::Abstains, &mut self.state);
        }
    }

    /// Whether this node has all its data, and can keep a pin.
    fn may_pin(&self) -> bool {
        let state = &self.state;
        state.readiness().is_ok()
            && state.disk_room != DiskRoom::Exhausted
            && state.now.mono_ms >= state.pins.abstains_until_mono_ms
            && self.consensus.positions(state).is_some()
    }

    pub(super) fn on_pin(&mut self, id: u64, wall_ms: u64, record: u64) {
        if let Some(hold) = self.cuts.hold.as_mut().filter(|hold| hold.id == id)
            && matches!(hold.progress, Progress::Drained)
        {
            hold.progress = Progress::Settling { wall_ms, record };
        }
    }

    /// Answers the leader when a round is done. Returns whether the hold has ended.
    pub(super) fn advance_hold(&mut self) -> bool {
        let Some(hold) = &self.cuts.hold else { return false };
        if hold.until_mono_ms <= self.state.now.mono_ms {
            self.end_hold();
            return true;
        }
        let (progress, answer) = match hold.progress {
            Progress::Draining if !self.has_running_updates_in(|it| self.is_cut(it)) => {
                (Progress::Drained, CutMessage::Done(Stage::Hold))
            }
            Progress::Settling { wall_ms, record }
                if !self.has_open_steps_in(|it| self.is_cut(it)) =>
            {
                match self.pin(wall_ms, record) {
                    Some(pinned) => (pinned, CutMessage::Done(Stage::Pin)),
                    None => (Progress::Drained, CutMessage::Busy),
                }
            }
            _ => return false,
        };
        if let Some(hold) = &mut self.cuts.hold {
            hold.progress = progress;
            send(hold.leader, hold.id, answer, &mut self.state);
        }
        false
    }

    pub(in crate::node) fn has_running_updates_in(
        &self,
        is_such: impl Fn(NamespaceId) -> bool,
    ) -> bool {
        self.coordinator.delays_hold_of(&is_such, &self.state)
            || self.coordinator.delivery().has_submitted_write(&is_such)
    }

    /// Whether this node may lack writes of a step in such a namespace.
    pub(in crate::node) fn has_open_steps_in(&self, is_such: impl Fn(NamespaceId) -> bool) -> bool {
        self.state.keeps(Safeguard::SettledPins)
            && (self.fence.has_open_vote_in(&is_such)
                || self.consensus.has_open_entry(&is_such)
                || self.state.awaits_wide_step(&is_such))
    }

    fn pin(&mut self, wall_ms: u64, record: u64) -> Option<Progress> {
        if record != self.state.placement.version() || !self.may_pin() {
            return None;
        }
        self.state.end_batch();
        let (state, all) = (&self.state, || self.state.partitions_in_force().all());
        let trees = state.store.trees();
        let places = trees.places(all().next()?..=all().last()?);
        let roots = places.map(|it: Place| (it, Some(trees.root(it, wall_ms))));
        let roots = roots.chain(self.consensus.positions(state)?);
        let ids = state.placement.namespaces().all().map(Namespace::id).chain([SCRIPTS]);
        let current = ids.filter(|&id| self.is_cut(id)).filter_map(|id| {
            let policy = state.placement.policy(id)?;
            Some((policy.origin(), (id, policy.is_consistent())))
        });
        let pin = Pin {
            view: View::default(),
            wall_ms,
            record,
            members: Vec::new(),
            namespaces: current.collect(),
            roots: roots.filter(|(place, _)| self.is_cut(place.namespace)).collect(),
            hinted: self.replica.hinted_places()?,
            complete_until: all().map(|it| state.completeness.complete_until(it)).collect(),
            disk_room: state.disk_room,
            until_mono_ms: state.now.mono_ms + u64::from(PIN_MS),
            awaited_by: None,
        };
        let batch = state.store.last_batch();
        self.state.effects.push(Effect::Pin(Box::new(PinWork::Take(batch, pin.view.clone()))));
        Some(Progress::Pinned(batch, Box::new(pin)))
    }

    pub(super) fn on_release(&mut self, (leader, id): (NodeId, u64), members: Vec<NodeId>) {
        let is_member = members.contains(&self.state.own());
        if let Some(hold) = self.cuts.hold.as_mut().filter(|hold| hold.id == id) {
            if is_member
                && let Progress::Pinned(_, pin) =
                    std::mem::replace(&mut hold.progress, Progress::Drained)
            {
                self.state.pins.by_id.insert(id, Pin { members, awaited_by: Some(leader), ..*pin });
            }
            self.end_hold();
        }
        if is_member && !self.state.pins.by_id.contains_key(&id) {
            send(leader, id, CutMessage::Busy, &mut self.state);
        }
    }

    pub(super) fn end_hold(&mut self) {
        let Some(hold) = self.cuts.hold.take() else { return };
        let now_ms = self.state.now.mono_ms;
        self.cuts.rests_until_mono_ms =
            now_ms + 2 * (now_ms.min(hold.until_mono_ms) - hold.began_mono_ms);
        if let Progress::Pinned(_, pin) = hold.progress {
            self.state.effects.push(Effect::Pin(Box::new(PinWork::Drop(pin.view))));
        }
        for input in hold.durable.map(Input::Durable).into_iter().chain(hold.requests) {
            self.on_input(input);
            self.run_local();
        }
    }

    pub(super) fn keep_pin(&mut self, id: u64, lasts_ms: u32) {
        if let Some(pin) = self.state.pins.by_id.get_mut(&id) {
            pin.until_mono_ms = self.state.now.mono_ms + u64::from(lasts_ms);
        }
    }

    /// Confirms the pins that have become readable, and drops those that have ended.
    pub(super) fn advance_pins(&mut self) {
        let (now_ms, state) = (self.state.now.mono_ms, &mut self.state);
        let mut pins = std::mem::take(&mut state.pins.by_id);
        let has_ended = |it: &Pin| it.until_mono_ms <= now_ms || state.disk_room > it.disk_room;
        for (_, pin) in pins.extract_if(.., |_, pin| has_ended(pin)).collect::<Vec<_>>() {
            state.effects.push(Effect::Pin(Box::new(PinWork::Drop(pin.view))));
        }
        for (&id, pin) in pins.iter_mut().filter(|(_, pin)| pin.awaited_by.is_some()) {
            match pin.awaited_by.take_if(|_| pin.view.is_filled()) {
                Some(leader) => send(leader, id, CutMessage::Done(Stage::Release), state),
                None => state.timers.set(now_ms + FILL_POLL_MS, Timer::Updates),
            }
        }
        state.pins.by_id = pins;
    }
}
