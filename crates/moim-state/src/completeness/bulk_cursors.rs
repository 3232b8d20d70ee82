//! The positions of the bulk transfers of a refill or a move: one *cursor* for each peer and run of partitions.
//!
//! A cursor outlives the exchange that advances it, and `node_state/bookmarks` persists it. A
//! transfer therefore resumes at its last chunk after a timeout, and after a restart of either
//! node.
//!
//! A finished scan does not always let a tree comparison count towards the refill:
//!
//! - A scan skips live values that the trees will bring. A value that expires before the comparison is in neither, but
//!   may supersede an older version elsewhere. A scan therefore sends all values that expire up to a fixed time. If
//!   the comparison comes later, the scan is repeated with a time that is further ahead.
//! - A peer that was itself refilling may have received more data since. Its chunks are read again once it has all.
//! - A partition in which this node rejected an object is scanned again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use moim_core::NodeId;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::ring::Partition;
use moim_protocol::exchange::{BulkChunk, RUN_PARTITIONS, SOON_MS};
use moim_protocol::keyspace;

/// The most extra time that a first scan allows for its comparison, in milliseconds.
const FIRST_LEAD_MS_MAX: u64 = 3_600_000;

/// The cursors of all unfinished runs.
#[derive(Debug, Default)]
pub struct BulkCursors {
    by_run: BTreeMap<(NodeId, u16), Cursor>,
    /// The partitions that had no data when the transfer began, and that no scan has started on. They are requested
    /// whole, although clients may have written a few keys since.
    blank: BTreeSet<Partition>,
    /// Whether `blank` has been determined for the current transfers.
    is_blank_known: bool,
    /// The duration of the longest finished scan, in milliseconds.
    longest_ms: u64,
}

/// The position of one scan.
#[derive(Debug, PartialEq, Eq)]
struct Cursor {
    /// The next chunk to request, unless the scan is done.
    chunk: BulkChunk,
    is_done: bool,
    /// When the scan began, in Unix milliseconds.
    began_ms: u64,
    /// The scan sends the values of all slices that end up to this time, in Unix milliseconds.
    covers_ms: u64,
    /// The first chunk that the peer answered while it lacked data itself.
    unfilled_from: Option<Bytes>,
    /// The partitions in which this node rejected an object, such as a deletion with a timestamp in the future.
    lacking: BTreeSet<Partition>,
    /// Chunks that start below this key repeat earlier work.
    furthest: Bytes,
}

/// The facts from which a scan starts or resumes.
#[derive(Debug)]
pub struct ScanNeed {
    pub peer: NodeId,
    pub is_peer_filled: bool,
    /// The partitions of the run that this node lacks and the peer owns, in order. The flag says that the partition has
    /// no data here.
    pub wanted: Vec<(Partition, bool)>,
    /// The last partition of the run.
    pub last: Partition,
    pub horizon_ms: u64,
    pub wall_ms: u64,
}

impl Cursor {
    /// Whether a value that the scan skipped may be missing from a comparison with this horizon.
    fn is_stale(&self, partition: Partition, horizon_ms: u64) -> bool {
        horizon_ms > self.covers_ms && !self.chunk.is_empty(partition)
    }
}

fn run_of(partition: Partition) -> u16 {
    partition.get() / RUN_PARTITIONS
}

impl BulkCursors {
    pub(super) fn is_empty(&self) -> bool {
        self.by_run.is_empty()
    }

    /// Records the partitions that have no data, unless they are known already.
    pub(crate) fn note_blank(&mut self, blank: impl FnOnce() -> BTreeSet<Partition>) {
        if !std::mem::replace(&mut self.is_blank_known, true) {
            self.blank.append(&mut blank());
        }
    }

