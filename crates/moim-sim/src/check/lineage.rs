//! Checks that no acknowledged blind write is undone, whatever failed and whichever node serialised
//! the key.
//!
//! A *blind write* does not depend on the previous value: `SET`, `DEL`, put or delete. Once
//! acknowledged, it must never lose against an older write, or against a value derived from an
//! older write. A later read must therefore return a value derived from the last blind write, or
//! from one that is not certainly older. A deleted value must not come back. This holds for reads
//! whose quorum overlaps the write's, and for all reads once every fault has healed.
//!
//! In a namespace that merges, a command that creates a missing key ranks like a blind write.
//!
//! The checker traces a text to its origin by the unique mark at its start, and by the replies to
//! the commands that changed it. If those do not reveal the origin, any origin is accepted.

use std::collections::{BTreeMap, BTreeSet};

use super::{Findings, Levels, Property};
use crate::edit::{Edit, Reply};
use crate::history::{Answer, Call, Operation, Value};

/// Judges one key.
pub fn check(operations: &[&Operation], levels: Levels, findings: &mut Findings) {
    let key = Lineage::new(operations, levels);
    let mut told = BTreeSet::new();
    for &read in operations {
        let Source::Text(text) = Source::read(read) else { continue };
        let lost = key.lost_to(text, read);
        let promised = |write: &Operation| levels.reads(read, write);
        let Some(write) = lost.into_iter().max_by_key(|write| (promised(write), write.start))
        else {
            continue;
        };
        let has_healed = read.id >= levels.healed_from;
        let property = if has_healed { Property::WritesStand } else { Property::ReadsSeeWrites };
        // Report each kind of finding once, because later reads see the same fault.
        if told.insert((property, promised(write))) {
            let what = "this write was undone by an older write, or by a revision of one";
            let maker = key.marked(text);
            let shown: Vec<&Operation> = maker.into_iter().chain([write, read]).collect();
            findings.add(promised(write), property, what.to_owned(), &shown);
        }
    }
}

/// The origin of the value that a request left in its key.
enum Source<'a> {
    /// The value does not depend on an earlier one.
    Itself,
    /// The value derives from this text, or from a missing key if it is `None`.
    Text(Option<&'a [u8]>),
    /// The answer does not reveal the origin.
    Unsaid,
}

impl<'a> Source<'a> {
    /// Returns the text or missing key that a request saw, if its reply shows that.
    fn read(by: &'a Operation) -> Self {
        match &by.answer {
            Answer::Read { seen, .. } => Self::Text(seen.first().map(|seen| &*seen.bytes)),
            Answer::Edited(Ok(Reply::Set { previous, .. } | Reply::Value(previous))) => {
                Self::Text(previous.as_deref())
            }
            _ => Self::Unsaid,
        }
    }

    fn of(made: &'a Operation) -> Self {
        match &made.call {
            Call::Edit(_) => Self::read(made),
            Call::Exec { read, .. } => Self::Text(read.as_ref().map(|(text, _)| &**text)),
            _ => Self::Itself,
        }
    }
}

/// The requests of one key.
struct Lineage<'a> {
    levels: Levels,
    /// The acknowledged blind writes.
    writes: Vec<&'a Operation>,
    /// The requests that wrote a new value, indexed by that value.
    by_mark: BTreeMap<Value, &'a Operation>,
    /// The requests that may have created a text in a missing key.
    makers: Vec<&'a Operation>,
    /// The requests that may have deleted the key.
    deletions: Vec<&'a Operation>,
}

impl<'a> Lineage<'a> {
    fn new(operations: &[&'a Operation], levels: Levels) -> Self {
        let of = |wanted: fn(&Operation) -> bool| {
            let not_void = operations.iter().copied().filter(|of| !of.is_void());
            not_void.filter(|of| wanted(of)).collect()
        };
        Self {
            levels,
            writes: of(|of| {
                of.is_acknowledged_write()
                    && matches!(of.call, Call::Put { .. } | Call::Delete { .. })
            }),
            by_mark: operations.iter().filter_map(|&of| Some((of.written()?, of))).collect(),
            makers: of(makes_of_nothing),
            deletions: of(may_delete),
        }
    }

    /// Returns the request that wrote the unique value from which this text derives.
    fn marked(&self, text: Option<&[u8]>) -> Option<&'a Operation> {
        self.by_mark.get(&Value::of_digits(text?)?).copied()
    }

