//! Creates new versions in `siblings` namespaces. This happens on a replica, because the next dot
//! depends on the stored object (INV-3). The coordinator then sends the whole object to the other
//! owners, which join it.
//!
//! A fallback creates versions too, from the copy that it holds for the owners. Its dots belong to
//! an epoch that the owners have not seen, so its versions replace none of theirs by accident.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::VersionVector;
use moim_core::object::{
    Content, Context, Header, OBJECT_BYTES_MAX, Object, SIBLINGS_MAX, Siblings, Version,
};
use moim_protocol::api::{Failure, Intent, NotReady, Outcome, Queue, ReplicaError};
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::stored::StoredObject;
use moim_state::admitted::{AdmittedRequest, NewVersion, unavailable};
use moim_state::node_state::{CreatedSibling, NewSibling, NodeState, Task};

use super::Replica;

/// The maximum total size of the sibling values of one key. A put that would exceed it is rejected,
/// like one that would create too many siblings. It leaves room below the object limit for one more
/// value of the largest size and a mebibyte of metadata, so that replicas can still join a
/// concurrent write.
const SIBLINGS_BYTES_MAX: u64 = OBJECT_BYTES_MAX as u64 - PAIR_BYTES_MAX - (1 << 20);

/// An object with a new version that has not been stored yet.
struct SiblingDraft {
    number: u64,
    admitted: AdmittedRequest,
    stored: StoredObject,
    context: VersionVector,
    /// The owner that this node stands in for.
    away: Option<NodeId>,
}

impl Replica {
    /// Creates a version, stores it, and tells the coordinator.
    pub(super) fn make_sibling(
        &mut self,
        write: NewSibling,
        held: Option<StoredObject>,
        state: &mut NodeState,
    ) {
        let number = write.number;
        match self.draft_sibling(write, held.map(|held| held.header), 0, state) {
            Ok(draft) => self.keep_sibling(draft, state),
            Err(outcome) => state.tasks.push_back(Task::SiblingMade(number, Err(outcome))),
        }
    }

    /// Creates the versions of one step, each from its key's header, and stores them in one batch.
    /// If any of them fails, none is stored.
    pub(super) fn make_siblings(
        &mut self,
        writes: Vec<(NewSibling, Option<Header>)>,
        state: &mut NodeState,
    ) {
        let numbers: Vec<u64> = writes.iter().map(|(write, _)| write.number).collect();
        let mut bytes = 0;
        let drafts = writes.into_iter().map(|(write, held)| {
            let draft = self.draft_sibling(write, held, bytes, state)?;
            bytes += draft.stored.encoded.len();
            Ok(draft)
        });
        match drafts.collect::<Result<Vec<_>, Outcome>>() {
            Ok(drafts) => drafts.into_iter().for_each(|draft| self.keep_sibling(draft, state)),
            Err(outcome) => {
                let refuse = |number| Task::SiblingMade(number, Err(outcome.clone()));
                state.tasks.extend(numbers.into_iter().map(refuse));
            }
        }
    }

    fn keep_sibling(&mut self, draft: SiblingDraft, state: &mut NodeState) {
        let SiblingDraft { number, admitted, stored, context, away } = draft;
        let batch = self.keep(admitted.target.clone(), stored.clone(), away, state);
        let made = CreatedSibling { admitted, stored, context: Context::Siblings(context), batch };
        state.tasks.push_back(Task::SiblingMade(number, Ok(Box::new(made))));
    }

    /// Creates a version and checks that there is room for it, in addition to `other_bytes` of the
    /// same step.
    fn draft_sibling(
        &mut self,
        write: NewSibling,
        held: Option<Header>,
        other_bytes: usize,
        state: &mut NodeState,
    ) -> Result<SiblingDraft, Outcome> {
        let NewSibling { number, admitted, new, seen } = write;
        if state.placement.is_switching(admitted.target.namespace) {
            return Err(Outcome::Failed(Failure::NotReady(NotReady::Switching)));
        }
        let siblings = match held {
            None => Siblings::new(),
            Some(Object::Siblings(siblings)) => siblings,
            Some(Object::Lww(_) | Object::Collection(_)) => {
                return Err(Outcome::Failed(Failure::BadContext));
            }
        };
        let survivors = survivors(&siblings, &seen, &new.content).map_err(Outcome::Failed)?;
        Self::check_clock(&siblings, &seen, state).map_err(Outcome::Failed)?;
        let (siblings, mut context) = Self::with_version(&admitted, siblings, new, seen, state);
        let Some(mut stored) = StoredObject::readable(&Object::Siblings(siblings)) else {
            return Err(Outcome::Failed(Failure::Conflict { siblings: survivors }));
        };
        Self::prune(&admitted.target, &mut stored, state);
        // A pruned pair covers no remaining version. If the client got it, the client would only
        // send it back.
        if let Object::Siblings(kept) = &stored.header {
            context.retain(|actor| kept.context().get(actor) > 0);
        }
        let away = self.may_keep(&admitted, other_bytes + stored.encoded.len(), state)?;
        Ok(SiblingDraft { number, admitted, stored, context, away })
    }

