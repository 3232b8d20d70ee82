//! The methods of [`Keys`] that read and write streams.

use moim_core::object::Contents;
use moim_core::object::stream::{IdLane, Stream};

use super::{Keys, View};
use crate::{Kind, Reply};

/// The most bytes by which deliveries may take a stream beyond the limit of a collection.
const DELIVERY_BYTES_MAX: u64 = 16 << 20;

impl View for Stream {
    fn into_contents(self) -> Contents {
        Self::into_contents(self)
    }
}

impl Keys {
    /// The key's stream, or `None` if the key is missing. Fails with `WRONGTYPE` for another type.
    pub fn stream(&mut self, key: &[u8]) -> Result<Option<Stream>, Reply> {
        self.contents(key, Kind::Stream).map(Stream::of)
    }

    /// Saves a stream whose entries were delivered or claimed. It may exceed the limit of a collection, so that consumers
    /// can still drain a stream that producers have filled.
    pub(crate) fn save_deliveries(&mut self, key: &[u8], stream: Stream) -> Result<(), Reply> {
        let limit_bytes = self.rules.collection_bytes_max;
        let raised_bytes = limit_bytes.saturating_add(limit_bytes.min(DELIVERY_BYTES_MAX));
        // A refusal must name the usual limit.
        if stream.contents().size().memory_bytes() <= raised_bytes {
            self.rules.collection_bytes_max = raised_bytes;
        }
        let saved = self.save(key, stream);
        self.rules.collection_bytes_max = limit_bytes;
        saved
    }

    /// Sets the lane in which `XADD` generates ids. The default is that of the key's first owner.
    #[must_use]
    pub fn with_id_lane(self, id_lane: IdLane) -> Self {
        Self { id_lane, ..self }
    }

    pub(crate) fn id_lane(&self) -> IdLane {
        self.id_lane
    }

    /// Tells the run's commands whether the client's node waits if they find nothing.
    pub(crate) fn set_wants_wake_up(&mut self, wants_wake_up: bool) {
        self.run.wants_wake_up = wants_wake_up;
    }

    pub(crate) fn wants_wake_up(&self) -> bool {
        self.run.wants_wake_up
    }
}
