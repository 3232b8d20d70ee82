//! `FLUSHDB` and `FLUSHALL`. They delete the keys that they find while they walk through the partitions, so a key that is
//! written meanwhile may stay.
//!
//! A flush of many keys takes minutes. Once it has finished a page, a failed request does not end it: it waits, and
//! resumes at the page that has failed.

use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use moim_commands::check_flush;
use moim_core::NamespaceId;
use moim_protocol::api::Action;
use moim_protocol::namespace::{Namespace, Namespaces};
use moim_protocol::{Outcome, Request};
use moim_router::failure;
use moim_router::keyspace::Walk;

use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::{Call, Decided, Route};

/// The pauses before the retries of one page, in milliseconds. A flush fails when they are used up.
const RETRY_PAUSES_MS: [u64; 8] = [50, 100, 250, 500, 1_000, 2_000, 3_000, 3_000];

/// `FLUSHDB [ASYNC|SYNC]`.
pub(super) fn flushdb(call: &Call<'_>) -> Decided {
    check_flush(call.arguments)?;
    let mut walk = Walk::narrow(&call.connection.routed())?;
    let server = Rc::clone(call.server());
    Ok(Route::Task(Box::pin(async move {
        walk.pass_over_empty().await;
        let reply = delete_all(&server, &walk).await.map_or_else(|error| error, |()| Reply::OK);
        server.drop_client_caches();
        reply
    })))
}

/// `FLUSHALL [ASYNC|SYNC]`: as `FLUSHDB`, for every namespace.
pub(super) fn flushall(call: &Call<'_>) -> Decided {
    check_flush(call.arguments)?;
    let walk = Walk::new(&call.connection.routed())?;
    let ids = |all: &Namespaces| all.all().map(Namespace::id).collect::<Vec<NamespaceId>>();
    let namespaces = call.server().node.namespaces(ids);
    let server = Rc::clone(call.server());
    Ok(Route::Task(Box::pin(async move {
        let counts = walk.current_counts(&namespaces).await;
        let mut has_deleted = false;
        for (namespace, counts) in namespaces.into_iter().zip(counts) {
            let mut walk = walk.clone();
            walk.template.namespace = namespace;
            if let Some(counts) = counts {
                walk.partitions.retain(|partition| counts.contains_key(partition));
            }
            if let Err(error) =
                delete(&server, &walk.without_unused_groups(), &mut has_deleted).await
            {
                return error;
            }
        }
        server.drop_client_caches();
        Reply::OK
    })))
}

pub(super) async fn delete_all(server: &RedisServer, walk: &Walk) -> Result<(), Reply> {
    delete(server, walk, &mut false).await
}

/// Deletes all keys, and sets `has_deleted` once a key may be gone. After that, a consistent namespace no longer
/// reports the command as not done.
async fn delete(server: &RedisServer, walk: &Walk, has_deleted: &mut bool) -> Result<(), Reply> {
    let (mut position, mut pauses_ms) = (walk.start(), [].iter());
    let result = loop {
        let pages_before = position.pages;
        let visit = async |keys| delete_page(walk, keys, has_deleted).await;
        let Err(error) = walk.resume(&mut position, visit).await else { break Ok(()) };
        if position.pages > pages_before {
            pauses_ms = RETRY_PAUSES_MS.iter();
        }
        let may_pass = failure::is_transient(&error) || failure::is_in_doubt(&error);
        match pauses_ms.next().filter(|_| may_pass && !server.is_draining()) {
            Some(&pause_ms) => tokio::time::sleep(Duration::from_millis(pause_ms)).await,
            None => break Err(error),
        }
    };
    server.keyspace_lines.clear();
    match result {
        Err(error) if *has_deleted && walk.router.node.is_consistent(walk.template.namespace) => {
            Err(failure::done_in_part(&error))
        }
        result => result,
    }
}

async fn delete_page(
    walk: &Walk,
    keys: Vec<Bytes>,
    has_deleted: &mut bool,
) -> Result<ControlFlow<()>, Reply> {
    let (namespace, node) = (walk.template.namespace, &walk.router.node);
    let delete =
        |key| Request { key, action: Action::Delete { context: None }, ..walk.template.clone() };
    let mut first_error = None;
    for outcome in node.all_silently(keys.into_iter().map(delete).collect()).await {
        let Outcome::Failed(failure) = outcome else {
            *has_deleted = true;
            continue;
        };
        let error = failure::reply(&failure, namespace, node);
        *has_deleted |= failure::is_in_doubt(&error);
        first_error.get_or_insert(error);
    }
    first_error.map_or(Ok(ControlFlow::Continue(())), Err)
}
