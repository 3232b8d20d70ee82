//! Sends the changes of this node's store to its subscribers, in one numbered stream for each.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::keyspace;
use moim_protocol::tracking::{Notice, TrackingMessage, VersionHash};
use moim_state::node_state::NodeState;
use moim_state::store::{Observation, Observed};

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
    fn add(&mut self, to: NodeId, notice: Notice, state: &mut NodeState) {
        self.unsent_bytes += notice.weight();
        self.unsent.push(notice);
        self.is_due = true;
        if self.unsent_bytes >= MESSAGE_BYTES {
            self.flush(to, state);
        }
    }

    fn flush(&mut self, to: NodeId, state: &mut NodeState) {
        let (number, notices) = (self.next_number, std::mem::take(&mut self.unsent));
        (self.next_number, self.unsent_bytes, self.is_due) = (number + 1, 0, false);
        send(to, TrackingMessage::Notices { stream: self.id, number, notices }, state);
    }
}

impl Publisher {
    pub(super) fn on_subscribe(&mut self, from: NodeId, state: &mut NodeState) {
        let new = || Stream { id: state.next_op().0, ..Stream::default() };
        let stream = self.streams.entry(from).or_insert_with(new);
        (stream.renewed_mono_ms, stream.is_due) = (state.now.mono_ms, true);
        state.store.observed.is_on = true;
    }

    pub(super) fn on_unsubscribe(&mut self, from: NodeId) {
        self.streams.remove(&from);
    }

    /// Ends the streams that are no longer renewed. A subscriber that returns gets a stream with another id.
    pub(super) fn on_tick(&mut self, state: &NodeState) {
        let oldest_ms = state.now.mono_ms.saturating_sub(2 * patience_ms(state));
        self.streams.retain(|&node, it| is_linked(node, state) && it.renewed_mono_ms >= oldest_ms);
    }

    /// Makes all subscribers drop their clients' caches.
    pub(super) fn report_gap(&mut self) {
        self.expiries = Expiries::default();
        for stream in self.streams.values_mut() {
            (stream.next_number, stream.is_due) = (stream.next_number + 1, true);
        }
    }

    /// Adds a notice to one stream. A node without a stream needs none, because its next stream begins with a gap.
    pub(super) fn add(&mut self, to: NodeId, notice: Notice, state: &mut NodeState) {
        if let Some(stream) = self.streams.get_mut(&to) {
            stream.add(to, notice, state);
        }
    }

    pub(super) fn advance(&mut self, state: &mut NodeState) {
        if self.streams.is_empty() {
            (self.expiries, state.store.observed) = (Expiries::default(), Observed::default());
            return;
        }
        for observation in std::mem::take(&mut state.store.observed.list) {
            self.on_observation(observation, state);
        }
        while let Some(key) = self.expiries.pop_due(state.now.wall_ms) {
            self.announce(&key, VersionHash::NONE, state);
        }
        if self.expiries.has_missed(state.now.wall_ms) {
            self.report_unnamed_expiry(state);
        }
        for (&to, stream) in self.streams.iter_mut().filter(|(_, it)| it.is_due) {
            stream.flush(to, state);
        }
    }

    fn report_unnamed_expiry(&mut self, state: &mut NodeState) {
        self.expiries = Expiries::default();
        for (&to, stream) in &mut self.streams {
            stream.add(to, Notice::UnnamedExpiry, state);
        }
    }

    fn on_observation(&mut self, observation: Observation, state: &mut NodeState) {
        match observation {
            Observation::Changed(key, version) => {
                self.expiries.remove(&key);
                self.announce(&key, version, state);
            }
            // A read may have returned a fallback's copy although the owners had a later one.
            Observation::Removed(key) => {
                if keyspace::place_of(&key)
                    .is_some_and(|(place, ..)| !state.placement.owns_place(place))
                {
                    self.announce(&key, VersionHash::NONE, state);
                }
            }
            Observation::Expires(key, deadline_ms) => {
                self.expiries.add(&key, deadline_ms, state.now.wall_ms, &state.options);
            }
            Observation::Dropped => self.report_gap(),
            Observation::Addressed(to, notice) => self.add(to, notice, state),
        }
    }

    fn announce(&mut self, data_key: &Bytes, version: VersionHash, state: &mut NodeState) {
        let Some((place, _, key)) = keyspace::place_of(data_key) else { return };
        for (&to, stream) in &mut self.streams {
            stream.add(
                to,
                Notice::Changed(place.namespace, data_key.slice_ref(key), version),
                state,
            );
        }
    }
}
