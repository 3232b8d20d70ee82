//! The text of each [`Failure`], for all protocols.
//!
//! A protocol adds only its own classification: Redis an error code, and HTTP a status and the
//! fields of a problem document. Each text is one line, because a Redis error cannot have more.

use moim_core::NodeId;
use moim_core::quorum::Level;
use moim_protocol::api::{Failure, Intent, NotReady, ReplicaError};
use moim_protocol::limits::Fullness;
use moim_protocol::namespace::PAIR_BYTES_MAX;

/// A suggested size limit is a multiple of this many bytes.
const PAIR_STEP_BYTES: u64 = 1_024;

/// The words of an `UNAVAILABLE` error that allow a retry. A level above the namespace's n says it in other words.
pub(super) const NOT_EXECUTED: &str = "nothing was changed";

/// The protocol of the client, which decides the remedies that it can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The Redis protocol.
    Redis,
    /// The HTTP API.
    Http,
}

/// The facts about a request that its [`Failure`] does not carry.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The client's protocol.
    pub protocol: Protocol,
    /// The name of the request's namespace, if the caller knows it.
    pub namespace: Option<&'a str>,
    /// Looks up the peer address of a member.
    pub address: &'a dyn Fn(NodeId) -> Option<String>,
}

impl Context<'_> {
    /// A node's id, with its address if that is known.
    fn node(&self, node: NodeId) -> String {
        (self.address)(node).map_or_else(|| node.to_string(), |at| format!("{node} ({at})"))
    }
}

/// Says what failed, whether the request may have been applied, and what the user can do.
pub fn describe(failure: &Failure, context: Context<'_>) -> String {
    const UNKNOWN: &str = "the request may or may not take effect, so retry a write only if it is safe to apply twice";
    match failure {
        Failure::Unavailable { intent, level, needed, got: 0, missing } if missing.is_empty() => {
            format!(
                "{} at {level} needs {needed} replicas, but the namespace has fewer; the request was not \
                 executed. Use a lower level, or raise the namespace's n",
                verb(*intent)
            )
        }
        Failure::Unavailable { level, needed, got: 0, missing, .. } if is_isolated(missing) => {
            isolated(*level, *needed, missing, context)
        }
        Failure::Unavailable { intent, level, needed, got, missing } => {
            unavailable(*intent, *level, *needed, *got, missing, context)
        }
        Failure::Timeout { node, waited_ms } => format!(
            "the key's coordinator {} did not answer in {waited_ms} ms; {UNKNOWN}",
            context.node(*node)
        ),
        Failure::Outranked { node, waited_ms } => format!(
            "the key's coordinator {} gave up after {waited_ms} ms because of concurrent writes to \
             the key; {UNKNOWN}",
            context.node(*node)
        ),
        Failure::Overloaded { queue, limit } => format!(
            "the limit of {limit} {queue} is reached; the request was not executed, retry later"
        ),
        Failure::TooLarge { pair_bytes, limit_bytes } => {
            too_large(*pair_bytes, *limit_bytes, context)
        }
        Failure::Conflict { siblings } => match context.protocol {
            Protocol::Redis => format!("{siblings} siblings; use MOIM.GET"),
            Protocol::Http => format!(
                "the key has {siblings} siblings: read them, merge them, and write with the \
                 context of that read"
            ),
        },
        Failure::NotReady(reason) => not_ready(*reason),
        Failure::Stopped(why) => {
            format!("this node has stopped serving: {why}")
        }
        Failure::DiskFull { node, limit_percent } => {
            disk_full(&context.node(*node), *limit_percent)
        }
        Failure::NamespaceFull(full) => namespace_full(full, context),
        Failure::NoSuchNamespace => context.namespace.map_or_else(
            || "no such namespace on this node; it must be configured on every node".to_owned(),
            |name| format!("no such namespace '{name}'"),
        ),
        Failure::BadContext => "the context comes from a namespace with another conflict policy; \
                                read the key again"
            .to_owned(),
        Failure::Update(error) => error.to_string(),
        Failure::NoQuorum { owners, reachable } => no_quorum(*owners, *reachable),
        Failure::Undecided { waited_ms } => format!(
            "the key's owners did not decide the write in {waited_ms} ms; it takes effect wholly \
             or not at all, perhaps later, so retry it only if it is safe to apply twice"
        ),
        Failure::ConditionFailed => "the key does not meet the request's condition; nothing was \
                                     changed. Read the key again"
            .to_owned(),
        Failure::HistoryGone => "the position has left the log, which keeps at most five minutes \
                                 of changes; start a new watch, then read the keys again"
            .to_owned(),
        Failure::NotConsistent => not_consistent(context.namespace),
    }
}

