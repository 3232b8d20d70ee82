//! The loads and their aims.
//!
//! An aim is what a request should cost by its design. Never raise an aim to meet a measurement. `guard` checks that the
//! costs do not rise while an aim is still missed.

use crate::bulk;
#[allow(clippy::wildcard_imports, reason = "the table names every script")]
use crate::commands::*;
use crate::counts::Count::{
    self, CacheBytes, ChainedSyncs, Instructions, LoggedBytes, Messages, MessagesBeforeReply,
    PageInstructions, PeerBytes, ReplicaRequests, RoundTrips, Syncs, UnbatchedPercent,
};
use crate::load::{Entry, Load};

const REPLICAS: f64 = 3.0;

/// The sets of owners that six nodes in three zones have.
const OWNER_SETS: f64 = 6.0;

const GET: Load = Load::new("get", get).after(fill_strings);
const HGET: Load = Load::new("hget", hget).after(fill_hash);
const MGET: Load = Load::new("mget", mget).after(fill_strings).keys(100).alone().requests(12);
const SET: Load = Load::new("set", set).checked_by(get);
const MSET: Load = Load::new("mset", mset).checked_by(mget).keys(1_000).idle().requests(1);
const INCR: Load = Load::new("incr", incr);
const MULTI: Load = Load::new("multi", multi).keys(2).idle();
const INCR_PIPELINE: Load = INCR.pipelined().alone().requests(192);
const GET_PIPELINE: Load = Load { clients: 3, ..GET.pipelined().requests(192) };
const SET_PIPELINE: Load = Load { entry: Entry::First, ..SET.pipelined().alone().requests(192) };
const FEW_WRITES: Load = Load { request: few_writes, ..GET_PIPELINE };
const SESSION_PIPELINE: Load = Load { request: session_mix, ..GET_PIPELINE.after(set_session) };
const MIXED_PIPELINE: Load =
    Load::new("mixed-pipeline", mixed).keys(3).pipelined().alone().requests(96);
const HOT_PIPELINES: Load = Load {
    request: incr_own_and_shared,
    clients: 3,
    ..INCR_PIPELINE.cluster(6, 1).checked_by(get_shared)
};
const BRPOP: Load = Load::new("brpop", brpop_once).keys(2).idle();
const KEYS: Load =
    Load::new("keys", list_none).collection(fill_other_strings, 2_000).idle_at(Entry::Any);

const fn named(name: &'static str, load: Load) -> Load {
    Load { name, ..load }
}

/// The refresh of a session should log no more than its `SET`.
const REFRESH_LOG: (Count, f64) = (LoggedBytes, 2_183.0 * REPLICAS);

/// Three of 16 requests write.
const FEW_SYNCS: (Count, f64) = (Syncs, REPLICAS * 3.0 / 16.0);

/// A write of a hash should log its fields once.
const HASH_LOG: (Count, f64) = (LoggedBytes, 2_900.0 * REPLICAS);

/// A small change of a long string should neither send nor log the string.
const PAGE_CHANGE: &[(Count, f64)] = &[(PeerBytes, 1_000.0), (LoggedBytes, 1_000.0 * REPLICAS)];

const fn refresh(name: &'static str, request: Script) -> Load {
    Load::new(name, request).after(set_session).checked_by(get_session)
}

const fn zadd(name: &'static str, members: u64) -> Load {
    Load::new(name, zadd_large).collection(fill_large_set, members)
}

/// Requests of 2,000 members, in a collection of about this size.
const fn in_bulk(name: &'static str, fill: Script, request: Script, members: u64) -> Load {
    let requests = if members < 100_000 { 5 } else { 25 };
    Load::new(name, request).collection(fill, members).alone().requests(requests)
}

