//! Key counts of partitions. The owners maintain these counts for anti-entropy, so getting them reads no keys.
//!
//! A listing that needs a request for each partition uses the counts to skip the empty ones.
//! Commands that only count keys use them directly where they are exact.

use std::collections::BTreeMap;
use std::rc::Rc;

use moim_core::maps::VecMap;
use moim_core::merkle::Slice;
use moim_core::quorum::Level;
use moim_core::ring::Partition;
use moim_core::sort::CompactSort as _;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{Action, PartitionValues};
use moim_protocol::namespace::{Conflict, Namespace};
use moim_protocol::{Outcome, Request};

use crate::keyspace::Walk;
use crate::sync::SharedReads;
use crate::{LocalFuture, LocalNode};

/// The timeout for the counts, in milliseconds. Without them, a command is slower but still correct.
const WAIT_MS: u32 = 500;

/// The key counts of one namespace, by partition. Empty partitions are omitted.
pub type Counts = BTreeMap<Partition, PartitionValues>;

/// The counts in progress, by their namespaces, partitions, level and timeout.
pub(crate) type SharedCounts =
    SharedReads<(Vec<NamespaceId>, Vec<Partition>, Option<Level>, u32), Vec<Option<Counts>>>;

impl Walk {
    /// Returns the key counts of each namespace in the walk's partitions. An entry is `None` if too few owners answer, because
    /// they are unreachable or run an older version.
    pub fn counts<'a>(
        &'a self,
        namespaces: &'a [NamespaceId],
    ) -> LocalFuture<'a, Rc<Vec<Option<Counts>>>> {
        Box::pin(self.shared_counts(namespaces, self.template.r, WAIT_MS))
    }

    async fn shared_counts(
        &self,
        namespaces: &[NamespaceId],
        level: Option<Level>,
        timeout_ms: u32,
    ) -> Rc<Vec<Option<Counts>>> {
        let question = (namespaces.to_vec(), self.partitions.clone(), level, timeout_ms);
        let count = async || counts_at(self.scope(), namespaces, |_| level, timeout_ms).await;
        self.router.counts.get(question, count).await
    }

    /// Like [`Self::counts`], but the counts include every acknowledged write.
    pub fn current_counts<'a>(
        &'a self,
        namespaces: &'a [NamespaceId],
    ) -> LocalFuture<'a, Vec<Option<Counts>>> {
        Box::pin(async move {
            let level = |id| current_level(&self.router.node, &self.template, id);
            counts_at(self.scope(), namespaces, level, WAIT_MS).await
        })
    }

    /// Returns the counts of the walk's own namespace.
    pub fn own_counts(&self) -> LocalFuture<'_, Option<Counts>> {
        Box::pin(current(&self.router.node, &self.template, &self.partitions))
    }

    fn scope(&self) -> (&LocalNode, &Request, &[Partition]) {
        (&self.router.node, &self.template, &self.partitions)
    }

    /// Removes the partitions with exact counts from the walk, and returns their number of keys. A count is exact if the owners
    /// agree on it and none of its keys is in the current expiry slice.
    ///
    /// If the partitions with such keys are too large to list, they are removed too. Their current
    /// slices are then estimated.
    pub(crate) async fn take_counted(&mut self) -> u64 {
        let namespace = self.template.namespace;
        let siblings = |policy: &Namespace| policy.conflict == Conflict::Siblings;
        let node = &self.router.node;
        if node.namespaces(|all| all.get(namespace).is_none_or(siblings))
            || is_restoring(node, namespace)
        {
            return 0;
        }
        let counts = self.counts_for_size().await;
        let [Some(counts)] = &counts[..] else { return 0 };
        let now_ms = self.router.node.now().wall_ms;
        let is_expiring =
            |it: &PartitionValues| it.slices.iter().any(|(slice, _)| slice.begin_ms() <= now_ms);
        let expiring = counts.values().filter(|it| is_expiring(it));
        let lists_expiring =
            self.keys_on_fullest_node(expiring) <= self.router.settings.dbsize_keys_max;
        let is_listed =
            |it: &PartitionValues| if is_expiring(it) { lists_expiring } else { !it.agreed };
        self.partitions =
            counts.values().filter(|it| is_listed(it)).map(|it| it.partition).collect();
        Population::among(counts.values().filter(|it| !is_listed(it)), now_ms).keys
    }

    /// Like [`Self::own_counts`], but waits for a busy disk, because listing all keys would take
    /// much longer. A consistent namespace needs all owners, so it must not wait for a silent one.
    async fn counts_for_size(&self) -> Rc<Vec<Option<Counts>>> {
        let (node, namespace) = (&self.router.node, self.template.namespace);
        let timeout_ms = if node.is_consistent(namespace) {
            WAIT_MS
        } else {
            self.router.settings.long_timeout_ms
        };
        let level = current_level(node, &self.template, namespace);
        self.shared_counts(&[namespace], level, timeout_ms).await
    }

    /// Returns the most keys that one owner would read for a listing of these partitions.
    fn keys_on_fullest_node<'a>(&self, counts: impl Iterator<Item = &'a PartitionValues>) -> u64 {
        let node = &self.router.node;
        let copies = node.namespaces(|all| Some(all.get(self.template.namespace)?.n.clone()));
        node.record(|record| {
            let Some((record, copies)) = record.zip(copies) else { return 0 };
            let mut by_owner: VecMap<NodeId, u64> = VecMap::new();
            for values in counts {
                let keys: u64 = values.slices.iter().map(|(_, count)| count).sum();
                for owner in record.ring.holders_of(values.partition, &copies) {
                    *by_owner.entry(owner).or_default() += keys;
                }
            }
            by_owner.values().copied().max().unwrap_or(0)
        })
    }
}