    /// Returns the state for transfers that start again. A wanted partition stays blank unless a
    /// scan has reached it, because it holds only the writes that clients have made since.
    pub(super) fn restarted(&self, is_wanted: impl Fn(Partition) -> bool) -> Self {
        let mut blank = self.blank.clone();
        for Cursor { chunk, .. } in self.by_run.values().filter(|cursor| !cursor.is_done) {
            let run = run_of(chunk.last) * RUN_PARTITIONS..=chunk.last.get();
            let whole = run.filter_map(keyspace::partition).filter(|&at| chunk.is_empty(at));
            blank.extend(whole.filter(|&at| keyspace::partitions_range(at, at).0 >= chunk.from));
        }
        blank.retain(|&at| is_wanted(at));
        Self { blank, ..Self::default() }
    }

    /// Resumes the scan of a run, or starts a new one if there is none that can serve.
    pub fn prepare(&mut self, need: &ScanNeed) {
        let name = (need.peer, run_of(need.last));
        let first_lead_ms = (2 * self.longest_ms).min(FIRST_LEAD_MS_MAX);
        let Some(cursor) = self.by_run.get_mut(&name) else {
            return self.begin(need, first_lead_ms, Bytes::new());
        };
        let unfilled_from = cursor.unfilled_from.take_if(|_| need.is_peer_filled);
        let mut wanted = need.wanted.iter().map(|&(partition, _)| partition);
        if !cursor.is_done {
            cursor.chunk.from = unfilled_from.unwrap_or_else(|| cursor.chunk.from.clone());
        } else if unfilled_from.is_some() {
            self.begin(need, first_lead_ms, Bytes::new());
        } else if wanted.clone().any(|partition| cursor.lacking.contains(&partition)) {
            let furthest = cursor.furthest.clone();
            self.begin(need, first_lead_ms, furthest);
        } else if wanted.any(|partition| cursor.is_stale(partition, need.horizon_ms)) {
            // The lead grows with each attempt, so one of them is long enough.
            let lead_ms = need.wall_ms.saturating_sub(cursor.began_ms).saturating_mul(2);
            self.begin(need, lead_ms, Bytes::new());
        }
    }

    fn begin(&mut self, need: &ScanNeed, lead_ms: u64, furthest: Bytes) {
        let name = (need.peer, run_of(need.last));
        let Some(&(first, _)) = need.wanted.first() else { return drop(self.by_run.remove(&name)) };
        let (from, _) = keyspace::partitions_range(first, need.last);
        let mut chunk = BulkChunk { from, last: need.last, empty: [0; 4] };
        for &(partition, is_empty) in &need.wanted {
            if self.blank.remove(&partition) || is_empty {
                chunk.set_empty(partition);
            }
        }
        let cursor = Cursor {
            chunk,
            is_done: false,
            began_ms: need.wall_ms,
            covers_ms: need.horizon_ms.saturating_add(SOON_MS).saturating_add(lead_ms),
            unfilled_from: None,
            lacking: BTreeSet::new(),
            furthest,
        };
        self.by_run.insert(name, cursor);
    }

    /// Returns the next chunk to request in the run of a partition, and the lowest horizon for its question.
    pub fn next_chunk(&self, peer: NodeId, of: Partition) -> Option<(BulkChunk, u64)> {
        let cursor = self.by_run.get(&(peer, run_of(of))).filter(|cursor| !cursor.is_done)?;
        Some((cursor.chunk.clone(), cursor.covers_ms.saturating_sub(SOON_MS)))
    }

    /// Records that this node has rejected an object of the current chunk.
    pub fn reject(&mut self, peer: NodeId, partition: Partition) {
        if let Some(cursor) = self.by_run.get_mut(&(peer, run_of(partition))) {
            cursor.lacking.insert(partition);
        }
    }

    /// Whether this node has rejected an object of the partition in the latest scan.
    pub fn is_lacking(&self, peer: NodeId, partition: Partition) -> bool {
        let cursor = self.by_run.get(&(peer, run_of(partition)));
        cursor.is_some_and(|cursor| cursor.lacking.contains(&partition))
    }

