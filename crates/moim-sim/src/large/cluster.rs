//! The nodes, disks and network of a large cluster. Times are in microseconds.
//!
//! It is separate from `world`, which records every request and charges no CPU time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::ops::Range;

use moim_commands::program::NoScripts;
use moim_core::ring::{Member, PartitionCount};
use moim_core::{MachineId, NodeId};
use moim_node::Node;
use moim_protocol::api::Effect;
use moim_protocol::lease::LocalRead;
use moim_protocol::membership::MemberInfo;
use moim_protocol::message::Message;
use moim_protocol::status::NodeStats;
use moim_protocol::{Boot, Input, Now, Outcome, RequestId, wire};

use super::committer::Committer;
use super::costs::{COLD_US, Costs, Work, whole};
use super::{MS, SECOND};
use crate::random::Random;
use crate::world::disk::Disk;

/// The wall time at the start, in Unix milliseconds.
const BEGIN_MS: u64 = 1_750_000_000_000;

const ZONES: usize = 3;

/// The time that a request or its outcome takes to another shard of the same server.
const HAND_OVER_US: u64 = 10;

/// The size and the network of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The number of servers.
    pub servers: usize,
    /// The number of nodes in each server.
    pub shards: usize,
    /// The number of partitions.
    pub partitions: PartitionCount,
    /// The time that a message takes, in microseconds.
    pub hop_us: u64,
    /// The number of cores that all nodes share, or 0 if each has its own.
    pub shared_cores: usize,
}

impl Layout {
    /// The number of nodes.
    pub fn nodes(&self) -> usize {
        self.servers * self.shards
    }

    pub(super) fn nodes_of(&self, server: usize) -> Range<usize> {
        server * self.shards..(server + 1) * self.shards
    }

    fn info(&self, index: usize) -> MemberInfo {
        let server = index / self.shards;
        let member = Member {
            node: id_of(index),
            machine: MachineId(server as u64 + 1),
            zone: format!("zone-{}", server % ZONES),
            dc: "dc".to_owned(),
            weight: 1,
        };
        let address = |port| format!("10.0.0.{server}:{}", port + index % self.shards);
        MemberInfo {
            member,
            peer_address: address(8_379),
            redis_address: address(6_379),
            cluster_address: address(6_479),
            http_address: address(7_379),
        }
    }
}

/// The first node is the one that fails. It gets the third id, with which it leads the only group of three nodes.
pub(super) fn id_of(index: usize) -> NodeId {
    NodeId(if index < 3 { 3 - index } else { index + 1 } as u64)
}

pub(super) fn index_of(node: NodeId) -> usize {
    usize::try_from(if node.0 <= 3 { 3 - node.0 } else { node.0 - 1 }).expect("an id is small")
}

/// A node with its disk and its waiting inputs.
pub(super) struct Shard {
    pub(super) node: Node,
    disk: Disk,
    committer: Committer,
    /// The inputs with the times of their arrival, in order.
    inbox: VecDeque<(u64, Arrival)>,
    /// Shifts the node's clock, so that the timers of all nodes do not fire together.
    clock_us: u64,
    /// The error of the node's wall clock.
    pub(super) ahead_ms: u64,
    /// The time of the next turn in the queue of events.
    planned_us: u64,
    /// The node begins no turn before this time.
    pub(super) busy_until_us: u64,
    /// The end of its last turn.
    ran_until_us: u64,
    /// The node begins turns only at multiples of this time.
    pub(super) period_us: u64,
    pub(super) extra_sync_us: u64,
    pub(super) is_dead: bool,
}

enum Arrival {
    Input(Input),
    /// The outcome of a request that the node has handed to another shard.
    Outcome(RequestId, Outcome),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Turn(usize),
    Synced(usize),
    /// The committer's wait is over.
    Waited(usize),
}

/// Sees each message with its sender and receiver, and returns whether it arrives.
pub(super) type Filter = Box<dyn FnMut(usize, usize, &Message) -> bool>;

