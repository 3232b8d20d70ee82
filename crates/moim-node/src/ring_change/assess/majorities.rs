//! Checks that a removal leaves every consistent group a majority. A removed owner still counts in the size of that
//! majority. A group without one can neither serve nor move, so the ring change would never finish.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_protocol::status::changes;

use super::{Assessment, Group, Proposal};

pub(super) fn check(proposal: &Proposal<'_>, groups: &[Group<'_>], found: &mut Assessment) {
    let removed = proposal.removed();
    let is_gone = |node: &NodeId| proposal.after.gone.contains(node);
    let can_vote = |node: &NodeId| {
        let fitness = proposal.report(*node).map(|report| &report.fitness);
        !is_gone(node) && fitness.is_some_and(|fitness| !fitness.lacks_group_votes)
    };
    for group in groups {
        let Some(policy) = group.before.filter(|policy| policy.is_consistent()) else { continue };
        let (mut closed, mut absent) = (0, BTreeSet::new());
        for &partition in &group.partitions {
            let owners = proposal.before.ring.holders_of(partition, &policy.n);
            let owners: Vec<_> = owners.filter(|&it| !proposal.before.is_excluded(it)).collect();
            let has_majority = 2 * owners.iter().filter(|it| can_vote(it)).count() > owners.len();
            if !has_majority && owners.iter().any(|owner| removed.contains(owner)) {
                closed += 1;
                absent.extend(owners.into_iter().filter(|it| !can_vote(it) && !is_gone(it)));
            }
        }
        if closed == 0 {
            continue;
        }
        let absent: Vec<_> =
            absent.into_iter().filter_map(|it| proposal.before.member(it).cloned()).collect();
        let others = match absent.as_slice() {
            [] => String::new(),
            absent => {
                format!(", or wait until the other owners can vote ({})", changes::list(absent))
            }
        };
        found.refusals.push(format!(
            "{closed} of {} groups of the consistent {} would have no majority of their owners, so they could neither \
             serve nor move. Start this server again{others}. If that is impossible, use `moim cluster recover`",
            group.partitions.len(),
            group.name()
        ));
    }
}
