//! The replies of the entries that this node has stored in the last few seconds. A leader asks for them when a request is
//! retried (`recall`). They belong to no group, so they survive a regrouping.
//!
//! The replies share a sixteenth of the cache's size, and at least 4 MiB. For one request timeout
//! they may take another quarter (16 to 80 MiB), or the size of one larger entry. A retry gets a
//! timeout if its reply was dropped earlier.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use moim_protocol::consensus::RequestKey;
use moim_protocol::message::fence::{Entry, Recollection};
use moim_protocol::wire::FRAME_BYTES_MAX;
use moim_state::node_state::NodeState;

/// Replies are remembered for this many request timeouts.
const MEMORY_TIMEOUTS: u64 = 4;

/// The replies may take this part of the cache's size, but at least [`MEMORY_BYTES_MIN`].
const MEMORY_PART: u64 = 16;
const MEMORY_BYTES_MIN: u64 = 4 << 20;

/// The replies of the last request timeout may take this part of the cache's size in addition. That is at least
/// [`BURST_BYTES_MIN`], and at most one frame.
const BURST_PART: u64 = 4;
const BURST_BYTES_MIN: u64 = 16 << 20;

/// The memory that a remembered entry takes besides its replies.
const ENTRY_BYTES: u64 = 96;

/// The remembered replies.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// When each entry was stored, and its replies, oldest first.
    entries: VecDeque<(u64, Bytes)>,
    bytes: u64,
    /// The outcomes in the entries at the positions `indexed`. The index grows only when a leader asks.
    index: BTreeMap<RequestKey, Bytes>,
    indexed: Range<usize>,
    /// The node has forgotten no entry that it stored after this time.
    forgotten_mono_ms: u64,
    /// The number of entries that the node has forgotten.
    forgotten: u64,
    /// The position of the last entry whose replies exceed [`BURST_BYTES_MIN`].
    last_large: Option<u64>,
}

impl Memory {
    /// Remembers an entry's replies, if it has any. Returns their position.
    pub(super) fn remember(&mut self, entry: &Entry, state: &NodeState) -> Option<u64> {
        if entry.replies.is_empty() {
            return None;
        }
        self.bytes += entry.replies.len() as u64 + ENTRY_BYTES;
        self.entries.push_back((state.now.mono_ms, entry.replies.clone()));
        let position = self.forgotten + self.entries.len() as u64 - 1;
        if entry.replies.len() as u64 > BURST_BYTES_MIN {
            self.last_large = Some(position);
        }
        Some(position)
    }

    /// When the entry at a position was stored, and its replies.
    pub(super) fn entry_at(&self, position: u64) -> Option<&(u64, Bytes)> {
        let at = usize::try_from(position.checked_sub(self.forgotten)?).ok()?;
        self.entries.get(at)
    }

    /// Looks for a request in the entries of the last `age_ms`, or in all.
    pub(super) fn recall(
        &mut self,
        id: RequestKey,
        age_ms: Option<u64>,
        state: &NodeState,
    ) -> Recollection {
        let now_ms = state.now.mono_ms;
        let span_ms =
            state.uptime_ms().min(now_ms - self.forgotten_mono_ms).min(age_ms.unwrap_or(u64::MAX));
        let first = self.entries.partition_point(|(stored_ms, _)| stored_ms + span_ms < now_ms);
        if self.indexed.is_empty() {
            self.indexed = first..first;
        }
        let (start, end) = (first.min(self.indexed.start), self.entries.len());
        let new = self
            .entries
            .range(start..self.indexed.start)
            .chain(self.entries.range(self.indexed.end..));
        self.index.extend(new.flat_map(|(_, replies)| Entry::decode_replies(replies.clone())));
        self.indexed = start..end;
        self.index.get(&id).cloned().map_or(Recollection::NotWithin(span_ms), Recollection::Ran)
    }

    /// Drops the oldest replies while they are too old or take too much memory.
    pub(super) fn forget_old_replies(&mut self, state: &NodeState) {
        while self.entries.front().is_some_and(|it| it.0 + self.keep_ms(state) <= state.now.mono_ms)
        {
            self.forget_oldest();
        }
    }

