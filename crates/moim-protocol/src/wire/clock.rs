//! The encoding of the messages with which nodes compare their clocks.

use super::layout::{enums, structs};
use crate::message::clock::{ClockMessage, ClockQuestion, ClockReport, Trust};

enums! {
    ClockMessage {
        0 => Question(question),
        1 => Answer(question, report),
    }
    Trust {
        0 => Doubtful,
        1 => Unconfirmed,
        2 => Corrected,
        3 => Confirmed,
    }
}

structs! {
    ClockQuestion { mono_ms, jumps };
    ClockReport { machine_ms, node_ms, trust };
}