pub(crate) const LOADS: &[Load] = &[
    // Reads.
    GET,
    named("get-alone", GET.alone()),
    named("get-pipelined", GET.pipelined()),
    named("get-level-one", GET.pipelined().at_level_one()),
    named("get-leased", GET.pipelined().leased()),
    Load::new("get-lease-missed", get_unread).after(fill_strings).keys(2).pipelined().leased(),
    named("get-shards", GET.pipelined().cluster(3, 4)).aims(&[(UnbatchedPercent, 5.0)]),
    Load::new("get-counter", get_counters).after(fill_counter),
    HGET,
    named("hget-leased", HGET.pipelined().leased()),
    MGET.aims(&[(ReplicaRequests, 200.0), (PeerBytes, 5_000.0)]),
    named("mget-leased", MGET.leased()),
    // Plain writes.
    SET,
    Load::new("set-new-key", set_new).keys(2).checked_by(get_unread).aims(&[(CacheBytes, 160.0)]),
    named("set-shards", SET.pipelined().cluster(3, 4)),
    // The coordinator's copy shares a later sync.
    named("set-alone", SET.alone()).aims(&[(Syncs, 2.3)]),
    named("set-pipelined", SET.pipelined()).aims(&[(LoggedBytes, 135.0 * REPLICAS)]),
    Load::new("set-idle", set_short).checked_by(get_short).idle().aims(&[
        (RoundTrips, 1.0),
        (Messages, 4.0),
        (ChainedSyncs, 1.0),
        (LoggedBytes, 507.0),
    ]),
    Load::new("set-get-leased", set_and_get).leased(),
    // Sessions of 2 KB.
    Load::new("session-set", set_session).checked_by(get_session),
    refresh("session-expire", expire_session).aims(&[(PeerBytes, 900.0), REFRESH_LOG]),
    refresh("session-getex", getex_session).aims(&[(PeerBytes, 2_400.0), REFRESH_LOG]),
    Load::new("session-hash-expire", expire_session)
        .after(fill_session_hash)
        .checked_by(get_first_field)
        .aims(&[(PeerBytes, 900.0), HASH_LOG]),
    Load::new("session-hash-save", save_session_hash)
        .after(fill_session_hash)
        .checked_by(get_saved_field)
        .aims(&[HASH_LOG]),
    // Small changes of a string of 300 KB.
    Load::new("page-expire", expire_session).after(fill_page).alone().requests(6).aims(PAGE_CHANGE),
    Load::new("page-append", append_to_page).after(fill_page).alone().requests(6).aims(PAGE_CHANGE),
    // Steps in one slot.
    INCR.aims(&[(PeerBytes, 700.0), (LoggedBytes, 1_400.0)]),
    named("incr-alone", INCR.alone()).aims(&[(Syncs, 3.3)]),
    named("incr-idle", INCR.idle()).aims(&[
        (RoundTrips, 2.0),
        (Messages, 10.0),
        (MessagesBeforeReply, 6.0),
        (Syncs, 6.0),
    ]),
    named("incr-at-leader", INCR.idle_at(Entry::Leader)).aims(&[(RoundTrips, 1.0)]),
    Load::new("incr-new-key", incr_new),
    Load::new("incr-one-key", incr_shared).checked_by(get_shared),
    // The cache keeps the latest 16,384 counters decoded, which takes more memory.
    Load::new("incr-many-keys", incr_new)
        .collection(fill_other_counters, 17_000)
        .guards(CacheBytes),
    Load::new("hset", hset).after(fill_hash).checked_by(hget),
    Load::new("zadd", zadd_small).after(fill_small_set),
    // Scripts share a step according to their real duration, so the counts of several clients would vary.
    Load::new("script", script).alone(),
    Load::new("multi-one-slot", multi_in_one_slot).idle(),
    // Requests across slots. On three nodes, all slots have the same owners.
    named("incr-16-slots", INCR.keys(16).idle()).aims(&[
        (RoundTrips, 2.0),
        (Messages, 10.0),
        (ChainedSyncs, 1.0),
        (LoggedBytes, 19_000.0),
    ]),
    MULTI.aims(&[(RoundTrips, 2.0), (Messages, 10.0), (ChainedSyncs, 1.0), (LoggedBytes, 2_800.0)]),
    named("multi-one-node", MULTI.idle_at(Entry::Any).cluster(1, 1))
        .aims(&[(ChainedSyncs, 1.0), (LoggedBytes, 1.2 * 470.0)]),
    named("multi-shards", MULTI.idle_at(Entry::Any).cluster(1, 4)),
    named("mset-one-node", MSET.idle_at(Entry::Any).cluster(1, 1).keys(100))
        .aims(&[(ChainedSyncs, 1.0)]),
    named("multi-six-nodes", MULTI.cluster(6, 1)).aims(&[
        (RoundTrips, 2.0),
        (Messages, 44.0),
        (ChainedSyncs, 1.0),
        (LoggedBytes, 7_500.0),
    ]),
    Load::new("script-six-nodes", script).keys(2).idle().cluster(6, 1).aims(&[
        (RoundTrips, 3.0),
        (Messages, 52.0),
        (ChainedSyncs, 1.0),
        (LoggedBytes, 7_500.0),
    ]),
    MSET.aims(&[
        (RoundTrips, 2.0),
        (Messages, 10.0),
        (ChainedSyncs, 1.0),
        (LoggedBytes, 900.0 * 1_000.0),
    ]),
    named("mset-six-nodes", MSET.cluster(6, 1)).aims(&[
        (RoundTrips, 2.0),
        (Messages, 22.0 * OWNER_SETS),
        (ChainedSyncs, 1.0),
        (LoggedBytes, 1_500.0 * 1_000.0),
    ]),
    BRPOP.aims(&[(RoundTrips, 2.0), (Messages, 6.0), (Syncs, 0.0), (LoggedBytes, 0.0)]),
    named("brpop-six-nodes", BRPOP.cluster(6, 1)).aims(&[
        (RoundTrips, 2.0),
        (Messages, 8.0 * 2.0),
        (Syncs, 0.0),
        (LoggedBytes, 0.0),
    ]),
    Load::new("brpop-workers", brpop_waiting)
        .keys(2)
        .requests(48)
        .aims(&[(Syncs, 0.0), (LoggedBytes, 0.0)]),
    // Ordered pipelines. They should cost no more than unordered ones on three nodes, and than version 0.4.0 on six.
    named("incr-pipeline", INCR_PIPELINE).aims(&[
        (RoundTrips, 1.67),
        (PeerBytes, 594.0),
        (LoggedBytes, 1_331.0),
    ]),
    named("incr-pipeline-unordered", INCR_PIPELINE.unordered()),
    named("incr-pipeline-six-nodes", INCR_PIPELINE.cluster(6, 1)).aims(&[
        (RoundTrips, 4.0),
        (Messages, 10.5),
        (Syncs, 1.61),
        (LoggedBytes, 1_634.0),
    ]),
    named("incr-pipeline-one-node", INCR_PIPELINE.cluster(1, 1)),
    named("incr-pipeline-shards", INCR_PIPELINE.cluster(1, 4)),
    MIXED_PIPELINE,
    named("mixed-pipeline-unordered", MIXED_PIPELINE.unordered()),
    named("mixed-pipeline-six-nodes", MIXED_PIPELINE.cluster(6, 1)),
    // A read of unchanged keys takes one round trip.
    named("get-pipeline-unordered", GET.pipelined().unordered()),
    named("get-pipeline-five-nodes", GET_PIPELINE.cluster(5, 1)).aims(&[(RoundTrips, 1.0)]),
    named("get-pipeline-five-unordered", GET_PIPELINE.cluster(5, 1).unordered()),
    named("get-pipeline-nine-nodes", GET_PIPELINE.cluster(9, 1)).aims(&[(RoundTrips, 1.0)]),
    named("get-pipeline-nine-unordered", GET_PIPELINE.cluster(9, 1).unordered()),
    // Up to five writes have the syncs of lone commands.
    named("few-writes", FEW_WRITES),
    named("few-writes-unordered", FEW_WRITES.unordered()),
    named("few-writes-five-nodes", FEW_WRITES.cluster(5, 1)).aims(&[FEW_SYNCS]),
    named("few-writes-five-unordered", FEW_WRITES.cluster(5, 1).unordered()),
    named("few-writes-nine-nodes", FEW_WRITES.cluster(9, 1)).aims(&[FEW_SYNCS]),
    named("set-pipeline-unordered", SET.pipelined().unordered()),
    named("set-pipeline-five-nodes", SET_PIPELINE.cluster(5, 1)),
    named("set-pipeline-five-unordered", SET_PIPELINE.cluster(5, 1).unordered()),
    named("set-pipeline-nine-nodes", SET_PIPELINE.cluster(9, 1)),
    named("session-pipeline", SESSION_PIPELINE),
    named("session-pipeline-unordered", SESSION_PIPELINE.unordered()),
    named("session-pipeline-five-nodes", SESSION_PIPELINE.cluster(5, 1)),
    named("session-pipeline-nine-nodes", SESSION_PIPELINE.cluster(9, 1)),
    named("session-pipeline-nine-unordered", SESSION_PIPELINE.cluster(9, 1).unordered()),
    named("hot-pipelines-one-node", HOT_PIPELINES.cluster(1, 1)),
    named("hot-pipelines-shards", HOT_PIPELINES.cluster(1, 4)),
    named("hot-pipelines-six-nodes", HOT_PIPELINES),
    Load::new("large-reads-pipeline", incr_and_get_large)
        .after(fill_large_value)
        .pipelined()
        .alone()
        .requests(16),
    Load::new("multi-pipeline", multi_in_one_slot)
        .pipelined()
        .alone()
        .requests(96)
        .aims(&[(RoundTrips, 2.0)]),
    // Listings. A page needs one request to each peer, however many partitions it spans. The moment and the key counts need the rest.
    KEYS.aims(&[(RoundTrips, 4.0), (Messages, 18.0), (PeerBytes, 1_500.0)]),
    named("keys-six-nodes", KEYS.cluster(6, 1)).aims(&[(RoundTrips, 4.0), (Messages, 45.0)]),
    Load { request: list_all, ..named("keys-all", KEYS) }.aims(&[(Messages, 18.0)]),
    Load { request: scan_in_script, elements: 20_000, ..named("scan-in-script", KEYS) },
    // The clients of a node share two counts.
    Load::new("dbsize", dbsize)
        .collection(fill_other_strings, 2_000)
        .requests(48)
        .aims(&[(Messages, 0.5)]),
    // Consistent namespaces.
    named("consistent-get", GET.consistent()),
    named("consistent-set", SET.consistent()),
    // Large collections. A load must fill several tails, so that it pays for their pages.
    Load::new("hget-large", hget_large)
        .after(fill_large_hash)
        .idle()
        .aims(&[(RoundTrips, 1.0), (Messages, 2.0)]),
    Load::new("hset-large", hset)
        .after(fill_large_hash)
        .idle_at(Entry::Leader)
        .aims(&[(RoundTrips, 2.0)]),
    zadd("zadd-400", 400),
    zadd("zadd-400-alone", 400).alone(),
    zadd("zadd-2k", 2_000).requests(1_200),
    zadd("zadd-100k", 100_000)
        .requests(3_840)
        .aims(&[(Instructions, 500_000.0), (PageInstructions, 10_000.0)]),
    zadd("zadd-1m", 1_000_000).requests(3_840).aims(&[(LoggedBytes, 1_400.0 * REPLICAS)]),
    zadd("zadd-1m-alone", 1_000_000)
        .alone()
        .requests(1_028)
        .aims(&[(LoggedBytes, 1_400.0 * REPLICAS)]),
    in_bulk("bulk-zadd-50k", bulk::fill_sorted_set, bulk::add_scores, 40_000),
    in_bulk("bulk-zadd-1m", bulk::fill_sorted_set, bulk::add_scores, 900_000),
    in_bulk("bulk-hset-50k", bulk::fill_hash, bulk::add_fields, 40_000),
    in_bulk("bulk-hset-1m", bulk::fill_hash, bulk::add_fields, 900_000),
    in_bulk("bulk-sadd-50k", bulk::fill_set, bulk::add_members, 40_000),
    in_bulk("bulk-sadd-1m", bulk::fill_set, bulk::add_members, 900_000),
    in_bulk("bulk-zrem-50k", bulk::fill_sorted_set, bulk::remove_scores, 60_000),
    in_bulk("bulk-zrem-1m", bulk::fill_sorted_set, bulk::remove_scores, 1_000_000),
    Load::new("zrange-100k", zrange)
        .collection(fill_large_set, 100_000)
        .aims(&[(Instructions, 35_000.0)]),
    Load::new("lpush-rpop", lpush_and_rpop).collection(fill_list, 4_000).checked_by(oldest_in_list),
    Load::new("xadd", xadd).requests(1_440).checked_by(xlen),
];
