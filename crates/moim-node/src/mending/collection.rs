//! Reads the rows that each owner has left of a large collection, merges them, and stages the rows of the result.

use std::ops::ControlFlow;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::{Collection, DamagedCopies};

use super::Next;
use super::reads::next_key;
use crate::keyspace;
use crate::lost_writes::LostWrites;
use crate::recovery::{RawPage, RawRead, RawRecords};
use crate::turn::Turn;

/// One owner's copy of a collection.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) owner: NodeId,
    pub(super) copy: Collection,
    pub(super) is_intact: bool,
}

/// The merge of one collection.
#[derive(Debug)]
pub(super) struct Merge {
    pub(super) key: Bytes,
    records: RawRecords,
    unread: Vec<Source>,
    /// The reads that are left for the current copy. The last one is in progress.
    reads: Vec<(NodeId, RawRead)>,
    /// For each of `copies`, the prefix of its rows and the writes that it may have lost.
    losses: Vec<(Bytes, LostWrites)>,
    copies: DamagedCopies,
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
            merged: None,
        }
    }

    /// Takes the page of the last step. Ends with the collection whose rows are staged, unless no element is left.
    pub(super) fn advance(
        &mut self,
        page: Option<RawPage>,
        turn: &mut Turn,
    ) -> ControlFlow<Option<Collection>, Next> {
        if let Some(page) = page {
            self.take(page);
        }
        while self.reads.is_empty()
            && let Some(source) = self.unread.pop()
        {
            self.begin(&source);
        }
        if let Some(read) = self.reads.last() {
            return ControlFlow::Continue(Next::Read(vec![read.clone()]));
        }
        if self.merged.is_none() {
            let may_have_lost = |copy: usize, name: &[u8], written| {
                let (prefix, lost) = &self.losses[copy];
                lost.includes(&keyspace::row_key(prefix, name), written)
            };
            let Some(merged) = std::mem::take(&mut self.copies).merge(may_have_lost) else {
                return ControlFlow::Break(None);
            };
            let merged = self.merged.insert(merged.to_large(turn.own())).clone();
            turn.store.write_rows(|rows, writes| rows.begin_staging(&self.key, merged, writes));
        }
        let limits = (turn.options.catch_up_page_bytes, turn.now.mono_ms);
        if turn.store.write_rows(|rows, writes| rows.stage(&self.key, limits, writes)) {
            ControlFlow::Break(self.merged.take())
        } else {
            ControlFlow::Continue(Next::Yield)
        }
    }

    fn begin(&mut self, Source { owner, copy, is_intact }: &Source) {
        let (from, to) = keyspace::rows_of_stub(&self.key, copy);
        let read = |records| (*owner, RawRead { records, from: from.clone(), to: to.clone() });
        let is_damaged = !is_intact && !copy.has_elements();
        self.copies.add_copy(copy);
        self.reads.extend((!copy.has_elements()).then(|| read(self.records)));
        self.reads.extend(is_damaged.then(|| read(RawRecords::LostWrites(self.records.group()))));
        self.losses
            .push((from, if is_damaged { LostWrites::default() } else { LostWrites::none() }));
    }

    fn take(&mut self, RawPage { listed, .. }: RawPage) {
        let Some(((owner, read), (prefix, lost))) = self.reads.pop().zip(self.losses.last_mut())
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
