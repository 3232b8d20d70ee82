//! The encoding of the messages between data centres.

use moim_core::quorum::COPIES_MAX;

use super::atomic_write;
use super::codec::{AtMost, Optional, Varint};
use super::layout::{enums, hand_written, structs};
use crate::message::AtomicWrite;
use crate::message::regions::{LagMessage, ReceiverReport, RelayedStep, SenderReport};

/// While a partition moves, a list of owners includes the next ones.
const OWNERS_MAX: usize = 2 * COPIES_MAX as usize;

type Age = Optional<Varint>;

hand_written! {
    AtomicWrite: atomic_write::put, atomic_write::take;
}

enums! {
    LagMessage {
        0 => Question { asked, wants_comparisons },
        1 => Sent(asked, report),
        2 => Received(asked, reports),
    }
}

structs! {
    RelayedStep { asker, pass_to: AtMost<OWNERS_MAX>, abridged, step };
    SenderReport { record: Varint, gap_age_ms: Age, delivered_age_ms: Age, has_hints, has_backlog };
    ReceiverReport {
        region, record: Varint, lag_ms: Age, compared_age_ms: Age, idle_age_ms: Age, has_backlog,
    };
}
