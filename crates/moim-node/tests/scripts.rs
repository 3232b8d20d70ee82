//! Runs the test scripts in `tests/scripts`. Each folder has one subject.
//!
//! Each file tests one behaviour and can be read as documentation. It lists commands with their
//! recorded output. To record the output again, run
//! `MOIM_RECORD=1 cargo test -p moim-node --test scripts`, and review the difference before you
//! commit it. `MOIM_SCRIPT=TEXT` runs only the scripts with that text in their folder or file name.
//!
//! A comment `# Catches NAME.` says that the script's output must change with that mutation. `MOIM_MUTATION=NAME` enables a
//! mutation in all scripts, to find those that catch it.
//!
//! A script drives real nodes over a fake network and fake disks. Messages are delivered and
//! batches are synced at once, unless the script holds them back.
#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod changes;
mod collections;
mod disk;
mod inspection;
mod programs;
mod recovery;
mod requests;
mod trace;
mod upgrades;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use moim_core::object::Context;
use moim_core::object::paged::Shape;
use moim_core::ring::{Member, PartitionCount};
use moim_core::{MachineId, NodeId};
use moim_node::Node;
use moim_protocol::api::pin::PinWork;
use moim_protocol::api::{BatchId, DiskRoom, Effect, Input, Outcome, ReadId};
use moim_protocol::keyspace::{META_RECORD, StoredTrees, TREES_END};
use moim_protocol::membership::{Hello, MemberInfo};
use moim_protocol::message::Message;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::{Conflict, Namespace, Namespaces, PAIR_BYTES_MAX};
use moim_protocol::options::Options;
use moim_protocol::program::Watched;
use moim_protocol::{Boot, Now, RequestId};
use moim_storage::memory::MemoryEngine;
use moim_storage::{Durability, Engine, Family, PageLimit, Write};

use disk::Disk;
use trace::Trace;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");

const START_MS: u64 = 1_000_000;

struct Machine {
    node: Option<Node>,
    disk: Arc<Disk>,
    /// Batches that were committed but are not synced yet.
    unsynced: VecDeque<(BatchId, moim_storage::Batch)>,
    holds_disk: bool,
    /// Whether the node crashes as soon as its next cluster record is durable.
    crashes_at_record: bool,
    /// Reads of keys that the disk has not answered yet, while a script holds them.
    held_reads: Option<VecDeque<(ReadId, Family, Bytes)>>,
    skew_ms: i64,
    inputs: Vec<Input>,
    starts: u64,
    namespaces: Namespaces,
    /// The number in the node's addresses. It is the node's id, or the id of the node that it
    /// replaced.
    address: u64,
}

impl Machine {
    /// A machine with an empty disk and no running node.
    fn new(address: u64) -> Self {
        Self {
            node: None,
            disk: Disk::empty(),
            unsynced: VecDeque::new(),
            holds_disk: false,
            crashes_at_record: false,
            held_reads: None,
            skew_ms: 0,
            inputs: Vec::new(),
            starts: 0,
            namespaces: namespaces(),
            address,
        }
    }

    fn load(&mut self, (read, family, key): (ReadId, Family, Bytes)) {
        let found = self.disk.engine().get(family, &key).expect("memory does not fail");
        self.inputs.push(Input::Loaded(read, Ok(found)));
    }

    /// `reads NODE hold` keeps the disk's answers back. `one` answers the oldest read, `fail` fails it, and `free` answers all.
    fn steer_reads(&mut self, verb: &str) {
        let oldest = |machine: &mut Self| machine.held_reads.as_mut()?.pop_front();
        match verb {
            "hold" => self.held_reads = Some(VecDeque::new()),
            "free" => self.held_reads.take().into_iter().flatten().for_each(|it| self.load(it)),
            "one" => {
                let read = oldest(self).expect("a read is held");
                self.load(read);
            }
            "fail" => {
                let (read, ..) = oldest(self).expect("a read is held");
                self.inputs.push(Input::Loaded(read, Err("unreadable".to_owned())));
            }
            other => panic!("no command 'reads {other}'"),
        }
    }
}

