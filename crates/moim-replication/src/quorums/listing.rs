//! Coordinates a page of keys, which can span many partitions.
//!
//! Each owner gets one request for all its partitions of the page. The page is complete when the
//! answers reach the read level in every partition, so it contains every acknowledged key even if
//! one owner missed the write. See [`moim_protocol::listing`] for the order of the keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::KeyOrder;
use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_core::sort::CompactSort as _;
use moim_protocol::api::{Failure, Intent, Outcome, ReplicaError};
use moim_protocol::keyspace::key_hash;
use moim_protocol::listing::{KeyRange, KeysPage, PagePosition};
use moim_protocol::message::{KeyEntries, Message, OpId, OverviewMessage};
use moim_protocol::rule::Safeguard;
use moim_protocol::target::Target;
use moim_state::admitted::{AdmittedRequest, unavailable};
use moim_state::node_state::NodeState;

use super::{Job, Operation, Quorums};

/// A listing in progress.
#[derive(Debug)]
pub(crate) struct ListingOp {
    job: Job,
    range: KeyRange,
    /// The partition after the range, if the client's range was shortened.
    later: Option<Partition>,
    order: KeyOrder,
    /// The groups that have not reached the level.
    open: Vec<Group>,
    answers: VecMap<NodeId, Answer>,
}

/// The partitions of a page that have the same owners.
#[derive(Debug)]
struct Group {
    admitted: AdmittedRequest,
    partitions: Vec<Partition>,
}

#[derive(Debug)]
struct Answer {
    /// The first partition of the owner's request.
    first: Partition,
    result: Option<Result<KeyEntries, ReplicaError>>,
}

impl Answer {
    fn page(&self) -> Option<&KeyEntries> {
        self.result.as_ref()?.as_ref().ok()
    }

    fn covers(&self, partition: Partition) -> bool {
        self.page().is_some_and(|page| page.unfilled.binary_search(&partition).is_err())
    }

    fn end(&self) -> Option<PagePosition> {
        let page = self.page()?;
        Some((page.end_partition.unwrap_or(self.first), page.complete_below?))
    }
}

impl Group {
    /// Divides a range by its owners.
    fn all(first: &AdmittedRequest, range: &KeyRange, state: &NodeState) -> Vec<Self> {
        let namespace = first.target.namespace;
        let mut groups = Vec::new();
        let mut by_owners = BTreeMap::new();
        for partition in range.partitions() {
            let owners = state.placement.owner_sets_of(Place { partition, namespace });
            let at = *by_owners.entry(owners).or_insert(groups.len());
            if at == groups.len() {
                let mut admitted = first.clone();
                // In a consistent namespace, the request has only the leader of the first partition.
                if at > 0 {
                    admitted.target = Target::new(namespace, &Bytes::new(), partition);
                    Quorums::place_anew(&mut admitted, state);
                }
                groups.push(Self { admitted, partitions: Vec::new() });
            }
            groups[at].partitions.push(partition);
        }
        groups
    }

    /// Returns a partition in which the answers miss the level. Owners that have not answered
    /// count if `is_hopeful` is set.
    fn short_partition(
        &self,
        answers: &VecMap<NodeId, Answer>,
        is_hopeful: bool,
    ) -> Option<Partition> {
        let AdmittedRequest { owners, sets, centres, r, .. } = &self.admitted;
        let mut pages = owners.iter().filter_map(|owner| answers.get(owner)?.page());
        let are_alike = pages.all(|page| page.unfilled.is_empty());
        let distinct = if are_alike { &self.partitions[..1] } else { &self.partitions };
        distinct.iter().copied().find(|&partition| {
            let counts = |it: &Answer| it.covers(partition) || (is_hopeful && it.result.is_none());
            !sets.is_reached(*r, centres, owners, |owner| answers.get(&owner).is_some_and(counts))
        })
    }

    fn failure(&self, partition: Partition, answers: &VecMap<NodeId, Answer>) -> Outcome {
        let (mut got, mut missing) = (0, Vec::new());
        for owner in self.admitted.read_owners() {
            let Some(answer) = answers.get(&owner) else { continue };
            match &answer.result {
                Some(Ok(_)) if answer.covers(partition) => got += 1,
                Some(Ok(_)) => missing.push((owner, ReplicaError::NotReady)),
                Some(Err(why)) => missing.push((owner, why.clone())),
                None => {}
            }
        }
        let counts = (self.admitted.needs_r(), got);
        unavailable(Intent::Read, self.admitted.r, counts, missing.into_iter())
    }
}

