//! Chooses what each client of a round sends.

use fastrand::Rng;

use super::history::Form;
use super::model::{Call, KEYS, Key};
use crate::generate::{self, Features};

/// The promise that a round checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Each key is linearizable by itself. Clients also send plain reads and writes.
    Key,
    /// The slot is linearizable as a whole. Clients send only commands that use the slot's queue.
    Slot,
}

pub(super) struct Request {
    pub(super) form: Form,
    /// The keys that the client watches before a transaction.
    pub(super) watched: Vec<Key>,
    pub(super) calls: Vec<Call>,
}

pub(super) struct Workload<'a> {
    rng: Rng,
    scope: Scope,
    features: &'a Features,
    last_value: u32,
}

impl<'a> Workload<'a> {
    pub(super) fn new(rng: Rng, scope: Scope, features: &'a Features) -> Self {
        Self { rng, scope, features, last_value: 0 }
    }

    pub(super) fn request(&mut self) -> Request {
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
        let may_be_plain = form != Form::Command || self.scope == Scope::Key;
        Request { form, watched, calls: (0..count).map(|_| self.call(may_be_plain)).collect() }
    }

    fn call(&mut self, may_be_plain: bool) -> Call {
        let keys = self.keys(2);
        // Rounds that check single keys concentrate on one, so that its operations overlap.
        let key = if self.scope == Scope::Key && self.rng.bool() { 0 } else { keys[0] };
        // Values are unique and far apart, so that a reply identifies the write that it saw.
        self.last_value += 100;
        let value = self.last_value;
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

    /// At least `count_min` distinct keys, in random order.
    fn keys(&mut self, count_min: usize) -> Vec<Key> {
        let mut keys: Vec<_> = KEYS.collect();
        self.rng.shuffle(&mut keys);
        keys.truncate(self.rng.usize(count_min..=KEYS.end));
        keys
    }
}
