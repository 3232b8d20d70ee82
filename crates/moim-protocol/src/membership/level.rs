//! The feature level of a cluster: which formats and messages its members may use.
//!
//! A node can do more than its cluster's level allows, so that it can run beside older nodes and be replaced by an older version
//! again. The level is part of the cluster record, and it never goes down.
//!
//! A record that an earlier release has stored can have a *retired* level, 1 to 5. A node treats it
//! as [`FeatureLevel::BASE`] from its start, and needs no vote for that. The members raise the
//! record when a majority is running.

use std::fmt;

use super::{PROTOCOL, PROTOCOL_MIN};

/// A feature level, which determines the formats and messages that a cluster's members may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureLevel(u8);

const _: () =
    assert!(FeatureLevel::LATEST.protocol() <= PROTOCOL, "the latest level needs a newer protocol");

impl FeatureLevel {
    /// The level of releases 1 and 2. Its records have formats of their own.
    pub(crate) const FIRST: Self = Self(1);

    /// The lowest level at which this version runs. It is the highest level of version 0.7.0.
    pub const BASE: Self = Self(6);

    /// The level of the formats and messages that version 0.7.0 does not know.
    pub const SEVEN: Self = Self(7);

    /// The highest level that this version supports.
    pub const LATEST: Self = Self::SEVEN;

    /// The level with this number, if this version can read a record that has it.
    pub fn new(number: u8) -> Option<Self> {
        (Self::FIRST.0..=Self::LATEST.0).contains(&number).then_some(Self(number))
    }

    /// Whether this level exists only in the records of earlier releases.
    pub fn is_retired(self) -> bool {
        self < Self::BASE
    }

    /// The level's number, as operators see it.
    pub fn get(self) -> u8 {
        self.0
    }

    /// The oldest peer protocol that a member may speak under a record of this level. Earlier versions would obey a retired
    /// level, so they must not meet the nodes that run above it.
    pub const fn protocol(self) -> u16 {
        if self.0 == Self::BASE.0 { PROTOCOL_MIN } else { 0x010b }
    }

    /// The highest level that both this version and a peer with this protocol support.
    pub fn of_protocol(protocol: u16) -> Self {
        let mut levels = (Self::BASE.0..=Self::LATEST.0).rev().map(Self);
        levels.find(|level| level.protocol() <= protocol).unwrap_or(Self::BASE)
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
