//! Checks whether a server's share of the data can follow its new weight, and explains the limit if
//! it cannot.
//!
//! Shares are fractions of all copies in namespace `0`, as `moim nodes` shows them.

use std::collections::BTreeSet;

use moim_core::ring::{Copies, Member, Ring};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::membership::Change;

use super::{Assessment, Proposal, final_ring};

/// A share follows its weight if it is within this many percentage points of it, as a fraction.
const TOLERANCE: f64 = 0.01;

pub(super) fn check(proposal: &Proposal<'_>, found: &mut Assessment) {
    let weighted = proposal.changes.iter().filter_map(|change| match change {
        Change::Weight(node, _) => Some(*node),
        _ => None,
    });
    let server: BTreeSet<_> = weighted.collect();
    let ring = final_ring(proposal.after);
    let Some(member) = server.first().and_then(|&node| ring.member(node)) else { return };
    let Some(policy) = proposal.namespaces_after.by_origin(NamespaceId(0)) else { return };
    let copies = policy.wanted().n;
    let (before, after) =
        (share(final_ring(proposal.before), &server, &copies), share(ring, &server, &copies));
    found.share = Some((before, after));

    // With copies per data centre, the server competes only with the members of its own data
    // centre.
    let (rivals, n) = match &copies {
        Copies::Anywhere(n) => (ring, *n),
        Copies::Within(centres) => match (ring.within(&member.dc), centres.get(&member.dc)) {
            (Some(rivals), Some(&n)) => (rivals, n),
            _ => return,
        },
    };
    let weight = |members: &mut dyn Iterator<Item = &Member>| {
        members.map(|it| f64::from(it.weight)).sum::<f64>()
    };
    let by_weight = weight(&mut rivals.members().iter().filter(|it| server.contains(&it.node)))
        / weight(&mut rivals.members().iter());
    let reached = share(rivals, &server, &n.into());
    if (reached - by_weight).abs() <= TOLERANCE {
        return;
    }
    let place = if matches!(copies, Copies::Within(_)) { " in its data centre" } else { "" };
    found.warnings.push(format!(
        "the server would hold {:.1} % of the copies{place}, not the {:.1} % that its weight asks for: {}",
        reached * 100.0,
        by_weight * 100.0,
        limit(rivals, member, n, by_weight)
    ));
}

/// Returns the fraction of all copies that these nodes hold.
fn share(ring: &Ring, nodes: &BTreeSet<NodeId>, copies: &Copies) -> f64 {
    let owners = ring.partitions().all().flat_map(|partition| ring.holders_of(partition, copies));
    let (held, all) = owners
        .fold((0_u32, 0_u32), |(held, all), it| (held + u32::from(nodes.contains(&it)), all + 1));
    f64::from(held) / f64::from(all.max(1))
}

/// Explains why a member's machine cannot have the `wanted` share.
fn limit(ring: &Ring, member: &Member, n: u8, wanted: f64) -> String {
    let zones: BTreeSet<_> = ring.members().iter().map(|it| (&it.dc, &it.zone)).collect();
    let (machines, most) = (ring.machines(), 1.0 / f64::from(n));
    if machines <= usize::from(n) {
        format!(
            "with n={n} and {machines} machines, every machine holds every key. Weights take effect from {} machines on",
            n + 1
        )
    } else if wanted > most {
        format!(
            "a machine holds at most one of the {n} copies of a key, so the limit is {:.1} %",
            most * 100.0
        )
    } else if zones.len() > 1 && zones.len() < machines {
        format!(
            "the {n} copies of a key are spread over the {} zones first, which limits how much can move into or out of \
             zone '{}'",
            zones.len(),
            member.zone
        )
    } else {
        "a machine holds at most one copy of a key, and another machine, or a namespace with more copies, is at that limit"
            .to_owned()
    }
}
