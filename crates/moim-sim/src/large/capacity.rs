//! Runs the load on a healthy cluster, and searches for the highest rate that keeps a limit on the p99.9.

use super::clients::{Clients, Command, Latencies, Load};
use super::cluster::Cluster;
use super::costs::Work;
use super::failures::Scenario;
use super::{MS, SECOND};

/// The load runs this long before it is measured, so that all groups have leaders. In microseconds.
const WARM_UP_US: u64 = 200 * MS;

/// A measurement has about this many requests, and lasts between these times in microseconds.
const REQUESTS: u64 = 100_000;
const DURATIONS_US: (u64, u64) = (300 * MS, 4 * SECOND);

/// The search begins at this rate of a node, and ends when the bounds are within this fraction of each other.
const FIRST_RATE: u64 = 12_000;
const PRECISION: u64 = 20;

/// The shares of the capacity that a table shows, in percent.
const SHARES_PERCENT: [u64; 4] = [10, 25, 45, 100];

/// The figures of a healthy cluster under a constant load.
#[derive(Clone, Copy, Debug)]
pub struct Steady {
    /// The requests of each node in a second.
    pub rate: u64,
    /// The share of the time in which a node runs.
    pub busy: f64,
    /// The syncs of each node in a second.
    pub syncs: f64,
    /// The medians of `GET`, `SET` and `GETEX`.
    pub medians_ms: [f64; 3],
    /// The p99 of all requests.
    pub p99_ms: f64,
    /// Their p99.9. It is infinite if a request has failed.
    pub p999_ms: f64,
}

impl Scenario {
    /// Runs the load at this rate for each node.
    pub fn steady(&self, rate: u64) -> Steady {
        let nodes = self.layout.nodes() as u64;
        let load = Load { rate: rate * nodes, ..self.load };
        let mut cluster = Cluster::found(self.layout, self.costs.clone(), self.seed);
        let mut clients = Clients::fill(&mut cluster, load, self.seed);
        clients.run_for(&mut cluster, WARM_UP_US);
        let warm_up = clients.calls.len();
        cluster.work = Work::default();
        let duration_us = (REQUESTS * SECOND / load.rate).clamp(DURATIONS_US.0, DURATIONS_US.1);
        clients.run_for(&mut cluster, duration_us);
        let (work, all_us) = (cluster.work, (duration_us * nodes) as f64);
        clients.finish(&mut cluster);
        let calls = &clients.calls[warm_up..];
        let all = Latencies::of(calls.iter());
        let median =
            |command| Latencies::of(calls.iter().filter(|it| it.command == command)).ms(500);
        Steady {
            rate,
            busy: (self.costs.cpu_us(work.amounts()) / all_us).min(1.0),
            syncs: work.syncs as f64 * SECOND as f64 / all_us,
            medians_ms: Command::ALL.map(|it| median(it).unwrap_or(0.0)),
            p99_ms: all.ms(990).unwrap_or(0.0),
            p999_ms: all.ms(999).filter(|_| all.failed == 0).unwrap_or(f64::INFINITY),
        }
    }

    /// Returns the runs at some shares of a node's capacity, each with its share in percent. The capacity is the highest
    /// rate whose p99.9 is within the limit. `progress` gets the rate of each run.
    pub fn capacity(&self, limit_ms: f64, mut progress: impl FnMut(u64)) -> Vec<(u64, Steady)> {
        let (mut best, mut too_high) = (None::<Steady>, None::<u64>);
        let mut rate = FIRST_RATE;
        while rate >= 100 {
            progress(rate);
            let run = self.steady(rate);
            if run.p999_ms <= limit_ms {
                best = Some(run);
            } else {
                too_high = Some(rate);
            }
            let low = best.map_or(0, |it| it.rate);
            rate = match too_high {
                None => rate * 3 / 2,
                Some(high) if high - low <= low / PRECISION => break,
                Some(high) => low.midpoint(high),
            };
        }
        let Some(best) = best else { return Vec::new() };
        let at =
            |percent| if percent == 100 { best } else { self.steady(best.rate * percent / 100) };
        SHARES_PERCENT.map(|percent| (percent, at(percent))).to_vec()
    }
}

impl Steady {
    /// The headings of [`Self::cells`].
    pub const HEADINGS: &str = "requests/s of a node | busy | syncs/s of a node | median GET ms | median SET ms | \
                                median GETEX ms | p99 ms | p99.9 ms |";

    /// The end of a row of a Markdown table.
    pub fn cells(&self) -> String {
        let Self { rate, busy, syncs, medians_ms: [get, set, refresh], p99_ms, p999_ms } = self;
        format!(
            "{rate} | {:.0} % | {syncs:.0} | {get:.1} | {set:.1} | {refresh:.1} | {p99_ms:.1} | {p999_ms:.1} |",
            busy * 100.0
        )
    }
}
