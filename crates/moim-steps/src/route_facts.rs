//! Gathers the node's facts for [`moim_protocol::route::choose`].

use moim_commands::program::ScriptCall;
use moim_commands::transfer::copy::StagedCopy;
use moim_protocol::api::Request;
use moim_protocol::route::{Facts, Kind, Reason, Refusal};
use moim_protocol::rule::FenceRule;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

/// The facts about a request in one slot. Every request needs them, so they must stay cheap.
#[inline]
pub(crate) fn within_slot(
    request: &Request,
    admitted: &AdmittedRequest,
    state: &NodeState,
) -> Facts {
    let kind = if !request.action.is_serialised() {
        Kind::Plain
    } else if request.action.is_read() {
        Kind::Read
    } else {
        Kind::Update
    };
    Facts {
        is_consistent: state.placement.is_consistent(request.namespace),
        voting: Some(admitted.voting),
        r: request.r,
        w: request.w,
        refusal: (!state.keeps(FenceRule::Fence)).then_some(Refusal::Group(Reason::Owners)),
        ..Facts::new(admitted.replication(), kind)
    }
}

/// The facts that decide whether one group can run a request across slots. A wide step adds more.
pub(crate) fn across_slots(
    request: &Request,
    admitted: &AdmittedRequest,
    state: &NodeState,
) -> Facts {
    let mut facts = within_slot(request, admitted, state);
    facts.spread = state.placement.spread_of(request, admitted.target.place(), admitted.voting);
    facts.is_one_server = state.placement.has_one_server();
    for program in request.action.programs() {
        let bytes = program.code.weight();
        facts.largest.keys = facts.largest.keys.max(program.keys.len());
        facts.largest.bytes = facts.largest.bytes.max(bytes);
        facts.total.keys += program.keys.len();
        facts.total.bytes += bytes;
        facts.has_staged_copy |= StagedCopy::of_code(&program.code).is_some();
        if facts.kind == Kind::Read && program.code.wants_wake_up {
            facts.kind = Kind::BlockingRead;
        }
    }
    facts
}

/// Whether a request writes only the keys that it names. A script can write others.
pub(crate) fn names_all_keys(request: &Request) -> bool {
    let mut commands = request.action.programs().iter().flat_map(|it| &it.code.commands);
    !commands.any(|it| ScriptCall::is_script(it.borrow()))
}
