//! The deadlines of the keys that a step has read (see `expiry`).

use std::collections::BTreeSet;

use moim_core::object::Header;
use moim_protocol::pubsub::Publication;
use moim_state::node_state::{NodeState, field_deadline_ms, key_deadline_ms};

/// The deadlines of the keys that a step has read.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// The time, and the position of the key among the step's reads.
    pub(super) of_keys: BTreeSet<(u64, usize)>,
    pub(super) of_fields: BTreeSet<(u64, usize)>,
    /// Whether the step removes expired fields. One that only reads for clients does not, so that it needs no write.
    pub(super) removes_fields: bool,
    /// The events of those removals, which wait for the step's writes.
    pub(super) messages: Vec<Publication>,
}

impl Expiries {
    pub(super) fn note(&mut self, at: usize, header: &Header, announces: bool) {
        let key_ms = announces.then(|| key_deadline_ms(header)).flatten();
        self.of_keys.extend(key_ms.map(|deadline_ms| (deadline_ms, at)));
        self.of_fields.extend(field_deadline_ms(header).map(|deadline_ms| (deadline_ms, at)));
    }

    /// Drops the deadlines of a key that is read again.
    pub(super) fn forget(&mut self, at: usize) {
        self.of_keys.retain(|&(_, other)| other != at);
        self.of_fields.retain(|&(_, other)| other != at);
    }

    /// Drops the events of the removals, which were rejected.
    pub(super) fn discard_messages(&mut self) {
        self.messages.clear();
    }

    /// Publishes the events of the removals, which have been acknowledged.
    pub(super) fn publish(&mut self, state: &mut NodeState) {
        state.outbox.publish(self.messages.drain(..));
    }
}
