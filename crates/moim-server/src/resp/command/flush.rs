//! `FLUSHDB` and `FLUSHALL`. They delete the keys that they find while they walk through the partitions, so a key that is
//! written meanwhile may stay.
//!
//! A flush of many keys takes minutes. Once it has finished a page, a failed request does not end it: it waits, and
//! resumes at the page that has failed.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use moim_commands::check_flush;
use moim_core::NamespaceId;
use moim_node::api::Action;
use moim_node::namespace::{Namespace, Namespaces};
use moim_node::{Outcome, Request};

use super::super::encode::Reply;
use super::super::failure;
use super::blocking::is_transient;
use super::walk::Walk;
use super::{Call, Decided, Step};

/// The pauses before the retries of one page, in milliseconds. A flush fails when they are used up.
const RETRY_PAUSES_MS: [u64; 8] = [50, 100, 250, 500, 1_000, 2_000, 3_000, 3_000];

/// `FLUSHDB [ASYNC|SYNC]`.
pub(super) fn flushdb(call: &Call<'_>) -> Decided {
    check_flush(call.arguments)?;
    let mut walk = Walk::narrow(call)?;
    Ok(Step::Task(Box::pin(async move {
        walk.pass_over_empty().await;
        let reply = walk.delete_all().await.map_or_else(|error| error, |()| Reply::OK);
        walk.server.drop_client_caches();
        reply
    })))
}

/// `FLUSHALL [ASYNC|SYNC]`: as `FLUSHDB`, for every namespace.
pub(super) fn flushall(call: &Call<'_>) -> Decided {
    check_flush(call.arguments)?;
    let walk = Walk::new(call)?;
    let ids = |all: &Namespaces| all.all().map(Namespace::id).collect::<Vec<NamespaceId>>();
    let namespaces = call.server().store.namespaces(ids);
    Ok(Step::Task(Box::pin(async move {
        let counts = walk.current_counts(&namespaces).await;
        let mut has_deleted = false;
        for (namespace, counts) in namespaces.into_iter().zip(counts) {
            let mut walk = walk.clone();
            walk.template.namespace = namespace;
            if let Some(counts) = counts {
                walk.partitions.retain(|partition| counts.contains_key(partition));
            }
            if let Err(error) = walk.without_unused_groups().delete(&mut has_deleted).await {
                return error;
            }
        }
        walk.server.drop_client_caches();
        Reply::OK
    })))
}

impl Walk {
    pub(super) async fn delete_all(&self) -> Result<(), Reply> {
        self.delete(&mut false).await
    }

    /// Deletes all keys, and sets `has_deleted` once a key may be gone. After that, a consistent namespace no longer
    /// reports the command as not done.
    async fn delete(&self, has_deleted: &mut bool) -> Result<(), Reply> {
        let (mut position, mut pauses_ms) = (self.start(), [].iter());
        let result = loop {
            let pages_before = position.pages;
            let delete_page = async |keys| self.delete_page(keys, has_deleted).await;
            let Err(error) = self.resume(&mut position, delete_page).await else { break Ok(()) };
            if position.pages > pages_before {
                pauses_ms = RETRY_PAUSES_MS.iter();
            }
            let may_pass = is_transient(&error) || failure::is_in_doubt(&error);
            match pauses_ms.next().filter(|_| may_pass && !self.server.is_draining()) {
                Some(&pause_ms) => tokio::time::sleep(Duration::from_millis(pause_ms)).await,
                None => break Err(error),
            }
        };
        self.server.keyspace_lines.clear();
        match result {
            Err(error)
                if *has_deleted && self.server.store.is_consistent(self.template.namespace) =>
            {
                Err(failure::done_in_part(&error))
            }
            result => result,
        }
    }

    async fn delete_page(
        &self,
        keys: Vec<Bytes>,
        has_deleted: &mut bool,
    ) -> Result<ControlFlow<()>, Reply> {
        let (namespace, store) = (self.template.namespace, &self.server.store);
        let delete = |key| Request {
            key,
            action: Action::Delete { context: None },
            ..self.template.clone()
        };
        let mut first_error = None;
        for outcome in store.all_silently(keys.into_iter().map(delete).collect()).await {
            let Outcome::Failed(failure) = outcome else {
                *has_deleted = true;
                continue;
            };
            let error = failure::reply(&failure, namespace, store);
            *has_deleted |= failure::is_in_doubt(&error);
            first_error.get_or_insert(error);
        }
        first_error.map_or(Ok(ControlFlow::Continue(())), Err)
    }
}
