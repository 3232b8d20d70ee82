//! Quorum reads and writes. The coordinator serves a request by sending it to the replicas of the key and counting
//! their answers ([`moim_core::quorum::Verdict`]). Any node can coordinate any key, and it treats
//! its own replica like the others.
//!
//! Invariants:
//!
//! - An operation replies to its origin exactly once.
//! - An operation ends when all replicas have answered or its deadline passes. An owner that still
//!   lacks the write then gets a write retry.
//! - Every round of a write has its own id, so a late answer to an earlier round is ignored.
//!
//! | file | contents |
//! |---|---|
//! | `admission` | checking limits, and resolving levels and owners |
//! | `origin` | delivering an outcome to the client or the step that asked for it |
//! | `write` | sending a write to all owners and acknowledging it at W |
//! | `atomic_write` | sending all writes of a step to each replica in one message |
//! | `restamp` | resending a write that was superseded or whose owners changed |
//! | `silent_owners` | whether a silent owner may have returned a superseded write to a reader |
//! | `failed_writes` | keeping a write that has failed from taking effect much later |
//! | `spare_copies` | letting this node's copy of a write share a later sync |
//! | `votes` | counting the votes on a write |
//! | `fallback` | asking fallbacks in place of unreachable owners |
//! | `owners_first` | keeping a write away from fallbacks while most owners may be healthy |
//! | `unsettled` | replies about keys whose steps cannot be settled |
//! | `ring_retries` | repeating operations that a ring change has held up |
//! | `full_disks` | keeping keys readable while owners have full disks |
//! | `voting` | choosing the voters and the owners of a request |
//! | `remote_owners` | leaving the owners in other data centres to their queues |
//! | `read` | quorum reads, write-back and read repair |
//! | `batched_reads` | the short path of reads whose two copies are cached and equal |
//! | `joint_reads` | the short path of the reads of wide steps, which share one message to each replica |
//! | `holders` | the replies to a read, and the choice of its next step |
//! | `elements` | letting a read wait for the elements of a large collection |
//! | `owner_loads` | letting the owners load a large collection before a step changes it |
//! | `operations` | the table of operations in progress |
//! | `sharing` | concurrent reads of one key share a quorum read |
//! | `hedge` | when a slow read asks another replica |
//! | `staleness` | sampling reads to measure how stale they are |
//! | `sibling_write` | writes in `siblings` namespaces |
//! | `notifying` | keyspace notifications for writes that are not programs |
//! | `heat` | collecting the load reports of all members |
//! | `idle` | the time since a key was last read |
//! | `listing` | a page of keys |
//! | `inspection` | every copy of a key |
//! | `counting` | counting the values in each partition |
//! | `objects` | reading a namespace for a backup |
//! | `regional` | the replies of replicas that have refilled only from their own region |

mod admission;
mod atomic_write;
mod batched_reads;
mod counting;
mod elements;
mod failed_writes;
mod fallback;
mod full_disks;
mod heat;
mod hedge;
mod holders;
mod idle;
mod inspection;
mod joint_reads;
mod listing;
mod notifying;
mod objects;
mod operations;
mod origin;
mod owner_loads;
mod owners_first;
mod read;
mod regional;
mod remote_owners;
mod restamp;
mod ring_retries;
mod sharing;
mod sibling_write;
mod silent_owners;
mod spare_copies;
mod staleness;
mod unsettled;
mod votes;
mod voting;
mod write;

pub use admission::check_limit;
pub use batched_reads::CachedCopy;
pub use notifying::{Notifying, messages_of};
pub use origin::{
    Job, KeyRead, Lane, LockedRead, LockedWrite, Origin, QueueId, Referral, StepEvent, StepKeyId,
    WideCall, WideEvent, WideReceiver,
};
pub use owner_loads::SLOW_MS;
pub use owners_first::is_witness;
pub use sharing::READERS_MAX;
pub use sibling_write::seen_in;
pub(crate) use staleness::Staleness;

use std::collections::VecDeque;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;
use moim_protocol::api::{Intent, ReplicaError};
use moim_protocol::message::{OpId, ReadResult, WriteResult};
use moim_protocol::status::StalenessView;
use moim_protocol::target::Target;
use moim_state::admitted::OwnWrite;
use moim_state::node_state::{NodeState, Timer};
use moim_state::overload::Shedding;

