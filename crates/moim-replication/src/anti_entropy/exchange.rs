//! The state of an exchange on the asking side.

use std::collections::VecDeque;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::exchange::Terms;
use moim_protocol::status::background::Reason;
use moim_protocol::status::{ExchangeReason, ExchangeView};

use super::bulk::BulkPosition;
use super::descent::{Frontier, Order};
use super::entries::{Chunk, HashRange, Push};
use super::objects::Transfers;
use super::window::{Reservation, Window};
use super::{CHUNK_BYTES, SMALL_CHUNK_BYTES};

/// A unit of work that can be repeated after a failure.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Begin,
    /// Asks a source how much data it stores.
    Size,
    /// Asks a source whether it has all data of the run.
    Probe,
    /// Fetches the bulk chunk that starts at this key, or otherwise at the cursor.
    Bulk(Option<Bytes>),
    EvictionTimes,
    /// Compares ranges of partitions, each given as its first and last one.
    Spans(Vec<(u16, u16)>),
    /// Compares single partitions just before their repair, each given as a range.
    Recheck(Vec<(u16, u16)>),
    /// Compares the slices of one namespace, or otherwise of all.
    Slices(Partition, Option<NamespaceId>),
    /// Compares the leaves of these groups of non-expiring values.
    Leaves(Place, Vec<u8>),
    /// Compares the first chunk of a range, and stores the peer's objects.
    Range(HashRange),
    /// Sends objects that the peer lacks.
    Push(Push),
    Done(Partition),
}

impl Step {
    /// Returns the partition that the step repairs.
    pub(super) fn partition(&self) -> Option<Partition> {
        match self {
            Self::Slices(partition, _) | Self::Done(partition) => Some(*partition),
            Self::Leaves(place, _)
            | Self::Range(HashRange { place, .. })
            | Self::Push(Push { place, .. }) => Some(place.partition),
            _ => None,
        }
    }

    /// Whether the step reads or moves objects, and therefore waits for the rate limiter.
    pub(super) fn is_paced(&self) -> bool {
        matches!(self, Self::Bulk(_) | Self::Range(_) | Self::Push(_))
    }
}

/// A running step.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) step: Step,
    /// The step's earlier failures.
    pub(super) retries: u8,
    pub(super) reservation: Reservation,
    /// When the task began to read objects.
    pub(super) reading_since: Option<Hlc>,
    /// The state of a [`Step::Range`].
    pub(super) chunk: Chunk,
    /// The task's objects that are queued or in flight.
    pub(super) objects: usize,
}

/// The state of a partition that is being repaired.
#[derive(Debug, Default)]
pub(super) struct PartitionWork {
    /// The partition's steps that are queued or running.
    pub(super) steps: usize,
    /// Whether the repair is incomplete, for example because the slices did not fit in one message.
    /// The next exchange continues it.
    pub(super) partial: bool,
    /// Whether this node could not send its own data, because the peer's disk is full.
    pub(super) taken_only: bool,
}

/// The first failure that an exchange did not retry.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) why: String,
    pub(super) partition: Option<Partition>,
    /// The number of the last task that started before the failure.
    pub(super) last_task: u64,
}

/// An exchange that this node has started with one peer.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) id: u64,
    pub(super) reason: ExchangeReason,
    pub(super) terms: Terms,
    /// The first and last partition that it covers.
    pub(super) span: (u16, u16),
    /// Whether this node has yet to ask for the peer's eviction times.
    pub(super) needs_eviction_times: bool,
    pub(super) frontier: Frontier,
    pub(super) partitions: SlabMap<Partition, PartitionWork>,
    /// The steps that wait for the window, each with the number of its failures.
    pub(super) queued: VecDeque<(Step, u8)>,
    pub(super) tasks: SlabMap<u64, Task>,
    pub(super) last_task: u64,
    pub(super) window: Window,
    /// The expected bytes of a [`Step::Range`].
    pub(super) range_bytes: u64,
    /// No task starts before this time.
    pub(super) paused_mono_ms: u64,
    pub(super) transfers: Transfers,
    /// The bulk chunks that have arrived, and that the cursor has not passed.
    pub(super) bulk: VecDeque<BulkPosition>,
    /// Whether the peer has the data of all its partitions.
    pub(super) peer_filled: bool,
    /// Whether the peer's disk is too full to accept values.
    pub(super) peer_full: bool,
    /// The size of the peer's data, if it is a source.
    pub(super) peer_bytes: u64,
    pub(super) failure: Option<Failure>,
    pub(super) view: ExchangeView,
    /// The bytes of this exchange that the rate limiter has counted.
    pub(super) paid_bytes: u64,
}

