//! Delays the work on a key while a step has latched it ([`moim_state::read_latches`]).
//!
//! A write waits before it is joined. It therefore meets the step's own write of that key, and its coordinator restamps it if
//! it ranks lower. So the write is ordered after the step, and the step's write keeps the rank that a split needs.

use moim_core::clock::Hlc;
use moim_core::object::Header;
use moim_protocol::api::ReplicaError;
use moim_protocol::message::Message;
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::rule::FenceRule;
use moim_protocol::target::Passage;
use moim_state::read_latches::Hold;
use moim_state::node_state::Turn;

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
        turn: &mut Turn,
    ) -> Option<(Work, bool)> {
        let hold = match &work {
            _ if turn.read_latches.is_empty() => Hold::None,
            Work::Join { asker, target, .. } | Work::Merge { asker, target, .. } => {
                turn.write_hold(target, asker.passage)
            }
            Work::Read { asker, target, .. } => turn.read_hold(target, held, asker.passage),
            _ => Hold::None,
        };
        let is_early =
            turn.read_latches.follows_restart() && self.early_writes.delays(&work, held, hold, turn);
        if hold != Hold::Waits && !is_early {
            if !turn.read_latches.is_empty() {
                self.note_passing_write(&work, held, turn);
            }
            return Some((work, hold == Hold::Overdue));
        }
        self.wait_for_latches(work, turn);
        None
    }

    /// Records a version that passes a step's latch, if that step may have written it. The step has
    /// then read the latched copy, and may have missed every later write.
    fn note_passing_write(&mut self, work: &Work, held: Option<&Header>, turn: &Turn) {
        let (Work::Join { asker, target, incoming, .. } | Work::Merge { asker, target, incoming }) =
            work
        else {
            return;
        };
        let Some(base) = incoming.header.base().filter(|_| turn.read_latches.may_have(target)) else {
            return;
        };
        let author = base.dot.actor.node;
        let steps = turn.read_latches.steps_of(target).filter(|it| it.ballot.node == author).count();
        // A step's write-back never carries that step's own write.
        let may_be_of_step = if asker.node == author {
            asker.passage == Passage::Step && steps > 1
        } else {
            steps > 0
        };
        let read = held.and_then(Header::base);
        if may_be_of_step && read < Some(base) && turn.keeps(FenceRule::Missed) {
            let read = read.map_or((Hlc::ZERO, author), |it| (it.written, it.dot.actor.node));
            self.recent.note_step(base, read);
        }
    }

    fn wait_for_latches(&mut self, work: Work, turn: &mut Turn) {
        if self.latched.0.len() >= turn.options.reads_waiting_max {
            return self.refuse(work, ReplicaError::Overloaded, turn);
        }
        turn.stats.requests_held += 1;
        self.latched.0.push((turn.clock.last(), work));
        turn.read_latches.waiting = self.latched.0.len();
    }

    /// Runs the waiting work again, except the writes whose latches have not changed.
    pub fn on_unlatched(&mut self, turn: &mut Turn) {
        let (waiting, held) = (std::mem::take(&mut self.latched.0), turn.stats.requests_held);
        let woken = std::mem::take(&mut turn.read_latches.woken);
        self.latched.0.reserve(waiting.len());
        for (arrived, work) in waiting {
            if let Work::Join { target, .. } | Work::Merge { target, .. } = &work
                && !woken.has(target.hash())
                && work.until_mono_ms() > turn.now.mono_ms
                // A write follows an earlier read of its key to the disk, so that it stays behind that read.
                && !self.loads.has(&target.data_key)
            {
                self.latched.0.push((arrived, work));
                continue;
            }
            let before = self.latched.0.len();
            self.work(work, turn);
            self.latched.0[before..].iter_mut().for_each(|again| again.0 = arrived);
        }
        (turn.read_latches.waiting, turn.stats.requests_held) = (self.latched.0.len(), held);
    }
}