    /// Moves past a chunk whose objects are stored. `next` is the start of the next chunk, if there is one. Returns
    /// whether the chunk was new work.
    pub fn advance(
        &mut self,
        peer: NodeId,
        is_peer_filled: bool,
        of: Partition,
        next: Option<Bytes>,
        wall_ms: u64,
    ) -> bool {
        let Some(cursor) = self.by_run.get_mut(&(peer, run_of(of))) else { return false };
        if !is_peer_filled {
            cursor.unfilled_from.get_or_insert_with(|| cursor.chunk.from.clone());
        }
        let is_new = cursor.chunk.from >= cursor.furthest;
        if let Some(next) = next {
            cursor.furthest = cursor.furthest.clone().max(next.clone());
            cursor.chunk.from = next;
        } else {
            (cursor.is_done, cursor.furthest) = (true, keyspace::data_end());
            self.longest_ms = self.longest_ms.max(wall_ms.saturating_sub(cursor.began_ms));
        }
        is_new
    }

    /// Returns `None` unless a scan has brought all that a comparison with this horizon misses. The result says whether
    /// the peer had all its data during the scan.
    pub(super) fn supplied(&self, peer: NodeId, at: Partition, horizon_ms: u64) -> Option<bool> {
        let cursor = self.by_run.get(&(peer, run_of(at)))?;
        let counts =
            cursor.is_done && !cursor.lacking.contains(&at) && !cursor.is_stale(at, horizon_ms);
        counts.then_some(cursor.unfilled_from.is_none())
    }

    /// Drops the cursors of the run of a partition, because the run is complete.
    pub(super) fn finish(&mut self, of: Partition) {
        self.by_run.retain(|&(_, run), _| run != run_of(of));
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_length_prefixed(&keyspace::encode_partitions(self.blank.iter().copied()));
        for (&(peer, _), cursor) in &self.by_run {
            out.put_u64(peer.0);
            out.put_u16(cursor.chunk.last.get());
            for number in cursor.chunk.empty.into_iter().chain([cursor.began_ms, cursor.covers_ms])
            {
                out.put_u64(number);
            }
            out.put_u8(cursor.is_done.into());
            out.put_length_prefixed(&cursor.chunk.from);
            out.put_length_prefixed(cursor.unfilled_from.as_deref().unwrap_or_default());
            out.put_length_prefixed(&keyspace::encode_partitions(cursor.lacking.iter().copied()));
        }
    }

