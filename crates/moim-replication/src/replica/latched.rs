//! Delays the work on a key while a step has latched it ([`moim_state::read_latches`]).
//!
//! A write waits before it is joined. It therefore meets the step's own write of that key, and its coordinator restamps it if
//! it ranks lower. So the write is ordered after the step, and the step's write keeps the rank that a split needs.

use moim_core::clock::{Dot, Hlc};
use moim_core::object::Header;
use moim_protocol::api::ReplicaError;
use moim_protocol::message::Message;
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::rule::{FenceRule, RegionRule};
use moim_protocol::target::Passage;
use moim_state::node_state::NodeState;
use moim_state::read_latches::Hold;

use super::join::stamps;
use super::{Replica, Work};

/// The work that waits for latches, in order of arrival. Each has the time of its arrival.
#[derive(Debug, Default)]
pub(super) struct Latched(Vec<(Hlc, Work)>);

impl Latched {
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.0.iter().map(|(arrived, _)| *arrived).min()
    }
}

/// Tells the coordinator that a reply concerns a key whose latches are overdue, if it does.
#[inline]
pub(super) fn unsettled(reply: Message, is_unsettled: bool) -> Message {
    if is_unsettled {
        Message::Fence(Box::new(FenceMessage::Unsettled(Box::new(reply))))
    } else {
        reply
    }
}

impl Replica {
    /// Returns the work unless it must wait, and whether its key has overdue latches.
    #[inline]
    pub(super) fn unless_latched(
        &mut self,
        work: Work,
        held: Option<&Header>,
        state: &mut NodeState,
    ) -> Option<(Work, bool)> {
        let hold = match &work {
            _ if state.read_latches.is_empty() => Hold::None,
            Work::Join { asker, .. }
                if !state.keeps(RegionRule::RemoteWaits)
                    && state.remote_region_of(asker.node).is_some() =>
            {
                Hold::None
            }
            Work::AtomicKey { number, target } if self.atomic_writes.waits_for_latches(*number) => {
                state.write_hold(target, Passage::Plain)
            }
            Work::Join { asker, target, .. } | Work::Merge { asker, target, .. } => {
                state.write_hold(target, asker.passage)
            }
            Work::Read { asker, target, .. } => state.read_hold(target, held, asker.passage),
            _ => Hold::None,
        };
        let is_early = state.read_latches.follows_restart()
            && self.early_writes.delays(&work, held, hold, state);
        if hold != Hold::Waits && !is_early {
            if !state.read_latches.is_empty() {
                self.note_passing_write(&work, held, state);
            }
            return Some((work, hold == Hold::Overdue));
        }
        self.wait_for_latches(work, state);
        None
    }

    /// Records a version that passes a step's latch, if that step may have written it. The step has
    /// then read the latched copy, and may have missed every later write.
    fn note_passing_write(&mut self, work: &Work, held: Option<&Header>, state: &NodeState) {
        let (Work::Join { asker, target, incoming, .. }
        | Work::Merge { asker, target, incoming, .. }) = work
        else {
            return;
        };
        let Some((stamp, base)) =
            stamps(&incoming.header).filter(|_| state.read_latches.may_have(target))
        else {
            return;
        };
        // The base of a created key names no node, so any step may have written it.
        let is_creation = base.dot == Dot::LAST && state.keeps_elements(target.namespace);
        let author = base.dot.actor.node;
        let steps = state.read_latches.steps_of(target);
        let steps = steps.filter(|it| is_creation || it.ballot.node == author).count();
        // A step's write-back never carries that step's own write.
        let may_be_of_step = if asker.node == author {
            matches!(asker.passage, Passage::Step(_)) && steps > 1
        } else {
            steps > 0
        };
        let read = held.and_then(Header::base);
        if may_be_of_step && read < Some(base) && state.keeps(FenceRule::Missed) {
            let read = read.map_or((Hlc::ZERO, author), |it| (it.written, it.dot.actor.node));
            self.recent.note_step(if is_creation { stamp } else { base }, read, false);
        }
    }

    fn wait_for_latches(&mut self, work: Work, state: &mut NodeState) {
        if self.latched.0.len() >= state.options.reads_waiting_max {
            return self.refuse(work, ReplicaError::Overloaded, state);
        }
        state.stats.requests_held += 1;
        // If the work had to load its key again, the next step could latch that key first.
        state.store.pin(work.data_key());
        self.latched.0.push((state.clock.last(), work));
        state.read_latches.waiting = self.latched.0.len();
    }

    /// Runs the waiting work again, except the writes whose latches have not changed.
    pub fn on_unlatched(&mut self, state: &mut NodeState) {
        let (waiting, held) = (std::mem::take(&mut self.latched.0), state.stats.requests_held);
        let woken = std::mem::take(&mut state.read_latches.woken);
        self.latched.0.reserve(waiting.len());
        for (arrived, work) in waiting {
            if let Work::Join { target, .. } | Work::Merge { target, .. } = &work
                && !woken.has(target.hash())
                && work.until_mono_ms() > state.now.mono_ms
                // A write follows an earlier read of its key to the disk, so that it stays behind that read.
                && !self.loads.has(&target.data_key)
            {
                self.latched.0.push((arrived, work));
                continue;
            }
            let (before, key) = (self.latched.0.len(), work.data_key().clone());
            self.work(work, state);
            state.store.unpin(&key);
            self.latched.0[before..].iter_mut().for_each(|again| again.0 = arrived);
        }
        (state.read_latches.waiting, state.stats.requests_held) = (self.latched.0.len(), held);
    }
}
