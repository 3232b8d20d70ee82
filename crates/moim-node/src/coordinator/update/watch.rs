//! Checks whether a key has changed since a client watched it with `WATCH`.

use moim_core::clock::Hlc;
use moim_core::object::{Context, Header};
use moim_core::ring::Partition;

use crate::program::Watched;
use crate::turn::Turn;

/// Compares the version that the client saw with the one that the step has read.
pub(super) fn is_unchanged(
    watched: &Watched,
    held: Option<&Header>,
    partition: Partition,
    turn: &Turn,
) -> bool {
    let versions = held.into_iter().flat_map(Header::version_headers);
    let live = versions.filter(|version| version.is_live(turn.now.wall_ms)).last();
    if live.map(|version| version.dot) != watched.live {
        return false;
    }
    // The key may have been written, deleted and forgotten since the watch. That is impossible only
    // if the time up to which deletions can be forgotten is earlier than the watch.
    let forgotten_ms = turn.copies.complete_until(partition).millis();
    let is_remembered =
        forgotten_ms.saturating_add(turn.options.max_clock_skew_ms) < watched.since_ms;
    let Some(held) = held else { return is_remembered };
    if watched.context == Some(held.context()) {
        return true;
    }
    match (held.unchanged_since(), &watched.context) {
        (Some(Hlc::ZERO), _) => is_remembered,
        (Some(changed), Some(Context::Lww(seen))) => changed <= *seen,
        _ => false,
    }
}
