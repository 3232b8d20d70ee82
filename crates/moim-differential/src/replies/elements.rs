//! Compares replies that list the elements of a collection in an unspecified order, or a random choice of them.

use std::collections::BTreeSet;

use super::Command;
use crate::resp::{Connection, Reply};

/// The entries of an aggregate in sorted order. An entry is `width` items, or two in a map.
pub(super) fn sorted(reply: &Reply, width: usize) -> Option<Vec<&[Reply]>> {
    let Reply::Aggregate(marker, items) = reply else { return None };
    let mut entries: Vec<_> = items.chunks(if *marker == b'%' { 2 } else { width }).collect();
    entries.sort();
    Some(entries)
}

/// Splits the reply of a scan into its cursor and its items.
pub(super) fn scan_page(reply: &Reply) -> Option<(&[u8], &[Reply])> {
    let [cursor, page] = reply.as_items()? else { return None };
    Some((cursor.as_blob()?, page.as_items()?))
}

/// The entries on a page of this scan command. Each is a name, or a name and a value.
pub(super) fn scan_entries(command: &Command, page: &[Reply]) -> BTreeSet<Reply> {
    let has_only_names = command.has_word("NOVALUES") || command.has_word("NOSCORES");
    let width = if (command.is("HSCAN") || command.is("ZSCAN")) && !has_only_names { 2 } else { 1 };
    page.chunks(width).map(|entry| Reply::Aggregate(b'*', entry.to_vec())).collect()
}

/// Returns the entries of a complete `ZSCAN` in the order of their names, and any other reply as it is.
pub(super) fn with_sorted_page(command: &Command, reply: &Reply) -> Reply {
    match scan_page(reply) {
        Some((b"0", page)) if command.is("ZSCAN") => {
            Reply::Aggregate(b'*', scan_entries(command, page).into_iter().collect())
        }
        _ => reply.clone(),
    }
}

/// Whether two replies have the same structure and types, and `agree` holds for all their other parts.
pub(super) fn correspond(
    reference: &Reply,
    subject: &Reply,
    agree: &impl Fn(&[u8], &[u8]) -> bool,
) -> bool {
    reference.kind() == subject.kind()
        && match (reference, subject) {
            (Reply::Aggregate(_, expected), Reply::Aggregate(_, found)) => {
                expected.len() == found.len()
                    && expected.iter().zip(found).all(|(a, b)| correspond(a, b, agree))
            }
            (Reply::Blob(_, a), Reply::Blob(_, b))
            | (Reply::Line(b',', a), Reply::Line(b',', b)) => a == b || agree(a, b),
            _ => reference == subject,
        }
}

pub(super) fn float(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// The strings and doubles of a reply, in order.
fn leaves(reply: &Reply) -> Vec<&[u8]> {
    match reply {
        Reply::Aggregate(_, items) => items.iter().flat_map(leaves).collect(),
        Reply::Blob(_, text) | Reply::Line(b',', text) => vec![text],
        Reply::Line(..) | Reply::Missing(_) => Vec::new(),
    }
}

/// Whether this is an `SPOP` that has removed different members on the two servers.
pub(super) fn pops_differ(command: &Command, reference: &Reply, subject: &Reply) -> bool {
    command.is("SPOP")
        && BTreeSet::from_iter(leaves(reference)) != BTreeSet::from_iter(leaves(subject))
}

/// Checks Moim's random choice against the collection in Redis. Both servers have just run `command`. After an `SPOP`,
/// Redis is left with the members that Moim should have kept.
pub(super) fn is_valid_choice(
    redis: &mut Connection,
    command: &Command,
    [reference, subject]: [&Reply; 2],
) -> bool {
    let (key, chosen) = (&command.arguments[1], leaves(subject));
    let mut call = |name: &str, words: &[&[u8]]| {
        let mut arguments = Command::on_key(name, key).arguments;
        arguments.extend(words.iter().map(|word| word.to_vec()));
        redis.call(arguments)
    };
    if command.is("SPOP") {
        call("SADD", &leaves(reference));
        // Redis removes as many members as Moim named only if they all exist and are distinct.
        return call("SREM", &chosen) == Reply::integer(chosen.len());
    }
    let all = if command.is("HRANDFIELD") {
        call("HGETALL", &[])
    } else if command.is("ZRANDMEMBER") {
        call("ZRANGE", &[b"0", b"-1", b"WITHSCORES"])
    } else {
        call("SMEMBERS", &[])
    };
    is_choice_from(command, &chosen, &leaves(&all))
}

/// Whether `chosen` is a possible reply to the command. `all` has the names, each followed by its value if it has one.
fn is_choice_from(command: &Command, chosen: &[&[u8]], all: &[&[u8]]) -> bool {
    // The texts of equal scores may differ. Adding zero removes the sign of -0.
    let normalized = |entry: &[&[u8]]| match entry {
        [name, score]
            if command.is("ZRANDMEMBER")
                && let Some(score) = float(score) =>
        {
            vec![name.to_vec(), (score + 0.0).to_be_bytes().to_vec()]
        }
        _ => entry.iter().map(|part| part.to_vec()).collect(),
    };
    let stored_width = if command.is("SRANDMEMBER") { 1 } else { 2 };
    let width = if command.arguments.len() > 3 { 2 } else { 1 };
    let stored: BTreeSet<_> =
        all.chunks(stored_width).map(|entry| normalized(&entry[..width])).collect();
    let distinct: BTreeSet<_> = chosen.chunks(width).map(normalized).collect();
    let may_repeat = command.arguments.get(2).is_some_and(|count| count.starts_with(b"-"));
    distinct.is_subset(&stored) && (may_repeat || distinct.len() * width == chosen.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_random_choice_must_come_from_the_collection() {
        let split = |text: &'static str| text.split(' ').map(str::as_bytes).collect::<Vec<_>>();
        for (command, chosen, is_valid) in [
            ("SRANDMEMBER k 2", "2 a", true),
            ("SRANDMEMBER k 2", "a c", false),
            ("SRANDMEMBER k 2", "a a", false),
            ("SRANDMEMBER k -2", "a a", true),
            ("HRANDFIELD k", "b", true),
            ("HRANDFIELD k", "1", false),
            ("ZRANDMEMBER k 2 WITHSCORES", "b 2 a 1", true),
            ("ZRANDMEMBER k 2 WITHSCORES", "b 1 a 2", false),
        ] {
            let found = is_choice_from(&Command::parse(command), &split(chosen), &split("a 1 b 2"));
            assert_eq!(found, is_valid, "{command}: {chosen}");
        }
    }
}
