//! Every number that governs a node, with its unit and what it must exceed.

/// Settings of a node. The defaults serve a data centre; the simulator uses them too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// How long a request may take, in milliseconds, when the client does not say.
    pub request_timeout_ms: u32,
    /// The longest that a client may ask a request to take, in milliseconds: an operation that waits holds memory.
    pub request_timeout_max_ms: u32,
    /// How long a read waits at the most for a replica before it asks the next one as well, in milliseconds: sooner
    /// after the p95 of that replica's recent answers. Below `request_timeout_ms`, or it would never.
    pub read_retry_ms: u32,
    /// How long a read waits at least before it asks one more, in milliseconds. Below `read_retry_ms`.
    pub read_hedge_ms_min: u32,
    /// How often a silent peer is asked whether it lives, in milliseconds.
    pub ping_interval_ms: u32,
    /// Pings to all peers together, a second; with more peers than fit each is asked less often.
    pub pings_per_second_max: u32,
    /// After how many milliseconds without an answer to a ping a peer is skipped. Several `ping_interval_ms`.
    pub silence_ms: u32,
    /// After how many requests in a row without an answer a peer is skipped until it says something again.
    pub missed_deadlines_max: u32,
    /// A turn that comes this much later than it was due means that this node itself stood still, in milliseconds:
    /// nobody is judged by that time. Below `silence_ms` plus `ping_interval_ms`, or a pause makes all peers silent.
    pub pause_ms: u32,
    /// How often the own heartbeat is raised and sent, in milliseconds.
    pub gossip_period_ms: u32,
    /// Peers that each heartbeat is sent to; from 2 on, news reaches n members in about log n periods.
    pub gossip_fanout: usize,
    /// A list is sent in messages of at most this many bytes, so that none keeps requests waiting.
    pub gossip_message_bytes_max: usize,
    /// Suspicions in one word.
    pub gossip_suspects_max: usize,
    /// Profiles in one list.
    pub gossip_profiles_max: usize,
    /// The phi at which a member is suspected: a heartbeat that comes so late or later has a chance of ten to the minus
    /// this.
    pub suspicion_phi: u32,
    /// The same for a member whose connection is gone, which is evidence of its own. Below `suspicion_phi`.
    pub suspicion_phi_lost: u32,
    /// The smallest deviation of heartbeats' intervals that phi reckons with, in milliseconds. Above what scheduling and
    /// garbage in the network do to a message.
    pub suspicion_deviation_min_ms: u32,
    /// A stamp further ahead of this node's clock than this is refused, in milliseconds.
    pub max_clock_skew_ms: u64,
    /// How far ahead the clock's bound is persisted, in milliseconds: a restart may skip this much hybrid time. Well
    /// below `max_clock_skew_ms` less what clocks really differ by, or a node that restarts has all its stamps refused.
    pub clock_bound_ahead_ms: u64,
    /// Decoded objects kept in memory, in bytes.
    pub cache_bytes: u64,
    /// From this size on a value leaves memory before its header, in bytes: entry and header take a quarter of that.
    pub cached_value_large_bytes: usize,
    /// The share of its disk, in percent, above which whoever runs the node says [`crate::api::DiskRoom::Low`]. Only
    /// for the words of a refusal. Compactions need room, so well below 100.
    pub disk_used_percent_max: u8,
    /// Bytes of writes that may wait for their sync; beyond it writes are refused as overload.
    pub unsynced_bytes_max: u64,
    /// Requests that one node coordinates at once; beyond it they are refused as overload.
    pub operations_max: usize,
    /// How long inputs may wait for their turn before requests are refused as overload, in milliseconds. Well above what
    /// many clients with many requests each make of it, below `request_timeout_ms`.
    pub turn_delay_target_ms: u32,
    /// How long they must have waited longer than that, without a break, in milliseconds: a burst is no overload.
    pub turn_delay_patience_ms: u32,
    /// One read in so many is looked at again to see whether it was stale, and at least one a second; 0 for none.
    pub staleness_one_in: u32,
    /// Reads that are looked at again at once.
    pub staleness_checks_max: usize,
    /// Work that may wait for reads from disk; beyond it replicas refuse it as overload.
    pub reads_waiting_max: usize,
    /// Pages of keys that may be read from disk at once; beyond it replicas refuse them as overload.
    pub listings_max: usize,
    /// Messages that may wait until what they reveal is durable; beyond it replicas refuse as overload. Above
    /// `operations_max`: this node's own come on top of its peers'.
    pub held_max: usize,
    /// Requests that may wait in the queue of one slot; further ones are refused as overload. A connection has at most one
    /// there.
    pub updates_per_slot_max: usize,
    /// Pairs in the clock of one key; a put that would add one beyond, of its own or of its context, is refused. Far below
    /// what a stored object may hold, so that no object becomes unreadable by growing.
    pub clock_pairs_refused: usize,
    /// Pairs of a clock beyond which the oldest that are stable are removed. Below `clock_pairs_refused`.
    pub clock_pairs_max: usize,
    /// How often a node looks how far things are stable, in milliseconds.
    pub stability_tick_ms: u32,
    /// Keys that the sweep for forgettable objects reads in one page.
    pub sweep_page_keys: usize,
    /// Pages that the sweep reads in one `stability_tick_ms`; more while many keys come and go.
    pub sweep_pages_per_tick: u32,
    /// The least time between the beginnings of two sweeps over everything, in milliseconds.
    pub sweep_period_ms: u32,
    /// Copies owed to owners that did not answer, in bytes over all targets; the oldest are left to read repair.
    pub tasks_bytes_max: u64,
    /// Copies in flight to one owner at once.
    pub tasks_in_flight_max: usize,
    /// The same in bytes; one copy alone may exceed it. Far below what may wait for a connection, which all copies that
    /// go to an owner when it comes back wait for at once.
    pub tasks_in_flight_bytes_max: u64,
    /// First wait before a copy is offered again, in milliseconds; doubles up to `task_retry_max_ms`.
    pub task_retry_ms: u32,
    /// Longest wait before a copy is offered again, in milliseconds.
    pub task_retry_max_ms: u32,
    /// How long a request to a sloppy namespace waits for owners that can be reached but do not answer, in milliseconds,
    /// before others stand in for them. Well below `request_timeout_ms`, or it would never.
    pub stand_in_after_ms: u32,
    /// Objects kept for owners that are away, in bytes; beyond it new ones are refused and none is dropped. Each costs
    /// about half a kilobyte of it beside its size, because so much of it is in memory.
    pub hints_bytes_max: u64,
    /// Objects on their way to one owner at once, of those that were kept for it.
    pub hints_in_flight_max: usize,
    /// What background work (hints, repair, refill, sweeps) may always send, in bytes a second over all of it: it gets on
    /// whatever clients do.
    pub background_bytes_per_second_min: u64,
    /// What filling a lost disk may always take of it, in bytes a second, at a node that gives as at the one that is
    /// filled, whatever else asks: one copy of everything is missing until it ends. Ten gigabytes in eighty minutes
    /// where two give to a node while clients cannot bear more.
    pub refill_bytes_per_second_min: u64,
    /// What background work sends at the most, in bytes a second over all of it. Above
    /// `background_bytes_per_second_min`.
    pub background_bytes_per_second_max: u64,
    /// How often every pair of owners compares what it holds, in milliseconds; each time a quarter more or less.
    pub exchange_interval_ms: u32,
    /// How long an answer within a comparison may take before the comparison ends, in milliseconds: pages of entries
    /// are read from disk.
    pub exchange_answer_ms: u32,
    /// A rule that is switched off, to see the simulator notice. Always `None` outside of it.
    pub mutation: Option<Mutation>,
}

