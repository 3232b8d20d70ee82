//! The writes of the act, and what a backup must contain because of them.
//!
//! - A string must have the version of the last write that was acknowledged before the backup began, or a later one. It
//!   may be missing only if such a later write can be a deletion, or can have expired.
//! - Each acknowledged sibling, and each acknowledged member of a set, must be there unless its removal was requested.
//!   It must not be there once its removal was acknowledged.
//! - Each value must have the deadline that it was written with, and must not have expired before the backup began.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Content, OwnedArguments};
use moim_core::clock::Hlc;
use moim_core::object::Context;
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Expiry, Found};
use moim_protocol::program::Program;

use super::{Entries, PREFIX, TAGS};
use crate::history::{Key, Use};
use crate::random::Random;

/// The type of a write. The value of a put, and the member that is added, is the write's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    /// Puts a string or a sibling with this deadline.
    Put(u64),
    /// Deletes a string.
    Delete,
    /// Adds a member to a set.
    Add,
    /// Removes the sibling or the member of the write with this number.
    Remove(usize),
}

#[derive(Debug)]
struct Write {
    key: Key,
    change: Change,
    /// Set once the write is acknowledged and has had its effect. A program has neither a version nor a context.
    acknowledged: Option<(Hlc, Option<Context>)>,
}

/// All writes of the act, by number.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    writes: Vec<Write>,
    /// The numbers of the writes that await their answers.
    open: BTreeMap<u64, usize>,
}

/// The data that a backup has read.
#[derive(Debug)]
pub(super) struct Backup {
    /// The writes that were acknowledged before it began.
    promised: BTreeSet<usize>,
    /// When it began, by the slowest clock.
    began_ms: u64,
    keys: BTreeMap<Key, Found>,
}

impl Backup {
    pub(super) fn begin(ledger: &Ledger, began_ms: u64) -> Self {
        let numbers = 0..ledger.writes.len();
        let promised = numbers.filter(|&at| ledger.writes[at].acknowledged.is_some()).collect();
        Self { promised, began_ms, keys: BTreeMap::new() }
    }

    /// Adds keys of the namespace that `like` is in.
    pub(super) fn add(&mut self, like: &Key, entries: Entries) {
        for (name, found) in entries {
            let name = String::from_utf8_lossy(&name).into_owned();
            self.keys.insert(Key { name, ..like.clone() }, found);
        }
    }
}

impl Ledger {
    /// Draws and records the next write.
    pub(super) fn draw(&mut self, random: &mut Random, wall_ms: u64) -> (Key, Action) {
        let number = self.writes.len();
        let (usage, kind, count) = *random.pick(&[
            (Use::Register, "string", 30),
            (Use::Register, "string", 30),
            (Use::Register, "string", 2),
            (Use::Register, "set", 1),
            (Use::Cart, "cart", 2),
        ]);
        // Most keys share a partition, so that it has several pages.
        let tag = TAGS[usize::from(random.chance(100))];
        let name = format!("{PREFIX}{tag}{kind}{}", random.index(count));
        let key = Key { sloppy: random.chance(700), ..Key::strict(usage, name) };
        let is_held = |it: &Write| {
            it.key == key && it.acknowledged.is_some() && !matches!(it.change, Change::Remove(_))
        };
        let held = self.writes.iter().rposition(is_held).filter(|_| random.chance(300));
        let change = match (kind, held) {
            ("string", Some(_)) => Change::Delete,
            (_, Some(held)) => Change::Remove(held),
            ("set", None) => Change::Add,
            (_, None) if random.chance(150) => Change::Put(wall_ms + random.between(1_000, 30_000)),
            (_, None) => Change::Put(0),
        };
        let command = |name: &str, member: usize| {
            let words = OwnedArguments::of(&[name, &key.name, &member.to_string()]);
            Action::Run(Box::new(Program::of(Code::single(words), [])))
        };
        let action = match change {
            Change::Put(deadline_ms) => {
                let value = Bytes::from(number.to_string()).into();
                Action::Put { value, expiry: Expiry::of_deadline(deadline_ms), context: None }
            }
            Change::Delete => Action::Delete { context: None },
            Change::Add => command("sadd", number),
            Change::Remove(held) if kind == "set" => command("srem", held),
            Change::Remove(held) => {
                let context = self.writes[held].acknowledged.clone().and_then(|it| it.1);
                Action::Delete { context }
            }
        };
        self.writes.push(Write { key: key.clone(), change, acknowledged: None });
        (key, action)
    }

    /// Records the number under which the answer to the last write will be kept.
    pub(super) fn await_answer(&mut self, look: u64) {
        self.open.insert(look, self.writes.len() - 1);
    }

