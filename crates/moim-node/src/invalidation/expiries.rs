//! The deadlines of the values that this replica has returned or stored while it had subscribers.
//!
//! An expiry changes nothing in the store, so it needs a notice of its own. A full table drops its latest deadlines. When
//! the first of those is due, clients must drop their whole caches.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_protocol::options::Options;

/// The table may take the size of the object cache divided by this.
const CACHE_DIVISOR: u64 = 16;

/// The memory of an entry apart from its key, in bytes.
const ENTRY_BYTES: u64 = 160;

/// The shortest time until an expired key is announced again, in milliseconds.
const REPEAT_MS_MIN: u64 = 100;

/// All times are Unix milliseconds.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    by_key: BTreeMap<Bytes, u64>,
    by_time: BTreeSet<(u64, Bytes)>,
    bytes: u64,
    first_dropped_ms: Option<u64>,
}

impl Expiries {
    pub(super) fn add(&mut self, key: &[u8], deadline_ms: u64, now_ms: u64, options: &Options) {
        let due_ms = match now_ms.checked_sub(deadline_ms) {
            None => deadline_ms,
            // The reader's node judges expiry by its own clock, so it may still return the value.
            Some(late_ms) if late_ms <= options.max_clock_skew_ms => {
                now_ms + late_ms.max(REPEAT_MS_MIN)
            }
            Some(_) => return,
        };
        let is_earlier = |known_ms: &u64| *known_ms <= due_ms;
        if self.first_dropped_ms.as_ref().is_some_and(is_earlier)
            || self.by_key.get(key).is_some_and(is_earlier)
        {
            return;
        }
        self.remove(key);
        let key = Bytes::copy_from_slice(key);
        self.bytes += ENTRY_BYTES + key.len() as u64;
        self.by_key.insert(key.clone(), due_ms);
        self.by_time.insert((due_ms, key));
        while self.bytes > options.cache_bytes / CACHE_DIVISOR
            && let Some((last_ms, last)) = self.by_time.last().cloned()
        {
            self.remove(&last);
            self.first_dropped_ms = Some(last_ms);
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        if let Some((key, due_ms)) = self.by_key.remove_entry(key) {
            self.bytes -= ENTRY_BYTES + key.len() as u64;
            self.by_time.remove(&(due_ms, key));
        }
    }

    pub(super) fn pop_due(&mut self, now_ms: u64) -> Option<Bytes> {
        let key = self.by_time.first().filter(|(due_ms, _)| *due_ms <= now_ms)?.1.clone();
        self.remove(&key);
        Some(key)
    }

    /// Whether a deadline is due that did not fit into the table.
    pub(super) fn has_missed(&self, now_ms: u64) -> bool {
        self.first_dropped_ms.is_some_and(|due_ms| due_ms <= now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_reports_a_miss_when_its_first_dropped_deadline_is_due() {
        let options =
            Options { cache_bytes: 2 * (ENTRY_BYTES + 1) * CACHE_DIVISOR, ..Options::DEFAULT };
        let mut expiries = Expiries::default();
        for (key, deadline_ms) in [(b"d", 40), (b"a", 10), (b"c", 30), (b"b", 20), (b"e", 50)] {
            expiries.add(key, deadline_ms, 0, &options);
        }
        assert_eq!(std::iter::from_fn(|| expiries.pop_due(99)).collect::<Vec<_>>(), ["a", "b"]);
        assert!(!expiries.has_missed(29) && expiries.has_missed(30));
    }

    #[test]
    fn an_expired_value_is_announced_again_while_a_slower_clock_could_return_it() {
        let (mut expiries, options) = (Expiries::default(), Options::DEFAULT);
        expiries.add(b"k", 1_000, 1_400, &options);
        assert_eq!((expiries.pop_due(1_799), expiries.pop_due(1_800)), (None, Some("k".into())));
        expiries.add(b"k", 1_000, 1_001 + options.max_clock_skew_ms, &options);
        assert_eq!(expiries.pop_due(u64::MAX), None);
    }
}
