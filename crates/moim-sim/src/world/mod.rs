//! The simulated world: machines, network, clients and faults, driven by one event queue in one
//! thread.
//!
//! The world knows nothing about how a node should behave. It passes inputs to a real
//! [`moim_node::Node`], performs the node's effects, and records the clients' requests and replies.
//! `check` examines that history afterwards.
//!
//! | module | contents |
//! |---|---|
//! | `queue` | the event queue |
//! | `server` | a machine and its node |
//! | `shards` | the nodes that share a machine, and the faults that strike them together |
//! | `disk`, `clock`, `network` | the simulated hardware and its failures |
//! | `wan` | the delay, the bandwidth and the traffic between regions |
//! | `kinds` | the kinds of messages that a link can lose selectively |
//! | `logged` | running the real storage engine alongside a disk |
//! | `delivery` | turning events into inputs, and effects into events |
//! | `clients` | sending requests and recording replies |
//! | `commands` | translating requests into programs of Redis commands |
//! | `routers` | connections that take Redis commands and return Redis replies |
//! | `routes` | counting the routes of requests, and sending commands on the rare ones |
//! | `faults` | injecting and healing faults |
//! | `upgrade` | founding a cluster at feature level 6, and raising the level |
//! | `disaster` | losing a majority and forcing a recovery |
//! | `message_order` | the order of the messages that concurrent scripts publish |
//! | `pubsub` | subscribing and publishing during faults |
//! | `pipelines` | checking the order of one connection's commands during faults |
//! | `listing_races` | racing scripts that list keys during faults |
//! | `queues` | streams, blocking pops and a counter during faults |
//! | `consistent` | using a consistent namespace during faults |
//! | `fenced` | using one slot of an available namespace as if it were one Redis |
//! | `cache` | using an evicting namespace during faults |
//! | `across` | running programs across slots during faults |
//! | `regional` | running those clients in one of several regions, while all regions write other keys |
//! | `races` | racing plain requests, expiry and listings against the steps of `fenced` and `across` |
//! | `expiry` | letting keys and fields expire while keyspace notifications are on |
//! | `lifetimes` | changing `max_ttl_ms` around an outage |
//! | `leases` | reading under read leases |
//! | `backup` | reading backups during faults |
//! | `availability` | checking whether a failed request should have succeeded |
//! | `holders` | checking that acknowledged writes are on enough disks |
//! | `lag` | checking that the replication lag is never too low |
//! | `bundles` | looking up keys that were written together |
//! | `rows` | checking how large collections are stored |
//! | `fallbacks` | finding the requests that fallbacks took part in |
//! | `old_disks` | the snapshots that replace disks, and the nodes that have not noticed them |
//! | `clocks` | checking that version vectors are pruned |
//! | `trees` | checking that the owners' Merkle trees are equal |
//! | `watch` | checking that live members are not declared down |

mod across;
mod availability;
mod backup;
mod bundles;
mod cache;
mod clients;
mod clock;
mod clocks;
mod commands;
mod consistent;
mod delivery;
mod disaster;
pub(crate) mod disk;
mod expiry;
mod fallbacks;
mod faults;
mod fenced;
mod holders;
mod kinds;
mod lag;
mod leases;
mod lifetimes;
mod listing_races;
mod logged;
mod message_order;
mod network;
mod old_disks;
mod outage;
mod pages;
mod pipelines;
mod pubsub;
mod queue;
mod queues;
mod races;
mod regional;
mod routers;
mod routes;
mod rows;
#[cfg(test)]
mod scenarios;
mod server;
mod shards;
mod trees;
mod upgrade;
mod wan;
mod watch;

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::api::ReadId;
use moim_protocol::membership::{ClusterRecord, Hello};
use moim_protocol::message::Message;
use moim_protocol::namespace::{Conflict, Namespace, Namespaces, Slots};
use moim_protocol::options::Options;
use moim_protocol::route::RouteCounts;
use moim_protocol::{Input, Outcome, Request, RequestId};

