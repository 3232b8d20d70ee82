//! Counts the values in each partition without reading any key. The owners report the sums that
//! they already keep for anti-entropy.
//!
//! Each page asks all owners and waits for R owners of every partition, as a key listing does, so
//! it sees every acknowledged write. A partition that is empty on all of them has no live key. If
//! the owners that answered hold the same data, the count is exact. Otherwise it is the highest of
//! their counts and is marked as approximate.

use std::collections::BTreeMap;

use moim_core::maps::{VecMap, VecSet};
use moim_core::merkle::{Cell, Slice};
use moim_core::ring::Partition;
use moim_core::{MachineId, NodeId};
use moim_protocol::api::{CountsPage, Intent, Outcome, PartitionValues, ReplicaError};
use moim_protocol::message::{Message, OpId, OverviewMessage, ValueSums};
use moim_state::admitted::unavailable;
use moim_state::node_state::NodeState;

use super::{Job, Operation, Quorums};

/// A count in progress.
#[derive(Debug)]
pub(crate) struct CountingOp {
    job: Job,
    answers: Vec<(NodeId, Option<Result<ValueSums, ReplicaError>>)>,
    /// The machine of each member in `answers`. A machine has at most one copy of a partition.
    machines: Vec<MachineId>,
}

impl CountingOp {
    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.answers.iter().any(|(member, answer)| *member == node && answer.is_none())
    }

    /// Whether the record has changed since the members were asked. A new owner may have answered before it had its keys.
    fn is_outdated(&self, state: &NodeState) -> bool {
        self.job.admitted.record != state.placement.version()
    }

    /// Whether further answers are unnecessary: either R owners of every partition have certainly
    /// answered, or all members have.
    fn is_complete(&self) -> bool {
        let open = self.answers.iter().filter(|(_, answer)| answer.is_none()).count();
        let members = self.answers.iter().zip(&self.machines);
        let silent = members.filter(|((_, answer), _)| !matches!(answer, Some(Ok(_))));
        let silent = silent.map(|(_, machine)| machine).collect::<VecSet<_>>().len();
        let (copies, needed) = self.job.admitted.readers_in_force();
        let spare = copies.saturating_sub(needed);
        open == 0 || silent <= usize::from(spare)
    }

    fn good(&self) -> VecMap<NodeId, &ValueSums> {
        let good = self.answers.iter().filter_map(|(member, answer)| match answer {
            Some(Ok(sums)) => Some((*member, sums)),
            _ => None,
        });
        good.collect()
    }
}

impl Quorums {
    pub fn begin_counting(&mut self, job: Job, from: Partition, state: &mut NodeState) {
        let ring = state.placement.ring_for(job.admitted.r, &job.admitted.centres);
        let Some(ring) = ring else { return };
        let members: Vec<NodeId> = ring.members().iter().map(|member| member.node).collect();
        let machines = ring.members().iter().map(|member| member.machine).collect();
        let (deadline, namespace) = (job.admitted.deadline_mono_ms, job.admitted.target.namespace);
        let answers = members.iter().map(|&member| (member, None)).collect();
        let id = self.register(
            deadline,
            Operation::Counting(Box::new(CountingOp { job, answers, machines })),
            state,
        );
        let budget_ms = state.budget_ms(deadline);
        for member in members {
            if state.can_ask(member) {
                let message = OverviewMessage::Count { op: id, namespace, from, budget_ms };
                state.send_plain(member, Message::Overview(message));
            } else {
                self.on_count_reply(member, id, Err(state.why_not(member)), state);
            }
        }
    }