/// Returns the counts of the namespace of `template` in these partitions. They include every acknowledged write.
pub(super) async fn current(
    node: &LocalNode,
    template: &Request,
    partitions: &[Partition],
) -> Option<Counts> {
    let level = |id| current_level(node, template, id);
    counts_at((node, template, partitions), &[template.namespace], level, WAIT_MS)
        .await
        .pop()
        .flatten()
}

/// Whether a backup is being restored into a namespace. Its counts still answer then, but clients must not see them.
pub fn is_restoring(node: &LocalNode, namespace: NamespaceId) -> bool {
    node.record(|it| it.is_some_and(|it| it.backups.restores.contains_key(&namespace)))
}

/// In a consistent namespace only the leader is sure to have applied a write, so all owners must answer.
fn current_level(node: &LocalNode, template: &Request, namespace: NamespaceId) -> Option<Level> {
    if node.is_consistent(namespace) { Some(Level::All) } else { template.r }
}

async fn counts_at(
    (node, template, partitions): (&LocalNode, &Request, &[Partition]),
    namespaces: &[NamespaceId],
    level: impl Fn(NamespaceId) -> Option<Level>,
    timeout_ms: u32,
) -> Vec<Option<Counts>> {
    let Some(first) = partitions.first().copied() else {
        return vec![Some(Counts::new()); namespaces.len()];
    };
    let mut counts = vec![Some(Counts::new()); namespaces.len()];
    let mut open: Vec<(usize, Partition)> = (0..namespaces.len()).map(|at| (at, first)).collect();
    while !open.is_empty() {
        let requests = open.iter().map(|&(at, from)| Request {
            r: level(namespaces[at]),
            namespace: namespaces[at],
            action: Action::Count { from },
            timeout_ms: Some(timeout_ms),
            ..template.clone()
        });
        let outcomes = node.all(requests.collect()).await;
        let mut later = Vec::new();
        for ((at, _), outcome) in open.into_iter().zip(outcomes) {
            let Outcome::Counts(page) = outcome else {
                counts[at] = None;
                continue;
            };
            let is_wanted = |it: &PartitionValues| partitions.binary_search(&it.partition).is_ok();
            let values = page.partitions.into_iter().filter(is_wanted).map(|it| (it.partition, it));
            counts[at].get_or_insert_default().append(&mut values.collect());
            later.extend(page.next.map(|next| (at, next)));
        }
        open = later;
    }
    counts
}

/// An estimate of a namespace's keys. A partly expired time slice counts in proportion to its remaining time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Population {
    /// The number of keys.
    pub keys: u64,
    /// The number of keys that have an expiry.
    pub expires: u64,
    /// The average remaining lifetime of the keys with an expiry, in milliseconds.
    pub ttl_ms: u64,
}

impl Population {
    /// Estimates the keys from the counts of all partitions.
    pub fn of(counts: &Counts, now_ms: u64) -> Self {
        Self::among(counts.values(), now_ms)
    }

    fn among<'a>(counts: impl Iterator<Item = &'a PartitionValues>, now_ms: u64) -> Self {
        let mut by_slice: BTreeMap<Slice, u64> = BTreeMap::new();
        for (slice, count) in counts.flat_map(|values| &values.slices) {
            *by_slice.entry(*slice).or_default() += count;
        }
        let (mut population, mut left_ms) = (Self::default(), 0_u128);
        for (slice, count) in by_slice {
            if slice == Slice::NEVER {
                population.keys += count;
                continue;
            }
            let (begin_ms, end_ms) = (slice.begin_ms().max(now_ms), slice.end_ms().max(now_ms));
            let width_ms = (slice.end_ms() - slice.begin_ms()).max(1);
            let live = u128::from(count) * u128::from(end_ms - begin_ms);
            let live = u64::try_from(live.div_ceil(width_ms.into())).unwrap_or(count);
            population.expires += live;
            left_ms += u128::from(live) * u128::from((begin_ms - now_ms).midpoint(end_ms - now_ms));
        }
        population.keys += population.expires;
        let ttl_ms = left_ms / u128::from(population.expires.max(1));
        Self { ttl_ms: u64::try_from(ttl_ms).unwrap_or(u64::MAX), ..population }
    }
}

/// Returns the namespaces with their names, in the order of `INFO`.
pub fn databases(node: &LocalNode) -> Vec<(String, NamespaceId)> {
    node.namespaces(|namespaces| {
        let mut all: Vec<_> = namespaces.all().map(|one| (one.name.as_str(), one.id())).collect();
        all.compact_sort_by_key(|(name, _)| (name.parse::<u32>().unwrap_or(u32::MAX), *name));
        all.into_iter().map(|(name, id)| (name.to_owned(), id)).collect()
    })
}

#[cfg(test)]
mod tests {
    use moim_core::ring::PartitionCount;

    use super::*;

    #[test]
    fn a_partly_expired_slice_is_counted_in_proportion() {
        let partition = PartitionCount::new(256).unwrap().partition(3).unwrap();
        let hour = Slice::of_life(0, 3_600_000);
        let slices = [(hour, 100), (Slice::NEVER, 7)].into_iter().collect();
        let counts =
            Counts::from([(partition, PartitionValues { partition, agreed: true, slices })]);
        let before = Population::of(&counts, 0);
        assert_eq!((before.keys, before.expires), (107, 100));
        assert!(before.ttl_ms.abs_diff(3_600_000) < 3_600_000 / 8, "{before:?}");
        let within = Population::of(&counts, hour.begin_ms().midpoint(hour.end_ms()));
        assert_eq!((within.keys, within.expires), (57, 50));
        let after = Population::of(&counts, hour.end_ms());
        assert_eq!(after, Population { keys: 7, expires: 0, ttl_ms: 0 });
    }
}
