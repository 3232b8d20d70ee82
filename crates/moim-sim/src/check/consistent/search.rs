//! Searches for an order of a round's requests that agrees with real time and explains every reply (Wing and Gong, 1993).
//!
//! A request without a reply may take effect at any later time, so these requests make the search expensive. Four
//! reductions keep it small. None of them can make a wrong history pass.
//!
//! - All values that no reply shows are treated as one value. Equal requests without a reply are then used in order.
//! - An increment or a push that no reply shows is left out.
//! - Increments and pushes are tried only in the order that replies show (`precedence`).
//! - A state is not searched again with more of these requests used up.

use std::collections::{BTreeMap, BTreeSet};

use super::model::{Model, Step};
use super::precedence::predecessors;
use super::{Call, End, ROUND_REQUESTS_MAX, Reply, Request};

/// Stands for every value that no reply shows.
const UNSEEN: u64 = u64::MAX;

/// A search that has visited this many states fails the run, so that it does not exhaust the memory.
const STATES_MAX: usize = 2_000_000;

/// Whether the requests of a round are linearizable. A lease lasts at least `lease_us` from the start of its request.
pub fn is_linearizable(requests: &[Request], lease_us: u64) -> bool {
    assert!(requests.len() <= ROUND_REQUESTS_MAX, "a round has too many requests");
    let shown = Shown::of(requests);
    let (mut replied, mut unknown) = (Vec::new(), Vec::new());
    for (position, request) in requests.iter().enumerate() {
        let (call, reply) = (request.call, request.reply());
        let step = Step { call, position, lease_end_us: request.start_us + lease_us, reply };
        match request.end {
            End::Replied(end_us, _) => replied.push((request, step, end_us)),
            End::Unknown => {
                unknown.extend(shown.reduce(call).map(|call| (request, Step { call, ..step })));
            }
            End::Refused => {}
        }
    }
    replied.sort_by_key(|&(.., end_us)| end_us);
    let predecessors = predecessors(requests);
    Search { replied: &replied, unknown: &unknown, predecessors, visited: BTreeMap::new() }
        .succeeds(0, 0, &Model::default())
}

/// The values and the increments that replies show.
#[derive(Default)]
struct Shown {
    values: BTreeSet<u64>,
    increments: u64,
}

impl Shown {
    fn of(requests: &[Request]) -> Self {
        let mut shown = Self::default();
        for request in requests {
            if let Call::Unlock(value) | Call::Replace { expected: value, .. } = request.call {
                shown.values.insert(value);
            }
            match request.reply() {
                Some(Reply::Value(value)) => shown.values.extend(value),
                Some(Reply::Sum(sum)) => shown.increments |= sum,
                Some(Reply::All(all)) => {
                    shown.values.extend(all.strings.iter().flatten().chain(&all.queue));
                    shown.increments |= all.counter;
                }
                Some(Reply::Done(_) | Reply::NotDone) | None => {}
            }
        }
        shown
    }

    /// The form in which a request without a reply is searched, unless it can be left out.
    fn reduce(&self, call: Call) -> Option<Call> {
        let seen = |value: u64| if self.values.contains(&value) { value } else { UNSEEN };
        Some(match call {
            Call::Read(_) | Call::ReadAll | Call::Watch(_) => return None,
            Call::Increment(bit) if self.increments >> bit & 1 == 0 => return None,
            Call::Push(item) if seen(item) == UNSEEN => return None,
            Call::Put(key, value) | Call::Exchange(key, value) => Call::Put(key, seen(value)),
            Call::PutIfMissing(key, value) => Call::PutIfMissing(key, seen(value)),
            Call::PutBoth(value) => Call::PutBoth(seen(value)),
            Call::Lock(holder) => Call::Lock(seen(holder)),
            Call::Replace { key, expected, value } => {
                Call::Replace { key, expected, value: seen(value) }
            }
            Call::Exec { watch, key, value } => Call::Exec { watch, key, value: seen(value) },
            Call::Delete(_) | Call::Increment(_) | Call::Unlock(_) | Call::Push(_) | Call::Pop => {
                call
            }
        })
    }
}

struct Search<'a> {
    /// The requests with a reply, ordered by the time of the reply.
    replied: &'a [(&'a Request, Step<'a>, u64)],
    /// The requests without one, ordered by their start.
    unknown: &'a [(&'a Request, Step<'a>)],
    /// For each position, the positions that must be ordered before it.
    predecessors: Vec<u128>,
    /// For each state, the sets of requests without a reply with which it has been searched.
    visited: BTreeMap<(u128, Model), Vec<u128>>,
}

