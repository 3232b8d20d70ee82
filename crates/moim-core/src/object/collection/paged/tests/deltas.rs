//! A mergeable delta must give the join with the whole state.

use proptest::sample::Index;

use super::super::super::testing::Write;
use super::*;

fn delta(new: &Collection, base: &Collection) -> Collection {
    let encoded = run(|| new.mergeable_after(base, NODE, u64::MAX).1);
    Object::decode(encoded).unwrap().stub().unwrap().clone()
}

fn joined(a: &Collection, b: &Collection) -> Option<Collection> {
    pageable(&join(&Object::Collection(a.clone()), &Object::Collection(b.clone()))).cloned()
}

fn assert_same(merged: &Collection, expected: &Collection) {
    let facts = |it: &Collection| (it.0.head.clone(), it.size(), it.kind(), it.contents());
    let merged = run(|| merged.resident());
    assert_eq!(&merged, expected);
    assert_eq!(facts(&merged), facts(expected));
    // In memory, a hidden field can make the next deadline too early. It must never be too late.
    let contents = expected.contents();
    for field in contents.range(0..contents.len()).filter(|it| it.expires_ms() != 0) {
        assert!(merged.next_field_deadline_ms().is_some_and(|at_ms| at_ms <= field.expires_ms()));
    }
}

/// Writes of one type, which conflict more often than those of [`any_write`].
fn hash_write() -> impl Strategy<Value = Write> {
    (prop::sample::select(&["a", "b", "c", "d"][..]), 0..8).prop_map(|(name, kind)| match kind {
        0..3 => Write::HSet(name, "5"),
        3 => Write::HIncr(name, 1),
        4 => Write::Expire(2_000),
        _ => Write::HDel(name),
    })
}

proptest! {
    #[test]
    fn a_delta_gives_the_join_on_every_copy_that_has_seen_its_base(
        events in prop_oneof![history(any_write()), history(hash_write())],
    ) {
        let (_, objects) = play(&events);
        let states: Vec<_> = objects.iter().filter_map(pageable).collect();
        let disks: Vec<_> = states.iter().map(|it| Disk::with(it, SMALLEST)).collect();
        let paged: Vec<_> = disks.iter().map(Disk::open).collect();
        for &base in &states {
            let follows = |it: &&&Collection| it.has_seen(base) && it.0.head.mark == base.0.head.mark;
            for &new in states.iter().filter(follows) {
                let stub = delta(new, base);
                assert_same(&stub.apply_delta(|_| Some(base.clone())).unwrap().finish(NODE).unwrap(), new);
                for (&copy, paged) in states.iter().zip(&paged) {
                    let merged = stub.merge_delta(copy, NODE);
                    let applies = copy.has_seen(base) && !copy.succeeds(new) && !new.succeeds(copy);
                    match joined(copy, new) {
                        Some(expected) if applies => {
                            assert_same(&merged.unwrap(), &expected);
                            assert_same(&run(|| paged.merge_changes(base, new, NODE)).unwrap(), &expected);
                        }
                        _ => prop_assert_eq!(merged, None),
                    }
                }
            }
        }
    }

    #[test]
    fn a_corrupt_mergeable_delta_is_rejected_or_safe_to_use(damages: [(Index, u8); 20]) {
        let (mut cluster, base) = filled(Kind::Hash, 12);
        let copy = changed(&mut cluster, 1, &base, |it| put(it, 3, 1));
        let new = changed(&mut cluster, 0, &base, |it| {
            it.remove_range(2..5);
            put(it, 8, 1);
        });
        for (at, byte) in damages {
            let mut bytes = new.mergeable_after(&base, NODE, u64::MAX).1.to_vec();
            *at.get_mut(&mut bytes) = byte;
            let object = Object::decode(bytes.into()).ok();
            if let Some(merged) = object.and_then(|it| it.stub()?.merge_delta(&copy, NODE)) {
                let merged = Object::Collection(merged.whole().clone());
                prop_assert_eq!(Object::decode(merged.encode()), Ok(merged));
            }
        }
    }
}

#[test]
fn a_trim_keeps_a_concurrent_item_and_costs_few_bytes_and_pages() {
    let (mut cluster, base) = filled(Kind::List, 30_000);
    let copy = changed(&mut cluster, 1, &base, |it| put(it, 10_000, 1));
    let new = changed(&mut cluster, 0, &base, |it| it.remove_range(3..20_000));
    assert!(new.mergeable_after(&base, NODE, u64::MAX).1.len() < 400);
    let mut disk = Disk::with(&copy, Shape::DEFAULT);
    let paged = disk.open();
    let stub = delta(&new, &base);
    disk.store(&run(|| stub.merge_delta(&paged, NODE)).unwrap());
    assert!(disk.take_reads() < 40);
    assert_eq!(disk.audited().size().elements, 10_004);
    assert_eq!(Some(disk.audited()), joined(&copy, &new));
}