fn no_quorum(owners: u8, reachable: u8) -> String {
    let needed = owners / 2 + 1;
    if reachable >= needed {
        return format!(
            "{reachable} of the key's {owners} owners are reachable, but fewer than {needed} have \
             voted, because they are catching up or too slow; the request was not executed, retry \
             later"
        );
    }
    format!(
        "a consistent namespace needs {needed} of the key's {owners} owners, and this node reaches \
         {reachable}; the request was not executed. Retry on another node, or bring the missing \
         nodes back (see `moim status`)"
    )
}

fn not_consistent(namespace: Option<&str>) -> String {
    let subject = namespace.map_or_else(|| "this one".to_owned(), |name| format!("'{name}'"));
    format!(
        "this needs a consistent namespace, and {subject} is in available mode; create one with \
         `moim namespace create NAME mode=consistent`"
    )
}

fn verb(intent: Intent) -> &'static str {
    match intent {
        Intent::Read => "request",
        Intent::Write => "write",
    }
}

/// Whether a write has failed because its node reaches none of the other owners.
fn is_isolated(missing: &[(NodeId, ReplicaError)]) -> bool {
    missing.iter().any(|(_, why)| *why == ReplicaError::Alone)
        && missing
            .iter()
            .all(|(_, why)| matches!(why, ReplicaError::Alone | ReplicaError::Unreachable))
}

fn isolated(
    level: Level,
    needed: u8,
    missing: &[(NodeId, ReplicaError)],
    context: Context<'_>,
) -> String {
    let others = missing.iter().filter(|(_, why)| *why == ReplicaError::Unreachable);
    let others: Vec<_> =
        others.map(|(node, why)| format!("{} {why}", context.node(*node))).collect();
    // A link may have failed after the write was sent.
    format!(
        "this node reaches no other owner of the key, and a write at {level} needs {needed} replicas: {}; retry on \
         another node if the write is safe to apply twice",
        others.join(", ")
    )
}

fn unavailable(
    intent: Intent,
    level: Level,
    needed: u8,
    got: u8,
    missing: &[(NodeId, ReplicaError)],
    context: Context<'_>,
) -> String {
    const ALSO_NEEDED: &str = ", but it also depends on a replica that is missing";
    // Enough replicas may not suffice. A step's read needs its leader's own copy, and a moving key needs its next owners.
    let is_late = |(_, why): &(NodeId, ReplicaError)| matches!(why, ReplicaError::NoAnswer(_));
    let place = match level {
        _ if got < needed => "",
        Level::LocalOne | Level::LocalQuorum
            if intent == Intent::Read && missing.iter().any(is_late) =>
        {
            ALSO_NEEDED
        }
        Level::LocalOne | Level::LocalQuorum | Level::EachQuorum => {
            ", but not in the data centres that the level requires"
        }
        Level::Count(_) | Level::Quorum | Level::All => ALSO_NEEDED,
    };
    let remedy = if got == 0 && matches!(missing, [(_, ReplicaError::NotReady)]) {
        ". If that node has lost the only copy, `moim cluster recover` accepts the loss"
    } else {
        ""
    };
    let missing = missing.iter().map(|(node, why)| format!("{} {why}", context.node(*node)));
    let missing = missing.collect::<Vec<_>>().join(", ");
    let outcome = match intent {
        Intent::Read => NOT_EXECUTED,
        Intent::Write => "not acknowledged; it may still have been written",
    };
    let verb = verb(intent);
    format!(
        "{verb} at {level} needs {needed} replicas, got {got}{place}: {missing}; {outcome}{remedy}"
    )
}

fn too_large(pair_bytes: u64, limit_bytes: u64, context: Context<'_>) -> String {
    // The HTTP server stops reading a body as soon as it exceeds the limit.
    let or_more = if context.protocol == Protocol::Http { " or more" } else { "" };
    let remedy = if pair_bytes > PAIR_BYTES_MAX {
        format!("no limit can be above {PAIR_BYTES_MAX}: store it in parts")
    } else {
        let namespace = context.namespace.unwrap_or("NAME");
        let enough = pair_bytes.next_multiple_of(PAIR_STEP_BYTES).min(PAIR_BYTES_MAX);
        format!("to raise it, run `moim namespace set {namespace} max_pair_bytes={enough}`")
    };
    format!("key and value take {pair_bytes} bytes{or_more}, the limit is {limit_bytes}; {remedy}")
}