impl ListingOp {
    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.answers.get(&node).is_some_and(|answer| answer.result.is_none())
    }

    /// Records an owner's answer. Returns the outcome once it is decided.
    fn record(
        &mut self,
        from: NodeId,
        result: Result<KeyEntries, ReplicaError>,
        state: &NodeState,
    ) -> Option<Outcome> {
        self.answers.get_mut(&from)?.result.get_or_insert(result);
        let answers = &self.answers;
        let is_affected = |group: &Group| group.admitted.owners.contains(&from);
        self.open.retain(|it| !is_affected(it) || it.short_partition(answers, false).is_some());
        let failure =
            |group: &Group| Some(group.failure(group.short_partition(answers, true)?, answers));
        let failure = self.open.iter().filter(|it| is_affected(it)).find_map(failure);
        failure.or_else(|| self.open.is_empty().then(|| Outcome::Keys(self.join(state))))
    }

    /// Joins the owners' pages, up to the position at which the first of them ends. If owners
    /// differ on a key, the newest write decides whether it is listed.
    fn join(&self, state: &NodeState) -> KeysPage {
        let ends = self.answers.values().filter_map(Answer::end);
        let end = if state.keeps(Safeguard::ShortestPage) { ends.min() } else { ends.max() };
        let pages = || self.answers.values().filter_map(Answer::page);
        let mut entries = Vec::with_capacity(pages().map(|page| page.keys.len()).sum());
        for entry in pages().flat_map(|page| &page.keys) {
            let position = (self.order.partition_of(&entry.0), key_hash(&entry.0));
            if end.is_none_or(|end| position < end) {
                entries.push((position, entry));
            }
        }
        // The stable sort only has to merge the pages.
        entries.sort();
        let mut page = KeysPage {
            keys: Vec::new(),
            omitted: pages().map(|page| page.omitted.into()).max().unwrap_or(0),
            next: end.or_else(|| Some((self.later?, 0))),
        };
        for same_hash in entries.chunk_by(|a, b| a.0 == b.0) {
            if page.keys.len() >= self.range.keys_max() {
                page.next = Some(same_hash[0].0);
                break;
            }
            let newest = same_hash.chunk_by(|a, b| a.1.0 == b.1.0).filter_map(<[_]>::last);
            page.keys.extend(newest.filter(|it| it.1.2).map(|it| it.1.0.clone()));
        }
        page
    }
}

impl Quorums {
    pub fn begin_listing(&mut self, job: Job, mut range: KeyRange, state: &mut NodeState) {
        let namespace = job.admitted.target.namespace;
        let Some((policy, ring)) = state.placement.policy(namespace).zip(state.placement.ring())
        else {
            return self.finish(job.origin, Outcome::Failed(Failure::NoSuchNamespace), state);
        };
        let order = KeyOrder { partitions: ring.partitions(), only_slot: policy.only_slot() };
        let mut later = None;
        if policy.is_consistent() {
            later = std::mem::take(&mut range.further).first().copied();
        }
        let mut open = Group::all(&job.admitted, &range, state);
        let requests = requests_of(&open, &range);
        debug_assert!(!requests.is_empty(), "the listing has no owner to ask");
        if !state.keeps(Safeguard::PageQuorums) {
            open.truncate(1);
        }
        let answer =
            |(owner, it): &(NodeId, KeyRange)| (*owner, Answer { first: it.from.0, result: None });
        let answers = requests.iter().map(answer).collect();
        let deadline = job.admitted.deadline_mono_ms;
        let op = ListingOp { job, range, later, order, open, answers };
        let id = self.register(deadline, Operation::Listing(Box::new(op)), state);
        let budget_ms = state.budget_ms(deadline);
        for (owner, range) in requests {
            if state.can_ask(owner) {
                let range = Box::new(range);
                let request = OverviewMessage::Keys { op: id, namespace, range, budget_ms };
                state.send_plain(owner, Message::Overview(request));
            } else {
                self.on_keys_reply(owner, id, Err(state.why_not(owner)), state);
            }
        }
    }

    pub fn on_keys_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: Result<KeyEntries, ReplicaError>,
        state: &mut NodeState,
    ) {
        let Some(Operation::Listing(op)) = self.operations.get_mut(id) else { return };
        if let Some(outcome) = op.record(from, result, state)
            && let Some(Operation::Listing(op)) = self.operations.remove(id)
        {
            self.finish(op.job.origin, outcome, state);
        }
    }

    pub(crate) fn listing_deadline(&mut self, mut op: ListingOp, state: &mut NodeState) {
        let waited_ms = op.job.admitted.waited_ms(state.now.mono_ms);
        for answer in op.answers.values_mut() {
            answer.result.get_or_insert(Err(ReplicaError::NoAnswer(waited_ms)));
        }
        let group = op.open.first().expect("a listing ends when no group is open");
        let partition = group.short_partition(&op.answers, false).unwrap_or(group.partitions[0]);
        let outcome = group.failure(partition, &op.answers);
        self.finish(op.job.origin, outcome, state);
    }
}

/// Returns each owner's part of a range.
fn requests_of(groups: &[Group], range: &KeyRange) -> Vec<(NodeId, KeyRange)> {
    let mut by_owner: VecMap<NodeId, Vec<Partition>> = VecMap::new();
    for group in groups {
        for owner in group.admitted.read_owners() {
            by_owner.entry(owner).or_default().extend(&group.partitions);
        }
    }
    let request = |(owner, mut further): (NodeId, Vec<Partition>)| {
        further.compact_sort();
        let first = further.remove(0);
        let from = range.from.max((first, 0));
        (owner, KeyRange { from, further, prefix: range.prefix.clone(), limit: range.limit })
    };
    by_owner.into_iter().map(request).collect()
}