    /// Reads the output of [`Self::encode`], which must be the rest of the input.
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let partitions = |bits: Bytes| keyspace::decode_partitions(&bits).collect();
        let blank = partitions(reader.slice("blank partitions")?);
        let mut by_run = BTreeMap::new();
        while reader.remaining() > 0 {
            let (peer, last) = (NodeId(reader.u64("peer")?), reader.u16("last partition")?);
            let mut empty = [0; 4];
            for word in &mut empty {
                *word = reader.u64("empty partitions")?;
            }
            let (began_ms, covers_ms) = (reader.u64("start")?, reader.u64("covered time")?);
            let (is_done, from) = (reader.u8("done")? == 1, reader.slice("position")?);
            let unfilled_from =
                Some(reader.slice("unfilled position")?).filter(|it| !it.is_empty());
            let lacking = partitions(reader.slice("lacking partitions")?);
            let Some(last) = keyspace::partition(last) else { continue };
            let (furthest, chunk) = (from.clone(), BulkChunk { from, last, empty });
            let cursor =
                Cursor { chunk, is_done, began_ms, covers_ms, unfilled_from, lacking, furthest };
            by_run.insert((peer, run_of(last)), cursor);
        }
        Ok(Self { by_run, blank, is_blank_known: true, longest_ms: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn at(number: u16) -> Partition {
        keyspace::partition(number).unwrap()
    }

    /// Partition 3 has data here, and partition 4 has none.
    fn need(is_peer_filled: bool, wall_ms: u64) -> ScanNeed {
        let wanted = vec![(at(3), false), (at(4), true)];
        ScanNeed { peer: PEER, is_peer_filled, wanted, last: at(255), horizon_ms: wall_ms, wall_ms }
    }

    fn key(last: u8) -> Bytes {
        Bytes::from(vec![0, 3, last])
    }

    fn position(cursors: &BulkCursors) -> Option<Bytes> {
        cursors.next_chunk(PEER, at(0)).map(|(chunk, _)| chunk.from)
    }

    fn started() -> BulkCursors {
        let mut cursors = BulkCursors::default();
        cursors.prepare(&need(true, 0));
        assert!(cursors.advance(PEER, true, at(0), Some(key(1)), 0));
        cursors
    }

    #[test]
    fn a_scan_resumes_at_its_last_chunk_also_after_a_restart() {
        let mut cursors = started();
        cursors.reject(PEER, at(4));
        cursors.advance(PEER, false, at(0), Some(key(2)), 0);
        let mut out = BytesMut::new();
        cursors.encode(&mut out);
        let mut stored = BulkCursors::decode(&mut Reader::new(out.freeze())).unwrap();
        assert_eq!(stored.by_run, cursors.by_run);
        stored.prepare(&need(false, 1_000_000));
        assert_eq!(position(&stored), Some(key(2)));
        assert_eq!(stored.supplied(PEER, at(3), 0), None, "the scan is not done");
    }

    #[test]
    fn chunks_from_a_refilling_peer_are_read_again_once_it_has_all_data() {
        let mut cursors = started();
        cursors.advance(PEER, false, at(0), Some(key(2)), 0);
        cursors.prepare(&need(true, 0));
        assert_eq!(position(&cursors), Some(key(1)));
        assert!(!cursors.advance(PEER, false, at(0), None, 0), "a repeated chunk is no progress");
        assert_eq!(cursors.supplied(PEER, at(3), 0), Some(false));
        cursors.prepare(&need(false, 0));
        assert_eq!(position(&cursors), None, "the peer has not changed");
        cursors.prepare(&need(true, 0));
        assert_eq!(position(&cursors), Some(Bytes::from_static(&[0, 3])));
    }

    #[test]
    fn a_late_comparison_needs_a_scan_that_looks_further_ahead() {
        let mut cursors = started();
        cursors.advance(PEER, true, at(0), None, 100_000);
        assert_eq!(cursors.supplied(PEER, at(3), SOON_MS), Some(true));
        assert_eq!(cursors.supplied(PEER, at(3), 100_000), None);
        assert_eq!(cursors.supplied(PEER, at(4), 100_000), Some(true), "it was sent whole");
        cursors.prepare(&need(true, 100_000));
        assert_eq!(cursors.next_chunk(PEER, at(0)).unwrap().1, 300_000);
        cursors.advance(PEER, true, at(0), None, 200_000);
        assert_eq!(cursors.supplied(PEER, at(3), 300_000), Some(true));
    }

    #[test]
    fn a_rejected_object_repeats_the_scan_without_counting_as_progress() {
        let mut cursors = started();
        cursors.reject(PEER, at(3));
        cursors.advance(PEER, true, at(0), None, 0);
        assert_eq!(cursors.supplied(PEER, at(3), 0), None);
        assert_eq!(cursors.supplied(PEER, at(4), 0), Some(true));
        cursors.prepare(&need(true, 0));
        assert!(!cursors.advance(PEER, true, at(0), None, 0));
        assert_eq!(cursors.supplied(PEER, at(3), 0), Some(true));
    }

    #[test]
    fn a_restart_keeps_the_blank_partitions_that_no_scan_has_reached() {
        let mut cursors = BulkCursors::default();
        cursors.note_blank(|| [3, 4, 300, 301].map(at).into());
        cursors.prepare(&need(true, 0));
        cursors.advance(PEER, true, at(0), Some(key(1)), 0);
        let mut cursors = cursors.restarted(|partition| partition != at(301));
        cursors.note_blank(|| [at(9)].into());
        assert_eq!(cursors.blank, [4, 9, 300].map(at).into());
    }

    #[test]
    fn a_blank_partition_is_requested_whole_from_one_peer_only() {
        let mut cursors = BulkCursors::default();
        cursors.note_blank(|| [at(3)].into());
        for (peer, is_whole) in [(PEER, true), (NodeId(3), false)] {
            cursors.prepare(&ScanNeed { peer, ..need(true, 0) });
            assert_eq!(cursors.next_chunk(peer, at(0)).unwrap().0.is_empty(at(3)), is_whole);
        }
    }
}
