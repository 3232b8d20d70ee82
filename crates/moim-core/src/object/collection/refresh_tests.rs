//! Tests that a refresh undoes no concurrent change, and keeps the laws of the join.

use proptest::prelude::*;

use super::laws::{history, play};
use super::testing::Write::{
    self, Assign, Expire, HDel, HExpire, HIncr, HSet, Incr, Remove, Set, SetBit, SetBits, Take,
    Touch,
};
use super::testing::{Cluster, join};
use super::tests::{cluster_after, split};
use super::{Contents, Diverged};
use crate::clock::Hlc;
use crate::object::Object;

const LATE_MS: u64 = 1_000_000;

fn contents_at(cluster: &Cluster, at: usize) -> Contents {
    cluster.replicas[at].object.as_ref().unwrap().collection(0).unwrap().contents()
}

#[test]
fn a_removed_field_stays_removed_when_its_receipt_is_dropped() {
    let mut cluster = cluster_after(&[HSet("a", "x"), HSet("b", "x")]);
    cluster.write(1, HSet("a", "y"));
    cluster.write(1, HDel("a"));
    cluster.write(2, HExpire("a", LATE_MS));
    assert_eq!(cluster.healed(), "b=x");
    cluster.settle(&[0, 1, 2]);
    cluster.write(0, HSet("b", "y"));
    assert_eq!(cluster.healed(), "b=y");
    assert_eq!(contents_at(&cluster, 0).stored().len(), 1);
}

#[test]
fn a_removal_leaves_a_refreshed_value_that_it_has_not_seen() {
    let after = |write| split(&[HSet("a", "1")], &[write, HExpire("a", 90)], &[HDel("a")]);
    assert_eq!(after(HSet("a", "2")), "a=2@90");
    assert_eq!(after(HIncr("a", 5)), "a=5@90");
}

#[test]
fn a_later_element_does_not_bring_back_a_refreshed_one() {
    assert_eq!(split(&[HSet("a", "x")], &[Remove], &[HSet("b", "x"), HExpire("a", 90)]), "b=x");
}

#[test]
fn increments_add_up_after_one_side_has_refreshed_the_string() {
    assert_eq!(split(&[Set], &[Incr(1)], &[Touch, Incr(2)]), "103");
}

#[test]
fn a_late_patch_follows_the_same_rule() {
    let after = |command: fn(&mut Contents), meanwhile| {
        let mut cluster = cluster_after(&[HSet("a", "x"), HSet("b", "x")]);
        let read = cluster.replicas[0].object.as_ref().unwrap().written();
        let mut contents = contents_at(&cluster, 0);
        command(&mut contents);
        cluster.write(0, meanwhile);
        let diverged = Diverged { read, ran: Hlc::from_millis(50) };
        let base = Some(contents_at(&cluster, 0));
        let patched = Contents::patched(base, &contents.to_patch(), Some(diverged)).unwrap();
        cluster.store(0, &patched, false);
        cluster.healed()
    };
    let refresh = |it: &mut Contents| it.set_field_deadline(b"a", 90);
    assert_eq!(after(refresh, HDel("a")), "b=x");
    assert_eq!(after(refresh, HSet("a", "y")), "a=y b=x");
    assert_eq!(after(refresh, HDel("b")), "a=x@90");
    assert_eq!(after(|it| _ = it.remove(b"a"), HExpire("a", 90)), "b=x");
}

fn change() -> impl Strategy<Value = Write> {
    prop::sample::select(vec![
        Set,
        Assign,
        Remove,
        Take,
        Incr(1),
        Incr(2),
        SetBits(2),
        SetBit(6),
        HSet("a", "x"),
        HSet("a", "1"),
        HSet("b", "x"),
        HIncr("a", 1),
        HDel("a"),
        HDel("b"),
        Write::Push("x"),
        Write::Pop,
    ])
}

fn refresh() -> impl Strategy<Value = Write> {
    prop::sample::select(vec![Expire(LATE_MS), Expire(0), HExpire("a", 0), Touch])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn refreshes_on_other_replicas_change_no_value(
        before in prop::collection::vec(prop_oneof![3 => change(), 1 => refresh()], 1..4),
        writes in prop::collection::vec(
            prop_oneof![(Just(1), change()), (prop_oneof![Just(0), Just(2)], refresh())],
            1..8,
        ),
        is_of_release in any::<bool>(),
    ) {
        let mut cluster = Cluster::new();
        cluster.marks_refreshes = !is_of_release;
        for write in before {
            cluster.write(0, write);
        }
        cluster.heal();
        cluster.marks_refreshes = true;
        for (at, write) in writes {
            cluster.write(at, write);
        }
        let changed = cluster.shown(1);
        prop_assert_eq!(&cluster.healed(), &changed);
        cluster.settle(&[0, 1]);
        prop_assert_eq!(cluster.healed(), changed);
    }

    #[test]
    fn histories_with_many_refreshes_obey_the_laws(
        events in history(prop_oneof![change(), refresh()]),
        picks in any::<[[prop::sample::Index; 3]; 20]>(),
    ) {
        let (mut cluster, mut states) = play(&events);
        cluster.healed();
        states.retain(|state| !matches!(state, Object::Collection(it) if it.is_remnant()));
        if states.is_empty() {
            return Ok(());
        }
        for picks in picks {
            let [a, b, c] = picks.map(|pick| pick.get(&states));
            prop_assert_eq!(join(a, b), join(b, a));
            prop_assert_eq!(join(&join(a, b), c), join(a, &join(b, c)));
        }
    }
}
