//! Clients that work on hashes, sets, sorted sets and lists ([`crate::collection`]).

use super::{Intention, View};
use crate::collection::{Change, LAYOUTS, Layout};
use crate::history::{Answer, Call, Key, Operation, Use};
use crate::plan::Plan;
use crate::random::Random;

/// The most shared keys. Clients return to them, so that a key lives through several faults.
const SHARED_KEYS_MAX: usize = 12;

/// Requests of a thousand that go to the previous key.
const LATE: u32 = 150;

/// The number of sessions that one client keeps at a time.
const SESSIONS: usize = 5;

/// Returns the keys that all collectors share, each with whether clients delete it as a whole.
pub(super) fn shared_keys(plan: &Plan) -> Vec<(Key, bool)> {
    let key = |at: usize| {
        let layout = LAYOUTS[at % LAYOUTS.len()];
        let is_deleted = (at + at / LAYOUTS.len()) % 2 == 1;
        (Key::strict(Use::Collection(layout), format!("c{at}")), is_deleted)
    };
    (plan.first_collection..).take(plan.texts.min(SHARED_KEYS_MAX)).map(key).collect()
}

/// Adds and removes elements of the key that all collectors are working on.
#[derive(Debug)]
pub(super) struct Collector {
    keys: Vec<(Key, bool)>,
    /// Requests until all go on to the next key.
    per_key: usize,
    /// Whether it adds more than it removes, so that a collection fills several levels of pages.
    grows: bool,
    /// The key of its last reply, and the elements in that reply.
    known: (String, Vec<u64>),
}

impl Collector {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            keys: shared_keys(plan),
            per_key: plan.requests_per_text,
            grows: plan.pages.is_some(),
            known: Default::default(),
        }
    }

    pub(super) fn next(&mut self, view: &View, random: &mut Random) -> Intention {
        let turn = (view.made / self.per_key).saturating_sub(random.chance(LATE).into());
        let (key, is_deleted) = self.keys[turn % self.keys.len()].clone();
        let Use::Collection(layout) = key.usage else {
            unreachable!("shared keys are collections")
        };
        let known = if self.known.0 == key.name { &self.known.1[..] } else { &[] };
        let new = view.made as u64;
        // Removals are tried more often than additions, so that keys often become empty.
        let call = match random.between(0, 99) {
            0..3 if is_deleted => Call::Delete { covers: None },
            3..5 if is_deleted => Call::Change(Change::Replace(new)),
            75..95 if self.grows => Call::Change(Change::Add(new)),
            0..35 => Call::Change(Change::Add(new)),
            35..60 if layout.is_sums() => Call::Change(Change::Add(new)),
            60..70 if layout.is_sums() && !known.is_empty() => {
                Call::Change(Change::Take(*random.pick(known)))
            }
            35..75 if layout == Layout::List => Call::Change(Change::Pop),
            35..85 if !layout.is_sums() && !known.is_empty() => {
                Call::Change(Change::Remove(*random.pick(known)))
            }
            _ => Call::Change(*random.pick(&[Change::Get, Change::Read])),
        };
        Intention::new(key, *random.pick(&view.up), call)
    }

    pub(super) fn learns(&mut self, operation: &Operation) {
        if let Answer::Elements(elements) = &operation.answer {
            self.known = (operation.key.name.clone(), elements.clone());
        }
    }
}

/// Keeps a few hashes with deadlines that no other client uses. It refreshes some in time and lets others expire.
#[derive(Debug)]
pub(super) struct Visitor {
    client: usize,
    /// A number for each session. It changes after a write whose outcome is unknown, because the session's state is then
    /// unknown too.
    generations: [usize; SESSIONS],
    current: usize,
}

impl Visitor {
    pub(super) fn new(client: usize) -> Self {
        Self { client, generations: [0; SESSIONS], current: 0 }
    }

    pub(super) fn next(&mut self, view: &View, random: &mut Random) -> Intention {
        // The last sessions are used seldom, so they expire and are forgotten.
        self.current = random.weighted(&[(16, 0), (8, 1), (4, 2), (2, 3), (1, 4)]);
        let name =
            format!("visit{}-{}-{}", self.client, self.current, self.generations[self.current]);
        let (coordinator, new) = (*random.pick(&view.up), view.made as u64);
        let deadline_ms = view.wall_ms[coordinator] + *random.pick(&[300, 1_500, 4_000, 9_000]);
        let change = random.weighted(&[
            (6, Change::Open(new, deadline_ms)),
            (6, Change::Refresh(deadline_ms)),
            (1, Change::Refresh(0)),
            (2, Change::Add(new)),
            (3, Change::Get),
            (2, Change::Read),
        ]);
        Intention::new(Key::strict(Use::Visit, name), coordinator, Call::Change(change))
    }

    pub(super) fn learns(&mut self, operation: &Operation) {
        if operation.end.is_none() && !operation.is_void() {
            self.generations[self.current] += 1;
        }
    }
}
