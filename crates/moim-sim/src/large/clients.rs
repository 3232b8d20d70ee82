//! The clients of a session store. Their requests arrive at random times, whether or not earlier ones are answered.
//!
//! A real store has so many sessions that requests rarely meet on one key. The clients get the same effect with few sessions
//! by using them in turn.

use std::collections::VecDeque;

use bytes::Bytes;
use moim_commands::OwnedArguments;
use moim_commands::program::Code;
use moim_core::NamespaceId;
use moim_core::object::Draft;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::program::Program;
use moim_protocol::{Input, Outcome, Request, RequestId};

use super::cluster::{Cluster, index_of};
use super::{MS, SECOND};
use crate::random::Random;

/// The clients prepare their requests and read their replies at this interval, in microseconds.
const STEP_US: u64 = 250;

/// The client recipe sends a read or refresh to another server after this many microseconds.
const TIMEOUT_US: u64 = 20 * MS;

const SESSION_MS: u64 = 1_800_000;

/// What the clients send.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The requests of all clients in a second.
    pub rate: u64,
    /// The shares of `GET`, `SET` and `GETEX`.
    pub mix: [u32; 3],
    /// The number of sessions for each node.
    pub keys_per_node: usize,
    /// The size of a session.
    pub value_bytes: usize,
    /// Whether a request goes to any node, instead of the first owner of its key.
    pub is_plain: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Get,
    Set,
    Refresh,
}

impl Command {
    pub(super) const ALL: [Self; 3] = [Self::Get, Self::Set, Self::Refresh];

    pub(super) fn name(self) -> &'static str {
        ["GET", "SET", "GETEX"][self as usize]
    }
}

/// One request of a client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) command: Command,
    pub(super) sent_us: u64,
    /// Whether it went to the first server, which is the one that fails.
    pub(super) is_to_victim: bool,
    /// Its latency, once it has a correct reply.
    pub(super) took_us: Option<u64>,
    key: usize,
    is_retried: bool,
}

pub(super) struct Clients {
    pub(super) calls: Vec<Call>,
    /// Whether the clients of the first server time out and retry elsewhere.
    pub(super) retry: bool,
    load: Load,
    /// Each key with its first owner.
    keys: Vec<(String, usize)>,
    value: Vec<u8>,
    /// The calls to the first server whose timeouts have not passed.
    timed: VecDeque<usize>,
    next_us: f64,
    random: Random,
}

impl Clients {
    /// Creates the clients, and writes every session once.
    pub(super) fn fill(cluster: &mut Cluster, load: Load, seed: u64) -> Self {
        let ring = &cluster.shards[0].node.record().expect("the cluster is founded").ring;
        let key = |number| {
            let key = format!("session:{number}");
            let owner = ring.owners_of(ring.partition_of(key.as_bytes()), 1).next();
            (key, index_of(owner.expect("a partition has an owner")))
        };
        let mut clients = Self {
            calls: Vec::new(),
            retry: false,
            load,
            keys: (0..load.keys_per_node * cluster.layout.nodes()).map(key).collect(),
            value: vec![b's'; load.value_bytes],
            timed: VecDeque::new(),
            next_us: 0.0,
            random: Random::new(seed).fork("clients"),
        };
        cluster.request_bytes = load.value_bytes as u64;
        for key in 0..clients.keys.len() {
            clients.begin(cluster, Command::Set, key, cluster.now_us);
            // Writes that arrive together share their turns, which is cheaper to simulate.
            if key.is_multiple_of(4 * cluster.layout.nodes()) {
                cluster.run_for(10 * MS);
            }
        }
        clients.finish(cluster);
        clients.calls.clear();
        clients.timed.clear();
        clients
    }

    /// Sends the load for some time.
    pub(super) fn run_for(&mut self, cluster: &mut Cluster, duration_us: u64) {
        let mix: Vec<_> = self.load.mix.into_iter().zip(Command::ALL).collect();
        let mean_gap_us = SECOND as f64 / self.load.rate as f64;
        self.next_us = self.next_us.max(cluster.now_us as f64);
        for _ in 0..duration_us / STEP_US {
            while self.next_us < (cluster.now_us + STEP_US) as f64 {
                let (command, key) =
                    (self.random.weighted(&mix), self.calls.len() % self.keys.len());
                self.begin(cluster, command, key, super::costs::whole(self.next_us));
                let uniform = self.random.between(1, SECOND) as f64 / SECOND as f64;
                self.next_us -= mean_gap_us * uniform.ln();
            }
            self.step(cluster);
        }
    }

