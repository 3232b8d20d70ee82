//! Searches for an order of a history's operations that the model accepts.
//!
//! The order must respect real time: an operation that ended before another one started comes
//! first. The search is depth-first. It visits each combination of the clients' positions and the
//! model's state once, which keeps it fast for a few clients.
//!
//! The checker allows two things that the model does not:
//! - The count of `DEL` may miss the value of a plain `SET` that overlaps the `DEL`. If the key was
//!   missing before that `SET`, a watch of the key may then stay intact.
//! - `EXEC` may abort if a write to a watched key overlaps the `WATCH`. `WATCH` is a plain read, so
//!   it may see one key of a step before it sees the others.

use std::collections::HashSet;

use super::history::{Action, Form, History, Operation};
use super::model::{Call, KEYS, Key, Model};
use crate::resp::Reply;

const ORDERED_OPERATIONS_SHOWN: usize = 15;

/// Returns a description of the furthest point that any order reaches, if none is complete.
pub(super) fn check(history: &History) -> Result<(), String> {
    let mut search = Search { history, visited: HashSet::new(), order: Vec::new(), best: None };
    if search.extend(&mut vec![0; history.len()], &Model::default()) {
        return Ok(());
    }
    let (order, model) = search.best.expect("the search visits the empty order");
    Err(describe(history, &order, &model))
}

struct Search<'a> {
    history: &'a History,
    visited: HashSet<(Vec<usize>, Model)>,
    /// The client of each operation in the current order.
    order: Vec<usize>,
    /// The longest valid order so far, and the state after it.
    best: Option<(Vec<usize>, Model)>,
}

impl Search<'_> {
    /// Returns whether the operations from `positions` on have a valid order.
    fn extend(&mut self, positions: &mut [usize], model: &Model) -> bool {
        let history = self.history;
        let next: Vec<_> =
            history.iter().zip(&*positions).map(|(all, &index)| all.get(index)).collect();
        let Some(first_end) = next.iter().flatten().map(|operation| operation.end).min() else {
            return true;
        };
        if !self.visited.insert((positions.to_vec(), model.clone())) {
            return false;
        }
        if self.best.as_ref().is_none_or(|(best, _)| best.len() < self.order.len()) {
            self.best = Some((self.order.clone(), model.clone()));
        }
        for (client, operation) in next.into_iter().enumerate() {
            let Some(operation) = operation.filter(|it| it.start < first_end) else { continue };
            let mut model = model.clone();
            if self.apply(&mut model, client, operation) {
                positions[client] += 1;
                self.order.push(client);
                if self.extend(positions, &model) {
                    return true;
                }
                self.order.pop();
                positions[client] -= 1;
            }
        }
        false
    }

    /// Applies an operation to the model and returns whether the recorded replies are possible.
    fn apply(&self, model: &mut Model, client: usize, operation: &Operation) -> bool {
        match &operation.action {
            Action::Watch(keys) => {
                model.watch(client, keys);
                true
            }
            Action::Aborted(keys) => {
                !model.unwatch(client, keys) || self.watch_met_write(client, operation, keys)
            }
            Action::Run { watched, calls, .. } => {
                (watched.is_empty() || model.commit(client, watched))
                    && calls.iter().all(|(call, reply)| {
                        let unseen = self.unseen_by_del(model, call, operation);
                        let may_miss =
                            matches!(call, Call::Del(keys) if keys.len() == 1 && *keys == unseen);
                        let expected = model.apply_unseen(call, &unseen);
                        reply.as_ref().is_none_or(|reply| {
                            *reply == expected || (may_miss && *reply == Reply::integer(0))
                        })
                    })
            }
        }
    }

    /// If this is a `DEL`, returns its keys whose values an overlapping plain `SET` wrote.
    fn unseen_by_del(&self, model: &Model, call: &Call, operation: &Operation) -> Vec<Key> {
        let Call::Del(keys) = call else { return Vec::new() };
        let is_unseen = |&deleted: &Key| {
            self.overlapping_calls(operation).any(|(form, other)| {
                matches!(*other, Call::Set(key, value) if form == Form::Command
                    && key == deleted
                    && model.value(key) == Some(value.to_string().into()))
            })
        };
        keys.iter().copied().filter(is_unseen).collect()
    }

    /// Whether a write to one of the keys overlaps the `WATCH` that belongs to this `EXEC`.
    fn watch_met_write(&self, client: usize, exec: &Operation, keys: &[Key]) -> bool {
        let mut earlier = self.history[client].iter().rev().filter(|it| it.end < exec.start);
        earlier.find(|it| matches!(it.action, Action::Watch(_))).is_some_and(|watch| {
            self.overlapping_calls(watch)
                .any(|(_, call)| call.written_keys().iter().any(|key| keys.contains(key)))
        })
    }

    fn overlapping_calls(&self, operation: &Operation) -> impl Iterator<Item = (Form, &Call)> {
        let overlapping = self.history.iter().flatten().filter(|other| other.overlaps(operation));
        let runs = overlapping.filter_map(|other| match &other.action {
            Action::Run { form, calls, .. } => Some((*form, calls)),
            Action::Watch(_) | Action::Aborted(_) => None,
        });
        runs.flat_map(|(form, calls)| calls.iter().map(move |(call, _)| (form, call)))
    }
}

