//! The order in which the nodes lead each partition in the slot table.
//!
//! The order depends only on the cluster record. All versions in a cluster must use the same one,
//! or redirections would loop and a scan of all nodes would miss keys.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_core::quorum::COPIES_MAX;
use moim_core::ring::Ring;
use moim_protocol::membership::ClusterRecord;
use moim_protocol::namespace::Namespace;
use moim_protocol::route::Replication;

/// Returns the order for each partition of `ring`. `policy` is that of database 0.
pub(crate) fn orders(
    record: &ClusterRecord,
    ring: &Ring,
    policy: Option<&Namespace>,
) -> Vec<Vec<NodeId>> {
    let preferences = |partition| ring.owners_of(partition, COPIES_MAX).collect();
    let mut orders: Vec<Vec<NodeId>> = ring.partitions().all().map(preferences).collect();
    let Some(policy) = policy else { return orders };
    let mut successions = Successions::default();
    let mut groups = BTreeMap::<Vec<NodeId>, Vec<&mut [NodeId]>>::new();
    for (partition, order) in ring.partitions().all().zip(&mut orders) {
        record.order_successors(partition, &policy.n, order);
        // The first reachable owner leads a consistent group, so clients should go there.
        if policy.is_consistent() {
            continue;
        }
        let holders: Vec<NodeId> = record.ring.holders_of(partition, &policy.n).collect();
        let count = order.iter().take_while(|it| holders.contains(it)).count();
        let owners = &mut order[..count];
        successions.spread(owners);
        // Without fenced steps, the first owner runs the updates, so it must stay first too.
        let copies = u8::try_from(holders.len()).unwrap_or(u8::MAX);
        if Replication::of(policy, copies).has_fenced_steps() {
            let mut group = owners.to_vec();
            group.sort_unstable();
            groups.entry(group).or_default().push(owners);
        }
    }
    groups.into_values().for_each(join_ranges);
    orders
}

/// Sorts the orders of partitions with the same owners, so that neighbours get the same leader.
/// Each node still leads as many partitions, also after a failure, and has their keys.
fn join_ranges(orders: Vec<&mut [NodeId]>) {
    let mut sorted: Vec<Vec<NodeId>> = orders.iter().map(|order| order.to_vec()).collect();
    sorted.sort_unstable();
    for (order, new) in orders.into_iter().zip(sorted) {
        order.copy_from_slice(&new);
    }
}

/// For each pair of nodes, the number of partitions that the second takes over if the first is down.
#[derive(Default)]
struct Successions(BTreeMap<(NodeId, NodeId), u32>);

impl Successions {
    /// Gives the second place to the owner that takes over the fewest partitions of the first owner so far.
    fn spread(&mut self, owners: &mut [NodeId]) {
        let [first, others @ ..] = owners else { return };
        others.sort_by_key(|&other| self.0.get(&(*first, other)).copied());
        if let Some(&second) = others.first() {
            *self.0.entry((*first, second)).or_default() += 1;
        }
    }
}
