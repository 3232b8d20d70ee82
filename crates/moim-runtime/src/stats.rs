//! Counters of the node's loop, the disk and the links to peers, and their metrics.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use moim_protocol::Outcome;
use parking_lot::Mutex;

use crate::latency::{Latencies, Reads};
use crate::metrics::Metric;
use crate::recent_waits::RecentWaits;

/// A commit time counts if it shows in this many recent seconds, so that a short compaction does not.
const COMMIT_SECONDS_MIN: usize = 10;

/// The period over which the waits of inputs are averaged, in milliseconds.
const INPUT_WAIT_PERIOD_MS: u64 = 2_000;

/// The loop's counters since the start.
#[derive(Debug, Default)]
pub struct LoopStats {
    /// Turns of the node.
    pub(crate) turns: Cell<u64>,
    /// Inputs that they took.
    pub(crate) inputs: Cell<u64>,
    /// The client connections that had input, each counted once per pass.
    pub(crate) heard: Cell<u64>,
    input_waits: Cell<InputWaits>,
    /// How long reads took.
    pub reads: Reads,
    /// How long successful writes and programs took.
    pub writes: Latencies,
}

/// The waits of the passes in one period, each weighted by its length. Long passes have more inputs.
#[derive(Clone, Copy, Debug, Default)]
struct InputWaits {
    period: u64,
    sum_us: u64,
    sum_of_squares: u64,
    /// The means of the two periods before.
    means_us: [u64; 2],
}

/// The committer's counters since the start.
#[derive(Debug, Default)]
pub struct DiskStats {
    groups: AtomicU64,
    batches: AtomicU64,
    micros: AtomicU64,
    retries: AtomicU64,
    syncs: AtomicU64,
    sync_micros: AtomicU64,
    commit_waits: Mutex<RecentWaits>,
}

/// The links' traffic since the start, and their current state.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkStats {
    /// Connections now, and links to other nodes of this server.
    pub(crate) links: usize,
    /// Messages to other nodes of this server, since the start.
    pub(crate) local_messages: u64,
    /// Connections since the start.
    pub(crate) connects: u64,
    /// Messages to the nodes of other servers, since the start.
    pub(crate) sent_messages: u64,
    /// The bytes written to sockets.
    pub(crate) sent_bytes: u64,
    /// Bytes that arrived.
    pub(crate) received_bytes: u64,
    /// Bytes that wait for peers to read, now.
    pub(crate) waiting_bytes: usize,
}

impl LoopStats {
    pub(crate) fn turned(&self, inputs: usize) {
        self.turns.set(self.turns.get() + 1);
        self.inputs.set(self.inputs.get() + inputs as u64);
    }

    /// Records how long the oldest input of a pass may have waited.
    pub(crate) fn waited(&self, wait: Duration, mono_ms: u64) {
        let (mut waits, period) = (self.input_waits.get(), mono_ms / INPUT_WAIT_PERIOD_MS);
        if waits.period != period {
            let mean_us = waits.sum_of_squares / waits.sum_us.max(1);
            waits = InputWaits {
                period,
                means_us: [mean_us, waits.means_us[0]],
                ..InputWaits::default()
            };
        }
        let us = micros(wait);
        waits.sum_us = waits.sum_us.saturating_add(us);
        waits.sum_of_squares = waits.sum_of_squares.saturating_add(us.saturating_mul(us));
        self.input_waits.set(waits);
    }

    /// Returns how long inputs have recently waited for a pass, in microseconds. It ignores a single stall.
    pub fn input_wait_us(&self) -> u64 {
        self.input_waits.get().means_us.into_iter().min().unwrap_or(0)
    }

    /// Records the latency of a read or write that succeeded.
    pub(crate) fn observe(&self, outcome: &Outcome, took: Duration) {
        match outcome {
            Outcome::Found(found) => self.reads.observe(found.from_disk, took),
            Outcome::Strings(values) => {
                for _ in values {
                    self.reads.observe(false, took);
                }
            }
            Outcome::Written { .. }
            | Outcome::Updated(_)
            | Outcome::Ran(_)
            | Outcome::Pipeline(_) => {
                self.writes.observe(took);
            }
            _ => {}
        }
    }

