//! The report of `moim ring --key`: a table of the key's replicas, and whether they agree.

use std::collections::{BTreeMap, BTreeSet};

use moim_api::document::{Replica, ReplicaVersion, RingMember};
use moim_api::duration::print_ms;

use crate::print;

/// The number of leading digits of a node's id that name the node.
const NAME_DIGITS: usize = 8;

/// The only entry in the clock of a key that has a timestamp instead of a version vector.
const TIMESTAMP_ENTRY: &str = "time";

/// Formats the report. `members` supplies the owners' zones and data centres, and may be empty.
pub(super) fn report(replicas: &[Replica], members: &[RingMember], wall_ms: u64) -> String {
    format!("{}\n{}\n", print::table(&rows(replicas, members, wall_ms)), verdict(replicas))
}

/// Returns the first digits of a node id.
pub(super) fn name(node: &str) -> &str {
    node.get(..NAME_DIGITS).unwrap_or(node)
}

/// Returns one row for each version of each replica. Columns that are empty in all rows are omitted.
fn rows(replicas: &[Replica], members: &[RingMember], wall_ms: u64) -> Vec<Vec<String>> {
    let heading = ["owner", "peer", "place", "holds", "written", "expires", "dot", "vector"];
    let writers = Writers::of(replicas);
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for replica in replicas {
        let mut owner = vec![
            name(&replica.node).to_owned(),
            print::visible(replica.address.as_deref().unwrap_or_default().as_bytes()),
            place(&replica.node, members),
        ];
        let mut vector = writers.vector(replica);
        let mut versions: Vec<_> = replica.versions.iter().collect();
        versions.sort_by_key(|version| version.written_ms);
        let cells = |version: &ReplicaVersion| {
            let (written, expires) = times(version, wall_ms);
            [version.state.clone(), written, expires, writers.dot(&version.dot)]
        };
        let mut held: Vec<_> = versions.into_iter().map(cells).collect();
        if held.is_empty() {
            held.push([absence(replica), String::new(), String::new(), String::new()]);
        }
        // Only a replica's first row names the owner and shows the vector.
        for cells in held {
            let mut row = std::mem::replace(&mut owner, vec![String::new(); 3]);
            row.extend(cells);
            row.push(std::mem::take(&mut vector));
            rows.push(row);
        }
    }
    for column in (0..heading.len()).rev() {
        if rows[1..].iter().all(|row| row[column].is_empty()) {
            for row in &mut rows {
                row.remove(column);
            }
        }
    }
    rows
}

/// Returns a node's data centre and zone. Each is omitted if all members have the same one.
fn place(node: &str, members: &[RingMember]) -> String {
    let Some(own) = members.iter().find(|member| member.node == node) else { return String::new() };
    let dc = members.iter().any(|member| member.dc != own.dc).then_some(&own.dc);
    let zone = members.iter().any(|member| member.zone != own.zone).then_some(&own.zone);
    let parts = dc.into_iter().chain(zone).map(|part| print::visible(part.as_bytes()));
    parts.collect::<Vec<_>>().join("/")
}

/// Returns when a version was written, and when it expires if it does.
fn times(version: &ReplicaVersion, wall_ms: u64) -> (String, String) {
    let relative = |ms: u64| match wall_ms.checked_sub(ms) {
        Some(age_ms) => format!("{} ago", print_ms(age_ms)),
        None => format!("in {}", print_ms(ms - wall_ms)),
    };
    (relative(version.written_ms), version.expires_ms.map_or_default(relative))
}

/// Says why a replica has no version to show.
fn absence(replica: &Replica) -> String {
    match (replica.state.as_str(), &replica.why) {
        ("missing", _) => "nothing".to_owned(),
        ("held", _) => "deleted".to_owned(),
        (_, Some(why)) => format!("unknown ({})", print::visible(why.as_bytes())),
        (_, None) => "unknown".to_owned(),
    }
}

/// Short names for the entries of version vectors.
///
/// An entry belongs to a node and one of its epochs. It gets the node's name, followed by a number
/// if the key has several entries of that node.
struct Writers<'a>(BTreeMap<&'a str, String>);

impl<'a> Writers<'a> {
    fn of(replicas: &'a [Replica]) -> Self {
        let entries = replicas.iter().flat_map(|replica| replica.clock.keys());
        let mut by_node = BTreeMap::<&str, BTreeSet<&str>>::new();
        for entry in entries.filter(|entry| *entry != TIMESTAMP_ENTRY) {
            by_node.entry(name(entry)).or_default().insert(entry);
        }
        let mut names = BTreeMap::new();
        for (node, entries) in by_node {
            for (number, &entry) in (1..).zip(&entries) {
                let suffix = if entries.len() > 1 { format!("/{number}") } else { String::new() };
                names.insert(entry, format!("{node}{suffix}"));
            }
        }
        Self(names)
    }

