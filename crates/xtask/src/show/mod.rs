//! `cargo xtask show`: what Moim promises, shown on real processes.
//!
//! A scenario is a file. It says what it does and what it sees, in short lines, and ends with exactly one of
//!
//! ```text
//! shown: NAME
//! failed: NAME: why
//! not built: NAME: what is missing
//! ```
//!
//! Scenarios use what users use: the binaries, sockets, and clients that others wrote. Nothing here knows the crates
//! of the product, so that what is shown cannot share a mistake with what is tested. Every wait has a limit, and
//! whatever is started is ended, also when a scenario fails.

mod cluster;
mod failing_disk;
mod guard;
mod http;
mod lab;
mod process;
mod redis;
mod scratch;
mod sessions;
mod small_disk;
mod stage;

mod abuse;
mod autoscale;
mod bulk_load;
mod cluster_clients;
mod corrupt_table;
mod data_centres;
mod double;
mod engine_costs;
mod expiry;
mod failed_disk;
mod finish_upgrade;
mod first_run;
mod five_nodes;
mod fresh_clone;
mod full_disk;
mod graceful_stop;
mod grow;
mod grow_to_twelve;
mod handoff;
mod hot_key;
mod idle_cpu;
mod interrupts;
mod kill_all;
mod kill_one;
mod latencies;
mod left_behind;
mod levels;
mod live_namespaces;
mod many_sessions;
mod more_than_memory;
mod n5_levels;
mod numbers;
mod one_way;
mod outside_commands;
mod outside_connections;
mod outside_settings;
mod partitions;
mod peer_secret;
mod plain_disk;
mod redis_py;
mod repair_latency;
mod ring_cuts;
mod ring_faults;
mod ring_key;
mod saves;
mod scripts;
mod shards;
mod siblings;
mod simulation;
mod slow_disk;
mod slow_network;
mod storm;
mod upgrade;
mod wiped;

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, bail};

use self::stage::Stage;

/// How a scenario ended that did not fail.
enum Verdict {
    Shown,
    /// Something is missing here, on this machine or in this version.
    NotBuilt(String),
}

struct Scenario {
    name: &'static str,
    what: &'static str,
    play: fn(&Stage) -> Result<Verdict>,
    /// Left out of `all` unless `--long` is given.
    long: bool,
}

impl Scenario {
    const fn new(
        name: &'static str,
        play: fn(&Stage) -> Result<Verdict>,
        what: &'static str,
    ) -> Self {
        Self { name, what, play, long: false }
    }
}

