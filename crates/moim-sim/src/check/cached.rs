//! Checks the history of one key that an eviction may delete at any moment.
//!
//! Each write has a bit of its own, and every value shows the set of writes that made it. A miss shows the empty set.
//! `docs/cache.md` says: "An eviction acts like a `DEL` that can happen at any moment."

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Returns the value.
    Read,
    /// Replaces the value.
    Set,
    /// Replaces it with one that has a distant deadline.
    SetExpiring,
    /// Deletes it.
    Delete,
    /// Adds to the value, and returns the result.
    Revise,
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It has found or left the key with these writes.
    Saw(u64),
    /// It has failed without effect.
    Refused,
    /// The outcome is unknown.
    Unknown,
}

/// One request. Its position in the history is its bit.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// Its kind.
    pub call: Call,
    /// When it was sent, in microseconds.
    pub start_us: u64,
    /// When its reply arrived.
    pub end_us: u64,
    /// Its outcome.
    pub end: End,
    /// The timestamp of an acknowledged `SET` or `DEL`, and otherwise 0.
    pub version: u64,
}

/// The promises for a key. Each includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    /// Values are whole, and the last read shows no value that was replaced.
    Eventual,
    /// Every read returns the latest value or a miss.
    Strong,
    /// Only a deletion causes a miss.
    Kept,
}

/// Checks a history whose last request is a read after the repair of all copies.
pub fn check(history: &[Request], promise: Promise) -> Result<(), String> {
    let seen = |(at, it): (usize, &Request)| {
        if let End::Saw(writes) = it.end { Some((at, *it, writes)) } else { None }
    };
    let ended: Vec<_> = history.iter().enumerate().filter_map(seen).collect();
    for &(at, request, writes) in
        ended.iter().filter(|(_, it, _)| matches!(it.call, Call::Read | Call::Revise))
    {
        let fail = |what: String| Err(format!("request {at} {what}: {request:?}"));
        let earlier = || ended.iter().filter(|(_, it, _)| it.end_us < request.start_us);
        for write in (0..64).filter(|write| writes >> write & 1 == 1) {
            let Some(made) = history.get(write).filter(|it| {
                it.end != End::Refused && !matches!(it.call, Call::Read | Call::Delete)
            }) else {
                return fail(format!("shows {write}, which wrote nothing"));
            };
            if matches!(made.end, End::Saw(basis) if basis & !writes != 0) {
                return fail(format!("shows write {write} without the writes that it built on"));
            }
            let known_us = ended
                .iter()
                .filter(|(.., it)| it >> write & 1 == 1)
                .map(|(_, it, _)| it.end_us)
                .min();
            let is_binding = |it: &Request| {
                promise >= Promise::Strong
                    || (at + 1 == history.len() && (1..it.version).contains(&made.version))
            };
            let mut without = earlier()
                .filter(|(_, it, shown)| known_us < Some(it.start_us) && shown >> write & 1 == 0);
            if let Some((other, it, _)) = without.find(|(_, it, _)| is_binding(it)) {
                return fail(format!("shows write {write} again after request {other}, {it:?}"));
            }
        }
        let found = writes & !(1 << at);
        if let Some((other, ..)) = earlier()
            .find(|(.., it)| promise >= Promise::Strong && found & it != 0 && it & !found != 0)
        {
            return fail(format!("shows an older state than request {other}"));
        }
        let may_remove = |it: &Request, set: &Request| {
            it.call == Call::Delete
                && it.start_us <= request.end_us
                && (it.end == End::Unknown || it.end_us >= set.start_us)
        };
        let is_lost = |set: &Request| {
            matches!(set.call, Call::Set | Call::SetExpiring)
                && !history.iter().any(|it| may_remove(it, set))
        };
        if let Some((other, ..)) =
            earlier().find(|(_, set, _)| promise == Promise::Kept && found == 0 && is_lost(set))
        {
            return fail(format!("misses the value of request {other}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Call::{Delete, Read, Revise, Set};
    use super::*;

    /// Returns the weakest promise that a sequential history breaks.
    fn broken(calls: &[(Call, u64)]) -> Option<Promise> {
        let request = |(&(call, writes), at): (&(Call, u64), u64)| {
            let version = if matches!(call, Set | Delete) { at + 1 } else { 0 };
            Request { call, start_us: 2 * at, end_us: 2 * at + 1, end: End::Saw(writes), version }
        };
        let history: Vec<_> = calls.iter().zip(0..).map(request).collect();
        [Promise::Eventual, Promise::Strong, Promise::Kept]
            .into_iter()
            .find(|&it| check(&history, it).is_err())
    }

    #[test]
    fn each_wrong_history_breaks_its_promise() {
        assert_eq!(broken(&[(Set, 1), (Revise, 3), (Read, 3), (Delete, 0), (Read, 0)]), None);
        assert_eq!(broken(&[(Set, 1), (Read, 0)]), Some(Promise::Kept));
        assert_eq!(broken(&[(Set, 1), (Read, 0), (Read, 1)]), Some(Promise::Strong));
        assert_eq!(broken(&[(Set, 1), (Revise, 3), (Read, 1)]), Some(Promise::Strong));
        assert_eq!(broken(&[(Set, 1), (Delete, 0), (Read, 1)]), Some(Promise::Eventual));
        assert_eq!(broken(&[(Revise, 1), (Revise, 3), (Read, 2)]), Some(Promise::Eventual));
    }
}
