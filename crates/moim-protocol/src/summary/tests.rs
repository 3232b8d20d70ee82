//! Compares summaries and due times with the objects that they describe.

use moim_core::NodeId;
use moim_core::clock::{Actor, Dot, Epoch, VersionVector};
use moim_core::merkle::Slice;
use moim_core::object::{Ancestors, Author, Content, Contents, Object, Siblings, Stamp};
use moim_storage::Reclaim;
use moim_storage::summary::{Due, NEVER};
use proptest::prelude::*;

use super::*;
use crate::stored::StoredObject;

const KEY: &[u8] = &[0; 12];
const NOW_MS: u64 = 1 << 40;
const LATER_MS: u64 = NOW_MS + 60_000;

fn actor(node: u64) -> Actor {
    Actor { node: NodeId(node), epoch: Epoch { run: u64::MAX, serial: 3 } }
}

fn string(node: u64, expires_ms: u64) -> Version {
    let dot = Dot { actor: actor(node), counter: 1 };
    Version {
        expires_ms,
        ..Version::of_value(Hlc::from_millis(NOW_MS + node), dot, vec![7; 2_048].into())
    }
}

fn hash(expires_ms: u64, expiring_fields: u8) -> Collection {
    let mut contents = Contents::new(Kind::Hash);
    for field in 0..10 {
        contents.put_field(vec![field].into(), vec![7; 200].into(), None);
    }
    for field in 0..expiring_fields {
        contents.set_field_deadline(&[field], LATER_MS + u64::from(field));
    }
    contents.set_expires_ms(expires_ms);
    let author = Author {
        time: Hlc::from_millis(NOW_MS),
        wall_ms: NOW_MS,
        complete: Hlc::ZERO,
        floor: Stamp { written: Hlc::ZERO, dot: Dot::LAST },
        independent: true,
        kept: None,
        fresh: actor(1),
        writers_max: None,
    };
    Collection::revise(None::<&Object>, &contents, &author)
}

fn siblings(deadlines: &[u64]) -> Object {
    let mut siblings = Siblings::new();
    for (node, &expires_ms) in (1..).zip(deadlines) {
        siblings.put(string(node, expires_ms), &VersionVector::new());
    }
    Object::Siblings(siblings)
}

fn objects() -> Vec<Object> {
    let base = Stamp { written: Hlc::ZERO, dot: Dot::LAST };
    let refreshed = Box::new(Ancestors { base, changed: Some(base) });
    let mut all = vec![
        Object::Lww(Version { base: Some(refreshed), ..string(1, LATER_MS) }),
        Object::Lww(string(1, 0)),
        Object::Lww(string(1, LATER_MS)),
        Object::Lww(Version { base: Some(string(9, 0).stamp().into()), ..string(1, LATER_MS) }),
        Object::Lww(Version { content: Content::Deleted, ..string(1, 0) }),
        Object::Collection(hash(0, 0)),
        Object::Collection(hash(LATER_MS, 0)),
        Object::Collection(hash(0, 5)),
        Object::Collection(hash(0, 10)),
        Object::Collection(hash(LATER_MS + 3, 10).to_large(NodeId(1))),
        siblings(&[LATER_MS, 0]),
        siblings(&[LATER_MS, 2 * LATER_MS]),
    ];
    all.extend(all.clone().iter().map(Object::emptied));
    all
}

#[test]
fn a_summary_gives_the_same_answers_as_its_object() {
    for object in objects() {
        let stored = StoredObject::new(object);
        let header = &stored.header;
        let summary = Summary::decode(SUMMARY_RULE.summary(KEY, &stored.encoded)).unwrap();
        assert_eq!(summary.digest(), header.digest());
        for wall_ms in LATER_MS - 1..LATER_MS + 12 {
            assert_eq!(summary.is_live(wall_ms), stored.is_live(wall_ms), "{summary:?}");
        }
        for horizon_ms in [0, LATER_MS] {
            let time =
                EvictionTime { horizon_ms, ..EvictionTime::at(Hlc::from_millis(NOW_MS + 5)) };
            assert_eq!(summary.is_hidden_by(time), time.hides(header), "{summary:?}");
        }
        assert!(summary.whole.as_ref().is_none_or(|it| *it == stored.encoded));
        assert_eq!(Summary { whole: None, ..summary }, Summary::of(header, stored.encoded.len()));
    }
}

#[test]
fn the_summary_of_a_session_is_small() {
    for object in [Object::Lww(string(1, LATER_MS)), Object::Collection(hash(LATER_MS, 0))] {
        assert!(SUMMARY_RULE.summary(KEY, &object.encode()).len() <= 48);
    }
}

#[test]
fn an_object_is_due_when_its_slices_end() {
    for object in objects() {
        let encoded = object.encode();
        let due = (SUMMARY_RULE.due)(KEY, &encoded);
        let is_kept = |wall_ms| keyspace::reclaim(&encoded, wall_ms, 0) == Reclaim::Keep;
        assert!(is_kept(due.reclaim_ms - 1));
        assert_eq!(is_kept(due.reclaim_ms), due.reclaim_ms == NEVER);
        let values = object.version_headers().filter(|it| it.value().is_some());
        let end_ms = values.map(|it| Slice::of(&it).end_ms()).max();
        assert_eq!(due.sweep_ms, end_ms.unwrap_or_else(|| object.written().millis()));
    }
    let long_clock = siblings(&[0; DUE_CLOCK_PAIRS + 1]);
    assert!(SUMMARY_RULE.sweep_ms(KEY, &long_clock.encode()) < LATER_MS);
}

#[test]
fn a_row_is_not_taken_for_an_object() {
    let (row, _) = keyspace::all_rows();
    let value = Object::Lww(string(1, LATER_MS)).encode();
    assert_eq!((SUMMARY_RULE.due)(&row, &value), Due::NEVER);
    assert!(SUMMARY_RULE.summary(&row, &value).is_empty());
}

proptest! {
    #[test]
    fn a_summary_decodes_only_if_its_object_does(
        object in proptest::sample::select(objects()),
        at in 0_usize..200,
        byte: u8,
    ) {
        let damage = |bytes: Bytes| {
            let mut damaged = bytes.to_vec();
            damaged[at % bytes.len()] = byte;
            Bytes::from(damaged)
        };
        let value = damage(object.encode());
        SUMMARY_RULE.sweep_ms(KEY, &value);
        let summary = Summary::decode(SUMMARY_RULE.summary(KEY, &value));
        prop_assert_eq!(summary.is_ok(), Object::decode(value).is_ok());
        // A damaged summary must not cause a panic either.
        _ = Summary::decode(damage(SUMMARY_RULE.summary(KEY, &object.encode()))).map(|it| it.digest());
    }
}
