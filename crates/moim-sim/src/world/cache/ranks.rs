//! Checks the invariant that makes eviction safe: on each owner's disk, the rank of a key never falls. A client notices a
//! violation only if further faults follow.

use bytes::Buf as _;
use moim_core::clock::Hlc;
use moim_protocol::keyspace;
use moim_storage::Family;

use super::clients::Type;
use super::{Act, Variant, Verdict};
use crate::check::Property;

/// The start of the rows with eviction times, as in `docs/internals/disk-format.md`.
const TIME_PREFIX: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";

/// A node, the number of its starts, the version of its record, and a key. A crash or a move may lower a rank.
pub(super) type CopyId = (usize, u32, u64, usize);

impl Act<'_> {
    /// Returns each owner of a key with the base of its object, or with its eviction time if it has no object.
    pub(super) fn ranks(&self, key: usize) -> Vec<(usize, Hlc)> {
        let Some(record) = self.world.latest_record() else { return Vec::new() };
        let (id, name) = (self.policy.id(), self.keys[key].name.as_bytes());
        let partition = record.partition_of(id, name);
        let data_key = keyspace::data_key(partition, id, name);
        let rank = |node: usize| {
            let disk = &self.world.servers[node].disk;
            let base = disk.object(&data_key).and_then(|it| it.base()).map(|it| it.written);
            let row = disk.get(Family::Trees, &[TIME_PREFIX, &data_key[..6]].concat());
            (
                node,
                base.or_else(|| row.map(|mut it| Hlc::from_u64(it.get_u64()))).unwrap_or_default(),
            )
        };
        record
            .ring
            .holders_of(partition, &self.policy.n)
            .filter_map(|it| self.world.index_of(it))
            .map(rank)
            .collect()
    }

    pub(super) fn check_ranks(&mut self) -> Verdict {
        (0..self.keys.len()).try_for_each(|key| self.check_rank(key))
    }

    pub(super) fn check_rank(&mut self, key: usize) -> Verdict {
        // A namespace that does not evict forgets its tombstones.
        if self.variant == Variant::Changing || self.keys[key].kind == Type::Session {
            return Ok(());
        }
        let latest = self.world.latest_record().map(|it| it.version);
        for (node, rank) in self.ranks(key) {
            let server = &self.world.servers[node];
            let version = server.node.as_ref().and_then(|it| Some(it.record()?.version));
            let Some(version) = version.filter(|_| version == latest) else { continue };
            if let Some(before) = self.seen_ranks.insert((node, server.starts, version, key), rank)
            {
                self.expect_rank(node, key, rank, before)?;
            }
        }
        Ok(())
    }

    pub(super) fn expect_rank(&self, node: usize, key: usize, rank: Hlc, least: Hlc) -> Verdict {
        if rank >= least {
            return Ok(());
        }
        let name = &self.keys[key].name;
        Err((
            Property::EvictionsOnlyDelete,
            format!("the rank of {name} on n{node} is {rank:?} instead of {least:?}"),
        ))
    }
}
