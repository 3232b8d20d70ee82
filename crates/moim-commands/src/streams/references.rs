//! Removals that take consumer groups into account: `XDELEX`, `XACKDEL`, and the options `KEEPREF`, `DELREF` and `ACKED`.

use std::ops::Range;

use bytes::Bytes;
use moim_core::object::stream::{Stream, StreamId};

use super::entries::note_deleted;
use super::{Answer, charge_records, ids};
use crate::events::Class;
use crate::work::{Work, charge_bytes, charge_removal};
use crate::{Arguments, Keys, Reply, syntax_error};

/// The results for one id.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// How a removal treats an entry that groups still refer to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum References {
    /// `KEEPREF`: the entry is removed, and its id stays pending.
    #[default]
    Keep,
    /// `DELREF`: the id is removed from the pending entries too.
    Delete,
    /// `ACKED`: the entry stays until all groups have read and acknowledged it.
    Respect,
}

impl References {
    /// Parses the option at `at`. Returns `None` for another word.
    pub(super) fn parse(arguments: Arguments<'_>, at: usize) -> Option<Self> {
        [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::Respect)]
            .into_iter()
            .find_map(|(word, references)| arguments.is(at, word).then_some(references))
    }
}

/// All consumer groups of a stream.
pub(super) struct Groups {
    names: Vec<Bytes>,
    /// The highest id that every group has read.
    pub(super) read_until: StreamId,
}

impl Groups {
    pub(super) fn of(keys: &mut Keys, stream: &Stream) -> Result<Self, Reply> {
        Work::Lookup.charge(keys, stream.groups().len())?;
        let read_until = stream.groups().map(|(_, cursor)| cursor.last_delivered_id).min();
        let names = stream.groups().map(|(name, _)| name).collect();
        Ok(Self { names, read_until: read_until.unwrap_or(StreamId::MAX) })
    }

    /// Whether some group has not read or not acknowledged this id.
    pub(super) fn need(
        &self,
        keys: &mut Keys,
        stream: &Stream,
        id: StreamId,
    ) -> Result<bool, Reply> {
        self.charge_lookups(keys)?;
        Ok(id > self.read_until
            || self.names.iter().any(|name| stream.pending(name, id..=id).next().is_some()))
    }

    /// Removes this id from the pending entries of all groups.
    pub(super) fn acknowledge(
        &self,
        keys: &mut Keys,
        stream: &mut Stream,
        id: StreamId,
    ) -> Result<(), Reply> {
        self.charge_lookups(keys)?;
        for name in &self.names {
            charge_removal(keys, stream.remove_pending(name, id).into());
        }
        Ok(())
    }