fn describe(history: &History, order: &[usize], model: &Model) -> String {
    let mut lines = vec![format!(
        "The longest valid order has {} operations. It ends with these ([start, end] in ticks):",
        order.len()
    )];
    let mut positions = vec![0; history.len()];
    for (index, &client) in order.iter().enumerate() {
        if index + ORDERED_OPERATIONS_SHOWN >= order.len() {
            lines.push(format!("  client {client} {}", history[client][positions[client]]));
        }
        positions[client] += 1;
    }
    let values: Vec<_> = KEYS.map(|key| format!("k{key} = {}", model.describe(key))).collect();
    lines.push(format!("Then {}, and none of these can come next:", values.join(", ")));
    for (client, operations) in history.iter().enumerate() {
        let next = operations.get(positions[client]);
        lines.extend(next.map(|operation| format!("  client {client} {operation}")));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::super::history::of_key;
    use super::*;

    fn run(start: u64, end: u64, call: Call, reply: Reply) -> Operation {
        let calls = vec![(call, Some(reply))];
        Operation {
            start,
            end,
            action: Action::Run { form: Form::Command, watched: vec![], calls },
        }
    }

    fn set(start: u64, end: u64, value: u32) -> Operation {
        run(start, end, Call::Set(0, value), Reply::status("OK"))
    }

    fn value(number: Option<u32>) -> Reply {
        Reply::bulk(number.map(|number| number.to_string().into()))
    }

    fn get(start: u64, end: u64, found: Option<u32>) -> Operation {
        run(start, end, Call::Get(0), value(found))
    }

    /// A `WATCH` of key 0 at `watch`, and an `EXEC` at `exec` that sets the key or aborts.
    fn transaction(watch: u64, exec: u64, written: Option<u32>) -> Vec<Operation> {
        let action = written.map_or_else(
            || Action::Aborted(vec![0]),
            |value| Action::Run {
                form: Form::Transaction,
                watched: vec![0],
                calls: vec![(Call::Set(0, value), Some(Reply::status("OK")))],
            },
        );
        vec![
            Operation { start: watch, end: watch + 1, action: Action::Watch(vec![0]) },
            Operation { start: exec, end: exec + 10, action },
        ]
    }

    fn is_valid<const N: usize>(clients: [Vec<Operation>; N]) -> bool {
        check(&clients.into()).is_ok()
    }

    #[test]
    fn a_read_during_a_write_may_see_either_value() {
        assert!(is_valid([vec![set(0, 9, 1)], vec![get(1, 2, None), get(3, 4, Some(1))]]));
    }

    #[test]
    fn a_watch_may_miss_only_a_set_of_a_missing_key_that_an_overlapping_del_removes() {
        let del =
            |start, count| vec![run(start, start + 4, Call::Del(vec![0]), Reply::integer(count))];
        let (commits, aborts) = (transaction(4, 30, Some(2)), transaction(4, 30, None));
        assert!(is_valid([
            commits.clone(),
            vec![set(10, 13, 1)],
            del(11, 0),
            vec![get(20, 21, None)]
        ]));
        assert!(is_valid([aborts, vec![set(10, 13, 1)], del(11, 1)]));
        assert!(!is_valid([commits.clone(), vec![set(10, 13, 1)], del(15, 1)]));
        assert!(!is_valid([commits, vec![set(0, 1, 3), set(10, 13, 1)], del(11, 1)]));
    }

    #[test]
    fn the_second_write_of_a_pipeline_may_not_appear_first() {
        let pipeline = vec![run(0, 9, Call::Incr(1), Reply::integer(1)), set(0, 9, 7)];
        let reads = |found| vec![get(1, 2, Some(7)), run(3, 4, Call::Get(1), value(found))];
        assert!(is_valid([pipeline.clone(), reads(Some(1))]));
        assert!(!is_valid([pipeline, reads(None)]));
    }

    #[test]
    fn a_stale_read_fails() {
        assert!(!is_valid([vec![set(0, 1, 1)], vec![get(2, 3, None)]]));
    }

    #[test]
    fn a_read_that_goes_back_fails() {
        assert!(!is_valid([vec![set(0, 9, 1)], vec![get(1, 2, Some(1))], vec![get(3, 4, None)]]));
    }

    #[test]
    fn a_read_of_a_future_value_fails() {
        assert!(!is_valid([vec![set(2, 3, 1)], vec![get(0, 1, Some(1))]]));
    }

    #[test]
    fn a_lost_increment_fails() {
        let incr = |start, sum| vec![run(start, start + 5, Call::Incr(0), Reply::integer(sum))];
        assert!(is_valid([incr(0, 2), incr(1, 1)]));
        assert!(!is_valid([incr(0, 1), incr(1, 1)]));
    }

    #[test]
    fn half_an_mset_fails_for_the_slot_but_not_for_each_key() {
        let half = Reply::Aggregate(b'*', vec![value(Some(1)), value(None)]);
        let history = vec![
            vec![run(0, 9, Call::MSet(vec![0, 1], 1), Reply::status("OK"))],
            vec![run(1, 2, Call::MGet(vec![0, 1]), half)],
        ];
        assert!(check(&history).is_err());
        assert!(KEYS.into_iter().all(|key| check(&of_key(&history, key)).is_ok()));
    }

    #[test]
    fn a_lost_part_of_an_mset_fails_for_its_key() {
        let half = Reply::Aggregate(b'*', vec![value(Some(1)), value(None)]);
        let history = vec![vec![
            run(0, 1, Call::MSet(vec![0, 1], 1), Reply::status("OK")),
            run(2, 3, Call::MGet(vec![0, 1]), half),
        ]];
        assert!(check(&of_key(&history, 0)).is_ok());
        assert!(check(&of_key(&history, 1)).is_err());
    }

    #[test]
    fn two_successful_renames_of_one_key_fail() {
        let rename =
            |start, to| vec![run(start, start + 5, Call::Rename(0, to), Reply::status("OK"))];
        assert!(!is_valid([vec![set(0, 1, 7)], rename(2, 1), rename(3, 2)]));
    }

    #[test]
    fn exactly_one_of_two_competing_transactions_wins() {
        assert!(is_valid([transaction(0, 4, Some(1)), transaction(2, 5, None)]));
        assert!(!is_valid([transaction(0, 4, Some(1)), transaction(2, 5, Some(2))]));
        assert!(!is_valid([transaction(0, 4, None), transaction(2, 5, None)]));
    }

    #[test]
    fn deleting_a_missing_key_does_not_justify_an_abort() {
        let del = run(2, 3, Call::Del(vec![0]), Reply::integer(0));
        assert!(!is_valid([transaction(0, 4, None), vec![del]]));
    }

    #[test]
    fn del_may_miss_only_an_overlapping_plain_set() {
        let del = || vec![run(2, 9, Call::Del(vec![0]), Reply::integer(0)), get(10, 11, None)];
        assert!(is_valid([vec![set(3, 4, 1)], del()]));
        assert!(!is_valid([vec![set(0, 1, 1)], del()]));
        assert!(!is_valid([vec![run(3, 4, Call::Incr(0), Reply::integer(1))], del()]));
    }
}
