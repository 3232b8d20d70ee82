//! New versions in `siblings` namespaces. They are made at a replica, because a dot needs the object at hand (INV-3);
//! then the whole object goes to the other owners, who join it. A node that stands in for owners makes them as well, of
//! what it keeps for them: its dots are of an epoch that they do not know, so nothing that they hold is lost.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::VersionVector;
use moim_core::object::{
    Content, Context, Header, OBJECT_BYTES_MAX, Object, SIBLINGS_MAX, Siblings, Version,
};

use super::Replica;
use crate::admitted::{Admitted, NewVersion, unavailable};
use crate::api::{Failure, Intent, NotReady, Outcome, Queue, Why};
use crate::namespace::PAIR_BYTES_MAX;
use crate::stored::Stored;
use crate::turn::Turn;
use crate::turn::{NewSibling, SiblingMade, Task};

/// Bytes of values that the siblings of one key may have here before a put beside them is refused, as with too many. Below
/// what an object may have by the largest value and a mebibyte for the rest, so that replicas can still join what somebody
/// else wrote at the same moment.
const SIBLINGS_BYTES_MAX: u64 = OBJECT_BYTES_MAX as u64 - PAIR_BYTES_MAX - (1 << 20);

/// An object with a new version that is not kept yet.
struct SiblingDraft {
    number: u64,
    admitted: Admitted,
    stored: Stored,
    context: VersionVector,
    /// The owner that this node stands in for.
    away: Option<NodeId>,
}

impl Replica {
    /// Makes a version, keeps it here, and tells the coordinator.
    pub(super) fn make_sibling(
        &mut self,
        write: NewSibling,
        held: Option<Stored>,
        turn: &mut Turn,
    ) {
        let number = write.number;
        match self.draft_sibling(write, held.map(|held| held.header), 0, turn) {
            Ok(draft) => self.keep_sibling(draft, turn),
            Err(outcome) => turn.tasks.push_back(Task::SiblingMade(number, Err(outcome))),
        }
    }

    /// Makes the versions of one step, each from the header beside it, and keeps them in one batch. If one cannot be made,
    /// none is kept.
    pub(super) fn make_siblings(
        &mut self,
        writes: Vec<(NewSibling, Option<Header>)>,
        turn: &mut Turn,
    ) {
        let numbers: Vec<u64> = writes.iter().map(|(write, _)| write.number).collect();
        let mut bytes = 0;
        let drafts = writes.into_iter().map(|(write, held)| {
            let draft = self.draft_sibling(write, held, bytes, turn)?;
            bytes += draft.stored.encoded.len();
            Ok(draft)
        });
        match drafts.collect::<Result<Vec<_>, Outcome>>() {
            Ok(drafts) => drafts.into_iter().for_each(|draft| self.keep_sibling(draft, turn)),
            Err(outcome) => {
                let refuse = |number| Task::SiblingMade(number, Err(outcome.clone()));
                turn.tasks.extend(numbers.into_iter().map(refuse));
            }
        }
    }

    fn keep_sibling(&mut self, draft: SiblingDraft, turn: &mut Turn) {
        let SiblingDraft { number, admitted, stored, context, away } = draft;
        let batch = self.keep(admitted.target.clone(), stored.clone(), away, turn);
        let made = SiblingMade { admitted, stored, context: Context::Siblings(context), batch };
        turn.tasks.push_back(Task::SiblingMade(number, Ok(Box::new(made))));
    }

    /// Makes a version and checks that it may be kept beside `other_bytes` of the same step.
    fn draft_sibling(
        &mut self,
        write: NewSibling,
        held: Option<Header>,
        other_bytes: usize,
        turn: &mut Turn,
    ) -> Result<SiblingDraft, Outcome> {
        let NewSibling { number, admitted, new, seen } = write;
        if turn.placement.is_switching(admitted.target.namespace) {
            return Err(Outcome::Failed(Failure::NotReady(NotReady::Switching)));
        }
        let siblings = match held {
            None => Siblings::new(),
            Some(Object::Siblings(siblings)) => siblings,
            Some(Object::Lww(_)) => return Err(Outcome::Failed(Failure::BadContext)),
        };
        let survivors = survivors(&siblings, &seen, &new.content).map_err(Outcome::Failed)?;
        Self::check_clock(&siblings, &seen, turn).map_err(Outcome::Failed)?;
        let (siblings, mut context) = self.with_version(&admitted, siblings, (new, seen), turn);
        let Some(mut stored) = Stored::readable(&Object::Siblings(siblings)) else {
            return Err(Outcome::Failed(Failure::Conflict { siblings: survivors }));
        };
        self.prune(&admitted.target, &mut stored, turn);
        // Nothing is left that a pruned pair could cover; handed back, it would only come in again.
        if let Object::Siblings(kept) = &stored.header {
            context.retain(|actor| kept.context().get(actor) > 0);
        }
        let away = self.may_keep(&admitted, other_bytes + stored.encoded.len(), turn)?;
        Ok(SiblingDraft { number, admitted, stored, context, away })
    }

