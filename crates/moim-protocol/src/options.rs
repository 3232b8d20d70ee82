//! The limits and timeouts of a node, each with its unit and its relation to the other settings.

use crate::mutations::{Bugs, Mutation, ProtocolRule};
use moim_commands::SizeLimits;

/// A request that may wait for another data centre gets this many timeouts. It can take ten round trips.
pub const FAR_TIMEOUTS: u32 = 3;

/// The maximum size of the strings and small collections that one step keeps in memory. For further keys, it only records
/// that they exist. A node with little memory has a lower limit.
pub const KEPT_BYTES_MAX: u64 = 128 << 20;

/// The *long timeout* is this many times the request timeout.
pub const LONG_TIMEOUTS: u32 = 10;

/// The settings of a node. The defaults suit a single data centre, and the simulator uses them too.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent")]
pub struct Options {
    /// The default timeout of a request, in milliseconds.
    pub request_timeout_ms: u32,
    /// The longest timeout that a client may ask for, in milliseconds. It is limited because a
    /// waiting operation holds memory.
    pub request_timeout_max_ms: u32,
    /// The longest that a read waits for a replica before it also asks the next one, in
    /// milliseconds. It asks sooner if the usual p95 of the replicas' response times has passed.
    /// Must be below `request_timeout_ms`.
    pub read_retry_ms: u32,
    /// The shortest that a read waits before it asks another replica, in milliseconds. Must be
    /// below `read_retry_ms`.
    pub read_hedge_ms_min: u32,
    /// The interval at which a quiet peer is pinged, in milliseconds.
    pub ping_interval_ms: u32,
    /// The maximum number of pings per second to all peers together. With many peers, each is
    /// pinged less often.
    pub pings_per_second_max: u32,
    /// How long a ping may go unanswered before the peer is skipped, in milliseconds. Must be
    /// several times `ping_interval_ms`.
    pub silence_ms: u32,
    /// The shortest time after which a peer that does not answer a probe is *late*, in milliseconds. Requests then
    /// prefer other owners. Must be positive.
    pub late_ms: u32,
    /// The number of consecutive timeouts after which a peer is skipped until it sends a message.
    pub missed_deadlines_max: u32,
    /// A turn that starts this many milliseconds late means that this node itself was paused. The
    /// pause does not count as silence of its peers. Must be below `silence_ms` plus
    /// `ping_interval_ms`, or a pause would make all peers look silent.
    pub pause_ms: u32,
    /// The interval at which the node increments and sends its heartbeat, in milliseconds.
    pub gossip_period_ms: u32,
    /// The number of peers that each heartbeat is sent to. With 2 or more, news reaches n members
    /// in about log n periods.
    pub gossip_fanout: usize,
    /// The maximum size of a gossip message, in bytes. Longer lists are split, so that gossip does
    /// not delay requests.
    pub gossip_message_bytes_max: usize,
    /// The maximum number of suspicions in a member's published state.
    pub gossip_suspects_max: usize,
    /// The maximum number of member profiles in one gossip list.
    pub gossip_profiles_max: usize,
    /// The phi at which a member is suspected. The probability that a heartbeat arrives this late
    /// or later is ten to the power of minus phi.
    pub suspicion_phi: u32,
    /// The phi at which a disconnected member is suspected. Must be below `suspicion_phi`, because
    /// the lost connection is already evidence.
    pub suspicion_phi_lost: u32,
    /// The smallest standard deviation of heartbeat intervals that phi assumes, in milliseconds. It
    /// should exceed the jitter caused by scheduling and the network.
    pub suspicion_deviation_min_ms: u32,
    /// A timestamp that is further ahead of this node's clock than this is rejected, in
    /// milliseconds.
    pub max_clock_skew_ms: u64,
    /// The largest error or jump of its clock that a node does not correct, in milliseconds. A
    /// reading can hide a further error of half its round trip, and the clock can drift until the
    /// next reading. Only tests raise it, so that the nodes' times differ as they can in a split.
    pub clock_error_ms_max: u64,
    /// How far ahead of the clock its persisted bound is set, in milliseconds. A restart may
    /// advance the hybrid clock by this much. Must be well below `max_clock_skew_ms` minus the real
    /// clock skew, or peers would reject all timestamps of a restarted node.
    pub clock_bound_ahead_ms: u64,
    /// The size of the cache of decoded objects, in bytes.
    pub cache_bytes: u64,
    /// A value of at least this many bytes is evicted before its header. The cache entry and the
    /// header take about a quarter of this size.
    pub cached_value_large_bytes: usize,
    /// A collection whose elements take more than this many bytes is *large*. It is stored as one
    /// row for each element, and its writes travel as deltas. Most collections have a lower limit
    /// (see `node_state/paging`).
    pub large_collection_bytes: u64,
    /// The sizes of pages, and of the collections that are stored in them.
    pub pages: moim_core::object::paged::Shape,
    /// Whether a large collection below the size for pages is stored as rows.
    pub keeps_rows: bool,
    /// If this many writers hold elements of a collection, further ones share one entry of its head for each node.
    pub collection_writers_max: usize,
    /// The most memory that the decoded elements of one collection may take unless it is paged, in bytes. Must not
    /// exceed [`Self::large_cache_bytes`].
    pub collection_bytes_max: u64,
    /// The most memory that the large collections of one program may take, in bytes. The same limit holds for all running
    /// steps together. Should be at least twice `collection_bytes_max`, so that `LMOVE` works on any two lists.
    pub step_bytes_max: u64,
    /// The size of the chunks in which a large collection is fetched, loaded and staged, in bytes.
    /// It bounds the length of a turn.
    pub catch_up_chunk_bytes: u64,
    /// The memory for the latest entries of all consistent groups, or `None` for a quarter of `cache_bytes`.
    pub log_bytes_max: Option<u64>,
    /// How long an entry of a consistent group stays in memory, in milliseconds.
    pub log_keep_ms: u32,
    /// The maximum size of the requests that wait for the elements of large collections, in bytes.
    /// Further ones are rejected as overload.
    pub catch_up_waiting_bytes_max: u64,
    /// The disk usage above which the server reports [`crate::disk::DiskRoom::Low`], in percent. The
    /// node uses it only in error messages. Must be well below 100, because compactions need room.
    pub disk_used_percent_max: u8,
    /// Whether a joining node checks that its share fits on its disk before it asks to be added.
    pub checks_join_room: bool,
    /// Whether the disk syncs every batch before it reports the batch as durable. Otherwise it does that only for
    /// batches that change the meta family.
    pub syncs_every_batch: bool,
    /// Whether every restart loses all data. A refill then accepts that other owners have lost theirs too.
    pub is_volatile: bool,
    /// How long a founder waits after its start, in milliseconds. Meanwhile the members of an
    /// existing cluster can connect to it, which prevents the founding.
    pub founding_wait_ms: u32,
    /// The maximum size of the writes waiting for a sync, in bytes. Further writes are rejected as
    /// overload.
    pub unsynced_bytes_max: u64,
    /// The maximum number of requests that a node coordinates at once. Further requests are
    /// rejected as overload.
    pub operations_max: usize,
    /// How long inputs may wait for a turn before requests are rejected as overload, in
    /// milliseconds. Must be well above the delay that many pipelining clients cause, and below
    /// `request_timeout_ms`.
    pub turn_delay_target_ms: u32,
    /// How long the delay must stay above that target before requests are rejected, in
    /// milliseconds. This keeps a burst from counting as overload.
    pub turn_delay_patience_ms: u32,
    /// One in this many reads, and at least one per second, is checked for staleness. 0 disables
    /// the checks.
    pub staleness_one_in: u32,
    /// The maximum number of staleness checks in progress.
    pub staleness_checks_max: usize,
    /// The maximum number of requests waiting for disk reads. The replica rejects further ones as
    /// overload.
    pub reads_waiting_max: usize,
    /// The maximum number of key pages being read from disk. The replica rejects further listings
    /// as overload.
    pub listings_max: usize,
    /// The maximum number of messages held back until the data that they reveal is durable. The
    /// replica rejects further requests as overload. Must be above `operations_max`, because it
    /// covers the messages of both this node and its peers.
    pub held_max: usize,
    /// The maximum number of requests in the queue of one slot. Further ones are rejected as
    /// overload. Each connection has at most one request there.
    pub updates_per_slot_max: usize,
    /// The maximum number of pairs in a key's vector clock. A put that would exceed it, with its
    /// own pair or those of its context, is rejected. It is far below the limit of the stored
    /// format, so that no object can grow until it is unreadable.
    pub clock_pairs_refused: usize,
    /// Above this number of pairs, the oldest stable pairs are removed from a vector clock. Must be
    /// below `clock_pairs_refused`.
    pub clock_pairs_max: usize,
    /// The interval at which a node advances its stable time, in milliseconds.
    pub stability_tick_ms: u32,
    /// The number of keys per page in the sweep for objects that can be forgotten.
    pub sweep_page_keys: usize,
    /// The minimum time between the starts of two full sweeps, in milliseconds.
    pub sweep_period_ms: u32,
    /// The memory limit for write retries to all owners together, in bytes. Above it, the oldest
    /// retries are dropped and left to read repair.
    pub tasks_bytes_max: u64,
    /// The maximum number of write retries in flight to one owner.
    pub tasks_in_flight_max: usize,
    /// The same limit in bytes. A single retry may exceed it. Must be far below the limit of a
    /// connection's send queue, because all retries for an owner become due at once when it
    /// returns.
    pub tasks_in_flight_bytes_max: u64,
    /// The first delay before a write is retried, in milliseconds. It doubles up to
    /// `task_retry_max_ms`.
    pub task_retry_ms: u32,
    /// The longest delay before a write is retried, in milliseconds.
    pub task_retry_max_ms: u32,
    /// How long a request to a sloppy namespace waits for reachable owners before it also asks
    /// fallbacks, in milliseconds. Must be well below `request_timeout_ms`.
    pub stand_in_after_ms: u32,
    /// The size limit of the hint store, in bytes. Above it, new hints are rejected; stored hints
    /// are never dropped. Each hint counts about half a kilobyte more than its size, for its
    /// bookkeeping in memory.
    pub hints_bytes_max: u64,
    /// The maximum number of hints in flight to one owner.
    pub hints_in_flight_max: usize,
    /// The rate that all background work together (hints, repair, refill, sweeps) may always use,
    /// in bytes per second. It guarantees progress under any client load.
    pub background_bytes_per_second_min: u64,
    /// The rate that a refill may always use, in bytes per second, on both the sending and the
    /// receiving node. A refill has its own minimum because one replica of the data is missing
    /// until it ends.
    pub refill_bytes_per_second_min: u64,
    /// The maximum rate of all background work together, in bytes per second. Must be above
    /// `background_bytes_per_second_min`.
    pub background_bytes_per_second_max: u64,
    /// The interval between anti-entropy exchanges of each pair of owners, in milliseconds. Each
    /// interval varies by up to a quarter.
    pub exchange_interval_ms: u32,
    /// The timeout of one question in an exchange, in milliseconds. It must allow for reading a
    /// page of entries from disk.
    pub exchange_answer_ms: u32,
    /// The least margin above a node's share of an evicting namespace at which the node evicts in all its partitions, in
    /// bytes. At twice this margin it rejects writes. The margin lets a small cache absorb a burst.
    pub eviction_margin_bytes: u64,
    /// Whether a request with its own write level never commits in parts. Only
    /// the simulator sets this, to test steps that lock first.
    pub locks_at_set_levels: bool,
    /// A deliberate bug that the simulator is expected to catch. Always `None` outside the
    /// simulator.
    pub mutation: Option<Mutation>,
}

