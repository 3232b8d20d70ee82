//! Counts the rows that operations read and the bytes that they write.

use super::super::super::{Bitmap, BlockWrite};
use super::*;

#[test]
fn a_small_write_stores_a_small_part_of_its_pages() {
    const WRITES: usize = 300;
    for (kind, bytes_max) in [(Kind::List, 800), (Kind::Hash, 1_800), (Kind::SortedSet, 1_800)] {
        let (mut cluster, start) = filled(kind, 20_000);
        let (mut disk, mut bytes) = (Disk::with(&start, Shape::DEFAULT), 0);
        for write in 0..WRITES {
            let number = if kind == Kind::List { 900_000 } else { write * 7_919 % 20_000 };
            bytes +=
                disk.store(&changed(&mut cluster, 0, &disk.open(), |it| put(it, number, write)));
        }
        assert!(bytes / WRITES < bytes_max, "{kind:?}: {} bytes", bytes / WRITES);
        disk.audited();
    }
}

#[test]
fn a_trim_of_a_sorted_set_visits_only_the_members_that_it_keeps() {
    let (mut cluster, start) = filled(Kind::SortedSet, 20_000);
    // Every page has two writers.
    let start =
        changed(&mut cluster, 1, &start, |it| (0..2_000).for_each(|at| put(it, at * 10, at)));
    let mut disk = Disk::with(&start, Shape { paged_bytes: 0, ..Shape::DEFAULT });
    let (before, trim) = (disk.open(), |it: &mut Contents| it.remove_by_score(0..19_990));
    disk.store(&disk.apply_delta(&changed(&mut cluster.clone(), 0, &before, trim), Some(&before)));
    let reads = disk.take_reads();
    assert!(reads < 120, "{reads} of 1,900 pages");
    assert_eq!(disk.audited().contents(), changed(&mut cluster, 0, &start, trim).contents());
}

#[test]
fn a_scan_returns_long_names_whose_index_has_short_separators() {
    let (mut contents, name) = (Contents::new(Kind::Set), |it: usize| format!("{it:0900}"));
    (0..500).for_each(|number| _ = contents.put_member(name(number).into()));
    let state = Cluster::new().store(0, &contents, false);
    let paged = Disk::with(&state, Shape { paged_bytes: 0, ..Shape::DEFAULT }).open();
    assert!(paged.base_version().unwrap().trees.by_hash.bound().unwrap().bytes() < 50);
    let page = |state: &Collection| {
        let contents = state.contents();
        let (next, members) = contents.scan(1 << 50, 100);
        (next, members.into_iter().cloned().collect::<Vec<_>>())
    };
    assert_eq!(run(|| page(&paged)), page(&state));
}

#[test]
fn a_count_of_bits_reads_few_pages_and_unites_concurrent_blocks() {
    const BYTES: usize = 4 << 20;
    let (mut cluster, mut bitmap) = (Cluster::new(), Bitmap::default());
    bitmap.write(0, &vec![1; BYTES], BlockWrite::Unites);
    let start = cluster.store(0, &bitmap.into_contents(), false);
    let mut disk = Disk::with(&start, Shape::DEFAULT);
    let set = |byte| {
        move |it: &mut Contents| {
            let mut bitmap = Bitmap::of(it.clone()).unwrap();
            bitmap.write(2_000_000, &[byte], BlockWrite::Unites);
            *it = bitmap.into_contents();
        }
    };
    let bytes = disk.store(&changed(&mut cluster, 0, &disk.open(), set(3)));
    assert!(bytes < 1_000, "one bit wrote {bytes} bytes");
    disk.merge(&Header::Collection(changed(&mut cluster, 1, &start, set(5))));
    disk.take_reads();
    let count = || Bitmap::of(disk.open().contents()).unwrap().count_ones(5..BYTES);
    assert_eq!(attempt(count), Ok(BYTES as u64 - 5 + 2));
    assert!(disk.take_reads() < 20);
}
