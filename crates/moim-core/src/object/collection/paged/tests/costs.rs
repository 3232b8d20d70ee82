//! Counts the rows that operations read and the bytes that they write.

use super::super::super::{Bitmap, BlockWrite, Diverged};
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

#[test]
fn a_large_trim_takes_the_counts_that_it_has_seen() {
    let (mut cluster, mut contents) = (Cluster::new(), Contents::new(Kind::SortedSet));
    for number in 0..20_000 {
        let score = f64::from(number);
        contents.put_score(
            format!("{number:06}").into(),
            score,
            (number % 5_000 == 7).then_some(score),
        );
    }
    let start = cluster.store(0, &contents, false);
    cluster.heal();
    let mut disk = Disk::with(&start, Shape { paged_bytes: 0, ..Shape::DEFAULT });
    disk.store(&changed(&mut cluster, 0, &disk.open(), |it| it.remove_by_score(0..19_990)));
    let reads = disk.take_reads();
    assert!(reads < 40, "{reads} of 1,900 pages");
    let other = changed(&mut cluster, 1, &start, |it| {
        _ = it.put_score("015007".into(), 15_008.0, Some(1.0));
    });
    let merged = disk.merge(&Header::Collection(other)).contents();
    assert_eq!(
        (merged.len(), merged.get(b"015007").unwrap().score().to_string()),
        (11, "1".to_owned())
    );
}

#[test]
fn the_patch_of_a_large_trim_reads_few_pages_and_keeps_later_writes() {
    for (kind, is_diverged) in
        [(Kind::List, true), (Kind::SortedSet, false), (Kind::SortedSet, true)]
    {
        let (mut cluster, start) = filled(kind, 20_000);
        let mut disk = Disk::with(&start, Shape { paged_bytes: 0, ..Shape::DEFAULT });
        let remove =
            if kind == Kind::List { Contents::remove_range } else { Contents::remove_by_score };
        let patch = attempt(|| {
            let mut contents = disk.open().contents();
            remove(&mut contents, 0..19_990);
            contents.to_patch()
        })
        .unwrap();
        let diverged =
            is_diverged.then(|| Diverged { read: start.written(), ran: start.written() });
        if is_diverged {
            disk.store(&changed(&mut cluster, 1, &disk.open(), |it| put(it, 9_000, 0)));
        }
        disk.take_reads();
        let apply = |it: &mut Contents| {
            *it = Contents::patched(Some(it.clone()), &patch, diverged).unwrap();
            assert!(kind == Kind::List || it.range_by_score(0..usize::MAX).len() == it.len());
        };
        disk.store(&changed(&mut cluster, 0, &disk.open(), apply));
        let reads = disk.take_reads();
        assert!(reads < 120, "{kind:?}: {reads} pages");
        assert_eq!(disk.audited().contents().len(), 10 + usize::from(is_diverged));
    }
}

/// Returns the rows that a rank, a page of a scan and a write read after a restart, and the bytes of a catch-up with ten writes.
fn costs_of_small_jobs(length: usize) -> [usize; 4] {
    let (mut cluster, start) = filled(Kind::SortedSet, length);
    let mut disk = Disk::with(&start, Shape { paged_bytes: 0, ..Shape::DEFAULT });
    attempt(|| disk.open().contents().rank_by_score(b"001234").unwrap()).unwrap();
    let rank = disk.take_reads();
    assert_eq!(attempt(|| disk.open().contents().scan(1 << 50, 10).1.len()), Ok(10));
    let scan = disk.take_reads();
    disk.store(&changed(&mut cluster.clone(), 0, &disk.open(), |it| put(it, 1_234, 5)));
    let write = disk.take_reads();
    let later =
        changed(&mut cluster, 1, &start, |it| (0..10).for_each(|at| put(it, at * length / 10, at)));
    [rank, scan, write, disk.mirror(&later)]
}

#[test]
fn small_jobs_cost_at_most_twice_as_much_at_ten_times_the_size() {
    let (small, large) = (costs_of_small_jobs(5_000), costs_of_small_jobs(50_000));
    assert!(
        small.iter().zip(&large).all(|(small, large)| *large <= 2 * small),
        "{small:?} and {large:?}"
    );
}
