//! Encodes votes on the cluster record, and the voting state that a member stores.

use bytes::Bytes;
use moim_core::codec::{DecodeError, Reader};
use moim_core::register::{Acceptor, Ballot};

use super::codec::{Field, Nonzero, Optional, Usual};
use super::layout::{enums, structs};
use crate::message::Vote;

type Accepted = Optional<Usual, Nonzero>;

enums! {
    Vote {
        0 => Prepare,
        1 => Promise(accepted: Accepted),
        2 => Accept(record),
        3 => Accepted,
        4 => Refused(later_ballot),
    }
}

structs! {
    Ballot { round, node, run };
    Acceptor<Bytes> { promised, accepted: Accepted };
    StoredVotes { disk, version, acceptor };
}

/// A member's promise and accepted record, and the disk with which it votes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredVotes {
    /// The id of the member's disk, which is 0 for its first one.
    pub disk: u64,
    /// The record version of the latest vote.
    pub version: u64,
    /// The promise and the accepted record.
    pub acceptor: Acceptor<Bytes>,
}

impl StoredVotes {
    /// Encodes the votes for the disk.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.put(&mut out);
        let bytes = Bytes::from(out);
        debug_assert_eq!(
            Self::decode(bytes.clone()).as_ref(),
            Ok(self),
            "the votes do not round-trip"
        );
        bytes
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        Self::take(&mut Reader::new(bytes), "votes")
    }
}
