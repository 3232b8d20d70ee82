//! Empties a namespace in one step, so that a failure leaves all its keys or none.

use moim_commands::{KeyQuery, OwnedArguments, Reply, SMALL_KEYS_MAX};
use moim_core::NamespaceId;
use moim_protocol::Request;
use moim_protocol::api::Action;
use moim_protocol::namespace::Namespace;

use super::Walk;
use crate::program::limit_of;
use crate::{Connection, LocalFuture, Plan, failure};

/// Deletes all keys of the namespace with this origin. If it `seems_empty`, a listing first checks that without a hold.
pub fn in_one_step(
    connection: &Connection,
    origin: NamespaceId,
    seems_empty: bool,
) -> LocalFuture<'_, Result<(), Reply>> {
    Box::pin(async move {
        let namespace = connection.generation_of(origin);
        let template = Request { namespace, ..connection.request(b"", Action::Get) };
        if seems_empty {
            let walk = Walk::everywhere(&connection.router, template.clone())?;
            let listed = walk.without_unused_groups();
            if listed.list_at_one_moment(connection, KeyQuery::FLUSH, usize::MAX).await?.is_empty()
            {
                return Ok(());
            }
        }
        let plan = Plan::command(connection, &template, OwnedArguments::of(&[b"flushdb"]));
        // The flush makes room in a full namespace.
        let reply = plan.ignoring_limit().run(connection).await;
        if reply.has_code(&["TOOLARGE"]) || limit_of(&reply).is_some() {
            return Err(too_large(connection, namespace));
        }
        if reply.is_error() { Err(reply) } else { Ok(()) }
    })
}

/// The most keys that one step can delete.
pub fn keys_max(connection: &Connection, namespace: NamespaceId) -> usize {
    let node = &connection.router.node;
    let is_wide = node.namespaces(|all| all.get(namespace).is_some_and(Namespace::has_wide_steps));
    if is_wide { connection.size_limits().keys } else { SMALL_KEYS_MAX }
}

/// The error for a namespace that is too large for one step, and cannot get a new generation.
pub fn too_large(connection: &Connection, namespace: NamespaceId) -> Reply {
    let node = &connection.router.node;
    let remedy = if node.is_consistent(namespace) {
        "Delete its keys with SCAN and UNLINK, or delete the namespace"
    } else {
        "Retry when all servers are up and no ring change, restore or change of its settings is running. Or delete its keys \
         with SCAN and UNLINK"
    };
    Reply::error(format!(
        "TOOLARGE namespace '{}' cannot be emptied in one step, which takes at most {} keys and {} bytes of their names; \
         nothing was changed. {remedy}",
        failure::namespace_name(namespace, node),
        keys_max(connection, namespace),
        super::lister::LISTED_BYTES_MAX
    ))
}
