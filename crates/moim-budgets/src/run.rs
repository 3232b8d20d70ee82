//! Runs a load on a new cluster, checks its replies, and counts its costs.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use moim_alloc::Counting;
use moim_protocol::namespace::Namespace;
use moim_protocol::status::NodeStats;

use crate::cluster::{Cluster, SETTLE_MS};
use crate::commands::{Command, FILL_ELEMENTS, Inputs, Script};
use crate::connection::Connection;
use crate::counts::{ALLOCATIONS, Count, Counts, Totals, ratio};
use crate::load::{Entry, Load};

/// Room for a reply beyond the length of its pattern, in bytes.
const REPLY_SPARE_BYTES: usize = 32;

/// Allocations and instructions are counted for this long after the last reply, in milliseconds. In a longer wait,
/// periodic work would outweigh the requests.
const TAIL_MS: u64 = 5;

/// A connection with the commands that it will send.
struct Client {
    node: usize,
    connection: Rc<Connection>,
    commands: Vec<Command>,
}

/// The positions of the clients that send at the same time, each with the number of its commands.
type Round = Vec<(usize, usize)>;

/// The requests of one pass over a load, ready to be sent.
struct Pass {
    clients: Vec<Client>,
    rounds: Vec<Round>,
    pauses: bool,
}

/// Runs a load. `instrument` is called with true before the measurement, and with false after it.
pub(crate) fn run(load: &Load, instrument: impl Fn(bool) -> Result<()>) -> Result<Counts> {
    let mut cluster = Cluster::founded(load.layout, &(load.policy)(Namespace::new("0")));
    let keys = choose_keys(load, &cluster);
    let unmeasured = |cluster: &mut Cluster, load: &Load, script, pass| {
        let pass = Pass::prepare(cluster, load, &keys, script, pass);
        pass.send(cluster);
        pass.check()
    };
    if let Some(fill) = load.fill {
        let filling = match load.elements.div_ceil(FILL_ELEMENTS) {
            0 => *load,
            requests => Load { requests, clients: 1, ..*load },
        };
        unmeasured(&mut cluster, &filling, fill, 1).context("the fill failed")?;
    }
    unmeasured(&mut cluster, load, load.request, 1).context("the warm-up failed")?;
    // The first reads only ask for a lease.
    if (load.policy)(Namespace::new("0")).read_leases {
        unmeasured(&mut cluster, load, load.request, 1).context("the warm-up failed")?;
    }

    let pass = Pass::prepare(&mut cluster, load, &keys, load.request, 2);
    let before = cluster.stats();
    cluster.totals = Totals::default();
    instrument(true)?;
    let allocations = pass.send(&mut cluster);
    instrument(false)?;
    pass.check()?;

    let mut counts = per_request(cluster.totals, allocations, load.requests);
    counts.extend(from_stats(&before, &cluster.stats(), load.requests));
    counts.retain(|count, _| load.reports(*count));

    if let Some(check) = load.check {
        let checking = Load { pauses: false, ..*load };
        unmeasured(&mut cluster, &checking, check, 2).context("the written data is wrong")?;
    }
    Ok(counts)
}

/// Runs rounds of requests, and returns their allocations. Callgrind counts the instructions of this function.
#[inline(never)]
fn measured(cluster: &mut Cluster, clients: &[Client], rounds: &[Round]) -> u64 {
    let before = Counting::allocations() - cluster.totals.engine_allocations;
    for round in rounds {
        for &(at, commands) in round {
            cluster.send(clients[at].node, &clients[at].connection, commands);
        }
        cluster.run_round();
    }
    cluster.wait(TAIL_MS);
    Counting::allocations() - cluster.totals.engine_allocations - before
}

fn per_request(totals: Totals, allocations: u64, requests: u64) -> Counts {
    let each = |sum| ratio(sum, requests);
    Counts::from([
        (Count::RoundTrips, ratio(totals.hops, 2 * totals.waits)),
        (Count::Messages, each(totals.messages)),
        (Count::MessagesBeforeReply, each(totals.messages_before_reply)),
        (Count::PeerBytes, each(totals.peer_bytes)),
        (Count::Syncs, each(totals.syncs)),
        (Count::ChainedSyncs, ratio(totals.chained_syncs, totals.waits)),
        (Count::LoggedBytes, each(totals.logged_bytes)),
        (Count::Pages, each(totals.pages)),
        (ALLOCATIONS, each(allocations)),
    ])
}

