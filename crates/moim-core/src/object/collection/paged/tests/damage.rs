//! Merges of copies that have lost pages.

use super::super::super::tree::base_of;
use super::super::super::{DamagedCopies, MergeProgress};
use super::*;

/// Merges copies of one state that have these rows. Returns the stored result, and the most pages of one spill.
pub(super) fn salvage_merge(
    stub: &Collection,
    sources: &[BTreeMap<Bytes, Bytes>],
) -> (Collection, usize) {
    salvage_copies(&sources.iter().map(|rows| (stub, rows)).collect::<Vec<_>>())
}

/// Like [`salvage_merge`], but each copy has a stub of its own.
pub(super) fn salvage_copies(
    sources: &[(&Collection, &BTreeMap<Bytes, Bytes>)],
) -> (Collection, usize) {
    let (rows, mut copies, mut spilled_max) = (Arc::<Rows>::default(), DamagedCopies::default(), 0);
    let volume = Volume::new(&Pager::new(Arc::<Rows>::clone(&rows), Shape::TINY), Bytes::new());
    copies.write_to(PagedVersion::empty(Arc::clone(&volume)));
    let mut disk = Disk { rows, volume, stub: sources[0].0.clone() };
    for (stub, _) in sources {
        copies.add_copy(stub);
    }
    loop {
        match copies.advance(&|_, _, _| false) {
            Ok(MergeProgress::NeedsRows(at, rows)) => {
                let mut wanted = sources[at].1.range(rows.wanted().unwrap());
                let first: Vec<_> =
                    wanted.by_ref().take(3).map(|it| (it.0.clone(), it.1.clone())).collect();
                rows.supply(first, wanted.next().is_some());
            }
            Ok(MergeProgress::Paused) => disk.write(|writes| {
                let Some(draft) = copies.draft().filter(|it| it.is_changed()) else { return };
                draft.spill(writes);
                draft.unload();
                spilled_max = writes.len().max(spilled_max);
            }),
            Ok(MergeProgress::Done(merged)) => {
                assert!(disk.store(&merged.unwrap()) < 20_000, "the result was kept in memory");
                return (disk.audited(), spilled_max);
            }
            Err(miss) => assert_eq!(miss, Miss::Later),
        }
    }
}

#[test]
fn two_copies_that_have_lost_different_rows_give_all_elements_and_no_removed_one() {
    let (mut cluster, start) = filled(Kind::List, 14);
    let mut disk = Disk::with(&start, Shape::TINY);
    let state = changed(&mut cluster, 0, &disk.open(), |it| it.remove_range(2..7));
    disk.store(&state);
    let (rows, mut damaged) = (disk.rows.0.lock().unwrap().clone(), 0);
    for (at, first) in rows.keys().enumerate() {
        let read = |name: &[u8]| Ok::<_, ()>(rows.get(name).filter(|_| name != first).cloned());
        damaged += usize::from(is_intact(&disk.stub, read) == Ok(false));
        // A patch and its base are one page.
        let is_other_page =
            |key: &&Bytes| base_of(&rows[*key]).map(Name::Page) != Name::of_key(first);
        for second in rows.keys().skip(at + 1).filter(is_other_page) {
            let without = |lost| rows.clone().into_iter().filter(|(key, _)| key != lost).collect();
            let (merged, _) = salvage_merge(&disk.stub, &[first, second].map(without));
            assert_eq!(merged.contents(), run(|| state.resident()).contents());
        }
    }
    disk.audited();
    assert_eq!(damaged, disk.rows.0.lock().unwrap().len(), "exactly the rows in use are needed");
}

#[test]
fn a_long_copy_without_its_root_is_salvaged_in_small_steps() {
    for kind in [Kind::List, Kind::SortedSet] {
        let (mut cluster, start) = filled(kind, 600);
        let mut disk = Disk::with(&start, Shape::TINY);
        let change = |it: &mut Contents| {
            it.remove_range(100..180);
            (0..500).step_by(17).for_each(|number| put(it, number, 1));
        };
        let state = changed(&mut cluster, 0, &disk.open(), change);
        disk.store(&state);
        let mut rows = disk.rows.0.lock().unwrap().clone();
        let (of_intact, _) = salvage_merge(&disk.stub, &[rows.clone()]);
        rows.remove(&disk.volume.key(Name::Root));
        // The orphans need several scans.
        let (merged, spilled_max) = salvage_merge(&disk.stub, &[rows]);
        assert_eq!(merged.contents(), run(|| state.resident()).contents());
        assert_eq!(merged, of_intact);
        assert!(spilled_max < 150, "{spilled_max} rows");
    }
}
