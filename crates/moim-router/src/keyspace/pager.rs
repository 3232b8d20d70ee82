//! [`Pager`]: reads the keys of some partitions in order, one page at a time.
//!
//! One request covers as many partitions as should fill a page, so a listing costs what its keys cost. In a
//! consistent namespace, a request covers one partition. The pager then sends several at once. There, and in a
//! namespace with fewer keys than partitions, it uses the key counts to skip empty partitions.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use moim_commands::KeyOrder;
use moim_core::ring::Partition;
use moim_protocol::api::{Action, Failure, NotReady};
use moim_protocol::keyspace::key_hash;
use moim_protocol::listing::{KeyRange, KeysPage, PAGE_KEYS_MAX, PAGE_KEYS_MIN, PagePosition};
use moim_protocol::{Outcome, Request};

use super::counts;
use crate::sync::FairLock;
use crate::{LocalFuture, LocalNode};

/// The most concurrent requests of one pager, if each covers one partition. A pager that needs more fetches the counts.
const REQUESTS_AT_ONCE: usize = 64;

/// The page size of those concurrent requests.
const SHORT_PAGE_KEYS: usize = 1_000;

/// A request covers at most this many times the partitions of the previous one. A larger one could ask many owners for
/// keys that do not fit into the page.
const GROWTH_MAX: usize = 16;

/// A page takes a place in the [`PageBudget`] for this many keys. So other work waits behind two full pages at most.
const KEYS_PER_PLACE: usize = 128;

/// Limits the pages that listings have in progress. Further listings wait for their turn, so they do not overload the
/// owners.
#[derive(Clone, Debug, Default)]
pub struct PageBudget(Rc<FairLock>);

/// The progress of a listing.
pub struct Pager {
    node: LocalNode,
    budget: PageBudget,
    template: Request,
    /// `None` if the node has no cluster yet.
    order: Option<KeyOrder>,
    /// The pages may omit the keys that lack this prefix.
    pub prefix: Bytes,
    /// The unfinished partitions, in ascending order.
    open: VecDeque<Partition>,
    /// The position within the first of them.
    from_hash: u32,
    /// The pages that have arrived, each with the first and last partition of its request.
    ahead: VecDeque<(Partition, Partition, KeysPage)>,
    /// The partitions that the last requests have finished, and the keys that they have examined.
    sample: (usize, usize),
    /// The least page size. It doubles after a page of deleted keys.
    limit_min: usize,
    /// The partitions that were requested so far, or `None` once the counts have been fetched.
    uncounted: Option<usize>,
}

impl Pager {
    /// Creates a pager for the namespace and level of `template`. The partitions must ascend.
    pub fn new(
        node: &LocalNode,
        budget: &PageBudget,
        template: &Request,
        partitions: impl Iterator<Item = Partition>,
    ) -> Self {
        let namespace = template.namespace;
        let all = node.record(|record| Some(record?.ring.partitions()));
        let only_slot = node.only_slot(namespace);
        let only = all.zip(only_slot).map(|(all, slot)| all.of(slot));
        let keys = node.borrow_node().namespace_usage(namespace).keys;
        Self {
            node: node.clone(),
            budget: budget.clone(),
            template: template.clone(),
            order: all.map(|partitions| KeyOrder { partitions, only_slot }),
            prefix: Bytes::new(),
            open: partitions.filter(|it| only.is_none_or(|only| only == *it)).collect(),
            from_hash: 0,
            ahead: VecDeque::new(),
            sample: (
                all.map_or(1, |it| it.get().into()),
                usize::try_from(keys).unwrap_or(usize::MAX),
            ),
            limit_min: 0,
            uncounted: Some(0),
        }
    }

    /// Starts at this partition and hash, or at the next partition if the pager does not cover that one.
    #[must_use]
    pub fn starting_at(mut self, partition: u64, hash: u32) -> Self {
        let number = |it: &Partition| u64::from(it.get());
        self.open.drain(..self.open.partition_point(|it| number(it) < partition));
        self.from_hash = if self.open.front().map(number) == Some(partition) { hash } else { 0 };
        self
    }

    /// The start of the next page, or `None` at the end.
    pub fn position(&self) -> Option<PagePosition> {
        Some((*self.open.front()?, self.from_hash))
    }

