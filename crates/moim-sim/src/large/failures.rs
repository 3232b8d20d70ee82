//! Runs the load through the failure of one server, and reports the percentiles.

use std::cell::RefCell;
use std::rc::Rc;

use moim_protocol::Input;

use super::clients::{Call, Clients, Command, Latencies, Load};
use super::cluster::{Cluster, Layout, id_of};
use super::costs::{Costs, Work};
use super::{MS, SECOND};

/// The load runs this long before it is measured, so that all groups have leaders. In microseconds.
const WARM_UP_US: u64 = 200 * MS;

/// The load is measured for this long before the failure, in microseconds.
pub(super) const HEALTHY_US: u64 = 150 * MS;

/// What happens to the first server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Its process ends, and its connections close.
    Kill,
    /// It stops, and its connections stay open.
    Pause,
    /// It runs only every 20 ms.
    Slow,
    /// Each of its syncs takes 30 ms longer.
    SlowDisk,
}

impl Failure {
    /// All failures.
    pub const ALL: [Self; 4] = [Self::Kill, Self::Pause, Self::Slow, Self::SlowDisk];

    /// The name on the command line and in tables.
    pub fn name(self) -> &'static str {
        ["kill", "pause", "slow", "slow-disk"][self as usize]
    }

    pub(super) fn begin(self, cluster: &mut Cluster) {
        let (layout, now_us) = (cluster.layout, cluster.now_us);
        for index in layout.nodes_of(0) {
            let shard = &mut cluster.shards[index];
            match self {
                Self::Pause => shard.busy_until_us = now_us + 3_600 * SECOND,
                Self::Slow => shard.period_us = 20 * MS,
                Self::SlowDisk => shard.extra_sync_us = 30 * MS,
                Self::Kill => {
                    shard.is_dead = true;
                    let closed_us = shard.busy_until_us.max(now_us) + layout.hop_us;
                    for peer in layout.shards..layout.nodes() {
                        cluster.deliver(peer, closed_us, Input::PeerDown(id_of(index)));
                    }
                }
            }
        }
    }
}

/// Everything that determines a run, apart from its failure.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The cluster.
    pub layout: Layout,
    /// The clients' requests.
    pub load: Load,
    /// The cost model.
    pub costs: Costs,
    /// How long the load continues after the failure has begun, in milliseconds.
    pub failure_ms: u64,
    /// The seed of all random choices.
    pub seed: u64,
}

/// The requests of one run.
#[derive(Debug)]
pub struct Run {
    pub(super) failure: Failure,
    pub(super) failed_us: u64,
    pub(super) duration_us: u64,
    pub(super) calls: Vec<Call>,
    /// The share of the cores that the healthy cluster used.
    pub cores_used: f64,
    /// The number of requests that ran in merging steps.
    pub unfenced: u64,
}

impl Scenario {
    /// Founds a cluster, fills it, and lets its first server fail under load. `progress` gets the share of the run that
    /// is done, in percent.
    pub fn run(&self, failure: Failure, mut progress: impl FnMut(u64)) -> Run {
        let mut cluster = Cluster::found(self.layout, self.costs.clone(), self.seed);
        let mut clients = Clients::fill(&mut cluster, self.load, self.seed);
        clients.run_for(&mut cluster, WARM_UP_US);
        let warm_up = clients.calls.len();
        cluster.work = Work::default();
        clients.run_for(&mut cluster, HEALTHY_US);
        let busy_us = self.costs.cpu_us(cluster.work.amounts()) / self.layout.nodes() as f64;
        let failed_us = cluster.now_us;
        failure.begin(&mut cluster);
        clients.retry = true;
        for ms in 0..self.failure_ms {
            clients.run_for(&mut cluster, MS);
            progress(100 * ms / self.failure_ms);
        }
        clients.finish(&mut cluster);
        Run {
            failure,
            failed_us,
            duration_us: self.failure_ms * MS,
            calls: clients.calls.split_off(warm_up),
            cores_used: busy_us / HEALTHY_US as f64,
            unfenced: cluster.total(|stats| stats.unfenced_requests),
        }
    }
}

