//! Long runs of the `moim-sim` binary: seed sweeps, mutations, consistency levels and large clusters.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{built_binary, checkout, step};

const RUN_TIMEOUT: Duration = Duration::from_hours(1);

/// Runs the simulator, and returns its output. It exits with an error if one of its checks fails.
fn simulate(arguments: &str) -> Result<String> {
    let mut simulator = Command::new(built_binary("moim-sim")?);
    let output = run(simulator.args(arguments.split(' ')), RUN_TIMEOUT)?.successful()?.stdout;
    step!("moim-sim {arguments}\n{output}");
    Ok(output)
}

#[test]
#[ignore = "long"]
fn a_sweep_passes_and_a_seed_is_deterministic() -> Result<()> {
    ensure!(simulate("sweep --seeds 200 --operations 2000")?.contains("200 passed, 0 failed"));
    simulate("twice --seed 7").map(drop)
}

/// Other mutations need runs of a certain kind; `moim-sim/tests/promises.rs` covers those.
#[test]
#[ignore = "long"]
fn random_runs_catch_each_mutation() -> Result<()> {
    for name in [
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
    ] {
        let output = simulate(&format!("mutations --mutation {name} --seeds 1000"))?;
        ensure!(output.contains(" caught at seed "), "{name} was not caught");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn five_replicas_keep_exactly_the_promises_of_their_quorums() -> Result<()> {
    let output = simulate("levels")?;
    for (w, r) in [(3, 3), (2, 4), (1, 5), (5, 1), (1, 1)] {
        let title = format!("W={w} R={r}:");
        let section = output.lines().skip_while(|line| !line.starts_with(&title)).skip(1);
        let rows: Vec<_> =
            section.take_while(|line| line.starts_with(' ')).map(str::trim).collect();
        // The quorum rules are restated here, so that the simulator's own table is checked too.
        for (property, is_promised) in
            [("reads see acknowledged writes", w + r > 5), ("later writes win", 2 * w > 5)]
        {
            let row = rows.iter().find(|row| row.contains(property));
            let row = row.with_context(|| format!("{title} has no row for '{property}'"))?;
            ensure!(row.starts_with("held:") == is_promised, "{title} {row}");
            // A property that is not promised must be seen to fail, or the simulator is blind to it.
            ensure!(is_promised || !row.contains("(0 exceptions)"), "{title} {row}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn expired_sessions_never_come_back_in_two_simulated_hours() -> Result<()> {
    ensure!(simulate("sessions")?.contains(": 0 resurrected, 0 lost"));
    Ok(())
}

/// Both programs exit with an error if a node exceeds the bounds in docs/internals/simulation.md.
#[test]
#[ignore = "long"]
fn gossip_traffic_and_ring_memory_stay_bounded_at_a_thousand_nodes() -> Result<()> {
    simulate("gossip --nodes 3,100,1000")?;
    let mut cargo = Command::new("cargo");
    cargo.args(["run", "--release", "--locked", "-p", "moim-node", "--example", "ring_memory"]);
    step!("{}", run(cargo.current_dir(checkout()), RUN_TIMEOUT)?.successful()?.stdout);
    Ok(())
}

/// `make test` runs the same scenario with 108 nodes.
#[test]
#[ignore = "long"]
fn a_cluster_of_192_nodes_repairs_forgets_and_changes_its_ring() -> Result<()> {
    let mut cargo = Command::new("cargo");
    cargo.args(["test", "--locked", "-p", "moim-sim", "--lib", "--", "--ignored", "of_192_nodes"]);
    let output = run(cargo.current_dir(checkout()), RUN_TIMEOUT)?.successful()?.stdout;
    ensure!(output.contains(" 1 passed"), "{output}");
    Ok(())
}