    /// Returns the next page. It may be empty, and exceeds `wanted` keys only if they share a hash. A failure leaves the
    /// position unchanged.
    pub fn next_page(&mut self, wanted: usize) -> LocalFuture<'_, Result<KeysPage, Failure>> {
        Box::pin(async move {
            // The last key of a full page is left for the next page.
            let limit = wanted.saturating_add(1).max(self.limit_min).min(PAGE_KEYS_MAX.into());
            if self.ahead.front().map(|it| &it.0) != self.open.front() {
                self.read(limit).await?;
            }
            let Some((_, last, mut page)) = self.ahead.pop_front() else {
                return Ok(KeysPage::default());
            };
            let rest = self.split_off(&mut page.keys, wanted);
            let is_full = rest.is_none() && page.next.is_some();
            if let Some((start, keys)) = rest {
                let next = page.next.replace(start);
                self.ahead.push_front((start.0, last, KeysPage { keys, omitted: 0, next }));
            }
            let is_finished = |it: &Partition| page.next.map_or(*it <= last, |next| *it < next.0);
            let finished = self.open.partition_point(is_finished);
            self.open.drain(..finished);
            self.from_hash =
                page.next.filter(|it| self.open.front() == Some(&it.0)).map_or(0, |it| it.1);
            let (live, limit) = (page.keys.len() + page.omitted, limit.max(PAGE_KEYS_MIN.into()));
            self.sample.0 += finished;
            self.sample.1 += if is_full { limit } else { live };
            if is_full && live == 0 {
                self.limit_min = 2 * limit;
            }
            Ok(page)
        })
    }

    /// Keeps `wanted` of some listed keys, and those with the same position as the last. Returns the others with their
    /// position, if there are any.
    pub fn split_off(
        &self,
        keys: &mut Vec<Bytes>,
        wanted: usize,
    ) -> Option<(PagePosition, Vec<Bytes>)> {
        let order = self.order?;
        let position = |at: usize| (order.partition_of(&keys[at]), key_hash(&keys[at]));
        let at = (wanted.max(1)..keys.len()).find(|&at| position(at) != position(at - 1))?;
        Some((position(at), keys.split_off(at)))
    }

    /// Sends the requests for the first open partitions.
    async fn read(&mut self, limit: usize) -> Result<(), Failure> {
        let namespace = self.template.namespace;
        // The counts below do not fail during a restore, and can leave no request to send.
        if counts::is_restoring(&self.node, namespace) {
            return Err(Failure::NotReady(NotReady::Restoring));
        }
        let spans_partitions = !self.node.is_consistent(namespace);
        let mut width = if self.ahead.is_empty() { self.width_for(limit) } else { 1 };
        let mut limit = limit;
        // An owner reads from disk for each partition, even if only other namespaces have keys there.
        let is_sparse = self.sample.1 < self.sample.0;
        if (is_sparse || !spans_partitions) && self.ahead.is_empty() {
            self.skip_empty_partitions(width).await;
        }
        if !spans_partitions && self.ahead.is_empty() {
            width = width.min(REQUESTS_AT_ONCE);
            limit = limit.min(SHORT_PAGE_KEYS.max(limit / width));
        }
        let window: Vec<Partition> = self.open.iter().copied().take(width).collect();
        let parts = window.chunks(if spans_partitions { width } else { 1 });
        let request = |part: &[Partition]| {
            let range = KeyRange {
                from: (part[0], if part[0] == window[0] { self.from_hash } else { 0 }),
                further: part[1..].to_vec(),
                prefix: self.prefix.clone(),
                limit: u16::try_from(limit).unwrap_or(PAGE_KEYS_MAX),
            };
            Request { action: Action::Keys(Box::new(range)), ..self.template.clone() }
        };
        // A place stands for about three reads. A request needs at most one read on each member.
        let members = self.node.record(|record| record.map_or(0, |it| it.ring.members().len()));
        let places =
            window.len().min(parts.len() * members.div_ceil(3)).max(limit / KEYS_PER_PLACE);
        let turn = self.budget.0.share(places).await;
        let outcomes = self.node.all(parts.clone().map(request).collect()).await;
        drop(turn);
        let mut pages = Vec::with_capacity(outcomes.len());
        for (part, outcome) in parts.zip(outcomes) {
            match outcome {
                Outcome::Keys(page) => pages.push((part[0], part[part.len() - 1], page)),
                Outcome::Failed(failure) => return Err(failure),
                _ => unreachable!("the own node returns a page of keys or a failure"),
            }
        }
        pages.into_iter().rev().for_each(|page| self.ahead.push_front(page));
        self.sample = (0, 0);
        Ok(())
    }

    /// Estimates the partitions that fill a page, with a small margin.
    fn width_for(&self, limit: usize) -> usize {
        let (partitions, keys) = self.sample;
        ((limit + limit / 8) * partitions / keys.max(1)).min(GROWTH_MAX * partitions) + 1
    }

    /// Removes the empty partitions, once that is cheaper than a request for each.
    async fn skip_empty_partitions(&mut self, width: usize) {
        let Some(requests) = self.uncounted else { return };
        let requests = requests + width.min(self.open.len());
        self.uncounted = Some(requests).filter(|it| *it <= REQUESTS_AT_ONCE);
        if self.uncounted.is_none()
            && let Some(counts) =
                counts::current(&self.node, &self.template, self.open.make_contiguous()).await
        {
            if self.open.front().is_some_and(|it| !counts.contains_key(it)) {
                self.from_hash = 0;
            }
            self.open.retain(|partition| counts.contains_key(partition));
        }
    }
}
