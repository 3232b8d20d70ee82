//! The time up to which anti-entropy has brought the writes of another region.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::ring::{Copies, Partition};
use moim_protocol::namespace::Namespace;
use moim_state::node_state::NodeState;
use moim_state::owners::{majority, meets_every_majority};
use smallvec::SmallVec;

use super::moment::Moment;

/// Returns the time up to which this node has the writes that the sorted `senders` acknowledged.
pub(super) fn by_node(senders: &[NodeId], state: &NodeState) -> Moment {
    let owned = owner_lists(state).filter(|(.., owners)| owners.contains(&state.own()));
    let times = owned.map(|(policy, partition, owners)| {
        if !state.completeness.is_filled(partition) {
            return Moment::NEVER;
        }
        of_partition(policy, partition, owners, senders, state).max(complete(partition, state))
    });
    times.fold(Moment::now(state), Moment::min)
}

/// Returns the time that every majority of each partition's `local` owners has reached.
pub(super) fn by_region(
    local: &[NodeId],
    of_node: impl Fn(NodeId) -> Moment,
    state: &NodeState,
) -> Moment {
    let times = owner_lists(state).filter_map(|(.., owners)| {
        let here = owners.iter().copied().filter(|it| local.binary_search(it).is_ok());
        let copies = here.clone().count();
        nth_earliest(here.map(&of_node), copies + 1 - meets_every_majority(copies))
    });
    times.fold(Moment::now(state), Moment::min)
}

/// Lists the current owners of each partition, once for all namespaces that are placed alike.
fn owner_lists(state: &NodeState) -> impl Iterator<Item = (&Namespace, Partition, &[NodeId])> {
    let placement = &state.placement;
    let mut policies: Vec<&Namespace> = Vec::new();
    for policy in placement.namespaces().all().filter(|it| !it.is_consistent()) {
        let includes =
            |it: &&Namespace| it.n == policy.n && it.w == policy.w && it.only_slot().is_none();
        if !policies.iter().any(includes) {
            policies.push(policy);
        }
    }
    policies.into_iter().flat_map(move |policy| {
        let namespace = policy.id();
        let partitions = placement.ring().into_iter().flat_map(|ring| ring.partitions().all());
        partitions.filter_map(move |partition| {
            let (owners, sets) = placement.owner_sets_of(Place { partition, namespace })?;
            Some((policy, partition, &owners[..usize::from(sets.in_force)]))
        })
    })
}

/// Returns a time after which this node has compared a partition with the owners that it reaches,
/// and with one owner of every quorum that the senders can have used.
fn of_partition(
    policy: &Namespace,
    partition: Partition,
    owners: &[NodeId],
    senders: &[NodeId],
    state: &NodeState,
) -> Moment {
    let now = Moment::now(state);
    let with = |owner: NodeId| {
        if owner == state.own() {
            return now;
        }
        if state.gossip.is_refilling(owner) {
            // It may have lost writes that it has acknowledged.
            return Moment::NEVER;
        }
        let since = state.completeness.comparisons.equal_at(owner, partition, state.passed_ms());
        since.and_then(|it| state.mono_ms_before(it)).map_or(Moment::NEVER, Moment::at)
    };
    let all: SmallVec<_, 9> = owners.iter().map(|&owner| (owner, with(owner))).collect();
    let with_quorums_of = |is_voter: &dyn Fn(NodeId) -> bool| {
        let times = all.iter().filter(|(owner, _)| is_voter(*owner)).map(|&(_, time)| time);
        let copies = u8::try_from(times.clone().count()).ok().filter(|&it| it > 0)?;
        nth_earliest(times, policy.w.resolve(copies).min(majority(copies)).into())
    };
    let has_local_levels = matches!(policy.n, Copies::Within(_));
    let local = with_quorums_of(&|it| has_local_levels && senders.binary_search(&it).is_ok());
    let is_local = policy.w.is_local() && local.is_some();
    let global = if is_local { None } else { with_quorums_of(&|_| true) };
    let may_count = |it: NodeId| {
        !is_local || senders.binary_search(&it).is_ok() || state.remote_region_of(it).is_none()
    };
    // The lag does not wait for a refilling owner, because a refill can take hours.
    let is_reached = |it: NodeId| state.is_linked(it) && !state.gossip.is_refilling(it);
    let reached = all.iter().filter(|&&(owner, _)| is_reached(owner) && may_count(owner));
    reached.map(|&(_, time)| time).chain(local).chain(global).fold(now, Moment::min)
}

/// Returns the time up to which a partition is complete (see `stability`). It survives a restart.
fn complete(partition: Partition, state: &NodeState) -> Moment {
    let until = state.completeness.complete_until(partition);
    if until == Hlc::ZERO || state.avoids_stamps() {
        return Moment::NEVER;
    }
    let age_ms = state.now.wall_ms.saturating_sub(until.millis());
    Moment::now(state).minus(age_ms + 2 * state.options.max_clock_skew_ms)
}

/// Returns the time at this position, which counts from 1.
fn nth_earliest(times: impl Iterator<Item = Moment>, position: usize) -> Option<Moment> {
    let mut times: SmallVec<Moment, 9> = times.collect();
    times.sort_unstable();
    times.get(position.checked_sub(1)?).copied()
}
