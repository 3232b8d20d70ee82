//! The part of a group's state that an owner keeps on disk: its promise, and its last vote.
//!
//! The promise is followed by the ballot that the group has last served under, and by its scope. A
//! promise of version 0.4.0 has neither, and its steps latched no keys.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::codec::{DecodeError, Reader};
use moim_protocol::consensus::Ballot;
use moim_protocol::keyspace::{self, META_FENCE_LOST, META_FENCE_PROMISE, META_FENCE_VOTE};
use moim_protocol::membership::FeatureLevel;
use moim_protocol::message::fence::{Entry, GroupRef, RoundId};
use moim_protocol::scope::{GroupId, Scope};
use moim_protocol::stored_vote::{self, Values};
use moim_protocol::wire::consensus;
use moim_state::node_state::{NOTHING, NodeState};
use moim_storage::{Family, Write};

use super::acceptor::Vote;
use super::group::FencedGroup;
use super::ownership::Ownership;
use super::{Context, Fence};

/// An upper bound of the encoded size of a round.
const ROUND_BYTES: usize = 48;

enum Stored {
    Promise(Ballot, Option<Ballot>),
    Vote(RoundId, Option<Arc<Entry>>, Values),
}

impl Fence {
    /// Restores the groups from the meta keys in [`keyspace::META_FENCES`], which must be in order.
    pub fn restore(&mut self, stored: Vec<(Bytes, Bytes)>, state: &mut NodeState) {
        for (key, value) in stored {
            if let (META_FENCE_LOST, Ok(version)) = (&key[..], value[..].try_into()) {
                let lost_before = &mut self.shared.ownership.lost_before;
                *lost_before = u64::from_be_bytes(version).max(*lost_before);
                continue;
            }
            let decoded = decode(&key, Bytes::copy_from_slice(&value));
            state.stats.undecodable += u64::from(decoded.is_err());
            let restored = decoded.ok().and_then(|(group, stored)| {
                let id = group.id;
                self.open_group(group, state);
                self.with_group(id, state, |group, cx| group.restore(stored, cx))
            });
            // A crash can come between a record and the removal of the groups that it takes away.
            if restored.is_none() {
                state.store.write(Write::Delete { family: Family::Meta, key });
            }
        }
    }
}

impl Ownership {
    /// Records that this node has lost the votes that it gave before this version of the record.
    pub(super) fn lose_votes_before(&mut self, version: u64, state: &mut NodeState) {
        if std::mem::replace(&mut self.lost_before, version) != version {
            self.settled_on.clear();
            let (key, value) = (META_FENCE_LOST.into(), version.to_be_bytes().to_vec().into());
            state.store.write(Write::Put { family: Family::Meta, key, value });
        }
    }
}

fn decode(key: &Bytes, value: Bytes) -> Result<(GroupRef, Stored), DecodeError> {
    let mut name = Reader::new(key.slice(META_FENCE_VOTE.len().min(key.len())..));
    let mut group = GroupRef::from(GroupId::of_one(consensus::place(&mut name)?));
    if name.remaining() > 0 {
        group.id.scope = name.u64("scope")?;
        group.id.is_regional = name.remaining() > 0;
    }
    if key.starts_with(META_FENCE_VOTE) {
        let (round, entry, values) = stored_vote::decode(value)?;
        return Ok((group, Stored::Vote(round, entry, values)));
    }
    let mut reader = Reader::new(value);
    let (promised, mut served) = (consensus::ballot(&mut reader)?, None);
    if reader.remaining() > 0 {
        served = Some(consensus::ballot(&mut reader)?);
        group.scope = Some(Scope::take(&mut reader)?);
    }
    reader.finish()?;
    Ok((group, Stored::Promise(promised, served)))
}

impl FencedGroup {
    fn restore(&mut self, stored: Stored, cx: &mut Context<'_>) {
        match stored {
            Stored::Promise(promised, served) => {
                self.promised = self.promised.max(promised);
                if let Some(served) = served {
                    (self.served, self.scope_batch) = (served, Some(NOTHING));
                    self.promised = self.promised.max(served);
                    self.hold_after_restart(cx);
                }
            }
            // The vote still counts as a promise. A takeover waits for the other owners, as after a lost disk.
            Stored::Vote(round, _, Values::Lost) => {
                cx.state.stats.undecodable += 1;
                cx.shared.ownership.lose_votes_before(cx.state.placement.version() + 1, cx.state);
                self.promised = self.promised.max(round.ballot);
                self.store_promise(cx.state);
                cx.state
                    .store
                    .write(Write::Delete { family: Family::Meta, key: self.key(META_FENCE_VOTE) });
            }
            Stored::Vote(round, entry, values) => {
                let has_latches = self.scope_batch.is_some();
                let vote = entry.map(|entry| Vote {
                    may_be_acknowledged: has_latches,
                    ..Vote::new(entry, cx.state.own(), RoundId { number: 0, ..round }, cx)
                });
                self.replace_vote(round, vote, cx);
                if has_latches {
                    self.latch_vote(cx.state);
                } else {
                    self.served = round.ballot;
                }
                // The store does not know the loans of an earlier run.
                if values == Values::Borrowed {
                    self.store_vote(cx.state);
                }
            }
        }
    }

    pub(super) fn store_promise(&mut self, state: &mut NodeState) {
        let mut value = Vec::with_capacity(2 * ROUND_BYTES);
        consensus::put_ballot(&mut value, self.promised);
        consensus::put_ballot(&mut value, self.served);
        self.scope.put(&mut value);
        let (key, value) = (self.key(META_FENCE_PROMISE), value.into());
        self.batch = state.store.write(Write::Put { family: Family::Meta, key, value });
        self.scope_batch = Some(self.batch);
    }

    /// Stores the last vote, which is also a promise for its ballot.
    pub(super) fn store_vote(&mut self, state: &mut NodeState) {
        if self.scope_batch.is_none() {
            self.store_promise(state);
        }
        let mut vote = (self.voted, self.vote.as_ref().map(|vote| &vote.entry));
        if !self.decides_alone(state) {
            self.blank_vote = None;
        } else if self.blank_vote.replace(self.voted.ballot) == Some(self.voted.ballot) {
            return;
        } else {
            vote.1 = None;
        }
        let locate = |key: &[u8]| Some(state.placement.locate(self.id.namespace, key)?.data_key);
        let has_splices = state.feature_level() >= FeatureLevel::SEVEN;
        let bytes_min =
            if has_splices { state.options.cached_value_large_bytes } else { usize::MAX };
        let limits = (state.now.wall_ms, bytes_min);
        self.batch = state.store.write_vote(self.key(META_FENCE_VOTE), vote, limits, locate);
    }

    fn key(&self, kind: &[u8]) -> Bytes {
        keyspace::fence_key(kind, (self.id.place(), self.id.scope), self.id.is_regional)
    }

    pub(super) fn delete_hard_state(&self, state: &mut NodeState) {
        for kind in [META_FENCE_PROMISE, META_FENCE_VOTE] {
            state.store.write(Write::Delete { family: Family::Meta, key: self.key(kind) });
        }
    }
}
