//! One scenario for each rule of merging.

use super::testing::Cluster;
use super::testing::Write::{
    self, Del, Expire, HDel, HExpire, HIncr, HSet, Insert, LSet, Pop, Push, Replace, SAdd, Set,
    ZIncr,
};
use super::{Amount, Contents, Kind};
use crate::object::{Object, is_plain_value};

/// Returns a cluster in which all replicas have these writes.
pub(super) fn cluster_after(writes: &[Write]) -> Cluster {
    let mut cluster = Cluster::new();
    for &write in writes {
        cluster.write(0, write);
    }
    cluster.heal();
    cluster
}

/// Returns the result of a split in which one side writes first and the other side later.
pub(super) fn split(before: &[Write], first: &[Write], later: &[Write]) -> String {
    let mut cluster = cluster_after(before);
    for (at, writes) in [first, later].into_iter().enumerate() {
        for &write in writes {
            cluster.write(at, write);
        }
    }
    cluster.healed()
}

fn head_of(cluster: &Cluster) -> &super::Head {
    let Some(Object::Collection(collection)) = &cluster.replicas[0].object else {
        panic!("no collection")
    };
    &collection.0.head
}

#[test]
fn both_sides_keep_their_elements_and_the_later_value_of_a_field_wins() {
    assert_eq!(
        split(&[], &[HSet("a", "1"), HSet("b", "1")], &[HSet("b", "2"), HSet("c", "2")]),
        "a=1 b=2 c=2"
    );
    assert_eq!(split(&[SAdd("a")], &[SAdd("b")], &[SAdd("b"), SAdd("c")]), "a b c");
}

#[test]
fn a_removal_removes_only_what_it_has_seen() {
    assert_eq!(
        split(&[HSet("a", "0"), HSet("b", "0")], &[HSet("a", "1")], &[HDel("a"), HDel("b")]),
        "a=1"
    );
    assert_eq!(split(&[Push("a")], &[Pop, Push("b")], &[Pop]), "b");
}

#[test]
fn set_and_del_outrank_later_writes_that_have_not_seen_them() {
    assert_eq!(split(&[HSet("a", "0")], &[Del], &[HSet("b", "1")]), "");
    assert_eq!(split(&[], &[Set], &[Push("a")]), "100");
    assert_eq!(split(&[HSet("a", "0")], &[Del, HSet("c", "1")], &[HSet("b", "1")]), "c=1");
    assert_eq!(split(&[HSet("a", "0")], &[Replace("c")], &[HSet("b", "1")]), "c=0");
}

#[test]
fn increments_add_up_unless_the_value_was_set() {
    assert_eq!(split(&[], &[HIncr("n", 1), HIncr("n", 2)], &[HIncr("n", 4)]), "n=7");
    assert_eq!(
        split(&[HSet("n", "10"), HIncr("n", 1)], &[HIncr("n", 2)], &[HIncr("n", -4)]),
        "n=9"
    );
    assert_eq!(split(&[HSet("n", "10")], &[HSet("n", "20")], &[HIncr("n", 1)]), "n=20");
    assert_eq!(split(&[ZIncr("m", 1.5)], &[ZIncr("m", 2.0)], &[ZIncr("m", 0.25)]), "m=3.75");
    assert_eq!(split(&[], &[ZIncr("m", f64::INFINITY)], &[ZIncr("m", -1.0)]), "m=inf");
}

#[test]
fn the_deadline_of_a_field_belongs_to_its_value() {
    let (before, expire) = ([HSet("n", "1")], [HExpire("n", 90)]);
    assert_eq!(split(&before, &expire, &[HExpire("n", 60)]), "n=1@60");
    assert_eq!(split(&before, &expire, &[HExpire("n", 0)]), "n=1");
    assert_eq!(split(&before, &[HSet("n", "2")], &expire), "n=2");
    assert_eq!(split(&before, &[HIncr("n", 5)], &expire), "n=6@90");
    assert_eq!(split(&before, &expire, &[HIncr("n", 5)]), "n=6");
    assert_eq!(split(&before, &[HDel("n")], &expire), "");
}

#[test]
fn a_hash_is_missing_once_all_its_fields_have_expired() {
    let mut cluster =
        cluster_after(&[HSet("a", "1"), HSet("b", "2"), HExpire("a", 50), HExpire("b", 60)]);
    cluster.now_ms = 59;
    assert_ne!(cluster.shown(1), "");
    cluster.now_ms = 60;
    assert_eq!(cluster.shown(1), "");
}

#[test]
fn concurrent_float_increments_of_a_field_add_up() {
    let with = |amount: f64, at| {
        let mut cluster = Cluster::new();
        let mut contents = Contents::new(Kind::Hash);
        contents.put_field("n".into(), amount.to_string().into(), Some(Amount::Float(amount)));
        cluster.store(at, &contents, false);
        cluster.replicas[at].object.clone().unwrap()
    };
    let mut cluster = Cluster::new();
    cluster.take(0, &with(0.1, 1));
    cluster.take(0, &with(0.2, 2));
    assert_eq!(cluster.shown(0), "n=0.3");
}