    fn entry(&self, writer: &str, counter: &str) -> Option<String> {
        Some(format!("{}:{counter}", self.0.get(writer)?))
    }

    /// Formats a dot like an entry of a vector. The result is empty if the key has no vector.
    fn dot(&self, dot: &str) -> String {
        let parts = dot.rsplit_once('-');
        parts.and_then(|(writer, counter)| self.entry(writer, counter)).unwrap_or_default()
    }

    fn vector(&self, replica: &Replica) -> String {
        let entries = replica.clock.iter();
        let entries = entries.filter_map(|(writer, counter)| self.entry(writer, counter));
        entries.collect::<Vec<_>>().join(" ")
    }
}

/// Says whether the replicas agree and, if they do not, how they differ.
fn verdict(replicas: &[Replica]) -> String {
    let (answered, silent): (Vec<_>, Vec<_>) =
        replicas.iter().partition(|replica| replica.state != "unknown");
    let is_equal = answered.iter().all(|replica| are_equal(replica, answered[0]));
    let mut versions = answered.iter().flat_map(|replica| &replica.versions);
    let has_value = versions.any(|version| version.state == "value");
    let verdict = match (answered.len(), silent.is_empty()) {
        (0, _) => return "No replica answered.".to_owned(),
        // Replicas reclaim tombstones and expired values at different times.
        (_, true) if !has_value => "No replica has a value.".to_owned(),
        (_, false) if !has_value => "No replica that answered has a value.".to_owned(),
        (1, true) => "The key has only one replica.".to_owned(),
        (1, false) => "Only one replica answered.".to_owned(),
        (2, true) if is_equal => "Both replicas agree.".to_owned(),
        (count, true) if is_equal => format!("All {count} replicas agree."),
        (count, false) if is_equal => format!("The {count} replicas that answered agree."),
        _ => format!("The replicas differ. {}", differences(&answered).join(" ")),
    };
    match silent.as_slice() {
        [] => verdict,
        silent => format!("{verdict} No answer: {}.", names(silent)),
    }
}

/// Returns one sentence for each kind of difference between replicas.
fn differences(replicas: &[&Replica]) -> Vec<String> {
    let (missing, held): (Vec<&Replica>, Vec<&Replica>) =
        replicas.iter().partition(|replica| replica.state == "missing");
    let (older, latest): (Vec<&Replica>, Vec<&Replica>) =
        held.iter().partition(|replica| held.iter().any(|other| precedes(replica, other)));
    let mut sides: Vec<Vec<&Replica>> = Vec::new();
    for replica in latest {
        match sides.iter_mut().find(|side| are_equal(side[0], replica)) {
            Some(side) => side.push(replica),
            None => sides.push(vec![replica]),
        }
    }
    let sides: Vec<_> = sides.iter().map(|side| names(side)).collect();
    let concurrent = if sides.len() > 1 { sides.join(" versus ") } else { String::new() };
    [
        ("Concurrent versions", concurrent),
        ("Older version", names(&older)),
        ("No copy", names(&missing)),
    ]
    .into_iter()
    .filter(|(_, names)| !names.is_empty())
    .map(|(kind, names)| format!("{kind}: {names}."))
    .collect()
}

fn names(replicas: &[&Replica]) -> String {
    replicas.iter().map(|replica| name(&replica.node)).collect::<Vec<_>>().join(", ")
}

/// Whether two replicas hold the same versions. A collection's dot is a digest of its state.
fn are_equal(one: &Replica, other: &Replica) -> bool {
    fn dots(replica: &Replica) -> BTreeSet<&str> {
        replica.versions.iter().map(|version| version.dot.as_str()).collect()
    }
    one.clock == other.clock && dots(one) == dots(other)
}

