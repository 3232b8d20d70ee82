//! `FLUSHDB` and `FLUSHALL`. A large database gets a new generation if it can (`replacement`). Otherwise its keys are deleted
//! while the servers hold its other clients. If they are too many for that, a walk through the partitions deletes most of them first.
//!
//! A walk over many keys takes minutes. Once it has made progress, a failed request does not end it: it waits, and
//! resumes at the page that has failed.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use moim_commands::check_flush;
use moim_core::NamespaceId;
use moim_protocol::api::Action;
use moim_protocol::membership::Replace;
use moim_protocol::namespace::Namespace;
use moim_protocol::{Outcome, Request};
use moim_router::keyspace::Walk;
use moim_router::keyspace::counts::{Counts, Population};
use moim_router::{Fill, failure};

use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::replacement::Prepared;
use super::{Call, Decided, Route};

/// The pauses before the retries of one page, in milliseconds. A flush fails when they are used up.
const RETRY_PAUSES_MS: [u64; 8] = [50, 100, 250, 500, 1_000, 2_000, 3_000, 3_000];

/// A walk deletes the keys of several partitions together, once it has this many. They then share their syncs.
const BATCH_KEYS: usize = 1_000;

/// Deleting this many keys costs about as much as a new generation. The number doubles with each flush whose old generations
/// are still stored, which limits the rate of new ones.
const FEW_KEYS: u64 = 256;

const HOLD_LAPSED: &str = "TIMEOUT this server paused during the flush, so a key that another client renamed may remain; repeat the command";

/// `FLUSHDB [ASYNC|SYNC]`.
pub(super) fn flushdb(call: &Call<'_>) -> Decided {
    route(call, Some(call.connection.routing.origin_of(call.connection.namespace())))
}

/// `FLUSHALL [ASYNC|SYNC]`: as `FLUSHDB`, for every namespace.
pub(super) fn flushall(call: &Call<'_>) -> Decided {
    route(call, None)
}

fn route(call: &Call<'_>, only: Option<NamespaceId>) -> Decided {
    check_flush(call.arguments)?;
    // A cluster client sends the command to each node that it knows, and it may not know all.
    let walk =
        Walk::everywhere(&call.server().router, call.connection.routing.request(b"", Action::Get))?;
    let server = Rc::clone(call.server());
    Ok(Route::Task(Box::pin(async move {
        let mut chosen = choose(&server, |it| only.is_none_or(|only| only == it.origin()));
        if chosen.is_empty() {
            // The walk reports that the namespace is deleted.
            chosen.push((walk.template.namespace, walk.template.namespace));
        }
        flush(&server, &walk, chosen, true).await.map_or_else(|error| error, |()| Reply::OK)
    })))
}

/// Empties all namespaces except one. They keep their generations, because later commands of a pipeline may be waiting to use them.
pub(crate) async fn flush_others(
    server: &RedisServer,
    walk: &Walk,
    kept: NamespaceId,
) -> Result<(), Reply> {
    let kept = server.node.namespaces(|all| all.get(kept).map(Namespace::origin));
    flush(server, walk, choose(server, |it| Some(it.origin()) != kept), false).await
}

/// The origins and the ids of some namespaces.
fn choose(
    server: &RedisServer,
    is_chosen: impl Fn(&Namespace) -> bool,
) -> Vec<(NamespaceId, NamespaceId)> {
    server.node.namespaces(|all| {
        all.all().filter(|it| is_chosen(it)).map(|it| (it.origin(), it.id())).collect()
    })
}

