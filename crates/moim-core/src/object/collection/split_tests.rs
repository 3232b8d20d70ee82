//! Removals, deadlines and bitmaps that meet concurrent writes.

use super::testing::Cluster;
use super::testing::Write::{
    self, Expire, HDel, HExpire, HIncr, HSet, Incr, Push, Set, SetBits, Take, ZIncr, ZRem,
};
use super::tests::{cluster_after, split};
use super::{Amount, Collection, Contents, Kind, receipt};
use crate::object::{Object, Reclaim};

fn stored(cluster: &Cluster, at: usize) -> &Collection {
    let Some(Object::Collection(it)) = &cluster.replicas[at].object else {
        panic!("no collection")
    };
    it
}

#[test]
fn a_removed_count_does_not_come_back() {
    let (counted, more) = ([HIncr("n", 1_000)], [HIncr("n", 1)]);
    assert_eq!(split(&counted, &more, &[HDel("n"), HIncr("n", 5)]), "n=6");
    assert_eq!(split(&counted, &[HDel("n")], &more), "n=1");
    assert_eq!(split(&counted, &[HSet("n", "x"), HDel("n")], &more), "n=1");
    assert_eq!(split(&counted, &[HDel("n"), HSet("n", "7")], &more), "n=7");
    assert_eq!(split(&counted, &[HDel("n")], &[HExpire("n", 90)]), "");
    assert_eq!(split(&[HSet("n", "10")], &more, &[HDel("n"), HIncr("n", 5)]), "n=6");
    assert_eq!(split(&[ZIncr("m", 10.0)], &[ZIncr("m", 0.5)], &[ZRem("m")]), "m=0.5");
    assert_eq!(split(&[Set, Incr(1)], &[Incr(2)], &[Take, Incr(4)]), "6");
}

#[test]
fn repeated_removals_share_one_receipt_until_it_is_stable() {
    let mut cluster = cluster_after(&[HSet("a", "x"), HIncr("n", 1_000)]);
    cluster.write(0, HIncr("n", 1));
    for _ in 0..100 {
        cluster.write(1, HIncr("n", 5));
        cluster.write(1, HDel("n"));
    }
    assert!(stored(&cluster, 1).encode().len() < 250);
    cluster.settle(&[0, 1, 2]);
    cluster.write(2, HSet("a", "y"));
    assert_eq!(cluster.healed(), "a=y n=1");
    cluster.write(2, HIncr("n", 1));
    assert_eq!(cluster.healed(), "a=y n=2");
    assert_eq!(stored(&cluster, 0).size().elements, 2);
}

#[test]
fn the_receipts_of_a_collection_are_limited() {
    let (mut cluster, mut contents) = (Cluster::new(), Contents::new(Kind::Hash));
    for name in 0..2_000 {
        contents.put_field(name.to_string().into(), "1".into(), Some(Amount::Integer(1)));
    }
    let mut collection = cluster.store(0, &contents, false);
    for _ in 0..2 {
        let mut contents = collection.contents();
        contents.remove_range(0..1_000);
        collection = cluster.store(0, &contents, false);
    }
    assert!((receipt::BYTES_MAX - 100..=receipt::BYTES_MAX).contains(&collection.size().bytes));
    cluster.write(0, HSet("a", "x"));
    assert!(stored(&cluster, 0).size().bytes < receipt::REFILLED_BYTES_MAX + 100);
}

/// Lets replica 0 write before the key's deadline and replica 1 after it.
fn restarted(first: Write, in_time: &[Write], late: Write) -> Cluster {
    let mut cluster = cluster_after(&[first, Expire(20)]);
    for &write in in_time {
        cluster.write(0, write);
    }
    cluster.now_ms = 50;
    cluster.write(1, late);
    cluster
}

#[test]
fn a_restart_hides_nothing_if_the_deadline_was_moved_in_time() {
    let mut session = restarted(HSet("a", "1"), &[Expire(900), HSet("b", "2")], HSet("c", "3"));
    assert_eq!(session.shown(1), "c=3");
    session.write(0, Expire(990));
    assert_eq!(session.healed(), "a=1 b=2 c=3");
    assert_eq!(stored(&session, 1).expires_ms(), 990);
    assert_eq!(restarted(Incr(50), &[Expire(900), Incr(1)], Incr(1)).healed(), "52");
    assert_eq!(restarted(Push("x"), &[Expire(0)], Push("x")).healed(), "x x");
}

#[test]
fn a_restart_hides_the_old_elements_if_the_moved_deadline_has_passed_too() {
    let mut cluster = restarted(HSet("a", "1"), &[Expire(40), HSet("b", "2")], HSet("c", "3"));
    assert_eq!(cluster.healed(), "c=3");
    assert_eq!(stored(&cluster, 1).expires_ms(), 0);
    cluster.settle(&[0, 1, 2]);
    cluster.write(2, HSet("d", "4"));
    assert_eq!(cluster.healed(), "c=3 d=4");
    assert_eq!(stored(&cluster, 0).size().elements, 2);
}

#[test]
fn a_key_that_expires_again_and_again_stays_small() {
    let mut cluster = Cluster::new();
    for _ in 0..50 {
        cluster.write(0, Incr(1));
        cluster.write(0, Expire(cluster.now_ms + 5));
        assert_eq!(cluster.shown(0), "1");
        assert!(stored(&cluster, 0).size().elements <= 5);
        cluster.now_ms += 10;
    }
}

#[test]
fn compaction_keeps_an_expired_collection() {
    let cluster = cluster_after(&[HSet("a", "1"), Expire(20)]);
    assert_eq!(cluster.replicas[0].object.as_ref().unwrap().reclaim(1 << 40), Reclaim::Keep);
}

#[test]
fn a_deadline_for_a_plain_number_keeps_concurrent_increments() {
    assert_eq!(split(&[Set], &[Incr(50)], &[Expire(99)]), "150");
    assert_eq!(split(&[Set], &[Expire(99)], &[Incr(50)]), "150");
}

#[test]
fn the_bits_of_both_sides_stay_set() {
    assert_eq!(split(&[SetBits(0x40)], &[SetBits(1)], &[SetBits(2), Expire(99)]), "C");
    assert_eq!(split(&[Set], &[SetBits(2)], &[SetBits(4)]), "700");
    assert_eq!(split(&[Set], &[SetBits(2)], &[Incr(1)]), "101");
    assert_eq!(split(&[SetBits(0x40)], &[Set], &[SetBits(2)]), "100");
}