    /// Returns how long replies are kept at their current total size.
    fn keep_ms(&self, state: &NodeState) -> u64 {
        let timeout_ms = u64::from(state.options.request_timeout_ms);
        let cache_bytes = state.options.cache_bytes;
        let bytes_max = MEMORY_BYTES_MIN.max(cache_bytes / MEMORY_PART);
        if self.bytes <= bytes_max {
            return MEMORY_TIMEOUTS * timeout_ms;
        }
        let burst_bytes = (cache_bytes / BURST_PART).clamp(BURST_BYTES_MIN, FRAME_BYTES_MAX as u64);
        // One large reply must not push out those of the requests that are still under way.
        let large = self.last_large.and_then(|position| self.entry_at(position));
        let large_bytes = large.map_or(0, |(_, replies)| replies.len() as u64);
        if self.bytes <= bytes_max + burst_bytes.max(large_bytes) { timeout_ms } else { 0 }
    }

    /// Drops all replies, because the node has lost the votes that they belong to.
    pub(super) fn forget_all(&mut self) {
        while !self.entries.is_empty() {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let Some((stored_mono_ms, replies)) = self.entries.pop_front() else { return };
        self.forgotten_mono_ms = stored_mono_ms;
        self.forgotten += 1;
        self.bytes -= replies.len() as u64 + ENTRY_BYTES;
        if self.indexed.contains(&0) {
            for (id, _) in Entry::decode_replies(replies) {
                self.index.remove(&id);
            }
        }
        self.indexed = self.indexed.start.saturating_sub(1)..self.indexed.end.saturating_sub(1);
        if self.entries.is_empty() {
            self.entries.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NodeId;
    use moim_core::clock::Hlc;

    use super::*;

    fn id(number: u64) -> RequestKey {
        RequestKey { origin: (NodeId(1), 1), number }
    }

    /// Stores the reply of one request every second, and returns the time of the last.
    fn three_entries() -> (Memory, NodeState) {
        let (mut memory, mut state) = (Memory::default(), NodeState::first_of_three());
        for number in 0..3 {
            state.now.mono_ms += 1_000;
            memory
                .remember(&Entry::new(Hlc::ZERO, &[], &vec![(id(number), "reply".into())]), &state);
        }
        (memory, state)
    }

    #[test]
    fn a_recall_finds_every_reply_within_the_span_that_it_reports() {
        let (mut memory, state) = three_entries();
        assert_eq!(memory.recall(id(0), Some(1_500), &state), Recollection::NotWithin(1_500));
        assert_eq!(memory.recall(id(1), Some(1_500), &state), Recollection::Ran("reply".into()));
        assert_eq!(memory.recall(id(0), None, &state), Recollection::Ran("reply".into()));
        assert_eq!(memory.recall(id(3), None, &state), Recollection::NotWithin(3_000));
    }

    /// Returns the number of entries that a cache of `cache_mib` keeps, after three small replies and `count` large ones.
    fn kept_entries(cache_mib: u64, count: usize, reply_mib: usize) -> usize {
        let (mut memory, mut state) = three_entries();
        state.options.cache_bytes = cache_mib << 20;
        state.options.request_timeout_ms = 60_000;
        let replies = vec![0_u8; reply_mib << 20].into();
        let entry = Entry { begun: Hlc::ZERO, writes: Vec::new(), replies };
        for _ in 0..count {
            memory.remember(&entry, &state);
            memory.forget_old_replies(&state);
        }
        memory.entries.len()
    }

    #[test]
    fn the_memory_for_a_burst_of_large_replies_follows_the_size_of_the_cache() {
        assert_eq!([20, 80, 320].map(|cache_mib| kept_entries(cache_mib, 30, 6)), [3, 4, 16]);
        assert_eq!(kept_entries(80, 3, 60), 1);
    }

    #[test]
    fn one_large_reply_evicts_no_recent_reply() {
        assert_eq!(kept_entries(20, 1, 60), 4);
    }

    #[test]
    fn the_memory_does_not_reach_back_beyond_a_forgotten_reply() {
        let (mut memory, mut state) = three_entries();
        memory.recall(id(2), Some(0), &state);
        state.now.mono_ms += 10;
        memory.forget_all();
        assert_eq!(memory.recall(id(2), None, &state), Recollection::NotWithin(10));
    }
}