/// Whether the timestamp or version vector of `one` is strictly earlier than that of `other`.
fn precedes(one: &Replica, other: &Replica) -> bool {
    let counter = |replica: &Replica, writer: &str| {
        replica.clock.get(writer).and_then(|text| text.parse::<u64>().ok())
    };
    one.clock != other.clock
        && one.clock.keys().all(|writer| counter(one, writer) <= counter(other, writer))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn id(number: u8) -> String {
        format!("{number:08}abcdef99")
    }

    fn version(dot: &str, state: &str, written_ms: u64) -> Value {
        json!({
            "dot": dot, "version": written_ms.to_string(), "state": state,
            "created_ms": 0, "written_ms": written_ms, "expires_ms": null,
        })
    }

    fn held(node: u8, clock: &Value, versions: &[Value]) -> Replica {
        let replica =
            json!({ "node": id(node), "state": "held", "clock": clock, "versions": versions });
        serde_json::from_value(replica).unwrap()
    }

    /// A replica in a namespace in which the last write wins.
    fn timed(node: u8, state: &str, written_ms: u64) -> Replica {
        let dot = format!("{}-7.0-{written_ms}", id(1));
        held(node, &json!({ "time": written_ms.to_string() }), &[version(&dot, state, written_ms)])
    }

    /// A replica with one sibling for each writer, epoch and counter.
    fn siblings(node: u8, entries: &[(u8, u8, u64)]) -> Replica {
        let (mut clock, mut versions) = (json!({}), Vec::new());
        for (writer, epoch, counter) in entries {
            let writer = format!("{}-7.{epoch}", id(*writer));
            versions.push(version(&format!("{writer}-{counter}"), "value", 1_000));
            clock[&writer] = counter.to_string().into();
        }
        held(node, &clock, &versions)
    }

    fn missing(node: u8) -> Replica {
        Replica { node: id(node), state: "missing".to_owned(), ..Replica::default() }
    }

    fn silent(node: u8) -> Replica {
        let why = Some("unreachable".to_owned());
        Replica { state: "unknown".to_owned(), why, ..missing(node) }
    }

    #[test]
    fn the_verdict_names_the_replicas_that_differ() {
        let value = |node, written_ms| timed(node, "value", written_ms);
        let cases = [
            (vec![value(1, 9), value(2, 9)], "Both replicas agree."),
            (vec![value(1, 9), value(2, 9), value(3, 9)], "All 3 replicas agree."),
            (vec![value(1, 9)], "The key has only one replica."),
            (
                vec![value(1, 9), silent(2), value(3, 9)],
                "The 2 replicas that answered agree. No answer: 00000002.",
            ),
            (vec![value(1, 9), silent(2)], "Only one replica answered. No answer: 00000002."),
            (vec![silent(1), silent(2)], "No replica answered."),
            (vec![missing(1), timed(2, "deleted", 9)], "No replica has a value."),
            (
                vec![missing(1), silent(2)],
                "No replica that answered has a value. No answer: 00000002.",
            ),
            (
                vec![value(1, 9), value(2, 10), missing(3)],
                "The replicas differ. Older version: 00000001. No copy: 00000003.",
            ),
            (
                vec![value(1, 9), timed(2, "deleted", 10)],
                "The replicas differ. Older version: 00000001.",
            ),
        ];
        for (replicas, expected) in cases {
            assert_eq!(verdict(&replicas), expected);
        }
    }

    #[test]
    fn version_vectors_tell_older_versions_from_concurrent_ones() {
        let replicas = [
            siblings(1, &[(1, 1, 2)]),
            siblings(2, &[(1, 1, 1)]),
            siblings(3, &[(1, 1, 1), (3, 1, 1)]),
        ];
        assert_eq!(
            verdict(&replicas),
            "The replicas differ. Concurrent versions: 00000001 versus 00000003. \
             Older version: 00000002."
        );
    }

    #[test]
    fn collections_with_one_timestamp_differ_if_their_digests_do() {
        let copy =
            |node, digest| held(node, &json!({ "time": "9" }), &[version(digest, "value", 9)]);
        let words = verdict(&[copy(1, "a-a.0-1"), copy(2, "b-b.0-1")]);
        assert_eq!(words, "The replicas differ. Concurrent versions: 00000001 versus 00000002.");
    }

    #[test]
    fn the_table_has_only_the_columns_that_apply() {
        let mut expiring = timed(1, "value", 1_000);
        expiring.versions[0].expires_ms = Some(63_000);
        assert_eq!(
            print::table(&rows(&[expiring, missing(2), silent(3)], &[], 4_000)),
            "owner     holds                  written  expires\n\
             00000001  value                  3s ago   in 59s\n\
             00000002  nothing\n\
             00000003  unknown (unreachable)\n"
        );
    }

    #[test]
    fn the_epochs_of_one_writer_are_numbered() {
        let rows = rows(&[siblings(2, &[(1, 1, 4), (1, 2, 1), (3, 1, 1)])], &[], 2_000);
        let vector = "00000001/1:4 00000001/2:1 00000003:1";
        assert_eq!(rows[1], ["00000002", "value", "1s ago", "00000001/1:4", vector]);
        assert_eq!(rows[3], ["", "value", "1s ago", "00000003:1", ""]);
    }
}
