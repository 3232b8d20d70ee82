//! The questions and answers that two replicas send each other during an anti-entropy exchange.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::merkle::{GROUPS, Place, Slice};
use moim_core::ring::Partition;

/// The scope of a repair on demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repair {
    /// The partition to repair, or `None` for all that this node owns.
    pub partition: Option<Partition>,
    /// The namespace to repair, or `None` for all.
    pub namespace: Option<NamespaceId>,
}

/// The parameters of a comparison. Every question carries them, so the answering node needs no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags on the wire")]
pub struct Terms {
    /// The version of the cluster record, which determines the partitions that both nodes own.
    pub ring: u64,
    /// When the comparison began, by the asking node's clock. Data that is found equal is equal as of this time.
    pub since: Hlc,
    /// When the comparison began by the answering node's clock, or zero until that node has reported it. Each side
    /// records its own time, because only its own clock can order the comparison against what it knew before.
    pub theirs: Hlc,
    /// Slices that end at or before this time, in Unix milliseconds, are skipped because either node may have dropped
    /// them.
    pub horizon_ms: u64,
    /// The namespace to compare, or `None` for all.
    pub namespace: Option<NamespaceId>,
    /// Whether the asking node has the data of all its partitions.
    pub filled: bool,
    /// Whether the asking node's disk is too full for values, so that it should not be sent any.
    pub no_room: bool,
    /// Whether the asking node is being filled, and wants to know how far the answering node is complete.
    pub inherits: bool,
    /// Whether the answer may be [`Answer::Receiving`].
    pub skips_receiving: bool,
}

/// A range of partitions, with the sum of the trees in it that both nodes own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first partition.
    pub first: Partition,
    /// The last partition, inclusive.
    pub last: Partition,
    /// The sum of the trees' roots.
    pub sum: u64,
}

/// The sum of one slice of a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SliceSum {
    /// The tree's namespace.
    pub namespace: NamespaceId,
    /// The slice.
    pub slice: Slice,
    /// The sum of its cells.
    pub sum: u64,
}

/// The sums of the groups in one slice of a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SliceGroups {
    /// The tree's namespace.
    pub namespace: NamespaceId,
    /// The slice.
    pub slice: Slice,
    /// The sums of its groups.
    pub groups: [u64; GROUPS],
}

/// A chunk of the entries in some slices of a tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkOfEntries {
    /// The tree.
    pub place: Place,
    /// The slices that differ.
    pub slices: Vec<Slice>,
    /// The first key hash that the chunk covers.
    pub from_hash: u32,
    /// The exclusive upper bound of the key hashes, or `None` for no bound.
    pub below: Option<u32>,
    /// The hashes of the asking node's entries in that range ([`moim_core::merkle::entry_hash`]).
    pub entries: Vec<u64>,
}

/// The number of partitions in a *run*. Refill works run by run, and identifies each run by its index.
pub const RUN_PARTITIONS: u16 = 256;

const _: () = assert!(RUN_PARTITIONS == 4 * 64, "`BulkChunk::empty` has a bit for each of a run");

/// A bulk chunk includes the values that expire within this many milliseconds after its horizon, because they may leave
/// the trees before those are compared.
pub const SOON_MS: u64 = 60_000;

/// A refilling node's request for one chunk of a bulk transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BulkChunk {
    /// The persisted key at which to start.
    pub from: Bytes,
    /// The last partition, inclusive. A request covers at most 256 partitions.
    pub last: Partition,
    /// The partitions in which the asking node has no data. Bit `i` stands for partition `last - i`.
    pub empty: [u64; 4],
}

impl BulkChunk {
    /// Whether the asking node has no data in a partition, and so needs all of it.
    pub fn is_empty(&self, partition: Partition) -> bool {
        let Some(before) = self.last.get().checked_sub(partition.get()) else { return false };
        let word = self.empty.get(usize::from(before / 64));
        word.is_some_and(|word| word & (1 << (before % 64)) != 0)
    }

    /// Requests all of a partition.
    pub fn set_empty(&mut self, partition: Partition) {
        let before = self.last.get() - partition.get();
        self.empty[usize::from(before / 64)] |= 1 << (before % 64);
    }
}