use crate::history::{Moment, Operation};
use crate::plan::{Plan, Settings};
use crate::random::Random;
use crate::trace::Trace;
use crate::workload::Client;
pub(crate) use across::Act as AcrossAct;
pub(crate) use cache::Act as CacheAct;
use clock::Clock;
pub(crate) use consistent::Act as GroupsAct;
use faults::Sequel;
pub(crate) use fenced::Act as FencedAct;
pub(crate) use leases::Act as LeasesAct;
use network::{Connection, Link, Manners, Network};
use old_disks::OldDisks;
use queue::Queue;
use server::{Common, Part, Server};
use upgrade::Upgrade;
use wan::Wan;
use watch::Watch;

/// The name of the namespace that keeps siblings.
pub(crate) const CARTS: &str = "carts";

/// The names of the sloppy namespaces, in which fallbacks can replace owners.
pub(crate) const SLOPPY: &str = "sloppy";
pub(crate) const SLOPPY_CARTS: &str = "sloppy-carts";

/// The name of the consistent namespace.
const GROUPS: &str = "groups";

/// The name of the unused namespace.
const IDLE: &str = "idle";

/// No reasonable run needs more events. The limit catches a node that wakes itself endlessly.
const EVENTS_MAX: u64 = 50_000_000;

/// Something that happens.
#[derive(Debug)]
enum Event {
    /// A node runs a turn on the inputs in its inbox.
    Turn { node: usize, start: u32 },
    /// A long turn ends with these effects.
    TurnEnded { node: usize, start: u32, effects: Vec<moim_protocol::Effect> },
    /// A node's timer is due.
    Wake { node: usize, start: u32 },
    /// A sync is over.
    Synced { node: usize, start: u32 },
    /// A read from disk is over.
    DiskRead { node: usize, start: u32, input: Box<Input> },
    /// A read from disk is over, and sees the disk as it is now.
    DiskReadNow { node: usize, start: u32, id: ReadId, key: (moim_storage::Family, Bytes) },
    /// A message arrives.
    Arrive { link: Link, connection: Connection, message: Box<Message> },
    /// One side learns that a connection is established.
    Up { node: usize, peer: usize, connection: Connection, hello: Box<Hello> },
    /// A side learns that a connection is gone.
    Down { node: usize, peer: usize, connection: Connection },
    /// A pair tries to connect.
    Dial { link: Link },
    /// A cut connection times out.
    Break { link: Link, connection: Connection },
    /// The end of a connection reaches another region, behind the last messages.
    Close { link: Link, connection: Connection },
    /// A request reaches its coordinator.
    Ask { operation: u64, request: Box<Request> },
    /// An answer reaches its client.
    Answer { operation: u64, outcome: Box<Outcome> },
    /// A client stops waiting.
    GiveUp { operation: u64 },
    /// A client makes its next request.
    Client { client: usize },
    /// A router polls its tasks.
    RouterPass { node: usize },
    /// Something goes wrong.
    Fault,
    /// A fault enters its next phase or heals.
    Sequel(Sequel),
    /// The operator tries to raise the feature level.
    Upgrade,
    /// An event of a regional run is due.
    Regional(regional::Due),
    /// Disks compact.
    Compact,
}

