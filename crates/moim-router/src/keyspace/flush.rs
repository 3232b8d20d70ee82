//! Empties a namespace in one step, so that a failure leaves all its keys or none.

use moim_commands::{OwnedArguments, Reply, SMALL_KEYS_MAX};
use moim_core::NamespaceId;
use moim_protocol::Request;
use moim_protocol::api::Action;
use moim_protocol::namespace::Namespace;

use super::lister::Lister;
use crate::program::limit_of;
use crate::{Connection, LocalFuture, Plan, failure};

/// The step that empties one namespace. Its stages are separate, so that `FLUSHALL` can hold all namespaces before it writes.
/// The hold ends when the step is dropped.
pub struct Step<'a> {
    connection: &'a Connection,
    namespace: NamespaceId,
    plan: Plan,
    lister: Lister,
}

impl<'a> Step<'a> {
    /// Lists the keys of the namespace with this origin, while its clients go on.
    pub fn list(
        connection: &'a Connection,
        origin: NamespaceId,
    ) -> LocalFuture<'a, Result<Self, Reply>> {
        Box::pin(async move {
            let namespace = connection.generation_of(origin);
            let template = Request { namespace, ..connection.request(b"", Action::Get) };
            let plan = Plan::command(connection, &template, OwnedArguments::of(&[b"flushdb"]));
            // The flush makes room in a full namespace.
            let (mut plan, mut lister) = (plan.ignoring_limit(), Lister::default());
            let listed = plan.list_flushed(connection, &mut lister).await;
            listed.map_err(|error| explained(error, connection, namespace))?;
            Ok(Self { connection, namespace, plan, lister })
        })
    }

    /// Holds the namespace, and returns whether it has keys. Returns `None` if its generation was replaced after the listing.
    pub fn hold(&mut self) -> LocalFuture<'_, Result<Option<bool>, Reply>> {
        Box::pin(self.plan.hold_flushed(self.connection, &mut self.lister))
    }

    /// Deletes the keys.
    pub fn run(self) -> LocalFuture<'a, Result<(), Reply>> {
        Box::pin(async move {
            let Self { connection, namespace, plan, lister } = self;
            let reply = plan.run_held(connection, lister).await;
            if reply.is_error() { Err(explained(reply, connection, namespace)) } else { Ok(()) }
        })
    }
}

fn explained(error: Reply, connection: &Connection, namespace: NamespaceId) -> Reply {
    let is_too_large = error.has_code(&["TOOLARGE"]) || limit_of(&error).is_some();
    if is_too_large { too_large(connection, namespace) } else { error }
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
