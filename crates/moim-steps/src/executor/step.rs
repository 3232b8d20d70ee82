//! One step: the requests that it took from a queue, the keys that it reads, and its progress.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use moim_commands::{KeySet, Keys};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::object::Header;
use moim_core::ring::Slot;
use moim_protocol::api::Outcome;
use moim_protocol::message::OpId;
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::FenceRule;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_replication::quorums::{Lane, QueueId, StepKeyId};
use moim_state::admitted::AdmittedRequest;
use moim_state::fence_tasks::FenceTask;
use moim_state::node_state::NodeState;

use super::budget::{Memory, Share};
use super::expiries::Expiries;
use super::kind::{Phase, StepKind};
use super::waiter::Waiter;
use crate::runner;

/// A key that a step reads.
#[derive(Debug)]
pub(super) struct StepKey {
    pub(super) target: Target,
    pub(super) held: Option<Header>,
    /// The time up to which `held` includes every write of the key.
    pub(super) complete: Hlc,
    /// Whether the step has reserved memory for the elements of the key's large collection.
    pub(super) is_reserved: bool,
    /// Whether the step must read the key from a majority, even if it reads other keys from this node.
    pub(super) needs_quorum: bool,
    pub(super) high_read: HighRead,
    /// The next state of a paged collection. It is made before the step's first write, because that can fail.
    pub(super) revised: Option<StoredObject>,
}

/// A batch of requests from one queue, which share one round of reads and one round of
/// writes.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) queue: QueueId,
    /// Identifies the step in its events.
    pub(super) number: u32,
    /// The owners and levels of its requests, and the latest of their deadlines.
    pub(super) admitted: AdmittedRequest,
    /// Requests that have not run yet.
    pub(super) pending: VecDeque<Waiter>,
    /// Requests that have run and wait for the step's writes.
    pub(super) ran: Vec<Waiter>,
    /// Requests that go back to the front of the queue.
    pub(super) postponed: VecDeque<Waiter>,
    pub(super) kind: StepKind,
    phase: Phase,
    pub(super) keys: Keys,
    pub(super) expiries: Expiries,
    pub(super) loads: StepLoads,
    pub(super) locks: StepLocks,
    pub(super) key_reads: Vec<StepKey>,
    pub(super) positions: BTreeMap<Bytes, usize>,
    /// The number of keys whose reads have started.
    pub(super) asked: usize,
    /// Reads or writes that have not ended.
    pub(super) awaited: usize,
    pub(super) memory: Memory,
    pub(super) reply_bytes: u64,
    /// Whether any program has finished.
    pub(super) has_results: bool,
    /// How often the current program has been undone for unread keys.
    pub(super) rounds: u32,
    /// Until this time, the step waits for a new budget instead of postponing its requests.
    pub(super) until_mono_ms: u64,
    /// The outcome of the first read or write that failed.
    pub(super) failed: Option<Outcome>,
    /// The positions of the keys that have made the step fail before it could have any effect.
    pub(super) culprits: Vec<usize>,
}

/// The state of a key's read at the write level. One read suffices, because it writes its result back to a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HighRead {
    Untried,
    Running,
    Ended,
}

/// A step's state concerning large collections.
#[derive(Debug, Default)]
pub(super) struct StepLoads {
    /// Whether one of the step's requests may write.
    pub(super) may_write: bool,
    /// The positions of the large collections whose elements the step has.
    pub(super) large: BTreeSet<usize>,
    /// The states that the owners were asked to load: the position, the digest and the operation.
    pub(super) asked: Vec<(usize, u128, OpId)>,
    /// The states that the owners confirm with their votes instead: the position and the digest.
    pub(super) checked: BTreeMap<usize, u128>,
    /// The step does not run in the turns of this millisecond.
    pub(super) stale_mono_ms: Option<u64>,
    /// Whether a request was rejected for lack of time. Its client will probably retry.
    pub(super) has_rejected: bool,
    /// Since when the step's first request has waited for pages.
    pub(super) deferred_mono_ms: Option<u64>,
}

/// A step's state concerning locks.
#[derive(Debug, Default)]
pub(super) struct StepLocks {
    pub(super) slots: VecMap<Slot, SlotLocks>,
    /// Whether the step has a request that is not a lock request.
    pub(super) has_commands: bool,
    /// Whether the step has a request about a part, and whether one has unlocked keys.
    pub(super) has_parts: bool,
    pub(super) has_released_part: bool,
    /// The keys that parts lock.
    pub(super) prepared: KeySet,
    /// The keys that wide steps have overwritten, each with the time at which that write ranks.
    pub(super) overwritten: BTreeMap<Bytes, Hlc>,
    /// The keys for which wide steps have asked for wake-ups.
    pub(super) awaited: Vec<(Bytes, NodeId)>,
}

/// The part of that state that concerns one slot.
#[derive(Debug, Default)]
pub(super) struct SlotLocks {
    /// The key of the lock table, if the step reads it.
    pub(super) table: Option<Bytes>,
    /// Whether a request waits for a lock of the slot.
    pub(super) has_parked: bool,
    /// The keys that the parked requests need.
    pub(super) claimed: KeySet,
    pub(super) has_released: bool,
}

/// Why a step stops running requests.
pub(super) enum Stop {
    /// It must read more keys first.
    Read,
    /// The turn's budget is spent, other steps hold the memory or a page is being read, and the step goes on later.
    Pause,
    /// It writes what it has, and leaves the other requests to the next step.
    Full,
}