    /// Adds a new version that replaces the versions its writer has seen. Returns the siblings and
    /// the new version's context.
    fn with_version(
        admitted: &AdmittedRequest,
        mut siblings: Siblings,
        new: NewVersion,
        seen: VersionVector,
        state: &mut NodeState,
    ) -> (Siblings, VersionVector) {
        state.clock.observe(siblings.written());
        let written = state.stamp();
        let forgotten = state.epochs.last_forgotten(&admitted.target.data_key);
        let node = state.own();
        let dot = siblings.next_dot(node, forgotten, &seen, || state.epochs.begin());
        debug_assert_eq!(dot.actor.epoch.run, state.run, "the dot continues an earlier run");
        match new.content {
            Content::Value(_) => {
                let created_ms = created_ms(&siblings, &seen, state.now.wall_ms)
                    .unwrap_or_else(|| written.millis());
                let NewVersion { content, expires_ms, base, .. } = new;
                assert!(base.is_none(), "a sibling cannot be a revision");
                let version = Version {
                    written,
                    dot,
                    created_ms,
                    expires_ms,
                    content,
                    base: None,
                    item: moim_core::object::ItemMeta::NONE,
                };
                siblings.put(version, &seen);
            }
            Content::Deleted | Content::Dropped => siblings.delete(dot, written, &seen),
        }
        let mut context = seen;
        context.insert(dot);
        debug_assert!(
            siblings.context().descends(&context),
            "the object does not cover the writer's context"
        );
        (siblings, context)
    }

    /// Rejects a put that would make the vector clock too long. A put adds its own pair if its
    /// writer has not seen all versions. It also adds every unknown pair in its context, and a
    /// client can invent any number of those.
    fn check_clock(
        siblings: &Siblings,
        seen: &VersionVector,
        state: &NodeState,
    ) -> Result<(), Failure> {
        let (known, pairs_max) = (siblings.context(), state.options.clock_pairs_refused);
        let unknown = seen.entries().iter().filter(|(actor, _)| known.get(*actor) == 0).count();
        let adds = unknown > 0 || !seen.descends(known);
        if adds && known.len() + unknown >= pairs_max {
            return Err(Failure::Overloaded { queue: Queue::ClockPairs, limit: pairs_max as u64 });
        }
        Ok(())
    }

    /// Checks that this node may store the new version, either as an owner or as a fallback with
    /// room for a hint. Returns the owner to stand in for.
    fn may_keep(
        &mut self,
        admitted: &AdmittedRequest,
        bytes: usize,
        state: &mut NodeState,
    ) -> Result<Option<NodeId>, Outcome> {
        let own = state.own();
        if admitted.owners.contains(&own) {
            return Ok(None);
        }
        let away: Vec<_> =
            admitted.owners.iter().copied().filter(|&owner| !state.can_ask(owner)).collect();
        let mut missing: Vec<_> = away.iter().map(|&owner| (owner, state.why_not(owner))).collect();
        if admitted.sloppy {
            match self.hint_room(&admitted.target, bytes, state) {
                Ok(()) => return Ok(away.first().copied()),
                Err(ReplicaError::HintsFull(limit)) => {
                    let failure = Failure::Overloaded { queue: Queue::HintStore, limit };
                    return Err(Outcome::Failed(failure));
                }
                Err(why) => missing.push((own, why)),
            }
        }
        let counts = (admitted.needs_w(), 0);
        Err(unavailable(Intent::Write, admitted.w, counts, missing.into_iter()))
    }

    /// Tells the coordinator that the version could not be created.
    pub(super) fn not_made(write: &NewSibling, why: ReplicaError, state: &mut NodeState) {
        let (own, admitted) = (state.own(), &write.admitted);
        let counts = (admitted.needs_w(), 0);
        let outcome = unavailable(Intent::Write, admitted.w, counts, std::iter::once((own, why)));
        state.tasks.push_back(Task::SiblingMade(write.number, Err(outcome)));
    }
}

/// The number of siblings that remain next to a new version. Fails if they are too many or too
/// large.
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

/// The creation time of a new version: that of the oldest live version that it replaces.
fn created_ms(siblings: &Siblings, seen: &VersionVector, wall_ms: u64) -> Option<u64> {
    let replaced = siblings
        .versions()
        .iter()
        .filter(|version| seen.contains(version.dot) && version.is_live(wall_ms));
    replaced.map(|version| version.created_ms).min()
}
