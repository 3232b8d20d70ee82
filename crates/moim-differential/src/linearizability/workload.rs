//! Chooses what each client of a round sends.

use fastrand::Rng;

use super::collection::{Change, Kind};
use super::history::Form;
use super::model::{Call, KEYS, Key};
use crate::generate::{self, Features};

/// The promise that a round checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Each key is linearizable by itself. Clients also send plain reads and writes.
    Key,
    /// The slot is linearizable as a whole. Only clients with pipelines send plain reads and writes.
    Slot,
}

pub(super) struct Request {
    pub(super) form: Form,
    /// The keys that the client watches before a transaction.
    pub(super) watched: Vec<Key>,
    pub(super) calls: Vec<Call>,
}

impl Request {
    /// Whether this is a read or a plain `SET`. Two of these in a row have no order across slots.
    fn is_plain(&self) -> bool {
        self.form == Form::Command
            && (matches!(self.calls[0], Call::Set(..)) || self.calls[0].written_keys().is_empty())
    }
}

pub(super) struct Workload<'a> {
    rng: Rng,
    scope: Scope,
    /// The type of collection that most commands of the round use, if any.
    kind: Option<Kind>,
    features: &'a Features,
    last_value: u32,
}

impl<'a> Workload<'a> {
    pub(super) fn new(mut rng: Rng, scope: Scope, features: &'a Features) -> Self {
        let kind =
            rng.choice(Kind::ALL).filter(|_| rng.bool() && features.has(generate::COLLECTIONS));
        Self { rng, scope, kind, features, last_value: 0 }
    }

    /// The commands that read all values at the end of the round.
    pub(super) fn final_reads(&self) -> Vec<Call> {
        let read = |key| Some(Call::Change(key, self.kind?, Change::Read));
        KEYS.filter_map(read).chain([Call::MGet(KEYS.collect())]).collect()
    }

    /// Divides `count` requests into pipelines of at most `length_max`.
    pub(super) fn pipelines(&mut self, count: usize, length_max: usize) -> Vec<Vec<Request>> {
        let mut pipelines = Vec::<Vec<Request>>::new();
        let mut was_plain = false;
        for _ in 0..count {
            let request = self.request(length_max > 1);
            let is_ordered = self.scope == Scope::Key || !(was_plain && request.is_plain());
            was_plain = request.is_plain();
            match pipelines.last_mut() {
                Some(last)
                    if last.len() < length_max && is_ordered && request.watched.is_empty() =>
                {
                    last.push(request);
                }
                _ => pipelines.push(vec![request]),
            }
        }
        pipelines
    }

    fn request(&mut self, is_pipelined: bool) -> Request {
        let (form, watches) = match self.rng.usize(0..10) {
            0 if self.features.has(generate::SCRIPTS) => (Form::Script, false),
            choice @ 1..4 if self.features.has(generate::TRANSACTIONS) => {
                (Form::Transaction, choice > 1)
            }
            _ => (Form::Command, false),
        };
        let mut watched = if watches { self.keys(1) } else { Vec::new() };
        if self.scope == Scope::Key {
            watched.truncate(1);
        }
        let count = if form == Form::Command { 1 } else { self.rng.usize(1..4) };
        let may_be_plain = is_pipelined || form != Form::Command || self.scope == Scope::Key;
        Request { form, watched, calls: (0..count).map(|_| self.call(may_be_plain)).collect() }
    }

    fn call(&mut self, may_be_plain: bool) -> Call {
        let keys = self.keys(2);
        // Rounds that check single keys concentrate on one, so that its operations overlap.
        let key = if self.scope == Scope::Key && self.rng.bool() { 0 } else { keys[0] };
        // Values are unique and far apart, so that a reply identifies the write that it saw.
        self.last_value += 100;
        let value = self.last_value;
        if let Some(kind) = self.kind
            && self.rng.usize(0..6) > 0
        {
            return self.collection_call(kind, key, keys[1], may_be_plain);
        }
        if may_be_plain && self.rng.usize(0..5) < 2 {
            return match self.rng.usize(0..8) {
                0 => Call::Strlen(key),
                1 => Call::Exists(vec![key]),
                2..5 => Call::Get(key),
                _ => Call::Set(key, value),
            };
        }
        match self.rng.usize(0..if self.scope == Scope::Slot { 22 } else { 15 }) {
            0 => Call::SetNx(key, value),
            1 => Call::SetXx(key, value),
            2 => Call::GetSet(key, value),
            3 => Call::GetDel(key),
            4 | 5 => Call::Incr(key),
            6 => Call::Append(key, self.rng.u32(1..10)),
            7 => Call::Expire(key),
            8 => Call::Persist(key),
            9 => Call::Del(vec![key]),
            10 => Call::Del(keys),
            11 | 12 => Call::MSet(keys, value),
            15 => Call::Exists(keys),
            16 => Call::MSetNx(keys, value),
            17 => Call::Rename(key, keys[1]),
            18 => Call::RenameNx(key, keys[1]),
            19 => Call::Copy(key, keys[1]),
            20 if self.features.has(generate::BITS) => {
                Call::BitOr(self.rng.usize(KEYS), [key, keys[1]])
            }
            _ => Call::MGet(keys),
        }
    }

    fn collection_call(&mut self, kind: Kind, key: Key, other: Key, may_be_plain: bool) -> Call {
        // The remainder of the value selects the name, so it must not follow the order of the requests.
        let value = self.last_value + self.rng.u32(0..30);
        let change = match self.rng.usize(0..14) {
            0 | 1 => return Call::Del(vec![key]),
            2 | 3 if kind == Kind::List && self.scope == Scope::Slot => {
                return Call::LMove(key, other);
            }
            4 => {
                return Call::Change(
                    key,
                    self.rng.choice(Kind::ALL).unwrap_or(kind),
                    Change::Add(value),
                );
            }
            2..7 if may_be_plain => Change::Read,
            5..9 => Change::Remove(value),
            9 | 10 => Change::Increment(value),
            _ => Change::Add(value),
        };
        Call::Change(key, kind, change)
    }

    /// At least `count_min` distinct keys, in random order.
    fn keys(&mut self, count_min: usize) -> Vec<Key> {
        let mut keys: Vec<_> = KEYS.collect();
        self.rng.shuffle(&mut keys);
        keys.truncate(self.rng.usize(count_min..=KEYS.end));
        keys
    }
}
