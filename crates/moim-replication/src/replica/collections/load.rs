//! Reads the rows of this node's copy of a large collection. A load takes many turns, so that other keys are served
//! meanwhile.
//!
//! In an available namespace, the writes of the key wait for the load. A consistent group goes on applying entries, which
//! change the rows without reading them. The load applies those changes to the rows that it has read, so it never starts
//! again because of them.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use moim_core::object::paged::{Allowance, Miss};
use moim_core::object::{AddedRow, Assembly, Collection, Header, RowName};
use moim_protocol::api::{Effect, ListedPage, ReadId};
use moim_protocol::keyspace;
use moim_state::node_state::NodeState;
use moim_state::store::ChangedRows;
use moim_storage::Family;

use super::progress::Source;
use super::room::Reservation;
use super::stage::LeftOverRows;
use super::{QueueId, Transfer};
use crate::replica::Replica;

/// A page of rows is assumed to have this many bytes for each row.
const ROW_BYTES: u64 = 64;

/// A load fails when one page could not be read this many times.
const READ_FAILURES_MAX: u8 = 4;

/// A collection whose rows are being read.
#[derive(Debug)]
pub(super) struct Load {
    assembly: Assembly,
    /// The start of the persisted keys of the rows.
    prefix: Vec<u8>,
    /// The persisted key at which the current page starts.
    from: Bytes,
    rows_read: u64,
    read_failures: u8,
    /// The elements so far, if a consistent group may delete their rows.
    added: Option<BTreeMap<RowName, AddedRow>>,
    /// The ranges of rows that the group has deleted during the load.
    deleted: Vec<Range<Bytes>>,
}

/// The result of adding a page to a load.
enum Added {
    More,
    Complete,
    /// The copy has been replaced by one with other rows.
    Replaced,
    Unreadable,
}

impl Load {
    fn read_page(&self, state: &mut NodeState) -> ReadId {
        let (from, to) = (self.from.clone(), keyspace::rows_range(&self.prefix).1);
        let limit = usize::try_from(state.options.catch_up_chunk_bytes.div_ceil(ROW_BYTES));
        let (id, limit) = (state.store.next_read(), limit.unwrap_or(usize::MAX));
        state.effects.push(Effect::List { id, family: Family::Data, from, to, limit });
        id
    }

    /// Adds a page of the rows of `own`, which is this node's current copy.
    fn add(
        &mut self,
        page: Option<ListedPage>,
        own: Option<&Collection>,
        state: &mut NodeState,
    ) -> Added {
        let (stub, changed) = (self.assembly.stub(), state.store.changed_rows(&self.prefix));
        let is_followed = |own: &Collection| match self.added {
            Some(_) => changed.is_some(),
            None => own.digest() == stub.digest(),
        };
        let Some(own) = own.filter(|own| own.location() == stub.location() && is_followed(own))
        else {
            return Added::Replaced;
        };
        let Some(ListedPage { entries, more, .. }) = page else {
            self.read_failures += 1;
            return if self.read_failures < READ_FAILURES_MAX {
                Added::More
            } else {
                Added::Unreadable
            };
        };
        let next = entries.last().filter(|_| more).map(|(key, _)| keyspace::after(key));
        (self.rows_read, self.read_failures) = (self.rows_read + entries.len() as u64, 0);
        let added = match changed {
            Some(changed) => self.add_changing(entries, next.as_ref(), changed, own),
            None => self.assembly.add_rows(entries.into_iter().map(|(_, row)| row)).ok(),
        };
        match (added, next) {
            (None, _) => {
                state.stats.undecodable += 1;
                Added::Unreadable
            }
            (Some(()), None) => Added::Complete,
            (Some(()), Some(next)) => {
                self.from = next;
                Added::More
            }
        }
    }

    /// Adds a page that ends before `end`, and applies the changes up to there. The page may or may not show them.
    fn add_changing(
        &mut self,
        mut rows: Vec<(Bytes, Bytes)>,
        end: Option<&Bytes>,
        changed: &mut ChangedRows,
        own: &Collection,
    ) -> Option<()> {
        let added = self.added.as_mut()?;
        let name_of = |key: &Bytes| key.last_chunk().copied();
        for range in changed.ranges.drain(..) {
            let names = name_of(&range.start)?..name_of(&range.end)?;
            added
                .extract_if(names, |_, _| true)
                .for_each(|(_, old)| self.assembly.remove_row(&old));
            self.deleted.push(range);
        }
        let later = end.map_or_default(|end| changed.rows.split_off(end));
        let changed = std::mem::replace(&mut changed.rows, later);
        rows.retain(|(key, _)| {
            !changed.contains_key(key) && !self.deleted.iter().any(|range| range.contains(key))
        });
        for (key, row) in changed {
            if let Some(old) = added.remove(&name_of(&key)?) {
                self.assembly.remove_row(&old);
            }
            rows.extend(row.map(|row| (key, row)));
        }
        self.assembly.retarget(own);
        let elements = self.assembly.add_removable_rows(rows.iter().map(|(_, row)| row.clone()));
        for ((key, _), element) in rows.iter().zip(elements.ok()?) {
            added.insert(name_of(key)?, element);
        }
        Some(())
    }
}