fn not_ready(reason: NotReady) -> String {
    match reason {
        NotReady::Founding { met, expected } if met == expected => format!(
            "{met} of {expected} founding members have met; waiting for them to agree; if this takes more than a few \
             seconds, check that each reaches all others and has the same --found and [cluster] settings"
        ),
        NotReady::Founding { met, expected } => format!(
            "{met} of {expected} founding members have met; start the others, or check --found on \
             each"
        ),
        NotReady::Refilling { filled, partitions } => format!(
            "refilling from other replicas after data loss: {filled} of {partitions} partitions done"
        ),
        NotReady::Rejoining { awaited } => format!(
            "starting: waiting for {awaited} {} to confirm that this node's data is current",
            if awaited == 1 { "peer" } else { "peers" }
        ),
        NotReady::Joining => "joining the cluster at node.join (--join); if this takes more than \
                              a few seconds, this node's log gives the reason"
            .to_owned(),
        NotReady::ClockCorrected => "this node has just corrected its time by the other servers' \
                                     clocks, and has not executed the command; send it again"
            .to_owned(),
        NotReady::ClusterExists => "a member of an existing cluster has connected, so this server does not found a new \
                                    one; check that its data volume is mounted, or replace node.found with node.join; \
                                    to found a new cluster, stop the servers of the old one"
            .to_owned(),
        NotReady::OtherCluster => "this server has founded a cluster alone, but is meant to be in another one; \
                                   mount its data volume, or start it with node.join and an empty data directory; to \
                                   keep its data instead, see its log"
            .to_owned(),
        NotReady::Switching => "the namespace is changing its settings and briefly rejects writes, or this server \
                                has missed the result of a SWAPDB or flush; retry, or use another server"
            .to_owned(),
        NotReady::Restoring => "a backup is being restored into this namespace; if `moim backup \
                                restore` was interrupted, run it again"
            .to_owned(),
        NotReady::CatchingUp { groups: 0 } => {
            "catching up after data loss: the other members have not returned this node's vote yet".to_owned()
        }
        NotReady::CatchingUp { groups } => format!(
            "catching up in consistent namespaces: this node cannot vote in {groups} {} yet",
            if groups == 1 { "partition" } else { "partitions" }
        ),
        NotReady::Stopping => "this node is stopping".to_owned(),
    }
}

fn namespace_full(full: &Fullness, context: Context<'_>) -> String {
    // Client libraries recognise Redis's sentence.
    let of_redis = if context.protocol == Protocol::Redis {
        "command not allowed when used memory > 'maxmemory'. The"
    } else {
        "the"
    };
    let quoted = context.namespace.map_or_default(|name| format!(" '{name}'"));
    format!(
        "{of_redis} namespace{quoted} holds {} bytes, and its limit is {}; nothing was written. Delete keys, or run `moim \
         namespace set {} max_bytes=SIZE`",
        full.bytes,
        full.max_bytes,
        context.namespace.unwrap_or("NAME")
    )
}

fn disk_full(node: &str, limit_percent: u8) -> String {
    if limit_percent >= 100 {
        return format!(
            "the disk of {node} is full; nothing was written. Free or add space there, and writes \
             resume automatically"
        );
    }
    format!(
        "more than {limit_percent} % of the disk of {node} is in use; nothing was written. Free or \
         add space there, or raise node.disk_used_percent_max; deletes still work"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_founder_asks_to_start_the_others_only_while_one_is_missing() {
        let text = |met| not_ready(NotReady::Founding { met, expected: 3 });
        assert!(text(2).contains("start the others"));
        assert!(text(3).contains("waiting for them to agree") && !text(3).contains("start"));
    }

    #[test]
    fn a_read_that_lacks_its_leaders_copy_blames_that_replica() {
        let context = Context { protocol: Protocol::Redis, namespace: None, address: &|_| None };
        for level in [Level::Quorum, Level::LocalQuorum] {
            let (intent, missing) = (Intent::Read, vec![(NodeId(1), ReplicaError::NoAnswer(900))]);
            assert_eq!(
                describe(
                    &Failure::Unavailable { intent, level, needed: 2, got: 2, missing },
                    context
                ),
                format!(
                    "request at {level} needs 2 replicas, got 2, but it also depends on a replica that is \
                     missing: 0000000000000001 no answer in 900 ms; nothing was changed"
                )
            );
        }
    }
}
