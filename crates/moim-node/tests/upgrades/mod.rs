//! The script commands about versions and feature levels.
//!
//! | command | effect |
//! |---|---|
//! | `nodes 3 level=6` | founds a cluster at that level, whose nodes all support the latest level |
//! | `nodes 3 old` | founds a cluster of nodes that report the peer protocol of version 0.7.0 |
//! | `upgrade NODE`, `roll-back NODE` | restarts a node with the current or the older protocol |
//! | `raise NODE` | asks a node to raise the level, which takes up to a second of `pass` |
//! | `store-level NODE LEVEL` | rewrites the record of a stopped node |
//! | `level NODE`, `mark NODE` | prints the level of a node, or that of its data directory |

use moim_protocol::keyspace::META_RECORD;
use moim_protocol::membership::{FeatureLevel, Hello};
use moim_protocol::wire;
use moim_storage::{Durability, Engine, Family, Write};

use crate::World;

impl World {
    /// The hello of a running node.
    pub(crate) fn hello(&self, node: u64) -> Option<Hello> {
        let hello = self.machines[&node].node.as_ref()?.hello();
        let is_old = self.old.contains(&node);
        Some(if is_old {
            Hello { protocol: FeatureLevel::BASE.protocol(), ..hello }
        } else {
            hello
        })
    }

    /// Reconnects the old founders of a cluster with the current protocol.
    pub(crate) fn upgrade_founders(&mut self) {
        let founders = std::mem::take(&mut self.old);
        for &founder in &founders {
            let level = self.node(founder).record().map(|record| record.level);
            assert_eq!(
                level,
                Some(FeatureLevel::BASE),
                "an older level needs several connected founders"
            );
            founders.range(..founder).for_each(|&other| self.connect(founder, other));
        }
        self.settle();
    }

    /// Restarts a node with the older protocol, or with the current one.
    pub(crate) fn replace_version(&mut self, node: u64, is_old: bool) {
        self.crash(node);
        self.old.retain(|&other| other != node);
        self.old.extend(is_old.then_some(node));
        self.start(node);
    }

    /// Rewrites the record on the disk of a stopped node, as if an earlier release had stored it at this feature level.
    pub(crate) fn store_level(&self, node: u64, level: &str) {
        let engine = self.machines[&node].disk.engine();
        let stored = engine.get(Family::Meta, META_RECORD).unwrap().expect("a record");
        let mut record = wire::decode_record(stored).unwrap();
        record.level = FeatureLevel::new(level.parse().unwrap()).expect("a level");
        let (key, value) = (META_RECORD.into(), wire::encode_record(&record));
        let batch = vec![Write::Put { family: Family::Meta, key, value }];
        engine.apply(&[batch], Durability::Synced).unwrap();
    }

    /// The feature level at which a node runs, and the level in its record.
    pub(crate) fn level(&self, node: u64) -> String {
        let node = self.node(node);
        let recorded = node.record().expect("in a cluster").level;
        format!("runs at level {}, the record says {recorded}", node.level_view().level)
    }

    /// The level with which a server would mark the node's data directory.
    pub(crate) fn mark(&self, node: u64) -> String {
        format!("marked with level {}", self.node(node).stored_level())
    }
}