async fn flush(
    server: &RedisServer,
    walk: &Walk,
    chosen: Vec<(NamespaceId, NamespaceId)>,
    may_replace: bool,
) -> Result<(), Reply> {
    let ids: Vec<_> = chosen.iter().map(|(_, id)| *id).collect();
    let mut left: Vec<_> = chosen.into_iter().zip(walk.current_counts(&ids).await).collect();
    let large = left.iter().filter(|((origin, _), counts)| {
        may_replace && is_worth_replacing(server, walk, *origin, counts.as_ref(), 0)
    });
    let large: Vec<_> = large.map(|((origin, _), _)| *origin).collect();
    let mut has_deleted = false;
    if !large.is_empty()
        && let Ok(prepared) = Prepared::new(server, Replace::Flush(large.clone())).await
    {
        prepared.commit().await?;
        // A concurrent `SWAPDB` may have moved a large generation to a database that is not replaced.
        let current =
            choose(server, |it| left.iter().any(|((origin, _), _)| *origin == it.origin()));
        left.retain(|((_, id), _)| current.iter().any(|(_, current)| current == id));
        has_deleted = true;
    }
    // A new generation drops the caches of clients by itself.
    if left.is_empty() {
        return Ok(());
    }
    let _caches = CacheReset(server);
    for ((_, id), counts) in left {
        let mut walk = walk.clone();
        walk.template.namespace = id;
        let walk = walk.without_unused_groups();
        let keys = counts.as_ref().map_or_else(
            || server.node.handle().view(|node| node.namespace_usage(id).keys),
            |it| Population::of(it, server.node.now().wall_ms).keys,
        );
        // The names of all keys must fit in memory, as those of one `DEL` do.
        let held_keys_max = server.node.handle().view(|node| node.options().size_limits().keys);
        if keys > held_keys_max as u64 || walk.origin_with_moments().is_none() {
            let mut walk = walk.clone();
            walk.partitions
                .retain(|it| counts.as_ref().is_none_or(|counts| counts.contains_key(it)));
            delete(server, &walk, Vec::new(), &mut has_deleted).await?;
        }
        delete_at_one_moment(server, walk, &mut has_deleted).await?;
    }
    Ok(())
}

/// Deletes all keys during a hold, so that none can escape under another name.
async fn delete_at_one_moment(
    server: &RedisServer,
    mut walk: Walk,
    has_deleted: &mut bool,
) -> Result<(), Reply> {
    match walk.hold_all_keys().await {
        Ok(None) => Ok(()),
        Ok(Some((mut moment, keys))) => {
            walk.partitions.clear();
            delete(server, &walk, keys, has_deleted).await?;
            if moment.release().await { Ok(()) } else { Err(Reply::error(HOLD_LAPSED)) }
        }
        Err(error) if *has_deleted && failure::is_transient(&error) => {
            Err(failure::done_in_part(&error))
        }
        Err(error) => Err(error),
    }
}

/// Drops the caches of clients when a walk ends. A walk also ends early if its client has left.
struct CacheReset<'a>(&'a RedisServer);

impl Drop for CacheReset<'_> {
    fn drop(&mut self) {
        self.0.drop_client_caches();
    }
}

/// Implements [`moim_router::Client::replace_keys`] for the namespace with this origin.
pub(crate) async fn replace_keys(
    server: &RedisServer,
    walk: &Walk,
    origin: NamespaceId,
    few_keys: u64,
    fill: Fill<'_>,
) -> Option<Reply> {
    let counts = walk.own_counts().await;
    if !is_worth_replacing(server, walk, origin, counts.as_ref(), few_keys) {
        return None;
    }
    let prepared = Prepared::new(server, Replace::Flush(vec![origin])).await.ok()?;
    let reply = fill(prepared.spare(origin)?).await;
    if reply.is_error() {
        return Some(reply);
    }
    Some(prepared.commit().await.err().unwrap_or(reply))
}

