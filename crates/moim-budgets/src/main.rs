//! Budgets for the allocations and instructions of each kind of request.
//!
//! Three nodes run in one thread, so the counts do not depend on the machine's load. They include all work of the nodes and
//! the encoding of peer messages. They leave out the client's protocol, sockets and the storage engine.
//!
//! `make test` checks the allocations. `make budgets` also checks the instructions of a `dist` build, with Valgrind. It
//! leaves a profile of each load beside the program, for `callgrind_annotate`.
#![expect(clippy::print_stdout, reason = "the result")]

mod cluster;
mod loads;

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::loads::{LOADS, Load, REQUESTS};

#[global_allocator]
static ALLOCATOR: moim_alloc::Counting = moim_alloc::Counting;

/// Runs a load in another process under Callgrind, and returns the instructions of one request.
fn instructions(load: &Load) -> Result<u64> {
    let program = std::env::current_exe()?;
    let profile = program.with_file_name(format!("{}.callgrind", load.name));
    let status = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind", "--toggle-collect=moim_budgets::loads::measured"])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(program)
        .arg(load.name)
        .status()
        .context("failed to run valgrind; install the package of that name")?;
    ensure!(status.success(), "the load {} failed under valgrind: {status}", load.name);
    let text = std::fs::read_to_string(&profile)?;
    let total = text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse::<u64>().ok());
    Ok(total.filter(|&total| total > 0).context("the profile has no instructions")? / REQUESTS)
}

fn main() -> Result<()> {
    if let Some(name) = std::env::args().nth(1) {
        let load = LOADS.iter().find(|load| load.name == name);
        load.context("there is no such load; run without arguments to see all")?.run();
        return Ok(());
    }
    println!("| load             | allocations | budget | instructions |  budget |");
    println!("|------------------|------------:|-------:|-------------:|--------:|");
    let mut exceeded = Vec::new();
    for load in LOADS {
        let Load { name, allocations_max, instructions_max, .. } = *load;
        let (allocations, instructions) = (load.run(), instructions(load)?);
        println!(
            "| {name:16} | {allocations:11} | {allocations_max:6} | {instructions:12} | {instructions_max:7} |"
        );
        if allocations > allocations_max || instructions > instructions_max {
            exceeded.push(name);
        }
    }
    ensure!(exceeded.is_empty(), "these loads exceed their budgets: {}", exceeded.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_stay_within_their_allocation_budgets() {
        let counts: Vec<_> =
            LOADS.iter().map(|it| (it.name, it.run(), it.allocations_max)).collect();
        let exceeded: Vec<_> = counts.iter().filter(|(_, count, budget)| count > budget).collect();
        assert!(counts.iter().all(|&(_, count, _)| count > 0), "the allocator does not count");
        assert!(exceeded.is_empty(), "load, allocations and budget: {exceeded:?}");
    }
}
