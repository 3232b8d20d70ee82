//! The limits and timeouts of a node, each with its unit and its relation to the other settings.

pub use crate::pages::PageMutation;
use crate::rule::{EvictionRule, FenceRule, LeaseRule, Rule, WideRule};

/// The settings of a node. The defaults suit a single data centre, and the simulator uses them too.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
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
    /// Whether the reads of a turn share one message to each peer. A server always sets this. The simulator's kept seeds
    /// need runs without it.
    pub batches_reads: bool,
    /// The interval at which a quiet peer is pinged, in milliseconds.
    pub ping_interval_ms: u32,
    /// The maximum number of pings per second to all peers together. With many peers, each is
    /// pinged less often.
    pub pings_per_second_max: u32,
    /// How long a ping may go unanswered before the peer is skipped, in milliseconds. Must be
    /// several times `ping_interval_ms`.
    pub silence_ms: u32,
    /// The shortest time after which a peer that does not answer a probe is *late*, in milliseconds. Requests then
    /// prefer other owners. With 0, no peer is late, and a read judges each replica only by its own history.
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
    /// row for each element, and its writes travel as deltas.
    pub large_collection_bytes: u64,
    /// The sizes of pages, and of the collections that are stored in them from feature level 3 on.
    pub pages: moim_core::object::paged::Shape,
    /// The most memory that the decoded elements of one collection may take unless it is paged, in bytes. Must not
    /// exceed [`Self::large_cache_bytes`].
    pub collection_bytes_max: u64,
    /// The most memory that the large collections of one program may take, in bytes. The same limit holds for all running
    /// steps together. Should be at least twice `collection_bytes_max`, so that `LMOVE` works on any two lists.
    pub step_bytes_max: u64,
    /// The size of the pages in which a large collection is fetched, loaded and staged, in bytes.
    /// It bounds the length of a turn.
    pub catch_up_page_bytes: u64,
    /// The memory for the latest entries of all consistent groups, or `None` for a quarter of `cache_bytes`.
    pub log_bytes_max: Option<u64>,
    /// How long an entry of a consistent group stays in memory, in milliseconds.
    pub log_keep_ms: u32,
    /// The maximum size of the requests that wait for the elements of large collections, in bytes.
    /// Further ones are rejected as overload.
    pub catch_up_waiting_bytes_max: u64,
    /// The disk usage above which the server reports [`crate::api::DiskRoom::Low`], in percent. The
    /// node uses it only in error messages. Must be well below 100, because compactions need room.
    pub disk_used_percent_max: u8,
    /// Whether a joining node checks that its share fits on its disk before it asks to be added.
    pub checks_join_room: bool,
    /// Whether the disk syncs every batch before it reports the batch as durable. Otherwise it does that only for
    /// batches that change the meta family.
    pub syncs_every_batch: bool,
    /// Whether every restart loses all data. A refill then accepts that other owners have lost theirs too.
    pub is_volatile: bool,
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
    /// The number of pages that the sweep reads per `stability_tick_ms`. It reads more while many
    /// keys are created and deleted.
    pub sweep_pages_per_tick: u32,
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
    /// until it ends. With two senders and clients that leave no spare capacity, the default moves
    /// ten gigabytes in eighty minutes.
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
    /// Whether steps are fenced from feature level 3 on. Tests turn this off to run merging steps in every failure.
    pub fences: bool,
    /// Whether the node counts sizes and enforces their limits from feature level 3 on. Tests that depend on an exact
    /// sequence of messages and disk reads turn this off.
    pub counts_sizes: bool,
    /// The least margin above a node's share of an evicting namespace at which the node evicts in all its partitions, in
    /// bytes. At twice this margin it rejects writes. The margin lets a small cache absorb a burst.
    pub eviction_margin_bytes: u64,
    /// A deliberate bug that the simulator is expected to catch. Always `None` outside the
    /// simulator.
    pub mutation: Option<Mutation>,
}

