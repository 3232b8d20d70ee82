//! Divides a node's memory budget among its parts.
//!
//! `memory_bytes` is the total. A part that is configured gets that amount, and the configured
//! parts must leave some of the total free. The parts that are 0 share the rest. The parts
//! therefore always add up to the total.
//!
//! Most parts need no more than their share of 1 GiB. The cache gets the rest of a larger budget,
//! unless its size is configured.

use super::{Allowance, ConfigError, NodeConfig};

/// The shares of the parts, in the order of [`Memory`]'s fields without `memtable_bytes`. The last
/// share covers all memory that is not tracked: peer buffers, trees, hints, gossip, compactions and
/// the program itself.
const SHARES: [u64; 6] = [20, 24, 4, 4, 4, 8];

/// The engine's memory divided by the size of a memory table. Two tables exist at once, and the
/// rest is the block cache. Large tables are better, because they serve hot keys and never flush
/// overwritten values.
const MEMTABLES: u64 = 3;

/// The engine gets this part of the budget beyond the default, because a larger node usually has more filters and indexes.
const ENGINE_GROWTH_PART: u64 = 32;

/// The budget of a server that cannot tell how much memory it has.
pub(super) const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;

/// The smallest useful budget. With less, the storage engine would constantly flush small tables.
const MEMORY_BYTES_MIN: u64 = 64 << 20;

/// A memory table at the least.
const MEMTABLE_BYTES_MIN: u64 = 1 << 20;

/// The default budget of a server. It is half of a container's limit. On a machine with `cores`, the server takes the part
/// of that half that matches its shards, so that several servers fit on the machine.
pub(super) fn budget(allowance: Option<&Allowance>, shards: u32, cores: Option<u64>) -> u64 {
    let shards = u64::from(shards);
    let bytes = match allowance {
        None => MEMORY_BYTES_DEFAULT,
        Some(machine) if machine.is_of_machine() => {
            let own = cores.map_or(0, |cores| machine.share(cores.max(1)).saturating_mul(shards));
            own.max(MEMORY_BYTES_DEFAULT).min(machine.share(1))
        }
        Some(container) => container.share(1),
    };
    bytes.max(MEMORY_BYTES_MIN * shards)
}

/// Bytes that each part may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// All of it.
    pub total_bytes: u64,
    /// Objects used last.
    pub objects_bytes: u64,
    /// The cache's share without the memory that the other parts leave to it. The limits on the memory of commands and
    /// logs derive from it, because they come on top of a full cache.
    pub working_bytes: u64,
    /// The storage engine: blocks read, filters, memory tables.
    pub engine_bytes: u64,
    /// One memory table, within `engine_bytes`.
    pub memtable_bytes: u64,
    /// Writes that wait for their sync.
    pub unsynced_bytes: u64,
    /// Copies owed to nodes that do not answer.
    pub owed_bytes: u64,
    /// Buffers of Redis clients' connections.
    pub clients_bytes: u64,
    /// Everything else.
    pub rest_bytes: u64,
}

impl Memory {
    /// The budget that a configuration states: for all of it as one.
    pub fn of(node: &NodeConfig) -> Self {
        let set = [
            node.cache_bytes,
            node.block_cache_bytes,
            node.unsynced_bytes_max,
            node.tasks_bytes_max,
            0,
            0,
        ];
        let left = set.iter().fold(node.memory_bytes, |left, &set| left.saturating_sub(set));
        let shares: u64 =
            SHARES.iter().zip(set).filter(|(_, set)| *set == 0).map(|(share, _)| share).sum();
        let part = |at: usize| if set[at] == 0 { left / shares * SHARES[at] } else { set[at] };
        let extra_bytes = node.memory_bytes.saturating_sub(MEMORY_BYTES_DEFAULT);
        let usual = |at: usize| MEMORY_BYTES_DEFAULT / SHARES.iter().sum::<u64>() * SHARES[at];
        let at_most = |at: usize, bytes: u64| {
            let is_limited = extra_bytes > 0 && node.cache_bytes == 0 && set[at] == 0;
            if is_limited { part(at).min(bytes) } else { part(at) }
        };
        let tables_bytes = node.memtable_bytes.saturating_mul(MEMTABLES);
        let engine_bytes =
            at_most(1, tables_bytes.max(usual(1) + extra_bytes / ENGINE_GROWTH_PART));
        let [unsynced_bytes, owed_bytes, rest_bytes] = [2, 3, 5].map(|at| at_most(at, usual(at)));
        let limited = [(1, engine_bytes), (2, unsynced_bytes), (3, owed_bytes), (5, rest_bytes)];
        let spare_bytes: u64 = limited.into_iter().map(|(at, bytes)| part(at) - bytes).sum();
        let memtable_bytes = match node.memtable_bytes {
            0 => (engine_bytes / MEMTABLES).max(MEMTABLE_BYTES_MIN),
            set => set,
        };
        Self {
            total_bytes: node.memory_bytes,
            objects_bytes: part(0) + spare_bytes,
            working_bytes: part(0),
            engine_bytes,
            memtable_bytes,
            unsynced_bytes,
            owed_bytes,
            clients_bytes: part(4),
            rest_bytes,
        }
    }

    /// The memory for the blocks, indexes and filters of tables. The active and the flushing memory table leave it.
    pub fn tables_bytes(&self) -> u64 {
        self.engine_bytes.saturating_sub(2 * self.memtable_bytes)
    }

    /// The memory for the Merkle trees. Larger trees take the rest from the cache.
    pub fn trees_bytes(&self) -> u64 {
        self.rest_bytes / 2
    }

