//! Tracks which keys were used lately. Nothing here is stored, so a read causes no write.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::limits::LimitMessage;
use moim_state::node_state::NodeState;
use moim_state::placement::Placement;
use moim_state::store::NamespaceSizes;

/// A coordinator reports its hits at each tick, and earlier if it has the larger of these numbers. Each report wakes the
/// owners, so the smaller number applies only while writes move the hand.
const HITS_PER_REPORT: RangeInclusive<usize> = 256..=4_096;
/// That is the case when this fraction of the node's share has been written since the last report.
const WRITTEN_PART: u64 = 128;
/// A partition's table has at least 64 bits for this many keys. Fewer bits would protect more unread keys by accident.
const KEYS_PER_WORD: u64 = 8;
/// The most words in one table: 128 MiB, for a partition with over 130 million keys.
const WORDS_MAX: u64 = 1 << 24;

/// A key is new until this fraction of the node's share has been written after it.
const NEW_PART: u64 = 7;
/// The number of times that are noted while those bytes are written.
const SAMPLES: u64 = 8;

/// Reports the hits of this node's clients to all owners of their keys. Any owner can become the evictor.
#[derive(Debug, Default)]
pub(super) struct HitReports {
    /// The total of written bytes at the last report.
    written_bytes: u64,
}

impl HitReports {
    #[inline]
    pub(super) fn send_if_due(
        &mut self,
        namespace: NamespaceId,
        share_bytes: u64,
        state: &mut NodeState,
    ) {
        let count = state.limits.meter(namespace).hits.len();
        let new_bytes = || state.store.sizes.of(namespace).written_bytes - self.written_bytes;
        if count >= *HITS_PER_REPORT.end()
            || (count >= *HITS_PER_REPORT.start() && new_bytes() >= share_bytes / WRITTEN_PART)
        {
            self.send(namespace, state);
        }
    }

    pub(super) fn send(&mut self, namespace: NamespaceId, state: &mut NodeState) {
        self.written_bytes = state.store.sizes.of(namespace).written_bytes;
        let hits = &mut state.limits.meter(namespace).hits;
        let reports = by_owner(namespace, hits, &state.placement);
        hits.clear();
        for (owner, hits) in reports {
            state.send_limits(owner, LimitMessage::Hits(namespace, hits));
        }
    }
}

fn by_owner(
    namespace: NamespaceId,
    hits: &[(Partition, u32)],
    placement: &Placement,
) -> VecMap<NodeId, Vec<(Partition, u32)>> {
    let mut reports = VecMap::<_, Vec<_>>::new();
    let Some((policy, record)) = placement.policy(namespace).zip(placement.record()) else {
        return reports;
    };
    for &(partition, hash) in hits {
        let (owners, _) = placement.owners_for(partition, policy);
        // In a small cluster, every member owns every key.
        if owners.len() == record.members.len() {
            return owners.into_iter().map(|owner| (owner, hits.to_vec())).collect();
        }
        for owner in owners {
            reports.entry(owner).or_default().push((partition, hash));
        }
    }
    reports
}

/// For each partition, a table of bits that is indexed by the leading bits of a key's hash. A read sets a bit, and the
/// hand clears it.
#[derive(Debug, Default)]
pub(super) struct ReadBits(Vec<Vec<u64>>);

/// The index of a hash's bit in a table with this many words.
fn index(hash: u32, words: usize) -> usize {
    usize::try_from((u64::from(hash) * 64 * words as u64) >> 32)
        .expect("the index is within the table")
}

