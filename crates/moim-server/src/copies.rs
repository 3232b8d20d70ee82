//! Stores the number of replicas and the mode that each namespace had when it was first served, and
//! refuses a configuration that changes them.
//!
//! A different number would change the owners of existing keys without moving any data. New owners
//! would report keys as missing. Former owners would miss deletions, and bring the deleted values
//! back if they became owners again. `moim namespace set` changes the number safely, and the
//! configured one no longer applies after that.
//!
//! Stored keys keep their mode. The replicas of an available namespace may differ, and consensus
//! would never repair them. A consistent namespace has no tombstones, so merging its replicas would
//! bring deleted keys back.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes};
use moim_core::NamespaceId;
use moim_core::ring::{Copies, PartitionCount, SLOTS};
use moim_protocol::namespace::{Mode, Namespace, Namespaces};
use moim_protocol::{keyspace, wire};
use moim_storage::{Durability, Engine, Family, PageLimit, StorageError, Write};

use super::error::ServerError;

/// This bit of the stored value is set if copies are counted by data centre. The other seven bits
/// summarise their distribution.
const BY_CENTRE: u8 = 0x80;

/// Added to the number of replicas of a consistent namespace, which is at most 16.
const CONSISTENT: u8 = 0x20;

/// Like [`BY_CENTRE`] for a consistent namespace, with six bits for the data centres.
const CONSISTENT_BY_CENTRE: u8 = 0x40;

/// An id and a number.
const ENTRY_BYTES: usize = 5;

/// Refuses namespaces that had another mode or number of copies when something was stored, and remembers the new ones.
pub(super) fn check(engine: &dyn Engine, namespaces: &Namespaces) -> Result<(), ServerError> {
    let known = stored(engine)?;
    let mut all = known.clone();
    let record = engine.get(Family::Meta, keyspace::META_RECORD)?;
    let record = record.and_then(|record| wire::decode_record(record).ok());
    let is_agreed = |id| record.as_ref().is_some_and(|record| record.namespaces.contains_key(&id));
    for namespace in namespaces.all().filter(|namespace| !is_agreed(namespace.id())) {
        let now = mark(namespace);
        let had = all.insert(namespace.id(), now).unwrap_or(now);
        // A consistent namespace may have votes although it has no keys.
        let may_have_voted = mode_of(had) == Mode::Consistent && record.is_some();
        let origin = namespace.origin();
        let id = record.as_ref().map_or(origin, |it| it.replacements.current.of(origin).id);
        if had != now && (may_have_voted || holds_data(engine, id)?) {
            return Err(refusal(namespace, had));
        }
    }
    if all != known {
        let key = Bytes::from_static(keyspace::META_COPIES);
        let put = Write::Put { family: Family::Meta, key, value: encode(&all) };
        engine.apply(&[vec![put]], Durability::Synced)?;
    }
    Ok(())
}

/// The stored byte for a namespace's mode and number of replicas.
fn mark(namespace: &Namespace) -> u8 {
    let centres = || moim_core::fingerprint(namespace.n.to_string().as_bytes()).to_be_bytes()[0];
    match (namespace.mode, &namespace.n) {
        (Mode::Available, Copies::Anywhere(n)) => *n,
        (Mode::Available, Copies::Within(_)) => centres() | BY_CENTRE,
        (Mode::Consistent, Copies::Anywhere(n)) => n | CONSISTENT,
        (Mode::Consistent, Copies::Within(_)) => {
            (centres() % CONSISTENT_BY_CENTRE) | CONSISTENT_BY_CENTRE
        }
    }
}

fn mode_of(mark: u8) -> Mode {
    if (CONSISTENT..BY_CENTRE).contains(&mark) { Mode::Consistent } else { Mode::Available }
}

/// The error for a namespace that was served with the mark `had`.
fn refusal(policy: &Namespace, had: u8) -> ServerError {
    let namespace = policy.name.clone();
    if mode_of(had) != policy.mode {
        return ServerError::Mode { namespace, had: mode_of(had), now: policy.mode };
    }
    let is_number = had < CONSISTENT_BY_CENTRE;
    let had = if is_number { (had % CONSISTENT).to_string() } else { "other".to_owned() };
    ServerError::Copies { namespace, had, now: policy.n.to_string() }
}

fn stored(engine: &dyn Engine) -> Result<BTreeMap<NamespaceId, u8>, StorageError> {
    let Some(mut stored) = engine.get(Family::Meta, keyspace::META_COPIES)? else {
        return Ok(BTreeMap::new());
    };
    let mut all = BTreeMap::new();
    while stored.remaining() >= ENTRY_BYTES {
        all.insert(NamespaceId(stored.get_u32()), stored.get_u8());
    }
    Ok(all)
}

