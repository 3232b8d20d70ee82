//! A write that begins anew: it has met later versions, or other nodes own its key from now on.
//!
//! One that is outranked is stamped above what it met, and sent again, before it is acknowledged. Before that all owners that can be
//! reached are heard: a read may have shown it by one of them, and then those that hold something later count as if they had taken it
//! first (`slots`). So do those to whom the later version came after the write had begun: they are asked once more, with the same
//! stamp, if an owner that may have shown it cannot be reached. What was decided on the strength of what was read is decided anew
//! instead (`update`), and a read reads again.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::{Header, Object, Version};

use super::slots::Vote;
use super::update::Event;
use super::write::{WriteOp, slots_of};
use super::{Coordinator, Job, Operation, Origin};
use crate::api::{Intent, Why};
use crate::message::OpId;
use crate::options::Mutation;
use crate::stored::Stored;
use crate::turn::{Timer, Turn};

impl Coordinator {
    /// An owner holds a later version.
    pub(super) fn write_superseded(
        &mut self,
        id: OpId,
        node: NodeId,
        (by, held_ms): (Hlc, u32),
        turn: &mut Turn,
    ) {
        if !turn.is_plausible(by) {
            let ahead_ms = by.millis().saturating_sub(turn.now.wall_ms);
            return self.write_refused(id, node, Why::ClockSkew(ahead_ms), turn);
        }
        turn.clock.observe(by);
        // A repair is content with that, and so is nobody else: what is returned must be what later reads find.
        let is_content = |op: &WriteOp| match op.origin {
            None | Some(Origin::Nobody) => op.intent == Intent::Read,
            Some(_) => {
                op.intent == Intent::Read && turn.options.mutation == Some(Mutation::ReadsContent)
            }
        };
        let is_content = matches!(self.operations.get(id), Some(Operation::Write(op))
            if is_content(op) || op.came_first(held_ms, turn));
        self.write_vote(id, node, if is_content { Vote::Stored } else { Vote::Superseded }, turn);
        if turn.options.mutation == Some(Mutation::RestampAtOnce) && !is_content {
            self.begin_anew(id, turn);
        } else if !is_content {
            Self::restamp_later(id, turn);
        }
    }

    fn restamp_later(id: OpId, turn: &mut Turn) {
        let retry_at = turn.now.mono_ms + u64::from(turn.options.read_retry_ms);
        turn.timers.set(retry_at, Timer::Restamp(id));
    }

    /// A write that met a later version has waited for the others. Those that can be reached are waited for on, because they
    /// may have shown it; for the rest it is not.
    pub(crate) fn on_restamp(&mut self, id: OpId, turn: &mut Turn) {
        let Some(Operation::Write(op)) = self.operations.get(id) else { return };
        if op.is_open() && op.slots.awaited().any(|owner| turn.can_ask(owner)) {
            return Self::restamp_later(id, turn);
        }
        self.begin_anew(id, turn);
    }

    /// A write that is still waited for goes on above what it has met.
    pub(super) fn begin_anew(&mut self, id: OpId, turn: &mut Turn) {
        if matches!(self.operations.get(id), Some(Operation::Write(op)) if op.is_open()) {
            self.outranked(id, turn);
        }
    }

    /// Whether it depends on owners that have not answered yet if an outranked update may have been read. They are worth waiting for,
    /// even in another data centre: one that nobody has read is decided anew, and any other ends with an unknown outcome.
    pub(super) fn is_in_doubt(&self, id: OpId) -> bool {
        let Some(Operation::Write(op)) = self.operations.get(id) else { return false };
        let least = Self::least_read(&op.admitted);
        matches!(op.origin, Some(Origin::Step(part)) if part.runs_again)
            && op.slots.got() < least
            && op.slots.may_hold() >= least
    }

