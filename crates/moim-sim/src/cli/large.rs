//! `moim-sim large`: its options, its output, and the files that it writes.

use std::fs;
use std::ops::RangeInclusive;
use std::process::ExitCode;
use std::str::FromStr;

use crate::large::{self, Costs, Failure, Layout, Load, RealRuns, Run, Scenario, Steady};
use moim_core::ring::{MEMBERS_MAX, PartitionCount};

use super::commands::{Progress, say};

const HELP: &str = "\
Simulates a large cluster under load while one server fails, and prints the percentiles of latency.
The defaults are the session store of the guide.

Usage: moim-sim large [OPTIONS]

Options:
  --servers N        The number of servers [default: 9].
  --shards N         The nodes in each server [default: 16].
  --rate N           The requests in a second [default: 1200000].
  --mix G:S:R        The shares of GET, SET and GETEX [default: 20:3:1].
  --plain-clients    Send each request to any node, instead of the first owner of its key.
  --hop-us N         The one-way delay of the network [default: 100].
  --sync-us N        The usual duration of a sync [default: that of the cost model].
  --steady           Simulate no failure, and print the syncs and the latencies.
  --capacity MS      Simulate no failure, and search for the highest rate with this p99.9, for both kinds of clients.
  --failures A,B,…   Any of kill, pause, slow and slow-disk, or none [default: all four].
  --failure-ms N     How long each failure is simulated [default: 1000].
  --seed S           The seed [default: 1].
  --costs FILE       Use this cost model instead of the built-in one.
  --fit FILE         First fit the cost model to this output of `make measure ARGS=costs`.
  --document         Write the results into the manual and the guide, and make a fitted model the built-in one.
                     Run it in the root of the checkout.";

const PAGE: &str = "docs/internals/large-clusters.md";
const PLOT: &str = "docs/internals/large-clusters.svg";

#[derive(Debug)]
struct Options {
    scenario: Scenario,
    failures: Vec<Failure>,
    real_runs: Option<RealRuns>,
    sync_us: Option<u64>,
    is_steady: bool,
    capacity_ms: Option<u32>,
    documents: bool,
}

pub(crate) fn main(words: impl Iterator<Item = String>) -> ExitCode {
    let words: Vec<String> = words.collect();
    if words.iter().any(|word| word == "--help" || word == "-h") {
        say!("{HELP}");
        return ExitCode::SUCCESS;
    }
    match Options::parse(&words).map(Options::run) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(why)) => {
            eprintln!("moim-sim: {why}");
            ExitCode::FAILURE
        }
        Err(why) => {
            eprintln!("moim-sim: {why}\n\n{HELP}");
            ExitCode::from(2)
        }
    }
}

impl Options {
    fn parse(words: &[String]) -> Result<Self, String> {
        let partitions = PartitionCount::DEFAULT;
        let mut scenario = Scenario {
            layout: Layout { servers: 9, shards: 16, partitions, hop_us: 100, shared_cores: 0 },
            load: Load {
                rate: 1_200_000,
                mix: [20, 3, 1],
                keys_per_node: 500,
                value_bytes: 2_000,
                is_plain: false,
            },
            costs: Costs::default(),
            failure_ms: 1_000,
            seed: 1,
        };
        let (mut failures, mut real_runs, mut documents) = (Failure::ALL.to_vec(), None, false);
        let (mut sync_us, mut is_steady, mut capacity_ms) = (None, false, None);
        let mut words = words.iter().map(String::as_str);
        while let Some(flag) = words.next() {
            let mut value = || words.next().ok_or_else(|| format!("{flag} needs a value"));
            match flag {
                "--servers" => scenario.layout.servers = number(flag, value()?, 3..=MEMBERS_MAX)?,
                "--shards" => scenario.layout.shards = number(flag, value()?, 1..=100)?,
                "--rate" => scenario.load.rate = number(flag, value()?, 1..=10_000_000)?,
                "--mix" => scenario.load.mix = mix(value()?)?,
                "--plain-clients" => scenario.load.is_plain = true,
                "--hop-us" => scenario.layout.hop_us = number(flag, value()?, 1..=100_000)?,
                "--sync-us" => sync_us = Some(number(flag, value()?, 1..=100_000)?),
                "--steady" => is_steady = true,
                "--capacity" => capacity_ms = Some(number(flag, value()?, 1..=500)?),
                "--failures" => failures = named_failures(value()?)?,
                "--failure-ms" => scenario.failure_ms = number(flag, value()?, 1..=60_000)?,
                "--seed" => scenario.seed = number(flag, value()?, 0..=u64::MAX)?,
                "--costs" => scenario.costs = read(value()?)?,
                "--fit" => real_runs = Some(read(value()?)?),
                "--document" => documents = read::<String>(PAGE).map(|_| true)?,
                _ => return Err(format!("unknown option '{flag}'")),
            }
        }
        if scenario.layout.nodes() > MEMBERS_MAX {
            return Err(format!(
                "a cluster has at most {MEMBERS_MAX} nodes: use fewer servers or shards"
            ));
        }
        Ok(Self { scenario, failures, real_runs, sync_us, is_steady, capacity_ms, documents })
    }