    pub fn on_count_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: Result<ValueSums, ReplicaError>,
        state: &mut NodeState,
    ) {
        let Some(Operation::Counting(op)) = self.operations.get_mut(id) else { return };
        let open =
            |(member, answer): &&mut (NodeId, Option<_>)| *member == from && answer.is_none();
        if let Some(slot) = op.answers.iter_mut().find(open) {
            slot.1 = Some(result);
        }
        if op.is_complete()
            && let Some(Operation::Counting(op)) = self.operations.remove(id)
        {
            if op.is_outdated(state) {
                let mut job = op.job;
                Self::place_anew(&mut job.admitted, state);
                let first = job.admitted.target.partition;
                return self.begin_counting(job, first, state);
            }
            self.answer_counting(*op, state);
        }
    }

    pub(crate) fn counting_deadline(&mut self, mut op: CountingOp, state: &mut NodeState) {
        let waited_ms = op.job.admitted.waited_ms(state.now.mono_ms);
        for (_, answer) in &mut op.answers {
            answer.get_or_insert(Err(ReplicaError::NoAnswer(waited_ms)));
        }
        self.answer_counting(op, state);
    }

    fn answer_counting(&mut self, op: CountingOp, state: &mut NodeState) {
        debug_assert!(op.is_complete(), "the count is still waiting for owners");
        let outcome = match Self::join_sums(&op, state) {
            Ok(page) => Outcome::Counts(page),
            Err(got) => {
                let admitted = &op.job.admitted;
                let missing = op.answers.iter().filter_map(|(member, answer)| match answer {
                    Some(Err(why)) => Some((*member, why.clone())),
                    _ => None,
                });
                unavailable(Intent::Read, admitted.r, (admitted.needs_r(), got), missing)
            }
        };
        self.finish(op.job.origin, outcome, state);
    }

    /// Joins the members' sums for the partitions that all their pages cover. Each member counts
    /// only for the partitions that it owns. If fewer than R owners of a partition answered, the
    /// error is their number.
    fn join_sums(op: &CountingOp, state: &NodeState) -> Result<CountsPage, u8> {
        if op.is_outdated(state) {
            return Err(0);
        }
        let admitted = &op.job.admitted;
        let policy = state.placement.policy(admitted.target.namespace);
        let Some((ring, policy)) = state.placement.ring().zip(policy) else { return Err(0) };
        let (copies, needed) = admitted.readers_in_force();
        let good = op.good();
        let next = good.values().filter_map(|sums| sums.next).min();
        let is_in_page = |partition: &Partition| next.is_none_or(|next| *partition < next);
        // If few members are missing, every partition has R answers, and the empty ones need no visit.
        let has_quorums =
            op.answers.len() - good.len() + usize::from(needed) <= usize::from(copies);
        let mut unread: VecMap<NodeId, Sums<'_>> =
            good.iter().map(|(&member, page)| (member, &page.sums[..])).collect();
        let mut partitions = Vec::new();
        let mut held: Vec<Sums<'_>> = Vec::new();
        let mut first_unvisited = 0;
        loop {
            let listed = unread.values_mut().filter_map(|it| skip_to(it, first_unvisited)).min();
            let number = if has_quorums { listed } else { Some(first_unvisited) };
            let partition = number.and_then(|it| ring.partitions().partition(it));
            let Some(partition) = partition.filter(is_in_page) else {
                return Ok(CountsPage { partitions, next });
            };
            first_unvisited = partition.get() + 1;
            held.clear();
            // `for_each` is much faster than `next` on this nested iterator.
            ring.holders_of(partition, &policy.n).for_each(|owner| {
                held.extend(unread.get_mut(&owner).map(|sums| sums_of(sums, partition)));
            });
            let got = u8::try_from(held.len()).expect("owners are at most COPIES_MAX");
            if got < needed {
                return Err(got);
            }
            partitions.extend(join_partition(partition, &held));
        }
    }
}

/// A part of a member's page, in the order of the partitions.
type Sums<'a> = &'a [(Partition, Slice, Cell)];

/// Drops the sums of the partitions below this number. Returns the number of the next partition.
fn skip_to(sums: &mut Sums<'_>, number: u16) -> Option<u16> {
    *sums = &sums[sums.iter().take_while(|it| it.0.get() < number).count()..];
    Some(sums.first()?.0.get())
}

/// Drops the sums of earlier partitions, and returns those of this one.
fn sums_of<'a>(sums: &mut Sums<'a>, partition: Partition) -> Sums<'a> {
    skip_to(sums, partition.get());
    &sums[..sums.iter().take_while(|it| it.0 == partition).count()]
}

/// Joins the owners' sums for one partition. Returns `None` if the partition is empty.
fn join_partition(partition: Partition, held: &[Sums<'_>]) -> Option<PartitionValues> {
    let agreed = held.windows(2).all(|pair| pair[0] == pair[1]);
    let slices = if agreed {
        held.first()?.iter().map(|(_, slice, sum)| (*slice, sum.count)).collect()
    } else {
        let mut highest: BTreeMap<Slice, u64> = BTreeMap::new();
        for (_, slice, sum) in held.iter().copied().flatten() {
            let count = highest.entry(*slice).or_default();
            *count = (*count).max(sum.count);
        }
        highest.into_iter().collect()
    };
    Some(PartitionValues { partition, agreed, slices }).filter(|it| !it.slices.is_empty())
}