/// The counts that come from the statistics of the nodes.
fn from_stats(before: &[NodeStats], after: &[NodeStats], requests: u64) -> Counts {
    let rise = |field: fn(&NodeStats) -> u64| {
        after.iter().map(field).sum::<u64>().saturating_sub(before.iter().map(field).sum())
    };
    // Both owners count a batched read.
    let unbatched = requests.saturating_sub(rise(|it| it.batched_reads) / 2);
    Counts::from([
        (Count::ReplicaRequests, ratio(rise(|it| it.replica_requests), requests)),
        (Count::UnbatchedPercent, ratio(100 * unbatched, requests)),
        (Count::CacheBytes, ratio(rise(|it| it.cache_bytes), rise(|it| it.cache_objects))),
    ])
}

/// Returns the keys of all requests, of 18 bytes each. If the cluster has several sets of owners, neighbouring keys have
/// different sets.
fn choose_keys(load: &Load, cluster: &Cluster) -> Vec<String> {
    let mut previous = Vec::new();
    let has_other_owners = |key: &String| {
        let mut owners = cluster.owners(key);
        owners.sort_unstable();
        owners.len() == cluster.nodes() || std::mem::replace(&mut previous, owners) != previous
    };
    let count = usize::try_from(load.requests).expect("a load is small") * load.keys;
    (0_u64..)
        .map(|number| format!("key:{number:014}"))
        .filter(has_other_owners)
        .take(count)
        .collect()
}

/// The position of the node to which a client sends its request for this key.
fn entry_node(entry: Entry, cluster: &Cluster, turn: usize, key: &str) -> usize {
    match entry {
        Entry::Any => turn % cluster.nodes(),
        Entry::First => 0,
        Entry::Leader => cluster.owners(key)[0],
        Entry::Follower => cluster.owners(key)[1],
    }
}

impl Pass {
    fn prepare(
        cluster: &mut Cluster,
        load: &Load,
        keys: &[String],
        script: Script,
        pass: u64,
    ) -> Self {
        let Load { requests, elements, .. } = *load;
        let numbered: Vec<_> = (0..requests).zip(keys.chunks(load.keys)).collect();
        // A client has one connection to each node that it uses.
        let mut positions = BTreeMap::new();
        let mut planned: Vec<(usize, Vec<Command>)> = Vec::new();
        let mut rounds = vec![Vec::new(); numbered.len().div_ceil(load.pipeline * load.clients)];
        for (turn, pipeline) in numbered.chunks(load.pipeline).enumerate() {
            let node = entry_node(load.entry, cluster, turn, &pipeline[0].1[0]);
            let at = *positions.entry((turn % load.clients, node)).or_insert_with(|| {
                planned.push((node, Vec::new()));
                planned.len() - 1
            });
            let commands = &mut planned[at].1;
            let start = commands.len();
            for &(number, keys) in pipeline {
                commands.extend(script(&Inputs { keys, number, requests, pass, elements }));
            }
            rounds[turn / load.clients].push((at, commands.len() - start));
        }
        let connect = |(node, commands): (usize, Vec<Command>)| {
            let words = commands.iter().map(|command| command.words.clone()).collect();
            let bytes = commands.iter().map(|it| 2 * it.reply.len() + REPLY_SPARE_BYTES).sum();
            Client { node, connection: cluster.connect(node, words, bytes), commands }
        };
        Self { clients: planned.into_iter().map(connect).collect(), rounds, pauses: load.pauses }
    }

    /// Sends all requests, and returns their allocations.
    fn send(&self, cluster: &mut Cluster) -> u64 {
        let mut allocations = 0;
        for rounds in self.rounds.chunks(if self.pauses { 1 } else { self.rounds.len() }) {
            let syncs = cluster.totals.syncs;
            allocations += measured(cluster, &self.clients, rounds);
            // Reads defer no work, and their leases must not expire.
            if self.pauses || cluster.totals.syncs > syncs {
                cluster.wait(SETTLE_MS);
            }
        }
        allocations
    }

    fn check(&self) -> Result<()> {
        for Client { connection, commands, .. } in &self.clients {
            for (command, reply) in commands.iter().zip(connection.replies()) {
                ensure!(
                    command.accepts(&reply),
                    "{} replied {:.200} instead of {:.200}",
                    String::from_utf8_lossy(command.words.borrow().get(0)),
                    reply.escape_debug().to_string(),
                    command.reply
                );
            }
        }
        Ok(())
    }
}
