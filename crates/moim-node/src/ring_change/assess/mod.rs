//! Checks a change before it starts.
//!
//! The checks compare the current record with the one that the change would produce, using a fresh
//! report from each member ([`Survey`]). A change that would destroy data, or that cannot finish,
//! gets a *refusal*, which the operator can override. A change that only lowers safety gets a
//! *warning*. The node applies any valid change that it is given, so enforcing the result is up to
//! the caller.
//!
//! | file | checks |
//! |---|---|
//! | `copies` | lost copies, fewer copies, unreachable levels, zones and data centres |
//! | `majorities` | the majorities of consistent groups |
//! | `room` | the disk space of the members that receive data |
//! | `share` | whether a server's share can follow its new weight |
//! | `fitness` | the report that this node gives to others |

mod copies;
mod fitness;
mod majorities;
mod room;
mod share;

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_core::ring::{Partition, Ring};
use moim_protocol::api::ReplicaError;
use moim_protocol::membership::{Change, ClusterRecord};
use moim_protocol::namespace::{Namespace, Namespaces};
use moim_protocol::status::MoveProgress;
use moim_protocol::status::changes::{self, Assessment, Obstacle, Survey};
use moim_protocol::status::heat::HeatReport;
use moim_state::node_state::NodeState;

use super::{RingChange, plan, waiting};

pub(crate) use fitness::sample_places;

/// The most namespaces that one message names.
const NAMED_MAX: usize = 3;

/// A change, with everything that the checks need to know about it.
struct Proposal<'a> {
    changes: &'a [Change],
    /// The current record, and the one that would start the change.
    before: &'a ClusterRecord,
    after: &'a ClusterRecord,
    namespaces_before: Namespaces,
    namespaces_after: Namespaces,
    survey: &'a Survey,
    /// The progress of the change that is already running.
    progress: &'a VecMap<NodeId, MoveProgress>,
}

/// Namespaces with the same mode, placement and levels, before and after the change. They are checked
/// together.
struct Group<'a> {
    /// The first one's policy. `before` is `None` if the change creates it.
    before: Option<&'a Namespace>,
    after: &'a Namespace,
    all: Vec<&'a Namespace>,
    /// The partitions in which they can have keys.
    partitions: Vec<Partition>,
}

impl RingChange {
    /// Assesses these changes, on top of the running and queued ones. Returns an error if one of
    /// them is invalid.
    pub(crate) fn assess(
        &self,
        changes: &[Change],
        survey: &Survey,
        state: &NodeState,
    ) -> Result<Assessment, String> {
        changes.iter().try_for_each(|change| Self::check(change, state))?;
        let record = state.record().ok_or("this node belongs to no cluster yet")?;
        let configured = state.placement.configured();
        // Queued changes of members are decided together with these, unless these cancel them.
        let joins_queue = changes.iter().all(super::moves_members);
        let queued =
            self.asked.iter().filter(|it| super::moves_members(it) && !changes.contains(it));
        let all: Vec<_> = queued.filter(|_| joins_queue).chain(changes).cloned().collect();
        let mut after = plan::begun(record, configured, &all);
        if let (Some(after), [Change::Convert(conversion)]) = (&mut after, changes) {
            after.complete_switch(conversion.before.id(), configured);
        }
        Ok(assess(record, after.as_ref(), configured, changes, survey, &self.progress))
    }
}

fn assess(
    before: &ClusterRecord,
    after: Option<&ClusterRecord>,
    configured: &Namespaces,
    changes: &[Change],
    survey: &Survey,
    progress: &VecMap<NodeId, MoveProgress>,
) -> Assessment {
    let after = after.unwrap_or(before);
    let (namespaces_before, namespaces_after) =
        (configured.in_record(before), configured.in_record(after));
    let proposal =
        Proposal { changes, before, after, namespaces_before, namespaces_after, survey, progress };
    let groups = proposal.groups();
    let mut found =
        Assessment { plan: plan::moves(before, after, configured), ..Assessment::default() };
    proposal.check_members(&mut found);
    copies::check(&proposal, &groups, &mut found);
    majorities::check(&proposal, &groups, &mut found);
    room::check(&proposal, &groups, &mut found);
    share::check(&proposal, &mut found);
    found
}