fn has_bit(table: &[u64], index: usize) -> bool {
    table.get(index / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
}

impl ReadBits {
    fn table(&mut self, partition: Partition) -> &mut Vec<u64> {
        let at = usize::from(partition.get());
        if self.0.len() <= at {
            self.0.resize(at + 1, vec![0]);
        }
        &mut self.0[at]
    }

    pub(super) fn set_all(&mut self, hits: &[(Partition, u32)]) {
        for &(partition, hash) in hits {
            let table = self.table(partition);
            let index = index(hash, table.len());
            table[index / 64] |= 1 << (index % 64);
        }
    }

    pub(super) fn is_set(&self, partition: Partition, hash: u32) -> bool {
        self.0
            .get(usize::from(partition.get()))
            .is_some_and(|table| has_bit(table, index(hash, table.len())))
    }

    /// Clears the bits of these hashes. A bit that later hashes share stays until the hand has passed them too.
    pub(super) fn clear(&mut self, partition: Partition, hashes: &RangeInclusive<u32>) {
        let table = self.table(partition);
        let end =
            hashes.end().checked_add(1).map_or(64 * table.len(), |next| index(next, table.len()));
        let mut at = index(*hashes.start(), table.len());
        while at < end {
            let count = (64 - at % 64).min(end - at);
            table[at / 64] &= !(u64::MAX >> (64 - count) << (at % 64));
            at += count;
        }
    }

    /// Fits the tables to the numbers of keys. A key that was read stays marked.
    pub(super) fn resize(&mut self, sizes: &NamespaceSizes) {
        for (&partition, tree) in &sizes.trees {
            let words = tree.keys().div_ceil(KEYS_PER_WORD).min(WORDS_MAX).next_power_of_two();
            let (words, table) =
                (usize::try_from(words).expect("the number is limited"), self.table(partition));
            if !(words..=4 * words).contains(&table.len()) {
                *table = resized(table, words);
            }
        }
    }
}

/// Both lengths must be powers of two.
fn resized(old: &[u64], words: usize) -> Vec<u64> {
    let (mut new, most) = (vec![0; words], words.max(old.len()));
    let (old_shift, new_shift) = ((most / old.len()).ilog2(), (most / words).ilog2());
    for at in (0..64 * most).filter(|at| has_bit(old, at >> old_shift)).map(|at| at >> new_shift) {
        new[at / 64] |= 1 << (at % 64);
    }
    new
}

/// The times at which the total of written bytes reached some values, oldest first. A new key gets a grace period in which
/// it can be read. The period is measured in bytes, so that it also fits a burst after a quiet hour.
#[derive(Debug, Default)]
pub(super) struct WriteTimes(VecDeque<(u64, Hlc)>);

impl WriteTimes {
    #[inline]
    pub(super) fn note(&mut self, written_bytes: u64, share_bytes: u64, now: Hlc) {
        let new_bytes = share_bytes / NEW_PART;
        let last_bytes = self.0.back().map(|&(bytes, _)| written_bytes - bytes);
        if last_bytes.is_none_or(|bytes| bytes > new_bytes / SAMPLES) {
            self.0.push_back((written_bytes, now));
        }
        // After a reduction of the limit, the oldest sample can protect far too much.
        while let Some(&(second, _)) = self.0.get(1)
            && (written_bytes - second >= new_bytes || written_bytes - self.0[0].0 > 3 * new_bytes)
        {
            self.0.pop_front();
        }
    }

    /// A key that was written after this time is new.
    pub(super) fn cutoff(&self) -> Hlc {
        self.0.front().map_or(Hlc::ZERO, |&(_, time)| time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bit_stays_until_the_hand_has_passed_all_its_hashes() {
        let (mut bits, at) = (ReadBits::default(), moim_protocol::keyspace::partition(3).unwrap());
        let hashes = [0, (1 << 31) + 9, u32::MAX];
        bits.set_all(&hashes.map(|hash| (at, hash)));
        for words in [16, 4] {
            *bits.table(at) = resized(bits.table(at), words);
        }
        assert!(!bits.is_set(at, 1 << 30));
        bits.clear(at, &(0..=(1 << 31) + 5));
        assert_eq!(hashes.map(|hash| bits.is_set(at, hash)), [false, true, true]);
        bits.clear(at, &((1 << 31) + 5..=u32::MAX));
        assert_eq!(*bits.table(at), [0; 4]);
    }

    #[test]
    fn about_a_seventh_of_the_share_is_new() {
        let mut writes = WriteTimes::default();
        (0..=10_000).for_each(|bytes| writes.note(bytes, 7_000, Hlc::from_millis(bytes)));
        assert!((8_870..=9_000).contains(&writes.cutoff().millis()));
        writes.note(10_000, 70, Hlc::from_millis(10_000));
        assert!(writes.cutoff().millis() >= 9_970);
    }
}