    /// Records how many client connections had input in a pass.
    pub(crate) fn heard(&self, connections: usize) {
        self.heard.set(self.heard.get() + connections as u64);
    }

    /// Returns the counters as metrics.
    pub fn metrics(&self) -> Vec<Metric> {
        vec![
            Metric::counter("moim_turns_total", "Turns of the node's loop.", self.turns.get()),
            Metric::counter(
                "moim_turn_inputs_total",
                "Requests, messages and disk completions that the node's loop processed.",
                self.inputs.get(),
            ),
            Metric::counter(
                "moim_turn_connections_total",
                "Client connections that supplied input to a turn, summed over all turns.",
                self.heard.get(),
            ),
            Metric::gauge(
                "moim_input_wait_seconds",
                "How long inputs have recently waited for the node's loop. A node is near its capacity at about a millisecond.",
                Duration::from_micros(self.input_wait_us()).as_secs_f64(),
            ),
            self.reads.metric(),
        ]
    }
}

impl DiskStats {
    /// A group of this many batches became durable in this time.
    pub(crate) fn committed(&self, batches: usize, took: Duration) {
        self.groups.fetch_add(1, Ordering::Relaxed);
        self.batches.fetch_add(batches as u64, Ordering::Relaxed);
        self.micros.fetch_add(micros(took), Ordering::Relaxed);
        self.commit_waits.lock().record(took, Instant::now());
    }

    /// Returns the usual duration of recent group commits, in milliseconds.
    pub fn commit_ms(&self) -> Option<u64> {
        self.commit_waits.lock().reached_ms(COMMIT_SECONDS_MIN, Instant::now())
    }

    /// Records the duration of a background sync.
    pub(crate) fn synced(&self, took: Duration) {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_micros.fetch_add(micros(took), Ordering::Relaxed);
    }

    /// Counts the retry of a group that did not fit on the disk.
    pub(crate) fn retried(&self) {
        self.retries.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counters as metrics.
    pub fn metrics(&self) -> Vec<Metric> {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let seconds = |name, help, counter| {
            let seconds = Duration::from_micros(read(counter)).as_secs_f64();
            let mut spent = Metric::gauge(name, help, seconds);
            spent.kind = crate::metrics::MetricKind::Counter;
            spent
        };
        vec![
            Metric::counter(
                "moim_commit_groups_total",
                "Group commits completed, with the durability that node.durability sets.",
                read(&self.groups),
            ),
            Metric::counter(
                "moim_commit_batches_total",
                "Batches written by group commits.",
                read(&self.batches),
            ),
            seconds("moim_commit_seconds_total", "Time spent in group commits.", &self.micros),
            Metric::counter(
                "moim_interval_syncs_total",
                "Periodic syncs, made when node.durability is interval.",
                read(&self.syncs),
            ),
            seconds(
                "moim_interval_sync_seconds_total",
                "Time spent in periodic syncs.",
                &self.sync_micros,
            ),
            Metric::counter(
                "moim_commit_retries_total",
                "Group commits retried after the disk was full.",
                read(&self.retries),
            ),
        ]
    }
}

fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX)
}

impl LinkStats {
    /// Returns the counters as metrics.
    #[expect(clippy::cast_precision_loss, reason = "levels, exact up to 2^53")]
    pub fn metrics(&self) -> Vec<Metric> {
        vec![
            Metric::gauge("moim_peer_links", "Open connections to peers.", self.links as f64),
            Metric::counter(
                "moim_peer_connects_total",
                "Connections to peers that were established.",
                self.connects,
            ),
            Metric::counter(
                "moim_peer_messages_total",
                "Messages sent to the nodes of other servers.",
                self.sent_messages,
            ),
            Metric::counter("moim_peer_sent_bytes_total", "Bytes sent to peers.", self.sent_bytes),
            Metric::counter(
                "moim_peer_received_bytes_total",
                "Bytes received from peers.",
                self.received_bytes,
            ),
            Metric::counter(
                "moim_peer_local_messages_total",
                "Messages sent to other nodes of this server, without a connection.",
                self.local_messages,
            ),
            Metric::gauge(
                "moim_peer_waiting_bytes",
                "Bytes queued for sending to peers.",
                self.waiting_bytes as f64,
            ),
        ]
    }
}