/// Whether a namespace should get a new generation. The walk of a transaction on the cluster port covers only some of its keys.
fn is_worth_replacing(
    server: &RedisServer,
    walk: &Walk,
    origin: NamespaceId,
    counts: Option<&Counts>,
    few_keys: u64,
) -> bool {
    let now_ms = server.node.now().wall_ms;
    let is_large = server.node.handle().view(|node| {
        let Some(record) = node.record() else { return false };
        let Ok(policy) = record.replaceable(origin, node.namespaces()) else { return false };
        let keys = counts.map_or_else(
            || node.namespace_usage(policy.id()).keys,
            |it| Population::of(it, now_ms).keys,
        );
        let flushes = record.replacements.open.values().filter(|it| !it.spares.is_empty());
        keys > flushes.fold(FEW_KEYS, |few, _| few.saturating_mul(2)).max(few_keys)
            && walk.partitions.len() == usize::from(record.ring.partitions().get())
    });
    is_large && Prepared::checked(server, Replace::Flush(vec![origin])).is_ok()
}

pub(super) async fn delete_all(server: &RedisServer, walk: &Walk) -> Result<(), Reply> {
    delete(server, walk, Vec::new(), &mut false).await
}

/// Deletes these keys and all that the walk finds, and sets `has_deleted` once a key may be gone. After that, a consistent namespace no longer
/// reports the command as not done.
async fn delete(
    server: &RedisServer,
    walk: &Walk,
    keys: Vec<Bytes>,
    has_deleted: &mut bool,
) -> Result<(), Reply> {
    let (mut pager, mut pauses_ms, mut has_listed) = (walk.pager(0), [].iter(), false);
    let id = walk.template.namespace;
    let is_dropped = || server.node.record(|record| record.is_some_and(|it| it.is_deleted(id)));
    let mut batch = Batch { keys, successes: 0 };
    let result = loop {
        let is_listed = pager.position().is_none();
        if is_listed && batch.keys.is_empty() {
            break Ok(());
        }
        let successes_before = batch.successes;
        let result = if is_listed || batch.keys.len() >= BATCH_KEYS {
            batch.delete(walk, has_deleted).await
        } else {
            walk.next_page(&mut pager, BATCH_KEYS).await.map(|page| batch.keys.extend(page.keys))
        };
        if batch.successes > successes_before || (result.is_ok() && batch.keys.is_empty()) {
            pauses_ms = RETRY_PAUSES_MS.iter();
        }
        let Err(error) = result else {
            has_listed = true;
            continue;
        };
        // Another flush may have replaced the generation meanwhile.
        if has_listed && is_dropped() {
            break Ok(());
        }
        let may_pass = failure::is_transient(&error) || failure::is_in_doubt(&error);
        match pauses_ms.next().filter(|_| may_pass && !server.is_draining()) {
            Some(&pause_ms) => tokio::time::sleep(Duration::from_millis(pause_ms)).await,
            None => break Err(error),
        }
    };
    server.keyspace_lines.clear();
    match result {
        Err(error) if *has_deleted && failure::is_transient(&error) => {
            Err(failure::done_in_part(&error))
        }
        result => result,
    }
}

/// The keys that a walk has listed and not yet deleted.
struct Batch {
    keys: Vec<Bytes>,
    /// How often an attempt has deleted some keys.
    successes: u64,
}

impl Batch {
    /// Deletes the keys. After an error, the batch keeps those whose deletion has failed.
    async fn delete(&mut self, walk: &Walk, has_deleted: &mut bool) -> Result<(), Reply> {
        let (namespace, node) = (walk.template.namespace, &walk.router.node);
        let delete = |key: &Bytes| Request {
            key: key.clone(),
            action: Action::Delete { context: None },
            ..walk.template.clone()
        };
        let outcomes = node.all_silently(self.keys.iter().map(delete).collect()).await;
        let mut first_error = None;
        let count = outcomes.len();
        for (key, outcome) in std::mem::take(&mut self.keys).into_iter().zip(outcomes) {
            let Outcome::Failed(failure) = outcome else {
                *has_deleted = true;
                continue;
            };
            let error = failure::reply(&failure, namespace, node);
            *has_deleted |= failure::is_in_doubt(&error);
            first_error.get_or_insert(error);
            self.keys.push(key);
        }
        self.successes += u64::from(self.keys.len() < count);
        first_error.map_or(Ok(()), Err)
    }
}