    /// Takes the answers that have arrived.
    pub(super) fn collect(&mut self, answers: &mut BTreeMap<u64, Outcome>) {
        self.open.retain(|look, number| {
            let Some(outcome) = answers.remove(look) else { return true };
            self.writes[*number].acknowledged = match outcome {
                Outcome::Written { context, version } => Some((version, Some(context))),
                Outcome::Ran(ProgramResult::Done { reply, .. }) if reply.integer() == Some(1) => {
                    Some((Hlc::ZERO, None))
                }
                _ => None,
            };
            false
        });
    }

    /// Judges a backup. Values whose deadline is not after `ended_ms` may be missing.
    pub(super) fn judge(&self, backup: &Backup, ended_ms: u64) -> Result<(), String> {
        let written = self.writes.iter().map(|write| &write.key);
        for key in written.chain(backup.keys.keys()).collect::<BTreeSet<_>>() {
            let found = backup.keys.get(key);
            let of_key = self.writes.iter().enumerate().filter(|(_, write)| write.key == *key);
            let writes: BTreeMap<usize, &Write> = of_key.collect();
            let judged = values_of(found, &writes, backup.began_ms).and_then(|values| {
                if key.name.contains("string") {
                    judge_string(&values, &writes, backup, ended_ms)
                } else {
                    judge_elements(&values, &writes, backup, ended_ms)
                }
            });
            judged.map_err(|what| format!("{what}: {key:?} has {found:?} after {writes:?}"))?;
        }
        Ok(())
    }
}

impl Write {
    fn version(&self) -> Option<Hlc> {
        self.acknowledged.as_ref().map(|(version, _)| *version)
    }

    fn has_expired(&self, wall_ms: u64) -> bool {
        matches!(self.change, Change::Put(deadline_ms) if (1..=wall_ms).contains(&deadline_ms))
    }
}

/// The numbers of the writes whose values a backup has, each with its version. A member has the version zero.
fn values_of(
    found: Option<&Found>,
    writes: &BTreeMap<usize, &Write>,
    began_ms: u64,
) -> Result<Vec<(usize, Hlc)>, &'static str> {
    let Some(found) = found else { return Ok(Vec::new()) };
    let values: Vec<_> = match found.collection.as_ref().map(|it| Content::of(&it.contents())) {
        Some(Content::Set(members)) => {
            members.into_iter().map(|member| (member, Change::Add, Hlc::ZERO)).collect()
        }
        Some(_) => return Err("the key has the wrong type"),
        None => {
            let versions = found.versions.iter();
            let value = |it: &moim_core::object::Version| it.value().cloned().unwrap_or_default();
            versions.map(|it| (value(it), Change::Put(it.expires_ms), it.written)).collect()
        }
    };
    let checked = |(value, change, version): (Bytes, Change, Hlc)| {
        let number = String::from_utf8_lossy(&value).parse().unwrap_or(usize::MAX);
        match writes.get(&number).filter(|write| write.change == change) {
            None => Err("no client has written this value with this deadline"),
            Some(write) if write.has_expired(began_ms) => Err("an expired value has returned"),
            Some(_) => Ok((number, version)),
        }
    };
    values.into_iter().map(checked).collect()
}

fn judge_string(
    values: &[(usize, Hlc)],
    writes: &BTreeMap<usize, &Write>,
    backup: &Backup,
    ended_ms: u64,
) -> Result<(), &'static str> {
    let promised = writes.iter().filter(|(number, _)| backup.promised.contains(number));
    let Some(floor) = promised.filter_map(|(_, write)| write.version()).max() else {
        return Ok(());
    };
    let may_empty = |write: &&Write| {
        write.version().is_none_or(|version| version >= floor)
            && (write.change == Change::Delete || write.has_expired(ended_ms))
    };
    match values {
        [] if writes.values().any(may_empty) => Ok(()),
        [] => Err("an acknowledged write is missing"),
        [(_, version)] if *version >= floor => Ok(()),
        _ => Err("a replaced or deleted value has returned"),
    }
}

fn judge_elements(
    values: &[(usize, Hlc)],
    writes: &BTreeMap<usize, &Write>,
    backup: &Backup,
    ended_ms: u64,
) -> Result<(), &'static str> {
    let has =
        |number: usize| writes[&number].version().is_some_and(|it| values.contains(&(number, it)));
    for (&number, write) in writes.iter().filter(|(number, _)| backup.promised.contains(number)) {
        let may_remove = |other: &&Write| other.change == Change::Remove(number);
        match write.change {
            Change::Remove(removed) if has(removed) => return Err("a removed value has returned"),
            Change::Remove(_) | Change::Delete => {}
            _ if has(number) || write.has_expired(ended_ms) || writes.values().any(may_remove) => {}
            _ => return Err("an acknowledged write is missing"),
        }
    }
    Ok(())
}