    /// Too few took it because they hold later versions: stamp above those and send again. What was decided on the strength
    /// of what was read is decided anew instead, and a read reads again.
    pub(super) fn outranked(&mut self, id: OpId, turn: &mut Turn) {
        let Some(Operation::Write(mut op)) = self.operations.remove(id) else { return };
        debug_assert!(op.is_open(), "a write that was answered keeps its stamp");
        if op.has_more_to_hear(turn) {
            op.asked_again = true;
            op.slots = op.slots.again(&op.admitted.owners);
            return self.send_round(op, None, turn);
        }
        match op.origin.take() {
            Some(origin) if op.intent == Intent::Read => return self.read_again(origin, *op, turn),
            Some(Origin::Step(part)) if part.runs_again => {
                let may_be_read = op.slots.may_hold() >= Self::least_read(&op.admitted);
                return self.updates.note(part, Event::Outranked { may_be_read });
            }
            origin => op.origin = origin,
        }
        let Object::Lww(version) = op.stored.whole() else {
            unreachable!("only lww owners answer superseded")
        };
        turn.stats.restamped += 1;
        let written = turn.stamp();
        debug_assert!(written > version.written, "a write that is stamped anew would lose again");
        debug_assert!(op.intent == Intent::Write, "what a read has found keeps its stamp");
        // A deletion that found nothing now deletes the version that outranked it.
        let created_ms = version.creation_ms();
        let object = Object::Lww(Version { written, created_ms, ..version });
        op.context = object.context();
        op.stored = Stored::new(object);
        op.slots = op.slots.again(&op.admitted.owners);
        op.asked_again = false;
        self.send_round(op, None, turn);
    }

    /// Other nodes own the key from now on: the same version is sent to them, and what others said counts no more. Of one that has
    /// been answered, owners that were silent get it once more, and those that come compare what they hold.
    pub(super) fn write_anew(&mut self, mut op: Box<WriteOp>, turn: &mut Turn) {
        let Some(origin) = op.origin.take() else {
            op.slots.close(&Why::Unreachable);
            return Self::write_complete(&op, turn);
        };
        if op.intent == Intent::Read {
            return self.read_again(origin, *op, turn);
        }
        op.origin = Some(origin);
        Self::place_anew(&mut op.admitted, turn);
        op.slots = op.slots.again_among(slots_of(&op.admitted, turn));
        self.send_round(op, None, turn);
    }

    /// What a read was about to return has been replaced: it returns what replaced it.
    fn read_again(&mut self, origin: Origin, op: WriteOp, turn: &mut Turn) {
        debug_assert!(op.intent == Intent::Read, "a write would be answered by a read");
        let mut admitted = op.admitted;
        Self::place_anew(&mut admitted, turn);
        let policy = turn.placement.policy(admitted.target.namespace);
        admitted.sloppy = policy.is_some_and(|policy| policy.sloppy);
        self.begin_read(Job { origin, admitted }, turn);
    }
}

/// How far two monotonic clocks may be apart over one request, each of which counts whole milliseconds.
const CLOCKS_APART_MS: u64 = 3;

impl WriteOp {
    /// Whether something that an owner has held for so long came to it after this write had begun, so that this write, which is
    /// not there, counts as if it had been there before.
    fn came_first(&self, held_ms: u32, turn: &Turn) -> bool {
        let asked_after_ms = self.asked_mono_ms - self.admitted.started_mono_ms;
        self.is_independent()
            && u64::from(held_ms) + CLOCKS_APART_MS <= asked_after_ms
            && turn.options.mutation != Some(Mutation::LaterUndated)
    }

    /// Whether owners are to be asked again before it is stamped anew: those that were away and are back may have got it from a read,
    /// which has shown it then; and whoever holds something later may say that this came later. Not if so many hold something
    /// later that nobody can have read it.
    fn has_more_to_hear(&self, turn: &Turn) -> bool {
        let may_have_come_first = self.is_independent() && !self.asked_again;
        !self.slots.standing().outranked
            && turn.options.mutation != Some(Mutation::RestampAtOnce)
            && (may_have_come_first || self.slots.have_returned(|owner| turn.can_ask(owner)))
    }

    /// Whether it was decided without a look at what was there, and every acknowledged write is with the key's owners.
    fn is_independent(&self) -> bool {
        let is_revision =
            matches!(&self.stored.header, Header::Lww(version) if version.is_revision());
        self.intent == Intent::Write && !is_revision && !self.admitted.sloppy
    }
}
