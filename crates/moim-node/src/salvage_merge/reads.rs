//! Reads chunks of records from the disks of the owners, including this node's own.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_protocol::api::{Effect, ListedPage, ReadId};
use moim_protocol::keyspace;
use moim_protocol::message::{MembershipMessage, Message, OpId};
use moim_protocol::recovery::{GroupCopy, RawChunk, RawRead, RawRecords, RecoveryMessage};
use moim_state::node_state::NodeState;

use super::ANSWER_MS;

/// A read that has no answer after this many milliseconds is sent again.
const REPEAT_MS: u64 = 500;

/// A chunk is assumed to have this many bytes for each record.
const RECORD_BYTES: u64 = 256;

/// Returns the key at which the chunk after this one starts.
pub(super) fn next_key(chunk: &ListedPage) -> Option<Bytes> {
    chunk.entries.last().filter(|_| chunk.more).map(|(key, _)| keyspace::after(key))
}

/// Reads that run in parallel.
#[derive(Debug)]
pub(super) struct Round {
    reads: Vec<Read>,
    began_mono_ms: u64,
    repeat_mono_ms: u64,
}

#[derive(Debug)]
struct Read {
    owner: NodeId,
    op: OpId,
    range: RawRead,
    chunk: Option<RawChunk>,
}

impl Round {
    pub(super) fn begin(reads: Vec<(NodeId, RawRead)>, state: &mut NodeState) -> Self {
        let reads = reads
            .into_iter()
            .map(|(owner, range)| Read { owner, op: state.next_op(), range, chunk: None })
            .collect();
        let mut round = Self { reads, began_mono_ms: state.now.mono_ms, repeat_mono_ms: 0 };
        round.ask(state);
        round
    }

    fn ask(&mut self, state: &mut NodeState) {
        self.repeat_mono_ms = state.now.mono_ms + REPEAT_MS;
        for Read { owner, op, range, chunk } in &self.reads {
            if chunk.is_none() && state.can_ask(*owner) {
                let read = RecoveryMessage::Read(*op, range.clone());
                state.send_plain(
                    *owner,
                    Message::Membership(MembershipMessage::Recovery(Box::new(read))),
                );
            }
        }
    }

    /// Takes a chunk if its keys ascend within the range that was asked for (INV-9).
    pub(super) fn on_chunk(&mut self, from: NodeId, op: OpId, chunk: RawChunk) {
        let keys = || chunk.listed.entries.iter().map(|(key, _)| key);
        if let Some(read) = self.reads.iter_mut().find(|it| (it.owner, it.op) == (from, op))
            && keys().is_sorted_by(|a, b| a < b)
            && keys().all(|key| (&read.range.from..&read.range.to).contains(&key))
        {
            read.chunk = Some(chunk);
        }
    }

    pub(super) fn has_failed(&self, state: &NodeState) -> bool {
        state.now.mono_ms >= self.began_mono_ms + u64::from(ANSWER_MS)
    }

    /// Returns the chunks in the order of the reads, once all have arrived. Repeats the reads that are overdue.
    pub(super) fn take_chunks(&mut self, state: &mut NodeState) -> Option<Vec<RawChunk>> {
        if self.reads.iter().all(|read| read.chunk.is_some()) {
            return self.reads.drain(..).map(|read| read.chunk).collect();
        }
        if state.now.mono_ms >= self.repeat_mono_ms {
            self.ask(state);
        }
        None
    }
}

/// Answers reads. It has at most one listing for each owner, because a job reads one chunk of an owner at a time.
#[derive(Debug, Default)]
pub(crate) struct Supplier {
    listings: SlabMap<ReadId, (NodeId, OpId, RawRecords)>,
    /// The number of steps in which this node's jobs have done new work.
    pub(super) progress: u64,
}

impl Supplier {
    pub(crate) fn on_read(
        &mut self,
        asker: NodeId,
        op: OpId,
        read: RawRead,
        state: &mut NodeState,
    ) {
        let is_busy = self.listings.values().any(|(other, ..)| *other == asker);
        if is_busy || read.from >= read.to || state.halted.is_some() {
            return;
        }
        let (family, prefix) = read.records.location();
        let [from, to] = [read.from, read.to].map(|key| keyspace::row_key(prefix, &key));
        // A read sees only the batches that were committed before it.
        state.end_batch();
        let limit = usize::try_from(state.options.catch_up_chunk_bytes.div_ceil(RECORD_BYTES));
        let (id, limit) = (state.store.next_read(), limit.unwrap_or(usize::MAX));
        self.listings.insert(id, (asker, op, read.records));
        state.effects.push(Effect::List { id, family, from, to, limit });
    }

    pub(crate) fn awaits(&self, id: ReadId) -> bool {
        self.listings.contains_key(&id)
    }

    /// Sends a chunk. A read that has failed gets no answer, so it is sent again.
    pub(crate) fn on_listed(
        &mut self,
        id: ReadId,
        chunk: Option<ListedPage>,
        own_copy: impl Fn(Place) -> Option<GroupCopy>,
        state: &mut NodeState,
    ) {
        state.stats.disk_reads_failed += u64::from(chunk.is_none());
        let Some(((asker, op, records), mut listed)) = self.listings.remove(&id).zip(chunk) else {
            return;
        };
        let (mut bytes, count) = (0, listed.entries.len());
        listed.entries.retain_mut(|(key, value)| {
            *key = key.slice(records.location().1.len()..);
            let fits = bytes < state.options.catch_up_chunk_bytes;
            bytes += (key.len() + value.len()) as u64;
            fits
        });
        listed.more |= listed.entries.len() < count;
        let copy = records.group().and_then(own_copy);
        let chunk = RecoveryMessage::Chunk(op, RawChunk { listed, copy, progress: self.progress });
        state.send(
            asker,
            state.store.last_batch(),
            Message::Membership(MembershipMessage::Recovery(Box::new(chunk))),
        );
    }
}
