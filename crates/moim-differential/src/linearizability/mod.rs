//! Runs concurrent clients on a few keys, in one slot or in several, and checks that the history is linearizable.
//!
//! `workload` chooses the requests and `client` sends them. `history` holds the record, `model`
//! and `collection` say what each command should do, and `checker` searches for an order that explains the record.

mod checker;
mod client;
mod collection;
mod history;
mod model;
mod workload;

use std::net::SocketAddr;
use std::sync::Barrier;
use std::sync::atomic::AtomicU64;

use anyhow::Result;
use fastrand::Rng;

use self::client::Client;
use self::history::{Form, History};
use self::model::{Call, KEYS};
use self::workload::{Request, Scope, Workload};
use crate::generate::{self, Features};
use crate::resp::Connection;

const REQUESTS_PER_CLIENT: usize = 25;

/// The longest pipeline of a round is one of these. The checker's search grows quickly with that length.
const PIPELINE_LENGTHS: [usize; 3] = [1, 2, 4];

pub(crate) struct Round {
    pub(crate) operations: usize,
    pub(crate) violation: Option<Violation>,
}

pub(crate) struct Violation {
    pub(crate) signature: String,
    pub(crate) description: String,
}

/// The seed fixes the requests. Their interleaving differs from run to run.
pub(crate) fn run_round(nodes: &[SocketAddr], seed: u64, features: &Features) -> Result<Round> {
    let mut rng = Rng::with_seed(seed);
    let scope = if rng.bool() { Scope::Key } else { Scope::Slot };
    let (database, prefix) = if rng.usize(0..4) == 0 && features.has(generate::ONE_SLOT) {
        (generate::ONE_SLOT_DATABASE, format!("round{seed}:k"))
    } else if seed.is_multiple_of(2) {
        (0, format!("round{seed}:k"))
    } else {
        (0, format!("{{round{seed}}}k"))
    };
    let clock = AtomicU64::new(0);
    let mut workload = Workload::new(rng.fork(), scope, features);
    let length_max = rng.choice(PIPELINE_LENGTHS).unwrap_or(1);
    let mut clients = Vec::new();
    for node in nodes.iter().cycle().take(rng.usize(3..=6)) {
        let mut connection = Connection::open(*node)?;
        connection.require(&format!("SELECT {database}"))?;
        let pipelines = workload.pipelines(REQUESTS_PER_CLIENT, length_max);
        let client = Client { connection, prefix: &prefix, clock: &clock, operations: Vec::new() };
        clients.push((client, pipelines));
    }
    let result = run_clients(&mut clients, workload.final_reads());
    let keys: Vec<_> = KEYS.map(|key| format!("{prefix}{key}")).collect();
    let mut cleaner = Connection::open(nodes[0])?;
    cleaner.require(&format!("SELECT {database}"))?;
    cleaner.require(&format!("DEL {}", keys.join(" ")))?;

    let history: History = clients.into_iter().map(|(client, _)| client.operations).collect();
    let violation = match (result, scope) {
        (Err(text), _) => Some(("a concurrent client received an unexpected reply", text)),
        (Ok(()), Scope::Slot) => {
            checker::check(&history).err().map(|text| ("a slot is not linearizable", text))
        }
        (Ok(()), Scope::Key) => KEYS
            .into_iter()
            .find_map(|key| checker::check(&history::of_key(&history, key)).err())
            .map(|text| ("a single key is not linearizable", text)),
    };
    Ok(Round {
        operations: history.iter().map(Vec::len).sum(),
        violation: violation.map(|(signature, description)| Violation {
            signature: signature.to_owned(),
            description,
        }),
    })
}

/// Runs all clients at once, and then reads the final values.
fn run_clients(
    clients: &mut [(Client<'_>, Vec<Vec<Request>>)],
    reads: Vec<Call>,
) -> Result<(), String> {
    let barrier = &Barrier::new(clients.len());
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (client, pipelines) in &mut *clients {
            threads.push(scope.spawn(move || {
                barrier.wait();
                pipelines.iter().try_for_each(|pipeline| client.send(pipeline))
            }));
        }
        threads.into_iter().try_for_each(|thread| thread.join().expect("a client does not panic"))
    })?;
    reads.into_iter().try_for_each(|call| {
        clients[0].0.send(&[Request {
            form: Form::Command,
            watched: Vec::new(),
            calls: vec![call],
        }])
    })
}
