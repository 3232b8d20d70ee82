//! The feature level of a cluster: which formats and messages its members may use.
//!
//! A node can do more than its cluster's level allows, so that it can run beside older nodes and be replaced by an older version
//! again. The level is part of the cluster record, and it never goes down.

use std::fmt;

use super::{PROTOCOL, PROTOCOL_MIN};

/// A feature level, which determines the formats and messages that a cluster's members may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureLevel(u8);

/// The oldest peer protocol that supports each level, starting with the first.
const PROTOCOLS: [u16; 3] = [PROTOCOL_MIN, 0x0106, 0x0107];

const _: () =
    assert!(FeatureLevel::LATEST.protocol() <= PROTOCOL, "the latest level needs a newer protocol");

impl FeatureLevel {
    /// Release 2 can read every byte on disk and on the wire.
    pub const BASE: Self = Self(1);

    /// Adds steps, collections, users, and namespaces with one slot.
    pub const LEVEL_2: Self = Self(2);

    /// Adds the formats and messages that release 3 cannot read.
    pub const LEVEL_3: Self = Self(3);

    /// The highest level that this version supports.
    pub const LATEST: Self = Self::LEVEL_3;

    /// The level with this number, if this version supports it.
    pub fn new(number: u8) -> Option<Self> {
        (Self::BASE.0..=Self::LATEST.0).contains(&number).then_some(Self(number))
    }

    /// The level's number, as operators see it.
    pub fn get(self) -> u8 {
        self.0
    }

    /// The oldest peer protocol that a member may speak at this level.
    pub const fn protocol(self) -> u16 {
        PROTOCOLS[self.0 as usize - 1]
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