/// A question or request in an exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExchangeQuestion {
    /// Starts a comparison and asks for the peer's clock.
    Begin,
    /// Asks which of these spans differ.
    Spans(Vec<Span>),
    /// Asks which slices of a partition differ from these sums, and for the sums of their groups.
    Slices(Partition, Vec<SliceSum>),
    /// Asks which leaves differ in these groups of [`Slice::NEVER`].
    Leaves(Place, Vec<(u8, [u64; GROUPS])>),
    /// Asks which of these entries the peer has, and for the objects that the asking node lacks.
    Entries(ChunkOfEntries),
    /// Asks the receiver to join this object, and to return the result if its own copy had more.
    Object {
        /// The key's namespace.
        namespace: NamespaceId,
        /// The key.
        key: Bytes,
        /// An encoded object.
        object: Bytes,
    },
    /// Reports that both nodes now have everything that either had in this partition.
    Done(Partition),
    /// Asks for the eviction times in this inclusive range of partitions.
    EvictionTimes(Partition, Partition),
    /// Asks for about this many bytes of the objects that the trees do not count, and of all objects of partitions that
    /// the asking node has no data in.
    Bulk(u64, BulkChunk),
    /// Asks for the size of the peer's data.
    Size,
    /// Like [`Self::Entries`], for about this many bytes of objects.
    SizedEntries(u64, ChunkOfEntries),
}

/// An answer to [`ExchangeQuestion`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The time on the answering node's clock.
    Begun(Hlc),
    /// The indexes of the spans that differ, and whether the answering node has the data of all its partitions. If
    /// [`Terms::inherits`] is set, the list says how far that node is complete in the first partition of each span.
    Spans(Vec<u16>, bool, Vec<Hlc>),
    /// The slices that differ, with the answering node's sums.
    Slices(Vec<SliceGroups>),
    /// For each group, a bit for each leaf that differs.
    Leaves(Vec<(u8, u16)>),
    /// The entries that each side lacks.
    Entries {
        /// One bit for each entry in the question, set if the answering node has it too.
        present: Vec<u8>,
        /// The keys and encoded objects that the question did not list.
        objects: Vec<(Bytes, Bytes)>,
        /// The answer covers the key hashes below this one, or the whole range if `None`.
        complete_below: Option<u32>,
    },
    /// The joined object, if it has more than the one that was sent.
    Object(Option<Bytes>),
    /// Acknowledges [`ExchangeQuestion::Done`].
    Done,
    /// One chunk of a bulk transfer.
    Bulk {
        /// Persisted keys and encoded objects.
        objects: Vec<(Bytes, Bytes)>,
        /// The key at which the next chunk starts, or `None` after the last chunk.
        next: Option<Bytes>,
    },
    /// The answering node has dropped slices up to this time in Unix milliseconds, so the question needs a later
    /// horizon.
    Passed(u64),
    /// The eviction times of the trees that both nodes own.
    EvictionTimes(Vec<(Place, crate::limits::EvictionTime)>),
    /// The approximate bytes of the answering node's data.
    Size(u64),
    /// The slices were not compared, because a bulk transfer is about to bring the partition.
    Receiving,
}

/// The overhead of a message in bytes: its frame, operation id and terms.
const MESSAGE_BYTES: u64 = 56;

/// The kind of a question, which its answer must match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuestionKind {
    /// The start of an exchange.
    Begin,
    /// The sums of spans.
    Spans,
    /// The sums of expiry slices.
    Slices,
    /// The sums of leaves.
    Leaves,
    /// The keys and digests of leaves.
    Entries,
    /// One object.
    Object,
    /// The end of an exchange.
    Done,
    /// A chunk of a bulk transfer.
    Bulk,
    /// The eviction times of trees.
    EvictionTimes,
    /// The size of a node's data.
    Size,
}

impl ExchangeQuestion {
    /// The kind of this question.
    pub fn step(&self) -> QuestionKind {
        match self {
            Self::Begin => QuestionKind::Begin,
            Self::Spans(_) => QuestionKind::Spans,
            Self::Slices(..) => QuestionKind::Slices,
            Self::Leaves(..) => QuestionKind::Leaves,
            Self::Entries(_) | Self::SizedEntries(..) => QuestionKind::Entries,
            Self::Object { .. } => QuestionKind::Object,
            Self::Done(_) => QuestionKind::Done,
            Self::Bulk(..) => QuestionKind::Bulk,
            Self::Size => QuestionKind::Size,
            Self::EvictionTimes(..) => QuestionKind::EvictionTimes,
        }
    }

