//! Decides whether the salvage merge makes progress, on this node or on an owner that this node
//! waits for.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::{SlabMap, VecMap};
use moim_protocol::recovery::{RawRead, RawRecords};

/// The progress since this node last had nothing to merge.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The furthest start of a read, for each owner and for the end of each range.
    furthest: BTreeMap<(NodeId, RawRecords, Bytes), Bytes>,
    /// The most reads of chunks that a merge of each key has made.
    fetches: SlabMap<Bytes, u64>,
    /// The number that each owner has last reported.
    reported: VecMap<NodeId, u64>,
    pub(super) moved_mono_ms: u64,
}

impl Progress {
    /// Returns whether a read goes further than all earlier ones. A job that starts again repeats its reads.
    pub(super) fn is_new(&mut self, owner: NodeId, read: &RawRead) -> bool {
        let furthest = self.furthest.entry((owner, read.records, read.to.clone())).or_default();
        let is_new = read.from > *furthest;
        if is_new {
            furthest.clone_from(&read.from);
        }
        is_new
    }

    /// Returns whether no earlier merge of this key has made so many reads of chunks.
    pub(super) fn is_new_fetch(&mut self, key: Bytes, number: u64) -> bool {
        let most = self.fetches.entry(key).or_default();
        number > std::mem::replace(most, number.max(*most))
    }

    /// Records the number in an owner's chunk. The owner may be this node.
    pub(super) fn note_report(&mut self, owner: NodeId, progress: u64, mono_ms: u64) {
        if self.reported.insert(owner, progress).is_none_or(|before| before < progress) {
            self.moved_mono_ms = mono_ms;
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self { moved_mono_ms: self.moved_mono_ms, ..Self::default() };
    }
}