use admission::seen_by;
use atomic_write::Outbox;
use hedge::Hedging;
use operations::{Operation, Operations};
use sharing::Sharing;

/// The quorum reads and writes that this node coordinates.
#[derive(Debug)]
pub struct Quorums {
    operations: Operations,
    outbox: Outbox,
    step_events: VecDeque<(StepKeyId, StepEvent)>,
    wide_events: VecDeque<(WideReceiver, WideEvent)>,
    referrals: VecDeque<Referral>,
    /// The origins of the writes whose sibling the local replica is creating, by sibling number.
    siblings: SlabMap<u64, Origin>,
    last_sibling: u64,
    hedging: Hedging,
    sharing: Sharing,
    batched: batched_reads::BatchedReads,
    joint: joint_reads::JointReads,
    spare_copies: spare_copies::SpareCopies,
    staleness: Staleness,
    shedding: Shedding,
    lww_counter: u64,
}

impl Quorums {
    pub fn new(seed: u64) -> Self {
        Self {
            operations: Operations::new(seed),
            outbox: Outbox::default(),
            step_events: VecDeque::new(),
            wide_events: VecDeque::new(),
            referrals: VecDeque::new(),
            siblings: SlabMap::new(),
            last_sibling: 0,
            hedging: Hedging::default(),
            sharing: Sharing::default(),
            batched: batched_reads::BatchedReads::default(),
            joint: joint_reads::JointReads::default(),
            spare_copies: spare_copies::SpareCopies::default(),
            staleness: Staleness::new(seed),
            shedding: Shedding::default(),
            lww_counter: 0,
        }
    }

    /// The start time of the oldest request that may still send objects.
    pub fn oldest(&self) -> Option<Hlc> {
        [self.operations.oldest(), self.batched.oldest(), self.joint.oldest()]
            .into_iter()
            .flatten()
            .min()
    }

    /// The start time of the oldest write that some owner has not answered.
    pub fn oldest_write(&self) -> Option<Hlc> {
        self.operations.oldest_write()
    }

    /// The number of requests in progress.
    pub fn load(&self) -> usize {
        self.operations.len() + self.sharing.readers() + self.batched.len() + self.joint.len()
    }

    /// The share of requests currently rejected by load shedding, in thousandths.
    pub fn shed_per_mille(&self) -> u32 {
        self.shedding.share()
    }

    /// The results of the staleness checks.
    pub fn staleness(&self) -> StalenessView {
        self.staleness.view
    }

    /// Loads an operation into the CPU cache before its reply is handled.
    #[inline]
    pub fn prefetch(&self, id: OpId) -> usize {
        self.operations.prefetch(id)
    }

    /// The decoded object of a write operation, if `encoded` is the same buffer. This saves the
    /// local replica from decoding it again.
    pub fn written(&self, id: OpId, encoded: &Bytes) -> Option<OwnWrite> {
        let Some(Operation::Write(op)) = self.operations.get(id) else { return None };
        let is_same = std::ptr::eq(op.stored.encoded.as_ref(), encoded.as_ref());
        is_same.then(|| OwnWrite {
            target: op.admitted.target.clone(),
            stored: op.stored.clone(),
            is_admitted: op.intent == Intent::Write,
            may_wait: self.spare_copies.may_wait(op),
        })
    }

    /// The target of a read operation.
    pub fn read_target(&self, id: OpId) -> Option<Target> {
        self.operations.get(id)?.read().cloned()
    }
}

impl Quorums {
    /// Called when a turn begins.
    pub fn begin_turn(&mut self, state: &mut NodeState) {
        self.sharing.begin_turn(state.last_op());
        self.open_read_batches();
        state.heat.advance(state.now.mono_ms, state.stats.replica_requests);
        self.shedding.observe(state.now.mono_ms, state.queued_ms, &state.options);
    }

    /// Whether load shedding rejects the next request.
    #[inline]
    pub fn sheds(&mut self) -> bool {
        self.shedding.refuses()
    }

    /// Whether this operation is still running.
    pub fn is_running(&self, id: OpId) -> bool {
        self.operations.get(id).is_some()
    }