impl Run {
    /// The number of requests to the other servers that got no correct reply.
    pub fn errors(&self) -> usize {
        self.calls.iter().filter(|call| !call.is_to_victim && call.took_us.is_none()).count()
    }

    fn is_before_failure(&self, call: &Call) -> bool {
        call.took_us.is_some_and(|took_us| call.sent_us + took_us <= self.failed_us)
    }

    pub(super) fn healthy(&self, command: Command) -> Latencies {
        let calls = self.calls.iter().filter(|call| call.command == command);
        Latencies::of(calls.filter(|call| self.is_before_failure(call)))
    }

    /// The calls that were in flight when the failure began, or were sent later.
    pub(super) fn during(&self, command: Command, is_to_victim: bool) -> Latencies {
        let calls = self.calls.iter().filter(|call| !self.is_before_failure(call));
        Latencies::of(calls.filter(|it| it.command == command && it.is_to_victim == is_to_victim))
    }
}

/// The percentiles of the runs, as a Markdown table.
pub fn table(runs: &[Run]) -> String {
    let mut lines = vec![
        "| failure | sent to | command | requests | p50 ms | p99 ms | p99.9 ms | max ms | failed |"
            .to_owned(),
        "|---|---|---|---:|---:|---:|---:|---:|---:|".to_owned(),
    ];
    let mut add = |failure: &str, target: &str, of: &dyn Fn(Command) -> Latencies| {
        for command in Command::ALL {
            let (name, latencies) = (command.name(), of(command));
            let show =
                |it| latencies.ms(it).map_or_else(|| "–".to_owned(), |ms| format!("{ms:.1}"));
            let quantiles = [500, 990, 999, 1_000].map(show).join(" | ");
            let (count, failed) = (latencies.count(), latencies.failed);
            if count > 0 {
                lines.push(format!(
                    "| {failure} | {target} | {name} | {count} | {quantiles} | {failed} |"
                ));
            }
        }
    };
    if let Some(run) = runs.first() {
        add("none", "any server", &|command| run.healthy(command));
    }
    for (target, is_to_victim) in [("another server", false), ("the failed server", true)] {
        for run in runs {
            add(run.failure.name(), target, &|command| run.during(command, is_to_victim));
        }
    }
    lines.join("\n") + "\n"
}

/// The rows of a Markdown table with the p99.9 of each command at the other servers, and the number of failed requests.
/// `labels` names the healthy cluster, and then each of [`Failure::ALL`].
pub fn summary(runs: &[Run], labels: [&str; 5]) -> String {
    let row = |label: &str, all: [Latencies; 3]| {
        let failed: usize = all.iter().map(|it| it.failed).sum();
        let cells =
            all.map(|it| it.ms(999).map_or_else(|| "–".to_owned(), |ms| format!("{ms:.1} ms")));
        format!("| {label} | {} | {failed} |\n", cells.join(" | "))
    };
    let healthy = runs.first().map(|run| row(labels[0], Command::ALL.map(|it| run.healthy(it))));
    let failing = |run: &Run| {
        row(labels[1 + run.failure as usize], Command::ALL.map(|it| run.during(it, false)))
    };
    healthy.into_iter().chain(runs.iter().map(failing)).collect()
}

/// The mean and the highest number of messages that a node of an idle cluster sends in a second.
pub fn idle_messages_per_second(layout: Layout, costs: &Costs) -> (u64, u64) {
    const SECONDS: u64 = 10;
    let mut cluster = Cluster::found(layout, costs.clone(), 1);
    let sent = Rc::new(RefCell::new(vec![0; layout.nodes()]));
    let counts = Rc::clone(&sent);
    cluster.filter = Some(Box::new(move |from, _, _| {
        counts.borrow_mut()[from] += 1;
        true
    }));
    cluster.run_for(SECONDS * SECOND);
    let sent = sent.take();
    let mean = sent.iter().sum::<u64>() / layout.nodes() as u64;
    (mean / SECONDS, sent.into_iter().max().unwrap_or(0) / SECONDS)
}
