//! Tests of the views, and of the edits that they leave.

use super::*;
use crate::program::Unfinished;
use crate::testing::{NOW_MS, command, run};
use crate::{TtlPolicy, wrong_type};

fn keys_with(rules: Rules) -> Keys {
    let mut keys = Keys::new(rules);
    keys.load("k".into(), Held::Missing);
    keys.begin(NOW_MS);
    keys
}

fn push(keys: &mut Keys, item: &'static str) -> Result<(), Reply> {
    let mut list = keys.list(b"k")?;
    list.push_back(item.into());
    keys.save(b"k", list)
}

#[test]
fn other_types_cannot_use_a_collection() {
    let mut keys = keys_with(Rules::default());
    push(&mut keys, "a").unwrap();
    assert_eq!(keys.kind(b"k").unwrap().map(KeyType::name), Some("list"));
    assert_eq!(keys.hash(b"k").unwrap_err(), wrong_type());
    assert_eq!(keys.string(b"k").unwrap_err(), wrong_type());
    assert_eq!(keys.edit(b"k", 1, |_| ()).unwrap_err(), wrong_type());
    keys.set(b"k", "text".into(), Expiry::Never).unwrap();
    assert_eq!(push(&mut keys, "b").unwrap_err(), wrong_type());
}

#[test]
fn an_emptied_collection_is_missing_and_starts_again_with_the_default_expiry() {
    let ttl = TtlPolicy { default_ms: 500, max_ms: 0 };
    let mut keys = keys_with(Rules { ttl, ..Rules::default() });
    push(&mut keys, "a").unwrap();
    keys.set_expiry(b"k", Expiry::At(NOW_MS + 9)).unwrap();
    push(&mut keys, "b").unwrap();
    assert_eq!(keys.expires_ms(b"k"), Ok(Some(NOW_MS + 9)));
    let mut list = keys.list(b"k").unwrap();
    list.remove_range(0..9);
    keys.save(b"k", list).unwrap();
    assert_eq!(keys.kind(b"k"), Ok(None));
    push(&mut keys, "c").unwrap();
    assert_eq!(keys.expires_ms(b"k"), Ok(Some(NOW_MS + 500)));
}

#[test]
fn an_unchanged_view_leaves_no_edit() {
    let mut set = Set::default();
    set.insert("a".into());
    let mut keys = Keys::default();
    keys.load("k".into(), Held::Collection(set.into_contents()));
    keys.begin(NOW_MS);
    let mut set = keys.members(b"k").unwrap();
    assert!(!set.insert("a".into()) && !set.remove(b"b"));
    keys.save(b"k", set).unwrap();
    assert_eq!((keys.end(), keys.into_edits().count()), (Ok(()), 0));
}

#[test]
fn a_write_beyond_the_pair_limit_undoes_its_whole_run() {
    let mut keys = keys_with(Rules { pair_bytes_max: 30, ..Rules::default() });
    push(&mut keys, "a").unwrap();
    keys.end().unwrap();
    keys.begin(NOW_MS);
    push(&mut keys, "b").unwrap();
    push(&mut keys, "c").unwrap();
    push(&mut keys, "an item of 19 bytes").unwrap_err();
    let refusal = Refusal::TooLarge { pair_bytes: 32, limit_bytes: 30 };
    assert_eq!(keys.end(), Err(Unfinished::Refused(refusal)));
    keys.begin(NOW_MS);
    assert!(keys.list(b"k").unwrap().iter().eq(["a"]));
}

#[test]
fn a_collection_above_the_limit_can_shrink() {
    let mut keys = keys_with(Rules::default());
    for item in ["a", "b", "c"] {
        push(&mut keys, item).unwrap();
    }
    keys.limit_pairs(5);
    let mut list = keys.list(b"k").unwrap();
    assert_eq!(list.pop_back(), Some("c".into()));
    assert_eq!(keys.save(b"k", list), Ok(()));
}

#[test]
fn a_namespace_without_collections_names_the_remedy() {
    let mut keys = keys_with(Rules { collections: Collections::Siblings, ..Rules::default() });
    push(&mut keys, "a").unwrap_err();
    assert!(format!("{:?}", keys.end()).contains("lww"));
}

#[test]
fn a_key_that_was_only_overwritten_is_read_before_it_becomes_a_collection() {
    let mut keys = Keys::default();
    run(&mut keys, &command("SET k v PXAT 1")).unwrap();
    keys.begin(NOW_MS);
    push(&mut keys, "a").unwrap();
    assert_eq!(keys.end(), Err(Unfinished::Unread(vec!["k".into()])));
    keys.load("k".into(), Held::Value(Value::new("old".into(), 0)));
    keys.begin(NOW_MS);
    push(&mut keys, "a").unwrap();
    assert_eq!(keys.end(), Ok(()));
    assert!(keys.into_edits().all(|edit| edit.independent));
}

#[test]
fn a_sorted_set_keeps_its_order_through_changes_and_its_snapshots_keep_theirs() {
    let order = |set: &SortedSet| set.iter().map(|(name, _)| name[0]).collect::<Vec<_>>();
    let mut set = SortedSet::default();
    for (name, score) in [("a", 2.0), ("c", -0.0), ("b", 0.0), ("d", f64::NEG_INFINITY)] {
        assert_eq!(set.insert(name.into(), score), None);
    }
    let snapshot = set.clone();
    assert_eq!(order(&set), b"dbca");
    set.add("b".into(), 5.0, 5.0);
    set.remove_range(0..1);
    assert_eq!((order(&set), order(&snapshot)), (b"cab".to_vec(), b"dbca".to_vec()));
    assert_eq!((set.rank(b"b"), set.partition_point(|_, score| score < 2.0)), (Some(2), 1));
}

#[test]
fn a_run_can_stop_at_its_first_unread_key() {
    let mut keys = keys_with(Rules { reads_before_writes: true, ..Rules::default() });
    keys.stop_at_unread_key();
    assert!(keys.set(b"first", "text".into(), Expiry::Never).is_err() && keys.is_refused());
    assert_eq!(keys.end(), Err(Unfinished::Unread(vec!["first".into()])));
}