impl Options {
    /// The memory for the latest entries of all consistent groups.
    pub fn log_bytes(&self) -> u64 {
        self.log_bytes_max.unwrap_or(self.cache_bytes / 4)
    }

    /// The most keys and elements of a program in a wide step.
    pub fn size_limits(&self) -> SizeLimits {
        SizeLimits::of_memory(self.step_bytes_max)
    }

    /// The most memory that the strings and small collections of one step may take.
    pub fn kept_bytes_max(&self) -> u64 {
        self.step_bytes_max.min(KEPT_BYTES_MAX)
    }

    /// The limit beyond which a step omits the value of this key. It never omits a hidden key.
    pub fn kept_bytes_max_of(&self, key: &[u8]) -> u64 {
        if moim_core::hidden::is_hidden(key) { u64::MAX } else { self.kept_bytes_max() }
    }

    /// The memory of the pages that a program or a write can always load, however many other pages are in use.
    pub fn page_bytes_min(&self) -> u64 {
        8 * self.pages.turn_bytes
    }

    /// The memory of the pages that one program may load.
    pub fn program_page_bytes(&self) -> u64 {
        self.step_bytes_max / 4 * 3
    }

    /// The part of a cache of this size that large collections may take.
    pub const fn large_cache_bytes(cache_bytes: u64) -> u64 {
        cache_bytes / 8 * 7
    }