    /// Returns the acknowledged blind writes before `read` from which its text cannot derive.
    fn lost_to(&self, text: Option<&[u8]>, read: &Operation) -> Vec<&'a Operation> {
        let before = self.writes.iter().copied().filter(|of| of.before(read));
        before.filter(|write| !self.reaches(text, read, write, &mut BTreeSet::new())).collect()
    }

    /// Whether the text that `reader` read may derive from `write`, or from a write that is not
    /// certainly older. `known` has the visited requests.
    fn reaches(
        &self,
        text: Option<&[u8]>,
        reader: &Operation,
        write: &Operation,
        known: &mut BTreeSet<u64>,
    ) -> bool {
        let marked = self.marked(text);
        let makers = match (text, &marked) {
            (Some(_), Some(marked)) => std::slice::from_ref(marked),
            (Some(_), None) => &self.makers[..],
            (None, _) => &self.deletions[..],
        };
        let mut makers = makers
            .iter()
            .filter(|maker| !maker.is_void() && !reader.before(maker) && maker.id != reader.id);
        makers.any(|maker| {
            known.insert(maker.id)
                && match Source::of(maker) {
                    Source::Itself => !self.is_older(maker, write),
                    Source::Text(None) => self.creation_reaches(maker, write, known),
                    Source::Text(text) => self.reaches(text, maker, write, known),
                    Source::Unsaid if makes_of_nothing(maker) => {
                        self.creation_reaches(maker, write, known)
                    }
                    Source::Unsaid => true,
                }
        })
    }

    /// Like [`Self::reaches`], for a request that has found the key missing.
    fn creation_reaches(
        &self,
        maker: &Operation,
        write: &Operation,
        known: &mut BTreeSet<u64>,
    ) -> bool {
        (!may_delete(maker) && self.levels.may_create_above(maker, write))
            || self.reaches(None, maker, write, known)
    }

    /// Whether `one` is certainly older than `write`. Either it has a lower version, or it ended before `write` began
    /// and their quorums overlap.
    fn is_older(&self, one: &Operation, write: &Operation) -> bool {
        let was_before = one.before(write) && self.levels.meets(write, one);
        let is_below = match (&one.answer, &write.answer) {
            (Answer::Written { version, .. }, Answer::Written { version: later, .. }) => {
                version < later
            }
            _ => false,
        };
        one.id != write.id && (was_before || is_below)
    }
}

/// Whether a command may have found the key missing and created a text without a mark. Some answers
/// prove that.
fn makes_of_nothing(of: &Operation) -> bool {
    let told = match &of.answer {
        Answer::Edited(Ok(Reply::Integer(told))) => Some(*told),
        _ => None,
    };
    let length = |bytes: usize| i64::try_from(bytes).unwrap_or(i64::MAX);
    match &of.call {
        Call::Edit(Edit::Add(amount)) => told.is_none_or(|sum| sum == *amount),
        Call::Edit(Edit::Append(tail)) => told.is_none_or(|told| told == length(tail.len())),
        Call::Edit(Edit::SetRange { offset, patch }) => {
            told.is_none_or(|told| told == length(*offset as usize + patch.len()))
        }
        _ => false,
    }
}