impl Search<'_> {
    /// `horizon_us` is the first reply to a request that has not been ordered.
    fn may_be_next(
        &self,
        request: &Request,
        step: &Step<'_>,
        ordered: u128,
        horizon_us: u64,
    ) -> bool {
        let has_started = request.fresh_as.is_some() || request.start_us < horizon_us;
        has_started && self.predecessors[step.position] & !ordered == 0
    }

    /// `done` has the positions of the ordered requests with a reply, and `used` those of the ones without.
    fn succeeds(&mut self, done: u128, used: u128, model: &Model) -> bool {
        let has = |set: u128, position: usize| set >> position & 1 == 1;
        let open = self.replied.iter().filter(|(_, step, _)| !has(done, step.position));
        let Some(&(.., horizon_us)) = open.clone().next() else { return true };
        let earlier = self.visited.entry((done, model.clone())).or_default();
        if earlier.iter().any(|earlier| earlier & !used == 0) {
            return false;
        }
        earlier.push(used);
        assert!(self.visited.len() < STATES_MAX, "the search for an order is too large");
        let mut next: Vec<_> = open
            .filter(|(request, step, _)| self.may_be_next(request, step, done | used, horizon_us))
            .filter_map(|&(_, step, _)| Some((done | 1 << step.position, model.after(step)?)))
            .collect();
        // A request that changes nothing can always be ordered first.
        if let Some((done, _)) = next.iter().find(|(_, after)| after == model) {
            return self.succeeds(*done, used, model);
        }
        next.extend(model.expired(horizon_us).map(|after| (done, after)));
        if next.iter().any(|(done, after)| self.succeeds(*done, used, after)) {
            return true;
        }
        let mut tried = Vec::new();
        self.unknown.iter().any(|&(request, step)| {
            let may_be_next = self.may_be_next(request, &step, done | used, horizon_us);
            if has(used, step.position) || !may_be_next || tried.contains(&step.call) {
                return false;
            }
            tried.push(step.call);
            let after = model.after(step).filter(|after| after != model);
            after.is_some_and(|after| self.succeeds(done, used | 1 << step.position, &after))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::Values;
    use super::*;

    const DONE: Reply = Reply::Done(None);
    const NIL: Reply = Reply::Value(None);

    fn value(value: u64) -> Reply {
        Reply::Value(Some(value))
    }

    /// A request that starts at `start_us` and has its reply five microseconds later.
    fn at(start_us: u64, call: Call, reply: Reply) -> Request {
        Request { call, start_us, fresh_as: None, end: End::Replied(start_us + 5, reply) }
    }

    fn ended(start_us: u64, call: Call, end: End) -> Request {
        Request { call, start_us, fresh_as: None, end }
    }

    fn passes(requests: &[Request]) -> bool {
        is_linearizable(requests, 100)
    }

    #[test]
    fn a_read_may_miss_only_a_concurrent_write() {
        let read_at = |us| passes(&[at(0, Call::Put(0, 1), DONE), at(us, Call::Read(0), NIL)]);
        assert!(read_at(3));
        assert!(!read_at(10));
    }

    #[test]
    fn a_write_of_two_keys_is_seen_whole() {
        let sees = |strings| {
            let all = Reply::All(Values { strings, ..Values::default() });
            passes(&[at(0, Call::PutBoth(1), DONE), at(1, Call::ReadAll, all)])
        };
        assert!(sees([None; 3]) && sees([Some(1), Some(1), None]));
        assert!(!sees([Some(1), None, None]));
    }

    #[test]
    fn two_exchanges_cannot_both_miss_each_other() {
        let first = at(0, Call::Exchange(0, 1), NIL);
        assert!(passes(&[first.clone(), at(1, Call::Exchange(1, 2), value(1))]));
        assert!(!passes(&[first, at(1, Call::Exchange(1, 2), NIL)]));
    }

    #[test]
    fn a_request_without_a_reply_takes_effect_at_most_once() {
        let history = |end, last| {
            let increment = ended(0, Call::Increment(0), end);
            passes(&[increment, at(10, Call::Increment(2), Reply::Sum(last))])
        };
        assert!(history(End::Unknown, 4) && history(End::Unknown, 5) && history(End::Refused, 4));
        assert!(!history(End::Unknown, 6));
        assert!(!history(End::Refused, 5));
    }

    #[test]
    fn a_lock_has_one_holder_for_its_lease_and_growing_numbers() {
        let second = |us, fencing_number| {
            let lock = |us, holder, fencing_number| {
                at(us, Call::Lock(holder), Reply::Done(Some(fencing_number)))
            };
            passes(&[lock(0, 1, 7), lock(us, 2, fencing_number)])
        };
        assert!(second(100, 8));
        assert!(!second(50, 8));
        assert!(!second(100, 7));
    }

    #[test]
    fn an_expired_lock_does_not_come_back() {
        let read = |us, reply| at(us, Call::Read(super::super::LOCK), reply);
        let lock = at(0, Call::Lock(1), DONE);
        assert!(passes(&[lock.clone(), read(200, value(1)), read(300, NIL)]));
        assert!(!passes(&[lock, read(200, NIL), read(300, value(1))]));
    }

    #[test]
    fn a_transaction_aborts_if_its_key_came_and_went() {
        let history = |reply| {
            passes(&[
                at(0, Call::Watch(0), NIL),
                at(10, Call::Put(0, 1), DONE),
                at(20, Call::Delete(0), DONE),
                at(30, Call::Exec { watch: 0, key: 0, value: 2 }, reply),
            ])
        };
        assert!(history(Reply::NotDone));
        assert!(!history(DONE));
    }

    #[test]
    fn a_read_with_a_token_may_be_stale_but_not_older_than_its_token() {
        let history = |token, reply| {
            let read = Request { fresh_as: Some(token), ..at(20, Call::Read(0), reply) };
            passes(&[at(0, Call::Put(0, 1), DONE), at(10, Call::Put(0, 2), DONE), read])
        };
        assert!(history(0, value(1)) && history(0, value(2)));
        assert!(!history(1, value(1)));
    }
}