#[test]
fn a_counter_stays_small_and_exact_through_many_epochs() {
    let mut cluster = Cluster::new();
    for _ in 0..200 {
        for at in 0..3 {
            cluster.restart(at);
            cluster.write(at, HIncr("n", 1));
        }
        cluster.settle(&[0, 1, 2]);
    }
    assert_eq!(cluster.healed(), "n=600");
    cluster.write(0, HIncr("n", 1));
    assert!(cluster.replicas[0].object.as_ref().unwrap().encode().len() < 300);
}

#[test]
fn concurrent_pushes_keep_their_order_and_leave_room_between_them() {
    let mut cluster = cluster_after(&[Push("x")]);
    for (at, item) in [(0, "a1"), (1, "b1"), (0, "a2"), (1, "b2")] {
        cluster.write(at, Push(item));
    }
    let merged = cluster.healed();
    let mut items: Vec<&str> = merged.split(' ').collect();
    assert_eq!(items.iter().map(|item| item.chars().last().unwrap()).collect::<String>(), "x1122");
    cluster.write(2, Insert(2, "new"));
    items.insert(2, "new");
    assert_eq!(cluster.healed(), items.join(" "));
}

#[test]
fn an_item_that_both_sides_replace_stays_one_item() {
    assert_eq!(split(&[Push("a"), Push("b")], &[LSet(0, "1")], &[LSet(0, "2")]), "2 b");
}

#[test]
fn the_type_that_was_written_last_is_seen_and_the_next_write_removes_the_other() {
    let mut cluster = Cluster::new();
    cluster.write(0, HSet("a", "1"));
    cluster.write(1, Push("b"));
    assert_eq!(cluster.healed(), "b");
    cluster.write(2, Pop);
    assert_eq!(cluster.healed(), "");
}

#[test]
fn a_collection_that_follows_a_forgotten_deletion_outranks_it() {
    let mut cluster = cluster_after(&[Del]);
    cluster.settle(&[0]);
    cluster.write(0, SAdd("a"));
    cluster.write(1, SAdd("b"));
    assert_eq!(cluster.healed(), "a b");
}

#[test]
fn an_earlier_life_of_the_key_does_not_come_back() {
    let mut cluster = cluster_after(&[HSet("old", "1"), Expire(10)]);
    cluster.now_ms = 20;
    cluster.settle(&[0]);
    cluster.write(0, HSet("new", "1"));
    assert_eq!(cluster.healed(), "new=1");
}

#[test]
fn a_remnant_does_not_strip_a_key_that_was_refreshed() {
    let mut cluster = cluster_after(&[HSet("a", "1"), Expire(10)]);
    cluster.write(0, Expire(100_000));
    cluster.now_ms = 5_000;
    cluster.reclaim(1);
    let remnant = cluster.replicas[1].object.clone().unwrap();
    assert!(!is_plain_value(&remnant.encode()));
    assert_eq!(remnant.digest(), cluster.replicas[2].object.as_ref().unwrap().digest());
    assert_eq!(cluster.healed(), "a=1");
}

#[test]
fn two_sides_that_restart_an_expired_key_keep_each_others_elements() {
    let mut cluster = cluster_after(&[HSet("old", "1"), Expire(10)]);
    cluster.write(2, HSet("unseen", "1"));
    cluster.now_ms = 5_000;
    cluster.reclaim(1);
    cluster.write(0, HSet("a", "1"));
    cluster.write(1, HSet("b", "1"));
    assert_eq!(cluster.healed(), "a=1 b=1");
}

#[test]
fn the_later_deadline_wins() {
    let mut cluster = cluster_after(&[SAdd("a")]);
    cluster.write(0, Expire(50));
    cluster.write(1, Expire(0));
    cluster.now_ms = 100;
    assert_eq!(cluster.healed(), "a");
}

#[test]
fn the_head_of_a_queue_does_not_grow() {
    let mut cluster = cluster_after(&[Push("first")]);
    for round in 0..100 {
        cluster.restart(round % 3);
        cluster.write(round % 3, Push("next"));
        cluster.write(round % 3, Pop);
        cluster.settle(&[0, 1, 2]);
    }
    assert_eq!(head_of(&cluster).writers.len(), 1);
}

#[test]
fn a_write_shares_the_elements_that_it_does_not_change() {
    let mut contents = Contents::new(Kind::List);
    (0..20_000).for_each(|rank| contents.insert_item(rank, "item".into()));
    let mut cluster = Cluster::new();
    let before = cluster.store(0, &contents, false);
    let mut contents = before.contents();
    contents.remove_at(0);
    let (before, after) = (before.elements(), cluster.store(0, &contents, false).elements());
    assert!(before.iter().skip(1).zip(after.iter()).all(|(a, b)| std::sync::Arc::ptr_eq(a, b)));
}

/// The bytes are those of disk format 3. If this test fails, stored data can no longer be read.
#[test]
fn the_encoding_is_stable() {
    let mut cluster = cluster_after(&[Del]);
    cluster.marks_refreshes = false;
    for (at, write) in [(0, HIncr("n", -2)), (1, ZIncr("m", 0.5)), (2, Push("a")), (2, Expire(900))]
    {
        cluster.write(at, write);
    }
    cluster.heal();
    let encoded = cluster.replicas[0].object.as_ref().unwrap().encode();
    assert_eq!((encoded.len(), crate::fingerprint(&encoded)), (218, 17_984_348_681_633_837_877));
}