fn encode(all: &BTreeMap<NamespaceId, u8>) -> Bytes {
    let mut value = Vec::with_capacity(all.len() * ENTRY_BYTES);
    for (id, n) in all {
        value.put_u32(id.0);
        value.put_u8(*n);
    }
    value.into()
}

/// Searches every possible partition. That takes a fraction of a second, and happens only if the
/// number of copies has changed.
fn holds_data(engine: &dyn Engine, namespace: NamespaceId) -> Result<bool, StorageError> {
    let one = PageLimit { entries_max: 1, bytes_max: 1 };
    let all = PartitionCount::new(u64::from(SLOTS)).expect("a slot may be a partition of its own");
    for partition in all.all() {
        let (from, to) = keyspace::data_range(partition, namespace, 0);
        if !engine.scan(Family::Data, &from..&to, one)?.entries.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use moim_storage::memory::MemoryEngine;

    use super::*;

    fn namespaces(n: u8) -> Namespaces {
        let carts = Namespace { n: n.into(), ..Namespace::new("carts") };
        Namespaces::new(&Namespace::new("0"), vec![carts]).unwrap()
    }

    #[test]
    fn another_mode_is_refused_once_there_is_data() {
        let all = |policy: &Namespace| Namespaces::new(&Namespace::new("0"), vec![policy.clone()]);
        for n in ["1", "3", "15", "seoul:2,oregon:1"] {
            let available = Namespace { n: n.parse().unwrap(), ..Namespace::new("jobs") };
            let consistent = available.clone().consistent();
            for (served, other) in [(&available, &consistent), (&consistent, &available)] {
                let engine = MemoryEngine::new(None);
                check(&engine, &all(other).unwrap()).unwrap();
                check(&engine, &all(served).unwrap()).unwrap();
                let partition = PartitionCount::DEFAULT.partition(7).unwrap();
                let (key, _) = keyspace::data_range(partition, served.id(), 9);
                let put = Write::Put { family: Family::Data, key, value: "value".into() };
                engine.apply(&[vec![put]], Durability::Synced).unwrap();
                let refused = check(&engine, &all(other).unwrap()).unwrap_err();
                let ServerError::Mode { had, now, .. } = refused else { panic!("{refused}") };
                assert_eq!((had, now), (served.mode, other.mode));
                check(&engine, &all(served).unwrap()).unwrap();
            }
        }
    }

    #[test]
    fn the_marks_of_released_data_keep_their_meaning() {
        assert_eq!(mark(&Namespace::new("carts")), 3);
        assert!((1..=16).chain(BY_CENTRE..=u8::MAX).all(|mark| mode_of(mark) == Mode::Available));
        let jobs = Namespace::new("jobs").consistent();
        let refused = refusal(&Namespace { n: 5.into(), ..jobs.clone() }, mark(&jobs));
        assert!(matches!(refused, ServerError::Copies { had, .. } if had == "3"));
    }

    #[test]
    fn another_number_of_copies_is_refused_once_there_is_data() {
        let engine = MemoryEngine::new(None);
        check(&engine, &namespaces(3)).unwrap();
        check(&engine, &namespaces(2)).unwrap();
        let put_into = |name| {
            let partition = PartitionCount::DEFAULT.partition(7).unwrap();
            let (key, _) = keyspace::data_range(partition, NamespaceId::of_name(name), 9);
            let put = Write::Put { family: Family::Data, key, value: "value".into() };
            engine.apply(&[vec![put]], Durability::Synced).unwrap();
        };
        put_into("0");
        check(&engine, &namespaces(3)).unwrap();
        check(&engine, &namespaces(2)).unwrap();
        put_into("carts");
        check(&engine, &namespaces(2)).unwrap();
        let refused = check(&engine, &namespaces(3)).unwrap_err();
        let ServerError::Copies { had, now, .. } = &refused else { panic!("{refused}") };
        assert_eq!((had.as_str(), now.as_str()), ("2", "3"));
        let n = "seoul:2".parse().unwrap();
        let elsewhere = Namespace { n, ..Namespace::new("carts") };
        let elsewhere = Namespaces::new(&Namespace::new("0"), vec![elsewhere]).unwrap();
        check(&engine, &elsewhere).unwrap_err();
        let fewer = Namespaces::new(&Namespace::new("0"), Vec::new()).unwrap();
        check(&engine, &fewer).unwrap();
        check(&engine, &namespaces(3)).unwrap_err();
    }
}
