//! `RANDOMKEY`: a key near a random position. Keys after a large gap are returned more often.
//!
//! In a small database nearly all partitions are empty, and finding the others takes a request to every node. So the
//! node briefly remembers which partitions had keys. The key itself always comes from a new listing.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use moim_commands::KeyOrder;
use moim_core::NamespaceId;
use moim_core::ring::Partition;
use moim_protocol::listing::PAGE_KEYS_MIN;
use moim_router::keyspace::Walk;
use moim_router::keyspace::counts::Counts;

use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::super::settings::Port;
use super::{Call, Decided, Route};

/// The number of random partitions that are listed before the nodes are asked which partitions have keys.
const GUESSES: usize = 2;

/// How long and how often the remembered partitions are used. A key in another partition is not returned meanwhile.
const REUSED_FOR: Duration = Duration::from_secs(1);
const REUSES_MAX: u32 = 32;

/// The partitions that had keys at the last count.
#[derive(Debug, Default)]
pub(crate) struct OccupiedPartitions(RefCell<Option<Count>>);

#[derive(Debug)]
struct Count {
    scope: (NamespaceId, Port),
    time: Instant,
    uses: u32,
    /// Each partition, and whether its keys fit into one page.
    partitions: Vec<(Partition, bool)>,
}

impl OccupiedPartitions {
    fn remember(&self, scope: (NamespaceId, Port), counts: &Counts) {
        let partitions = counts.values().map(|values| {
            let keys: u64 = values.slices.iter().map(|(_, keys)| keys).sum();
            (values.partition, keys < PAGE_KEYS_MIN.into())
        });
        self.0.replace(Some(Count {
            scope,
            time: Instant::now(),
            uses: 0,
            partitions: partitions.collect(),
        }));
    }

    fn pick(&self, scope: (NamespaceId, Port), drawn: u64) -> Option<(Partition, bool)> {
        let mut count = self.0.borrow_mut();
        let count = count.as_mut().filter(|it| {
            it.scope == scope && it.uses < REUSES_MAX && it.time.elapsed() < REUSED_FOR
        })?;
        count.uses += 1;
        pick(&count.partitions, drawn)
    }
}

fn pick<T: Clone>(items: &[T], drawn: u64) -> Option<T> {
    items.get(usize::try_from(drawn.checked_rem(items.len() as u64)?).ok()?).cloned()
}

pub(super) fn randomkey(call: &Call<'_>) -> Decided {
    let (walk, port) = (Walk::narrow(&call.connection.routed())?, call.connection.port);
    let server = Rc::clone(call.server());
    Ok(Route::Task(Box::pin(async move {
        find(&server, walk, port).await.map_or_else(|error| error, Reply::value)
    })))
}

async fn find(server: &RedisServer, mut walk: Walk, port: Port) -> Result<Option<Bytes>, Reply> {
    let scope = (walk.template.namespace, port);
    for _ in 0..GUESSES {
        let guess = || Some((pick(&walk.partitions, server.router.draw())?, false));
        let remembered = server.occupied_partitions.pick(scope, server.router.draw());
        if let Some((partition, is_small)) = remembered.or_else(guess)
            && let Some(key) = key_among(&walk, &[partition], is_small).await?
        {
            return Ok(Some(key));
        }
    }
    if let Some(counts) = walk.own_counts().await {
        server.occupied_partitions.remember(scope, &counts);
        walk.partitions = counts.into_keys().collect();
    }
    let first = pick(&walk.partitions, server.router.draw());
    let skipped = walk.partitions.partition_point(|partition| Some(*partition) < first);
    let (before, after) = walk.partitions.split_at(skipped);
    match key_among(&walk, after, false).await? {
        None => key_among(&walk, before, true).await,
        found => Ok(found),
    }
}

/// A key of the first page that has any. The first partition is listed from a random hash, unless it is small.
async fn key_among(
    walk: &Walk,
    partitions: &[Partition],
    is_small: bool,
) -> Result<Option<Bytes>, Reply> {
    let Some(&first) = partitions.first() else { return Ok(None) };
    let hash = u32::try_from(walk.router.draw() >> 32).unwrap_or(0);
    let middle = (!is_small).then_some((&partitions[..1], hash));
    for (partitions, hash) in middle.into_iter().chain([(partitions, 0)]) {
        let (router, template) = (Rc::clone(&walk.router), walk.template.clone());
        let walk = Walk { router, partitions: partitions.to_vec(), template };
        let mut pager = walk.pager(KeyOrder::cursor((first, hash)));
        while pager.position().is_some() {
            let keys = walk.next_page(&mut pager, 1).await?.keys;
            if !keys.is_empty() {
                return Ok(pick(&keys, walk.router.draw()));
            }
        }
    }
    Ok(None)
}
