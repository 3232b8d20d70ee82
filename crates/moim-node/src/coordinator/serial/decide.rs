//! What a change makes of what it has read, and the writes that follow from it.

use moim_core::clock::{Actor, Dot, Epoch, Hlc};
use moim_core::object::{Object, Stamp, Version};

use super::super::{Coordinator, Job, Origin, check_pair};
use super::{Command, Part, Pending, SerialId};
use crate::admitted::{NewVersion, unavailable};
use crate::api::{Effect, Failure, Intent, Outcome, RunId, Why};
use crate::membership::REVISIONS_SINCE;
use crate::namespace::Conflict;
use crate::options::Mutation;
use crate::program::{self, Held, Program, Ran, Running, Watched};
use crate::target::Target;
use crate::turn::Turn;
use crate::update::{Change, Update, apply};

impl Coordinator {
    /// All that it reads is at hand.
    pub(super) fn decide(&mut self, id: SerialId, turn: &mut Turn) {
        let Some(pending) = self.serial.by_id.get(&id) else { return };
        debug_assert_eq!(pending.awaited, 0, "what is still being read would not count");
        let live =
            |part: &Part| part.held.iter().flat_map(|held| held.live(turn.now.wall_ms)).count();
        let siblings = pending.parts.iter().map(live).max().unwrap_or(0);
        if siblings > 1 {
            let siblings = u32::try_from(siblings).unwrap_or(u32::MAX);
            return self.end_serial(id, Outcome::Failed(Failure::Conflict { siblings }), turn);
        }
        if let [Part { held: Some(Object::Lww(held)), written: Some(written), .. }] =
            &*pending.parts
            && held.dot == *written
        {
            let held = held.clone();
            return self.rewrite_own(id, held, turn);
        }
        // Whether it is part of what stands now, nobody can tell: done again, it might be done twice.
        if pending.parts.iter().any(|part| part.is_read) {
            return self.give_up_serial(id, turn);
        }
        match pending.task.clone() {
            Command::Update(update) => self.decide_update(id, &update, turn),
            Command::Program(program) => self.run_program(id, *program, turn),
        }
    }

    fn decide_update(&mut self, id: SerialId, update: &Update, turn: &mut Turn) {
        let Some(Pending { admitted, parts, .. }) = self.serial.by_id.get(&id) else { return };
        let (namespace, conflict) = (admitted.target.namespace, admitted.conflict);
        let live = parts[0].held.as_ref().and_then(|held| held.live(turn.now.wall_ms).next());
        let decided = apply(update, live, turn.now.wall_ms, |expiry| {
            Self::deadline_of(namespace, expiry, turn)
        });
        let (change, reply) = match decided {
            Err(error) => {
                return self.end_serial(id, Outcome::Failed(Failure::Update(error)), turn);
            }
            Ok((change, reply)) => (change, Outcome::Updated(reply)),
        };
        let new = match change {
            // In `siblings` a deletion covers what was read, and that was nothing.
            Change::Delete if live.is_none() && conflict == Conflict::Siblings => None,
            Change::None => None,
            Change::Delete => Some(NewVersion::deletion()),
            Change::Put { value, expires_ms } => Some(NewVersion::value(value, expires_ms)),
        };
        let blind = *update == Update::Delete;
        self.write_parts(id, vec![new.map(|new| (new, blind))], reply, turn);
    }

    /// Has whoever runs this node work out what a program does, if what was watched is as it was.
    fn run_program(&mut self, id: SerialId, program: Program, turn: &mut Turn) {
        let Some(Pending { parts, .. }) = self.serial.by_id.get(&id) else { return };
        let is_unchanged = |watched: &Watched| {
            parts.get(watched.key).is_some_and(|part| Self::is_unchanged(part, watched, turn))
        };
        if turn.options.mutation != Some(Mutation::WatchedIgnored)
            && !program.watched.iter().all(is_unchanged)
        {
            return self.end_serial(id, Outcome::Ran(None), turn);
        }
        let wall_ms = turn.now.wall_ms;
        let held = |part: &Part| {
            let live = part.held.as_ref().and_then(|held| held.live(wall_ms).next());
            live.map_or_else(Held::default, |version| Held {
                value: version.value().cloned(),
                expires_ms: version.expires_ms,
            })
        };
        let held: Vec<_> = parts.iter().map(held).collect();
        debug_assert_eq!(held.len(), program.keys.len(), "a program knows what each key holds");
        let running = Box::new(Running { program, held, wall_ms });
        turn.effects.push(Effect::Run(RunId(id.0), running));
    }

