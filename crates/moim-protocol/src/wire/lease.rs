//! The encoding of the messages of read leases.

use super::layout::{enums, structs};
use crate::api::Now;
use crate::lease::{Ask, Grant, LeaseMessage};

enums! {
    LeaseMessage {
        0 => Ask(ask),
        1 => Grant(grant),
        2 => Revoke,
        3 => Release,
    }
}

structs! {
    Ask { record, applied, renewal, keys };
    Grant { previous, number, renewal, recalled, promised };
    Now { mono_ms, wall_ms };
}