pub(super) struct Cluster {
    pub(super) layout: Layout,
    pub(super) costs: Costs,
    pub(super) now_us: u64,
    /// The further time that a message takes between data centres.
    pub(super) far_us: u64,
    pub(super) shards: Vec<Shard>,
    /// The replies that the clients have not taken, with the times of their arrival.
    pub(super) replies: Vec<(u64, RequestId, Outcome)>,
    pub(super) work: Work,
    /// The bytes that a client's request and its reply are charged for.
    pub(super) request_bytes: u64,
    pub(super) filter: Option<Filter>,
    #[cfg(test)]
    pub(super) channel_events: Vec<moim_protocol::pubsub::ChannelEvent>,
    /// Events with their times, and serial numbers that keep their order.
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    serial: u64,
    /// The requests that were handed over, each with the node of its client.
    handed_over: BTreeMap<u64, usize>,
    /// When each shared core is free.
    cores_us: Vec<u64>,
    random: Random,
    inputs: Vec<Input>,
    effects: Vec<Effect>,
    frame: Vec<u8>,
}

impl Cluster {
    /// Starts all nodes, and runs them until they have founded their cluster and are at rest.
    pub(super) fn found(layout: Layout, costs: Costs, seed: u64) -> Self {
        Self::found_with(layout, costs, seed, |_| {})
    }

    /// The same, after `configure` has changed the settings of each node.
    pub(super) fn found_with(
        layout: Layout,
        costs: Costs,
        seed: u64,
        configure: impl Fn(&mut Boot),
    ) -> Self {
        let mut cluster = Self {
            shards: Vec::new(),
            far_us: 0,
            layout,
            costs,
            now_us: 0,
            replies: Vec::new(),
            work: Work::default(),
            request_bytes: 0,
            filter: None,
            #[cfg(test)]
            channel_events: Vec::new(),
            events: BinaryHeap::new(),
            serial: 0,
            handed_over: BTreeMap::new(),
            cores_us: vec![0; layout.shared_cores],
            random: Random::new(seed).fork("cluster"),
            inputs: Vec::new(),
            effects: Vec::new(),
            frame: Vec::new(),
        };
        cluster.start_nodes(configure);
        while cluster.shards.iter().any(|shard| shard.node.readiness().is_err()) {
            assert!(cluster.now_us < 600 * SECOND, "the founding has not ended");
            cluster.run_for(100 * MS);
        }
        // The nodes remember the delays of the founding for five seconds.
        cluster.run_for(5 * SECOND);
        cluster
    }

    /// Starts the nodes of the layout that do not run yet, and connects them. They join if others run already.
    pub(super) fn start_nodes(&mut self, configure: impl Fn(&mut Boot)) {
        let (layout, first) = (self.layout, self.shards.len());
        for index in first..layout.nodes() {
            let mut boot = Boot {
                run: self.random.bits(),
                seed: self.random.bits(),
                founding_members: if first == 0 { layout.nodes() } else { 0 },
                partitions: layout.partitions,
                ..Boot::on_empty_disk(layout.info(index))
            };
            configure(&mut boot);
            let clock_us = self.random.between(MS, 2 * MS);
            self.shards.push(Shard {
                ran_until_us: 0,
                node: Node::new(now_at(self.now_us + clock_us), boot)
                    .expect("an empty disk is valid"),
                disk: Disk::default(),
                committer: Committer::default(),
                inbox: VecDeque::new(),
                clock_us,
                ahead_ms: 0,
                planned_us: u64::MAX,
                busy_until_us: self.now_us + self.random.between(0, 100 * MS),
                period_us: 1,
                extra_sync_us: 0,
                is_dead: false,
            });
        }
        for from in 0..layout.nodes() {
            let hello = Box::new(self.shards[from].node.hello());
            for to in (0..layout.nodes()).filter(|&to| to != from && to.max(from) >= first) {
                self.deliver(to, self.now_us, Input::PeerUp(hello.clone()));
            }
        }
    }

    pub(super) fn wall_ms(&self) -> u64 {
        now_at(self.now_us).wall_ms
    }

    /// The sum of a counter over all nodes.
    pub(super) fn total(&self, counter: impl Fn(&NodeStats) -> u64) -> u64 {
        self.shards.iter().map(|shard| counter(&shard.node.stats())).sum()
    }

    /// Gives a node an input at a time that has not passed.
    pub(super) fn deliver(&mut self, to: usize, at_us: u64, input: Input) {
        self.arrive(to, at_us, Arrival::Input(input));
    }