    /// Waits for the outstanding replies, until the nodes have given up on them.
    pub(super) fn finish(&mut self, cluster: &mut Cluster) {
        let (until_us, mut first_open) = (cluster.now_us + 4 * SECOND, 0);
        while first_open < self.calls.len() && cluster.now_us < until_us {
            self.step(cluster);
            first_open +=
                self.calls[first_open..].iter().take_while(|it| it.took_us.is_some()).count();
        }
    }

    fn begin(&mut self, cluster: &mut Cluster, command: Command, key: usize, sent_us: u64) {
        let layout = cluster.layout;
        let node =
            if self.load.is_plain { self.random.index(layout.nodes()) } else { self.keys[key].1 };
        let (number, is_to_victim) = (self.calls.len(), node < layout.shards);
        let call = Call { command, sent_us, is_to_victim, took_us: None, key, is_retried: false };
        self.calls.push(call);
        self.timed.extend(is_to_victim.then_some(number));
        self.send(cluster, number, node, sent_us);
    }

    fn send(&self, cluster: &mut Cluster, number: usize, node: usize, at_us: u64) {
        let call = &self.calls[number];
        let key = &self.keys[call.key].0;
        let action = match call.command {
            Command::Get => Action::Get,
            Command::Set => {
                let expiry = Expiry::At(cluster.wall_ms() + SESSION_MS);
                Action::Put { value: Draft::new(&self.value), expiry, context: None }
            }
            Command::Refresh => {
                let words = OwnedArguments::of(&["getex", key, "px", &SESSION_MS.to_string()]);
                Action::Run(Box::new(Program::of(Code::single(words), [])))
            }
        };
        let (namespace, key) = (NamespaceId(0), Bytes::copy_from_slice(key.as_bytes()));
        let request = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
        let id = RequestId(2 * number as u64 + u64::from(call.is_retried));
        cluster.deliver(node, at_us + cluster.layout.hop_us, Input::Request(id, request));
    }

    fn step(&mut self, cluster: &mut Cluster) {
        cluster.run_for(STEP_US);
        for (at_us, RequestId(id), outcome) in cluster.replies.drain(..) {
            let call = &mut self.calls[usize::try_from(id / 2).expect("an id is a position")];
            if call.is_retried == (id % 2 == 1) && is_correct(&outcome) {
                call.took_us = Some(at_us - call.sent_us);
            }
        }
        // A dead server refuses connections. A stalled one could still run a `SET` later, so that is not retried.
        let (layout, is_dead) = (cluster.layout, cluster.shards[0].is_dead);
        while let Some(&number) = self.timed.front()
            && (is_dead || self.calls[number].sent_us + TIMEOUT_US <= cluster.now_us)
        {
            self.timed.pop_front();
            let call = &mut self.calls[number];
            if self.retry && call.took_us.is_none() && (is_dead || call.command != Command::Set) {
                call.is_retried = true;
                let other = layout.shards + self.random.index(layout.nodes() - layout.shards);
                self.send(cluster, number, other, cluster.now_us);
            }
        }
    }
}

/// Whether a request has succeeded, and has found its session.
fn is_correct(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Found(found) => !found.versions.is_empty(),
        Outcome::Written { .. } => true,
        other => other.reply().is_some_and(|reply| reply.bulk().is_some()),
    }
}

/// The latencies of some calls.
#[derive(Debug)]
pub(super) struct Latencies {
    sorted_us: Vec<u64>,
    /// The number of calls that got an error, a wrong reply or none.
    pub(super) failed: usize,
}

impl Latencies {
    pub(super) fn of<'a>(calls: impl Iterator<Item = &'a Call>) -> Self {
        let mut latencies = Self { sorted_us: Vec::new(), failed: 0 };
        for call in calls {
            latencies.sorted_us.extend(call.took_us);
            latencies.failed += usize::from(call.took_us.is_none());
        }
        latencies.sorted_us.sort_unstable();
        latencies
    }

    pub(super) fn count(&self) -> usize {
        self.sorted_us.len() + self.failed
    }

    /// A quantile of the successful calls, in milliseconds.
    pub(super) fn ms(&self, per_mille: usize) -> Option<f64> {
        let rank = (self.sorted_us.len() * per_mille).div_ceil(1_000);
        Some(*self.sorted_us.get(rank.checked_sub(1)?)? as f64 / 1e3)
    }
}
