//! Turns a node's failure into a Redis error reply.
//!
//! The first word of the reply is a stable error code, listed in `docs/errors.md`. The text after it
//! comes from [`text`].

pub mod text;

use moim_commands::Reply;
use moim_commands::behaviour::Together;
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_protocol::api::ReplicaError::{NoAnswer, Unreachable};
use moim_protocol::api::{Failure, NotReady};
use moim_protocol::namespace::Namespace;

use self::text::{Context, Protocol, describe};
use crate::LocalNode;

/// The error reply of a request in `namespace`.
pub fn reply(failure: &Failure, namespace: NamespaceId, node: &LocalNode) -> Reply {
    // The connection's next command goes to the new generation.
    if matches!(failure, Failure::NoSuchNamespace)
        && node.record(|record| record.is_some_and(|it| it.is_superseded(namespace)))
    {
        return reply(&Failure::NotReady(NotReady::Switching), namespace, node);
    }
    let address = |id| node.record(|record| Some(record?.member(id)?.peer_address.clone()));
    let is_strict = |it: &Namespace| !it.sloppy && !it.is_consistent() && !it.evicts();
    let is_strict = node.namespaces(|all| all.get(namespace).is_some_and(is_strict));
    let namespace = namespace_name(namespace, node);
    let context =
        Context { protocol: Protocol::Redis, namespace: Some(&namespace), address: &address };
    let mut error = format!("{} {}", code(failure), describe(failure, context));
    let is_usual = matches!(failure, Failure::Unavailable { level, missing, .. }
        if *level != Level::All && missing.iter().any(|it| matches!(it.1, Unreachable | NoAnswer(_))));
    if is_strict && is_usual && lacks_majority(error.as_bytes()) {
        error.push_str(". For data that may be merged after a split, use the preset 'sessions'");
    }
    Reply::error(error)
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
        Failure::DiskFull { .. } | Failure::NamespaceFull(_) => "OOM",
        Failure::NoSuchNamespace
        | Failure::BadContext
        | Failure::Update(_)
        | Failure::ConditionFailed
        | Failure::NotConsistent => "ERR",
    }
}

/// The error for a client that connects to a node which no longer accepts commands.
pub fn leaving(node: &LocalNode) -> String {
    let why = match node.readiness() {
        Err(failure @ Failure::Stopped(_)) => failure,
        _ => Failure::NotReady(NotReady::Stopping),
    };
    match reply(&why, NamespaceId(0), node) {
        Reply::Error(text) => String::from_utf8_lossy(&text).into_owned(),
        _ => String::new(),
    }
}

/// An error about keys of several slots, with the two ways to avoid it.
pub(crate) fn with_slot_remedy(error: &[u8], namespace: NamespaceId, node: &LocalNode) -> Reply {
    Reply::error([error, b". ", slot_remedy(namespace, node).as_bytes()].concat())
}

/// An error about a script that uses several slots, with the ways to avoid it.
///
/// If the namespace has wide steps, only the cluster port rejects such a script.
pub(crate) fn with_script_remedy(error: &[u8], namespace: NamespaceId, node: &LocalNode) -> Reply {
    if !node.namespaces(|all| all.get(namespace).is_some_and(Namespace::has_wide_steps)) {
        return with_slot_remedy(error, namespace, node);
    }
    let plain_port = b". Use a client without cluster mode on the plain Redis port, where a script may use any slots. \
        The cluster port needs one slot";
    with_slot_remedy(&[error, plain_port].concat(), namespace, node)
}

/// Returns advice on how to put keys of a namespace into one slot.
pub fn slot_remedy(namespace: NamespaceId, node: &LocalNode) -> String {
    let setting = node.namespaces(|all| all.get(namespace).map(one_slot_remedy));
    format!(
        "Give all keys one part in braces, as in {{user1}}:a and {{user1}}:b; or, {}",
        setting.unwrap_or_default()
    )
}

/// A namespace's name, or its number if it does not exist.
pub fn namespace_name(id: NamespaceId, node: &LocalNode) -> String {
    node.namespaces(|namespaces| {
        namespaces.get(id).map_or_else(|| id.0.to_string(), |namespace| namespace.name.clone())
    })
}

