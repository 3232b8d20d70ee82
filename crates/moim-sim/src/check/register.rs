//! Checks the order of reads and writes on keys with a single value, called *registers*.
//!
//! For requests whose levels overlap ([`Levels`]), the checker requires:
//!
//! - A read that starts after an acknowledged write returns that write or a newer one.
//! - A read that starts after another read returns the same version or a newer one, because a
//!   quorum holds the version that a read returns.
//! - A write that starts after another write was acknowledged or read supersedes it, regardless of
//!   clock skew.
//! - A read returns only a value that some client wrote, and never one whose write was rejected.
//!
//! "Newer" is checked twice: by the versions that nodes report, and by real time alone, without
//! trusting those versions. The second check reports only certain violations. It considers a value
//! overwritten if another acknowledged write started after the value's write was acknowledged, and
//! ended before the read started. A request with an unknown outcome may take effect at any time
//! after it began, or never.
//! `docs/guarantees.md` says: "A request that failed or got no reply can still take effect, even after
//! a newer write."

use moim_core::clock::Hlc;

use super::{Findings, Levels, Property};
use crate::history::{Answer, Call, Operation, Value};

/// Judges one key of its own.
pub fn check(operations: &[&Operation], levels: Levels, findings: &mut Findings) {
    check_values(operations, levels, findings);
    check_versions(operations, levels, findings);
    check_overwritten(operations, levels, findings);
    check_contexts(operations, findings);
}

/// Judges by the versions that nodes report.
pub fn check_versions(operations: &[&Operation], levels: Levels, findings: &mut Findings) {
    for &later in operations {
        let Some((version, is_read)) = reported(later) else { continue };
        let mut broken: Option<(bool, Property, &Operation)> = None;
        for &earlier in operations.iter().filter(|earlier| earlier.before(later)) {
            let Some((before, was_read)) = reported(earlier) else { continue };
            // The key may be missing because a deletion or an expired value was forgotten, while
            // some replica has an older one from an old disk. `deadline` checks whether a value had
            // to exist.
            let forgotten =
                Observed::by(later) == Observed::Nothing && levels.may_forget(later, earlier);
            if before <= version
                || forgotten
                || is_old_absence(operations, earlier, later, levels)
                || is_dropped_by_switch(operations, earlier, later)
                || is_tied(operations, earlier, before.0, version.0)
            {
                continue;
            }
            let (property, promised) = match (was_read, is_read) {
                (false, true) => (Property::ReadsSeeWrites, levels.reads(later, earlier)),
                (true, true) => (Property::ReadsNeverGoBack, levels.rereads(later, earlier)),
                (false, false) => (Property::LaterWritesWin, levels.meets(later, earlier)),
                (true, false) => (Property::LaterWritesWin, levels.outranks(later, earlier)),
            };
            // Report one finding per request, and prefer a broken promise.
            if broken.is_none_or(|(known, ..)| promised && !known) {
                broken = Some((promised, property, earlier));
            }
        }
        if let Some((promised, property, earlier)) = broken {
            let what =
                format!("{} came first, but the later request has an older version", say(earlier));
            findings.add(promised, property, what, &[earlier, later]);
        }
    }
}

/// Whether both requests found no value, and the version that the earlier one reported is old enough
/// to be forgotten. Reading a tombstone does not extend its life.
fn is_old_absence(
    operations: &[&Operation],
    earlier: &Operation,
    later: &Operation,
    levels: Levels,
) -> bool {
    let version = |of: &Operation| reported(of).map(|(version, _)| version);
    [earlier, later].map(Observed::by) == [Observed::Nothing; 2]
        && operations
            .iter()
            .any(|it| version(it) == version(earlier) && levels.may_forget(later, it))
}

/// Whether the key lost its value after `earlier` began, and its namespace then switched to one slot. The switch needs an
/// empty namespace, and drops its deletions. The key's versions then start again.
fn is_dropped_by_switch(operations: &[&Operation], earlier: &Operation, later: &Operation) -> bool {
    let ends_value = |it: &Operation| {
        matches!(it.call, Call::Delete { .. })
            || it.expires_ms() != 0
            || (!it.has_one_slot && Observed::by(it) == Observed::Nothing)
    };
    later.has_one_slot
        && !earlier.has_one_slot
        && operations.iter().any(|it| ends_value(it) && !it.before(earlier) && !later.before(it))
}

