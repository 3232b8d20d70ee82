//! The facts about a request from which its route follows.

use moim_core::quorum::Level;

use super::{Reason, Replication, Voting};
use crate::program::Size;
use crate::voting::needs_other_regions;

/// The inputs of [`choose`](super::choose). A caller leaves a fact that it does not know as
/// [`Facts::new`] sets it.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent of each other")]
pub struct Facts {
    /// The namespace's copies and default levels.
    pub replication: Replication,
    /// The voters, if the node has chosen them already.
    pub voting: Option<Voting>,
    /// Whether the namespace is consistent.
    pub is_consistent: bool,
    /// The read level, if the client has set one.
    pub r: Option<Level>,
    /// The write level, if the client has set one.
    pub w: Option<Level>,
    /// How the request uses its keys.
    pub kind: Kind,
    /// Where its keys are.
    pub spread: Spread,
    /// The most keys and bytes of one of its programs.
    pub largest: Size,
    /// The size of all its programs.
    pub total: Size,
    /// Whether it is one program that gets a step of its own, with several parts for each group.
    pub is_bulk: bool,
    /// Whether it completes a large `RENAME` or `COPY`.
    pub has_staged_copy: bool,
    /// The command, while the router has not yet made a program of it.
    pub command: Option<Command>,
    /// Whether the cluster has one server.
    pub is_one_server: bool,
    /// Whether an owner of its keys should not get a part now.
    pub has_unfit_owner: bool,
    /// The latest refusal.
    pub refusal: Option<Refusal>,
}

/// How a request uses its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It reads or overwrites one key without a program.
    Plain,
    /// Its programs only read.
    Read,
    /// Its programs only read, but register a blocked client with the keys.
    BlockingRead,
    /// Its programs may write.
    Update,
}

/// Where the keys of a request are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    /// In one slot.
    Slot,
    /// In several slots of a namespace that has only one group.
    OnlyGroup,
    /// In several slots of one group among several.
    Group,
    /// In several groups.
    Groups,
    /// In several slots, whose groups the router does not know.
    Unknown,
}

/// The facts that decide whether the router divides a command.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// Whether it treats its keys independently, as `MGET`, `MSET` and `DEL` do.
    pub is_per_key: bool,
    /// Whether it replaces values without reading them.
    pub overwrites: bool,
    /// The namespace's `key_by_key`.
    pub prefers_key_by_key: bool,
    /// The namespace's `n`.
    pub n: u8,
}

/// Why an earlier route has failed. Each refusal also rules out the routes of those above it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// One step of a group could not run the request.
    Group(Reason),
    /// Some keys of a large read keep changing, so it should lock only those.
    HotKeys,
    /// A wide step without locks could not run it.
    NeedsLocks(Reason),
    /// A group has no majority, and the request may go on without one.
    NoMajority,
}

impl Facts {
    /// A small request in one slot of a healthy available namespace, at the default levels.
    #[inline]
    pub fn new(replication: Replication, kind: Kind) -> Self {
        Self {
            replication,
            voting: None,
            is_consistent: false,
            r: None,
            w: None,
            kind,
            spread: Spread::Slot,
            largest: Size::default(),
            total: Size::default(),
            is_bulk: false,
            has_staged_copy: false,
            command: None,
            is_one_server: false,
            has_unfit_owner: false,
            refusal: None,
        }
    }

    /// The same facts after a refusal.
    #[inline]
    #[must_use]
    pub fn after(self, refusal: Refusal) -> Self {
        Self { refusal: Some(refusal), ..self }
    }

    #[inline]
    pub(super) fn is_read(&self) -> bool {
        matches!(self.kind, Kind::Read | Kind::BlockingRead)
    }

    #[inline]
    fn read_level(&self) -> Level {
        self.r.unwrap_or(self.replication.r)
    }

    #[inline]
    fn write_level(&self) -> Level {
        self.w.unwrap_or(self.replication.w)
    }

    /// The owners that vote on the request's steps.
    #[inline]
    pub fn voting(&self) -> Voting {
        let has_local_level =
            || self.write_level().is_local() || (self.is_read() && self.read_level().is_local());
        self.voting.unwrap_or_else(|| self.replication.voting(has_local_level()))
    }

    #[inline]
    pub(super) fn has_fenced_steps(&self) -> bool {
        !self.is_consistent && self.voting() != Voting::Merging
    }

    /// Whether the request runs in regional groups, but waits for other regions too. Separate requests
    /// then cross the long link at once, whereas steps in a row would cross it several times.
    pub fn waits_for_other_regions(&self) -> bool {
        let is_remote = |level| needs_other_regions(level, self.replication.region_copies);
        self.voting() == Voting::Regional
            && (is_remote(self.read_level()) || (!self.is_read() && is_remote(self.write_level())))
    }

    /// Whether one step of a group suits a request across slots. A weak read needs no leader.
    pub(super) fn fits_group_step(&self) -> bool {
        let r = self.read_level();
        let is_weak_read = self.is_read() && self.replication.is_weak(r);
        matches!(self.spread, Spread::OnlyGroup | Spread::Group)
            && self.has_fenced_steps()
            && self.largest.fits_group()
            && !is_weak_read
            && !self.has_staged_copy
    }

    /// A majority commits a part, and only the reads of the same voters wait for it.
    pub(super) fn levels_allow_parts(&self) -> bool {
        let replication = self.replication;
        let waits = |r: Level| {
            replication.voting(r.is_local() || self.write_level().is_local()) == self.voting()
        };
        self.has_fenced_steps()
            && !replication.exceeds_majority(self.write_level())
            && waits(self.read_level())
            && waits(replication.r)
    }
}
