//! The earlier writes by which a revision ranks against the other writes of its key.

use moim_core::clock::{Dot, Hlc};
use moim_core::merkle::Place;
use moim_core::object::{Header, Stamp};
use moim_protocol::limits::is_eviction;
use moim_protocol::membership::FeatureLevel;
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::Safeguard;
use moim_state::node_state::NodeState;

use super::step::StepKey;

/// Whether a change of only the deadline ranks at the last change of the value.
pub(super) fn marks_refreshes(state: &NodeState) -> bool {
    !state.has_bug(Mutation::RefreshesAsChanges)
}

/// The blind write on which a revision of `held` is based. If the key was missing, the base is
/// above every forgotten deletion and below every write in progress.
pub(super) fn base_of(
    place: Place,
    key: &[u8],
    held: Option<&Header>,
    complete: Hlc,
    state: &NodeState,
) -> Option<Stamp> {
    if state.has_bug(Mutation::RevisionsAsWrites) {
        return None;
    }
    let may_be_outdated = |held: &Header| {
        is_eviction(held)
            || (Some(held.written()) < forgotten_early(place, key, state)
                && held.created_ms(state.now.wall_ms).is_none())
    };
    match held {
        None => floor_of(place, key, complete, state),
        // Another owner may have a later eviction time, or may have forgotten a later deletion.
        Some(held) if may_be_outdated(held) => {
            held.base().max(floor_of(place, key, complete, state))
        }
        Some(held) => held.base(),
    }
}

/// The base for a write to a missing key, whose read was `complete` up to this time. Returns `None`
/// if the write must be independent.
pub(super) fn floor_of(
    place: Place,
    key: &[u8],
    complete: Hlc,
    state: &NodeState,
) -> Option<Stamp> {
    // An evicting namespace forgets no deletion after its eviction time, and a read of a missing key returns that time.
    if state.evicts(place.namespace) && !moim_core::hidden::is_hidden(key) {
        return Some(Stamp { written: Hlc::ZERO, dot: Dot::LAST });
    }
    let partition = place.partition;
    let written = if state.has_bug(Mutation::RevisionsOfNothingFirst) {
        Hlc::ZERO
    } else {
        state.completeness.complete_until(partition).max(complete)
    };
    let written = written.max(forgotten_early(place, key, state).unwrap_or_default());
    // A removed owner may still hand over older values. A base below them would let them replace
    // this write.
    let lost_ms = state.record().and_then(|record| record.lost_since_ms(partition));
    let is_below = |lost_ms: u64| written.millis() <= lost_ms + state.options.max_clock_skew_ms;
    (!lost_ms.is_some_and(is_below)).then_some(Stamp { written, dot: Dot::LAST })
}

/// Whether a new value creates the key, and ranks at its own time. An earlier deletion that the step
/// has missed then does not remove it. A replica of version 0.7.0 would order a plain write that
/// the step has missed before such a value, so this needs feature level 7.
pub(super) fn ranks_at_creation(step_key: &StepKey, state: &NodeState) -> bool {
    let wall_ms = state.now.wall_ms;
    let is_missing = match &step_key.held {
        None => true,
        Some(Header::Lww(version)) => !version.is_live(wall_ms),
        // An emptied collection keeps its base, because each new base adds a writer to its head.
        Some(Header::Collection(held)) => (1..=wall_ms).contains(&held.expires_ms()),
        Some(Header::Siblings(_)) => false,
    };
    is_missing
        && state.may_miss_writes(step_key.target.namespace)
        && state.feature_level() >= FeatureLevel::SEVEN
        && !moim_core::hidden::is_unlisted(step_key.target.key())
}

/// Raises the base of a new value to the present, if that value [`ranks_at_creation`].
pub(super) fn raised_for_creation(base: Stamp, step_key: &StepKey, state: &mut NodeState) -> Stamp {
    if !ranks_at_creation(step_key, state) {
        return base;
    }
    base.max(Stamp { written: state.stamp(), dot: Dot::LAST })
}

/// A time up to which owners may have forgotten deletions that were not stable. They do so under
/// `max_ttl_ms`, and they did so if the namespace has stopped evicting.
fn forgotten_early(place: Place, key: &[u8], state: &NodeState) -> Option<Hlc> {
    let mut until = state.limits.ended.get(&place.namespace).copied();
    if let Some(lifetime) = state.record().and_then(|it| it.lifetimes.get(&place.namespace))
        && state.keeps(Safeguard::FloorOfLimit)
    {
        until = until.max(Some(Hlc::from_millis(lifetime.forgotten_ms(state.now.wall_ms))));
    }
    if until.is_some() && moim_core::hidden::is_hidden(key) { None } else { until }
}

#[cfg(test)]
mod tests {
    use moim_core::ring::PartitionCount;
    use moim_state::completeness::Progress;

    use super::*;

    /// A lower base would lose against a deletion that this node has forgotten and another owner
    /// still holds.
    #[test]
    fn a_revision_of_a_missing_key_is_based_on_the_time_up_to_which_the_partition_is_complete() {
        let partition = PartitionCount::DEFAULT.partition(5).expect("a partition");
        let (mut state, complete) = (NodeState::first_of_three(), Hlc::from_millis(1_000));
        state.completeness.progress.insert(partition, Progress::complete_up_to(complete));
        let place = Place { partition, namespace: moim_core::NamespaceId(0) };
        let base = base_of(place, b"k", None, Hlc::ZERO, &state);
        assert_eq!(base, Some(Stamp { written: complete, dot: Dot::LAST }));
        let of_another_owner = Hlc::from_millis(2_000);
        let base = base_of(place, b"k", None, of_another_owner, &state);
        assert_eq!(base, Some(Stamp { written: of_another_owner, dot: Dot::LAST }));
    }
}
