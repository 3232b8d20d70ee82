//! An owner that is behind fetches the entries that it lacks. If no other owner's log reaches back, it takes a copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_protocol::consensus::{Entry, GroupMessage};
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;

use super::Consensus;
use super::group::Group;
use super::shared::Context;

/// The most groups that fetch entries at once, and the most that are being copied.
const FETCHES_MAX: usize = 32;
const COPIES_MAX: usize = 16;

/// One answer takes no further entry once it has this many bytes.
pub(super) const ENTRIES_BYTES: usize = 1 << 20;

/// The fetch of a large group pauses while this part of `unsynced_bytes_max` waits for the disk.
const UNSYNCED_PART: u64 = 2;

/// A fetch that has no answer after this many milliseconds goes to the next owner.
const ANSWER_MS: u64 = 500;

/// One in this many slots goes to a group that no leader waits for, even if others are urgent.
const UNHURRIED_ONE_IN: u64 = 4;

/// Limits the number of groups that transfer data at once. The groups get their slots in the order in which they asked.
#[derive(Debug, Default)]
pub(super) struct Slots {
    active: BTreeSet<Place>,
    /// The groups that wait, each with its key in `line`.
    waiting: SlabMap<Place, (bool, u64)>,
    /// Whether a leader waits for the group, and the number of its request.
    line: BTreeMap<(bool, u64), Place>,
    requests: u64,
    grants: u64,
}

impl Slots {
    pub(super) fn request(&mut self, place: Place, is_urgent: bool) {
        if self.active.contains(&place) {
            return;
        }
        self.requests += 1;
        let key = self.waiting.entry(place).or_insert((is_urgent, self.requests));
        self.line.remove(key);
        key.0 |= is_urgent;
        self.line.insert(*key, place);
    }

    pub(super) fn release(&mut self, place: Place) {
        self.active.remove(&place);
    }

    fn grant(&mut self, active_max: usize) -> Option<Place> {
        let first = self.line.first_key_value().filter(|_| self.active.len() < active_max)?;
        self.grants += 1;
        let urgent = self.line.range((true, 0)..).next();
        let (&key, &place) =
            urgent.filter(|_| !self.grants.is_multiple_of(UNHURRIED_ONE_IN)).unwrap_or(first);
        self.line.remove(&key);
        self.waiting.remove(&place);
        self.active.insert(place);
        Some(place)
    }
}

/// The entries that an owner is known to lack.
#[derive(Debug)]
pub(super) struct Lag {
    /// The highest index that another owner is known to have applied.
    pub(super) index: u64,
    source: NodeId,
    /// When the source's answer is overdue, if it has been asked.
    until_mono_ms: Option<u64>,
    /// The owners that could not help.
    tried: Owners,
    /// An owner that is ahead, but whose log does not reach back.
    holder: Option<NodeId>,
    is_urgent: bool,
    /// Whether the next question waits for this node's disk.
    is_paused: bool,
    /// The size of the entries so far.
    fetched_bytes: u64,
}

/// Returns the first entries that have at most `bytes_max` together, and at least one.
pub(super) fn first_entries(
    entries: impl Iterator<Item = Arc<Entry>>,
    bytes_max: usize,
) -> Vec<Arc<Entry>> {
    let mut bytes = 0;
    let fits = |entry: &Arc<Entry>| {
        let is_first = bytes == 0;
        bytes += entry.encoded().len();
        is_first || bytes <= bytes_max
    };
    entries.take_while(fits).collect()
}

impl Consensus {
    /// Starts the fetches and copies for which there is room.
    pub(super) fn start_transfers(&mut self, state: &mut NodeState) {
        while let Some(place) = self.shared.fetches.grant(FETCHES_MAX) {
            if self.with_group(place, state, Group::fetch).is_none() {
                self.shared.fetches.release(place);
            }
        }
        while let Some(place) = self.shared.copies.grant(COPIES_MAX) {
            if self.with_group(place, state, Group::start_copy).is_none() {
                self.shared.copies.release(place);
            }
        }
    }
}

impl Group {
    /// Records that `source` has applied this index. The fetch is urgent if a leader waits for it.
    pub(super) fn note_ahead(
        &mut self,
        source: NodeId,
        index: u64,
        is_urgent: bool,
        cx: &mut Context<'_>,
    ) {
        if source == cx.state.own()
            || (self.keeps_damaged_keys() && self.has_damaged_keys_beyond(index))
        {
            return;
        }
        if !self.has_keys() {
            return self.want_copy(source, is_urgent, cx);
        }
        if index <= self.applied() || self.abstains(cx.state) {
            return;
        }
        let lag = self.lag.get_or_insert_with(|| {
            let tried = Owners::new();
            Box::new(Lag {
                index,
                source,
                until_mono_ms: None,
                tried,
                holder: None,
                is_urgent,
                is_paused: false,
                fetched_bytes: 0,
            })
        });
        (lag.index, lag.is_urgent) = (lag.index.max(index), lag.is_urgent || is_urgent);
        cx.shared.fetches.request(self.place, is_urgent);
    }

    /// Asks the source for the next entries, or ends the fetch if there are none.
    fn fetch(&mut self, cx: &mut Context<'_>) {
        let (applied, may_fetch) = (self.applied(), self.has_keys() && !self.abstains(cx.state));
        let is_paused = self.waits_for_disk(UNSYNCED_PART, cx);
        let Some(lag) = self.lag.as_mut().filter(|lag| lag.index > applied && may_fetch) else {
            return self.end_fetch(cx);
        };
        (lag.is_paused, lag.until_mono_ms) = (is_paused, None);
        if is_paused {
            return;
        }
        lag.until_mono_ms = Some(cx.state.now.mono_ms + ANSWER_MS);
        cx.send(lag.source, self.place, GroupMessage::Fetch(applied));
        cx.tick(self.place);
    }

