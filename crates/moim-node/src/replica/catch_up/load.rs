//! Reads the rows of this node's copy of a large collection, and stages the rows of a fetched one. Both take many
//! turns, so that other keys are served meanwhile.

use bytes::Bytes;
use moim_core::object::{Assembly, Collection, Header};
use moim_storage::Family;

use super::{Transfer, Waiter};
use crate::api::{DiskRoom, Effect, ListedPage, ReadId, ReplicaError};
use crate::keyspace;
use crate::replica::Replica;
use crate::turn::{Purpose, Turn};

/// A page of rows is assumed to have this many bytes for each row.
const ROW_BYTES: u64 = 64;

/// The rows of a fetched collection are staged if its new elements take more than this many pages.
const UNSTAGED_PAGES_MAX: u64 = 4;

/// Staging pauses while this part of `unsynced_bytes_max` waits for the disk.
const UNSYNCED_PART: u64 = 8;

/// The most markers of staged rows that are read at once.
const MARKERS_MAX: usize = 1_024;

/// The search for the rows that an earlier run has staged. It starts with the first transfer of this run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum LeftOverRows {
    #[default]
    Unknown,
    Reading(ReadId),
    Deleted,
}

impl Replica {
    /// Starts to read the rows of `stub`, which is this node's copy, if there is memory for them.
    pub(super) fn begin_row_load(&mut self, key: &Bytes, stub: &Collection, turn: &mut Turn) {
        let bytes = [stub.size().memory_bytes(), 0];
        if !self.catch_ups.has_room(bytes, turn) {
            return;
        }
        // A read sees only the batches that were committed before it.
        turn.end_batch();
        turn.stats.cache_misses += 1;
        self.catch_ups.begin(key, Transfer::Load(Box::new(Assembly::new(stub, None))), bytes, turn);
        self.read_rows(key, stub, None, turn);
        self.look_for_left_over_rows(turn);
    }

    fn read_rows(&mut self, key: &Bytes, stub: &Collection, after: Option<Bytes>, turn: &mut Turn) {
        let rows = stub.location().map_or(0, |location| location.rows);
        let (start, to) = keyspace::rows_range(&keyspace::rows_prefix(key, rows));
        let limit = usize::try_from(turn.options.catch_up_page_bytes.div_ceil(ROW_BYTES));
        let (id, from) = (turn.store.next_read(), after.unwrap_or(start));
        self.catch_ups.reads.insert(id, key.clone());
        let (family, limit) = (Family::Data, limit.unwrap_or(usize::MAX));
        turn.effects.push(Effect::List { id, family, from, to, limit });
    }

    pub(super) fn look_for_left_over_rows(&mut self, turn: &mut Turn) {
        if self.catch_ups.left_over == LeftOverRows::Unknown {
            let (id, (from, to)) = (turn.store.next_read(), keyspace::staged_range());
            self.catch_ups.left_over = LeftOverRows::Reading(id);
            turn.effects.push(Effect::List {
                id,
                family: Family::Meta,
                from,
                to,
                limit: MARKERS_MAX,
            });
        }
    }

    /// Whether this read is a page of rows or of their markers.
    pub(crate) fn awaits_rows(&self, id: ReadId) -> bool {
        self.catch_ups.reads.contains_key(&id)
            || self.catch_ups.left_over == LeftOverRows::Reading(id)
    }

    pub(crate) fn on_rows(
        &mut self,
        id: ReadId,
        page: Result<ListedPage, String>,
        turn: &mut Turn,
    ) {
        turn.stats.disk_reads_failed += u64::from(page.is_err());
        if turn.halted.is_some() {
            return;
        }
        if let Some(key) = self.catch_ups.reads.remove(&id) {
            return self.add_rows(&key, page.ok(), turn);
        }
        let is_all = page.as_ref().is_ok_and(|page| !page.more);
        self.catch_ups.left_over =
            if is_all { LeftOverRows::Deleted } else { LeftOverRows::Unknown };
        for (marker, _) in page.unwrap_or_default().entries {
            turn.store.write_rows(|rows, writes| rows.discard_left_over(&marker, writes));
        }
    }

