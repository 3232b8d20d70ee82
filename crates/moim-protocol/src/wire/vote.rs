//! Encodes votes on the cluster record, and the voting state that a member stores.

use bytes::{BufMut, Bytes};
use moim_core::NodeId;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::register::{Acceptor, Ballot};

use crate::message::{MembershipMessage, Vote};
use crate::status::MoveProgress;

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
        out.put_u64(self.disk);
        out.put_u64(self.version);
        put_ballot(&mut out, self.acceptor.promised);
        put_accepted(&mut out, self.acceptor.accepted.as_ref());
        let bytes = Bytes::from(out);
        debug_assert_eq!(
            Self::decode(bytes.clone()).as_ref(),
            Ok(self),
            "the votes do not round-trip"
        );
        bytes
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let (disk, version) = (reader.u64("disk")?, reader.u64("version")?);
        let promised = ballot(&mut reader)?;
        let accepted = accepted(&mut reader)?;
        Ok(Self { disk, version, acceptor: Acceptor { promised, accepted } })
    }
}

pub(super) fn put(out: &mut Vec<u8>, version: u64, ballot: Ballot, vote: &Vote) {
    out.put_u64(version);
    put_ballot(out, ballot);
    match vote {
        Vote::Prepare => out.put_u8(0),
        Vote::Promise(accepted) => {
            out.put_u8(1);
            put_accepted(out, accepted.as_ref());
        }
        Vote::Accept(record) => {
            out.put_u8(2);
            out.put_length_prefixed(record);
        }
        Vote::Accepted => out.put_u8(3),
        Vote::Refused(later) => {
            out.put_u8(4);
            put_ballot(out, *later);
        }
    }
}

pub(super) fn take(mut reader: Reader) -> Result<MembershipMessage, DecodeError> {
    let version = reader.u64("version")?;
    let attempt = ballot(&mut reader)?;
    let vote = match reader.u8("vote")? {
        0 => Vote::Prepare,
        1 => Vote::Promise(accepted(&mut reader)?),
        2 => Vote::Accept(reader.slice("record")?),
        3 => Vote::Accepted,
        4 => Vote::Refused(ballot(&mut reader)?),
        _ => return Err(DecodeError::Invalid("vote")),
    };
    Ok(MembershipMessage::Vote { version, ballot: attempt, vote: Box::new(vote) })
}

pub(super) fn put_progress(out: &mut Vec<u8>, progress: MoveProgress) {
    for number in [progress.left, progress.total, progress.bytes] {
        out.put_u64(number);
    }
    out.put_u8(u8::from(progress.is_disk_full) | u8::from(progress.is_refilling) << 1);
}

/// Reads a member's progress in a ring change.
pub(super) fn progress(reader: &mut Reader) -> Result<MoveProgress, DecodeError> {
    let (left, total) = (reader.u64("left")?, reader.u64("total")?);
    let (bytes, flags) = (reader.u64("bytes")?, reader.u8("flags")?);
    Ok(MoveProgress {
        left,
        total,
        bytes,
        is_disk_full: flags & 1 != 0,
        is_refilling: flags & 2 != 0,
    })
}

fn put_ballot(out: &mut Vec<u8>, ballot: Ballot) {
    out.put_u64(ballot.round);
    out.put_u64(ballot.node.0);
    out.put_u64(ballot.run);
}

fn ballot(reader: &mut Reader) -> Result<Ballot, DecodeError> {
    let (round, node) = (reader.u64("round")?, NodeId(reader.u64("node id")?));
    Ok(Ballot { round, node, run: reader.u64("run")? })
}

fn put_accepted(out: &mut Vec<u8>, accepted: Option<&(Ballot, Bytes)>) {
    out.put_u8(u8::from(accepted.is_some()));
    if let Some((ballot, record)) = accepted {
        put_ballot(out, *ballot);
        out.put_length_prefixed(record);
    }
}

fn accepted(reader: &mut Reader) -> Result<Option<(Ballot, Bytes)>, DecodeError> {
    let is_any = reader.u8("accepted")? != 0;
    is_any.then(|| Ok((ballot(reader)?, reader.slice("record")?))).transpose()
}