    fn arrive(&mut self, to: usize, at_us: u64, arrival: Arrival) {
        let Shard { inbox, is_dead: false, .. } = &mut self.shards[to] else { return };
        let later = inbox.iter().rev().take_while(|(other_us, _)| *other_us > at_us).count();
        inbox.insert(inbox.len() - later, (at_us, arrival));
        self.plan_turn(to, at_us);
    }

    pub(super) fn run_for(&mut self, duration_us: u64) {
        let until_us = self.now_us + duration_us;
        while let Some(&Reverse((at_us, _, event))) = self.events.peek()
            && at_us <= until_us
        {
            self.events.pop();
            self.now_us = at_us;
            match event {
                Event::Turn(index) if self.shards[index].planned_us == at_us => {
                    self.try_turn(index);
                }
                Event::Turn(_) => {}
                Event::Synced(index) => {
                    let Shard { committer, disk, .. } = &mut self.shards[index];
                    let (durable, until_us) =
                        (committer.end_sync(disk, at_us), committer.waits_until_us);
                    if let Some(batch) = durable {
                        self.deliver(index, at_us, Input::Durable(batch));
                    }
                    self.begin_sync(index, at_us);
                    if until_us > at_us {
                        self.plan(until_us, Event::Waited(index));
                    }
                }
                Event::Waited(index) => self.begin_sync(index, at_us),
            }
        }
        self.now_us = until_us;
    }

    fn plan(&mut self, at_us: u64, event: Event) {
        self.serial += 1;
        self.events.push(Reverse((at_us, self.serial, event)));
    }

    fn plan_turn(&mut self, index: usize, at_us: u64) {
        let shard = &mut self.shards[index];
        let at_us = at_us.max(shard.busy_until_us).next_multiple_of(shard.period_us);
        if at_us < shard.planned_us {
            shard.planned_us = at_us;
            self.plan(at_us, Event::Turn(index));
        }
    }

    /// Runs a node's turn, or puts it off until the node and a core are free.
    fn try_turn(&mut self, index: usize) {
        let shard = &mut self.shards[index];
        shard.planned_us = u64::MAX;
        if shard.is_dead {
            return;
        }
        let free_us = shard.busy_until_us.max(self.cores_us.iter().copied().min().unwrap_or(0));
        if free_us > self.now_us {
            shard.busy_until_us = free_us;
            return self.plan_turn(index, free_us);
        }
        let before_us = self.costs.cpu_us(self.work.amounts());
        self.work.idle_us += (self.now_us - self.shards[index].ran_until_us).min(COLD_US);
        let mut effects = std::mem::take(&mut self.effects);
        let handed = self.take_inputs(index, &mut effects);
        let shard = &mut self.shards[index];
        let mut now = now_at(self.now_us + shard.clock_us);
        now.wall_ms += shard.ahead_ms;
        answer_locally(&mut shard.node, now, &mut self.inputs, &mut effects);
        shard.node.turn(now, &mut self.inputs, &mut effects, &mut NoScripts);
        self.charge(&effects);
        let end_us = self.now_us + whole(self.costs.cpu_us(self.work.amounts()) - before_us).max(1);
        self.shards[index].busy_until_us = end_us;
        self.shards[index].ran_until_us = end_us;
        if let Some(core_us) = self.cores_us.iter_mut().min() {
            *core_us = end_us;
        }
        for effect in effects.drain(..) {
            self.carry_out(index, effect, end_us);
        }
        for (to, request) in handed {
            self.deliver(to, end_us + HAND_OVER_US, request);
        }
        self.effects = effects;
        self.begin_sync(index, end_us);
        let shard = &self.shards[index];
        let timer_us = shard.node.wake_mono_ms().map(|ms| (ms * MS).saturating_sub(shard.clock_us));
        if let Some(next_us) = shard.inbox.front().map(|it| it.0).into_iter().chain(timer_us).min()
        {
            self.plan_turn(index, next_us);
        }
    }

