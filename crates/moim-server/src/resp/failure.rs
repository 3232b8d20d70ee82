//! Why a request was not done, in the words of the Redis protocol. The first word of each is a promise
//! (the table in `docs/errors.md`); the rest is for the person who reads the log.

use moim_core::{NamespaceId, NodeId};
use moim_node::api::{Failure, Intent, NotReady};

use super::encode::Reply;
use super::settings::Port;
use super::store::Store;
use crate::config::{beyond_copies, how_to_take, one_slot_remedy, where_missed};

/// The error reply of a request in `namespace`.
pub(crate) fn reply(failure: &Failure, namespace: NamespaceId, store: &Store) -> Reply {
    Reply::error(match failure {
        Failure::Unavailable { .. } => unavailable(failure, store),
        Failure::Timeout { node, waited_ms } => format!(
            "TIMEOUT {} did not answer in {waited_ms} ms; it may or may not have been done",
            name(*node, store)
        ),
        Failure::Outranked { node, waited_ms } => format!(
            "TIMEOUT {} gave up after {waited_ms} ms, as other writes of the key came between; it may or may not \
             have been done: read the key before you repeat it",
            name(*node, store)
        ),
        Failure::Overloaded { queue, limit } => {
            format!(
                "OVERLOADED the limit of {limit} {queue} is reached; it was not done, try again later"
            )
        }
        Failure::TooLarge { pair_bytes, limit_bytes } => {
            too_large(*pair_bytes, *limit_bytes, &namespace_name(namespace, store))
        }
        Failure::Conflict { siblings } => format!("CONFLICT {siblings} siblings; use MOIM.GET"),
        Failure::NotReady(NotReady::Founding { met, expected }) => {
            format!(
                "NOTREADY {met} of {expected} founding members have met; waiting for the others"
            )
        }
        Failure::NotReady(NotReady::Refilling { filled, partitions }) => {
            format!(
                "NOTREADY this node lost its data and is filled by the others: {filled} of {partitions} partitions"
            )
        }
        Failure::NotReady(NotReady::Rejoining { .. }) => {
            "NOTREADY this node has just started".to_owned()
        }
        Failure::NotReady(NotReady::Joining) => {
            "NOTREADY this node joins the cluster and is filled by the others".to_owned()
        }
        Failure::NotReady(NotReady::Switching) => {
            "TRYAGAIN this database is being switched to one slot, and takes no writes for a moment"
                .to_owned()
        }
        Failure::NotReady(NotReady::Stopping) => "NOTREADY this node is stopping".to_owned(),
        Failure::Stopped(why) => {
            format!("NOTREADY this node's disk failed and it has stopped serving: {why}")
        }
        Failure::DiskFull { node, limit_percent } => disk_full(*node, *limit_percent, store),
        Failure::NoSuchNamespace => {
            format!("ERR no such namespace '{}'", namespace_name(namespace, store))
        }
        Failure::BadContext => "ERR the context belongs to another kind of namespace".to_owned(),
        Failure::Update(error) => format!("ERR {error}"),
    })
}

/// Redis's word for an error of ours, where clients know one: then they ask again by themselves. It stands in front of ours,
/// and only where nothing was done. `docs/errors.md` has who does what.
pub(crate) fn known_word(text: &[u8], port: Port, store: &Store) -> Option<&'static str> {
    let starts = || {
        matches!(
            store.readiness(),
            Err(Failure::NotReady(
                NotReady::Founding { .. }
                    | NotReady::Joining
                    | NotReady::Rejoining { .. }
                    | NotReady::Refilling { .. }
            ))
        )
    };
    match (port, text.split(|byte| *byte == b' ').next()?) {
        (Port::Cluster, b"NOTREADY") => Some("CLUSTERDOWN"),
        (Port::Cluster, b"OVERLOADED") => Some("TRYAGAIN"),
        (Port::Plain, b"NOTREADY") if starts() => Some("LOADING"),
        _ => None,
    }
}

/// What a client is told that comes to a node which takes no more commands.
pub(crate) fn leaving(store: &Store) -> String {
    let why = match store.readiness() {
        Err(failure @ Failure::Stopped(_)) => failure,
        _ => Failure::NotReady(NotReady::Stopping),
    };
    match reply(&why, NamespaceId(0), store) {
        Reply::Error(text) => String::from_utf8_lossy(&text).into_owned(),
        _ => String::new(),
    }
}

fn unavailable(failure: &Failure, store: &Store) -> String {
    let Failure::Unavailable { intent, level, needed, got, missing } = failure else {
        return String::new();
    };
    if *got == 0 && missing.is_empty() {
        return format!(
            "UNAVAILABLE {}; nothing was done",
            beyond_copies(*intent, *level, *needed)
        );
    }
    let (verb, consequence) = match intent {
        Intent::Read => ("read", "nothing was changed"),
        Intent::Write => ("write", "not acknowledged; it may still have been written"),
    };
    let missing: Vec<String> =
        missing.iter().map(|(node, why)| format!("{} {why}", name(*node, store))).collect();
    let missing = missing.join(", ");
    let word = if failure.is_for_want_of_room() { "OOM" } else { "UNAVAILABLE" };
    let place = where_missed(*level, *needed, *got);
    format!(
        "{word} {verb} at {level} needs {needed} replicas, got {got}{place}: {missing}; {consequence}"
    )
}

fn disk_full(node: NodeId, limit_percent: u8, store: &Store) -> String {
    let node = name(node, store);
    if limit_percent >= 100 {
        return format!(
            "OOM the disk of {node} is full; nothing was written. Free or add space there: it goes on by itself"
        );
    }
    format!(
        "OOM more than {limit_percent} % of the disk of {node} is in use; nothing was written. Free or add space there, \
         or raise node.disk_used_percent_max; deleting goes on"
    )
}

fn too_large(pair_bytes: u64, limit_bytes: u64, namespace: &str) -> String {
    let remedy = how_to_take(pair_bytes, namespace);
    format!("TOOLARGE key and value take {pair_bytes} bytes, the limit is {limit_bytes}; {remedy}")
}

/// An error about keys of several slots, with the two ways to avoid it.
pub(crate) fn with_slot_remedy(error: &[u8], namespace: NamespaceId, store: &Store) -> Reply {
    Reply::error([error, b". ", slot_remedy(namespace, store).as_bytes()].concat())
}

/// How to get keys of a namespace into one slot.
pub(crate) fn slot_remedy(namespace: NamespaceId, store: &Store) -> String {
    let level = store.feature_level();
    let setting = store.namespaces(|all| all.get(namespace).map(|it| one_slot_remedy(it, level)));
    format!(
        "Give all keys one part in braces, as in {{user1}}:a and {{user1}}:b; or, {}",
        setting.unwrap_or_default()
    )
}

/// A node by the address that people know, if the record has it.
fn name(node: NodeId, store: &Store) -> String {
    store.record(|record| match record.and_then(|record| record.member(node)) {
        Some(info) => format!("{node} ({})", info.peer_address),
        None => node.to_string(),
    })
}

/// A namespace by name; by number if there is none.
pub(crate) fn namespace_name(id: NamespaceId, store: &Store) -> String {
    store.namespaces(|namespaces| {
        namespaces.get(id).map_or_else(|| id.0.to_string(), |namespace| namespace.name.clone())
    })
}