    /// Returns the approximate size on the wire.
    pub fn bytes(&self) -> u64 {
        MESSAGE_BYTES
            + match self {
                Self::Spans(spans) => 12 * spans.len() as u64,
                Self::Slices(_, slices) => 21 * slices.len() as u64,
                Self::Leaves(_, groups) => 129 * groups.len() as u64,
                Self::Entries(chunk) | Self::SizedEntries(_, chunk) => {
                    8 * chunk.entries.len() as u64
                }
                Self::Object { key, object, .. } => (key.len() + object.len()) as u64,
                Self::Begin | Self::Done(_) | Self::EvictionTimes(..) | Self::Size => 0,
                Self::Bulk(_, chunk) => chunk.from.len() as u64 + 34,
            }
    }
}

impl Answer {
    /// Whether this is a valid answer to a question of the given kind.
    pub fn is_to(&self, step: QuestionKind) -> bool {
        let own = match self {
            Self::Begun(_) => QuestionKind::Begin,
            Self::Spans(..) => QuestionKind::Spans,
            Self::Slices(_) | Self::Receiving => QuestionKind::Slices,
            Self::Size(_) => QuestionKind::Size,
            Self::Leaves(_) => QuestionKind::Leaves,
            Self::Entries { .. } => QuestionKind::Entries,
            Self::Object(_) => QuestionKind::Object,
            Self::Done => QuestionKind::Done,
            Self::Bulk { .. } => QuestionKind::Bulk,
            Self::EvictionTimes(_) => QuestionKind::EvictionTimes,
            Self::Passed(_) => return true,
        };
        own == step
    }

    /// Returns the approximate size on the wire.
    pub fn bytes(&self) -> u64 {
        let object = |(key, object): &(Bytes, Bytes)| (key.len() + object.len()) as u64;
        MESSAGE_BYTES / 2
            + match self {
                Self::Spans(differ, ..) => 2 * differ.len() as u64,
                Self::Slices(slices) => 141 * slices.len() as u64,
                Self::Leaves(groups) => 3 * groups.len() as u64,
                Self::EvictionTimes(times) => 23 * times.len() as u64,
                Self::Entries { present, objects, .. } => {
                    present.len() as u64 + objects.iter().map(object).sum::<u64>()
                }
                Self::Bulk { objects, .. } => objects.iter().map(object).sum(),
                Self::Object(more) => more.as_ref().map_or(0, |object| object.len() as u64),
                Self::Begun(_) | Self::Done | Self::Passed(_) | Self::Size(_) | Self::Receiving => {
                    8
                }
            }
    }
}

/// Returns the hash of a chunk's last key. The chunk has all keys with lower hashes, but may lack some with this one. If
/// all its keys have the same hash, which takes crafted collisions, that hash is skipped so that listing makes
/// progress.
pub fn last_whole_hash<T>(keys: &[(u32, T)]) -> Option<u32> {
    let (first, last) = (keys.first()?.0, keys.last()?.0);
    debug_assert!(first <= last, "the keys of a chunk must be in hash order");
    if first == last { last.checked_add(1) } else { Some(last) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_matches_only_its_own_question() {
        let answers = [
            Answer::Begun(Hlc::ZERO),
            Answer::Spans(Vec::new(), true, Vec::new()),
            Answer::Slices(Vec::new()),
            Answer::Leaves(Vec::new()),
            Answer::Entries { present: Vec::new(), objects: Vec::new(), complete_below: None },
            Answer::Object(None),
            Answer::Done,
            Answer::Bulk { objects: Vec::new(), next: None },
        ];
        let steps = [
            QuestionKind::Begin,
            QuestionKind::Spans,
            QuestionKind::Slices,
            QuestionKind::Leaves,
            QuestionKind::Entries,
            QuestionKind::Object,
            QuestionKind::Done,
            QuestionKind::Bulk,
        ];
        for (at, answer) in answers.iter().enumerate() {
            let fitting: Vec<_> = steps.into_iter().filter(|&step| answer.is_to(step)).collect();
            assert_eq!(fitting, [steps[at]], "{answer:?}");
        }
        assert!(
            steps.into_iter().all(|step| Answer::Passed(7).is_to(step)),
            "any question may be too late"
        );
    }
}
