//! Stores the number of replicas that each namespace had when it was first served, and refuses a
//! configuration that changes it.
//!
//! A different number would change the owners of existing keys without moving any data. New owners
//! would report keys as missing. Former owners would miss deletions, and bring the deleted values
//! back if they became owners again. `moim namespace set` changes the number safely, and the
//! configured one no longer applies after that.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes};
use moim_core::NamespaceId;
use moim_core::ring::{Copies, PartitionCount, SLOTS};
use moim_node::namespace::Namespaces;
use moim_node::{keyspace, wire};
use moim_storage::{Durability, Engine, Family, PageLimit, StorageError, Write};

use super::error::ServerError;

/// Set in what is kept where copies are counted by data centre: the rest says where, as far as seven bits can.
const BY_CENTRE: u8 = 0x80;

/// An id and a number.
const ENTRY_BYTES: usize = 5;

/// Refuses namespaces that had another number of copies when something was stored, and remembers the new ones.
pub(super) fn check(engine: &dyn Engine, namespaces: &Namespaces) -> Result<(), ServerError> {
    let known = stored(engine)?;
    let mut all = known.clone();
    let record = engine.get(Family::Meta, keyspace::META_RECORD)?;
    let record = record.and_then(|record| wire::decode_record(record).ok());
    let is_agreed = |id| record.as_ref().is_some_and(|record| record.namespaces.contains_key(&id));
    for namespace in namespaces.all().filter(|namespace| !is_agreed(namespace.id())) {
        let n = mark(&namespace.n);
        let had = all.insert(namespace.id(), n).unwrap_or(n);
        if had != n && holds_data(engine, namespace.id())? {
            return Err(ServerError::Copies {
                namespace: namespace.name.clone(),
                had: if had & BY_CENTRE == 0 { had.to_string() } else { "other".to_owned() },
                now: namespace.n.to_string(),
            });
        }
    }
    if all != known {
        let key = Bytes::from_static(keyspace::META_COPIES);
        let put = Write::Put { family: Family::Meta, key, value: encode(&all) };
        engine.apply(&[vec![put]], Durability::Synced)?;
    }
    Ok(())
}

/// What tells numbers of copies apart.
fn mark(n: &Copies) -> u8 {
    match n {
        Copies::Anywhere(n) => *n,
        Copies::Within(_) => {
            let [first, ..] = moim_core::fingerprint(n.to_string().as_bytes()).to_be_bytes();
            first | BY_CENTRE
        }
    }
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

/// Looks into every partition that any cluster may have: a fraction of a second, where the number was changed.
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
    use moim_node::namespace::Namespace;
    use moim_storage::memory::MemoryEngine;

    use super::*;

    fn namespaces(n: u8) -> Namespaces {
        let carts = Namespace { n: n.into(), ..Namespace::new("carts") };
        Namespaces::new(&Namespace::new("0"), vec![carts]).unwrap()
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