impl Exchange {
    pub(super) fn new(
        id: u64,
        reason: ExchangeReason,
        terms: Terms,
        span: (u16, u16),
        order: Order,
        mono_ms: u64,
    ) -> Self {
        assert!(span.0 <= span.1, "the range of partitions to compare is empty");
        Self {
            id,
            reason,
            terms,
            span,
            needs_eviction_times: reason == ExchangeReason::Fill,
            frontier: Frontier::new(reason, span, order),
            partitions: SlabMap::default(),
            queued: [(Step::Begin, 0)].into(),
            tasks: SlabMap::default(),
            last_task: 0,
            window: Window::new(order.is_remote()),
            range_bytes: if order.is_remote() { SMALL_CHUNK_BYTES } else { CHUNK_BYTES / 4 },
            paused_mono_ms: 0,
            transfers: Transfers::default(),
            bulk: VecDeque::new(),
            peer_filled: false,
            peer_full: false,
            peer_bytes: 0,
            failure: None,
            view: ExchangeView::new(reason, mono_ms),
            paid_bytes: 0,
        }
    }

    /// Whether the exchange is refilling this node.
    pub(super) fn fills(&self) -> bool {
        self.reason == ExchangeReason::Fill
    }

    /// Returns the share of the rate limiter that pays for this exchange.
    pub(super) fn share(&self) -> Reason {
        if self.fills() { Reason::Refill } else { Reason::Repair }
    }

    /// Returns the read time of the oldest object that this exchange may still send.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        // The tasks are in the order of their starts.
        self.tasks.values().find_map(|task| task.reading_since)
    }

    pub(super) fn shown(&self, peer: NodeId) -> ExchangeView {
        ExchangeView { peer, ..self.view }
    }

    /// Queues a step behind the others.
    pub(super) fn queue(&mut self, step: Step) {
        if let Some(partition) = step.partition() {
            self.partitions.entry(partition).or_default().steps += 1;
        }
        self.queued.push_back((step, 0));
    }

    /// Queues a step ahead of the others, because it continues work that has begun.
    pub(super) fn queue_first(&mut self, step: Step) {
        self.queue(step);
        self.queued.rotate_right(1);
    }

    /// Returns the part of the window that a step needs.
    pub(super) fn expected_bytes(&self, step: &Step) -> u64 {
        let bytes = match step {
            Step::Bulk(_) => self.window.bulk_bytes(),
            // The questions about the slices follow at once.
            Step::Recheck(spans) => spans.len() as u64 * self.window.task_bytes_min(),
            Step::Range(_) => self.range_bytes,
            Step::Push(push) => push.bytes,
            _ => 0,
        };
        bytes.max(self.window.task_bytes_min())
    }

    /// Returns the number of partitions whose [`Step::Recheck`] is running.
    pub(super) fn rechecked_now(&self) -> usize {
        let count =
            |task: &Task| if let Step::Recheck(spans) = &task.step { spans.len() } else { 0 };
        self.tasks.values().map(count).sum()
    }

    /// Returns the state of the partition that a task repairs.
    pub(super) fn work_of(&mut self, task: u64) -> Option<&mut PartitionWork> {
        self.partitions.get_mut(&self.tasks.get(&task)?.step.partition()?)
    }

    /// Keeps the partition of a task from counting as equal.
    pub(super) fn leave_partial(&mut self, task: u64) {
        if let Some(work) = self.work_of(task) {
            work.partial = true;
        }
    }
}