struct World {
    machines: BTreeMap<u64, Machine>,
    time_ms: u64,
    cut: BTreeSet<(u64, u64)>,
    network: VecDeque<(u64, u64, Message)>,
    /// The messages that a script is delaying, by sender and receiver. `delay 1 2 Accept` delays only the named kinds.
    delayed: BTreeMap<(u64, u64), (Vec<String>, Vec<Message>)>,
    next_request: u64,
    answers: BTreeMap<RequestId, Outcome>,
    contexts: BTreeMap<String, Context>,
    /// The state of each watched key at the time of the watch.
    watched: BTreeMap<String, Watched>,
    /// Old copies of disks.
    backups: BTreeMap<u64, MemoryEngine>,
    options: Options,
    /// The nodes that report the peer protocol of version 0.7.0.
    old: BTreeSet<u64>,
    /// The number of founding nodes.
    founders: usize,
    /// The number of nodes on each machine.
    shards: u64,
    /// Is set while a script prints the messages.
    trace: Option<Trace>,
    /// Whether requests are collected, so that a node takes them in one turn.
    collects: bool,
    /// The id of the last cut.
    last_cut: Option<u64>,
    /// The bytes that anti-entropy has sent.
    exchanged_bytes: usize,
    out: String,
}

fn info(node: u64, machine: u64, address: u64) -> MemberInfo {
    let member = Member {
        node: NodeId(node),
        machine: MachineId(machine),
        zone: "z".to_owned(),
        dc: "dc".to_owned(),
        weight: 1,
    };
    let at = |port: u64| format!("10.0.0.{address}:{port}");
    MemberInfo {
        member,
        peer_address: at(1),
        redis_address: at(2),
        cluster_address: at(3),
        http_address: at(4),
    }
}

/// The databases are sloppy, because the scripts have the namespace `strict` for the other case.
fn numbered() -> Namespace {
    Namespace { sloppy: true, ..Namespace::new("0") }
}

fn namespaces() -> Namespaces {
    let carts = Namespace {
        conflict: Conflict::Siblings,
        sloppy: true,
        max_pair_bytes: Some(PAIR_BYTES_MAX),
        ..Namespace::new("carts")
    };
    let pairs = Namespace { name: "pairs".to_owned(), n: 2.into(), ..carts.clone() };
    Namespaces::new(&numbered(), vec![carts, pairs, Namespace::new("strict")])
        .expect("names that can be told apart")
}

impl World {
    /// Creates a cluster of `machines` machines with `shards` nodes each. `how` are the words
    /// after the count. With `apart`, no nodes are connected yet. `upgrades` explains `old` and `level=6`.
    fn new(machines: u64, shards: u64, how: &[&str], options: Options) -> Self {
        let (count, apart) = (machines * shards, how.contains(&"apart"));
        let is_unfinished = how.contains(&"level=6");
        let is_old = how.contains(&"old") || is_unfinished;
        let mut world = Self {
            machines: BTreeMap::new(),
            time_ms: START_MS,
            cut: BTreeSet::new(),
            network: VecDeque::new(),
            delayed: BTreeMap::new(),
            next_request: 0,
            answers: BTreeMap::new(),
            contexts: BTreeMap::new(),
            watched: BTreeMap::new(),
            backups: BTreeMap::new(),
            options,
            old: (1..=count).filter(|_| is_old).collect(),
            founders: usize::try_from(count).expect("a few"),
            shards,
            trace: None,
            collects: false,
            last_cut: None,
            exchanged_bytes: 0,
            out: String::new(),
        };
        for id in 1..=count {
            world.machines.insert(id, Machine::new(id));
            world
                .cut
                .extend((1..id).filter(|_| apart).flat_map(|other| [(id, other), (other, id)]));
        }
        for id in 1..=count {
            world.start(id);
        }
        world.settle();
        if is_unfinished {
            world.upgrade_founders();
        }
        world
    }

    fn now(&self, id: u64) -> Now {
        let wall_ms = self.time_ms.saturating_add_signed(self.machines[&id].skew_ms);
        Now { mono_ms: self.time_ms, wall_ms }
    }

