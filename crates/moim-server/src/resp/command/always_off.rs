//! Commands about features of Redis that are always off in Moim: following a primary, client-side caching, and pauses.
//!
//! Clients and tools check or reset these features without using them. So asking about a feature, or turning it off,
//! gets the reply that Redis gives while the feature is off. Turning it on is rejected with the reason.

use super::super::encode::Reply;
use super::refused::{self, REPLICATION, TRACKING};
use super::{Call, Decided, Step, syntax_error};

/// The id of the client that receives invalidations, while tracking is off.
const NO_REDIRECTION: Reply = Reply::Integer(-1);

/// `REPLICAOF` and `SLAVEOF`.
pub(super) fn replicaof(call: &Call<'_>) -> Decided {
    if call.is(1, "NO") && call.is(2, "ONE") {
        return Ok(Step::Done(Reply::OK));
    }
    Err(refused::because(call.command, REPLICATION))
}

/// `CLIENT TRACKING ON | OFF [option…]`. As in Redis, the options have no effect with `OFF`.
pub(super) fn tracking(call: &Call<'_>) -> Decided {
    if call.is(2, "ON") {
        return Err(refused::because(call.command, TRACKING));
    }
    let mut at = 3;
    while at < call.len() {
        let is_among = |options: &[&str]| options.iter().any(|option| call.is(at, option));
        at += match () {
            () if is_among(&["BCAST", "OPTIN", "OPTOUT", "NOLOOP"]) => 1,
            () if is_among(&["REDIRECT", "PREFIX"]) && at + 1 < call.len() => 2,
            () => return Err(syntax_error()),
        };
    }
    if call.is(2, "OFF") { Ok(Step::Done(Reply::OK)) } else { Err(syntax_error()) }
}

pub(super) fn trackinginfo(_call: &Call<'_>) -> Decided {
    Ok(Step::Done(Reply::map([
        ("flags", Reply::Set(vec![Reply::word("off")])),
        ("redirect", NO_REDIRECTION),
        ("prefixes", Reply::Array(Vec::new())),
    ])))
}

pub(super) fn getredir(_call: &Call<'_>) -> Decided {
    Ok(Step::Done(NO_REDIRECTION))
}
