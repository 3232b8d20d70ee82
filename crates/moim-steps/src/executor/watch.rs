//! Checks whether a key has changed since a client watched it with `WATCH`.

use moim_core::clock::Hlc;
use moim_core::object::{Context, Header};
use moim_protocol::program::Watched;
use moim_state::node_state::NodeState;

/// Compares the version that the client saw with the one that the step has read.
/// Deletions up to `complete` may have been forgotten.
pub(crate) fn is_unchanged(
    watched: &Watched,
    held: Option<&Header>,
    complete: Hlc,
    state: &NodeState,
) -> bool {
    let versions = held.into_iter().flat_map(Header::version_headers);
    let live = versions.filter(|version| version.is_live(state.now.wall_ms)).last();
    // A hash has no value once all its fields have expired.
    let live = live.filter(|_| held.is_some_and(|it| it.created_ms(state.now.wall_ms).is_some()));
    if live.map(|version| version.dot) != watched.live {
        return false;
    }
    // The key may have been written, deleted and forgotten since the watch. That is impossible only
    // if the time up to which deletions can be forgotten is earlier than the watch.
    let is_before_watch = |time: Hlc| {
        time.millis().saturating_add(state.options.max_clock_skew_ms) < watched.since_ms
    };
    let is_remembered = is_before_watch(complete);
    let Some(held) = held else { return is_remembered };
    if watched.context == Some(held.context()) {
        return true;
    }
    // The eviction time also rises because of other keys.
    if moim_protocol::limits::is_eviction(held) {
        return is_remembered && is_before_watch(held.written());
    }
    match (held.unchanged_since(), &watched.context) {
        (Some(Hlc::ZERO), _) => is_remembered,
        (Some(changed), Some(Context::Lww(seen))) => changed <= *seen,
        // The replicas that the client asked had already forgotten this deletion or expired value.
        (_, None) => is_remembered && is_before_watch(held.last_change()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use moim_core::clock::Dot;
    use moim_core::object::{Content, Version};

    use super::*;

    #[test]
    fn an_old_deletion_that_only_some_replicas_remember_is_no_change() {
        let (state, since_ms) = (NodeState::first_of_three(), 100_000);
        let watched = Watched { key: 0, context: None, live: None, since_ms };
        let earliest_concurrent_ms = since_ms - state.options.max_clock_skew_ms;
        for content in [Content::Deleted, Content::Dropped] {
            for (written_ms, expected) in [
                (earliest_concurrent_ms - 1, true),
                (earliest_concurrent_ms, false),
                (since_ms + 1, false),
            ] {
                let held = Header::Lww(Version {
                    written: Hlc::from_millis(written_ms),
                    dot: Dot::LAST,
                    created_ms: written_ms,
                    expires_ms: 0,
                    content: content.clone(),
                    base: None,
                    item: moim_core::object::ItemMeta::NONE,
                });
                assert_eq!(
                    is_unchanged(&watched, Some(&held), Hlc::ZERO, &state),
                    expected,
                    "{held:?}"
                );
            }
        }
    }
}
