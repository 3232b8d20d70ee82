//! Turns the records that a join has left into one consistent stream.
//!
//! | concurrent records | result |
//! |---|---|
//! | entries, consumers or pending entries with one name | the later one |
//! | states | the highest of each counter |
//! | cursors of one group | the lowest one |
//! | a destroyed group, and records of that group | the group stays destroyed |
//! | a deleted consumer, and an entry that is pending for it | the consumer exists |
//!
//! **Why a group skips no entry.** A join can put the other side's entries behind a group's cursor.
//! Every write that adds an entry therefore writes each cursor again, unchanged. That cursor is below
//! the entry, and it is concurrent with every cursor that has not seen the entry. As the lowest one
//! counts, the group goes back.
//!
//! A side that does not know a group cannot write its cursor. To detect this, each cursor has a copy of
//! the state's `history`. If no cursor of a group matches one of the concurrent states, entries were
//! added without the group's knowledge, and the group goes back to the id at which it started.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::record::{self, CONSUMER, CURSOR, ENTRY, GROUP, STATE};
use super::{Consumer, Counters, Cursor, Pending, State, Stream, StreamId};
use crate::object::collection::contents::Elements;
use crate::object::{Contents, Element};

type Records = [Arc<Element>];

/// Returns the contents of a stream. `latest` has the latest record of each name, and `all` has the concurrent ones too.
pub(in crate::object::collection) fn reconcile(latest: Contents, all: &Elements) -> Contents {
    let mut contents = merge(latest, &positions(all));
    contents.count_as_unchanged();
    contents
}

/// Returns the states, groups and cursors among the records of a stream.
pub(in crate::object::collection) fn positions(all: &Elements) -> Vec<Arc<Element>> {
    let start_of = |kind| all.partition_point(|record| record.name()[0] < kind);
    all.range(0..start_of(ENTRY))
        .chain(all.range(start_of(GROUP)..start_of(CONSUMER)))
        .cloned()
        .collect()
}

/// Reconciles a stream with a patch that was made from an earlier state. `records` has the [`positions`] before the patch,
/// and the records of the patch. They count as concurrent.
pub(in crate::object::collection) fn reconcile_patch(
    patched: Contents,
    mut records: Vec<Arc<Element>>,
) -> Contents {
    records.retain(|it| it.name()[0] != GROUP || patched.get(it.name()).is_some());
    records.sort_by(|one, other| one.name().cmp(other.name()));
    merge(patched, &records)
}

fn merge(latest: Contents, records: &Records) -> Contents {
    let mut stream = Stream(latest);
    stream.remove_orphans(records);
    stream.restore_consumers();
    let states: Vec<_> = named(records, &[STATE]).iter().map(|it| State::of(it)).collect();
    let histories: BTreeSet<u64> = states.iter().map(|state| state.history).collect();
    let counters = states.iter().map(|state| state.counters).fold(Counters::default(), highest);
    let state = State { counters: stream.covering_entries(counters), history: union(&histories) };
    if states != [state] {
        stream.put_state(state);
    }
    for starts in of_type(records, GROUP).chunk_by(|a, b| a.name() == b.name()) {
        let group = &starts[0].name()[1..];
        let cursors = named(records, &record::name(CURSOR, group));
        stream.rewind(group, starts, cursors, &histories);
    }
    stream.0
}

fn named<'a>(records: &'a Records, name: &[u8]) -> &'a Records {
    let rest = &records[records.partition_point(|record| record.name()[..] < *name)..];
    &rest[..rest.partition_point(|record| record.name() == name)]
}

fn of_type(records: &Records, kind: u8) -> &Records {
    let rest = &records[records.partition_point(|record| record.name()[0] < kind)..];
    &rest[..rest.partition_point(|record| record.name()[0] == kind)]
}

fn highest(a: Counters, b: Counters) -> Counters {
    Counters {
        last_id: a.last_id.max(b.last_id),
        max_deleted_id: a.max_deleted_id.max(b.max_deleted_id),
        entries_added: a.entries_added.max(b.entries_added),
    }
}

/// Returns the history of a stream that has the entries of all these histories.
fn union(histories: &BTreeSet<u64>) -> u64 {
    let combine = |a, b| crate::fingerprint(&record::pack([a, b]));
    histories.iter().copied().reduce(combine).unwrap_or_default()
}

fn group_of(record: &Element) -> &[u8] {
    match &record.name()[..] {
        [CURSOR, group @ ..] => group,
        name => record::split_group(name).expect("the record was validated").0,
    }
}

impl Stream {
    /// Removes the records of groups that were destroyed.
    fn remove_orphans(&mut self, records: &Records) {
        let before = self.clone();
        let mut rank = before.0.rank_from(&[CURSOR]);
        while let Some(first) = before.0.at(rank) {
            let group = group_of(first);
            if named(records, &record::name(GROUP, group)).is_empty() {
                self.remove_group(group);
            }
            rank = match first.name()[0] {
                CURSOR => rank + 1,
                kind => before.ranks_with_prefix(&record::name_in_group(kind, group, &[])).end,
            };
        }
    }

    /// Creates the consumers that own pending entries and do not exist.
    fn restore_consumers(&mut self) {
        if !self.0.elements.bound().is_some_and(|last| record::is_pending(last)) {
            return;
        }
        let (before, mut rank) = (self.0.clone(), 0);
        while let Some(pending) = before.range_by_score(rank..rank + 1).next() {
            let (group, name, _) = record::owner_key(pending);
            rank = before
                .partition_by_score(|it| record::owner_key(it) <= (group, name, StreamId::MAX));
            if self.consumer(group, name).is_none() {
                let seen_ms = Pending::of(pending).delivered_ms;
                self.put_consumer(group, name, Consumer { seen_ms, active_ms: Some(seen_ms) });
            }
        }
    }

    /// Moves a group's cursor back to before every entry that it may have missed.
    fn rewind(
        &mut self,
        group: &[u8],
        starts: &Records,
        cursors: &Records,
        histories: &BTreeSet<u64>,
    ) {
        let known: BTreeSet<u64> = cursors.iter().map(|it| record::unpack::<4>(it)[3]).collect();
        let is_informed = !known.is_empty() && known.is_superset(histories);
        if is_informed && cursors.len() == 1 {
            return;
        }
        // The values of both types of record begin with the id.
        let candidates = cursors.iter().chain(starts.iter().filter(|_| !is_informed));
        let ids = candidates
            .map(|it| record::unpack(it))
            .map(|[ms, sequence]| StreamId::new(ms, sequence));
        let last_delivered_id = ids.min().expect("a group has a start");
        // Each side has counted only its own entries. This number makes the group's lag exact.
        let unread = self.ranks_after(last_delivered_id).len() as u64;
        let entries_read = Some(self.counters().entries_added - unread);
        self.move_cursor(group, Cursor { last_delivered_id, entries_read });
    }
}