    fn start(&mut self, id: u64) {
        let now = self.now(id);
        let founding_members = self.founders;
        let machine = self.machines.get_mut(&id).expect("known");
        machine.starts += u64::from(self.options.mutation != Some(Mutation::ReuseEpoch));
        let stored = |key: &[u8]| {
            machine.disk.engine().get(Family::Meta, key).expect("memory does not fail")
        };
        let mut stored_trees = StoredTrees::default();
        let everything = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        let page = machine.disk.engine().scan(Family::Trees, &b""[..]..&TREES_END, everything);
        stored_trees.add(&page.expect("memory does not fail").entries).expect("well formed");
        let fences = machine.disk.engine().scan(
            Family::Meta,
            moim_protocol::keyspace::META_FENCES,
            everything,
        );
        let object = |key: &[u8]| machine.disk.engine().get(Family::Data, key);
        let boot = Boot {
            strict_databases: [].into(),
            info: info(id, (id - 1) / self.shards + 1, machine.address),
            run: id * 0x10 + machine.starts,
            seed: id,
            stored_record: stored(META_RECORD),
            stored_founding: stored(moim_protocol::keyspace::META_FOUNDING),
            stored_clock_bound: stored(moim_protocol::keyspace::META_CLOCK_BOUND),
            stored_refill: stored(moim_protocol::keyspace::META_REFILL),
            stored_complete: stored(moim_protocol::keyspace::META_COMPLETE),
            stored_trees,
            stored_generation: stored(moim_protocol::keyspace::META_GENERATION),
            stored_runs: stored(moim_protocol::keyspace::META_RUNS),
            stored_seen_runs: stored(moim_protocol::keyspace::META_SEEN_RUNS),
            stored_batch: stored(moim_protocol::keyspace::META_BATCH),
            stored_votes: stored(moim_protocol::keyspace::META_VOTES),
            stored_bookmarks: stored(moim_protocol::keyspace::META_BOOKMARKS),
            pages: Arc::<Disk>::clone(&machine.disk),
            stored_fences: moim_protocol::stored_vote::fill_in(fences.unwrap().entries, object)
                .unwrap(),
            stored_leftovers: stored(moim_protocol::keyspace::META_LEFTOVERS),
            stored_former_record: stored(moim_protocol::keyspace::META_FORMER_RECORD),
            founding_members,
            partitions: PartitionCount::new(256).expect("a power of two"),
            namespaces: machine.namespaces.clone(),
            options: self.options.clone(),
        };
        machine.node = Some(Node::new(now, boot).expect("boots"));
        let others: Vec<u64> = self.machines.keys().copied().filter(|&other| other != id).collect();
        for other in others {
            self.connect(id, other);
        }
    }

    fn connect(&mut self, a: u64, b: u64) {
        if self.cut.contains(&(a, b)) || self.cut.contains(&(b, a)) {
            return;
        }
        let (Some(hello_a), Some(hello_b)) = (self.hello(a), self.hello(b)) else { return };
        self.input(b, Input::PeerUp(Box::new(hello_a)));
        self.input(a, Input::PeerUp(Box::new(hello_b)));
    }

    fn input(&mut self, id: u64, input: Input) {
        self.machines.get_mut(&id).expect("known").inputs.push(input);
    }

    fn turn(&mut self, id: u64) {
        let now = self.now(id);
        let machine = self.machines.get_mut(&id).expect("known");
        let mut inputs = std::mem::take(&mut machine.inputs);
        let Some(node) = &mut machine.node else { return };
        let mut effects = Vec::new();
        node.turn(now, &mut inputs, &mut effects, &mut programs::SlowScripts);
        for effect in effects {
            self.apply(id, effect);
        }
    }