    /// The siblings with a new version in the place of those that its writer has seen, and what it covers.
    fn with_version(
        &mut self,
        admitted: &Admitted,
        mut siblings: Siblings,
        (new, seen): (NewVersion, VersionVector),
        turn: &mut Turn,
    ) -> (Siblings, VersionVector) {
        turn.clock.observe(siblings.written());
        let written = turn.stamp();
        let forgotten = self.epochs.last_forgotten(&admitted.target.data_key);
        let node = turn.own();
        let dot = siblings.next_dot(node, forgotten, &seen, || self.epochs.begin());
        debug_assert_eq!(dot.actor.epoch.run, turn.run, "no run counts on where another ended");
        match new.content {
            Content::Value(_) => {
                let created_ms = created_ms(&siblings, &seen, turn.now.wall_ms)
                    .unwrap_or_else(|| written.millis());
                let NewVersion { content, expires_ms, base, .. } = new;
                assert!(base.is_none(), "siblings know what they replace by their context");
                let version = Version { written, dot, created_ms, expires_ms, content, base: None };
                siblings.put(version, &seen);
            }
            Content::Deleted | Content::Dropped => siblings.delete(dot, written, &seen),
        }
        let mut context = seen;
        context.insert(dot);
        debug_assert!(
            siblings.context().descends(&context),
            "a writer has seen no more than is here"
        );
        (siblings, context)
    }

    /// Refuses a put that would make a clock too long: by its own pair, because its writer has not seen everything, or by
    /// pairs of its context that are not known here, which may be any number if a client made them up.
    fn check_clock(siblings: &Siblings, seen: &VersionVector, turn: &Turn) -> Result<(), Failure> {
        let (known, pairs_max) = (siblings.context(), turn.options.clock_pairs_refused);
        let unknown = seen.entries().iter().filter(|(actor, _)| known.get(*actor) == 0).count();
        let adds = unknown > 0 || !seen.descends(known);
        if adds && known.len() + unknown >= pairs_max {
            return Err(Failure::Overloaded { queue: Queue::ClockPairs, limit: pairs_max as u64 });
        }
        Ok(())
    }

    /// Whether this node may keep what it makes: as an owner, or as a fallback with room for it. Returns the owner to
    /// stand in for.
    fn may_keep(
        &mut self,
        admitted: &Admitted,
        bytes: usize,
        turn: &mut Turn,
    ) -> Result<Option<NodeId>, Outcome> {
        let own = turn.own();
        if admitted.owners.contains(&own) {
            return Ok(None);
        }
        let away: Vec<_> =
            admitted.owners.iter().copied().filter(|&owner| !turn.can_ask(owner)).collect();
        let mut missing: Vec<_> = away.iter().map(|&owner| (owner, turn.why_not(owner))).collect();
        if admitted.sloppy {
            match self.hint_room(&admitted.target, bytes, turn) {
                Ok(()) => return Ok(away.first().copied()),
                Err(Why::HintsFull(limit)) => {
                    let failure = Failure::Overloaded { queue: Queue::HintStore, limit };
                    return Err(Outcome::Failed(failure));
                }
                Err(why) => missing.push((own, why)),
            }
        }
        let counts = (admitted.needs_w(), 0);
        Err(unavailable(Intent::Write, admitted.w, counts, missing.into_iter()))
    }

    /// The object at hand could not be read.
    pub(super) fn not_made(write: &NewSibling, why: Why, turn: &mut Turn) {
        let (own, admitted) = (turn.own(), &write.admitted);
        let counts = (admitted.needs_w(), 0);
        let outcome = unavailable(Intent::Write, admitted.w, counts, std::iter::once((own, why)));
        turn.tasks.push_back(Task::SiblingMade(write.number, Err(outcome)));
    }
}

/// How many siblings stay beside a new version, unless they are too many or too large for another.
fn survivors(siblings: &Siblings, seen: &VersionVector, content: &Content) -> Result<u32, Failure> {
    let kept = || siblings.versions().iter().filter(|version| !seen.contains(version.dot));
    let survivors = kept().count();
    let kept_bytes: usize = kept().filter_map(Version::value).map(Bytes::len).sum();
    let is_too_large = match content {
        Content::Value(value) => (kept_bytes + value.len()) as u64 > SIBLINGS_BYTES_MAX,
        Content::Deleted | Content::Dropped => false,
    };
    let count = u32::try_from(survivors).unwrap_or(u32::MAX);
    if survivors >= SIBLINGS_MAX || is_too_large {
        Err(Failure::Conflict { siblings: count })
    } else {
        Ok(count)
    }
}

/// A version that replaces live ones continues the life of the oldest.
fn created_ms(siblings: &Siblings, seen: &VersionVector, wall_ms: u64) -> Option<u64> {
    let replaced = siblings
        .versions()
        .iter()
        .filter(|version| seen.contains(version.dot) && version.is_live(wall_ms));
    replaced.map(|version| version.created_ms).min()
}
