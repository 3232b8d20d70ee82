//! Runs the programs in `examples/` against `moim dev`, and compares their output with their README.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{Cluster, Server, TIMEOUT, checkout, code_blocks, eventually, needs};

const BEFORE_FENCE: &str = " with fencing number ";

/// Returns the lines of an output without their fencing numbers, and those numbers.
fn split_fencing_numbers(output: &str) -> Result<(Vec<&str>, Vec<u64>)> {
    let (mut lines, mut fencing_numbers) = (Vec::new(), Vec::new());
    for line in output.lines() {
        let parts = line.split_once(BEFORE_FENCE);
        lines.push(parts.map_or(line, |(text, _)| text));
        if let Some((_, fencing_number)) = parts {
            fencing_numbers.push(
                fencing_number.parse().with_context(|| format!("no fencing number in: {line}"))?,
            );
        }
    }
    Ok((lines, fencing_numbers))
}

#[test]
#[ignore = "long"]
fn the_examples_print_the_output_that_their_readme_shows() -> Result<()> {
    let python = needs::python(&["redis"])?;
    let directory = checkout().join("examples");
    let outputs = code_blocks(&fs::read_to_string(directory.join("README.md"))?, "text");
    let programs = ["leader_election.py", "permissions.py"];
    ensure!(outputs.len() == programs.len(), "the README shows {} outputs", outputs.len());

    let cluster = Cluster::new(3)?;
    cluster.configure_all(Server::long_timeouts);
    cluster.start_with_moim_dev()?;
    let servers = [1, 3];
    for server in servers {
        eventually("the namespace serves", || {
            let mut connection = cluster.redis(server)?;
            connection.expect(&["SELECT", "locks"])?;
            connection.expect(&["GET", "key"])
        })?;
    }
    let ports = servers.map(|server| cluster.addresses(server).redis.port().to_string());
    // The second pass shows that a program leaves nothing behind that changes its next run.
    for (program, expected) in programs.iter().zip(&outputs).cycle().take(2 * programs.len()) {
        let mut command = cluster.command(&python);
        command.arg(directory.join(program)).arg("--ports").args(&ports);
        let output = run(&mut command, TIMEOUT)?.successful()?.stdout;
        let (lines, fencing_numbers) = split_fencing_numbers(&output)?;
        let (expected_lines, expected_fencing_numbers) = split_fencing_numbers(expected)?;
        ensure!(lines == expected_lines, "{program} printed:\n{output}");
        ensure!(
            fencing_numbers.len() == expected_fencing_numbers.len(),
            "{program} printed:\n{output}"
        );
        ensure!(
            fencing_numbers.is_sorted_by(|a, b| a < b),
            "the fencing numbers do not grow: {fencing_numbers:?}"
        );
    }
    Ok(())
}