    fn apply(&mut self, id: u64, effect: Effect) {
        let machine = self.machines.get_mut(&id).expect("known");
        match effect {
            Effect::Commit(batch, writes) => machine.unsynced.push_back((batch, writes)),
            Effect::Load(read, family, key) => match &mut machine.held_reads {
                Some(held) => held.push_back((read, family, key)),
                None => machine.load((read, family, key)),
            },
            Effect::ListSummaries(read, summaries) => {
                let page = summaries.run(&*machine.disk.engine()).expect("memory does not fail");
                machine.inputs.push(Input::Listed(read, Ok(page)));
            }
            Effect::List { id: read, family, from, to, limit } => {
                let limit = PageLimit { entries_max: limit, bytes_max: 1 << 20 };
                let page = machine
                    .disk
                    .engine()
                    .scan(family, &from..&to, limit)
                    .expect("memory does not fail");
                machine.inputs.push(Input::Listed(read, Ok(page.into())));
            }
            Effect::Pin(work) => match *work {
                PinWork::Take(_, view) => {
                    view.fill(machine.disk.snapshot_with(machine.unsynced.iter().map(|it| &it.1)));
                }
                PinWork::Read(read) => machine.inputs.push(read.run()),
                PinWork::Drop(_) => writeln!(self.out, "{id} drops a pin").unwrap(),
            },
            Effect::Send(to, message) => self.network.push_back((id, to.0, message)),
            Effect::Reply(request, outcome) => {
                self.answers.insert(request, outcome);
            }
            Effect::Disconnect(peer, why) => {
                writeln!(self.out, "{id} disconnects {}: {why}", peer.0).unwrap();
            }
            Effect::Introduced(_) | Effect::Channels(_) | Effect::Token(..) => {}
            Effect::Learned(settings) => {
                machine.namespaces = settings.namespaces;
                writeln!(self.out, "{id} adopts the cluster's settings").unwrap();
            }
            Effect::Adopted(record) => {
                if record.member(NodeId(id)).is_none() {
                    writeln!(self.out, "{id} has left").unwrap();
                }
            }
            Effect::Warning(text) => writeln!(self.out, "{id} warns: {text}").unwrap(),
            Effect::Halted(why) => writeln!(self.out, "{id} halts: {why}").unwrap(),
        }
    }

    /// Syncs disks, delivers messages and runs turns until nothing is left to do.
    fn settle(&mut self) {
        loop {
            let ids: Vec<u64> = self.machines.keys().copied().collect();
            for &id in &ids {
                self.sync(id);
                self.turn(id);
            }
            while let Some((from, to, message)) = self.network.pop_front() {
                if self.cut.contains(&(from, to)) || !self.machines.contains_key(&to) {
                    continue;
                }
                if let Some((kinds, delayed)) = self.delayed.get_mut(&(from, to))
                    && (kinds.is_empty() || kinds.iter().any(|it| trace::is_kind(&message, it)))
                {
                    delayed.push(message);
                    continue;
                }
                if let Message::Exchange { .. } | Message::ExchangeReply { .. } = message {
                    let mut frame = Vec::new();
                    moim_protocol::wire::encode(&message, &mut frame);
                    self.exchanged_bytes += frame.len();
                }
                if let Some(name) = self.trace.as_mut().and_then(|it| it.name(from, to, &message)) {
                    writeln!(self.out, "  {from} -> {to} {name}").unwrap();
                }
                self.input(to, Input::Peer(NodeId(from), message));
            }
            let busy = |machine: &Machine| {
                machine.node.is_some()
                    && (!machine.inputs.is_empty()
                        || (!machine.unsynced.is_empty() && !machine.holds_disk))
            };
            if self.network.is_empty() && !self.machines.values().any(busy) {
                return;
            }
        }
    }

    fn sync(&mut self, id: u64) {
        let machine = self.machines.get_mut(&id).expect("known");
        if machine.holds_disk {
            return;
        }
        let groups: Vec<_> = machine.unsynced.drain(..).collect();
        let Some(last) = groups.last().map(|(batch, _)| *batch) else { return };
        let batches: Vec<_> = groups.into_iter().map(|(_, writes)| writes).collect();
        machine.disk.engine().apply(&batches, Durability::Synced).expect("memory does not fail");
        machine.inputs.push(Input::Durable(last));
        let is_record = |write: &Write| matches!(write, Write::Put { family: Family::Meta, key, .. } if key == META_RECORD);
        if machine.crashes_at_record && batches.iter().flatten().any(is_record) {
            machine.crashes_at_record = false;
            self.crash(id);
        }
    }

