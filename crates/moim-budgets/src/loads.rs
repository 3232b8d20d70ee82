//! The loads and their budgets. A budget is about a tenth above the measured count. Allocations are counted in a
//! debug build, whose assertions add a few. Lower a budget when a request becomes cheaper.
//! If a change has to raise it, give the reason in the commit.

use bytes::Bytes;
use moim_alloc::Counting;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Keys, OwnedArguments, Reply};
use moim_core::object::Draft;
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::namespace::Namespace;
use moim_protocol::program::Program;

use crate::cluster::Cluster;

/// The number of requests that are measured.
pub(crate) const REQUESTS: u64 = 480;

/// Requests of one kind, and the most that each may cost on all three nodes together.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) name: &'static str,
    /// The command that creates a key, and the command that is measured. Each `#` stands for the number of the request.
    commands: [&'static str; 2],
    /// The number of requests that run at once.
    clients: usize,
    is_consistent: bool,
    pub(crate) allocations_max: u64,
    pub(crate) instructions_max: u64,
}

const SET: &str = "set key:# a-value-of-32-bytes-#";
const INCR: &str = "incr key:#";
const HSET: &str = "hset key:# f0 # f1 # f2 # f3 # f4 # f5 # f6 # f7 # f8 # f9 #";
const ZADD: &str = "zadd key:# 0 m0 1 m1 2 m2 3 m3 4 m4 5 m5 6 m6 7 m7 8 m8 9 m9";

pub(crate) const LOADS: &[Load] = &[
    Load::new("get", [SET, "get key:#"], 6, 8_000),
    Load::new("get-alone", [SET, "get key:#"], 15, 18_000).alone(),
    Load::new("get-counter", [INCR, "get key:#"], 10, 9_000),
    Load::new("hget", [HSET, "hget key:# f5"], 15, 14_000),
    Load::new("set", [SET, SET], 21, 37_000),
    Load::new("set-alone", [SET, SET], 41, 53_000).alone(),
    Load::new("incr", [INCR, INCR], 230, 135_500),
    Load::new("incr-alone", [INCR, INCR], 255, 181_500).alone(),
    Load::new("incr-one-key", ["incr key", "incr key"], 50, 31_500),
    Load::new("hset", [HSET, "hset key:# f5 new-#"], 225, 152_500),
    Load::new("zadd", [ZADD, "zadd key:# 1# m5"], 225, 149_000),
    Load::new("consistent-get", [SET, "get key:#"], 56, 42_500).consistent(),
    Load::new("consistent-set", [SET, SET], 109, 65_500).consistent(),
];

impl Load {
    const fn new(
        name: &'static str,
        commands: [&'static str; 2],
        allocations_max: u64,
        instructions_max: u64,
    ) -> Self {
        Self {
            name,
            commands,
            clients: 48,
            is_consistent: false,
            allocations_max,
            instructions_max,
        }
    }

    const fn alone(self) -> Self {
        Self { clients: 1, ..self }
    }

    const fn consistent(self) -> Self {
        Self { is_consistent: true, ..self }
    }

    /// Runs the load on a new cluster, and returns the allocations of one request.
    pub(crate) fn run(&self) -> u64 {
        let policy = Namespace::new("0");
        let mut cluster =
            Cluster::founded(&if self.is_consistent { policy.consistent() } else { policy });
        let [fill, commands] = self.commands.map(numbered);
        send(&mut cluster, &fill, 48);
        cluster.settle();
        let before = Counting::allocations();
        measured(&mut cluster, &commands, self.clients);
        (Counting::allocations() - before).div_ceil(REQUESTS)
    }
}

fn numbered(template: &str) -> Vec<OwnedArguments> {
    let command = |number| {
        let text = template.replace('#', &format!("{number:012}"));
        OwnedArguments::of(&text.split(' ').collect::<Vec<_>>())
    };
    (0..REQUESTS).map(command).collect()
}

/// Callgrind counts the instructions of this function.
#[inline(never)]
fn measured(cluster: &mut Cluster, commands: &[OwnedArguments], clients: usize) {
    send(cluster, commands, clients);
    cluster.settle();
}

fn send(cluster: &mut Cluster, commands: &[OwnedArguments], clients: usize) {
    for commands in commands.chunks(clients) {
        cluster.ask(commands.iter().map(request), |at, outcome| conclude(&commands[at], outcome));
    }
}

/// The key and the action that the router makes of a command.
fn request(command: &OwnedArguments) -> (Bytes, Action) {
    let words = command.borrow();
    let action = match words.get(0) {
        b"get" | b"hget" => Action::Get,
        b"set" => {
            Action::Put { value: Draft::new(words.get(2)), expiry: Expiry::Default, context: None }
        }
        _ => Action::Run(Box::new(Program::of(Code::single(command.clone()), []))),
    };
    (words.bytes(1), action)
}

/// Checks that a command has succeeded. A read of a collection still has to run on its outcome.
fn conclude(command: &OwnedArguments, outcome: Outcome) {
    match outcome {
        Outcome::Found(found) if found.collection.is_some() => {
            let (words, mut keys) = (command.borrow(), Keys::default());
            let row = moim_commands::table::find(words).expect("the command exists");
            keys.load(words.bytes(1), found.held_for(row.looked_up(words)));
            keys.begin(0);
            assert!(matches!(row.call(&mut keys, words), Reply::Bulk(_)), "the field is missing");
        }
        Outcome::Found(found) => assert_eq!(found.versions.len(), 1, "the key is missing"),
        Outcome::Ran(ProgramResult::Done { reply, .. }) => assert_eq!(reply.error_text(), None),
        Outcome::Written { .. } => {}
        other => panic!("the request failed: {other:?}"),
    }
}