/// The whole simulation: machines, network and clients.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) plan: Plan,
    now_us: u64,
    steps: u64,
    /// Counts the turns, starts and crashes of nodes. A node's status changes only with those.
    turns: u64,
    queue: Queue<Event>,
    servers: Vec<Server>,
    common: Common,
    watch: Watch,
    lag: lag::LagCheck,
    network: Network,
    /// When each machine is first due to start and to dial the others.
    first_start_us: Vec<u64>,
    /// Pairs that were told not to dial before a time.
    banned_until_us: std::collections::BTreeMap<Link, u64>,
    /// Machines that can connect only to each other.
    walled_off: std::collections::BTreeSet<usize>,
    clients: Vec<Client>,
    pub(crate) history: Vec<Operation>,
    /// Requests that clients may still make.
    budget: usize,
    /// The time at which the clients' common pause ends.
    lull_until_us: u64,
    /// Values written so far: the next one is new.
    values: u64,
    faults_on: bool,
    upgrade: Upgrade,
    regional: regional::State,
    /// The power fails with the next acknowledgement that a client hears.
    power_cut_armed: bool,
    /// The nodes whose disks were lost or replaced, and that may not be refilled yet.
    failed_copies: std::collections::BTreeSet<usize>,
    old_disks: OldDisks,
    lost_keys: bundles::LostKeys,
    /// Deadlines up to here were past by more than the grace period when some disk compacted, in Unix milliseconds.
    reclaimed_ms: u64,
    /// The number of requests made outside the history, and their uncollected answers.
    looks: u64,
    looked: std::collections::BTreeMap<u64, Outcome>,
    /// The tokens of those answers.
    tokens: std::collections::BTreeMap<u64, moim_protocol::consistent::Token>,
    pub(crate) routers: routers::Routers,
    /// The events of pub/sub that the clients have not taken yet.
    channel_events: Vec<moim_protocol::pubsub::ChannelEvent>,
    /// Whether each node has a subscriber for expiries from its start.
    has_expiry_subscribers: bool,
    /// The warnings that nodes have logged.
    warnings: Vec<String>,
    /// Acknowledged writes that too few owners held at that moment: the request, how many held it, and how many must.
    pub(crate) unheld: Vec<(u64, u8, u8)>,
    /// Requests that failed although enough owners could be reached.
    pub(crate) unserved: Vec<u64>,
    /// Writes that a node has held, and then rejected because its time has jumped.
    pub(crate) held_writes: Vec<u64>,
    /// The time of the last fault, healing, connection, disconnection or jump of a node's time, in microseconds.
    stirred_us: u64,
    /// The machine whose clock is an hour off now and then, if one was.
    pub(crate) hour_off: Option<usize>,
    /// The node whose clock has had an error that the nodes must hide.
    wrong_clock: Option<usize>,
    /// When a disk was lost last.
    disk_lost_us: Option<u64>,
    /// A failure of the simulation itself, such as a node that does not boot.
    pub(crate) broken: Option<String>,
    /// The first write whose size depended on the size of a large collection.
    pub(crate) oversized: Option<String>,
    chance: Chance,
    /// How often each kind of fault struck.
    pub(crate) faults: std::collections::BTreeMap<&'static str, u64>,
    /// How often each other kind of thing happened.
    pub(crate) tally: std::collections::BTreeMap<&'static str, u64>,
    /// The routes that nodes had counted when they crashed.
    earlier_routes: RouteCounts,
    pub(crate) trace: Trace,
}

/// Independent random streams, one for each kind of choice.
#[derive(Debug)]
struct Chance {
    turns: Random,
    disks: Random,
    dials: Random,
    faults: Random,
    clients: Random,
    rooms: Random,
    founding: Random,
    upgrade: Random,
}

impl Chance {
    fn new(random: &Random) -> Self {
        Self {
            turns: random.fork("turns"),
            disks: random.fork("disks"),
            dials: random.fork("dials"),
            faults: random.fork("faults"),
            clients: random.fork("clients"),
            rooms: random.fork("rooms"),
            founding: random.fork("founding"),
            upgrade: random.fork("upgrade"),
        }
    }
}

impl World {
    /// Creates a world in which no machine or client has started yet.
    pub(crate) fn new(settings: &Settings) -> Self {
        let plan = Plan::draw(settings, &mut Random::new(settings.seed).fork("plan"));
        Self::with_plan(settings, plan)
    }

