//! Five cluster clients send pipelines while nodes join, restart, are killed and leave.
//!
//! No acknowledged command may be lost or reordered, and every client must find each new or restarted node. No command may
//! be counted twice, with one exception that Redis Cluster has too: a client that loses a connection sends commands again
//! without knowing whether they were executed. [`Outage::explains_repeat`] says when that can have happened; such repeats
//! are counted and shown.

mod check;
mod client;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, step, wait_until_within};

use self::check::{Finding, Pipeline, Stored, commands, judge};
use self::client::{Client, LIBRARIES, Library};

/// The pause between two pipelines of a client.
const PAUSE: Duration = Duration::from_millis(40);
/// Hash tags in every second pipeline; the others have one.
const TAGS: usize = 3;
/// How long clients work between two changes.
const CALM: Duration = Duration::from_secs(3);
/// How long a node stays away: long enough for the clients to drop it from their tables.
const AWAY: Duration = Duration::from_secs(10);
/// go-redis reloads its slot table every minute. A wait of that length would hide a missing redirect.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(45);
/// How long the clients may take to start. A Java client needs a minute on a busy machine.
const START_TIMEOUT: Duration = Duration::from_mins(5);
/// The node that joins. It stays to the end.
const NEW_NODE: u16 = 4;
/// Faults and kinds of errors that are printed for each client.
const SHOWN: usize = 5;

#[test]
#[ignore = "release, timed"]
fn five_cluster_clients_lose_no_command_while_servers_change() -> Result<()> {
    let directory = client::install()?;
    let cluster = Cluster::start(3)?;
    let stop = AtomicBool::new(false);
    let mut outages = Vec::new();
    let (changed, histories) = thread::scope(|scope| {
        let (directory, cluster, stop) = (&directory, &cluster, &stop);
        let workers = LIBRARIES
            .each_ref()
            .map(|library| scope.spawn(move || work(library, directory, cluster, stop)));
        let changed = change_nodes(cluster, &mut outages);
        stop.store(true, Ordering::Relaxed);
        let panicked = |_| Err(anyhow!("its thread panicked"));
        (changed, workers.map(|worker| worker.join().unwrap_or_else(panicked)))
    });
    let named =
        LIBRARIES.iter().zip(histories).map(|(library, history)| history.context(library.name));
    let histories = named.collect::<Result<Vec<_>>>()?;
    if let Err(why) = &changed {
        step!("the changes of nodes ended early: {why:#}");
    }
    let mut faults = 0;
    for (library, history) in LIBRARIES.iter().zip(histories) {
        faults += report(library, &history, &outages, &mut cluster.redis(NEW_NODE)?)?;
    }
    changed?;
    ensure!(faults == 0, "{faults} faults, of which the first are shown above");
    Ok(())
}

/// Sends pipelines, each for new keys, until told to stop.
fn work(
    library: &Library,
    directory: &Path,
    cluster: &Cluster,
    stop: &AtomicBool,
) -> Result<Vec<Pipeline>> {
    let mut client = Client::start(library, directory, cluster)?;
    let mut history = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let round = history.len();
        let count = if library.spans_nodes && round % 2 == 1 { TAGS } else { 1 };
        let tags: Vec<_> =
            (0..count).map(|tag| format!("{}:{round}:{tag}", library.name)).collect();
        let sent: Vec<String> = tags.iter().flat_map(|tag| commands(tag)).collect();
        let began = Instant::now();
        let replies = client.pipeline(&sent)?;
        let groups = tags.into_iter().zip(replies.chunks(sent.len() / count).map(<[_]>::to_vec));
        history.push(Pipeline { began, ended: Instant::now(), groups: groups.collect() });
        thread::sleep(PAUSE);
    }
    Ok(history)
}

fn change_nodes(cluster: &Cluster, outages: &mut Vec<Outage>) -> Result<()> {
    (1..=3).try_for_each(|node| await_traffic(cluster, node, START_TIMEOUT))?;
    cluster.join(&[NEW_NODE])?;
    await_traffic(cluster, NEW_NODE, DISCOVERY_TIMEOUT)?;

    outages.push(Outage::of(cluster, 2, Ending::Graceful, || cluster.stop(2))?);
    cluster.restart(&[2])?;
    await_traffic(cluster, 2, DISCOVERY_TIMEOUT)?;

    outages.push(Outage::of(cluster, 1, Ending::Killed, || cluster.kill(&[1]))?);
    cluster.restart(&[1])?;
    await_traffic(cluster, 1, DISCOVERY_TIMEOUT)?;

    outages.push(Outage::of(cluster, 3, Ending::Graceful, || cluster.leave(3))?);
    Ok(())
}

