//! One scenario for each [`Rule`]. It passes as it is, and fails without the rule.

use super::*;
use crate::clock::Dot;
use crate::object::Version;

#[test]
fn a_changed_page_is_unreadable() {
    Rule::PageChecksum.check(|| {
        let disk = Disk::with(&filled(Kind::List, 9).1, Shape::TINY);
        let key = disk.volume.key(Name::Page(0));
        let mut page = disk.rows.read(&key, false).unwrap().unwrap().to_vec();
        *page.last_mut().unwrap() ^= 1;
        disk.write(|writes| writes.push((key, Some(page.into()))));
        assert_eq!(attempt(|| disk.open().resident()), Err(Miss::Unreadable));
    });
}

#[test]
fn a_trim_leaves_no_page_and_no_entry_behind() {
    for (rule, kind) in
        [(Rule::SubtreeIsGarbage, Kind::List), (Rule::IndexFollowsRemovals, Kind::SortedSet)]
    {
        rule.check(move || {
            let (mut cluster, start) = filled(kind, 100);
            let mut disk = Disk::with(&start, Shape::TINY);
            disk.store(&changed(&mut cluster, 0, &disk.open(), |it| it.remove_range(0..90)));
            assert_eq!(disk.audited().contents().len(), 10);
        });
    }
}

#[test]
fn concurrent_writes_of_the_same_fields_merge() {
    for rule in [Rule::KeyInOneLeaf, Rule::MergeKeepsUnseen] {
        rule.check(|| {
            let (mut cluster, start) = filled(Kind::Hash, 9);
            let [ours, theirs] =
                [0, 1].map(|at| changed(&mut cluster, at, &start, |it| put(it, 4, at)));
            let merged = Disk::with(&ours, SMALLEST).merge(&Header::Collection(theirs.clone()));
            assert_eq!(merged, ours.merge(&theirs));
        });
    }
}

#[test]
fn a_concurrent_revision_of_the_key_removes_the_earlier_elements() {
    Rule::DeletionFilters.check(|| {
        let (mut cluster, start) = filled(Kind::Hash, 9);
        let later = changed(&mut cluster, 0, &start, |it| put(it, 20, 0));
        let string = Version::of_value(start.written(), Dot::LAST, Bytes::new());
        let revision = Version { base: Some(start.base().into()), ..string.header() };
        let merged = Disk::with(&later, SMALLEST).merge(&Header::Lww(revision));
        assert_eq!(merged.contents().len(), 1);
    });
}

#[test]
fn a_mirror_of_two_different_states_is_not_complete() {
    Rule::MirrorSum.check(|| {
        let (mut cluster, old) = filled(Kind::Hash, 12);
        let middle = changed(&mut cluster, 0, &old, |it| put(it, 1, 1));
        let new = changed(&mut cluster, 0, &middle, |it| put(it, 11, 1));
        let [own, first, second] = [&old, &middle, &new].map(|it| Disk::with(it, SMALLEST));
        let (mut mirror, mut source) = (Mirror::new(own.version(), &stub_of(&new)), first.open());
        while let Some(request) = mirror.request() {
            mirror.add_answer(source.answer_spans(request, 500).unwrap()).unwrap();
            while run(|| mirror.step()) {}
            source = second.open();
        }
        assert!(run(|| mirror.finish()).is_none());
    });
}