    pub(super) fn resume_fetch(&mut self, cx: &mut Context<'_>) {
        if self.lag.as_ref().is_some_and(|lag| lag.is_paused) {
            self.fetch(cx);
        }
    }

    /// Whether this owner would keep a large group waiting if it led, because its fetch takes long.
    pub(super) fn is_far_behind(&self, state: &NodeState) -> bool {
        self.lag.as_ref().is_some_and(|lag| {
            let is_long =
                self.gap_mono_ms.is_some() || lag.fetched_bytes >= state.options.pages.turn_bytes;
            is_long && lag.index > self.applied() && self.is_large(state)
        })
    }

    fn count_fetched(&mut self, entries: &[Arc<Entry>], cx: &mut Context<'_>) {
        if let Some(lag) = &mut self.lag {
            lag.fetched_bytes += entries.iter().map(|it| it.encoded().len() as u64).sum::<u64>();
        }
        if self.is_far_behind(cx.state) {
            self.resign(cx);
        }
    }

    pub(super) fn end_fetch(&mut self, cx: &mut Context<'_>) {
        self.lag = None;
        cx.shared.fetches.release(self.place);
    }

    /// Sends the entries after an index, as far as the log or the archive has them.
    pub(super) fn on_fetch(&mut self, from: NodeId, after: u64, cx: &mut Context<'_>) {
        let logged = self.log.after(after).filter(|_| self.has_keys());
        let entries = first_entries(logged.cloned(), ENTRIES_BYTES);
        if entries.is_empty() && self.read_archive(from, after, cx) {
            return;
        }
        let applied = if self.has_keys() { self.applied() } else { 0 };
        cx.send(from, self.place, GroupMessage::Entries(entries, applied));
    }

    pub(super) fn on_entries(
        &mut self,
        from: NodeId,
        entries: &[Arc<Entry>],
        index: u64,
        cx: &mut Context<'_>,
    ) {
        if !self.has_keys() {
            return self.replay(from, entries, index, cx);
        }
        for entry in entries {
            // A different predecessor means that the histories differ, as after restoring disks from different moments.
            if entry.state.index == self.applied() + 1 && entry.before != self.hard.applied.time {
                return self.want_copy(from, true, cx);
            }
            self.apply(entry, cx);
        }
        let applied = self.applied();
        self.accept_early(cx);
        self.count_fetched(entries, cx);
        let is_awaited = |lag: &&mut Box<Lag>| lag.source == from && lag.until_mono_ms.is_some();
        let Some(lag) = self.lag.as_mut().filter(is_awaited) else {
            return self.note_ahead(from, index, false, cx);
        };
        lag.index = lag.index.max(index);
        if !entries.is_empty() || lag.index <= applied {
            (lag.tried, lag.holder) = (Owners::new(), None);
            return self.fetch(cx);
        }
        // The last entry always stays in a log. A source that is only one ahead has answered an earlier question.
        if index > applied + 1 {
            lag.holder = Some(from);
        }
        self.try_next_source(cx);
    }

    fn try_next_source(&mut self, cx: &mut Context<'_>) {
        let others = self.voters(cx.state).reachable_others(cx.state);
        let Some(lag) = &mut self.lag else { return };
        lag.tried.push(lag.source);
        if let Some(&next) = others.iter().find(|owner| !lag.tried.contains(owner)) {
            lag.source = next;
            return self.fetch(cx);
        }
        let (holder, index, is_urgent) = (lag.holder, lag.index, lag.is_urgent);
        let holder = holder.filter(|_| index > self.applied() + 1);
        if holder.is_some()
            && self.waits_for_archive(cx.state)
            && let Some(lag) = &mut self.lag
        {
            (lag.tried, lag.until_mono_ms) =
                (Owners::new(), Some(cx.state.now.mono_ms + ANSWER_MS));
            self.resign(cx);
            return cx.tick(self.place);
        }
        self.end_fetch(cx);
        if let Some(holder) = holder {
            self.want_copy(holder, is_urgent, cx);
        }
    }

    pub(super) fn watch_fetch(&mut self, cx: &mut Context<'_>) {
        let Some(lag) = &self.lag else { return };
        let Some(until_ms) = lag.until_mono_ms else { return };
        if until_ms <= cx.state.now.mono_ms || !cx.state.can_ask(lag.source) {
            self.try_next_source(cx);
        } else {
            cx.tick(self.place);
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_core::ring::PartitionCount;

    use super::*;

    #[test]
    fn groups_that_keep_asking_do_not_starve_the_others() {
        let partitions = PartitionCount::DEFAULT.all().take(40);
        let places: Vec<_> =
            partitions.map(|partition| Place { partition, namespace: NamespaceId(9) }).collect();
        let (mut slots, mut served) = (Slots::default(), BTreeSet::new());
        for _ in 0..places.len() * 2 {
            // The first half is urgent, and every group asks again at once.
            places.iter().enumerate().for_each(|(at, &place)| slots.request(place, at < 20));
            let place = slots.grant(1).unwrap();
            assert_eq!(slots.grant(1), None);
            slots.release(place);
            served.insert(place);
        }
        assert_eq!(served.len(), places.len());
    }
}