/// Waits until a node has executed a pipeline of every client: its last command is `INCR`.
fn await_traffic(cluster: &Cluster, node: u16, timeout: Duration) -> Result<()> {
    let mut missing: BTreeSet<&str> = LIBRARIES.iter().map(|library| library.name).collect();
    let found = wait_until_within(timeout, &format!("node {node} has traffic"), || {
        let list =
            Connection::open(cluster.addresses(node).cluster)?.expect(&["CLIENT", "LIST"])?;
        let list = String::from_utf8_lossy(list.bytes().unwrap_or_default());
        for line in list.lines().filter(|line| line.contains(" cmd=incr ")) {
            missing.retain(|name| !line.contains(&format!(" name={name} ")));
        }
        Ok(missing.is_empty())
    });
    found.with_context(|| format!("from {missing:?}"))?;
    step!("node {node} gets traffic from every client");
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Graceful,
    Killed,
}

/// A time in which clients lost their connections to a node.
struct Outage {
    ending: Ending,
    began: Instant,
    ended: Instant,
    /// The slots that the node led before.
    slots: Vec<RangeInclusive<i64>>,
}

impl Outage {
    /// Ends a node, and lets the clients work without it for a while.
    fn of(
        cluster: &Cluster,
        node: u16,
        ending: Ending,
        end: impl FnOnce() -> Result<()>,
    ) -> Result<Self> {
        thread::sleep(CALM);
        let table = cluster.call(node, &["CLUSTER", "NODES"])?;
        let table = String::from_utf8_lossy(table.bytes().unwrap_or_default()).into_owned();
        let own = table.lines().find(|line| line.contains("myself")).context("CLUSTER NODES")?;
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            Ok(first.parse()?..=last.parse()?)
        };
        let slots = own.split(' ').skip(8).map(range).collect::<Result<_>>()?;
        let began = Instant::now();
        end()?;
        thread::sleep(AWAY);
        Ok(Self { ending, began, ended: Instant::now(), slots })
    }

    /// Whether a client can have repeated the commands for `slot` by itself, in a pipeline for all of `slots`.
    ///
    /// The pipeline must have had keys of the node that went away. Some clients then repeat all of it, also on the other
    /// nodes. A node that stops gracefully answers all that it has executed, so nothing may be counted twice in its own slots.
    fn explains_repeat(&self, pipeline: &Pipeline, slots: &[i64], slot: i64) -> bool {
        let was_led = |slot: &i64| self.slots.iter().any(|range| range.contains(slot));
        pipeline.began <= self.ended
            && self.began <= pipeline.ended
            && slots.iter().any(was_led)
            && (self.ending == Ending::Killed || !was_led(&slot))
    }
}

/// Reads every key that a client wrote, prints what happened, and returns the number of faults.
fn report(
    library: &Library,
    history: &[Pipeline],
    outages: &[Outage],
    connection: &mut Connection,
) -> Result<usize> {
    let (mut faults, mut errors) = (Vec::new(), BTreeMap::<String, usize>::new());
    let (mut sent, mut retried) = (0, 0);
    for pipeline in history {
        for (at, (tag, replies)) in pipeline.groups.iter().enumerate() {
            sent += replies.len();
            for error in replies.iter().filter_map(|reply| reply.strip_prefix('!')) {
                let kind = error.chars().filter(|char| !char.is_ascii_digit()).take(120);
                *errors.entry(kind.collect()).or_default() += 1;
                if error.contains("MOVED") || error.to_lowercase().contains("redirect") {
                    faults.push(format!("{{{tag}}}: a redirection was not resolved: {error}"));
                }
            }
            let stored = Stored::read(connection, tag)?;
            let finding = judge(replies, &stored);
            if finding == Finding::Repeated {
                let slots = slots_of(pipeline, connection)?;
                if outages.iter().any(|outage| outage.explains_repeat(pipeline, &slots, slots[at]))
                {
                    retried += 1;
                    continue;
                }
            }
            if finding != Finding::Exact {
                faults.push(format!("{{{tag}}}: {finding:?}: replies {replies:?}, {stored:?}"));
            }
        }
    }
    let failed: usize = errors.values().sum();
    step!(
        "{}: {sent} commands, {failed} errors, {retried} counters raised again after a lost connection, {} faults",
        library.name,
        faults.len()
    );
    errors.iter().take(SHOWN).for_each(|(kind, count)| step!("  {count} errors: {kind}"));
    faults.iter().take(SHOWN).for_each(|fault| step!("  fault: {fault}"));
    ensure!(failed * 4 < sent, "too few commands of {} were acknowledged", library.name);
    Ok(faults.len())
}

/// The slot of each hash tag of a pipeline.
fn slots_of(pipeline: &Pipeline, connection: &mut Connection) -> Result<Vec<i64>> {
    let slot = |(tag, _): &(String, _)| match connection.call(&["CLUSTER", "KEYSLOT", tag])? {
        Reply::Integer(slot) => Ok(slot),
        other => bail!("CLUSTER KEYSLOT: {other}"),
    };
    pipeline.groups.iter().map(slot).collect()
}