    /// Moves a node's waiting inputs into its turn. Returns the requests that it hands to other shards.
    fn take_inputs(&mut self, index: usize, effects: &mut Vec<Effect>) -> Vec<(usize, Input)> {
        let (shard, mut handed, mut clients) = (&mut self.shards[index], Vec::new(), 0);
        while let Some((_, arrival)) = shard.inbox.pop_front_if(|it| it.0 <= self.now_us) {
            self.work.inputs += 1;
            let input = match arrival {
                Arrival::Input(input) => input,
                Arrival::Outcome(id, outcome) => {
                    effects.push(Effect::Reply(id, outcome));
                    continue;
                }
            };
            self.work.syncs += u64::from(matches!(input, Input::Durable(_)));
            if let Input::Request(id, request) = &input
                && !self.handed_over.contains_key(&id.0)
            {
                clients += 1;
                if let Some(other) = shard.node.owning_shard(request) {
                    self.handed_over.insert(id.0, index);
                    handed.push((index_of(other), input));
                    continue;
                }
            }
            self.inputs.push(input);
        }
        shard.committer.turned(clients);
        handed
    }

    fn charge(&mut self, effects: &[Effect]) {
        let mut receivers = Vec::new();
        for effect in effects {
            match effect {
                Effect::Send(to, message) => {
                    self.frame.clear();
                    wire::encode(message, &mut self.frame);
                    self.work.bytes += self.frame.len() as u64;
                    receivers.push(*to);
                }
                Effect::Reply(id, _) if !self.handed_over.contains_key(&id.0) => {
                    self.work.replies += 1;
                    self.work.bytes += self.request_bytes;
                }
                Effect::Commit(_, batch) => self.work.records += batch.len() as u64,
                _ => {}
            }
        }
        receivers.sort_unstable();
        receivers.dedup();
        self.work.peer_writes += receivers.len() as u64;
        self.work.turns += 1;
    }

    fn carry_out(&mut self, index: usize, effect: Effect, at_us: u64) {
        let (disk, arrival_us) = (&mut self.shards[index].disk, at_us + self.layout.hop_us);
        match effect {
            Effect::Commit(id, batch) => disk.commit(id, batch),
            Effect::Load(id, family, key) => {
                let loaded = Input::Loaded(id, Ok(disk.get(family, &key)));
                self.deliver(index, at_us, loaded);
            }
            Effect::ListSummaries(id, read) => {
                let listed = Input::Listed(id, Ok(disk.list_summaries(&read)));
                self.deliver(index, at_us, listed);
            }
            Effect::List { id, family, from, to, limit } => {
                let listed = Input::Listed(id, Ok(disk.list(family, &from, &to, limit)));
                self.deliver(index, at_us, listed);
            }
            Effect::Send(to, message) => {
                let to = index_of(to);
                let centre = |at: usize| &self.shards[at].node.info().member.dc;
                let is_far = self.far_us > 0 && centre(index) != centre(to);
                let arrival_us = arrival_us + if is_far { self.far_us } else { 0 };
                if self.filter.as_mut().is_none_or(|passes| passes(index, to, &message)) {
                    self.deliver(to, arrival_us, Input::Peer(id_of(index), message));
                }
            }
            Effect::Reply(id, outcome) => match self.handed_over.remove(&id.0) {
                Some(sender) => {
                    self.arrive(sender, at_us + HAND_OVER_US, Arrival::Outcome(id, outcome));
                }
                None => self.replies.push((arrival_us, id, outcome)),
            },
            #[cfg(test)]
            Effect::Channels(event) => self.channel_events.push(*event),
            Effect::Pin(_) => unreachable!("nobody takes a cut"),
            Effect::Halted(reason) => panic!("node {index} has halted: {reason}"),
            _ => {}
        }
    }

    fn begin_sync(&mut self, index: usize, at_us: u64) {
        let shard = &mut self.shards[index];
        if shard.committer.begin_sync(&mut shard.disk, at_us) {
            let wait_us = self.costs.draw_sync_us(&mut self.random) + shard.extra_sync_us;
            self.plan(at_us + wait_us, Event::Synced(index));
        }
    }
}

/// Answers the reads that need no turn, as a server does under read leases.
fn answer_locally(node: &mut Node, now: Now, inputs: &mut Vec<Input>, effects: &mut Vec<Effect>) {
    inputs.retain(|input| {
        let Input::Request(id, request) = input else { return true };
        let found =
            LocalRead::of(request).and_then(|it| node.read_locally(it, &request.key, || now));
        let Some(found) = found else { return true };
        effects.push(Effect::Reply(*id, Outcome::Found(found)));
        false
    });
}

fn now_at(clock_us: u64) -> Now {
    Now { mono_ms: clock_us / MS, wall_ms: BEGIN_MS + clock_us / MS }
}