    /// The same with a plan that a scenario has adjusted.
    #[expect(clippy::too_many_lines, reason = "each field takes a line")]
    fn with_plan(settings: &Settings, plan: Plan) -> Self {
        let random = Random::new(settings.seed);
        let (usual_us, longest_us) = plan.latency_us;
        let [loss, repetition, overtaking] = plan.shape.manners;
        let manners = Manners { usual_us, longest_us, loss, repetition, overtaking };
        let wan = Wan::new(plan.regions(), plan.shards, plan.distance);
        let server = |(index, &(offset_ms, drift_ppm)): (usize, &(i64, i64))| {
            let clock = Clock::new(offset_ms, drift_ppm);
            let part = if index < plan.nodes { Part::Founder } else { Part::Spare };
            let mut server =
                Server::new(index, part, clock, random.fork(&format!("server {index}")));
            plan.centre(index).clone_into(&mut server.info.member.dc);
            if plan.logged {
                server.disk.keep_log(random.fork(&format!("log {index}")));
            }
            server
        };
        let options = plan.options(settings.mutation);
        let servers: Vec<_> = plan.clocks.iter().enumerate().map(server).collect();
        let founders = servers.iter().take(plan.nodes);
        let lowest = founders.map(Server::id).min().expect("a cluster has nodes");
        let namespaces = namespaces(&plan);
        let Plan { nodes, background_removals_min, .. } = plan;
        let mut world = Self {
            now_us: 0,
            steps: 0,
            turns: 0,
            queue: Queue::new(),
            servers,
            common: Common {
                nodes,
                partitions: None,
                namespaces,
                options,
                background_removals_min,
                lowest,
            },
            watch: Watch::default(),
            lag: lag::LagCheck::default(),
            network: Network::new(random.fork("network"), manners, wan),
            first_start_us: Vec::new(),
            banned_until_us: std::collections::BTreeMap::new(),
            walled_off: std::collections::BTreeSet::new(),
            clients: Client::crew(&plan, &random.fork("crew")),
            history: Vec::new(),
            budget: settings.operations,
            lull_until_us: 0,
            values: 0,
            faults_on: false,
            upgrade: Upgrade::of(plan.level),
            regional: regional::State::new(&random),
            power_cut_armed: false,
            failed_copies: std::collections::BTreeSet::new(),
            old_disks: OldDisks::default(),
            lost_keys: bundles::LostKeys::new(),
            reclaimed_ms: 0,
            looks: 0,
            looked: std::collections::BTreeMap::new(),
            tokens: std::collections::BTreeMap::new(),
            routers: routers::Routers::default(),
            channel_events: Vec::new(),
            has_expiry_subscribers: false,
            warnings: Vec::new(),
            unheld: Vec::new(),
            unserved: Vec::new(),
            held_writes: Vec::new(),
            stirred_us: 0,
            hour_off: None,
            wrong_clock: None,
            disk_lost_us: None,
            broken: None,
            oversized: None,
            chance: Chance::new(&random),
            faults: std::collections::BTreeMap::new(),
            tally: std::collections::BTreeMap::new(),
            earlier_routes: RouteCounts::default(),
            trace: if settings.trace { Trace::kept() } else { Trace::dropped() },
            plan,
        };
        world.hold_back_new_region();
        world.begin();
        world
    }

    /// Returns the nodes' options.
    pub(crate) fn options(&self) -> &Options {
        &self.common.options
    }

    /// Replaces the default clients.
    pub(crate) fn set_clients(&mut self, clients: Vec<Client>) {
        self.clients = clients;
    }

    /// Schedules the start of every machine, and a connection attempt for every pair.
    fn begin(&mut self) {
        self.trace.line(0, format_args!("{:?}", self.plan));
        for node in 0..self.servers.len() {
            self.share_machine(node);
            let at_us = self.chance.faults.between(0, self.plan.starts_us);
            self.queue.plan(at_us, Event::Sequel(Sequel::Start(node)));
            self.first_start_us.push(at_us);
            self.begin_dialling(node, at_us);
        }
        self.draw_wrong_clock();
        self.queue.plan(1_000_000, Event::Compact);
    }

    /// From `at_us` on, a machine keeps dialling those with higher numbers.
    fn begin_dialling(&mut self, node: usize, at_us: u64) {
        for peer in node + 1..self.servers.len() {
            self.queue.plan(at_us, Event::Dial { link: (node, peer) });
        }
    }

    /// True time, in microseconds.
    pub(crate) fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Returns the current moment, as the history records it.
    fn moment(&self) -> Moment {
        Moment { at_us: self.now_us, step: self.steps }
    }

    /// Runs events until `done` is true, for at most `limit_us`. Returns whether `done` became true.
    pub(crate) fn run_until(&mut self, limit_us: u64, mut done: impl FnMut(&Self) -> bool) -> bool {
        let end_us = self.now_us + limit_us;
        while self.broken.is_none() && !done(self) {
            if let Some(sent_us) = self.network.wan.next_us()
                && sent_us <= end_us.min(self.queue.next_us().unwrap_or(end_us))
            {
                self.now_us = sent_us;
                self.transmit();
                continue;
            }
            if self.queue.next_us().is_none_or(|next_us| next_us > end_us) {
                self.now_us = end_us;
                return done(self);
            }
            self.step();
        }
        self.broken.is_none()
    }