    fn run(mut self) -> Result<(), String> {
        if let Some(real_runs) = &self.real_runs {
            let costs = real_runs.fit();
            let table = real_runs.table(&costs);
            say!("{costs}\n{table}");
            if self.documents {
                write(Costs::PATH, &costs.to_string())?;
                write_section(PAGE, "costs", &table)?;
            }
            self.scenario.costs = costs;
        }
        if let Some(sync_us) = self.sync_us {
            self.scenario.costs.set_sync_us(sync_us);
        }
        if let Some(limit_ms) = self.capacity_ms {
            return self.search_capacity(limit_ms);
        }
        let Scenario { layout, costs, load, .. } = &self.scenario;
        if self.is_steady {
            let run = self.scenario.steady((load.rate / layout.nodes() as u64).max(1));
            say!("| {}\n| {}", Steady::HEADINGS, run.cells());
            return Ok(());
        }
        let (mean, most) = large::idle_messages_per_second(*layout, costs);
        let idle = format!(
            "An idle node among {} sends {mean} messages a second, and the busiest sends {most}.",
            layout.nodes()
        );
        say!("{idle}");
        let mut progress = Progress::new(100 * self.failures.len() as u64);
        let run = |(done, &failure): (u64, &Failure)| {
            self.scenario
                .run(failure, |percent| progress.show(100 * done + percent, failure.name()))
        };
        let runs: Vec<Run> = (0..).zip(&self.failures).map(run).collect();
        Progress::clear();
        let Some(first) = runs.first() else { return Ok(()) };
        let results = format!("{}\n{}", self.setting(first), large::table(&runs));
        say!("\n{results}");
        if self.documents {
            write(PLOT, &large::plot(&runs))?;
            let image = "![The p99.9 of each command through each failure](large-clusters.svg)";
            write_section(PAGE, "failures", &format!("{results}\n{image}\n\n{idle}\n"))?;
            self.write_guide(&runs)?;
        }
        match runs.iter().map(|run| run.errors() as u64 + run.unfenced).sum() {
            0_u64 => Ok(()),
            count => {
                Err(format!("{count} requests to healthy servers failed, or ran without a leader"))
            }
        }
    }

    fn search_capacity(mut self, limit_ms: u32) -> Result<(), String> {
        let Scenario {
            layout: Layout { servers, shards, .. },
            load: Load { mix: [gets, sets, refreshes], .. },
            ..
        } = self.scenario;
        let mut lines = vec![
            format!(
                "These are {servers} servers of {shards} shards with syncs of {}. The mix of `GET`, `SET` and `GETEX` is \
                 {gets}:{sets}:{refreshes}, and the limit on the p99.9 is {limit_ms} ms.\n",
                self.sync_time()
            ),
            format!("| clients | share of the capacity | {}", Steady::HEADINGS),
            format!("|---|{}", "---:|".repeat(9)),
        ];
        for (clients, is_plain) in [("cluster", false), ("plain", true)] {
            self.scenario.load.is_plain = is_plain;
            let show = |rate| {
                eprintln!("{clients} clients: trying {rate} requests a second for each node");
            };
            let runs = self.scenario.capacity(limit_ms.into(), show);
            if runs.is_empty() {
                return Err(format!("no rate has a p99.9 within {limit_ms} ms: raise --capacity"));
            }
            lines.extend(
                runs.iter()
                    .map(|(percent, run)| format!("| {clients} | {percent} % | {}", run.cells())),
            );
        }
        let text = lines.join("\n") + "\n";
        say!("{text}");
        if self.documents { write_section(PAGE, "capacity", &text) } else { Ok(()) }
    }

    fn sync_time(&self) -> String {
        self.sync_us.map_or_else(|| "the measured duration".to_owned(), |us| format!("{us} µs"))
    }

