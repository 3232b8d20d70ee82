//! Fits the cost model to runs of real nodes, and compares it with the runs of larger clusters.
//!
//! The simulation of a run counts its turns, inputs and other work. The fit chooses the prices that explain the measured CPU
//! time best. Prices change the batching and so the counts, so both steps are repeated.

use std::str::FromStr;

use moim_core::ring::PartitionCount;

use super::SECOND;
use super::clients::{Clients, Latencies, Load};
use super::cluster::{Cluster, Layout};
use super::costs::{Costs, Work, line, numbers, sync_waits_us, whole};

/// Only the runs of servers with one shard are fitted. The others check the model.
const FITTED_SHARDS: usize = 1;

/// The plausible ratios of the prices, at which the search starts.
const FIRST_PRICES_US: [f64; 8] = [4.0, 2.0, 10.0, 10.0, 0.5, 2.0, 25.0, 25.0];

/// No price falls below this share of its first ratio. Noise could otherwise make large batches free.
const PRICE_SHARE_MIN: f64 = 0.2;

/// The prices that requests cannot share: those of inputs, replies, bytes and records.
const UNSHARED: [usize; 4] = [1, 2, 4, 5];

const ROUNDS: usize = 4;
const SOLVER_STEPS: usize = 300;

/// The assumed delay of the loopback interface, in microseconds.
const LOOPBACK_US: u64 = 20;

/// The output of `make measure ARGS=costs`.
#[derive(Debug)]
pub struct RealRuns {
    cores: usize,
    /// The CPU time of an idle node in a second. The model adds it to the priced work.
    idle_us: f64,
    /// The CPU time of the first run's request on saturated nodes, which share all the work that they can.
    full_us: f64,
    sync_waits_us: [u64; 5],
    runs: Vec<RealRun>,
}

#[derive(Debug)]
struct RealRun {
    nodes: usize,
    shards: usize,
    load: Load,
    /// The CPU time of all servers for one request.
    cpu_us: f64,
    p99_ms: f64,
}

fn count<T: TryFrom<u64>>(number: f64) -> T {
    T::try_from(whole(number)).unwrap_or_else(|_| unreachable!("the parser limits each number"))
}

impl FromStr for RealRuns {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let run = |line: &str| {
            let [servers, shards, is_plain, rate, gets, sets, value_bytes, cpu_us, p99_ms] =
                numbers(line)?;
            let nodes = servers.round() * shards.round();
            if !(3.0..=1_000.0).contains(&nodes) || rate < 10.0 || gets.max(sets).min(cpu_us) < 1.0
            {
                return Err(format!("'{line}' needs 3 to 1000 nodes, some load and some CPU time"));
            }
            let load = Load {
                rate: whole(rate),
                mix: [count(gets), count(sets), 0],
                keys_per_node: count((rate / nodes / 8.0).ceil()),
                value_bytes: count(value_bytes),
                is_plain: is_plain > 0.0,
            };
            Ok(RealRun { nodes: count(nodes), shards: count(shards), load, cpu_us, p99_ms })
        };
        let runs = text.lines().filter_map(|line| line.strip_prefix("run "));
        let runs: Vec<RealRun> = runs.map(run).collect::<Result<_, String>>()?;
        if !runs.iter().any(|run| run.shards == FITTED_SHARDS) {
            return Err("no run has servers with one shard".to_owned());
        }
        let [cores] = numbers(line(text, "cores")?)?;
        let [idle_us] = numbers(line(text, "idle_us")?)?;
        let [full_us] = numbers(line(text, "full_us")?)?;
        Ok(Self {
            cores: count(cores),
            idle_us,
            full_us,
            sync_waits_us: sync_waits_us(text)?,
            runs,
        })
    }
}

impl RealRuns {
    /// Returns the fitted costs.
    pub fn fit(&self) -> Costs {
        let fitted: Vec<_> = self.runs.iter().filter(|run| run.shards == FITTED_SHARDS).collect();
        let mut costs = Costs {
            source: format!(
                "fitted on {} runs of real servers on {} cores",
                fitted.len(),
                self.cores
            ),
            sync_waits_us: self.sync_waits_us,
            prices_us: FIRST_PRICES_US,
        };
        // A free fit would charge nearly everything to shared work, and overestimate a node's capacity.
        let (amounts, _) = self.simulate(fitted[0], &costs);
        let factor = self.full_us
            / UNSHARED.iter().map(|&at| amounts[at] * FIRST_PRICES_US[at]).sum::<f64>();
        let mut least_us = FIRST_PRICES_US.map(|it| it * factor * PRICE_SHARE_MIN);
        for at in UNSHARED {
            least_us[at] = FIRST_PRICES_US[at] * factor;
        }
        for _ in 0..ROUNDS {
            let relative = |run: &&RealRun| {
                let work_us = (run.cpu_us - self.idle_share_us(run)).max(run.cpu_us / 2.0);
                self.simulate(run, &costs).0.map(|it| it / work_us)
            };
            let rows: Vec<_> = fitted.iter().map(relative).collect();
            solve(&mut costs, &rows, least_us);
        }
        costs
    }

