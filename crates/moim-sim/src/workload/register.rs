//! Clients that use keys with a single value. They read, write and delete them, write them only if
//! missing, and let them expire.

use std::collections::BTreeMap;

use moim_core::clock::Hlc;
use moim_core::object::Context;

use super::{Intention, PLACEHOLDER, View};
use crate::history::{Answer, Call, Key, Operation, Use};
use crate::random::Random;

/// A key by its number.
pub(super) fn key(at: usize) -> String {
    format!("r{at}")
}

/// Reads and writes a few keys in every way.
#[derive(Debug)]
pub(super) struct Register {
    keys: usize,
    /// For each key name: the key, and the last version read, which some writes send back.
    known: BTreeMap<String, (Key, Hlc)>,
}

impl Register {
    /// Uses the first `keys` keys.
    pub(super) fn new(keys: usize) -> Self {
        Self { keys, known: BTreeMap::new() }
    }

    pub(super) fn next(&mut self, view: &View, random: &mut Random) -> Intention {
        let coordinator = *random.pick(&view.up);
        let call = match random.between(0, 99) {
            0..=44 => Call::Read,
            45..=74 => put(0),
            75..=82 => put(view.wall_ms[coordinator] + random.between(1, 3_000)),
            83..=91 => Call::Delete { covers: None },
            _ => Call::PutIfMissing { value: PLACEHOLDER },
        };
        let key = key(random.index(self.keys));
        let known = self.known.get(&key).filter(|_| random.chance(200));
        let takes_context = matches!(call, Call::Put { .. } | Call::Delete { .. });
        let context = known.filter(|_| takes_context).map(|&(_, version)| Context::Lww(version));
        let made = known.map_or(0, |(known, _)| known.made);
        let key = Key { made, ..Key::strict(Use::Register, key) };
        Intention { context, ..Intention::new(key, coordinator, call) }
    }

    pub(super) fn learns(&mut self, operation: &Operation) {
        if let Answer::Read { version, .. } = operation.answer {
            let key = operation.key.clone();
            self.known.insert(key.name.clone(), (key, version));
        }
    }
}

/// Session keys.
pub(super) const SESSIONS: usize = 2;

/// A session key by its number.
pub(super) fn session_key(at: usize) -> String {
    format!("s{at}")
}

/// A client that creates a session of one or two seconds, reads it around its deadline, and sometimes deletes it.
#[derive(Debug, Default)]
pub(super) struct Session;

impl Session {
    #[expect(clippy::unused_self, reason = "as the other habits")]
    pub(super) fn next(&mut self, view: &View, random: &mut Random) -> Intention {
        let coordinator = *random.pick(&view.up);
        let call = match random.between(0, 99) {
            0..=69 => Call::Read,
            70..=89 => put(view.wall_ms[coordinator] + *random.pick(&[200, 1_500, 1_500, 4_000])),
            90..=94 => put(0),
            _ => Call::Delete { covers: None },
        };
        let key = session_key(random.index(SESSIONS));
        Intention::new(Key::strict(Use::Register, key), coordinator, call)
    }
}

/// A put with a deadline, or 0 for none.
pub(super) fn put(expires_ms: u64) -> Call {
    Call::Put { value: PLACEHOLDER, expires_ms, covers: None }
}