impl Step {
    pub(super) fn phase(&self) -> &Phase {
        &self.phase
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        let last = &self.phase;
        assert!(phase.may_follow(last, self.kind.is_fenced()), "{phase:?} cannot follow {last:?}");
        self.phase = phase;
    }

    pub(super) fn new(
        queue: QueueId,
        number: u32,
        admitted: AdmittedRequest,
        kind: StepKind,
        share: Share,
        state: &NodeState,
    ) -> Self {
        let is_first = state.has_first_lane(&admitted) || state.has_bug(Mutation::IdsShareLane);
        let adapt = |rules| if kind.is_fenced() { rules } else { runner::for_merging(rules) };
        let mut keys = runner::new_keys((queue.0, admitted.target.key()), is_first, adapt, state);
        let usual = admitted.replication().voting(false);
        if let Some(lane) = state.private_lane(admitted.voting, usual, number.into()) {
            keys = keys.with_id_lane(lane);
        }
        if let StepKind::Fenced(fenced) = &kind {
            // A fenced write is never restamped, so it must see the version that it replaces.
            if state.keeps(FenceRule::Undeclared) {
                keys.read_before_writes();
            }
            if state.placement.policy(queue.0).is_some_and(|it| it.only_slot().is_none()) {
                let partitions = Arc::clone(fenced.scope.partitions());
                keys.serve_group(state.partitions_in_force(), partitions);
            }
        }
        Self {
            queue,
            number,
            admitted,
            pending: VecDeque::new(),
            ran: Vec::new(),
            postponed: VecDeque::new(),
            kind,
            phase: Phase::Running,
            keys,
            expiries: Expiries::default(),
            loads: StepLoads::default(),
            locks: StepLocks::default(),
            key_reads: Vec::new(),
            positions: BTreeMap::new(),
            asked: 0,
            awaited: 0,
            memory: Memory::new(share),
            reply_bytes: 0,
            has_results: false,
            rounds: 0,
            until_mono_ms: 0,
            failed: None,
            culprits: Vec::new(),
        }
    }

    /// Identifies the read or write of the key at this position.
    pub(super) fn key_id(&self, at: usize, runs_again: bool) -> StepKeyId {
        StepKeyId::new(self.queue, self.number, at, runs_again)
    }

    /// Adds a key to the step's reads. A key outside the step's slot or group is skipped, and the program that uses it is
    /// rejected.
    pub(super) fn want(&mut self, key: &Bytes, state: &NodeState) {
        if self.positions.contains_key(key) || (!self.kind.is_fenced() && !self.keys.allows(key)) {
            return;
        }
        let first = &self.admitted.target;
        let target = match self.kind.fenced() {
            _ if first.key() == key => first.clone(),
            None => Target::new(first.namespace, key, first.partition),
            Some(fenced) => match state.placement.locate(first.namespace, key) {
                Some(target) if fenced.scope.contains(target.partition) => target,
                _ => return,
            },
        };
        self.positions.insert(key.clone(), self.key_reads.len());
        self.key_reads.push(StepKey {
            target,
            held: None,
            complete: Hlc::ZERO,
            is_reserved: false,
            needs_quorum: false,
            high_read: HighRead::Untried,
            revised: None,
        });
    }

    /// Locates a key that the step writes.
    pub(super) fn target_of(&self, key: &[u8], state: &NodeState) -> Target {
        if let Some(step_key) = self.step_key(key) {
            return step_key.target.clone();
        }
        let first = &self.admitted.target;
        let partition =
            state.placement.partition_of(first.namespace, key).filter(|_| self.kind.is_fenced());
        Target::new(first.namespace, key, partition.unwrap_or(first.partition))
    }

    /// The slot of a key of this step.
    pub(super) fn slot_of(&self, key: &[u8]) -> Slot {
        if let Lane::Slot(slot) = self.queue.1 { slot } else { Slot::of_key(key) }
    }

    /// The key with this position among the step's reads.
    pub(super) fn target_at(&self, at: usize) -> Target {
        self.key_reads[at].target.clone()
    }

    pub(super) fn serves_clients(&self) -> bool {
        self.pending.iter().any(|waiter| !waiter.origin.is_deadline())
    }

    /// Looks up a key among those that the step reads.
    pub(super) fn step_key(&self, key: &[u8]) -> Option<&StepKey> {
        self.key_reads.get(*self.positions.get(key)?)
    }

    /// The step's own placement, and those of its requests.
    pub(super) fn places(&mut self) -> impl Iterator<Item = &mut AdmittedRequest> {
        let waiters = self.pending.iter_mut().chain(&mut self.ran);
        waiters.map(|waiter| &mut waiter.admitted).chain([&mut self.admitted])
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.awaited > 0
    }

    pub(super) fn take_postponed(&mut self) -> impl DoubleEndedIterator<Item = Waiter> + use<> {
        std::mem::take(&mut self.postponed).into_iter()
    }

    pub(super) fn held(&self, key: &[u8]) -> Option<&Header> {
        self.step_key(key)?.held.as_ref()
    }

    /// Ends the latches of a step that has sent no write and no proposal.
    pub(super) fn abandon(&mut self, state: &mut NodeState) {
        if !matches!(self.phase, Phase::Running | Phase::CutShort | Phase::Stamping) {
            return;
        }
        self.enter(Phase::Abandoned);
        if let StepKind::Fenced(fenced) = &self.kind {
            state.queue_fence(FenceTask::Abandoned(fenced.group, fenced.step));
        }
    }
}