/// Whether the two versions may go back to different writes with the same timestamp. The writers' ids then decide the order, and
/// clients do not see those. The check by real time still applies.
fn is_tied(operations: &[&Operation], earlier: &Operation, base: Hlc, other: Hlc) -> bool {
    let wrote_then = |of: &Operation| reported(of) == Some(((base, base, base), false));
    if base != other {
        return false;
    }
    let writes: Vec<&Operation> = operations.iter().copied().filter(|it| wrote_then(it)).collect();
    let may_be_another =
        |write: &&Operation| earlier.before(write) || writes.len() > 1 && !write.before(earlier);
    writes.iter().any(may_be_another)
}

/// Returns the sort key of the version that a request reports, and whether the request is a read.
/// Versions sort by the blind write from which they derive, then by the last change of their
/// value, then by their own time. A version that is gone reports only its own time.
fn reported(operation: &Operation) -> Option<((Hlc, Hlc, Hlc), bool)> {
    match &operation.answer {
        Answer::Read { seen, version, .. } => {
            let base = seen.first().map_or(*version, |seen| seen.base);
            let changed = seen.first().and_then(|seen| seen.changed).unwrap_or(*version);
            Some(((base, changed, *version), true))
        }
        Answer::Written { version, .. } => Some(((*version, *version, *version), false)),
        _ => None,
    }
}

fn say(operation: &Operation) -> &'static str {
    if operation.call == Call::Read { "a read" } else { "an acknowledged write" }
}

/// The state of the key that a request saw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Observed {
    /// This value.
    Value(Value),
    /// The key had no value.
    Nothing,
    /// The answer does not reveal the state.
    Unsaid,
}

impl Observed {
    pub(super) fn by(operation: &Operation) -> Self {
        match &operation.answer {
            Answer::Read { seen, .. } if seen.is_empty() => Self::Nothing,
            Answer::Read { seen, .. } => seen[0].value.map_or(Self::Unsaid, Self::Value),
            Answer::Set { applied: true, .. } => Self::Nothing,
            Answer::Set { applied: false, previous } => previous.map_or(Self::Unsaid, Self::Value),
            Answer::Deleted { previous, .. } => previous.map_or(Self::Nothing, Self::Value),
            _ => Self::Unsaid,
        }
    }
}

/// Returns the request that wrote a value.
pub(super) fn writer<'a>(operations: &[&'a Operation], value: Value) -> Option<&'a Operation> {
    operations.iter().find(|operation| operation.written() == Some(value)).copied()
}

/// Checks that each value comes from a write that began before the read ended, and was not
/// rejected.
pub(super) fn check_values(operations: &[&Operation], levels: Levels, findings: &mut Findings) {
    let mut wrong = |promised: bool, what: String, shown: &[&Operation]| {
        findings.add(promised, Property::OnlyWrittenValues, what, shown);
    };
    for &read in operations {
        if let Answer::Read { seen, .. } = &read.answer {
            if seen.len() > 1 {
                wrong(true, format!("a key without siblings has {} values", seen.len()), &[read]);
            }
            if let Some(torn) = seen.iter().find(|seen| seen.value.is_none()) {
                wrong(true, format!("no client wrote {:?}", torn.bytes), &[read]);
            }
        }
        let Observed::Value(value) = Observed::by(read) else { continue };
        match writer(operations, value) {
            None => wrong(true, format!("no client wrote {value} to this key"), &[read]),
            Some(write) if write.is_void() => {
                let what = format!("the write of {value} was refused");
                wrong(must_not_see(write, read, levels), what, &[write, read]);
            }
            Some(write) if read.before(write) => {
                wrong(true, format!("{value} was read before it was written"), &[read, write]);
            }
            Some(write) => {
                if let Some(what) = altered(write, read) {
                    wrong(true, format!("{value} {what}"), &[write, read]);
                } else if is_stamped_anew(write, read) {
                    let what = format!("{value} was restamped after it had been read");
                    let is_final =
                        levels.rereads(read, read) && read.r.all > 1 && !write.by_fallbacks;
                    wrong(is_final && levels.asks_all_of(read, write), what, &[write, read]);
                }
            }
        }
    }
}

/// Whether `read` must not see the value of `write`, which reported no change.
///
/// A conditional write is decided again only if its first round was invisible to all reads with
/// overlapping quorums. It may then find its condition false.
fn must_not_see(write: &Operation, read: &Operation, levels: Levels) -> bool {
    let was_decided = matches!(write.answer, Answer::Set { .. });
    !was_decided || read.before(write) || levels.rereads(read, write)
}

/// Whether `read` saw an earlier stamp of `write` than that which was acknowledged.
fn is_stamped_anew(write: &Operation, read: &Operation) -> bool {
    let Answer::Read { seen, .. } = &read.answer else { return false };
    let seen = seen.iter().find(|seen| seen.value == write.written());
    matches!((&write.answer, seen), (Answer::Written { version, .. }, Some(seen)) if seen.version < *version)
}

