//! *Rivals*: clients that all change the same string key at once, using every string command.
//!
//! All rivals work on one key, and occasionally still on the previous one. After a number of
//! requests they move on to the next key. Requests therefore overlap, and the effects of one fault
//! are observed while further faults occur. If there are few keys, the rivals return to them after
//! their deletions have been forgotten.

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::object::Context;
use moim_protocol::api::Expiry;
use moim_protocol::program::Watched;
use moim_protocol::update::Condition;

use super::register::put;
use super::{Intention, PLACEHOLDER, View};
use crate::edit::Edit;
use crate::history::{Answer, Call, Key, MARK_DIGITS, Operation, Use};
use crate::plan::Plan;
use crate::random::Random;

/// Deadlines lie beyond the end of every run, so nothing expires. They differ because they are
/// checked as part of each write.
const DEADLINES_AHEAD_MS: u64 = 24 * 3_600_000;

/// The requests per thousand that use the previous key.
const LATE: u32 = 150;

/// The reads per thousand that are followed by a dependent write.
const WATCHED: u32 = 300;

/// How many times the rivals cycle through their keys after a pause.
const ROUNDS: usize = 4;

/// A key by its number.
pub(super) fn key(at: usize) -> String {
    format!("t{at}")
}

/// A client that changes the same text as all other rivals.
#[derive(Debug)]
pub(super) struct Rival {
    /// The number of requests after which all rivals move to the next key.
    per_key: usize,
    keys: usize,
    /// The number of requests after which all rivals pause.
    lull_at: Option<usize>,
    /// The result of its last read.
    known: Option<(Key, Call)>,
}

impl Rival {
    pub(super) fn new(plan: &Plan) -> Self {
        let lull_at = plan.lull.map(|lull| lull.made);
        Self { per_key: plan.requests_per_text, keys: plan.texts, lull_at, known: None }
    }

    /// Returns the number of the key that all rivals work on. After a pause, they revisit all
    /// earlier keys.
    fn key_now(&self, made: usize) -> usize {
        let turn = made / self.per_key;
        let since = self.lull_at.and_then(|lull_at| made.checked_sub(lull_at));
        let used = self.lull_at.unwrap_or(0) / self.per_key + 1;
        let round = since.filter(|&since| since < ROUNDS * used).map(|since| since % used);
        round.unwrap_or(turn) % self.keys
    }

    pub(super) fn next(&mut self, view: &View, random: &mut Random) -> Intention {
        let coordinator = *random.pick(&view.up);
        if let Some((key, exec)) = self.known.take()
            && random.chance(WATCHED)
        {
            return Intention::new(key, coordinator, exec);
        }
        let at = self.key_now(view.made);
        let at = if random.chance(LATE) { at.saturating_sub(1) } else { at };
        let deadline_ms =
            view.wall_ms[coordinator] + DEADLINES_AHEAD_MS + random.between(1, 999_999);
        let call = match random.between(0, 99) {
            0..=19 => Call::Read,
            20..=35 => put(0),
            36..=39 => put(deadline_ms),
            40..=47 => Call::Delete { covers: None },
            _ => Call::Edit(edit(deadline_ms, random)),
        };
        Intention::new(Key::strict(Use::Text, key(at)), coordinator, call)
    }

    /// Remembers a read, so that the rival can write the key if it stays unchanged.
    pub(super) fn learns(&mut self, operation: &Operation) {
        let Answer::Read { seen, version, .. } = &operation.answer else { return };
        let seen = seen.first();
        let watched = Watched {
            key: 0,
            context: (*version != Hlc::ZERO).then_some(Context::Lww(*version)),
            live: seen.map(|seen| seen.dot),
            since_ms: operation.clocks.own.0,
        };
        let read = seen.map(|seen| (seen.bytes.clone(), seen.expires_ms));
        self.known =
            Some((operation.key.clone(), Call::Exec { value: PLACEHOLDER, watched, read }));
    }
}

/// Draws a command that depends on the current value.
fn edit(deadline_ms: u64, random: &mut Random) -> Edit {
    let until = Expiry::At(deadline_ms);
    let expire = Edit::Expire;
    let set = |expiry, condition| Edit::Set { value: Bytes::new(), expiry, condition };
    // Avoid 0 and 1, because marks begin with those digits.
    let digit = |random: &mut Random| Bytes::from(random.between(2, 9).to_string());
    let plain = Some(Expiry::Default);
    match random.between(0, 51) {
        0..=9 => expire(until),
        10..=17 => Edit::GetAndExpire(until),
        18..=20 => expire(Expiry::Never),
        // A deadline in the past deletes the key.
        21 => expire(Expiry::At(1)),
        22..=28 => Edit::Add(i64::try_from(random.between(1, 9)).unwrap_or(1)),
        29..=33 => Edit::Append(digit(random)),
        34..=36 => {
            // The first digit after the mark stays small, so that an addition cannot carry into the
            // mark.
            let offset = u32::try_from(MARK_DIGITS + random.index(5).max(1)).unwrap_or(0);
            Edit::SetRange { offset, patch: digit(random) }
        }
        37..=40 => set(plain, Condition::Always),
        41..=43 => set(None, Condition::Always),
        44..=46 => set(plain, Condition::IfMissing),
        47..=48 => set(plain, Condition::IfPresent),
        _ => Edit::Take,
    }
}
