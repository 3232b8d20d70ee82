//! A request that was let in, and what it is to write.

use std::num::NonZeroU64;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::{Content, Stamp};
use moim_core::quorum::Level;
use smallvec::SmallVec;

use crate::api::{Failure, Intent, Outcome, Why};
use crate::namespace::Conflict;
use crate::owners::{Centres, OwnerSets, Owners, Voters};
use crate::stored::Stored;
use crate::target::Target;

/// A request that was let in: its place, policy, levels and deadline.
#[derive(Clone, Debug)]
pub(crate) struct Admitted {
    pub(crate) target: Target,
    /// The version of the cluster record by which it has these owners.
    pub(crate) record: u64,
    pub(crate) owners: Owners,
    /// Which of them are in force, and which will be.
    pub(crate) sets: OwnerSets,
    /// Which of them are in which data centre, if that counts.
    pub(crate) centres: Centres,
    pub(crate) conflict: Conflict,
    /// Whether others may stand in for owners.
    pub(crate) sloppy: bool,
    pub(crate) r: Level,
    pub(crate) w: Level,
    /// The namespace's own levels for reads and writes.
    pub(crate) usual: (Level, Level),
    /// What key and value may have together, in bytes: the most that a node allows through which the request came.
    pub(crate) pair_bytes_max: u64,
    pub(crate) deadline_mono_ms: u64,
    pub(crate) started_mono_ms: u64,
    /// When it began in hybrid time: whatever it sends was stamped or read later (see `stability`).
    pub(crate) begun: Hlc,
    /// Whether its reads count as a use of the key.
    pub(crate) is_use: bool,
    /// Set for a write that replicas must store together with the other writes of its step.
    pub(crate) group: Option<GroupId>,
    /// Whether a peer that does not answer in time has missed a deadline. Of the keys that a step reads or writes together only
    /// the first counts. Otherwise one request with a short timeout would get healthy peers skipped.
    pub(crate) counts_misses: bool,
}

/// Names the writes of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupId(pub(crate) NonZeroU64);

impl Admitted {
    /// How many of all owners must answer a read.
    pub(crate) fn needs_r(&self) -> u8 {
        self.needs(self.r)
    }

    /// How many of all owners must have taken a write, for it to be certain that the level is reached.
    pub(crate) fn needs_w(&self) -> u8 {
        self.needs(self.w)
    }

    fn needs(&self, level: Level) -> u8 {
        if self.sets.is_moving() || !self.centres.is_empty() {
            return self.needs_of_groups(level);
        }
        level.resolve(self.sets.in_force)
    }

    /// The same while owners come and go, or are counted by data centre.
    #[inline(never)]
    fn needs_of_groups(&self, level: Level) -> u8 {
        let threshold = |voters: &Voters| voters.threshold(|copies| level.resolve(copies));
        self.sets.voters_for(level, &self.centres).iter().map(threshold).sum()
    }

    /// Whether reads and writes at the namespace's own levels meet among so many copies.
    pub(crate) fn is_strong(&self, copies: u8) -> bool {
        let (r, w) = self.usual;
        r.resolve(copies).saturating_add(w.resolve(copies)) > copies
    }

    /// Whether there are owners in this data centre, where that counts. Elsewhere local levels mean the plain ones.
    pub(crate) fn has_near_owners(&self) -> bool {
        self.centres.first().is_some_and(|&own| own != 0)
    }

    /// Owners whom a read asks: all, or those of this data centre.
    pub(crate) fn read_owners(&self) -> impl Iterator<Item = NodeId> {
        let are_all = self.centres.is_empty();
        let groups =
            if are_all { SmallVec::new() } else { self.sets.voters_for(self.r, &self.centres) };
        let is_reader = move |at: usize| are_all || groups.iter().any(|voters| voters.has(at));
        self.owners
            .iter()
            .enumerate()
            .filter(move |(at, _)| is_reader(*at))
            .map(|(_, &owner)| owner)
    }

    /// Groups of owners that a read has to hear from, and how many of each.
    pub(crate) fn readers(&self) -> impl Iterator<Item = (Voters, u8)> {
        let groups = self.sets.voters_for(self.r, &self.centres).into_iter();
        groups.map(|voters| (voters, voters.threshold(|copies| self.r.resolve(copies))))
    }

    /// How many owners in force are asked what they hold, and how many of them have to answer.
    pub(crate) fn readers_in_force(&self) -> (u8, u8) {
        let groups = self.sets.voters_for(self.r, &self.centres);
        let counts = groups.iter().map(|voters| voters.count());
        counts.fold((0, 0), |(all, needed), count| (all + count, needed + self.r.resolve(count)))
    }

    /// How long its client has waited.
    pub(crate) fn waited_ms(&self, mono_ms: u64) -> u32 {
        let waited_ms = mono_ms.saturating_sub(self.started_mono_ms);
        u32::try_from(waited_ms).unwrap_or(u32::MAX)
    }
}

/// What a new version holds.
#[derive(Debug)]
pub(crate) struct NewVersion<V = Bytes> {
    pub(crate) content: Content<V>,
    /// Unix milliseconds, 0 for never.
    pub(crate) expires_ms: u64,
    /// What it goes back to, if it is a revision.
    pub(crate) base: Option<Stamp>,
    /// For a deletion that found nothing, the time of the last write that changed the key.
    pub(crate) unchanged_since: Option<Hlc>,
}

impl NewVersion {
    pub(crate) fn deletion() -> Self {
        Self { content: Content::Deleted, expires_ms: 0, base: None, unchanged_since: None }
    }

    pub(crate) fn value(value: Bytes, expires_ms: u64) -> Self {
        Self { content: Content::Value(value), expires_ms, base: None, unchanged_since: None }
    }
}

/// What a coordinator writes to this node's own copy.
#[derive(Debug)]
pub(crate) struct OwnWrite {
    pub(crate) target: Target,
    pub(crate) stored: Stored,
    /// Whether it was let in as a change: then the disk kept up, and no other node is to take it because it does so no more. The next
    /// update of the key goes on from what this node has.
    pub(crate) is_admitted: bool,
}

/// The failure of an operation that heard from too few.
pub(crate) fn unavailable(
    intent: Intent,
    level: Level,
    (needed, got): (u8, u8),
    missing: impl Iterator<Item = (NodeId, Why)>,
) -> Outcome {
    Outcome::Failed(Failure::Unavailable { intent, level, needed, got, missing: missing.collect() })
}
