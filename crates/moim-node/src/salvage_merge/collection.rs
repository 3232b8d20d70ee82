//! Reads the rows that each owner has left of a large collection, merges them, and stages the rows or pages of the result.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::paged::FetchedRows;
use moim_core::object::{Collection, DamagedCopies, MergeProgress};
use moim_protocol::keyspace;
use moim_protocol::recovery::{RawChunk, RawRead, RawRecords};
use moim_state::lost_writes::LostWrites;
use moim_state::node_state::NodeState;

use super::Next;
use super::reads::next_key;

/// One owner's copy of a collection.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) owner: NodeId,
    pub(super) copy: Collection,
    pub(super) is_intact: bool,
}

/// A transfer or a write of the key has replaced the staged pages, so the merge must start again.
#[derive(Debug)]
pub(super) struct Outdated;

/// The next step, or the staged collection. There is none if no element is left.
type Flow = ControlFlow<Result<Option<Collection>, Outdated>, Next>;

/// The merge of one collection.
#[derive(Debug)]
pub(super) struct Merge {
    pub(super) key: Bytes,
    records: RawRecords,
    unread: Vec<Source>,
    /// The reads that are left for the current copy. The last one is in progress.
    reads: Vec<(NodeId, RawRead)>,
    /// For each of `copies`, its owner, the prefix of its rows and the writes that it may have lost.
    losses: Vec<(NodeId, Bytes, LostWrites)>,
    copies: DamagedCopies,
    /// The paged copy whose rows are being read.
    fetching: Option<Arc<FetchedRows>>,
    /// The number of such reads so far.
    fetches: u64,
    /// A result that is being staged as rows.
    merged: Option<Collection>,
}

impl Merge {
    pub(super) fn new(key: Bytes, records: RawRecords, unread: Vec<Source>) -> Self {
        Self {
            key,
            records,
            unread,
            reads: Vec::new(),
            losses: Vec::new(),
            copies: DamagedCopies::default(),
            fetching: None,
            fetches: 0,
            merged: None,
        }
    }

    /// Takes the chunk of the last step.
    pub(super) fn advance(&mut self, chunk: Option<RawChunk>, state: &mut NodeState) -> Flow {
        if let Some(chunk) = chunk {
            self.take(chunk);
        }
        while self.reads.is_empty()
            && let Some(source) = self.unread.pop()
        {
            self.begin(&source, state);
        }
        if let Some(read) = self.reads.last() {
            return ControlFlow::Continue(Next::Read(vec![read.clone()]));
        }
        if self.merged.is_some() { self.stage_rows(state) } else { self.merge(state) }
    }

    fn merge(&mut self, state: &mut NodeState) -> Flow {
        let (key, now_ms) = (&self.key, state.now.mono_ms);
        if let Some(draft) = self.copies.draft()
            && !state.store.pages.keep_staging(key, draft.base(), now_ms)
        {
            return ControlFlow::Break(Err(Outdated));
        }
        let may_have_lost = |copy: usize, name: &[u8], written| {
            let (_, prefix, lost) = &self.losses[copy];
            lost.includes(&keyspace::row_key(prefix, name), written)
        };
        match self.copies.advance(&may_have_lost) {
            Ok(MergeProgress::NeedsRows(at, rows)) => {
                let ((owner, prefix, _), names) =
                    (&self.losses[at], rows.wanted().unwrap_or_default());
                let [from, to] = [names.start, names.end].map(|it| keyspace::row_key(prefix, &it));
                (self.fetching, self.fetches) = (Some(rows), self.fetches + 1);
                let read = RawRead { records: self.records, from, to };
                return ControlFlow::Continue(Next::Fetch(
                    *owner,
                    read,
                    (key.clone(), self.fetches),
                ));
            }
            Ok(MergeProgress::Paused) => {
                if let Some(draft) = self.copies.draft().filter(|it| it.is_changed()) {
                    state
                        .store
                        .write_pages(|pages, writes| pages.spill(key, draft, now_ms, writes));
                    if !state.store.large.has_room_for_pages() {
                        draft.unload();
                    }
                }
            }
            Ok(MergeProgress::Done(Some(merged))) if !merged.is_paged() => {
                self.copies = DamagedCopies::default();
                let merged = self.merged.insert(merged.to_large(state.own())).clone();
                state.store.write_rows(|rows, writes| rows.begin_staging(key, merged, writes));
                return self.stage_rows(state);
            }
            Ok(MergeProgress::Done(merged)) => {
                return ControlFlow::Break(Ok(merged.map(|it| it.to_large(state.own()))));
            }
            // The next turn reads the staged page again.
            Err(_) => {}
        }
        ControlFlow::Continue(Next::Yield)
    }

    fn stage_rows(&mut self, state: &mut NodeState) -> Flow {
        let limits = (state.options.catch_up_chunk_bytes, state.now.mono_ms);
        if state.store.write_rows(|rows, writes| rows.stage(&self.key, limits, writes)) {
            ControlFlow::Break(Ok(self.merged.take()))
        } else {
            ControlFlow::Continue(Next::Yield)
        }
    }

    fn begin(&mut self, Source { owner, copy, is_intact }: &Source, state: &mut NodeState) {
        let (from, to) = keyspace::rows_of_stub(&self.key, copy);
        let read = |records| (*owner, RawRead { records, from: from.clone(), to: to.clone() });
        let is_paged = copy.location().is_some_and(|it| it.is_paged);
        if is_paged && self.copies.draft().is_none() {
            self.copies.write_to(state.store.create_volume(&self.key));
        }
        // The checksums of a paged copy show its losses.
        let has_rows = !copy.has_elements() && !is_paged;
        let is_damaged = has_rows && !is_intact;
        self.copies.add_copy(copy);
        self.reads.extend(has_rows.then(|| read(self.records)));
        self.reads.extend(is_damaged.then(|| read(RawRecords::LostWrites(self.records.group()))));
        let lost = if is_damaged { LostWrites::default() } else { LostWrites::none() };
        self.losses.push((*owner, from, lost));
    }

    fn take(&mut self, RawChunk { listed, .. }: RawChunk) {
        if let Some(rows) = self.fetching.take() {
            return rows.supply(listed.entries, listed.more);
        }
        let Some(((owner, read), (_, prefix, lost))) = self.reads.pop().zip(self.losses.last_mut())
        else {
            return;
        };
        let next = next_key(&listed);
        if read.records == self.records {
            self.copies.add_rows(listed.entries);
        } else {
            lost.add_records(prefix, listed.entries);
        }
        self.reads.extend(next.map(|from| (owner, RawRead { from, ..read })));
    }
}
