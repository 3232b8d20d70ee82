//! Shortens a pipeline across groups if ordinary steps serve it better than one wide step. The router sends the rest again.

use moim_commands::program::Access;
use moim_core::merkle::Place;
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Request};
use moim_protocol::program::Program;
use moim_protocol::pushes;
use moim_protocol::rule::Safeguard;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

/// This many ordinary steps in a row take about as long as one wide step, and lock nothing.
const STEPS_MAX: usize = 3;

/// This many neighbouring programs of one group are worth a step of their own.
const NEIGHBOURS_MIN: usize = 64;

/// Shortens a request that needs a wide step. Returns whether it has changed.
pub(super) fn shorten(
    request: &mut Request,
    admitted: &AdmittedRequest,
    state: &NodeState,
) -> bool {
    let namespace = request.namespace;
    let Action::Pipeline(programs) = &mut request.action else { return false };
    // A bulk command or a large program needs a step of its own.
    if let Some(at) = programs.iter().position(|it| it.is_bulk() || it.is_large()) {
        programs.truncate(at.max(1));
        return true;
    }
    // Reads lock nothing, and share their round trips.
    if programs.iter().all(|it| it.access() == Access::Read) {
        return false;
    }
    let has_groups = admitted.has_fenced_steps();
    let group_of = |slot| {
        state.placement.group_of(
            Place { partition: state.partitions_in_force().of(slot), namespace },
            admitted.voting,
        )
    };
    let share_step = |one: &Program, other: &Program| {
        if one.spans_slots() || other.spans_slots() {
            return one.spans_slots() == other.spans_slots();
        }
        let [one, other] = [one, other].map(|it| Slot::of_key(&it.keys[0]));
        one == other || (has_groups && group_of(one) == group_of(other))
    };
    let mut steps = programs.chunk_by(share_step);
    let first = steps.next().unwrap_or_default().len();
    let is_short = steps.nth(STEPS_MAX - 1).is_none();
    let length = if (is_short || first >= NEIGHBOURS_MIN) && first < programs.len() {
        first
    } else {
        // The transaction coordinator does not know which keys have blocked clients, so the removal
        // goes to its leader.
        let removals = pushes::removals(programs.iter(), |_| state.keeps(Safeguard::WaitersFirst));
        if !(1..STEPS_MAX).contains(&removals.len()) {
            return false;
        }
        let last_change =
            programs[..=removals[0]].windows(2).rposition(|it| !share_step(&it[0], &it[1]));
        last_change.map_or(first, |at| at + 1)
    };
    programs.truncate(length);
    true
}