const SCENARIOS: &[Scenario] = &[
    Scenario::new(
        "first-run",
        first_run::play,
        "a cluster of three, redis-cli and redis-benchmark",
    ),
    Scenario::new("redis-py", redis_py::play, "redis-py and its asyncio client, RESP2 and RESP3"),
    Scenario::new(
        "scripts",
        scripts::play,
        "locks, limiters and transactions of common libraries while a node is killed",
    ),
    Scenario::new(
        "outside-commands",
        outside_commands::play,
        "what exporters, cluster clients, test suites and old libraries ask of Redis",
    ),
    Scenario::new(
        "outside-connections",
        outside_connections::play,
        "connections as clients expect them: long pipelines, large commands, nodes that fail and come back",
    ),
    Scenario::new(
        "kill-one",
        kill_one::play,
        "100,000 sessions while a node is killed and restarted",
    ),
    Scenario::new("kill-all", kill_all::play, "all nodes killed at once while clients write"),
    Scenario::new("levels", levels::play, "ALL and ONE while a node is down"),
    Scenario::new(
        "siblings",
        siblings::play,
        "two writes to one key on nodes cut off from each other",
    ),
    Scenario::new("n5-levels", n5_levels::play, "what N=5 promises at which levels, simulated"),
    Scenario::new(
        "handoff",
        handoff::play,
        "all home nodes of a key killed: others take its writes and hand them over",
    ),
    Scenario::new(
        "saves",
        saves::play,
        "10,000 sessions saved and ended beside refreshes, 10,000 watched transactions, on 1 to 3 nodes",
    ),
    Scenario::new("expiry", expiry::play, "values end everywhere, also where a node was down"),
    Scenario::new("abuse", abuse::play, "what is too large, broken, or half there"),
    Scenario::new(
        "interrupts",
        interrupts::play,
        "redis-py and ioredis while nodes are killed and frozen",
    ),
    Scenario::new(
        "graceful-stop",
        graceful_stop::play,
        "no command fails while nodes are stopped and started",
    ),
    Scenario::new(
        "upgrade",
        upgrade::play,
        "nodes of an older program are upgraded one after the other under load: FROM says which",
    ),
    Scenario::new(
        "finish-upgrade",
        finish_upgrade::play,
        "release 2 is upgraded under load, one node goes back, and the feature level is raised: FROM is release 2",
    ),
    Scenario::new(
        "grow",
        grow::play,
        "three nodes become six and three again while clients write: none lost, none stale, none failed",
    ),
    Scenario::new(
        "autoscale",
        autoscale::play,
        "load rises and nodes come by themselves, it falls and they leave, and no write is lost",
    ),
    Scenario::new(
        "ring-faults",
        ring_faults::play,
        "nodes killed while others join and leave: each change ends, and nothing is lost",
    ),
    Scenario::new(
        "ring-cuts",
        ring_cuts::play,
        "an owner cut off during a join, and joins on the two sides of a cut: one ring, and nothing lost",
    ),
    Scenario::new(
        "left-behind",
        left_behind::play,
        "a node that was removed while it was cut off hands over what it took meanwhile, also after a restart",
    ),
    Scenario::new(
        "peer-secret",
        peer_secret::play,
        "strangers at the port between nodes: another secret, none, and a program that proves nothing",
    ),
    Scenario::new(
        "live-namespaces",
        live_namespaces::play,
        "namespaces made, changed and deleted while clients write",
    ),
    Scenario::new(
        "data-centres",
        data_centres::play,
        "two data centres 40 ms apart: local levels, a cut between them, a lost zone",
    ),
    Scenario::new("partitions", partitions::play, "a node cut off: who goes on, who refuses"),
    Scenario::new("one-way", one_way::play, "links that carry one way only"),
    Scenario::new("slow-network", slow_network::play, "slow, lossy and stalled links"),
    Scenario::new("wiped", wiped::play, "a node that lost its data, and one that lost everything"),
    Scenario::new("five-nodes", five_nodes::play, "five nodes, two in trouble at once"),
    Scenario::new("full-disk", full_disk::play, "a disk fills up, and has room again"),
    Scenario::new(
        "failed-disk",
        failed_disk::play,
        "the device under a node answers with errors; with a new disk it is filled",
    ),
    Scenario::new(
        "corrupt-table",
        corrupt_table::play,
        "flipped bytes on the disk of one node, at rest and under its feet",
    ),
    Scenario::new(
        "slow-disk",
        slow_disk::play,
        "reads from memory keep their p99 while the disks of all nodes are slow",
    ),
    Scenario::new(
        "bulk-load",
        bulk_load::play,
        "a client that writes as fast as it can gets no error, even while all disks stall",
    ),
    Scenario::new(
        "hot-key",
        hot_key::play,
        "twelve nodes, and one key that takes half of all reads: named, shared, never stale",
    ),
    Scenario::new("ring-key", ring_key::play, "what every replica holds of a key"),
    Scenario::new(
        "shards",
        shards::play,
        "three servers of two nodes each: one is killed, copies lie apart, and what it costs",
    ),
    Scenario::new(
        "outside-settings",
        outside_settings::play,
        "large pairs, files as editors save them, health checks, little memory",
    ),
    Scenario::new("idle-cpu", idle_cpu::play, "what a cluster costs that nobody uses"),
    Scenario::new("simulation", simulation::play, "sweep, determinism and mutations"),
    Scenario {
        long: true,
        ..Scenario::new(
            "cluster-clients",
            cluster_clients::play,
            "redis-py, ioredis, Jedis, Lettuce and go-redis send pipelines while nodes join, restart and leave",
        )
    },
    Scenario {
        long: true,
        ..Scenario::new(
            "repair-latency",
            repair_latency::play,
            "what clients notice while a lost disk is filled, and how fast that is",
        )
    },
    Scenario {
        long: true,
        ..Scenario::new(
            "sessions-without-tombstones",
            simulation::play_sessions,
            "50,000 sessions for two hours, simulated, a replica away: none comes back",
        )
    },
    Scenario {
        long: true,
        ..Scenario::new(
            "thousand-nodes",
            simulation::play_thousand,
            "a thousand nodes, simulated: what gossip sends, and what each keeps of the others, within stated bounds",
        )
    },
    Scenario {
        long: true,
        ..Scenario::new(
            "more-than-memory",
            more_than_memory::play,
            "eight times as much data as memory: reads from memory and from disk, writes while tables are compacted",
        )
    },
    Scenario {
        long: true,
        ..Scenario::new(
            "cache-misses",
            engine_costs::play_misses,
            "GETs of 1.25 and 4 times as much data as the object cache holds, beside GETs that hit it",
        )
    },
    Scenario {
        long: true,
        ..Scenario::new(
            "beside-release",
            engine_costs::play_beside,
            "CPU, p99 while compacting, memory, disk and bytes written, beside an older program: FROM says which",
        )
    },
    Scenario {
        long: true,
        ..Scenario::new(
            "many-sessions",
            many_sessions::play,
            "ten million sessions with 2 GiB of memory, half an hour: pauses, disk, and how often bytes are written",
        )
    },
    Scenario {
        long: true,
        ..Scenario::new(
            "grow-to-twelve",
            grow_to_twelve::play,
            "three nodes become six, twelve and three again: what moves, and how evenly the work is spread",
        )
    },
    Scenario {
        long: true,
        ..Scenario::new(
            "double",
            double::play,
            "five nodes that have used 80 % of their quota become ten under load: each has used 40 %",
        )
    },
    Scenario {
        long: true,
        ..Scenario::new("storm", storm::play, "forty disturbances in a row while clients write")
    },
    Scenario {
        long: true,
        ..Scenario::new(
            "fresh-clone",
            fresh_clone::play,
            "make dev, make test and cargo install in a new clone, without clang, and how long they take",
        )
    },
];

