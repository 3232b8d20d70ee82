//! The rounds of a survey: first the partitions in which any member has hints, then the roots of the owners' trees.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_core::merkle::Cell;
use moim_core::ring::Partition;
use moim_protocol::api::{Failure, Outcome};
use moim_protocol::objects::{Objects, Part, Summary};
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

use super::{NextAction, Silence, members};

/// The answers of a survey so far.
#[derive(Debug)]
pub(super) struct SurveyRead {
    partitions: RangeInclusive<Partition>,
    /// The question of the current round, if one has begun.
    asked: Option<Part>,
    hinted: BTreeSet<Partition>,
    /// The roots of each member, in the order of their partitions.
    roots: VecMap<NodeId, Vec<(Partition, Cell)>>,
}

impl SurveyRead {
    pub(super) fn new(partitions: RangeInclusive<Partition>) -> Self {
        Self { partitions, asked: None, hinted: BTreeSet::new(), roots: VecMap::new() }
    }

    pub(super) fn add(&mut self, from: NodeId, partitions: Vec<(Partition, Cell)>) {
        if self.asked == Some(Part::Roots) {
            self.roots.insert(from, partitions);
        } else {
            self.hinted.extend(partitions.into_iter().map(|(partition, _)| partition));
        }
    }

    pub(super) fn step(
        &mut self,
        admitted: &AdmittedRequest,
        silence: &Silence,
        state: &NodeState,
    ) -> NextAction {
        let part = match self.asked {
            None => Part::HintedPartitions,
            Some(Part::HintedPartitions) => Part::Roots,
            Some(_) => {
                let all = state.partitions_in_force().all();
                let range = all.filter(|partition| self.partitions.contains(partition));
                let summaries = range.map(|at| self.summary(at, admitted, silence, state));
                return NextAction::Finish(match summaries.collect() {
                    Ok(summaries) => Outcome::Objects(Box::new(Objects::Survey(summaries))),
                    Err(failure) => failure,
                });
            }
        };
        self.asked = Some(part.clone());
        NextAction::Ask(members(state).map(|node| (node, part.clone())).collect())
    }

    fn summary(
        &self,
        partition: Partition,
        admitted: &AdmittedRequest,
        silence: &Silence,
        state: &NodeState,
    ) -> Result<Summary, Outcome> {
        let policy = state.placement.policy(admitted.target.namespace);
        let policy = policy.ok_or(Outcome::Failed(Failure::NoSuchNamespace))?;
        let (owners, sets) = state.placement.owners_for(partition, policy);
        let (mut roots, mut unready) = (Vec::new(), Vec::new());
        for &owner in &owners[..usize::from(sets.in_force)] {
            let of_owner = self.roots.get(&owner).map_or_default(Vec::as_slice);
            match of_owner.binary_search_by_key(&partition, |(at, _)| *at) {
                Ok(at) => roots.push(of_owner[at].1),
                Err(_) => unready.push(owner),
            }
        }
        let coverage = silence.coverage(admitted, (&owners, sets), &unready, state)?;
        let is_agreed =
            !self.hinted.contains(&partition) && roots.windows(2).all(|pair| pair[0] == pair[1]);
        let root = roots.first().copied().unwrap_or_default();
        let values = roots.iter().map(|root| root.count).max().unwrap_or(0);
        Ok(Summary { partition, values, fingerprint: is_agreed.then_some(root.sum), coverage })
    }
}