    /// The same, for a condition that only the nodes' actions can change.
    pub(crate) fn run_until_nodes(&mut self, limit_us: u64, done: impl Fn(&Self) -> bool) -> bool {
        let mut looked_at = None;
        self.run_until(limit_us, |world| {
            looked_at.replace(world.turns) != Some(world.turns) && done(world)
        })
    }

    fn step(&mut self) {
        let Some((at_us, event)) = self.queue.next() else { return };
        assert!(at_us >= self.now_us, "time went backwards");
        self.now_us = at_us;
        self.steps += 1;
        // A large cluster has more events, and watching every pair of nodes would take most of the time.
        if self.common.is_large() {
            return self.happen(event);
        }
        self.look_around();
        if self.steps > EVENTS_MAX {
            self.broken = Some(format!("more than {EVENTS_MAX} events: probably an endless loop"));
        }
        self.happen(event);
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Turn { node, start } => self.turn(node, start),
            Event::TurnEnded { node, start, effects } => self.end_long_turn(node, start, effects),
            Event::Wake { node, start } => self.wake(node, start),
            Event::Synced { node, start } => self.synced(node, start),
            Event::DiskRead { node, start, input } => self.disk_read(node, start, *input),
            Event::DiskReadNow { node, start, id, key } => {
                self.disk_read_now(node, start, id, &key);
            }
            Event::Arrive { link, connection, message } => self.arrive(link, connection, *message),
            Event::Up { node, peer, connection, hello } => {
                self.stirred_us = self.now_us;
                self.up(node, peer, connection, *hello);
            }
            Event::Down { node, peer, connection } => {
                self.stirred_us = self.now_us;
                self.down(node, peer, connection);
            }
            Event::Dial { link } => self.dial(link),
            Event::Break { link, connection } => self.break_off(link, connection),
            Event::Close { link, connection } => self.end_disconnect(link, connection),
            Event::Ask { operation, request } => self.ask(operation, *request),
            Event::Answer { operation, outcome } => self.answer(operation, *outcome),
            Event::GiveUp { operation } => self.give_up(operation),
            Event::Client { client } => self.client(client),
            Event::RouterPass { node } => self.run_router(node),
            Event::Fault => {
                self.stirred_us = self.now_us;
                self.fault();
            }
            Event::Sequel(sequel) => {
                self.stirred_us = self.now_us;
                self.sequel(sequel);
            }
            Event::Upgrade => self.try_upgrade(),
            Event::Regional(due) => self.regional_event(due),
            Event::Compact => self.compact(),
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.tally.entry(what).or_default() += 1;
    }

    fn count_fault(&mut self, what: &'static str) {
        *self.faults.entry(what).or_default() += 1;
    }

    /// Adds the counts of disturbed messages to the faults.
    pub(crate) fn count_spoilt(&mut self) {
        let names = ["messages lost", "messages repeated", "messages overtaken"];
        for (name, count) in names.into_iter().zip(self.network.spoilt).filter(|of| of.1 > 0) {
            self.faults.insert(name, count);
        }
    }

    /// The machine of a node.
    fn index_of(&self, id: NodeId) -> Option<usize> {
        self.servers.iter().position(|server| server.id() == id)
    }

    /// Whether every node runs and serves, and is connected with every other, and no change of the ring is under way.
    pub(crate) fn is_ready(&self) -> bool {
        let used = || self.servers.iter().filter(|server| server.is_used());
        let count = used().count();
        // A lost member must be removed first.
        if self.servers.iter().any(|server| server.part == Part::Lost) {
            return false;
        }
        let version = |server: &Server| Some(server.node.as_ref()?.record()?.version);
        let latest = used().filter_map(version).max();
        used().all(|server| {
            let serves =
                |node: &moim_node::Node| node.readiness().is_ok() && node.ring_change().is_none();
            let serves = server.node.as_ref().is_some_and(serves);
            serves && server.peers.len() + 1 == count && version(server) == latest
        })
    }