    fn charge_lookups(&self, keys: &mut Keys) -> Result<(), Reply> {
        Work::Lookup.charge(keys, self.names.len())?;
        charge_bytes(keys, self.names.iter().map(|name| name.len() as u64).sum())
    }
}

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS count id …`
pub(super) fn xdelex(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    delete(keys, arguments.get(1), None, arguments.tail(2))
}

/// `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS count id …`
pub(super) fn xackdel(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    delete(keys, arguments.get(1), Some(arguments.get(2)), arguments.tail(3))
}

/// Deletes entries. With a group, it considers only that group's pending entries, and acknowledges them first.
fn delete(keys: &mut Keys, key: &[u8], group: Option<&[u8]>, options: Arguments<'_>) -> Answer {
    let stream =
        keys.stream(key)?.filter(|it| group.is_none_or(|group| it.cursor(group).is_some()));
    let (references, places) = parse_options(options)?;
    let Some(mut stream) = stream else {
        return Ok(Reply::Array(vec![Reply::Integer(NOT_FOUND); places.len()]));
    };
    let ids = places.map(|at| ids::exact(options.get(at))).collect::<Result<Vec<_>, _>>()?;
    charge_records(keys, ids.len(), group.map_or(0, <[u8]>::len))?;
    let (groups, mut results, mut highest) = (Groups::of(keys, &stream)?, Vec::new(), None);
    for id in ids {
        let result = if group.is_some_and(|group| !stream.remove_pending(group, id)) {
            NOT_FOUND
        } else if references == References::Respect && groups.need(keys, &stream, id)? {
            STILL_NEEDED
        } else {
            if references == References::Delete {
                groups.acknowledge(keys, &mut stream, id)?;
            }
            let existed = stream.remove(id);
            highest = highest.max(existed.then_some(id));
            if existed || group.is_some() { DELETED } else { NOT_FOUND }
        };
        results.push(Reply::Integer(result));
    }
    if let Some(highest) = highest {
        note_deleted(keys, &mut stream, highest)?;
        keys.note_event(Class::Stream, "xdel", key);
    }
    keys.save(key, stream)?;
    Ok(Reply::Array(results))
}

/// Returns the treatment of references, and the positions of the ids.
fn parse_options(options: Arguments<'_>) -> Result<(References, Range<usize>), Reply> {
    let (mut references, mut places, mut at) = (None, None, 0);
    while at < options.len() {
        if options.is(at, "IDS") && at + 1 < options.len() {
            let count = options.integer(at + 1).ok().and_then(|it| usize::try_from(it).ok());
            let count = count
                .filter(|count| *count > 0)
                .ok_or_else(|| Reply::error("ERR Number of IDs must be a positive integer"))?;
            let first = at + 2;
            if count > options.len() - first {
                return Err(Reply::error(
                    "ERR The `numids` parameter must match the number of arguments",
                ));
            }
            (places, at) = (Some(first..first + count), first + count);
        } else {
            let named = References::parse(options, at).filter(|_| references.is_none());
            (references, at) = (Some(named.ok_or_else(syntax_error)?), at + 1);
        }
    }
    Ok((references.unwrap_or_default(), places.ok_or_else(syntax_error)?))
}

#[cfg(test)]
mod tests {
    use crate::testing::check;

    /// Runs the steps on a stream with the ids 1 to 4. Two groups have read the first three, and `g` has acknowledged 2.
    fn check_with_groups(steps: &[(&str, &str)]) {
        let read = "[s=[[1-0, [f, v]], [2-0, [f, v]], [3-0, [f, v]]]]";
        let setup = [
            ("XADD s 1 f v", "1-0"),
            ("XADD s 2 f v", "2-0"),
            ("XADD s 3 f v", "3-0"),
            ("XADD s 4 f v", "4-0"),
            ("XGROUP CREATE s g 0", "OK"),
            ("XGROUP CREATE s h 0", "OK"),
            ("XREADGROUP GROUP g c COUNT 3 STREAMS s >", read),
            ("XREADGROUP GROUP h c COUNT 3 STREAMS s >", read),
            ("XACK s g 2", "1"),
        ];
        check(&[&setup, steps].concat());
    }

    #[test]
    fn acked_removes_only_entries_that_all_groups_have_acknowledged() {
        check_with_groups(&[
            ("XDELEX s ACKED IDS 3 0-1 2 4", "[-1, 2, 2]"),
            ("XACKDEL s h ACKED IDS 3 2 3 4", "[1, 2, -1]"),
            ("XTRIM s MAXLEN 0 ACKED", "0"),
            ("XACK s g 3", "1"),
            ("XTRIM s MINID 3 ACKED", "0"),
            ("XADD s ACKED MAXLEN 3 5 f v", "5-0"),
            ("XRANGE s - 4", "[[1-0, [f, v]], [4-0, [f, v]]]"),
        ]);
    }

    #[test]
    fn only_delref_removes_the_pending_entries_of_other_groups() {
        check_with_groups(&[
            ("XACKDEL s g IDS 2 3 x", "ERR Invalid stream ID specified as stream command argument"),
            ("XACKDEL s g IDS 1 3", "[1]"),
            ("XTRIM s MAXLEN 2 DELREF", "1"),
            ("XPENDING s h", "[2, 2-0, 3-0, [[c, 2]]]"),
            ("XDELEX s DELREF IDS 2 2 3", "[1, -1]"),
            ("XPENDING s h", "[0, nil, nil, nil]"),
            ("XLEN s", "1"),
        ]);
    }
}