    /// The `late_ms` that suits a `silence_ms`.
    pub const fn late_ms_for(silence_ms: u32) -> u32 {
        silence_ms / 25
    }

    /// Lets the nodes' times differ by as much as their timestamps may.
    pub fn tolerate_skew(&mut self) {
        self.clock_error_ms_max = self.max_clock_skew_ms;
    }

    /// The default settings.
    pub const DEFAULT: Self = Self {
        request_timeout_ms: 1_000,
        request_timeout_max_ms: 60_000,
        read_retry_ms: 50,
        read_hedge_ms_min: 3,
        ping_interval_ms: 100,
        pings_per_second_max: 1_000,
        silence_ms: 300,
        late_ms: Self::late_ms_for(300),
        log_bytes_max: None,
        log_keep_ms: 300_000,
        missed_deadlines_max: 3,
        pause_ms: 250,
        gossip_period_ms: 1_000,
        gossip_fanout: 3,
        gossip_message_bytes_max: 32 << 10,
        gossip_suspects_max: 16,
        gossip_profiles_max: 32,
        suspicion_phi: 8,
        suspicion_phi_lost: 1,
        suspicion_deviation_min_ms: 300,
        max_clock_skew_ms: 5_000,
        clock_error_ms_max: 100,
        clock_bound_ahead_ms: 500,
        cache_bytes: 256 << 20,
        cached_value_large_bytes: 768,
        large_collection_bytes: 16 << 10,
        pages: moim_core::object::paged::Shape::DEFAULT,
        keeps_rows: false,
        collection_writers_max: 6,
        collection_bytes_max: Self::large_cache_bytes(256 << 20),
        step_bytes_max: 2 * Self::large_cache_bytes(256 << 20),
        catch_up_chunk_bytes: 256 << 10,
        catch_up_waiting_bytes_max: 32 << 20,
        disk_used_percent_max: 90,
        checks_join_room: false,
        syncs_every_batch: true,
        is_volatile: false,
        founding_wait_ms: 0,
        unsynced_bytes_max: 64 << 20,
        operations_max: 100_000,
        turn_delay_target_ms: 100,
        turn_delay_patience_ms: 200,
        staleness_one_in: 256,
        staleness_checks_max: 64,
        reads_waiting_max: 100_000,
        listings_max: 1_000,
        held_max: 200_000,
        updates_per_slot_max: 50_000,
        clock_pairs_refused: 2_000,
        clock_pairs_max: 32,
        stability_tick_ms: 1_000,
        sweep_page_keys: 256,
        sweep_period_ms: 10_000,
        tasks_bytes_max: 256 << 20,
        tasks_in_flight_max: 128,
        tasks_in_flight_bytes_max: 4 << 20,
        task_retry_ms: 100,
        task_retry_max_ms: 10_000,
        stand_in_after_ms: 300,
        hints_bytes_max: 512 << 20,
        hints_in_flight_max: 64,
        background_bytes_per_second_min: 1 << 20,
        refill_bytes_per_second_min: 1 << 20,
        background_bytes_per_second_max: 64 << 20,
        exchange_interval_ms: 10_000,
        exchange_answer_ms: 5_000,
        eviction_margin_bytes: 8 << 20,
        locks_at_set_levels: false,
        mutation: None,
    };
}