    /// Whether a key is as somebody saw it. Where there is nothing now, it may have been written and deleted since, and both
    /// forgotten, unless that reaches back only to before it was seen.
    fn is_unchanged(part: &Part, watched: &Watched, turn: &Turn) -> bool {
        let live = part.held.as_ref().and_then(|held| held.live(turn.now.wall_ms).last());
        if live.map(|version| version.dot) != watched.live {
            return false;
        }
        if let Some(held) = &part.held {
            return watched.context == Some(held.context());
        }
        let forgotten_ms = turn.copies.complete_until(part.target.partition).millis();
        forgotten_ms.saturating_add(turn.options.max_clock_skew_ms) < watched.since_ms
    }

    /// A program has been worked out: write what it says.
    pub(crate) fn on_ran(&mut self, RunId(id): RunId, ran: Ran, turn: &mut Turn) {
        let id = SerialId(id);
        let Some(pending) = self.serial.by_id.get(&id) else { return };
        assert_eq!(
            ran.changes.len(),
            pending.parts.len(),
            "a program says what becomes of each key"
        );
        let namespace = pending.admitted.target.namespace;
        // Whoever watched a key has decided by what it held, whether or not the program looks at it.
        let is_watched = |key: usize| match &pending.task {
            Command::Program(program) => program.watched.iter().any(|watched| watched.key == key),
            Command::Update(_) => false,
        };
        let new = |(key, change): (usize, program::KeyChange)| match change {
            program::KeyChange::None => None,
            program::KeyChange::Delete { blind } => {
                Some((NewVersion::deletion(), blind && !is_watched(key)))
            }
            program::KeyChange::Put { value, expiry, blind } => {
                let expires_ms = Self::deadline_of(namespace, expiry, turn);
                let is_over = expires_ms != 0 && expires_ms <= turn.now.wall_ms;
                let new = if is_over {
                    NewVersion::deletion()
                } else {
                    NewVersion::value(value, expires_ms)
                };
                Some((new, blind && !is_watched(key)))
            }
        };
        let changes = ran.changes.into_iter().enumerate().map(new).collect();
        self.write_parts(id, changes, Outcome::Ran(Some(ran.reply)), turn);
    }

    /// Writes what was decided of each key (and whether that was without looking at it), and then answers.
    fn write_parts(
        &mut self,
        id: SerialId,
        changes: Vec<Option<(NewVersion, bool)>>,
        reply: Outcome,
        turn: &mut Turn,
    ) {
        if let Some(failure) = self.too_large(id, &changes, turn) {
            return self.end_serial(id, Outcome::Failed(failure), turn);
        }
        if let Some(failed) = self.ahead_of_clock(id, &changes, turn) {
            return self.end_serial(id, failed, turn);
        }
        let Some(pending) = self.serial.by_id.get_mut(&id) else { return };
        debug_assert_eq!(changes.len(), pending.parts.len(), "each key stays, or changes");
        pending.awaited = changes.iter().flatten().count();
        if pending.awaited == 0 {
            return self.end_serial(id, reply, turn);
        }
        (pending.writing, pending.reply) = (true, Some(reply));
        for (at, change) in changes.into_iter().enumerate() {
            if let Some(change) = change {
                self.write_part(id, at, change, turn);
            }
        }
    }

    /// Why what was decided is not written, if a value would become too large. One that grows no further, as with another
    /// expiry, may be larger than the limit: it was let in under another one.
    fn too_large(
        &self,
        id: SerialId,
        changes: &[Option<(NewVersion, bool)>],
        turn: &Turn,
    ) -> Option<Failure> {
        let pending = self.serial.by_id.get(&id)?;
        let held_bytes = |part: &Part| {
            let live = part.held.as_ref().and_then(|held| held.live(turn.now.wall_ms).next());
            live.and_then(Version::value).map_or(0, |value| value.len() as u64)
        };
        let mut writes = pending.parts.iter().zip(changes);
        writes.find_map(|(part, change)| {
            let value_bytes = change.as_ref()?.0.value_bytes();
            if value_bytes <= held_bytes(part) {
                return None;
            }
            check_pair(pending.admitted.pair_bytes_max, part.target.key(), value_bytes).err()
        })
    }

