//! Rewrites a damaged large collection of which no other node has a copy.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::object::paged::{FetchedRows, Miss, PageWrites, PagedVersion, Pager, Shape, Volume};
use moim_core::object::{Collection, DamagedCopies, Location, MergeProgress, Object};
use moim_protocol::keyspace;
use moim_protocol::stored::StoredObject;
use moim_state::pages;
use moim_storage::{Batch, Durability, Engine, Family, StorageError, Write};

use super::{PAGE, scan};

/// The new pages stay in memory up to this many times [`Shape::turn_bytes`].
const CACHED_TURNS: u64 = 16;

/// Replaces a large collection with the elements that are left of it, and returns the new stub.
pub(super) fn keep_remains(
    engine: &dyn Engine,
    key: &Bytes,
    stub: &Collection,
    shape: Shape,
) -> Result<Option<StoredObject>, StorageError> {
    let Some(old) = stub.location() else { return Ok(None) };
    let (family, (from, to)) = (Family::Data, keyspace::rows_of_stub(key, stub));
    // A salvage cannot issue an id. If it is interrupted, the next one derives the same id and deletes its rows here.
    let rows = old.rows ^ stub.digest();
    let (prefix, end) = keyspace::rows_range(&keyspace::rows_prefix(key, rows));
    let apply = |batch: Batch| engine.apply(&[batch], Durability::Written);
    let clear =
        || apply(vec![Write::DeleteRange { family, from: prefix.clone(), to: end.clone() }]);
    clear()?;
    let Some(whole) = merge(engine, stub, &(from.clone(), to.clone()), &prefix, shape)? else {
        return Ok(None);
    };
    let stub = whole.to_stub(Location { rows, is_paged: whole.is_paged(), ..old });
    if whole.is_paged() {
        write(engine, |writes| drop(whole.write_pages(0, writes)))?;
    } else {
        // Too few elements may be left for the pages that the merge has written.
        clear()?;
        let mut written = 0;
        while (written as u64) < stub.size().elements {
            let rows = whole.rows(written, PAGE.bytes_max as u64);
            written += rows.len();
            let puts =
                rows.into_iter().map(|(name, row)| (keyspace::row_key(&prefix, &name), Some(row)));
            write(engine, |writes| writes.extend(puts))?;
        }
    }
    let stored = StoredObject::new(Object::Collection(stub));
    let put = Write::Put { family, key: key.clone(), value: stored.encoded.clone() };
    apply(vec![put, Write::DeleteRange { family, from, to }])?;
    Ok(Some(stored))
}

/// Returns the elements that are left in the `old` rows. Those of a paged stub go to the volume with this prefix.
fn merge(
    engine: &dyn Engine,
    stub: &Collection,
    old: &(Bytes, Bytes),
    prefix: &Bytes,
    shape: Shape,
) -> Result<Option<Collection>, StorageError> {
    let (mut copies, written) = (DamagedCopies::default(), Arc::<FetchedRows>::default());
    let pager = Pager::new(Arc::<FetchedRows>::clone(&written), shape);
    copies.add_copy(stub);
    if stub.location().is_some_and(|it| it.is_paged) {
        copies.write_to(PagedVersion::empty(Volume::new(&pager, prefix.clone())));
    } else {
        scan(engine, Family::Data, old.clone(), |page| {
            copies.add_rows(page);
            Ok(())
        })?;
    }
    loop {
        match copies.advance(&|_, _, _| true) {
            Ok(MergeProgress::NeedsRows(_, rows)) => fetch(engine, &old.0, &rows)?,
            Ok(MergeProgress::Paused) => {
                let Some(draft) = copies.draft().filter(|it| it.is_changed()) else { continue };
                write(engine, |writes| draft.spill(writes))?;
                written.clear();
                if pager.loaded_bytes() > CACHED_TURNS * shape.turn_bytes {
                    draft.unload();
                }
            }
            Ok(MergeProgress::Done(whole)) => return Ok(whole),
            Err(Miss::Later) => fetch(engine, prefix, &written)?,
            Err(_) => {
                return Err(StorageError::Io(
                    "a page that the salvage has written is unreadable".into(),
                ));
            }
        }
    }
}

fn fetch(engine: &dyn Engine, prefix: &[u8], rows: &FetchedRows) -> Result<(), StorageError> {
    let Some(names) = rows.wanted() else { return Ok(()) };
    let [from, to] = [names.start, names.end].map(|name| keyspace::row_key(prefix, &name));
    let page = engine.scan(Family::Data, &from..&to, PAGE)?;
    rows.supply(page.entries, page.more);
    Ok(())
}

fn write(engine: &dyn Engine, change: impl FnOnce(&mut PageWrites)) -> Result<(), StorageError> {
    let (mut rows, mut batch) = (PageWrites::new(), Batch::new());
    change(&mut rows);
    pages::add_writes(rows, &mut batch);
    engine.apply(&[batch], Durability::Written)
}