    /// The parts by name, which together are the whole but for a remainder of bytes.
    pub fn parts(&self) -> [(&'static str, u64); 6] {
        [
            ("objects", self.objects_bytes),
            ("engine", self.engine_bytes),
            ("unsynced", self.unsynced_bytes),
            ("owed", self.owed_bytes),
            ("clients", self.clients_bytes),
            ("rest", self.rest_bytes),
        ]
    }
}

pub(super) fn check(server: &NodeConfig) -> Result<(), ConfigError> {
    let least = MEMORY_BYTES_MIN * u64::from(server.shards);
    if server.memory_bytes < least {
        let reason = match server.shards {
            1 => String::new(),
            shards => {
                format!(", because each of this server's {shards} shards needs {MEMORY_BYTES_MIN}")
            }
        };
        return Err(ConfigError::new(
            "node.memory_bytes",
            format!("must be at least {least}{reason}"),
        ));
    }
    let node = &server.of_shard(0);
    let set =
        [node.cache_bytes, node.block_cache_bytes, node.unsynced_bytes_max, node.tasks_bytes_max];
    let sum = set.iter().fold(0_u64, |sum, &part| sum.saturating_add(part));
    if sum > node.memory_bytes / 8 * 7 {
        return Err(ConfigError::new(
            "node.memory_bytes",
            format!(
                "{} is too little for cache_bytes, block_cache_bytes, unsynced_bytes_max and tasks_bytes_max, which \
                 add up to {sum} and must leave an eighth of it free; set it to {} or leave some of them at 0",
                node.memory_bytes,
                sum.saturating_mul(8) / 7 + 8
            ),
        ));
    }
    let memory = Memory::of(node);
    if memory.memtable_bytes < MEMTABLE_BYTES_MIN || memory.engine_bytes / 3 < memory.memtable_bytes
    {
        return Err(ConfigError::new(
            "node.block_cache_bytes",
            format!(
                "must be at least three times memtable_bytes, which must be at least {MEMTABLE_BYTES_MIN}; they are {} and {}",
                memory.engine_bytes, memory.memtable_bytes
            ),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(memory: &Memory) -> u64 {
        memory.parts().iter().map(|(_, bytes)| bytes).sum()
    }

    #[test]
    fn the_parts_are_the_whole() {
        let with = |change: fn(&mut NodeConfig)| {
            let mut node = NodeConfig::default();
            change(&mut node);
            check(&node).unwrap();
            let memory = Memory::of(&node);
            let missing = memory.total_bytes - sum(&memory);
            assert!(missing < 64, "{missing} bytes of {memory:?} are nobody's");
            memory
        };
        let default = with(|_| {});
        assert_eq!(default.total_bytes, 1 << 30);
        assert_eq!(default.objects_bytes, 320 << 20);
        assert_eq!(default.engine_bytes, 384 << 20);
        assert_eq!(default.memtable_bytes, 128 << 20);
        let large = with(|node| node.memory_bytes = 64 << 30);
        assert_eq!(large.objects_bytes, (320 << 20) + (63 << 30) / 32 * 29);
        assert_eq!((large.working_bytes, large.clients_bytes), (20 << 30, 4 << 30));
        let tables = with(|node| (node.memory_bytes, node.memtable_bytes) = (16 << 30, 1 << 30));
        assert_eq!(tables.engine_bytes, 3 << 30);
        let fixed = with(|node| (node.memory_bytes, node.cache_bytes) = (64 << 30, 20 << 30));
        assert_eq!((fixed.objects_bytes, fixed.engine_bytes), (20 << 30, 24 << 30));
        let set = with(|node| {
            node.cache_bytes = 100 << 20;
            node.unsynced_bytes_max = 1;
        });
        assert_eq!((set.objects_bytes, set.unsynced_bytes), (100 << 20, 1));
        with(|node| node.memory_bytes = MEMORY_BYTES_MIN);
    }

    #[test]
    fn a_server_takes_half_of_its_container() {
        let of = |bytes: u64, shards| {
            let allowance = Allowance { bytes, source: "memory.max".into() };
            budget(Some(&allowance), shards, Some(16))
        };
        assert_eq!((of(512 << 20, 1), of(1 << 30, 4)), (256 << 20, 512 << 20));
        assert_eq!((of(64 << 30, 1), budget(None, 1, None)), (32 << 30, 1 << 30));
        assert_eq!((of(100 << 20, 1), of(512 << 20, 6)), (MEMORY_BYTES_MIN, 6 * MEMORY_BYTES_MIN));
    }

    #[test]
    fn a_server_shares_a_machine_in_proportion_to_its_shards() {
        let of = |gib: u64, shards| {
            let allowance = Allowance { bytes: gib << 30, source: "/proc/meminfo".into() };
            budget(Some(&allowance), shards, Some(16)) >> 20
        };
        assert_eq!([of(64, 16), of(64, 32), of(64, 1)], [32 << 10, 32 << 10, 2 << 10]);
        assert_eq!([of(8, 1), of(1, 1)], [1 << 10, 512]);
    }

    #[test]
    fn parts_that_leave_nothing_are_refused() {
        let refused = |change: fn(&mut NodeConfig)| {
            let mut node = NodeConfig::default();
            change(&mut node);
            check(&node).unwrap_err().to_string()
        };
        assert!(refused(|node| node.memory_bytes = 1).ends_with("at least 67108864"));
        let sharded = refused(|node| (node.memory_bytes, node.shards) = (200 << 20, 4));
        assert!(sharded.contains("268435456, because each of this server's 4 shards"), "{sharded}");
        assert!(refused(|node| node.cache_bytes = 1 << 30).contains("set it to 1227133521"));
        assert!(refused(|node| node.tasks_bytes_max = u64::MAX).contains("too little"));
        assert!(refused(|node| node.memtable_bytes = 1 << 29).contains("three times"));
    }
}