    /// Describes the nodes' status while some are not ready.
    pub(crate) fn unready(&self) -> String {
        let say = |(at, server): (usize, &Server)| {
            let Some(node) = &server.node else { return format!("n{at} is down") };
            let (version, peers) = (server.record_version, server.peers.len());
            let (ready, moves) = (node.readiness(), node.ring_change().is_some());
            format!("n{at} has record {version} and {peers} peers, {ready:?}, moves: {moves}")
        };
        let used = self.servers.iter().enumerate().filter(|(_, server)| server.is_used());
        used.map(say).collect::<Vec<_>>().join("; ")
    }

    /// The latest cluster record that any node has adopted.
    fn latest_record(&self) -> Option<&ClusterRecord> {
        self.nodes().filter_map(moim_node::Node::record).max_by_key(|record| record.version)
    }

    /// The machines that own a key, in the order in which they lead its steps.
    fn leaders_of(&self, namespace: moim_core::NamespaceId, key: &[u8]) -> Vec<usize> {
        let latest = self.nodes().max_by_key(|node| node.record().map(|record| record.version));
        let leaders = latest.into_iter().flat_map(|node| node.leaders_of(namespace, key));
        leaders.filter_map(|leader| self.index_of(leader)).collect()
    }

    /// Machines whose nodes are members.
    pub(crate) fn members(&self) -> Vec<usize> {
        let is_member = |node: &usize| self.servers[*node].is_member();
        (0..self.servers.len()).filter(is_member).collect()
    }

    /// Copies that nodes still owe to owners, or keep for them.
    pub(crate) fn owed(&self) -> u64 {
        self.nodes().map(moim_node::Node::stats).map(|stats| stats.tasks + stats.hints).sum()
    }

    /// Objects that nodes keep for owners that were away.
    pub(crate) fn hints(&self) -> u64 {
        self.nodes().map(|node| node.stats().hints).sum()
    }

    /// Copies that nodes gave up for lack of room.
    pub(crate) fn copies_given_up(&self) -> u64 {
        self.nodes().map(|node| node.stats().tasks_dropped).sum()
    }

    /// Nodes that run.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &moim_node::Node> {
        self.servers.iter().filter_map(|server| server.node.as_ref())
    }

    /// The most that any node's clock shows, in Unix milliseconds.
    pub(crate) fn wall_ms_max(&self) -> u64 {
        (0..self.servers.len()).map(|node| self.wall_ms(node)).max().unwrap_or(0)
    }

    /// Unix milliseconds that a node's clock shows.
    pub(crate) fn wall_ms(&self, index: usize) -> u64 {
        self.servers[index].clock.wall_ms(self.now_us)
    }
}

/// Returns the numbered namespaces, one with siblings, and a sloppy one of each kind, all with the plan's levels. The
/// plan may add an idle namespace with more copies, and a consistent one.
fn namespaces(plan: &Plan) -> Namespaces {
    let numbered = Namespace {
        n: plan.founding_copies(),
        r: plan.levels().0,
        w: plan.levels().1,
        sloppy: false,
        read_leases: plan.leases,
        ..Namespace::new("0")
    };
    let named = |name: &str, conflict, sloppy| {
        let name = name.to_owned();
        let read_leases = plan.leases && conflict == Conflict::Lww;
        Namespace { name, conflict, sloppy, read_leases, ..numbered.clone() }
    };
    let idle = plan.idle_copies.map(|n| Namespace { n: n.into(), ..Namespace::new(IDLE) });
    let used = [
        named(CARTS, Conflict::Siblings, false),
        named(SLOPPY, Conflict::Lww, true),
        named(SLOPPY_CARTS, Conflict::Siblings, true),
    ];
    let groups = plan.groups.map(|groups| {
        let slots = if groups.has_one_slot { Slots::One } else { Slots::ByKey };
        Namespace { n: groups.owners.into(), slots, ..Namespace::new(GROUPS) }.consistent()
    });
    let all = used.into_iter().chain(idle).chain(groups).collect();
    Namespaces::new(&numbered, all).expect("namespaces that can be told apart")
}

/// A request by its number in the history.
fn request_id(operation: u64) -> RequestId {
    RequestId(operation)
}