    /// Why what was decided is not written, if what it was made of is stamped so far ahead that this clock must not follow: a
    /// revision has a later stamp than what it goes back to.
    fn ahead_of_clock(
        &self,
        id: SerialId,
        changes: &[Option<(NewVersion, bool)>],
        turn: &Turn,
    ) -> Option<Outcome> {
        let Pending { admitted, parts, .. } = self.serial.by_id.get(&id)?;
        let revised = parts.iter().zip(changes).filter(|(_, change)| {
            admitted.conflict == Conflict::Lww && matches!(change, Some((_, false)))
        });
        let mut stamps = revised.filter_map(|(part, _)| Some(part.held.as_ref()?.written()));
        let ahead = stamps.find(|&written| !turn.is_plausible(written))?;
        let why = Why::ClockSkew(ahead.millis().saturating_sub(turn.now.wall_ms));
        let needed = admitted.w.resolve(admitted.sets.in_force);
        let missing = std::iter::once((turn.own(), why));
        Some(unavailable(Intent::Write, admitted.w, (needed, 0), missing))
    }

    fn write_part(
        &mut self,
        id: SerialId,
        at: usize,
        (mut new, blind): (NewVersion, bool),
        turn: &mut Turn,
    ) {
        let Some(job) = self.job_of(id, at) else { return };
        let Some(part) = self.part_mut(id, at) else { return };
        let held = part.held.take();
        // A deletion below what it deletes is refused by the owners, in words, instead of taking this clock along.
        if let Some(held) = held.as_ref().filter(|held| turn.is_plausible(held.written())) {
            turn.clock.observe(held.written());
        }
        match job.admitted.conflict {
            Conflict::Lww => {
                if !blind {
                    new.base = Self::base_of(&job.admitted.target, held.as_ref(), turn);
                }
                self.write_serial(job, new, turn);
            }
            Conflict::Siblings => {
                self.begin_sibling_write(job, new, held.as_ref().map(Object::context), turn);
            }
        }
    }

    /// Remembers what is written, to know it again if that is all that stands.
    fn write_serial(&mut self, job: Job, new: NewVersion, turn: &mut Turn) {
        let actor = Actor { node: turn.own(), epoch: Epoch { run: turn.run, serial: 0 } };
        let next = Dot { actor, counter: self.lww_counter + 1 };
        if let Origin::Serial(id, at) = job.origin
            && let Some(part) = self.part_mut(id, at)
        {
            part.written = Some(next);
        }
        self.begin_lww(job, new, turn);
    }

    fn part_mut(&mut self, id: SerialId, at: usize) -> Option<&mut Part> {
        self.serial.by_id.get_mut(&id)?.parts.get_mut(at)
    }

    /// What a revision of `held` goes back to. Where there was nothing, it is above every deletion that was forgotten and
    /// below every write that is under way. Nodes of older versions cannot read revisions: until all have been upgraded, it
    /// is written as if nothing had been read.
    fn base_of(target: &Target, held: Option<&Object>, turn: &Turn) -> Option<Stamp> {
        if !turn.peers.speak_since(REVISIONS_SINCE)
            || turn.options.mutation == Some(Mutation::RevisionsAsWrites)
        {
            return None;
        }
        match held {
            Some(Object::Lww(version)) => Some(version.base()),
            Some(Object::Siblings(_)) => None,
            None => {
                let written = match turn.options.mutation {
                    Some(Mutation::RevisionsOfNothingFirst) => Hlc::ZERO,
                    _ => turn.copies.complete_until(target.partition),
                };
                Some(Stamp { written, dot: Dot::LAST })
            }
        }
    }

    /// The last attempt's version is what stands, without a quorum: it is stamped anew as it is.
    fn rewrite_own(&mut self, id: SerialId, held: Version, turn: &mut Turn) {
        let Some(job) = self.job_of(id, 0) else { return };
        let Some(pending) = self.serial.by_id.get_mut(&id) else { return };
        (pending.awaited, pending.writing) = (1, true);
        let mut new = NewVersion::deletion();
        if held.is_live(turn.now.wall_ms) {
            (new.content, new.expires_ms) = (held.content, held.expires_ms);
        }
        new.base = held.base.map(|base| *base);
        self.write_serial(job, new, turn);
    }
}
