//! The script commands that look at collections on a node's disk.

use bytes::Bytes;
use moim_core::object::Object;
use moim_protocol::keyspace;
use moim_storage::{Batch, Durability, Engine, Family, PageLimit, Reclaim, Write};

use crate::World;

impl World {
    fn objects(&self, node: u64) -> Vec<(Bytes, Bytes)> {
        let limit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        self.machines[&node]
            .disk
            .engine()
            .scan(Family::Data, b""..&[0xff; 2], limit)
            .unwrap()
            .entries
    }

    fn object(&self, node: u64, key: &str) -> Option<Object> {
        let is_it = |(persisted, _): &(Bytes, Bytes)| {
            keyspace::split_data_key(persisted).is_some_and(|(.., name)| name == key)
        };
        self.objects(node).into_iter().find(is_it).map(|(_, it)| Object::decode(it).unwrap())
    }

    /// `base NODE KEY` says whether the object on a node's disk outranks a deletion from the start of the script.
    pub(crate) fn base(&self, node: u64, key: &str) -> String {
        let base_ms = self.object(node, key).unwrap().base().unwrap().written.millis();
        format!("{} old deletions", if base_ms > crate::START_MS { "above" } else { "below" })
    }

    /// `stored NODE KEY` describes the object on a node's disk.
    pub(crate) fn stored(&self, node: u64, key: &str) -> String {
        match self.object(node, key) {
            None => "nothing".to_owned(),
            Some(Object::Collection(it)) if it.is_remnant() => "a remnant".to_owned(),
            Some(Object::Collection(it)) => {
                format!("elements: {}, writers: {}", it.contents().len(), it.writers().count())
            }
            Some(Object::Lww(it)) if it.value().is_none() => "a tombstone".to_owned(),
            Some(Object::Lww(_) | Object::Siblings(_)) => "a string".to_owned(),
        }
    }

    /// `form NODE KEY` says how a node's disk stores a large collection. A volume is named by a run and a counter.
    pub(crate) fn form(&self, node: u64, key: &str) -> String {
        let object = self.object(node, key);
        match object
            .as_ref()
            .and_then(|it| Some((it.large()?.size().elements, it.large()?.location()?)))
        {
            Some((elements, at)) if at.is_paged => {
                format!("{elements} elements in volume {:x}.{}", at.rows >> 64, at.rows & 0xffff)
            }
            Some((elements, _)) => format!("{elements} rows"),
            None => "not large".to_owned(),
        }
    }

    /// `loads` counts the large collections that all running nodes have loaded or fetched since they started.
    pub(crate) fn loads(&self) -> String {
        let stats = self.machines.values().filter_map(|it| Some(it.node.as_ref()?.stats()));
        let loads: u64 = stats.map(|it| it.collections_loaded + it.collections_fetched).sum();
        format!("{loads} loads")
    }

    /// `compact NODE` reclaims the expired values on a node's disk, as a compaction does.
    pub(crate) fn compact(&mut self, node: u64) {
        let mut batch = Batch::new();
        for (key, encoded) in self.objects(node) {
            let grace_ms = self.options.max_clock_skew_ms;
            if let Reclaim::Replace(value) = keyspace::reclaim(&encoded, self.time_ms, grace_ms) {
                batch.push(Write::Put { family: Family::Data, key, value: value.into() });
            }
        }
        self.machines
            .get_mut(&node)
            .unwrap()
            .disk
            .engine()
            .apply(&[batch], Durability::Synced)
            .unwrap();
    }
}