    /// Advances the time in steps that are shorter than any timer.
    fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(10) {
            self.time_ms += 10;
            self.settle();
        }
    }

    fn crash(&mut self, id: u64) {
        let machine = self.machines.get_mut(&id).expect("known");
        machine.node = None;
        machine.unsynced.clear();
        machine.inputs.clear();
        let others: Vec<u64> = self.machines.keys().copied().filter(|&other| other != id).collect();
        for other in others {
            self.input(other, Input::PeerDown(NodeId(id)));
        }
    }

    /// Replaces a node with a new one that has the same address and an empty disk.
    fn begin_anew(&mut self, id: u64, new: u64) {
        self.crash(id);
        self.machines.insert(new, Machine::new(id));
        self.start(new);
    }

    /// Starts a node with an empty disk. It joins if `founders` is 0. An unconfigured node has only
    /// the default namespaces.
    fn add(&mut self, id: u64, founders: usize, is_unconfigured: bool) {
        let namespaces = if is_unconfigured {
            Namespaces::new(&numbered(), Vec::new()).unwrap()
        } else {
            namespaces()
        };
        self.founders = founders;
        self.machines.insert(id, Machine { namespaces, ..Machine::new(id) });
        self.start(id);
    }

    /// A node of another cluster dials this one.
    fn meet_foreigner(&mut self, id: u64) {
        let hello = self.machines[&id].node.as_ref().expect("up").hello();
        let hello = Hello { cluster: Some(1), run: 1, info: info(99, 99, 99), ..hello };
        self.input(id, Input::PeerUp(Box::new(hello)));
    }

    fn set_room(&mut self, node: u64, word: &str) {
        let rooms = [DiskRoom::Enough, DiskRoom::Low, DiskRoom::Exhausted];
        let room = rooms.into_iter().find(|room| room.to_string() == word).expect("a room");
        self.input(node, Input::DiskRoom(room));
    }

    /// Runs one command line and returns its output.
    fn command(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (options, words): (Vec<&str>, Vec<&str>) =
            words.into_iter().partition(|word| word.contains('='));
        let option = |name: &str| {
            options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
        };
        match words[0] {
            "trace" => self.trace = (words[1] == "on").then(Trace::default),
            "collect" => self.collects = true,
            "crash-at-record" => {
                let node = words[1].parse().expect("a node");
                self.machines.get_mut(&node).expect("known").crashes_at_record = true;
            }
            "remember" => {
                let context = self.contexts[words[1]].clone();
                self.contexts.insert(words[2].to_owned(), context);
            }
            "show" => return format!("{:?}", self.contexts[words[1]]),
            "pass" => self.pass(words[1].parse().expect("milliseconds")),
            // Sets the maximum rate of background work for nodes that start from now on.
            "pace" => {
                self.options.background_bytes_per_second_max = words[1].parse().expect("bytes");
            }
            "answer" => {
                let id = RequestId(words[1].trim_start_matches('#').parse().expect("a number"));
                return match self.answers.remove(&id) {
                    Some(outcome) => self.show("?", outcome),
                    None => "(none)".to_owned(),
                };
            }
            _ if self.disturb(&words) => self.settle(),
            _ => return self.look(&words, &option),
        }
        String::new()
    }

    /// Injects a fault into a node or a link. Returns `false` if the command is not a fault.
    fn disturb(&mut self, words: &[&str]) -> bool {
        let node = |at: usize| words[at].parse::<u64>().expect("a node");
        match words[0] {
            _ if self.change_record(words) => {}
            "join" => self.add(node(1), 0, words.contains(&"unconfigured")),
            "found" => self.add(node(1), self.founders, words.contains(&"unconfigured")),
            "store-level" => self.store_level(node(1), words[2]),
            "upgrade" | "roll-back" => self.replace_version(node(1), words[0] == "roll-back"),
            "paged-bytes" => set_paged_bytes(&mut self.options, node(1)),
            "submit" => self.collects = false,
            "reads" => self.machines.get_mut(&node(1)).expect("known").steer_reads(words[2]),
            "crash" => self.crash(node(1)),
            "start" => self.start(node(1)),
            "begin-anew" => self.begin_anew(node(1), node(2)),
            "meet-foreigner" => self.meet_foreigner(node(1)),
            "abandon" => self.input(node(1), Input::Abandon([RequestId(node(2))].into())),
            "close" => self.input(node(1), Input::ClosedToClients),
            "stop" => self.input(node(1), Input::Stop),
            "lose-disk" => {
                *self.machines[&node(1)].disk.engine() = MemoryEngine::new(None);
            }
            "copy-disk" => {
                let copy = self.machines[&node(1)].disk.engine().contents_clone();
                self.backups.insert(node(1), copy);
            }
            "put-back-disk" => {
                let copy = self.backups.remove(&node(1)).expect("copied before");
                *self.machines[&node(1)].disk.engine() = copy;
            }
            "hold-disk" => self.machines.get_mut(&node(1)).expect("known").holds_disk = true,
            "free-disk" => self.machines.get_mut(&node(1)).expect("known").holds_disk = false,
            "fail-disk" => self.input(node(1), Input::DiskFailed("its disk failed".to_owned())),
            "room" => self.set_room(node(1), words[2]),
            "skew" => {
                self.machines.get_mut(&node(1)).expect("known").skew_ms =
                    words[2].parse().expect("ms");
            }
            "hang" => self.hang(node(1), node(2)),
            "delay" => {
                let kinds = words[3..].iter().map(ToString::to_string).collect();
                self.delayed.insert((node(1), node(2)), (kinds, Vec::new()));
            }
            "deliver-only" => self.deliver_only(node(1), node(2), words[3]),
            "deliver" => {
                let (_, delayed) = self.delayed.remove(&(node(1), node(2))).unwrap_or_default();
                let arriving = delayed.into_iter().map(|message| (node(1), node(2), message));
                self.network.extend(arriving);
            }
            "cut" => {
                self.hang(node(1), node(2));
                self.input(node(1), Input::PeerDown(NodeId(node(2))));
                self.input(node(2), Input::PeerDown(NodeId(node(1))));
            }
            "heal" => {
                self.cut.remove(&(node(1), node(2)));
                self.cut.remove(&(node(2), node(1)));
                self.connect(node(1), node(2));
            }
            _ => return false,
        }
        true
    }

    /// Delivers the delayed messages of one kind. The link keeps delaying later messages.
    fn deliver_only(&mut self, from: u64, to: u64, kind: &str) {
        let (_, delayed) = self.delayed.get_mut(&(from, to)).expect("the link delays messages");
        let arriving: Vec<_> = delayed.extract_if(.., |it| trace::is_kind(it, kind)).collect();
        for message in arriving {
            self.input(to, Input::Peer(NodeId(from), message));
        }
    }

    /// Silently drops all further messages between two nodes.
    fn hang(&mut self, one: u64, other: u64) {
        self.cut.insert((one, other));
        self.cut.insert((other, one));
    }
}

