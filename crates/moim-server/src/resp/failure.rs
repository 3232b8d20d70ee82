//! Turns a node's failure into a Redis error reply.
//!
//! The first word of the reply is a stable error code, listed in `docs/errors.md`. The text after it
//! comes from `crate::failure`.

use moim_core::NamespaceId;
use moim_node::api::{Failure, NotReady};

use super::encode::Reply;
use super::settings::Port;
use super::store::Store;
use crate::config::one_slot_remedy;
use crate::failure::{Context, Protocol, describe};

/// The error reply of a request in `namespace`.
pub(crate) fn reply(failure: &Failure, namespace: NamespaceId, store: &Store) -> Reply {
    let address = |node| store.record(|record| Some(record?.member(node)?.peer_address.clone()));
    let namespace = namespace_name(namespace, store);
    let context =
        Context { protocol: Protocol::Redis, namespace: Some(&namespace), address: &address };
    Reply::error(format!("{} {}", code(failure), describe(failure, context)))
}

fn code(failure: &Failure) -> &'static str {
    match failure {
        Failure::Unavailable { .. } if failure.is_for_want_of_room() => "OOM",
        Failure::Unavailable { .. } => "UNAVAILABLE",
        Failure::Timeout { .. } | Failure::Outranked { .. } | Failure::Undecided { .. } => {
            "TIMEOUT"
        }
        Failure::NoQuorum { .. } => "NOQUORUM",
        Failure::HistoryGone => "GONE",
        Failure::Overloaded { .. } => "OVERLOADED",
        Failure::TooLarge { .. } => "TOOLARGE",
        Failure::Conflict { .. } => "CONFLICT",
        Failure::NotReady(NotReady::Switching) => "TRYAGAIN",
        Failure::NotReady(NotReady::Restoring) => "LOADING",
        Failure::NotReady(_) | Failure::Stopped(_) => "NOTREADY",
        Failure::DiskFull { .. } => "OOM",
        Failure::NoSuchNamespace
        | Failure::BadContext
        | Failure::Update(_)
        | Failure::ConditionFailed
        | Failure::NotConsistent => "ERR",
    }
}

/// The Redis error code that makes clients retry, to be put in front of Moim's own code. There is
/// one only if the command was not executed. `docs/errors.md` lists which clients retry.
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
        (Port::Cluster, b"NOTREADY" | b"NOQUORUM") => Some("CLUSTERDOWN"),
        (Port::Cluster, b"OVERLOADED") => Some("TRYAGAIN"),
        (Port::Plain, b"NOTREADY") if starts() => Some("LOADING"),
        _ => None,
    }
}

/// The error for a client that connects to a node which no longer accepts commands.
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

/// A namespace's name, or its number if it does not exist.
pub(crate) fn namespace_name(id: NamespaceId, store: &Store) -> String {
    store.namespaces(|namespaces| {
        namespaces.get(id).map_or_else(|| id.0.to_string(), |namespace| namespace.name.clone())
    })
}

/// Whether an error leaves open if a write was done.
pub(crate) fn is_in_doubt(error: &Reply) -> bool {
    let code = error.error_text().and_then(|text| text.split(|byte| *byte == b' ').next());
    matches!(code, Some(b"TIMEOUT" | b"UNAVAILABLE"))
}

/// The error for a write of several requests, of which one has failed with `cause` while others may have been done.
pub(crate) fn done_in_part(cause: &Reply) -> Reply {
    let cause = String::from_utf8_lossy(cause.error_text().unwrap_or_default().trim_ascii_end());
    Reply::error(format!(
        "TIMEOUT the command may have been done for some of its keys; read them, or repeat it if that is safe. One \
         part failed with: {cause}"
    ))
}

/// The error for a script that declares keys of several slots.
pub(crate) const SCRIPT_ACROSS_SLOTS: &[u8] =
    b"CROSSSLOT Keys in request don't hash to the same slot: a script runs at one node; nothing was changed";

/// The error codes which prove that a transaction has not run. `TOOLARGE` does not, because it can refer to the reply.
const NOT_EXECUTED: [&str; 6] =
    ["CROSSSLOT", "LOADING", "NOQUORUM", "NOTREADY", "OVERLOADED", "TRYAGAIN"];

/// Turns the failure of a whole transaction into `-EXECABORT`, if the transaction has certainly not run.
///
/// Other failures keep their codes. After `-EXECABORT` a client could repeat a transaction that has run, and many clients
/// treat any array as a commit. Only a rejected script that is the sole command gets an array, like any failed script.
pub(crate) fn shaped_for_exec(reply: Reply, queued: u32) -> Reply {
    let Some(error) = reply.error_text().filter(|_| reply.has_code(&NOT_EXECUTED)) else {
        return reply;
    };
    if queued == 1 && error.starts_with(SCRIPT_ACROSS_SLOTS) {
        return Reply::Array(vec![reply]);
    }
    Reply::error([b"EXECABORT Transaction discarded because of: ", error].concat())
}
