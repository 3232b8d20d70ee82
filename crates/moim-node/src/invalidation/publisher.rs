//! Sends the changes of this node's store to its subscribers, in one numbered stream for each.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::keyspace;
use moim_protocol::tracking::{Notice, TrackingMessage, VersionHash};
use moim_state::store::{Observation, Observed};
use moim_state::node_state::Turn;

use super::expiries::Expiries;
use super::{is_linked, patience_ms, send};

/// The notices of one turn travel together until they take this many bytes.
const MESSAGE_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Publisher {
    streams: VecMap<NodeId, Stream>,
    expiries: Expiries,
}

#[derive(Debug, Default)]
struct Stream {
    id: u64,
    next_number: u64,
    renewed_mono_ms: u64,
    unsent: Vec<Notice>,
    unsent_bytes: usize,
    /// Whether a message must be sent in this turn, even an empty one.
    is_due: bool,
}

impl Stream {
    fn add(&mut self, to: NodeId, notice: Notice, turn: &mut Turn) {
        self.unsent_bytes += notice.weight();
        self.unsent.push(notice);
        self.is_due = true;
        if self.unsent_bytes >= MESSAGE_BYTES {
            self.flush(to, turn);
        }
    }

    fn flush(&mut self, to: NodeId, turn: &mut Turn) {
        let (number, notices) = (self.next_number, std::mem::take(&mut self.unsent));
        (self.next_number, self.unsent_bytes, self.is_due) = (number + 1, 0, false);
        send(to, TrackingMessage::Notices { stream: self.id, number, notices }, turn);
    }
}

impl Publisher {
    pub(super) fn on_subscribe(&mut self, from: NodeId, turn: &mut Turn) {
        let new = || Stream { id: turn.next_op().0, ..Stream::default() };
        let stream = self.streams.entry(from).or_insert_with(new);
        (stream.renewed_mono_ms, stream.is_due) = (turn.now.mono_ms, true);
        turn.store.observed.is_on = true;
    }

    pub(super) fn on_unsubscribe(&mut self, from: NodeId) {
        self.streams.remove(&from);
    }

    /// Ends the streams that are no longer renewed. A subscriber that returns gets a stream with another id.
    pub(super) fn on_tick(&mut self, turn: &Turn) {
        let oldest_ms = turn.now.mono_ms.saturating_sub(2 * patience_ms(turn));
        self.streams.retain(|&node, it| is_linked(node, turn) && it.renewed_mono_ms >= oldest_ms);
    }

    /// Makes all subscribers drop their clients' caches.
    pub(super) fn report_gap(&mut self) {
        self.expiries = Expiries::default();
        for stream in self.streams.values_mut() {
            (stream.next_number, stream.is_due) = (stream.next_number + 1, true);
        }
    }

    /// Adds a notice to one stream. A node without a stream needs none, because its next stream begins with a gap.
    pub(super) fn add(&mut self, to: NodeId, notice: Notice, turn: &mut Turn) {
        if let Some(stream) = self.streams.get_mut(&to) {
            stream.add(to, notice, turn);
        }
    }

    pub(super) fn advance(&mut self, turn: &mut Turn) {
        if self.streams.is_empty() {
            (self.expiries, turn.store.observed) = (Expiries::default(), Observed::default());
            return;
        }
        for observation in std::mem::take(&mut turn.store.observed.list) {
            self.on_observation(observation, turn);
        }
        while let Some(key) = self.expiries.pop_due(turn.now.wall_ms) {
            self.announce(&key, VersionHash::NONE, turn);
        }
        if self.expiries.has_missed(turn.now.wall_ms) {
            self.report_gap();
        }
        for (&to, stream) in self.streams.iter_mut().filter(|(_, it)| it.is_due) {
            stream.flush(to, turn);
        }
    }

    fn on_observation(&mut self, observation: Observation, turn: &mut Turn) {
        match observation {
            Observation::Changed(key, version) => {
                self.expiries.remove(&key);
                self.announce(&key, version, turn);
            }
            // A read may have returned a fallback's copy although the owners had a later one.
            Observation::Removed(key) => {
                if keyspace::place_of(&key)
                    .is_some_and(|(place, ..)| !turn.placement.owns_place(place))
                {
                    self.announce(&key, VersionHash::NONE, turn);
                }
            }
            Observation::Expires(key, deadline_ms) => {
                self.expiries.add(&key, deadline_ms, turn.now.wall_ms, &turn.options);
            }
            Observation::Dropped => self.report_gap(),
            Observation::Addressed(to, notice) => self.add(to, notice, turn),
        }
    }

    fn announce(&mut self, data_key: &Bytes, version: VersionHash, turn: &mut Turn) {
        let Some((place, _, key)) = keyspace::place_of(data_key) else { return };
        for (&to, stream) in &mut self.streams {
            stream.add(
                to,
                Notice::Changed(place.namespace, data_key.slice_ref(key), version),
                turn,
            );
        }
    }
}