impl Options {
    /// What nodes have unless something else is set.
    pub(crate) const DEFAULT: Self = Self {
        request_timeout_ms: 1_000,
        request_timeout_max_ms: 60_000,
        read_retry_ms: 50,
        read_hedge_ms_min: 3,
        ping_interval_ms: 100,
        pings_per_second_max: 1_000,
        silence_ms: 300,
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
        disk_used_percent_max: 90,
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
        mutation: None,
    };
}

/// What the documentation of each says that it must exceed, or stay below.
const _: () = {
    let it = &Options::DEFAULT;
    assert!(it.request_timeout_ms <= it.request_timeout_max_ms, "what nobody asks for is allowed");
    assert!(it.read_retry_ms < it.request_timeout_ms, "or no read is tried again");
    assert!(it.read_hedge_ms_min < it.read_retry_ms, "or no read asks one more early");
    assert!(it.stand_in_after_ms < it.request_timeout_ms, "or nobody ever stands in");
    assert!(
        it.turn_delay_target_ms < it.request_timeout_ms,
        "or requests expire before any is shed"
    );
    assert!(it.silence_ms >= 2 * it.ping_interval_ms, "or a peer is silent between two pings");
    assert!(it.pause_ms < it.silence_ms + it.ping_interval_ms, "or a pause makes all peers silent");
    assert!(it.gossip_fanout >= 2, "or news does not reach all in a few periods");
    assert!(it.suspicion_phi_lost < it.suspicion_phi, "a lost connection is evidence of its own");
    assert!(it.clock_bound_ahead_ms < it.max_clock_skew_ms, "or a restart makes stamps refused");
    assert!(it.disk_used_percent_max < 100, "compactions need room");
    assert!(it.held_max > it.operations_max, "peers' messages come on top of this node's own");
    assert!(
        it.clock_pairs_max < it.clock_pairs_refused,
        "pairs are removed before puts are refused"
    );
    assert!(it.tasks_in_flight_bytes_max < it.tasks_bytes_max, "one owner's copies are not all");
    assert!(it.task_retry_ms <= it.task_retry_max_ms, "waits grow");
    assert!(
        it.background_bytes_per_second_min < it.background_bytes_per_second_max,
        "or background work has no rate that could yield"
    );
};