/// Returns the reason if the joining server's share does not fit on its disk.
pub(super) fn joiner_lacks_room(
    record: &ClusterRecord,
    configured: &Namespaces,
    joins: &[Change],
    survey: &Survey,
) -> Option<String> {
    let after = plan::begun(record, configured, joins)?;
    assess(record, Some(&after), configured, joins, survey, &VecMap::new()).joiner_lacks_room
}

/// Returns the ring that a record leads to.
fn final_ring(record: &ClusterRecord) -> &Ring {
    record.next.as_ref().unwrap_or(&record.ring)
}

impl Proposal<'_> {
    fn report(&self, node: NodeId) -> Option<&HeatReport> {
        self.survey.reports.get(&node)?.as_deref().ok()
    }

    /// Returns the members that the change removes.
    fn removed(&self) -> BTreeSet<NodeId> {
        let removed = self.changes.iter().filter_map(|change| match change {
            Change::Remove(node) => Some(*node),
            _ => None,
        });
        removed.collect()
    }

    /// Checks that the change can be decided, and that the members that it waits for are up.
    fn check_members(&self, found: &mut Assessment) {
        let cannot_vote = |node| match self.survey.reports.get(&node) {
            Some(Ok(report)) => !report.fitness.has_vote,
            answer => matches!(answer, Some(Err(ReplicaError::Unreachable))),
        };
        if let Some(obstacle) = waiting::no_majority(self.before, cannot_vote) {
            found.lacks_majority = true;
            return found.refusals.push(obstacle.to_string());
        }
        if self.after.next.is_none()
            || (self.before.next.is_some() && self.after.next == self.before.next)
        {
            return;
        }
        for info in plan::awaited(self.after).into_iter().filter_map(|it| self.after.member(it)) {
            let warning = match self.survey.reports.get(&info.member.node) {
                Some(Err(ReplicaError::Unreachable)) => {
                    format!("the change cannot finish while {}", Obstacle::Down(info.clone()))
                }
                Some(Err(_)) => format!(
                    "{} did not answer, so its disk was not checked, and the change will wait for it",
                    changes::name(info)
                ),
                Some(Ok(report)) if !report.fitness.is_filled => {
                    Obstacle::Refilling(info.clone()).to_string()
                }
                _ => continue,
            };
            found.warnings.push(warning);
        }
    }

    fn groups(&self) -> Vec<Group<'_>> {
        let all_partitions = self.before.ring.partitions();
        let mut groups = VecMap::new();
        for after in self.namespaces_after.all() {
            let before = self.namespaces_before.get(after.id());
            let home = after.only_slot().map(|slot| all_partitions.of(slot));
            let policy = |it: &Namespace| {
                (
                    it.n.clone(),
                    it.next_n.clone(),
                    it.r.to_string(),
                    it.w.to_string(),
                    it.is_consistent(),
                )
            };
            let group =
                groups.entry((home, before.map(policy), policy(after))).or_insert_with(|| {
                    let partitions =
                        home.map_or_else(|| all_partitions.all().collect(), |home| vec![home]);
                    Group { before, after, all: Vec::new(), partitions }
                });
            group.all.push(after);
        }
        groups.into_values().collect()
    }
}

impl Group<'_> {
    /// Names the namespaces for a message.
    fn name(&self) -> String {
        let names: Vec<_> =
            self.all.iter().take(NAMED_MAX).map(|it| format!("'{}'", it.name)).collect();
        match (self.all.len(), names.join(", ")) {
            (1, name) => format!("namespace {name}"),
            (..=NAMED_MAX, names) => format!("namespaces {names}"),
            (count, names) => format!("namespaces {names} and {} more", count - NAMED_MAX),
        }
    }
}

#[cfg(test)]
mod tests;
