//! The parts of stream replies that depend on the clock, on the serving node, or on how Redis stores a stream.

use std::ops::Range;

use super::Command;
use super::elements::sorted;
use crate::resp::Reply;

/// Fields whose values are left out. Redis 7.0 does not have the last two at all.
const UNCOMPARED: &[&str] =
    &["radix-tree-keys", "radix-tree-nodes", "idle", "seen-time", "inactive", "active-time"];

/// Fields that describe features of Redis 8.6 and later, which Moim lacks.
const LATER: &[&str] = &[
    "idmp-duration",
    "idmp-maxsize",
    "pids-tracked",
    "iids-tracked",
    "iids-added",
    "iids-duplicates",
    "nacked-count",
];

/// The sequence numbers that a node generates while it stands in for a key's first owner.
const SUBSTITUTE_SEQUENCES: Range<u64> = 1 << 32..1 << 53;

/// Whether `XADD *` returned the same time as in Redis, but the sequence number of a substitute.
pub(super) fn has_id_of_substitute(command: &Command, reference: &Reply, subject: &Reply) -> bool {
    let parse = |reply: &Reply| -> Option<(u64, u64)> {
        let (ms, sequence) = str::from_utf8(reply.as_blob()?).ok()?.split_once('-')?;
        Some((ms.parse().ok()?, sequence.parse().ok()?))
    };
    let (Some(expected), Some(found)) = (parse(reference), parse(subject)) else { return false };
    command.is("XADD")
        && command.has_word("*")
        && found.0 == expected.0
        && found.1 > expected.1
        && SUBSTITUTE_SEQUENCES.contains(&found.1)
}

/// Whether two replies of `XINFO STREAM` have the same fields in another order.
pub(super) fn differ_only_in_order(command: &Command, reference: &Reply, subject: &Reply) -> bool {
    let [expected, found] = [reference, subject].map(|reply| comparable(command, reply));
    sorted(&expected, 2).is_some_and(|fields| Some(fields) == sorted(&found, 2))
}

/// Returns the reply without the times and the fields that only Redis has.
pub(super) fn comparable(command: &Command, reply: &Reply) -> Reply {
    match reply {
        _ if command.is("XREADGROUP") => with_idle_hours(reply),
        _ if command.is("XPENDING") && command.arguments.len() == 3 => reply.clone(),
        _ if command.is("XPENDING") => without_times(reply),
        Reply::Aggregate(marker, rows) if !command.is("XINFO STREAM") => {
            Reply::Aggregate(*marker, rows.iter().map(description).collect())
        }
        _ => description(reply),
    }
}

/// Whether two replies of `XINFO` are equal apart from the `entries-read` and `lag` of groups. Redis 7.0 miscounts
/// these after unread entries were removed. A property test of `moim-commands` checks that Moim's lag is exact.
pub(super) fn differ_only_in_progress(
    command: &Command,
    reference: &Reply,
    subject: &Reply,
) -> bool {
    fn without_progress(reply: &Reply) -> Reply {
        let Reply::Aggregate(marker, items) = reply else { return reply.clone() };
        let is_progress =
            |pair: &&[Reply]| matches!(pair[0].as_blob(), Some(b"entries-read" | b"lag"));
        let kept = items.chunks(2).filter(|pair| !is_progress(pair)).flatten();
        Reply::Aggregate(*marker, kept.map(without_progress).collect())
    }
    let rest = |reply| without_progress(&comparable(command, reply));
    rest(reference) == rest(subject)
}

/// Cleans the names and values that describe a stream, a group or a consumer.
fn description(reply: &Reply) -> Reply {
    let Reply::Aggregate(marker, items) = reply else { return reply.clone() };
    let mut kept = Vec::new();
    for pair in items.chunks(2) {
        let name = str::from_utf8(pair[0].as_blob().unwrap_or_default()).unwrap_or_default();
        match (name, pair) {
            _ if UNCOMPARED.contains(&name) || LATER.contains(&name) => {}
            ("pending", [name, rows]) => kept.extend([name.clone(), without_times(rows)]),
            ("groups" | "consumers", [name, Reply::Aggregate(marker, rows)]) => {
                kept.extend([
                    name.clone(),
                    Reply::Aggregate(*marker, rows.iter().map(description).collect()),
                ]);
            }
            _ => kept.extend_from_slice(pair),
        }
    }
    Reply::Aggregate(*marker, kept)
}

/// Cleans a list of pending entries. The time is the last item but one of each.
fn without_times(reply: &Reply) -> Reply {
    let mut reply = reply.clone();
    if let Reply::Aggregate(_, rows) = &mut reply {
        for row in rows {
            if let Reply::Aggregate(_, items) = row
                && let [.., Reply::Line(b':', time), _] = &mut items[..]
            {
                time.clear();
            }
        }
    }
    reply
}

/// Replaces the idle time of each claimed entry by whether it is at least an hour.
fn with_idle_hours(reply: &Reply) -> Reply {
    let Reply::Aggregate(marker, items) = reply else { return reply.clone() };
    let mut items: Vec<_> = items.iter().map(with_idle_hours).collect();
    if let [_, _, idle, _] = &mut items[..]
        && let Some(idle_ms) = idle.as_integer()
    {
        *idle = Reply::integer(u8::from(idle_ms >= 3_600_000));
    }
    Reply::Aggregate(*marker, items)
}