/// Names the attribute of a value that differs between its write and a read.
pub(super) fn altered(write: &Operation, read: &Operation) -> Option<&'static str> {
    let Answer::Read { seen, .. } = &read.answer else { return None };
    let seen = seen.iter().find(|seen| seen.value == write.written())?;
    match write.answer {
        _ if seen.expires_ms != write.expires_ms() => Some("has the wrong deadline"),
        Answer::Written { version, .. } if seen.version > version => {
            Some("has a later version than it was given")
        }
        _ => None,
    }
}

/// Checks that a write with a context gets a higher version than that context.
fn check_contexts(operations: &[&Operation], findings: &mut Findings) {
    for &write in operations {
        if let Answer::Written { version, .. } = write.answer
            && version <= write.above
        {
            let what = format!("the write's version is not above {:?}", write.above);
            findings.add(true, Property::LaterWritesWin, what, &[write]);
        }
    }
}

/// Checks by real time that no read returns a value that was certainly overwritten.
fn check_overwritten(operations: &[&Operation], levels: Levels, findings: &mut Findings) {
    for &read in operations {
        let Observed::Value(value) = Observed::by(read) else { continue };
        let Some(write) = writer(operations, value).filter(|write| write.is_acknowledged_write())
        else {
            continue;
        };
        let overwrote = operations.iter().copied().filter(|second| {
            second.is_acknowledged_write() && write.before(second) && second.before(read)
        });
        // A write that depends on a read is ordered after that read's result.
        let is_behind = |second: &Operation| {
            !matches!(second.answer, Answer::Set { .. }) || levels.reads(second, write)
        };
        let promised = |second: &&Operation| {
            levels.meets(second, write) && levels.reads(read, second) && is_behind(second)
        };
        let Some(second) = overwrote.max_by_key(|second| (promised(second), second.start)) else {
            continue;
        };
        let what = format!("{value} was read although it had been overwritten");
        findings.add(promised(&second), Property::ReadsSeeWrites, what, &[write, second, read]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::tests::{Story, put, put_until, unknown, written};

    fn judge(tell: impl FnOnce(&mut Story)) -> Vec<Property> {
        let mut story = Story::default();
        tell(&mut story);
        story.judge(check).0
    }

    #[test]
    fn a_history_in_order_passes() {
        let broken = judge(|story| {
            story.read((0, 1), 0, 0);
            story.put((2, 5), 1, 10);
            story.read((3, 4), 1, 10);
            story.put((6, 9), 2, 20);
            story.read((7, 8), 1, 10);
            story.read((10, 11), 2, 20);
            story.tell((12, 13), Call::Delete { covers: None }, written(30));
            story.read((14, 15), 0, 30);
        });
        assert_eq!(broken, []);
    }

    /// Seed 7310522 of version 0.6.0 had the first history.
    #[test]
    fn a_switch_to_one_slot_may_drop_a_deletion_but_no_value() {
        let then_read = |call: Call, has_switched| {
            judge(|story| {
                story.read((0, 1), 0, 0);
                story.tell((2, 3), call, written(30));
                story.read((4, 5), 0, 0).has_one_slot = has_switched;
            })
        };
        let delete = || Call::Delete { covers: None };
        assert_eq!(then_read(delete(), true), []);
        assert_eq!(then_read(delete(), false), [Property::ReadsSeeWrites]);
        assert_eq!(then_read(put(1, &[]), true), [Property::ReadsSeeWrites]);
    }

    #[test]
    fn a_stale_read_is_seen_by_version_and_by_real_time() {
        let broken = judge(|story| {
            story.put((0, 1), 1, 10);
            story.put((2, 3), 2, 20);
            story.read((4, 5), 1, 10);
        });
        assert_eq!(broken, [Property::ReadsSeeWrites, Property::ReadsSeeWrites]);
    }

    #[test]
    fn real_time_judges_even_where_versions_lie() {
        let broken = judge(|story| {
            story.put((0, 1), 1, 10);
            story.put((2, 3), 2, 10);
            story.read((4, 5), 1, 10);
        });
        assert_eq!(broken, [Property::ReadsSeeWrites]);
    }

    #[test]
    fn reads_that_overlap_a_write_may_see_either_but_not_go_back() {
        let flips = |last: (u64, u64)| {
            judge(|story| {
                story.put((0, 1), 1, 10);
                story.tell((2, 3), put(2, &[]), unknown());
                story.read((4, 5), 2, 20);
                story.read((6, 7), last.0, last.1);
            })
        };
        assert_eq!(flips((2, 20)), []);
        assert_eq!(flips((1, 10)), [Property::ReadsNeverGoBack]);
    }

    #[test]
    fn a_later_write_must_outrank_acknowledged_and_read_versions() {
        let outranked = judge(|story| {
            story.put((0, 1), 1, 20);
            story.put((2, 3), 2, 10);
        });
        assert_eq!(outranked, [Property::LaterWritesWin]);
        let read_before = judge(|story| {
            story.tell((0, 1), put(1, &[]), unknown());
            story.read((2, 3), 1, 20);
            story.put((4, 5), 2, 10);
        });
        assert_eq!(read_before, [Property::LaterWritesWin]);
        let concurrent = judge(|story| {
            story.put((0, 3), 1, 20);
            story.put((2, 4), 2, 10);
        });
        assert_eq!(concurrent, []);
    }

    #[test]
    fn values_come_from_somewhere() {
        let unwritten = judge(|story| {
            story.read((0, 1), 7, 0);
        });
        assert_eq!(unwritten, [Property::OnlyWrittenValues]);
        let refused = judge(|story| {
            story.tell((0, 1), put(1, &[]), Answer::Refused("overloaded".to_owned()));
            story.read((2, 3), 1, 10);
        });
        assert_eq!(refused, [Property::OnlyWrittenValues]);
        let from_the_future = judge(|story| {
            story.read((0, 1), 1, 10);
            story.put((2, 3), 1, 10);
        });
        assert_eq!(from_the_future, [Property::OnlyWrittenValues]);
    }

    #[test]
    fn a_conditional_write_that_is_refused_is_not_seen_while_it_is_decided() {
        let seen_at = |times: (u64, u64), r: u8| {
            let mut story = Story::default();
            let refused = Answer::Set { applied: false, previous: Some(Value(2)) };
            story.tell((10, 20), Call::PutIfMissing { value: Value(1) }, refused);
            story.put((12, 14), 2, 30);
            story.read(times, 1, 25).r = r.into();
            let check = |operations: &[&Operation], levels: Levels, findings: &mut Findings| {
                check_values(operations, levels, findings);
            };
            story.judge(check)
        };
        let wrong = vec![Property::OnlyWrittenValues];
        assert_eq!(seen_at((11, 13), 2), (wrong.clone(), vec![]));
        assert_eq!(seen_at((21, 23), 2), (wrong.clone(), vec![]));
        assert_eq!(seen_at((21, 23), 1), (vec![], wrong.clone()), "it need not meet what won");
        assert_eq!(seen_at((3, 5), 2), (wrong, vec![]), "nobody had asked for it");
    }

    #[test]
    fn revisions_are_ordered_by_the_write_that_they_go_back_to() {
        let then = |base: u64, version: u64| {
            judge(|story| {
                story.tell((0, 9), put(1, &[]), unknown());
                let read = story.read((1, 2), 1, 50);
                let Answer::Read { seen, .. } = &mut read.answer else { unreachable!() };
                seen[0].base = Hlc::from_u64(10);
                story.tell((0, 9), put(2, &[]), unknown());
                let read = story.read((3, 4), 2, version);
                let Answer::Read { seen, .. } = &mut read.answer else { unreachable!() };
                seen[0].base = Hlc::from_u64(base);
            })
        };
        assert_eq!((then(20, 20), then(10, 60)), (vec![], vec![]));
        let back = vec![Property::ReadsNeverGoBack];
        assert_eq!((then(10, 40), then(9, 60)), (back.clone(), back));
    }

    #[test]
    fn a_refresh_is_ordered_by_the_last_change_of_its_value() {
        let reads = |versions: [(u64, Option<u64>); 2]| {
            judge(|story| {
                for (value, (version, changed)) in (1..).zip(versions) {
                    story.tell((0, 9), put(value, &[]), unknown());
                    let read = story.read((2 * value, 2 * value + 1), value, version);
                    let Answer::Read { seen, .. } = &mut read.answer else { unreachable!() };
                    seen[0].base = Hlc::from_u64(10);
                    seen[0].changed = changed.map(Hlc::from_u64);
                }
            })
        };
        let change = (20, None);
        let refresh = (30, Some(10));
        assert_eq!(reads([refresh, change]), []);
        assert_eq!(reads([change, refresh]), [Property::ReadsNeverGoBack]);
    }

    #[test]
    fn simultaneous_writes_have_an_order_that_clients_do_not_see() {
        let deleted = |first: (u64, u64)| {
            judge(|story| {
                story.tell((0, 9), put(1, &[]), unknown());
                let read = story.read((1, 2), 1, 11);
                let Answer::Read { seen, .. } = &mut read.answer else { unreachable!() };
                seen[0].base = Hlc::from_u64(10);
                story.tell(first, Call::Delete { covers: None }, written(10));
                story.read((5, 6), 0, 10);
            })
        };
        assert_eq!(deleted((3, 4)), []);
        assert_eq!(deleted((0, 1)), [Property::ReadsNeverGoBack], "what was revised came back");
    }

    #[test]
    fn a_value_keeps_its_version_and_deadline() {
        let stamped_anew = judge(|story| {
            story.read((1, 2), 1, 9);
            story.put((0, 3), 1, 10);
        });
        assert_eq!(stamped_anew, [Property::OnlyWrittenValues]);
        let later_version = judge(|story| {
            story.put((0, 1), 1, 10);
            story.read((2, 3), 1, 11);
        });
        assert_eq!(later_version, [Property::OnlyWrittenValues]);
        let other_deadline = judge(|story| {
            story.tell((0, 1), put_until(1, 5_000), written(10));
            story.read((2, 3), 1, 10);
        });
        assert_eq!(other_deadline, [Property::OnlyWrittenValues]);
    }

    #[test]
    fn a_write_goes_above_the_version_that_it_carries() {
        let above =
            |above: u64| judge(|story| story.put((0, 1), 1, 10).above = Hlc::from_u64(above));
        assert_eq!(above(9), []);
        assert_eq!(above(10), [Property::LaterWritesWin]);
    }

    #[test]
    fn a_deletion_may_be_forgotten_when_it_is_old() {
        let seen_after = |start: u64, forgets: bool| {
            let mut story = Story::default();
            story.put((0, 1), 1, 10);
            story.tell((2, 3), Call::Delete { covers: None }, written(20));
            story.read((start, start + 1), 0, 0);
            let check = |operations: &[&Operation], levels: Levels, findings: &mut Findings| {
                check(operations, Levels { forgets, ..levels }, findings);
            };
            story.judge(check).0
        };
        assert_eq!(seen_after(7_000_000, true), []);
        assert_eq!(seen_after(7_000_000, false), [Property::ReadsSeeWrites]);
        assert_eq!(seen_after(4, true), [Property::ReadsSeeWrites]);
    }

    #[test]
    fn forgetting_may_uncover_an_older_deletion_but_never_a_value() {
        let seen_by = |value: u64, version: u64| {
            let mut story = Story::default();
            story.put((0, 1), 1, 10);
            story.tell((2, 3), Call::Delete { covers: None }, written(20));
            story.tell((4, 5), Call::Delete { covers: None }, written(30));
            story.read((7_000_000, 7_000_001), value, version);
            let check = |operations: &[&Operation], levels: Levels, findings: &mut Findings| {
                check(operations, Levels { forgets: true, ..levels }, findings);
            };
            story.judge(check).0
        };
        assert_eq!(seen_by(0, 20), []);
        assert!(seen_by(1, 10).contains(&Property::ReadsSeeWrites));
    }

    #[test]
    fn a_conditional_write_overwrites_what_its_read_could_miss_only_by_chance() {
        let is_promised = |r: u8| {
            let mut story = Story::default();
            story.put((0, 1), 1, 20).w = 1.into();
            let applied = Answer::Set { applied: true, previous: None };
            let second = story.tell((2, 3), Call::PutIfMissing { value: Value(2) }, applied);
            (second.r, second.w) = (r.into(), 3.into());
            story.read((4, 5), 1, 20).r = 1.into();
            let check = |operations: &[&Operation], levels, findings: &mut Findings| {
                check_overwritten(operations, Levels { r: 1, w: 1, ..levels }, findings);
            };
            !story.judge(check).0.is_empty()
        };
        assert!(is_promised(3) && !is_promised(1));
    }

    #[test]
    fn a_write_at_a_lower_level_may_outrank_a_later_one_at_all() {
        let is_promised = |earlier: u8, (r, w): (u8, u8)| {
            let mut story = Story::default();
            story.put((0, 1), 1, 20).w = earlier.into();
            story.put((2, 3), 2, 10).w = 3.into();
            let check = |operations: &[&Operation], levels, findings: &mut Findings| {
                check(operations, Levels { r, w, ..levels }, findings);
            };
            !story.judge(check).0.is_empty()
        };
        assert!(is_promised(2, (2, 2)) && !is_promised(1, (2, 2)));
        assert!(is_promised(1, (1, 1)), "where no reads are strong, a write to all is above all");
    }
}
