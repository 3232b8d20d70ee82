//! The part of a partition's state that an owner keeps on disk: its promise, and its last vote.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::codec::{DecodeError, Reader};
use moim_core::merkle::Place;
use moim_protocol::consensus::Ballot;
use moim_protocol::keyspace::{self, META_FENCE_LOST, META_FENCE_PROMISE, META_FENCE_VOTE};
use moim_protocol::message::fence::{Entry, RoundId};
use moim_protocol::wire::{consensus, fence};
use moim_state::turn::Turn;
use moim_storage::{Family, Write};

use super::Fence;
use super::acceptor::Vote;
use super::ownership::Ownership;
use super::partition::FencedPartition;

/// An upper bound of the encoded size of a round.
const ROUND_BYTES: usize = 48;

enum Stored {
    Promise(Ballot),
    Vote(RoundId, Option<Arc<Entry>>),
}

impl Fence {
    /// Restores the partitions from the meta keys in [`keyspace::META_FENCES`].
    pub fn restore(&mut self, stored: Vec<(Bytes, Bytes)>, turn: &mut Turn) {
        for (key, value) in stored {
            if let (META_FENCE_LOST, Ok(version)) = (&key[..], value[..].try_into()) {
                let lost_before = &mut self.shared.ownership.lost_before;
                *lost_before = u64::from_be_bytes(version).max(*lost_before);
                continue;
            }
            let decoded = decode(&key, Bytes::copy_from_slice(&value));
            turn.stats.undecodable += u64::from(decoded.is_err());
            let restored = decoded.ok().and_then(|(place, stored)| {
                self.with_partition(place, turn, |partition, cx| match stored {
                    Stored::Promise(ballot) => partition.promised = partition.promised.max(ballot),
                    Stored::Vote(round, entry) => {
                        let vote = entry.map(|it| Vote::new(it, cx.turn.own(), None, cx.turn));
                        partition.replace_vote(round, vote, cx);
                    }
                })
            });
            // A crash can come between a record and the removal of the partitions that it takes away.
            if restored.is_none() {
                turn.store.write(Write::Delete { family: Family::Meta, key });
            }
        }
    }
}

impl Ownership {
    /// Records that this node has lost the votes that it gave before this version of the record.
    pub(super) fn lose_votes_before(&mut self, version: u64, turn: &mut Turn) {
        if std::mem::replace(&mut self.lost_before, version) != version {
            let (key, value) = (META_FENCE_LOST.into(), version.to_be_bytes().to_vec().into());
            turn.store.write(Write::Put { family: Family::Meta, key, value });
        }
    }
}

fn decode(key: &Bytes, value: Bytes) -> Result<(Place, Stored), DecodeError> {
    let name = key.slice(META_FENCE_VOTE.len().min(key.len())..);
    let (place, mut reader) = (consensus::place(&mut Reader::new(name))?, Reader::new(value));
    let stored = if key.starts_with(META_FENCE_VOTE) {
        Stored::Vote(fence::round(&mut reader)?, fence::entry(&mut reader)?)
    } else {
        Stored::Promise(consensus::ballot(&mut reader)?)
    };
    reader.finish()?;
    Ok((place, stored))
}

impl FencedPartition {
    pub(super) fn store_promise(&mut self, turn: &mut Turn) {
        let mut value = Vec::with_capacity(ROUND_BYTES);
        consensus::put_ballot(&mut value, self.promised);
        self.store(META_FENCE_PROMISE, value, turn);
    }

    /// Stores the last vote, which is also a promise for its ballot.
    pub(super) fn store_vote(&mut self, turn: &mut Turn) {
        let entry = self.vote.as_ref().map(|vote| &*vote.entry);
        let mut value = Vec::with_capacity(ROUND_BYTES + entry.map_or(0, Entry::bytes_at_most));
        fence::put_round(&mut value, self.voted);
        fence::put_entry(&mut value, entry);
        self.store(META_FENCE_VOTE, value, turn);
    }

    fn store(&mut self, kind: &[u8], value: Vec<u8>, turn: &mut Turn) {
        let key = keyspace::fence_key(kind, self.place);
        self.batch =
            turn.store.write(Write::Put { family: Family::Meta, key, value: value.into() });
    }

    pub(super) fn delete_hard_state(&self, turn: &mut Turn) {
        for kind in [META_FENCE_PROMISE, META_FENCE_VOTE] {
            let key = keyspace::fence_key(kind, self.place);
            turn.store.write(Write::Delete { family: Family::Meta, key });
        }
    }
}