const USAGE: &str = "\
usage: cargo xtask show NAME…        these scenarios
       cargo xtask show all [--long] all of them; with --long also those marked so
       cargo xtask show --list       what there is

more-than-memory takes KEYS (of 2 KB, 1000000) and MEMORY (bytes of all nodes together, 805306368).
many-sessions takes SESSIONS (10000000), MEMORY (2147483648) and MINUTES (30), which is how long each lives.
hot-key takes HTTP_PORT, of a node of a cluster on this machine that it loads instead of starting one.
upgrade takes FROM, the program that the nodes begin with.
finish-upgrade takes FROM, too: the program of release 2.
beside-release takes FROM, too, and MEMORY (bytes of each node, 1073741824).
MOIM names a program to run instead of building one. BASE_PORT is where the search for free ports begins.
ENGINE=memory shows what holds for nodes that keep nothing.";

/// Plays what is asked for. The exit code is 0 only if all of it was shown.
pub(crate) fn run(checkout: &Path, arguments: &[&str]) -> Result<ExitCode> {
    let long = arguments.contains(&"--long");
    let names: Vec<&str> = arguments.iter().copied().filter(|word| *word != "--long").collect();
    let chosen = match names[..] {
        [] | ["--list"] => {
            list();
            return Ok(if names.is_empty() { ExitCode::from(2) } else { ExitCode::SUCCESS });
        }
        ["all"] => SCENARIOS.iter().filter(|scenario| long || !scenario.long).collect(),
        _ => find(&names)?,
    };
    let stage = Stage::new(checkout);
    let shown = chosen.iter().filter(|scenario| perform(scenario, &stage)).count();
    Ok(if shown == chosen.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn list() {
    println!("{USAGE}\n");
    for Scenario { name, what, long, .. } in SCENARIOS {
        println!("  {name:<14} {what}{}", if *long { " (long)" } else { "" });
    }
}

fn find(names: &[&str]) -> Result<Vec<&'static Scenario>> {
    let mut chosen = Vec::new();
    for name in names {
        match SCENARIOS.iter().find(|scenario| scenario.name == *name) {
            Some(scenario) => chosen.push(scenario),
            None => bail!("there is no scenario '{name}': `cargo xtask show --list` names them"),
        }
    }
    Ok(chosen)
}

/// Whether it was shown. All output of a scenario is on stdout, so that its verdict is its last line there.
fn perform(scenario: &Scenario, stage: &Stage) -> bool {
    println!("{}: {}", scenario.name, scenario.what);
    let began = Instant::now();
    let verdict = (scenario.play)(stage);
    println!("  {:.1} s in all", began.elapsed().as_secs_f64());
    match &verdict {
        Ok(Verdict::Shown) => println!("shown: {}", scenario.name),
        Ok(Verdict::NotBuilt(what)) => println!("not built: {}: {}", scenario.name, line(what)),
        Err(why) => println!("failed: {}: {}", scenario.name, line(&format!("{why:#}"))),
    }
    matches!(verdict, Ok(Verdict::Shown))
}

/// A verdict is one line, whatever the error was.
fn line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_are_found_by_name() {
        let names = |asked: &[&str]| {
            find(asked).map(|found| found.iter().map(|scenario| scenario.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&["levels", "abuse"]).unwrap(), ["levels", "abuse"]);
        assert!(names(&["level"]).unwrap_err().to_string().contains("'level'"));
    }

    #[test]
    fn a_verdict_is_one_line() {
        assert_eq!(line("two\n  lines\r\n"), "two lines");
    }
}