/// Checks that the defaults satisfy the relations described above.
const _: () = {
    let it = &Options::DEFAULT;
    assert!(it.request_timeout_ms <= it.request_timeout_max_ms, "the default timeout is too long");
    assert!(it.read_retry_ms < it.request_timeout_ms, "reads would never be retried");
    assert!(it.read_hedge_ms_min < it.read_retry_ms, "reads would never be hedged");
    assert!(it.stand_in_after_ms < it.request_timeout_ms, "fallbacks would never be asked");
    assert!(
        it.turn_delay_target_ms < it.request_timeout_ms,
        "requests would expire before any is shed"
    );
    assert!(it.silence_ms >= 2 * it.ping_interval_ms, "peers would look silent between pings");
    assert!(
        it.pause_ms < it.silence_ms + it.ping_interval_ms,
        "a pause would make peers look silent"
    );
    assert!(it.late_ms > 0, "every peer would be late");
    assert!(it.gossip_fanout >= 2, "gossip would spread too slowly");
    assert!(it.suspicion_phi_lost < it.suspicion_phi, "a lost connection must lower the phi");
    assert!(it.clock_bound_ahead_ms < it.max_clock_skew_ms, "a restart would cause clock skew");
    assert!(it.disk_used_percent_max < 100, "compactions need room");
    assert!(it.held_max > it.operations_max, "no room would be left for replies to peers");
    assert!(
        it.clock_pairs_max < it.clock_pairs_refused,
        "puts would be rejected before clocks are pruned"
    );
    assert!(it.tasks_in_flight_bytes_max < it.tasks_bytes_max, "the in-flight limit has no effect");
    assert!(it.task_retry_ms <= it.task_retry_max_ms, "the first retry delay exceeds the longest");
    assert!(
        it.background_bytes_per_second_min < it.background_bytes_per_second_max,
        "background work could not slow down for clients"
    );
};

impl Default for Options {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl Options {
    /// The switch for types that have no access to the options.
    #[inline]
    pub fn bugs(&self) -> Bugs {
        Bugs(self.mutation)
    }

    /// Whether a deliberate bug is enabled.
    #[inline]
    pub fn has_bug(&self, bug: Mutation) -> bool {
        self.bugs().has(bug)
    }

    /// Whether a rule is in force.
    #[inline]
    pub fn keeps(&self, rule: impl ProtocolRule) -> bool {
        !self.has_bug(rule.broken())
    }
}