/// Sets the size above which a collection is paged. As in a server, a raised size keeps rows.
fn set_paged_bytes(options: &mut Options, bytes: u64) {
    options.pages.paged_bytes = bytes;
    options.keeps_rows = bytes > Shape::DEFAULT.paged_bytes;
}

fn run(script: &str, mutation: Option<Mutation>) -> String {
    let mut world = None;
    let mut out = String::new();
    for line in script.lines() {
        let Some(command) = line.strip_prefix("> ") else {
            if line.starts_with('#') || line.is_empty() {
                writeln!(out, "{line}").unwrap();
            }
            continue;
        };
        writeln!(out, "> {command}").unwrap();
        if let Some(count) = command.strip_prefix("nodes ") {
            let words: Vec<&str> = count.split(' ').collect();
            let (count, how) = (words[0], &words[1..]);
            let mut options = Options { mutation, ..Options::default() };
            for &word in how {
                match word.split_once('=').map(|(name, bytes)| (name, bytes.parse())) {
                    Some(("hints_bytes_max", Ok(bytes))) => options.hints_bytes_max = bytes,
                    Some(("page_turn_bytes", Ok(turn_bytes))) => {
                        options.pages = Shape { turn_bytes, ..Shape::TINY };
                        options.large_collection_bytes = 20;
                    }
                    Some(("cache_bytes", Ok(bytes))) => options.cache_bytes = bytes,
                    Some(("step_bytes_max", Ok(bytes))) => {
                        // As in a server, the cache holds half as much.
                        (options.step_bytes_max, options.cache_bytes) = (bytes, bytes / 7 * 4);
                    }
                    Some(("unsynced_bytes_max", Ok(bytes))) => options.unsynced_bytes_max = bytes,
                    Some(("sweep_page_keys", Ok(keys))) => {
                        options.sweep_page_keys = keys.try_into().unwrap();
                    }
                    None if word == "rows" => options.keeps_rows = true,
                    None if word == "skewed" => options.tolerate_skew(),
                    None if word == "uncorrected" => options.clock_error_ms_max = 7_200_000,
                    None if word == "volatile" => options.is_volatile = true,
                    None if word == "unpaged" => set_paged_bytes(&mut options, 1 << 40),
                    _ => assert!(["apart", "old", "level=6"].contains(&word), "no limit is {word}"),
                }
            }
            // `3x2` means three machines with two nodes each.
            let (machines, shards) = count.split_once('x').unwrap_or((count, "1"));
            let number = |text: &str| text.parse().expect("a number");
            world = Some(World::new(number(machines), number(shards), how, options));
            continue;
        }
        let world = world.as_mut().expect("a script begins with 'nodes'");
        let answer = world.command(command);
        let said = std::mem::take(&mut world.out);
        out.push_str(&said);
        if !answer.is_empty() {
            writeln!(out, "{answer}").unwrap();
        }
    }
    out
}

