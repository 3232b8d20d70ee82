//! [`Queues`]: decides which of the clients that wait for a key tries next.
//!
//! A wake-up starts a *sweep* through the key's waiters, oldest first. The sweep gives one waiter a turn, then two, then
//! four, and so on, until one of them finds the key empty. So one new element costs three attempts at most, and a thousand
//! elements reach a thousand clients in ten steps.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_protocol::pubsub::WaitedKeyHash;

/// The most waiters of one key that try at the same time.
const WIDTH_MAX: usize = 256;

/// Identifies one wait of a client. Later waits have higher ids, and the first has the id 1.
pub(super) type WaiterId = u64;

/// A key that clients wait for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaitedKey {
    pub(super) hash: WaitedKeyHash,
    pub(super) namespace: NamespaceId,
    pub(crate) key: Bytes,
    /// The consumer group of `XREADGROUP`. Each group has its own queue, because its consumers compete for entries as
    /// blocking pops do. Their wait ends if the key is missing.
    pub(crate) group: Option<Bytes>,
    /// The `CLAIM` time of `XREADGROUP`. A consumer with another time may find entries where this one finds none.
    pub(crate) claim_idle_ms: Option<u64>,
}

impl WaitedKey {
    pub(crate) fn new(namespace: NamespaceId, key: &[u8]) -> Self {
        Self {
            hash: WaitedKeyHash::of(namespace, key),
            namespace,
            key: Bytes::copy_from_slice(key),
            group: None,
            claim_idle_ms: None,
        }
    }
}

/// The state in which a blocked client found its key. It decides whether the clients behind it try too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The key is empty, so they need not try.
    Empty,
    /// The key may hold something for them, such as a value of another type.
    MaybeMore,
}

#[derive(Debug)]
struct Queue {
    waiters: BTreeSet<WaiterId>,
    sweep: Option<Sweep>,
    /// The uptime at which the key was last asked about.
    checked: Duration,
}

#[derive(Debug, Default)]
struct Sweep {
    /// The youngest waiter that has been given a turn, or 0.
    last: WaiterId,
    /// The number of turns that were given together, and how many of them have not ended.
    width: usize,
    trying: usize,
    is_empty: bool,
    /// Whether another wake-up has arrived, so that a new sweep must follow.
    is_woken: bool,
}

/// The waiters of all keys.
#[derive(Debug, Default)]
pub(super) struct Queues {
    by_key: BTreeMap<WaitedKey, Queue>,
    /// The keys for which each waiter has a turn.
    turns: BTreeMap<WaiterId, BTreeSet<WaitedKey>>,
    /// The waiters that have been given a turn and have not been told yet.
    called: Vec<WaiterId>,
    /// The last key that [`Self::take_unchecked`] has looked at.
    cursor: Option<WaitedKey>,
}

impl Queues {
    /// The number of keys that have waiters.
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn join(&mut self, id: WaiterId, keys: &[WaitedKey], now: Duration) {
        for key in keys {
            let new = || Queue { waiters: BTreeSet::new(), sweep: None, checked: now };
            self.by_key.entry(key.clone()).or_insert_with(new).waiters.insert(id);
        }
    }

    /// Removes a waiter. Its turns pass to younger waiters.
    pub(super) fn leave(&mut self, id: WaiterId, keys: &[WaitedKey]) {
        for key in keys {
            let Some(queue) = self.by_key.get_mut(key) else { continue };
            queue.waiters.remove(&id);
            if queue.waiters.is_empty() {
                self.by_key.remove(key);
            }
            self.end_turn(id, key, Finding::MaybeMore);
        }
    }

    /// Handles a wake-up.
    pub(super) fn wake(&mut self, hash: WaitedKeyHash) {
        let first = WaitedKey {
            hash,
            namespace: NamespaceId(0),
            key: Bytes::new(),
            group: None,
            claim_idle_ms: None,
        };
        let keys = self.by_key.range(first..).map(|(key, _)| key);
        for key in keys.take_while(|key| key.hash == hash).cloned().collect::<Vec<_>>() {
            self.wake_queue(&key);
        }
    }

    /// Starts a sweep in one queue. Other groups that wait for the same stream are not woken.
    pub(super) fn wake_queue(&mut self, key: &WaitedKey) {
        self.advance(key, |sweep| sweep.is_woken = true);
    }

    /// The keys for which a waiter has a turn, if it has any.
    pub(super) fn turns_of(&self, id: WaiterId) -> Option<&BTreeSet<WaitedKey>> {
        self.turns.get(&id)
    }

    /// Ends a waiter's turn for a key, if it has one.
    pub(super) fn end_turn(&mut self, id: WaiterId, key: &WaitedKey, finding: Finding) {
        let Some(turns) = self.turns.get_mut(&id) else { return };
        let had_turn = turns.remove(key);
        if turns.is_empty() {
            self.turns.remove(&id);
        }
        if had_turn {
            self.advance(key, |sweep| {
                sweep.trying -= 1;
                sweep.is_empty |= finding == Finding::Empty;
            });
        }
    }