    fn add_rows(&mut self, key: &Bytes, page: Option<ListedPage>, turn: &mut Turn) {
        let Some(Transfer::Load(assembly)) = self.catch_ups.transfer(key) else { return };
        let (stub, held) = (assembly.stub().clone(), turn.store.peek_header(key));
        let is_same = |held: &Collection| {
            held.digest() == stub.digest() && held.location() == stub.location()
        };
        // If the copy has been replaced meanwhile, so have its rows.
        if !held.as_ref().and_then(Header::large).is_some_and(is_same) {
            self.catch_ups.end(key, turn);
            return self.continue_catch_up(key, turn);
        }
        let is_read = page.is_some();
        let next = page.and_then(|ListedPage { entries, more }| {
            let next = entries.last().filter(|_| more).map(|(key, _)| keyspace::after(key));
            assembly.add_rows(entries.into_iter().map(|(_, row)| row)).ok().map(|()| next)
        });
        if let Some(Some(next)) = next {
            return self.read_rows(key, &stub, Some(next), turn);
        }
        let Some(Transfer::Load(assembly)) = self.catch_ups.end(key, turn) else { return };
        if let Some(whole) = next.and_then(|_| turn.store.large.finish(*assembly)) {
            turn.stats.collections_loaded += 1;
            turn.store.large.keep_stored(key, &whole);
        } else if let Some(catch_up) = self.catch_ups.keys.get_mut(key) {
            turn.stats.undecodable += u64::from(is_read);
            catch_up.is_unreadable = true;
        }
        self.continue_catch_up(key, turn);
    }

    /// Ends the first job of a key with a fetched collection, which has brought elements of `added_bytes`. If this node
    /// will store many new rows, it stages them first.
    pub(super) fn take_fetched(
        &mut self,
        key: &Bytes,
        (whole, added_bytes): (Collection, u64),
        turn: &mut Turn,
    ) {
        let Some(catch_up) = self.catch_ups.keys.get(key) else { return };
        let is_read = catch_up.jobs.front().is_some_and(|it| matches!(it.waiter, Waiter::Read(..)));
        let is_stored = !is_read || turn.placement.repairs(catch_up.target.place());
        turn.store.large.keep_unstored(key, &whole);
        let mut result = Ok(Some(whole.clone()));
        if is_stored && added_bytes > UNSTAGED_PAGES_MAX * turn.options.catch_up_page_bytes {
            let bytes = usize::try_from(whole.size().bytes).unwrap_or(usize::MAX);
            match turn.check_room(&Header::Collection(whole.clone()), bytes, Purpose::WriteBack) {
                Ok(()) => {
                    turn.store.write_rows(|rows, out| rows.begin_staging(key, whole.clone(), out));
                    self.catch_ups.begin(key, Transfer::Staging(whole), [0, 0], turn);
                    return self.stage(key, turn);
                }
                Err(_) if is_read => {}
                Err(why) => result = Err(why),
            }
        }
        self.end_job(key, result, turn);
        self.continue_catch_up(key, turn);
    }

    /// Stages the next page of rows, if the disk keeps up.
    pub(super) fn stage(&mut self, key: &Bytes, turn: &mut Turn) {
        let is_full = turn.disk_room == DiskRoom::Exhausted;
        let is_behind =
            turn.store.unsynced_bytes() > turn.options.unsynced_bytes_max / UNSYNCED_PART;
        let limits = (turn.options.catch_up_page_bytes, turn.now.mono_ms);
        if is_full {
            turn.store.write_rows(|rows, writes| rows.discard(|staged, _| staged == key, writes));
        } else if is_behind
            || !turn.store.write_rows(|rows, writes| rows.stage(key, limits, writes))
        {
            return self.catch_ups.tick_within(1, turn);
        }
        if let Some(Transfer::Staging(whole)) = self.catch_ups.end(key, turn) {
            let result = if is_full { Err(ReplicaError::DiskFull) } else { Ok(Some(whole)) };
            self.end_job(key, result, turn);
            self.continue_catch_up(key, turn);
        }
    }
}
