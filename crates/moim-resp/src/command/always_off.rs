//! Commands about features of Redis that are always off in Moim, such as following a primary.
//!
//! Clients and tools check or reset these features without using them. So asking about a feature, or turning it off,
//! gets the reply that Redis gives while the feature is off. Turning it on is rejected with the reason.

use super::super::encode::Reply;
use super::refused::{self, REPLICATION};
use super::{Call, Decided, Route};

/// `REPLICAOF` and `SLAVEOF`.
pub(super) fn replicaof(call: &Call<'_>) -> Decided {
    if call.is(1, "NO") && call.is(2, "ONE") {
        return Ok(Route::Done(Reply::OK));
    }
    Err(refused::because(call.command, REPLICATION))
}
