//! A source of pages whose rows the caller fetches on demand, from another node or from an engine that it only borrows.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Mutex;

use bytes::Bytes;

use super::super::volume::locked;
use super::super::{Miss, NAME_BYTES, Name, PageSource};

/// This many answers are kept. Reading one page needs at most two.
const ANSWERS_MAX: usize = 8;

/// A request for a page includes this many ids, because neighbours are often written together.
const READ_AHEAD_IDS: u64 = 32;

/// The rows of one volume that were fetched last. A read of any other row ends with [`Miss::Later`].
#[derive(Debug, Default)]
pub struct FetchedRows(Mutex<State>);

type Rows = BTreeMap<Bytes, Bytes>;

#[derive(Debug, Default)]
struct State {
    /// Ranges of names with all their rows, newest first.
    answers: VecDeque<(Range<Bytes>, Rows)>,
    wanted: Option<Range<Bytes>>,
}

impl State {
    /// Returns the answer that includes the start of a range. Without one, that range is wanted.
    fn answer(&mut self, names: Range<Bytes>) -> Result<&(Range<Bytes>, Rows), Miss> {
        let answer = self.answers.iter().find(|(range, _)| range.contains(&names.start));
        self.wanted = answer.is_none().then_some(names);
        answer.ok_or(Miss::Later)
    }
}

fn name_in(key: &Bytes) -> Bytes {
    key.slice(key.len().saturating_sub(NAME_BYTES)..)
}

fn after(name: &[u8]) -> Bytes {
    [name, &[0]].concat().into()
}

impl FetchedRows {
    /// Returns the names of the rows that the last read has lacked.
    pub fn wanted(&self) -> Option<Range<Bytes>> {
        locked(&self.0).wanted.clone()
    }

    /// Takes the first of the wanted rows, by their persisted keys. `has_more` says that others were left out.
    pub fn supply(&self, rows: impl IntoIterator<Item = (Bytes, Bytes)>, has_more: bool) {
        let State { answers, wanted } = &mut *locked(&self.0);
        let Some(mut names) = wanted.take() else { return };
        let named = rows.into_iter().map(|(key, row)| (name_in(&key), row));
        let rows: Rows = named.filter(|(name, _)| names.contains(name)).collect();
        if let Some((last, _)) = rows.last_key_value().filter(|_| has_more) {
            names.end = after(last);
        }
        answers.truncate(ANSWERS_MAX - 1);
        answers.push_front((names, rows));
    }

    /// Forgets all rows, because the volume has changed.
    pub fn clear(&self) {
        *locked(&self.0) = State::default();
    }

    /// Takes one step through a range of names. Returns the name that it has passed, if any, and the start of the rest.
    pub(super) fn step(&self, names: Range<Bytes>) -> Result<(Option<Name>, Bytes), Miss> {
        locked(&self.0).answer(names.clone()).map(|(known, rows)| match rows.range(names).next() {
            Some((name, _)) => (Name::of_key(name), after(name)),
            None => (None, known.end.clone()),
        })
    }
}

impl PageSource for FetchedRows {
    fn read(&self, key: &Bytes, _may_defer: bool) -> Result<Option<Bytes>, Miss> {
        let name = name_in(key);
        let end = match Name::of_key(key) {
            Some(Name::Page(id)) => after(&Name::Page(id.saturating_add(READ_AHEAD_IDS)).encode()),
            _ => after(&name),
        };
        // The elements of a page share its allocation, and must not keep the whole answer in memory.
        locked(&self.0)
            .answer(name.clone()..end)
            .map(|(_, rows)| rows.get(&name).map(|row| Bytes::copy_from_slice(row)))
    }
}
