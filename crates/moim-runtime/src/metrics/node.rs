//! The names and descriptions of the node's metrics, as one table.

use moim_protocol::status::NodeStats;

use super::{Metric, count};

/// Defines `of_node` from rows of the form `field => kind(name, help)`. The function destructures
/// [`NodeStats`] in full, so a new field does not compile until it has a row.
macro_rules! node_metrics {
    ($($field:ident => $kind:ident($name:literal, $help:literal);)*) => {
        /// The metrics of a node's own counters.
        pub fn of_node(stats: &NodeStats) -> Vec<Metric> {
            let NodeStats { $($field),* } = *stats;
            vec![$($kind($name, $help, $field)),*]
        }
    };
}

fn counter(name: &'static str, help: &'static str, value: u64) -> Metric {
    Metric::counter(name, help, value)
}

fn gauge(name: &'static str, help: &'static str, value: u64) -> Metric {
    Metric::gauge(name, help, count(value))
}

/// A gauge in the base unit, from a field in milliseconds or per mille.
fn thousandths(name: &'static str, help: &'static str, value: u64) -> Metric {
    Metric::gauge(name, help, count(value) / 1_000.0)
}

node_metrics! {
    // Requests.
    reads => counter("moim_reads_total", "Reads from this node's clients. Each command of a pipeline or transaction counts.");
    writes => counter("moim_writes_total", "Writes from this node's clients, including deletes and updates.");
    replica_requests => counter("moim_replica_requests_total", "Reads and writes that this node served as a replica, for any coordinator.");
    operations => gauge("moim_operations", "Requests in progress.");
    busy_per_mille => thousandths("moim_thread_busy_ratio", "The recent share of time in which the node's thread ran or waited for a CPU.");
    unavailable => counter("moim_unavailable_total", "Requests that failed because too few replicas answered.");
    timeouts => counter("moim_timeouts_total", "Requests that timed out.");
    overloaded => counter("moim_overloaded_total", "Requests rejected because of overload.");
    shed_per_mille => thousandths("moim_shed_ratio", "Fraction of requests that this node currently rejects to shed load.");
    expired => counter("moim_expired_total", "Requests from clients and peers that were dropped because their deadline had passed.");

    // Writes and reads.
    lww_discarded => counter("moim_lww_discarded_total", "Acknowledged last-write-wins writes that a concurrent write superseded.");
    restamped => counter("moim_restamped_total", "Writes that got a new timestamp because a replica held a later version.");
    clock_skew_refused => counter("moim_clock_skew_refused_total", "Messages rejected because their timestamp was too far ahead of this node's clock.");
    clock_correction_ms => thousandths("moim_clock_correction_seconds", "How far the machine's clock is from the majority's time, which this node uses instead. 0 while the node uses the machine's clock.");
    read_mismatches => counter("moim_read_mismatches_total", "Reads whose replicas disagreed.");
    read_repairs => counter("moim_read_repairs_total", "Replicas that read repair brought up to date.");
    reads_shared => counter("moim_reads_shared_total", "Reads that shared the quorum read of another request.");
    batched_reads => counter("moim_batched_reads_total", "Reads that this replica answered from its cache as part of a batch.");
    local_reads => counter("moim_local_reads_total", "Reads that this node answered from its cache, without a message.");
    leased_reads => counter("moim_leased_reads_total", "Local reads that relied on read leases.");
    lease_recalls => counter("moim_lease_recalls_total", "Promises under read leases that this node has recalled because their keys changed.");
    lease_timeouts => counter("moim_lease_timeouts_total", "Recalls that were not acknowledged, so that requests waited for the end of a read lease.");
    lease_promises => gauge("moim_lease_promises", "Promises that this node holds under read leases.");
    read_retries => counter("moim_read_retries_total", "Reads that asked one more replica because another was late.");
    read_hedges_won => counter("moim_read_hedges_won_total", "Reads in which the additional replica answered before the late one.");

    // Cache and disk.
    cache_hits => counter("moim_cache_hits_total", "Lookups that found the object in the cache.");
    cache_misses => counter("moim_cache_misses_total", "Lookups that had to read the object from disk.");
    collections_loaded => counter("moim_collections_loaded_total", "Large collections that were read from disk into memory.");
    collections_fetched => counter("moim_collections_fetched_total", "Large collections that were fetched from other nodes.");
    cache_bytes => gauge("moim_cache_bytes", "Bytes in the object cache.");
    cache_objects => gauge("moim_cache_objects", "Objects in the object cache.");
    commits => counter("moim_commits_total", "Batches submitted to the disk.");
    unsynced_bytes => gauge("moim_unsynced_bytes", "Bytes of writes that are not synced yet.");
    undecodable => counter("moim_undecodable_total", "Stored objects that could not be decoded.");
    disk_reads_failed => counter("moim_disk_reads_failed_total", "Reads that failed on this node's disk and were left to other replicas.");
    disk_full_refused => counter("moim_disk_full_refused_total", "Writes rejected because the disk is full.");

    // Write retries and hints.
    tasks => gauge("moim_tasks", "Pending write retries to replicas that missed a write.");
    tasks_bytes => gauge("moim_tasks_bytes", "Bytes of pending write retries.");
    tasks_dropped => counter("moim_tasks_dropped_total", "Write retries dropped at the memory limit and left to read repair.");
    tasks_done => counter("moim_tasks_done_total", "Write retries that were delivered, or that their replica no longer needs.");
    tasks_outranked => counter("moim_tasks_outranked_total", "Write retries dropped because a newer version exists.");
    hints => gauge("moim_hints", "Hints that this node holds for unreachable owners.");
    hints_bytes => gauge("moim_hints_bytes", "Bytes in the hint store. The limit is node.hints_bytes_max.");
    hints_oldest_ms => thousandths("moim_hints_oldest_seconds", "Age of the oldest hint.");
    hints_stored => counter("moim_hints_stored_total", "Hints that this node stored.");
    hints_delivered => counter("moim_hints_delivered_total", "Hints that were delivered to all their owners.");
    hints_refused => counter("moim_hints_refused_total", "Hints rejected because the hint store was full.");
    sloppy_writes => counter("moim_sloppy_writes_total", "Writes whose quorum included a fallback node. They lack the guarantees of a strict quorum.");
    sloppy_reads => counter("moim_sloppy_reads_total", "Reads whose quorum included a fallback node. They lack the guarantees of a strict quorum.");

    // Anti-entropy and refills.
    exchanges => counter("moim_exchanges_total", "Completed anti-entropy exchanges that this node started.");
    exchanges_failed => counter("moim_exchanges_failed_total", "Anti-entropy exchanges that failed and will be retried.");
    exchanged_keys => counter("moim_exchanged_keys_total", "Keys that anti-entropy found to differ between replicas.");
    tree_cells => gauge("moim_tree_cells", "Cells of the Merkle trees in memory.");
    tree_bytes => gauge("moim_tree_bytes", "Estimated bytes of the Merkle trees in memory.");
    fillings => counter("moim_fillings_total", "Refills that this node started after it had lost its data.");
    old_disks => counter("moim_old_disks_total", "Times that this node has found its disk to be an old copy.");
    old_disks_served => counter("moim_old_disks_served_total", "Times that this node has found its disk to be an old copy only after it had served with it. Acknowledged writes may be lost.");
    old_disk_merges => counter("moim_old_disk_merges_total", "Merges of disks from different moments that this node has led. Writes that no disk had are lost.");
    unfilled_partitions => gauge("moim_unfilled_partitions", "Partitions that this node does not serve until they are refilled from other replicas.");

    // Expiry, tombstones and vector clocks.
    expired_values => counter("moim_expired_values_total", "Values that expired. Only the first owner of a key counts it.");
    forgotten => counter("moim_forgotten_total", "Tombstones and expired versions that were reclaimed.");
    settled_lag_ms => thousandths("moim_settled_lag_seconds", "Age that tombstones and expired values must reach before they are reclaimed. It grows while a member is unreachable.");
    forgotten_refused => counter("moim_forgotten_refused_total", "Versions rejected because they were superseded and reclaimed long ago.");
    clock_pairs_pruned => counter("moim_clock_pairs_pruned_total", "Pairs pruned from vector clocks that exceeded their size limit.");
    collections_shrunk => counter("moim_collections_shrunk_total", "Expired collections whose elements this node dropped while a member was absent.");
    clocks_above_max => counter("moim_clocks_above_max_total", "Times that a vector clock stayed above its size limit because its oldest pairs were not stable yet.");

    // Fenced steps.
    fence_takeovers => counter("moim_fence_takeovers_total", "Times that this node became the leader of a group of partitions in an available namespace.");
    checked_steps => counter("moim_checked_steps_total", "Steps that this node has run on its own copies, and that the other owners have confirmed.");
    steps_repeated => counter("moim_steps_repeated_total", "Steps that this node has run again, because the other owners had other copies of a key.");
    requests_held => counter("moim_requests_held_total", "Plain reads and writes that waited on this node for a step that had read their key.");
    leaders_bypassed => counter("moim_leaders_bypassed_total", "Times that this node sent its commands to the next owners, because a peer had stalled or had a slow disk.");
    unfenced_requests => counter("moim_unfenced_requests_total", "Commands that went on without a leader, because no owner had a majority. Their writes merge with those of other nodes.");
    open_votes => gauge("moim_open_votes", "Groups in which this node has voted for writes that it has not stored yet.");
    wide_steps => counter("moim_wide_steps_total", "Wide steps that this node has committed. Each runs one or more commands across slots.");
    wide_requests => counter("moim_wide_requests_total", "Requests that have run in the wide steps of this node.");
    wide_keys => counter("moim_wide_keys_total", "Keys that the wide steps of this node have locked.");
    wide_rounds => counter("moim_wide_rounds_total", "Rounds of locks in the wide steps of this node. A script that discovers keys needs several.");
    wide_reads => counter("moim_wide_reads_total", "Reads across slots that this node has answered without locks.");
    wide_conflicts => counter("moim_wide_conflicts_total", "Requests across slots that started again, because an older one held their keys.");
    wide_delegations => counter("moim_wide_delegations_total", "Requests across slots that this node has passed to another executor.");
    wide_recoveries => counter("moim_wide_recoveries_total", "Wide steps that this node has finished or cancelled for their executors.");
    locked_slots => gauge("moim_locked_slots", "Slots in which this node stores the locks or the record of a wide step.");
    oldest_lock_seconds => gauge("moim_oldest_lock_seconds", "How long this node has stored its oldest lock or record of a wide step.");

    // Consistent namespaces.
    takeovers => counter("moim_group_takeovers_total", "Times that this node became the leader of a consistent group.");
    entries_applied => counter("moim_group_entries_applied_total", "Log entries of consistent groups that this node has applied.");
    groups_copied => counter("moim_groups_copied_total", "Consistent groups whose keys this node has finished copying from another owner.");
    no_quorum => counter("moim_no_quorum_total", "Requests that failed because a consistent group had no majority.");

    // Gossip.
    gossip_sent => counter("moim_gossip_sent_total", "Gossip messages sent.");
    gossip_received => counter("moim_gossip_received_total", "Gossip messages received.");
    suspicions => counter("moim_suspicions_total", "Times that this node began to suspect a member of being down.");
    pauses => counter("moim_pauses_total", "Times that this node was paused for so long that failure detection ignored the interval.");
    rival_words => counter("moim_rival_words_total", "Times that gossip showed another process using this node's id.");
}
