//! The latest entries of a group, in memory. They serve owners that are behind, repeated requests, and watchers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_protocol::consensus::{Entry, RequestKey};
use moim_state::node_state::NodeState;

use super::Consensus;

/// An entry of this size can be slow enough for its requests to be repeated, and can be dropped before they arrive.
const LARGE_ENTRY_BYTES: u64 = 1 << 20;

/// The most outcomes that outlast such an entry, and the most bytes of each.
const KEPT_OUTCOMES_MAX: usize = 16;
const KEPT_OUTCOME_BYTES_MAX: usize = 256;

/// Consecutive entries, of which the last is the one that was applied last.
#[derive(Debug, Default)]
pub(super) struct Log {
    entries: VecDeque<Arc<Entry>>,
    /// For each origin, at least the highest number of its requests in the log. A new request needs no search.
    highest: BTreeMap<(NodeId, u64), u64>,
    /// The outcomes of the last large entry that was dropped.
    kept_outcomes: Vec<(RequestKey, Bytes)>,
}

impl Log {
    /// Appends an entry, and adds its memory to `bytes`.
    pub(super) fn push(&mut self, entry: Arc<Entry>, bytes: &mut u64) {
        for (id, _) in &entry.replies {
            let highest = self.highest.entry(id.origin).or_default();
            *highest = id.number.max(*highest);
        }
        *bytes += entry.memory_bytes();
        self.entries.push_back(entry);
    }

    /// Drops the entries up to `index`, except for the last one.
    fn trim(&mut self, index: u64, bytes: &mut u64) {
        while self.entries.len() > 1
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.state.index <= index)
        {
            let entry_bytes = entry.memory_bytes();
            *bytes -= entry_bytes;
            if entry_bytes >= LARGE_ENTRY_BYTES {
                let short = entry.replies.iter().filter(|it| it.1.len() <= KEPT_OUTCOME_BYTES_MAX);
                // A slice would keep the whole entry in memory.
                let copies = short.map(|(id, outcome)| (*id, Bytes::copy_from_slice(outcome)));
                self.kept_outcomes = copies.take(KEPT_OUTCOMES_MAX).collect();
            }
        }
        if let (1, Some(last)) = (self.entries.len(), self.entries.back()) {
            self.highest
                .retain(|origin, _| last.replies.iter().any(|(id, _)| id.origin == *origin));
            self.entries.shrink_to(2);
        }
    }

    pub(super) fn clear(&mut self, bytes: &mut u64) {
        *bytes -= self.entries.iter().map(|entry| entry.memory_bytes()).sum::<u64>();
        *self = Self::default();
    }

    pub(super) fn entries(&self) -> impl DoubleEndedIterator<Item = &Arc<Entry>> {
        self.entries.iter()
    }

    /// The size of the only entry, if there is exactly one.
    pub(super) fn lone_entry_bytes(&self) -> Option<u64> {
        self.entries.front().filter(|_| self.entries.len() == 1).map(|entry| entry.memory_bytes())
    }

    /// The log has every write with a later stamp than this.
    pub(super) fn start(&self) -> Hlc {
        self.entries.front().map_or(Hlc::ZERO, |first| first.before)
    }

    /// The entries that may have a write with a later stamp than `time`.
    pub(super) fn later_than(&self, time: Hlc) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.range(self.entries.partition_point(|entry| entry.state.time <= time)..)
    }

    /// The entries after an index. There are none if the first of them has been dropped.
    pub(super) fn after(&self, index: u64) -> impl Iterator<Item = &Arc<Entry>> {
        let skipped = self.entries.front().and_then(|it| (index + 1).checked_sub(it.state.index));
        let skipped = skipped.and_then(|skipped| usize::try_from(skipped).ok());
        self.entries.range(skipped.unwrap_or(usize::MAX).min(self.entries.len())..)
    }

    /// The encoded outcome of a request with this stamp, if it has run.
    pub(super) fn outcome_of(&self, id: RequestKey, stamp: Hlc) -> Option<&Bytes> {
        if let Some((_, outcome)) = self.kept_outcomes.iter().find(|it| it.0 == id) {
            return Some(outcome);
        }
        self.highest.get(&id.origin).filter(|&&highest| highest >= id.number)?;
        let entries = self.later_than(Hlc::from_u64(stamp.as_u64().saturating_sub(1)));
        let mut replies = entries.flat_map(|entry| &entry.replies);
        replies.find(|(logged, _)| *logged == id).map(|(_, outcome)| outcome)
    }
}

impl Consensus {
    /// Drops the oldest entries of all groups while they are too old or take too much memory.
    pub(super) fn trim_logs(&mut self, state: &mut NodeState) {
        let (bytes_max, keep_ms) =
            (state.options.log_bytes(), u64::from(state.options.log_keep_ms));
        while let Some(&(applied_ms, place, index)) = self.shared.logged.front()
            && (state.store.log_bytes > bytes_max || applied_ms + keep_ms <= state.now.mono_ms)
        {
            self.shared.logged.pop_front();
            if let Some(group) = self.groups.get_mut(&place) {
                group.archive_entries(index, state);
                group.log.trim(index, &mut state.store.log_bytes);
                group.is_last_entry_old = index == group.hard.applied.index;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_protocol::consensus::{Contents, RowWrite, State};

    use super::*;

    #[test]
    fn the_outcome_of_a_large_entry_outlasts_it() {
        let id = |number| RequestKey { origin: (NodeId(number), 1), number };
        let (mut log, mut bytes) = (Log::default(), 0);
        for (index, row_bytes) in [(1, 1), (2, 2 << 20), (3, 1), (4, 1)] {
            let contents = Contents {
                state: State { index, time: Hlc::from_millis(index), ..State::default() },
                before: Hlc::from_millis(index - 1),
                rows: vec![RowWrite::Put(vec![0; 32].into(), vec![0; row_bytes].into())],
                replies: vec![(id(index), "OK".into())],
                ..Contents::default()
            };
            log.push(Arc::new(Entry::decode(contents.encode()).unwrap()), &mut bytes);
            log.trim(index, &mut bytes);
        }
        let is_known = |number| log.outcome_of(id(number), Hlc::ZERO).is_some_and(|it| it == "OK");
        assert_eq!([1, 2, 3, 4].map(is_known), [false, true, false, true]);
        assert!(bytes < 1 << 20, "{bytes}");
    }
}