    /// A Markdown table that compares each run with its simulation.
    pub fn table(&self, costs: &Costs) -> String {
        let row = |run: &RealRun| {
            let (amounts, simulated_ms) = self.simulate(run, costs);
            let RealRun {
                nodes,
                shards,
                load: Load { rate, mix, value_bytes, is_plain, .. },
                cpu_us,
                p99_ms,
            } = run;
            let (model_us, [gets, sets, _]) =
                (costs.cpu_us(amounts) + self.idle_share_us(run), mix);
            format!(
                "| {} × {shards} | {} | {gets}:{sets} | {value_bytes} | {} | {cpu_us:.1} | {model_us:.1} | {:+.0} % | {p99_ms:.1} | \
                 {simulated_ms:.1} |\n",
                nodes / shards,
                if *is_plain { "plain" } else { "cluster" },
                rate / *nodes as u64,
                (model_us / cpu_us - 1.0) * 100.0
            )
        };
        let heading = "| servers × shards | clients | GET:SET | value bytes | requests/s of a node | measured CPU µs | simulated CPU µs | error | \
                       measured p99 ms | simulated p99 ms |\n|---|---|---|---:|---:|---:|---:|---:|---:|---:|\n";
        std::iter::once(heading.to_owned()).chain(self.runs.iter().map(row)).collect()
    }

    fn idle_share_us(&self, run: &RealRun) -> f64 {
        self.idle_us * run.nodes as f64 / run.load.rate as f64
    }

    /// Returns the work for one request, and the p99 of the slower command in milliseconds.
    fn simulate(&self, run: &RealRun, costs: &Costs) -> ([f64; 8], f64) {
        let layout = Layout {
            servers: run.nodes / run.shards,
            shards: run.shards,
            partitions: PartitionCount::new(256).expect("256 is a power of two"),
            hop_us: LOOPBACK_US,
            shared_cores: self.cores,
        };
        let mut cluster = Cluster::found(layout, costs.clone(), 1);
        let mut clients = Clients::fill(&mut cluster, run.load, 1);
        cluster.work = Work::default();
        clients.run_for(&mut cluster, SECOND);
        clients.finish(&mut cluster);
        let p99_ms = super::clients::Command::ALL.into_iter().filter_map(|command| {
            Latencies::of(clients.calls.iter().filter(|call| call.command == command)).ms(990)
        });
        let amounts = cluster.work.amounts().map(|it| it / clients.calls.len() as f64);
        (amounts, p99_ms.fold(0.0, f64::max))
    }
}

/// Moves the prices towards those for which each row costs 1, by least squares. The steps are multiplicative, so no price
/// turns negative, and prices that the rows cannot tell apart keep their ratio.
fn solve(costs: &mut Costs, rows: &[[f64; 8]], least_us: [f64; 8]) {
    for _ in 0..SOLVER_STEPS {
        let predicted: Vec<f64> = rows.iter().map(|&row| costs.cpu_us(row)).collect();
        for (at, price) in costs.prices_us.iter_mut().enumerate() {
            let wanted: f64 = rows.iter().map(|row| row[at]).sum();
            let found: f64 = rows.iter().zip(&predicted).map(|(row, it)| row[at] * it).sum();
            if found > 0.0 {
                *price = (*price * wanted / found).max(least_us[at]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_solver_finds_prices_that_explain_the_runs() {
        let truth =
            Costs { prices_us: [9.0, 1.0, 20.0, 20.0, 2.0, 5.0, 60.0, 0.0], ..Costs::default() };
        let runs = [
            [4.0, 3.0, 1.0, 2.0, 2.0, 0.0, 0.0, 0.0],
            [1.0, 3.0, 1.0, 0.5, 2.0, 0.0, 0.0, 0.0],
            [9.0, 8.0, 1.0, 4.0, 6.0, 9.0, 3.0, 0.0],
            [2.0, 6.0, 1.0, 1.0, 6.0, 4.0, 0.5, 0.0],
        ];
        let rows = runs.map(|run| run.map(|amount| amount / truth.cpu_us(run)));
        let mut costs = Costs { prices_us: [1.0; 8], ..Costs::default() };
        (0..ROUNDS).for_each(|_| solve(&mut costs, &rows, [0.1; 8]));
        assert!(rows.iter().all(|&row| (costs.cpu_us(row) - 1.0).abs() < 0.05), "{costs}");
    }

    #[test]
    fn files_are_checked_and_costs_are_read_as_they_are_written() {
        assert_eq!(Costs::default().to_string().parse(), Ok(Costs::default()));
        for (text, cause) in
            [("", "no run"), ("run 3 x", "9 numbers"), ("run 3 1 0 0 1 1 9 9 9", "load")]
        {
            assert!(text.parse::<RealRuns>().unwrap_err().contains(cause), "{text}");
        }
    }
}
