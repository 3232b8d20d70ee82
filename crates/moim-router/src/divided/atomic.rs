//! Checks that a transaction in a consistent namespace is atomic: all of its commands with keys must form one program.

use std::collections::BTreeSet;

use moim_commands::{Flag, Reply};

use crate::session::Watched;
use crate::transaction::steps::{Item, Kind};
use crate::{Connection, consistent};

/// Returns the positions of the commands that form the program, or `None` if the transaction uses no consistent namespace.
pub(crate) fn members(
    connection: &Connection,
    items: &[Item],
    watched: &[Watched],
) -> Result<Option<Vec<usize>>, Reply> {
    let node = &connection.router.node;
    let members: Vec<usize> = (0..items.len()).filter(|&at| uses_keys(&items[at])).collect();
    let commands = || members.iter().map(|&at| &items[at]);
    let of_commands = commands().map(|item| item.template.namespace);
    let namespaces: BTreeSet<_> =
        of_commands.chain(watched.iter().map(|it| it.namespace)).collect();
    let Some(&namespace) = namespaces.iter().find(|&&it| node.is_consistent(it)) else {
        return Ok(None);
    };
    if namespaces.len() > 1 {
        return Err(consistent::cross_namespace());
    }
    let fits = |item: &Item| {
        if is_listing(item) {
            consistent::allows_listings(namespace, node)
        } else {
            item.kind != Kind::Connection
        }
    };
    if let Some(item) = commands().find(|item| !fits(item)) {
        return Err(consistent::not_atomic(&item.row.name.to_ascii_uppercase().replace('|', " ")));
    }
    let watched_keys = watched.iter().map(|it| &*it.key);
    let keys: BTreeSet<&[u8]> = commands().flat_map(Item::keys).chain(watched_keys).collect();
    let mut lanes = keys.iter().map(|key| connection.scope_of(namespace, key));
    if lanes.next().is_some_and(|first| lanes.any(|lane| lane != first)) {
        return Err(consistent::cross_slot(namespace, node));
    }
    consistent::check_key_count(keys.len()).map(|()| Some(members))
}

/// Whether a command that has yet to run may read or write keys.
pub(crate) fn uses_keys(item: &Item) -> bool {
    let names_keys = item.row.has_keys() && !item.row.has(Flag::PUBSUB);
    let replaces_keys = matches!(item.row.name, "flushall" | "swapdb");
    item.reply.is_none() && (names_keys || replaces_keys || item.text.is_some() || is_listing(item))
}

fn is_listing(item: &Item) -> bool {
    matches!(item.row.name, "keys" | "scan" | "dbsize" | "randomkey" | "flushdb")
}