/// Whether a write may have been applied despite this error.
pub fn is_in_doubt(error: &Reply) -> bool {
    error.has_code(&["TIMEOUT", "UNAVAILABLE"]) && !error.error_text().is_some_and(lacks_majority)
}

/// Whether this error says that too few copies were reachable, and that the command has not run.
pub fn lacks_majority(error: &[u8]) -> bool {
    let says = |words: &str| error.windows(words.len()).any(|it| it == words.as_bytes());
    error.starts_with(b"NOQUORUM ")
        || (error.starts_with(b"UNAVAILABLE ") && says(text::NOT_EXECUTED))
}

/// The error for a write of several requests, of which one has failed with `cause` while others may have been done.
pub fn done_in_part(cause: &Reply) -> Reply {
    let cause = String::from_utf8_lossy(cause.error_text().unwrap_or_default().trim_ascii_end());
    Reply::error(format!(
        "TIMEOUT the command may have been done for some of its keys; read them, or repeat it if that is safe. One \
         part failed with: {cause}"
    ))
}

/// The reply to a command whose other requests may have been done. It must not claim that nothing was changed.
pub fn after_other_parts(reply: Reply) -> Reply {
    if is_transient(&reply) { done_in_part(&reply) } else { reply }
}

/// Combines the replies to the requests of one command.
pub(crate) fn combined(together: Together, replies: Vec<Reply>, is_write: bool) -> Reply {
    let may_be_done = is_write && replies.iter().any(|it| !it.is_error() || is_in_doubt(it));
    let reply = together.combine(replies);
    if may_be_done { after_other_parts(reply) } else { reply }
}

/// The error for a script that declares keys of several slots.
pub(crate) const SCRIPT_ACROSS_SLOTS: &[u8] =
    b"CROSSSLOT Keys in request don't hash to the same slot: a script runs at one node; nothing was changed";

/// The error codes which prove that a transaction has not run. `TOOLARGE` does not, because it can refer to the reply.
/// `LOADING` keeps its place, because workers survive that code and exit on `EXECABORT`.
const NOT_EXECUTED: [&str; 4] = ["CROSSSLOT", "NOTREADY", "OVERLOADED", "TRYAGAIN"];

/// Turns the failure of a whole transaction into `-EXECABORT`, if the transaction has certainly not run.
///
/// Other failures keep their codes. After `-EXECABORT` a client could repeat a transaction that has run, and many clients
/// treat any array as a commit. Only a rejected script that is the sole command gets an array, like any failed script.
pub fn shaped_for_exec(reply: Reply, queued: u32) -> Reply {
    let Some(error) = reply.error_text().filter(|_| reply.has_code(&NOT_EXECUTED)) else {
        return reply;
    };
    if queued == 1 && error.starts_with(SCRIPT_ACROSS_SLOTS) {
        return Reply::Array(vec![reply]);
    }
    Reply::error([b"EXECABORT Transaction discarded because of: ", error].concat())
}

/// Whether the reply is an error that has changed nothing and may not occur again.
pub fn is_transient(reply: &Reply) -> bool {
    is_brief(reply) || reply.error_text().is_some_and(lacks_majority)
}

/// Whether such an error normally ends within moments, so that a blocked client goes on waiting.
pub(crate) fn is_brief(reply: &Reply) -> bool {
    reply.has_code(&["OVERLOADED", "NOTREADY", "TRYAGAIN"])
}

/// The error while the node has no ring yet.
pub fn not_ready(node: &LocalNode) -> Reply {
    match node.readiness() {
        Err(why) => reply(&why, NamespaceId(0), node),
        Ok(()) => Reply::error("NOTREADY this node has no ring yet"),
    }
}

/// The commands that give a namespace one slot on a running cluster, for the end of an error message. The text is one line.
fn one_slot_remedy(namespace: &Namespace) -> String {
    let name = &namespace.name;
    format!(
        "to put all keys of namespace '{name}' into one slot, run `moim namespace set {name} slots=one`; the namespace \
         must be empty for that, so if it holds keys, delete them first (FLUSHDB), or run the command for an unused database \
         (0 to 15) and point the application at it"
    )
}