fn may_delete(of: &Operation) -> bool {
    match &of.call {
        Call::Delete { .. } | Call::Edit(Edit::Take) => true,
        Call::Edit(Edit::Expire(expiry)) => *expiry == moim_protocol::api::Expiry::At(1),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use moim_protocol::api::Expiry;
    use moim_protocol::update::Condition;

    use super::*;
    use crate::check::tests::{Story, dot, unknown, written};
    use crate::history::Seen;

    /// A read after everything has healed sees `text`.
    fn judge(text: &[u8], sloppy: bool, tell: impl FnOnce(&mut Story)) -> usize {
        let mut story = Story::default();
        tell(&mut story);
        let Answer::Written { version, context } = written(1) else { unreachable!() };
        let bytes = Bytes::copy_from_slice(text);
        let seen = Seen {
            value: None,
            bytes,
            version,
            base: version,
            changed: None,
            expires_ms: 0,
            dot: dot(),
        };
        let seen = if text.is_empty() { vec![] } else { vec![seen] };
        let read = story.tell((100, 101), Call::Read, Answer::Read { seen, version, context });
        let healed_from = read.id;
        story.operations.iter_mut().for_each(|of| of.by_fallbacks = sloppy);
        let (broken, unpromised) = story.judge(|operations, levels, findings| {
            check(operations, Levels { sloppy, healed_from, ..levels }, findings);
        });
        broken.len() + unpromised.len()
    }

    fn set(value: u64) -> Call {
        let (expiry, condition) = (Some(Expiry::Default), Condition::Always);
        Call::Edit(Edit::Set { value: Value(value).digits(), expiry, condition })
    }

    fn found(text: &str) -> Answer {
        let previous = (!text.is_empty()).then(|| Bytes::copy_from_slice(text.as_bytes()));
        Answer::Edited(Ok(Reply::Set { applied: true, previous }))
    }

    #[test]
    fn the_last_write_or_a_concurrent_one_wins() {
        let left = |text: &[u8], second: (u64, u64)| {
            judge(text, false, |story| {
                story.put((0, 5), 1, 10);
                story.put(second, 2, 20);
            })
        };
        assert_eq!(left(b"1000002000", (6, 7)), 0);
        assert_eq!(left(b"10000020047", (6, 7)), 0, "changed since");
        assert_eq!((left(b"1000001000", (6, 7)), left(b"", (6, 7)), left(b"8", (6, 7))), (1, 1, 1));
        assert_eq!(left(b"1000001000", (4, 7)), 1, "its version is older, though they overlapped");
    }

    #[test]
    fn a_revision_of_an_older_write_does_not_win() {
        let made_of = |text: &str| {
            judge(b"1000003000", false, |story| {
                story.put((0, 1), 1, 10);
                story.tell((2, 9), set(3), found(text));
                story.put((3, 4), 2, 20);
            })
        };
        assert_eq!((made_of("1000002000"), made_of("1000001000")), (0, 1));
        assert_eq!(made_of(""), 2, "and it should have found the first");
    }

    #[test]
    fn a_deleted_value_stays_deleted_unless_it_may_have_been_written_later() {
        let left = |write: Answer, sloppy: bool| {
            judge(b"1000001000", sloppy, |story| {
                story.tell((0, 1), crate::check::tests::put(1, &[]), write);
                story.tell((2, 3), Call::Delete { covers: None }, written(20));
            })
        };
        assert_eq!((left(written(10), false), left(unknown(), false)), (1, 0));
        assert_eq!(left(written(10), true), 1);
        assert_eq!(left(written(30), true), 0, "written where clocks were ahead, by others");
    }

    #[test]
    fn only_an_unanswered_creation_in_a_sloppy_namespace_may_replace_a_concurrent_write() {
        let is_forbidden = |sloppy, answer: Answer| {
            let mut story = Story::default();
            story.tell((0, 5), Call::Edit(Edit::Add(7)), answer);
            story.put((2, 3), 1, 10);
            let levels = Levels { sloppy, ..Levels::strict(3, 2, 2) };
            !levels.may_create_above(&story.operations[0], &story.operations[1])
        };
        let answered = || Answer::Edited(Ok(Reply::Integer(7)));
        let cases = [(true, unknown()), (false, unknown()), (true, answered())];
        assert_eq!(cases.map(|(sloppy, answer)| is_forbidden(sloppy, answer)), [false, true, true]);
    }

    #[test]
    fn a_revision_of_a_missing_key_needs_a_deletion_that_is_no_older() {
        let deleted = |times: (u64, u64)| {
            judge(b"7", false, |story| {
                story.put((4, 5), 1, 10);
                story.tell(
                    times,
                    Call::Delete { covers: None },
                    Answer::Deleted { previous: None, count: None },
                );
                story.tell((8, 9), Call::Edit(Edit::Add(7)), Answer::Edited(Ok(Reply::Integer(7))));
            })
        };
        assert_eq!((deleted((6, 7)), deleted((1, 2)), deleted((10, 11))), (0, 1, 1));
    }
}
