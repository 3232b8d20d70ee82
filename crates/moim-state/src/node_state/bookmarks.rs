//! Persists the positions of long jobs, so that they resume after a restart: refills and moves, the sweep, and the
//! hand-over of a removed node.
//!
//! A bookmark follows the data that it describes in the commit log. It is only an optimisation, so the node ignores
//! the bookmarks whenever they may be outdated. That is so if the cluster record has changed since, or if a later run
//! did not maintain them, as an older release does not.

use bytes::{BufMut, Bytes, BytesMut};
use moim_core::codec::{DecodeError, Put, Reader};
use moim_protocol::keyspace;
use moim_storage::{Family, Write};

use super::NodeState;
use crate::completeness::Completeness;
use crate::placement::Placement;

/// The positions of the jobs that scan this node's own data. An empty key is the start.
#[derive(Debug, Default)]
pub struct Bookmarks {
    /// The persisted key at which the sweep continues.
    pub sweep: Bytes,
    /// The persisted key at which the hand-over of a removed node continues.
    pub removal: Bytes,
    /// Whether these positions or those in [`Completeness`] must be written when the turn ends.
    pub is_changed: bool,
    is_on_disk: bool,
}

impl Bookmarks {
    /// Restores the bookmarks if the run with this `generation` wrote them under the current record.
    pub(super) fn resume(
        stored: Option<Bytes>,
        generation: u64,
        placement: &Placement,
        completeness: &mut Completeness,
    ) -> Self {
        let is_on_disk = stored.is_some();
        let decode = |stored| -> Result<_, DecodeError> {
            let mut reader = Reader::new(stored);
            let written = (reader.u64("generation")?, reader.u64("record version")?);
            if written != (generation, placement.version()) {
                return Ok(Default::default());
            }
            let positions = (reader.slice("sweep")?, reader.slice("hand-over")?);
            completeness.resume_transfers(&mut reader)?;
            Ok(positions)
        };
        let (sweep, removal) = stored.map(decode).and_then(Result::ok).unwrap_or_default();
        Self { sweep, removal, is_changed: is_on_disk, is_on_disk }
    }
}

impl NodeState {
    /// Writes the bookmarks if they have changed. Called when a turn ends.
    pub fn keep_bookmarks(&mut self) {
        self.completeness.note_blank(self.store.trees());
        let is_changed = std::mem::take(&mut self.bookmarks.is_changed);
        if !(self.completeness.take_transfer_change() | is_changed) {
            return;
        }
        let Bookmarks { sweep, removal, is_on_disk, .. } = &mut self.bookmarks;
        let (family, key) = (Family::Meta, Bytes::from_static(keyspace::META_BOOKMARKS));
        let has_any =
            !sweep.is_empty() || !removal.is_empty() || self.completeness.has_transferred();
        if has_any {
            let mut value = BytesMut::new();
            value.put_u64(self.gossip.heartbeat().generation);
            value.put_u64(self.placement.version());
            value.put_length_prefixed(sweep);
            value.put_length_prefixed(removal);
            self.completeness.encode_transfers(&mut value);
            self.store.write(Write::Put { family, key, value: value.freeze() });
        } else if *is_on_disk {
            self.store.write(Write::Delete { family, key });
        }
        *is_on_disk = has_any;
    }
}