impl Replica {
    /// Opens this node's copy if it is paged. That needs no load, but a slow disk or a long tail gives [`Miss::Later`].
    pub(super) fn open_own(
        &mut self,
        key: &Bytes,
        held: Option<&Header>,
        state: &mut NodeState,
    ) -> Result<(), Miss> {
        let Some(stub) =
            held.and_then(Header::stub).filter(|it| it.location().is_some_and(|it| it.is_paged))
        else {
            return Ok(());
        };
        self.look_for_left_over_rows(state);
        let mut allowance = Allowance::deferring(state.options.pages.turn_bytes.max(1));
        match allowance.attempt(|| state.store.open(key, stub))? {
            Ok(_) => Ok(()),
            Err(Miss::Later | Miss::TooLarge) => Err(Miss::Later),
            Err(Miss::Unreadable) => {
                state.stats.disk_reads_failed += 1;
                Err(Miss::Unreadable)
            }
        }
    }

    /// Starts to read the rows of `stub`, which is this node's copy, if there is memory for them.
    pub(super) fn begin_row_load(&mut self, key: &Bytes, stub: &Collection, state: &mut NodeState) {
        let memory = Reservation::for_load(stub.size().memory_bytes(), state.options.cache_bytes);
        if !self.collection_transfers.room.reserve(
            key,
            memory,
            self.collection_transfers.holds.is_full(stub.size().memory_bytes(), state),
            state.now.mono_ms,
        ) {
            return;
        }
        // A read sees only the batches that were committed before it.
        state.end_batch();
        state.stats.cache_misses += 1;
        let prefix = keyspace::rows_prefix(key, stub.location().map_or(0, |it| it.rows));
        let is_logged = keyspace::place_of(key)
            .is_some_and(|(place, ..)| state.placement.is_consistent(place.namespace));
        if is_logged {
            state.store.watch_rows(prefix.clone());
        }
        let load = Load {
            assembly: Assembly::new(stub, None),
            from: keyspace::rows_range(&prefix).0,
            prefix,
            rows_read: 0,
            read_failures: 0,
            added: is_logged.then(BTreeMap::new),
            deleted: Vec::new(),
        };
        self.collection_transfers.reads.insert(load.read_page(state), key.clone());
        self.collection_transfers.progress.note(key, Source::Disk, 0, state.now.mono_ms);
        self.collection_transfers.begin(
            &QueueId::local(key),
            Transfer::Load(Box::new(load)),
            memory,
            state,
        );
        self.look_for_left_over_rows(state);
    }

    /// Whether this read is a page of rows or of their markers.
    pub fn awaits_rows(&self, id: ReadId) -> bool {
        self.collection_transfers.reads.contains_key(&id)
            || self.collection_transfers.left_over == LeftOverRows::Reading(id)
    }

    pub fn on_rows(&mut self, id: ReadId, page: Result<ListedPage, String>, state: &mut NodeState) {
        state.stats.disk_reads_failed += u64::from(page.is_err());
        if state.halted.is_some() {
            return;
        }
        match self.collection_transfers.reads.remove(&id) {
            Some(key) => self.add_rows(&key, page.ok(), state),
            None => self.on_markers(page, state),
        }
    }

    fn add_rows(&mut self, key: &Bytes, page: Option<ListedPage>, state: &mut NodeState) {
        let queue = &QueueId::local(key);
        let Some(Transfer::Load(load)) = self.collection_transfers.transfer(queue) else { return };
        let (held, now_ms) = (state.store.peek_header(key), state.now.mono_ms);
        let added = load.add(page, held.as_ref().and_then(Header::large), state);
        if let Added::More = added {
            let (id, rows_read) = (load.read_page(state), load.rows_read);
            self.collection_transfers.reads.insert(id, key.clone());
            return self.collection_transfers.progress.note(key, Source::Disk, rows_read, now_ms);
        }
        let Some(Transfer::Load(load)) = self.collection_transfers.end(queue, state) else {
            return;
        };
        state.store.unwatch_rows(&load.prefix);
        let is_complete = matches!(added, Added::Complete);
        if let Some(whole) = is_complete.then(|| state.store.large.finish(load.assembly)).flatten()
        {
            return self.keep_loaded(key, whole, state);
        }
        state.stats.undecodable += u64::from(is_complete);
        self.collection_transfers.progress.fail(key, Source::Disk, now_ms);
        if let Some(catch_up) = self.collection_transfers.keys.get_mut(queue) {
            catch_up.is_unreadable = !matches!(added, Added::Replaced);
        }
        self.continue_catch_up(queue, state);
    }

    fn keep_loaded(&mut self, key: &Bytes, whole: Collection, state: &mut NodeState) {
        state.stats.collections_loaded += 1;
        state.store.large.keep_stored(key, &whole);
        self.collection_transfers.progress.succeed(key, Source::Disk);
        let queue = &QueueId::local(key);
        let first =
            self.collection_transfers.keys.get(queue).and_then(|catch_up| catch_up.jobs.front());
        if first.is_some_and(|job| job.until_mono_ms <= state.now.mono_ms) {
            self.collection_transfers.holds.hold_for_retry(key, whole, state.now.mono_ms);
        }
        self.continue_catch_up(queue, state);
    }
}