    /// Changes the sweep of a key, and gives the next waiters their turns if all earlier turns have ended.
    fn advance(&mut self, key: &WaitedKey, change: impl FnOnce(&mut Sweep)) {
        let Some(queue) = self.by_key.get_mut(key) else { return };
        let sweep = queue.sweep.get_or_insert_default();
        change(sweep);
        if sweep.trying > 0 {
            return;
        }
        if sweep.is_woken {
            // A sweep that has not met an empty key keeps its width, because there may still be many elements.
            *sweep =
                Sweep { width: if sweep.is_empty { 0 } else { sweep.width }, ..Sweep::default() };
        }
        sweep.width = if sweep.is_empty { 0 } else { (2 * sweep.width).clamp(1, WIDTH_MAX) };
        for &id in queue.waiters.range(sweep.last + 1..).take(sweep.width) {
            (sweep.last, sweep.trying) = (id, sweep.trying + 1);
            self.turns.entry(id).or_default().insert(key.clone());
            self.called.push(id);
        }
        if sweep.trying == 0 {
            queue.sweep = None;
        }
    }

    /// The waiters that have been given a turn since the last call, oldest first for each key.
    pub(super) fn take_called(&mut self) -> Vec<WaiterId> {
        std::mem::take(&mut self.called)
    }

    /// Looks at the next `count` keys in rotation, and returns those that have not been asked about for `interval`.
    pub(super) fn take_unchecked(
        &mut self,
        count: usize,
        now: Duration,
        interval: Duration,
    ) -> Vec<WaitedKey> {
        let from = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut unchecked = Vec::new();
        for (number, (key, queue)) in
            (1..=count).zip(self.by_key.range_mut((from, Bound::Unbounded)))
        {
            if queue.sweep.is_none() && now.saturating_sub(queue.checked) >= interval {
                queue.checked = now;
                unchecked.push(key.clone());
            }
            if number == count {
                self.cursor = Some(key.clone());
            }
        }
        unchecked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting(count: WaiterId) -> (Queues, [WaitedKey; 1]) {
        let (mut queues, keys) = (Queues::default(), [WaitedKey::new(NamespaceId(0), b"jobs")]);
        (1..=count).for_each(|id| queues.join(id, &keys, Duration::ZERO));
        queues.wake(keys[0].hash);
        (queues, keys)
    }

    #[test]
    fn a_sweep_widens_from_the_oldest_waiter_until_the_key_is_empty() {
        let (mut queues, keys) = waiting(9);
        assert_eq!(queues.take_called(), [1]);
        queues.leave(1, &keys);
        assert_eq!(queues.take_called(), [2, 3]);
        queues.leave(2, &keys);
        assert!(queues.take_called().is_empty(), "waiter 3 is still trying");
        queues.end_turn(3, &keys[0], Finding::MaybeMore);
        assert_eq!(queues.take_called(), [4, 5, 6, 7]);
        (4..=7).for_each(|id| queues.end_turn(id, &keys[0], Finding::Empty));
        assert!(queues.take_called().is_empty());
        queues.wake(keys[0].hash);
        assert_eq!(queues.take_called(), [3]);
    }

    #[test]
    fn a_wake_up_that_overtakes_an_empty_reply_is_not_lost() {
        let (mut queues, keys) = waiting(2);
        queues.wake(keys[0].hash);
        assert_eq!(queues.take_called(), [1]);
        queues.end_turn(1, &keys[0], Finding::Empty);
        assert_eq!(queues.take_called(), [1]);
        queues.leave(2, &keys);
        queues.leave(1, &keys);
        assert!(queues.by_key.is_empty() && queues.turns.is_empty());
    }

    #[test]
    fn a_probe_wakes_one_group_and_a_wake_up_wakes_all_groups() {
        let mut queues = Queues::default();
        let stream = WaitedKey::new(NamespaceId(0), b"events");
        let groups = ["a", "b", "c"]
            .map(|name| [WaitedKey { group: Some(Bytes::from(name)), ..stream.clone() }]);
        for (id, keys) in (1..).zip(&groups) {
            queues.join(id, keys, Duration::ZERO);
        }
        queues.wake_queue(&groups[1][0]);
        assert_eq!(queues.take_called(), [2]);
        queues.end_turn(2, &groups[1][0], Finding::Empty);
        queues.wake(stream.hash);
        assert_eq!(queues.take_called(), [1, 2, 3]);
    }

    #[test]
    fn every_key_is_checked_in_rotation() {
        let (mut queues, start, second) =
            (Queues::default(), Duration::ZERO, Duration::from_secs(1));
        let keys: Vec<_> = (0..5_u8).map(|key| WaitedKey::new(NamespaceId(0), &[key])).collect();
        queues.join(1, &keys, start);
        let mut count =
            |now| (0..6).map(|_| queues.take_unchecked(2, now, second).len()).sum::<usize>();
        assert_eq!([count(start), count(start + second), count(start + second)], [0, 5, 0]);
    }
}
