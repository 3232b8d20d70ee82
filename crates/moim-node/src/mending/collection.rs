//! Reads the rows that each owner has left of a large collection, merges them, and stages the rows of the result.

use std::ops::ControlFlow;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::{Collection, DamagedCopies};

use super::Next;
use super::reads::next_key;
use crate::keyspace;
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
    /// The owner whose rows are being read, and the end of those rows.
    reading: Option<(NodeId, Bytes)>,
    copies: DamagedCopies,
    merged: Option<Collection>,
}

impl Merge {
    pub(super) fn new(key: Bytes, records: RawRecords, unread: Vec<Source>) -> Self {
        Self { key, records, unread, reading: None, copies: DamagedCopies::default(), merged: None }
    }

    /// Takes the page of the last step. Ends with the collection whose rows are staged, unless no element is left.
    pub(super) fn advance(
        &mut self,
        page: Option<RawPage>,
        turn: &mut Turn,
    ) -> ControlFlow<Option<Collection>, Next> {
        if let Some((RawPage { listed, .. }, (owner, to))) = page.zip(self.reading.take()) {
            let next = next_key(&listed);
            self.copies.add_rows(listed.entries);
            if let Some(from) = next {
                return ControlFlow::Continue(self.read(owner, from, to));
            }
        }
        while let Some(Source { owner, copy, is_intact }) = self.unread.pop() {
            self.copies.add_copy(&copy, is_intact);
            if !copy.has_elements() {
                let (from, to) = keyspace::rows_of_stub(&self.key, &copy);
                return ControlFlow::Continue(self.read(owner, from, to));
            }
        }
        if self.merged.is_none() {
            let Some(merged) = std::mem::take(&mut self.copies).merge() else {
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

    fn read(&mut self, owner: NodeId, from: Bytes, to: Bytes) -> Next {
        self.reading = Some((owner, to.clone()));
        Next::Read(vec![(owner, RawRead { records: self.records, from, to })])
    }
}
