//! Chooses the voters of a request from its levels, or from its hidden key.

use moim_core::hidden::{Region, is_hidden};
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Request};
use moim_protocol::namespace::Namespace;
use moim_protocol::route::Voting;

use super::NodeState;
use crate::admitted::{Placing, VotingRule};
use crate::locks::LockRequest;

/// The read and write levels of a request. A consistent namespace has only its own.
#[inline]
pub fn levels_of(request: &Request, policy: &Namespace) -> (Level, Level) {
    if policy.is_consistent() {
        return (policy.r, policy.w);
    }
    (request.r.unwrap_or(policy.r), request.w.unwrap_or(policy.w))
}

#[inline]
pub fn placing_of(request: &Request, policy: &Namespace, state: &NodeState) -> Placing {
    let (r, w) = levels_of(request, policy);
    let reads_locally = r.is_local() && request.action.is_read();
    let is_all_local = match request.action {
        Action::Get | Action::Peek | Action::Fetch | Action::GetEach(..) => r.is_local(),
        Action::Put { .. } | Action::Delete { .. } => w.is_local(),
        Action::Update(_) | Action::Run(_) | Action::Pipeline(_) => {
            reads_locally || (r.is_local() && w.is_local())
        }
        _ => false,
    };
    Placing {
        replication: state.placement.replication(policy),
        rule: if is_hidden(&request.key) {
            rule_for_hidden(request, state)
        } else {
            VotingRule::Levels
        },
        has_local_level: reads_locally || (w.is_local() && request.w.is_some()),
        is_all_local,
        is_in_group: false,
        is_narrow: false,
        wider_levels: None,
    }
}

/// A wide step keeps the voters with which it began, so that one group decides each of its keys.
fn rule_for_hidden(request: &Request, state: &NodeState) -> VotingRule {
    if state.store.locks.is_foreign(&request.key) {
        VotingRule::Fixed(Voting::Merging)
    } else if Region::of_key(&request.key).is_some() {
        VotingRule::Fixed(Voting::Regional)
    } else {
        VotingRule::SharedKey {
            is_merging: request.action.programs().first().is_some_and(LockRequest::is_merging_in),
        }
    }
}

#[inline]
pub fn voting_by(placing: Placing, policy: &Namespace, state: &NodeState) -> Voting {
    let by_levels = placing.replication.voting(placing.has_local_level);
    match placing.rule {
        VotingRule::Fixed(voting) => voting,
        VotingRule::SharedKey { is_merging }
            if by_levels == Voting::Regional || state.placement.has_regional_groups(policy) =>
        {
            if is_merging {
                Voting::Merging
            } else {
                Voting::Global
            }
        }
        VotingRule::Levels | VotingRule::SharedKey { .. } => by_levels,
    }
}

/// The voters that a request would get on this node.
pub fn voting_for(request: &Request, state: &NodeState) -> Option<Voting> {
    let policy = state.placement.policy(request.namespace)?;
    Some(voting_by(placing_of(request, policy, state), policy, state))
}
