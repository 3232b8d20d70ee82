//! The ids of a stream's entries, and how a node generates them.

use std::fmt;
use std::ops::Range;

use crate::NodeId;

/// The sequence numbers of all lanes except the first owner's. They are below 2^53, so that
/// JavaScript and Lua can hold them as numbers.
const RESERVED: Range<u64> = 1 << 32..1 << 53;

/// The sequence numbers in one of those lanes.
const LANE_WIDTH: u64 = 1 << 20;

/// The id of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// A time in Unix milliseconds, unless a client chose the id.
    pub ms: u64,
    /// Orders the entries of one millisecond.
    pub sequence: u64,
}

impl StreamId {
    /// `0-0`, which no entry has.
    pub const MIN: Self = Self::new(0, 0);
    /// The highest id.
    pub const MAX: Self = Self::new(u64::MAX, u64::MAX);

    /// Returns the id `ms-sequence`.
    pub const fn new(ms: u64, sequence: u64) -> Self {
        Self { ms, sequence }
    }

    /// Returns the next higher id.
    pub fn next(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::of_number)
    }

    /// Returns the next lower id.
    pub fn previous(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::of_number)
    }

    /// Returns bytes that sort as the ids do.
    pub fn to_bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    /// Reverses [`Self::to_bytes`].
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self::of_number(u128::from_be_bytes(bytes))
    }

    fn number(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.sequence)
    }

    #[expect(clippy::cast_possible_truncation, reason = "the number is split into its halves")]
    fn of_number(number: u128) -> Self {
        Self::new((number >> 64) as u64, number as u64)
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.ms, self.sequence)
    }
}

/// The sequence numbers with which a node generates ids.
///
/// A key's first owner counts from 0 in each millisecond, as Redis does. Any other node that serves
/// the key counts from a high number of its own, so the two sides of a split generate different ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdLane {
    first: u64,
}

impl IdLane {
    /// The lane of the key's first owner.
    pub const FIRST_OWNER: Self = Self { first: 0 };

    /// Returns the lane of a node that is not the key's first owner. Node ids are random, and there
    /// are more than eight billion lanes.
    pub fn of_substitute(node: NodeId) -> Self {
        let lanes = (RESERVED.end - RESERVED.start) / LANE_WIDTH;
        Self { first: RESERVED.start + node.0 % lanes * LANE_WIDTH }
    }

    /// Returns the lowest id of this lane that is above `last` and not before `now_ms`.
    pub fn next_id(self, last: StreamId, now_ms: u64) -> Option<StreamId> {
        let lowest = last.next()?.max(StreamId::new(now_ms, 0));
        let is_own = match self {
            Self::FIRST_OWNER => !RESERVED.contains(&lowest.sequence),
            Self { first } => lowest.sequence < first + LANE_WIDTH,
        };
        Some(match lowest.ms.checked_add(1) {
            _ if is_own => StreamId::new(lowest.ms, lowest.sequence.max(self.first)),
            Some(ms) => StreamId::new(ms, self.first),
            // A client has moved the stream to the last millisecond, so the lane has no id left.
            None => lowest,
        })
    }
}