impl Default for Options {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Rules that the simulator switches off, one at a time, to show that its checkers bite. No configuration reaches
/// them, and `xtask tidy` checks that the server does not know them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// Acknowledges before the sync (breaks INV-2).
    AckBeforeSync,
    /// Counts on under an old epoch after a restart (breaks INV-3): the simulator starts the node with the run number of
    /// before, so that its serials and counters begin again where its disk ends.
    ReuseEpoch,
    /// Is content with one acknowledgement fewer than W.
    WriteQuorumShort,
    /// Keeps only the newest sibling when joining (breaks INV-4).
    DropConcurrentSibling,
    /// Replicas accept a write that they outrank without saying so.
    HideSuperseded,
    /// Fallbacks forget what they keep for owners instead of handing it over (breaks INV-5).
    DropHints,
    /// Tombstones and headers go when they are a few seconds old, whoever may not have heard of them (breaks INV-7).
    RetireTombstonesByAge,
    /// Read repair writes a value that it met as if it were new, also where a deletion has outranked it (breaks INV-7).
    RepairResurrects,
    /// One reporter makes a member down, and its suspicion outlives the heartbeat that it named: whoever one member has
    /// lost sight of is up and down for all, as often as that one changes its mind.
    OneReporter,
    /// Expiry slices that have passed keep counting in the Merkle trees, and are compared: replicas that gave values back
    /// at different moments never agree.
    ExpiryStaysInTrees,
    /// One node says what its disk has not synced (breaks INV-2): the simulator tells only the one with the lowest id.
    FsyncSkippedOnOneNode,
    /// A node that has started serialises updates at once, whoever still does so for its keys.
    SerialiseAtOnce,
    /// What was decided on the strength of a version is ordered as if nothing had been read: it outranks every write that
    /// was stamped before it.
    RevisionsAsWrites,
    /// What was decided where nothing was read goes back to the beginning of time, below deletions that were forgotten.
    RevisionsOfNothingFirst,
    /// A revision of something that a newer write has replaced is told so, as a write would be, and decided again.
    RevisionsTold,
    /// Owners forget at once what they held, and call a write outranked that they had.
    DisplacedForgotten,
    /// Something later counts as older than the write that it outranks, though its owner says that it came after that had begun.
    LaterUndated,
    /// A write that meets a single later version is stamped anew at once, though others may have shown it.
    RestampAtOnce,
    /// A read returns what it found although owners hold later versions.
    ReadsContent,
    /// What is read is brought to as many owners as later reads ask, and not to a majority.
    WriteBackFew,
    /// Who serialises a key may read it without looking at its own copy.
    OwnCopySkipped,
    /// What a transaction watched is not compared.
    WatchedIgnored,
    /// A replica answers also who goes by an older ring.
    OldRingsAnswered,
    /// While partitions move, levels are reached among the owners in force alone.
    NextOwnersIgnored,
    /// A node says at once that all that moves to it is there.
    MovedAtOnce,
    /// A read is answered by a quorum read that was under way when it arrived.
    LateReadersJoin,
    /// The writes of a step travel key by key, so a crash can leave some of them unwritten.
    StepsKeyByKey,
}

/// Every mutation, for the simulator's sweep.
pub const MUTATIONS: [Mutation; 27] = [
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
];