impl Options {
    /// The memory for the latest entries of all consistent groups.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log_bytes_max.unwrap_or(self.cache_bytes / 4)
    }

    /// The most memory that the strings and small collections of one step may take.
    pub(crate) fn kept_bytes_max(&self) -> u64 {
        self.step_bytes_max.min(crate::program::KEPT_BYTES_MAX)
    }

    /// The limit beyond which a step omits the value of this key. It never omits a hidden key.
    pub(crate) fn kept_bytes_max_of(&self, key: &[u8]) -> u64 {
        if moim_core::hidden::is_hidden(key) { u64::MAX } else { self.kept_bytes_max() }
    }

    /// The memory of the pages that a program or a write can always load, however many other pages are in use.
    pub(crate) fn page_bytes_min(&self) -> u64 {
        8 * self.pages.turn_bytes
    }

    /// The memory of the pages that one program may load.
    pub(crate) fn program_page_bytes(&self) -> u64 {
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

    /// The default settings.
    pub(crate) const DEFAULT: Self = Self {
        request_timeout_ms: 1_000,
        request_timeout_max_ms: 60_000,
        read_retry_ms: 50,
        read_hedge_ms_min: 3,
        batches_reads: false,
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
        clock_bound_ahead_ms: 500,
        cache_bytes: 256 << 20,
        cached_value_large_bytes: 768,
        large_collection_bytes: 16 << 10,
        pages: moim_core::object::paged::Shape::DEFAULT,
        collection_bytes_max: Self::large_cache_bytes(256 << 20),
        step_bytes_max: 2 * Self::large_cache_bytes(256 << 20),
        catch_up_page_bytes: 256 << 10,
        catch_up_waiting_bytes_max: 32 << 20,
        disk_used_percent_max: 90,
        checks_join_room: false,
        syncs_every_batch: true,
        is_volatile: false,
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
        sweep_pages_per_tick: 4,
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
        fences: true,
        counts_sizes: true,
        eviction_margin_bytes: 8 << 20,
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

/// Deliberate bugs that the simulator enables one at a time, to prove that its checkers catch them.
/// No configuration can enable them, and `xtask tidy` checks that the server does not refer to
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A write is acknowledged before it is synced (breaks INV-2).
    AckBeforeSync,
    /// A restarted node reuses its old epoch (breaks INV-3). The simulator starts the node with its
    /// previous run number, so that its serials and counters continue from what its disk holds.
    ReuseEpoch,
    /// A write succeeds with one acknowledgement fewer than W.
    WriteQuorumShort,
    /// A join keeps only the newest sibling (breaks INV-4).
    DropConcurrentSibling,
    /// A replica reports a write as stored although it holds a later version.
    HideSuperseded,
    /// Fallbacks drop their hints instead of handing them off (breaks INV-5).
    DropHints,
    /// Tombstones and headers are removed after a few seconds, even if some owners have not
    /// received them (breaks INV-7).
    RetireTombstonesByAge,
    /// Read repair writes a value as if it were new, even if a deletion has superseded it (breaks
    /// INV-7).
    RepairResurrects,
    /// A single reporter marks a member down, and its suspicion outlives the heartbeat that it
    /// refers to. A member that one node cannot reach then flaps between up and down for the whole
    /// cluster.
    OneReporter,
    /// Expiry slices that have passed stay in the Merkle trees and are compared. Replicas that
    /// reclaimed the values at different times then never agree.
    ExpiryStaysInTrees,
    /// One node acknowledges data that its disk has not synced (breaks INV-2). The simulator
    /// enables this only on the node with the lowest id.
    FsyncSkippedOnOneNode,
    /// A page of a backup ignores hints.
    PagesSkipHints,
    /// A page of a backup asks for hints after it has asked the owners.
    PagesReadHintsLast,
    /// A page of a backup does not hold back the low watermark.
    PagesHoldNoWatermark,
    /// A page of a backup does not fetch the copies whose digests differ.
    PagesTrustOneOwner,
    /// A page of a backup joins only the live copies of a key.
    PagesIgnoreDeletions,
    /// A page of a backup succeeds although W machines have not answered.
    PagesTolerateSilence,
    /// A page of a backup uses a hint that the owners would reject as forgotten.
    PagesKeepForgottenHints,
    /// A node goes on delivering messages to its subscribers after it has missed some.
    GapsIgnored,
    /// Every owner announces that a key has expired.
    ExpiryByEveryOwner,
    /// An owner announces each deadline that a key has had, without reading the key.
    ExpiryUnread,
    /// An expired key is not announced if a client overwrites it first.
    OverwriteHidesExpiry,
    /// A node that restarts does not load its deadline rows.
    DeadlinesLost,
    /// Steps do not remove the expired fields of a hash.
    ExpiredFieldsKept,
    /// A restarted node serialises updates at once, although another node may still be serialising
    /// the same keys.
    SerialiseAtOnce,
    /// A revision is ordered like a blind write, so it supersedes every write with an earlier
    /// timestamp.
    RevisionsAsWrites,
    /// A revision of a missing key is ordered at time zero, below deletions that have been
    /// forgotten.
    RevisionsOfNothingFirst,
    /// A revision of a version that a newer write has replaced is reported as superseded, as a
    /// blind write would be, and is decided again.
    RevisionsTold,
    /// Owners forget replaced versions at once, and report a write as superseded although they had
    /// stored it.
    DisplacedForgotten,
    /// A later version is treated as older than the write that it supersedes, although its owner
    /// reports that it arrived after that write began.
    LaterUndated,
    /// A write is restamped as soon as one replica reports a later version, although other replicas
    /// may already have served it.
    RestampAtOnce,
    /// A read returns the version that it found although owners hold later versions.
    ReadsContent,
    /// A read writes its result back only to as many owners as later reads require, not to a
    /// majority.
    WriteBackFew,
    /// The node that serialises a key may read it without consulting its own copy.
    OwnCopySkipped,
    /// The keys that a transaction watched are not checked for changes.
    WatchedIgnored,
    /// A replica answers coordinators that still use an older ring.
    OldRingsAnswered,
    /// During a ring change, quorums count only the current owners and ignore the next owners.
    NextOwnersIgnored,
    /// A node reports at once that it has received all partitions that move to it.
    MovedAtOnce,
    /// A read shares a quorum read that had already begun when it arrived.
    LateReadersJoin,
    /// The writes of a step travel key by key, so a crash can leave some of them unwritten.
    StepsKeyByKey,
    /// A replica applies a delta although its copy is not the state that the delta was made from.
    DeltaOnAnyState,
    /// A node that fetches a large collection takes its first page for all of it.
    PagesUnaccounted,
    /// The rows of removed elements stay on disk.
    RowsLeftBehind,
    /// A node writes a paged state although it has stored a later version than the state was made from.
    PagesAfterAnyVersion,
    /// A node leaves the staged versions of a volume on disk when it abandons them.
    StagedPagesKept,
    /// A node deletes the pages that a staged version has dropped, although the stored version needs them.
    StagedGarbageCollected,
    /// A node does not delete the pages that its versions have dropped.
    GarbageKept,
    /// A node breaks another rule of volumes.
    Pages(PageMutation),
    /// An element is ordered by its own time instead of its base, so it outlives a `DEL` that it has not seen.
    ElementsRankedByTime,
    /// A new collection replaces one that another node has started concurrently.
    CollectionsOutrank,
    /// Removing the last element of a collection writes a deletion.
    EmptiedIsDeleted,
    /// A collection does not record how complete its writer was, so an earlier life of the key can come back.
    CompleteUnrecorded,
    /// A node continues its epoch in a collection that lacks its latest write.
    EpochAlwaysContinued,
    /// An expired collection is forgotten although another owner may have moved its deadline.
    ExpiredForgottenEarly,
    /// A write neither records the increments that it removes nor keeps expired elements.
    HistoryUnrecorded,
    /// A share of a counter is named by its node alone, so a new share replaces one that the node has lost.
    SharesUndated,
    /// A node continues its share of a counter although it has lost a write of that share.
    SharesAlwaysContinued,
    /// A node assumes that its own copy has stored each collection that it has written.
    OwnCopyAssumed,
    /// The node that receives an update runs it, instead of the slot's first owner.
    UpdatesAnywhere,
    /// A write to an expired collection removes the elements that it sees, instead of deleting the key first.
    ExpiredElementsRemoved,
    /// The deletion of an expired collection is stamped when the key is written again, instead of at the deadline.
    RestartStampedLate,
    /// A read treats a key as missing although only fallbacks have said so.
    FallbacksKnowAbsence,
    /// A refilled owner does not take over how complete its sources were.
    CompleteNotInherited,
    /// A replica that has forgotten a collection drops the old elements of an incoming one, and keeps the rest.
    ForgottenByElement,
    /// Every node generates the ids of stream entries as the first owner does.
    IdsShareLane,
    /// An owner does not tell waiting nodes that their key has received an element.
    WakeUpsDropped,
    /// The owners load a large collection only when its write arrives.
    OwnersLoadLate,
    /// Consistent namespaces break this rule.
    Without(Rule),
    /// Fenced steps break this rule.
    Unfenced(FenceRule),
    /// Wide steps break this rule.
    Unlocked(WideRule),
    /// Eviction breaks this rule.
    Evicting(EvictionRule),
    /// Read leases break this rule.
    Lease(LeaseRule),
}

impl Mutation {
    /// Every mutation, including one for each rule in [`crate::rule`].
    pub fn all() -> impl Iterator<Item = Self> {
        let of_fences = FenceRule::ALL.iter().copied().map(Self::Unfenced);
        MUTATIONS
            .into_iter()
            .chain(Rule::ALL.iter().copied().map(Self::Without))
            .chain(of_fences)
            .chain(LeaseRule::ALL.iter().copied().map(Self::Lease))
            .chain(EvictionRule::ALL.iter().copied().map(Self::Evicting))
            .chain(WideRule::ALL.iter().copied().map(Self::Unlocked))
    }
}

/// The mutations that affect available namespaces.
pub const MUTATIONS: [Mutation; 66] = [
    Mutation::AckBeforeSync,
    Mutation::ReuseEpoch,
    Mutation::WriteQuorumShort,
    Mutation::DropConcurrentSibling,
    Mutation::HideSuperseded,
    Mutation::DropHints,
    Mutation::RetireTombstonesByAge,
    Mutation::RepairResurrects,
    Mutation::OneReporter,
    Mutation::ExpiryStaysInTrees,
    Mutation::FsyncSkippedOnOneNode,
    Mutation::PagesSkipHints,
    Mutation::PagesReadHintsLast,
    Mutation::PagesHoldNoWatermark,
    Mutation::PagesTrustOneOwner,
    Mutation::PagesIgnoreDeletions,
    Mutation::PagesTolerateSilence,
    Mutation::PagesKeepForgottenHints,
    Mutation::GapsIgnored,
    Mutation::ExpiryByEveryOwner,
    Mutation::ExpiryUnread,
    Mutation::OverwriteHidesExpiry,
    Mutation::DeadlinesLost,
    Mutation::ExpiredFieldsKept,
    Mutation::SerialiseAtOnce,
    Mutation::RevisionsAsWrites,
    Mutation::RevisionsOfNothingFirst,
    Mutation::RevisionsTold,
    Mutation::DisplacedForgotten,
    Mutation::LaterUndated,
    Mutation::RestampAtOnce,
    Mutation::ReadsContent,
    Mutation::WriteBackFew,
    Mutation::OwnCopySkipped,
    Mutation::WatchedIgnored,
    Mutation::OldRingsAnswered,
    Mutation::NextOwnersIgnored,
    Mutation::MovedAtOnce,
    Mutation::LateReadersJoin,
    Mutation::StepsKeyByKey,
    Mutation::DeltaOnAnyState,
    Mutation::PagesUnaccounted,
    Mutation::RowsLeftBehind,
    Mutation::PagesAfterAnyVersion,
    Mutation::StagedPagesKept,
    Mutation::StagedGarbageCollected,
    Mutation::GarbageKept,
    Mutation::ElementsRankedByTime,
    Mutation::CollectionsOutrank,
    Mutation::EmptiedIsDeleted,
    Mutation::CompleteUnrecorded,
    Mutation::EpochAlwaysContinued,
    Mutation::ExpiredForgottenEarly,
    Mutation::HistoryUnrecorded,
    Mutation::SharesUndated,
    Mutation::SharesAlwaysContinued,
    Mutation::OwnCopyAssumed,
    Mutation::UpdatesAnywhere,
    Mutation::ExpiredElementsRemoved,
    Mutation::RestartStampedLate,
    Mutation::FallbacksKnowAbsence,
    Mutation::CompleteNotInherited,
    Mutation::ForgottenByElement,
    Mutation::IdsShareLane,
    Mutation::WakeUpsDropped,
    Mutation::OwnersLoadLate,
];
