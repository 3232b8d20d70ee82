//! The encoding of the messages of client-side caching.

use super::layout::{enums, hand_written};
use crate::tracking::{Caller, Notice, Redirection, TrackingMessage};

enums! {
    TrackingMessage {
        0 => Subscribe,
        1 => Unsubscribe,
        2 => Notices { stream, number, notices },
        3 => Redirection(request, target) as (Redirection::Attach { request, target }),
        4 => Redirection(request) as (Redirection::Attached(request)),
        5 => Redirection(request) as (Redirection::NotFound(request)),
        6 => Redirection(target) as (Redirection::Detach(target)),
        7 => Redirection(target) as (Redirection::Closed(target)),
    }
    Notice {
        0 => Changed(namespace, key, version),
        1 => Wrote(caller, version),
        2 => Read(caller, key),
        3 => Redirected(target, key) as (target, Some(key)),
        4 => Redirected(target) as (target, None),
        5 => UnnamedExpiry,
    }
}

hand_written! {
    Caller: |out, caller| caller.encode(out), Caller::decode;
}
