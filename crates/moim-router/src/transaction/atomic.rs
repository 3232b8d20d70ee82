//! Checks that a transaction is atomic: all of its commands with keys must form one program in one database.

use moim_commands::{Flag, Reply, check_flush};
use moim_core::NamespaceId;
use moim_protocol::namespace::Conflict;

use super::steps::{Item, Kind};
use crate::session::Watched;
use crate::{Connection, consistent};

/// Returns the database whose keys a transaction uses or watches, if there is one.
pub(super) fn database(items: &[Item], watched: &[Watched]) -> Result<Option<NamespaceId>, Reply> {
    let used = items.iter().filter(|it| uses_keys(it)).map(|it| it.template.namespace);
    let mut namespaces = used.chain(watched.iter().map(|it| it.namespace));
    let first = namespaces.next();
    if namespaces.all(|it| Some(it) == first) {
        return Ok(first);
    }
    Err(Reply::error(
        "CROSSSLOT a transaction may use and watch the keys of only one database; nothing was changed. Send one \
         transaction for each database, or a pipeline without MULTI",
    ))
}

/// Whether a transaction is divided between the slots of its namespace.
pub(super) fn is_divided(connection: &Connection, namespace: NamespaceId, items: &[Item]) -> bool {
    let node = &connection.router.node;
    node.namespaces(|all| all.get(namespace).is_some_and(|it| it.conflict == Conflict::Siblings))
        && !items.iter().any(|it| it.row.name == "swapdb")
}

/// Returns the positions of the commands that form the program. Only reads that promise no moment are left out.
pub(super) fn members(
    connection: &Connection,
    namespace: NamespaceId,
    items: &[Item],
    watched: &[Watched],
) -> Result<Vec<usize>, Reply> {
    let node = &connection.router.node;
    let mut members: Vec<usize> = (0..items.len()).filter(|&at| uses_keys(&items[at])).collect();
    members.retain(|&at| !is_estimate(&items[at]));
    let commands = || members.iter().map(|&at| &items[at]);
    let fits = |item: &Item| {
        item.kind != Kind::Connection
            && (!is_listing(item) || consistent::allows_listings(namespace, node))
    };
    if let Some(item) = commands().find(|item| !fits(item)) {
        // A single command is as atomic as it is outside a transaction.
        if members.len() == 1 && watched.is_empty() {
            return Ok(Vec::new());
        }
        return Err(Reply::error(format!(
            "CROSSSLOT {} cannot share an atomic step with the other commands or watched keys of this transaction; \
             nothing was changed. Send it as a command of its own",
            item.row.name.to_ascii_uppercase().replace('|', " ")
        )));
    }
    let keys = commands().flat_map(Item::keys).chain(watched.iter().map(|it| &*it.key));
    let mut lanes = keys.map(|key| connection.scope_of(namespace, key));
    if lanes.next().is_some_and(|first| lanes.any(|lane| lane != first)) {
        return Err(consistent::cross_slot(namespace, node));
    }
    Ok(members)
}

/// Whether a command that has yet to run may read or write keys.
pub(crate) fn uses_keys(item: &Item) -> bool {
    let names_keys = item.row.has_keys() && !item.row.has(Flag::PUBSUB);
    let replaces_keys = matches!(item.row.name, "flushall" | "swapdb");
    let is_malformed = matches!(item.row.name, "flushdb" | "flushall")
        && check_flush(item.command.borrow()).is_err();
    item.reply.is_none()
        && !is_malformed
        && (names_keys || replaces_keys || item.text.is_some() || is_listing(item))
}

fn is_listing(item: &Item) -> bool {
    matches!(item.row.name, "keys" | "scan" | "dbsize" | "randomkey" | "flushdb")
}

/// Whether a command runs on the connection, and its reply need not show the moment of the transaction.
fn is_estimate(item: &Item) -> bool {
    item.kind == Kind::Connection
        && matches!(item.row.name, "scan" | "randomkey" | "object|freq" | "object|idletime")
}