    /// Writes the summary and the plot into both languages of the guide.
    fn write_guide(&self, runs: &[Run]) -> Result<(), String> {
        let Scenario { layout: Layout { servers, shards, .. }, load, failure_ms, .. } =
            &self.scenario;
        let rate = grouped(load.rate);
        let columns = "`GET` | `SET` | `GETEX`";
        let english = format!(
            "These are {servers} servers of {shards} nodes at {rate} requests a second. The table has the p99.9 in the first \
             {failure_ms} ms of a failure,\nfor the requests to the other servers.\n\n| One server is | {columns} | Failed requests |"
        );
        let korean = format!(
            "노드가 {shards}개씩인 서버 {servers}대가 초당 {rate}건을 처리합니다. 표는 장애 직후 {failure_ms} ms 동안 나머지 서버로 \
             보낸 요청의\np99.9입니다.\n\n| 서버 한 대의 상태 | {columns} | 실패한 요청 |"
        );
        for (language, head, labels, image) in [
            (
                "en",
                english,
                ["healthy", "killed", "paused", "slow", "slow to sync"],
                "The p99.9 of each command through each failure",
            ),
            (
                "ko",
                korean,
                [
                    "정상",
                    "강제 종료(kill)",
                    "일시 정지(pause)",
                    "느린 서버(slow)",
                    "느린 디스크(slow-disk)",
                ],
                "장애가 이어지는 동안의 명령별 p99.9",
            ),
        ] {
            let rows = large::summary(runs, labels);
            let text = format!(
                "{head}\n|---|---:|---:|---:|---:|\n{rows}\n![{image}](../../internals/large-clusters.svg)\n"
            );
            write_section(&format!("docs/guide/{language}/session-store.md"), "failures", &text)?;
        }
        Ok(())
    }

    fn setting(&self, run: &Run) -> String {
        let Scenario { layout, load, costs, failure_ms, .. } = &self.scenario;
        let Layout { servers, shards, hop_us, .. } = layout;
        let (rate, [gets, sets, refreshes]) = (load.rate, load.mix);
        format!(
            "| simulated | |\n|---|---|\n| servers | {servers} |\n| shards | {shards} |\n| requests/s | {rate} |\n\
             | GET:SET:GETEX | {gets}:{sets}:{refreshes} |\n| clients | {} |\n| network delay | {hop_us} µs each way |\n| syncs | {} |\n\
             | each failure | its first {failure_ms} ms |\n| cost model | {} |\n| cores in use | {:.0} % |\n",
            if load.is_plain { "plain" } else { "cluster" },
            self.sync_time(),
            costs.source,
            run.cores_used * 100.0,
        )
    }
}

/// Writes a number with commas between its thousands.
fn grouped(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1_000),
    }
}

fn number<T>(flag: &str, text: &str, range: RangeInclusive<T>) -> Result<T, String>
where
    T: FromStr + PartialOrd + std::fmt::Display,
{
    let number = text.replace('_', "").parse().ok().filter(|number| range.contains(number));
    let (least, most) = range.into_inner();
    number.ok_or_else(|| format!("{flag} takes a number from {least} to {most}, not '{text}'"))
}

fn mix(text: &str) -> Result<[u32; 3], String> {
    let shares: Option<Vec<u32>> = text.split(':').map(|share| share.parse().ok()).collect();
    let shares = shares.and_then(|shares| <[u32; 3]>::try_from(shares).ok());
    let shares = shares.filter(|shares| *shares != [0; 3]);
    shares.ok_or_else(|| format!("--mix takes three shares such as 20:3:1, not '{text}'"))
}

fn named_failures(text: &str) -> Result<Vec<Failure>, String> {
    let failure = |name| {
        let found = Failure::ALL.into_iter().find(|failure| failure.name() == name);
        found.ok_or_else(|| format!("unknown failure '{name}'"))
    };
    text.split(',').filter(|name| *name != "none").map(failure).collect()
}

fn read<T: FromStr<Err: std::fmt::Display>>(path: &str) -> Result<T, String> {
    let text = fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
    text.parse().map_err(|error| format!("{path}: {error}"))
}

fn write(path: &str, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("{path}: {error}"))
}

/// Replaces the text between two markers in a page.
fn write_section(path: &str, name: &str, text: &str) -> Result<(), String> {
    let page: String = read(path)?;
    let [begin, end] = ["begin", "end"].map(|side| format!("<!-- {name}: {side} -->"));
    let parts = page.split_once(&begin).zip(page.split_once(&end));
    let ((before, _), (_, after)) =
        parts.ok_or_else(|| format!("{path} lacks {begin} or {end}"))?;
    write(path, &format!("{before}{begin}\n\n{text}\n{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_named() {
        for (line, cause) in [
            ("--servers 2", "from 3 to"),
            ("--servers 100", "at most 1000 nodes"),
            ("--mix 0:0:0", "three shares"),
            ("--failures kill,fire", "unknown failure 'fire'"),
            ("--rate", "needs a value"),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert!(Options::parse(&words).unwrap_err().contains(cause), "{line}");
        }
    }
}