    /// Ends an operation whose deadline has passed. Returns whether it is a quorum operation.
    pub fn on_deadline(&mut self, id: OpId, state: &mut NodeState) -> bool {
        match self.operations.remove(id) {
            // The deadline has moved since the timer was set.
            Some(Operation::Write(write))
                if state.now.mono_ms < write.admitted.deadline_mono_ms
                    && state.halted.is_none() =>
            {
                state.timers.set(write.admitted.deadline_mono_ms, Timer::Deadline(id));
                self.operations.insert(id, Operation::Write(write));
            }
            Some(Operation::Write(write)) => self.write_deadline(write, state),
            Some(Operation::Read(read)) => self.read_deadline(id, *read, state),
            Some(Operation::Listing(listing)) => self.listing_deadline(*listing, state),
            Some(Operation::Inspect(inspect)) => self.inspect_deadline(*inspect, state),
            Some(Operation::Counting(counting)) => self.counting_deadline(*counting, state),
            Some(Operation::Objects(objects)) => self.objects_deadline(*objects, state),
            Some(Operation::Heat(heat)) => self.heat_deadline(*heat, state),
            Some(Operation::Idle(idle)) => self.end_idle(*idle, state),
            Some(Operation::Staleness(check)) => self.end_staleness(&check),
            Some(Operation::Load(op)) => self.load_deadline(*op),
            None => return false,
        }
        true
    }

    /// Whether an operation waits for a reply from `node`.
    pub fn waits_for(&self, id: OpId, node: NodeId) -> bool {
        match self.operations.get(id) {
            Some(Operation::Write(write)) => write.waits_for(node),
            Some(Operation::Read(read)) => read.waits_for(node),
            Some(Operation::Listing(listing)) => listing.waits_for(node),
            Some(Operation::Inspect(inspect)) => inspect.waits_for(node),
            Some(Operation::Counting(counting)) => counting.waits_for(node),
            Some(Operation::Objects(objects)) => objects.waits_for(node),
            Some(Operation::Heat(heat)) => heat.waits_for(node),
            Some(Operation::Idle(idle)) => idle.waits_for(node),
            Some(Operation::Staleness(check)) => check.waits_for(node),
            Some(Operation::Load(op)) => op.waits_for(node),
            None => false,
        }
    }

    /// Whether this is one of the operations in progress.
    pub fn has_operation(&self, id: OpId) -> bool {
        self.operations.get(id).is_some()
    }

    /// The ids of the operations in progress, in order.
    pub fn operation_ids(&self) -> Vec<OpId> {
        self.operations.ids()
    }

    /// Records that `node` failed its part of an operation. Returns whether the operation belongs
    /// to this part.
    pub fn refused(
        &mut self,
        id: OpId,
        node: NodeId,
        why: ReplicaError,
        state: &mut NodeState,
    ) -> bool {
        match self.operations.get(id) {
            Some(Operation::Write(_)) => self.write_refused(id, node, why, state),
            Some(Operation::Read(_)) => self.read_refused(id, node, why, state),
            Some(Operation::Listing(_)) => self.on_keys_reply(node, id, Err(why), state),
            Some(Operation::Inspect(_)) => self.inspect_refused(id, node, why, state),
            Some(Operation::Counting(_)) => self.on_count_reply(node, id, Err(why), state),
            Some(Operation::Objects(_)) => self.on_objects_reply(node, id, Err(why), state),
            Some(Operation::Heat(_)) => self.on_heat_reply(node, id, Err(why), state),
            Some(Operation::Idle(_)) => self.idle_reply(node, id, &ReadResult::Refused(why), state),
            Some(Operation::Staleness(_)) => self.staleness_refused(id, node),
            Some(Operation::Load(_)) => {
                self.on_load_reply(node, id, WriteResult::Refused(why), state);
            }
            None => return false,
        }
        true
    }

    /// Registers an operation and sets the timer for its deadline.
    pub(crate) fn register(
        &mut self,
        deadline_mono_ms: u64,
        operation: Operation,
        state: &mut NodeState,
    ) -> OpId {
        let id = state.next_op();
        self.operations.insert(id, operation);
        state.timers.set(deadline_mono_ms, Timer::Deadline(id));
        id
    }
}
