//! The simulator: many seeds, one seed twice, and rules switched off to see them missed; sessions for hours; a thousand nodes.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Verdict;
use super::process::{Finished, run};
use super::stage::Stage;

/// What a sweep of 200 seeds may take.
const SWEEP: Duration = Duration::from_mins(3);
const LIMIT: Duration = Duration::from_mins(30);
/// Rules that runs of any kind miss when they are switched off. Others need runs of a certain kind: `moim-sim/tests/promises.rs`.
const MUTATIONS: [&str; 11] = [
    "ack-before-sync",
    "reuse-epoch",
    "write-quorum-short",
    "drop-concurrent-sibling",
    "hide-superseded",
    "drop-hints",
    "retire-tombstones-by-age",
    "repair-resurrects",
    "one-reporter",
    "expiry-stays-in-trees",
    "fsync-skipped-on-one-node",
];

pub(super) fn play(stage: &Stage) -> Result<Verdict> {
    let sweep = simulate(stage, &["sweep", "--seeds", "200", "--operations", "2000"])?;
    ensure!(sweep.stdout.contains("200 passed, 0 failed"), "not all seeds passed");
    let seconds = sweep.took.as_secs_f64();
    println!("  200 seeds in {seconds:.1} s");
    ensure!(sweep.took < SWEEP, "that is longer than {} s", SWEEP.as_secs());
    let twice = simulate(stage, &["twice", "--seed", "7"])?;
    ensure!(twice.stdout.contains("both traces are the same"), "the traces differ");
    for name in MUTATIONS {
        let searched = simulate(stage, &["mutations", "--mutation", name, "--seeds", "1000"])?;
        ensure!(searched.stdout.contains(" caught at seed "), "{name} was not caught");
    }
    Ok(Verdict::Shown)
}

/// Two hours of sessions that expire, with a replica away for two of their lives.
pub(super) fn play_sessions(stage: &Stage) -> Result<Verdict> {
    let sessions = simulate(stage, &["sessions"])?;
    ensure!(
        sessions.stdout.contains(": 0 resurrected, 0 lost"),
        "a session came back, or was lost"
    );
    Ok(Verdict::Shown)
}

/// What a node of a thousand sends and keeps. Both programs fail where that is more than is stated.
pub(super) fn play_thousand(stage: &Stage) -> Result<Verdict> {
    simulate(stage, &["gossip", "--nodes", "3,100,1000"])?;
    let words = ["run", "--release", "--locked", "-p", "moim-node", "--example", "ring_memory"];
    let mut command = Command::new("cargo");
    let kept = run(command.args(words).current_dir(stage.checkout()), LIMIT)?.successful()?;
    kept.stdout.lines().for_each(|line| println!("  | {line}"));
    Ok(Verdict::Shown)
}

fn simulate(stage: &Stage, words: &[&str]) -> Result<Finished> {
    let simulator = stage.simulator()?;
    let words_in_line = words.join(" ");
    println!("  moim-sim {words_in_line}");
    let finished = run(Command::new(simulator).args(words), LIMIT)?;
    finished.stdout.lines().for_each(|line| println!("  | {line}"));
    finished.successful().with_context(|| format!("moim-sim {words_in_line}"))
}