fn files_under(path: PathBuf) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path];
    }
    std::fs::read_dir(path).unwrap().flat_map(|entry| files_under(entry.unwrap().path())).collect()
}

/// The folder and the file name of a script.
fn name_of(path: &Path) -> &str {
    path.strip_prefix(DIRECTORY).unwrap().to_str().unwrap()
}

/// The path and the text of each script that `MOIM_SCRIPT` selects.
fn scripts() -> Vec<(PathBuf, String)> {
    let mut paths = files_under(DIRECTORY.into());
    paths.sort();
    let wanted = std::env::var_os("MOIM_SCRIPT").unwrap_or_default();
    let wanted = wanted.to_string_lossy();
    paths.retain(|path| name_of(path).contains(&*wanted));
    assert!(!paths.is_empty(), "no scripts were found");
    paths.into_iter().map(|path| (path.clone(), std::fs::read_to_string(path).unwrap())).collect()
}

fn mutation(name: &str) -> Mutation {
    let found = Mutation::all().find(|mutation| format!("{mutation:?}") == name);
    found.unwrap_or_else(|| panic!("no mutation is named {name}"))
}

/// Runs a script, and turns a panic into an error.
fn output_of(script: &str, mutation: Option<Mutation>) -> Result<String, &'static str> {
    std::panic::catch_unwind(|| run(script, mutation)).map_err(|_panic| "it panics")
}

/// Describes the first line at which an output differs from its script.
fn first_difference(script: &str, output: &str) -> String {
    let same = script.lines().zip(output.lines()).take_while(|(old, new)| old == new).count();
    let [old, new] = [script, output].map(|text| text.lines().nth(same).unwrap_or_default());
    format!("line {} was `{old}` and is now `{new}`", same + 1)
}

#[test]
fn every_script_matches_its_recorded_output() {
    let record = std::env::var_os("MOIM_RECORD").is_some();
    let mutation = std::env::var_os("MOIM_MUTATION").map(|it| mutation(&it.to_string_lossy()));
    let mut changes = Vec::new();
    for (path, script) in scripts() {
        let change = match output_of(&script, mutation) {
            Ok(output) if output == script => continue,
            Ok(output) if record => {
                std::fs::write(&path, output).unwrap();
                continue;
            }
            Ok(output) => first_difference(&script, &output),
            Err(why) => why.to_owned(),
        };
        changes.push(format!("{}: {change}", name_of(&path)));
    }
    assert!(changes.is_empty(), "scripts have changed:\n{}", changes.join("\n"));
}

#[test]
#[ignore = "slow"]
fn scripts_catch_the_mutations_that_they_name() {
    for (path, script) in scripts() {
        for name in script.lines().filter_map(|line| line.strip_prefix("# Catches ")) {
            let output = output_of(&script, Some(mutation(name.trim_end_matches('.'))));
            assert!(output != Ok(script.clone()), "{} does not catch {name}", path.display());
        }
    }
}
