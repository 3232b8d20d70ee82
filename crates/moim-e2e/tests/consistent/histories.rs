//! Porcupine checks the histories of go-redis clients during faults. The program is in `clients/consistent`.

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::{Cluster, Server, TIMEOUT, needs, step};
use serde_json::{Value, json};

use crate::consistent::faults::{self, SERVERS};
use crate::consistent::{NAMESPACE, with_namespace};

const FILES: [(&str, &str); 2] = [
    ("histories.go", include_str!("../../clients/consistent/histories.go")),
    ("models.go", include_str!("../../clients/consistent/models.go")),
];
const DOWNLOAD: &str = "go mod init histories
    go get github.com/redis/go-redis/v9@v9.24.1 github.com/anishathalye/porcupine@v1.3.1";

const SUCCESSES: [&str; 4] = ["done register", "done counter", "done transfer", "done queue"];

/// Each kind of object needs this many successes in each phase of the faults, or the scenario fails.
const SUCCESSES_PER_PHASE: usize = 25;

/// The errors that a fault may cause. The program reports failed connections as `refused` or `broken`.
const EXPECTED_ERRORS: [&str; 6] =
    ["NOQUORUM", "TIMEOUT", "OVERLOADED", "LOADING", "refused", "broken"];

/// Runs the clients during the faults, and returns the program's report and the history of one illegal object.
fn record_and_check(configure: impl Fn(&mut Server)) -> Result<(Value, Value)> {
    record_and_check_with(configure, &[], |_| Ok(()))
}

/// The same with variables for the program, and with an action after each phase of the faults.
fn record_and_check_with(
    configure: impl Fn(&mut Server),
    variables: &[(&str, &str)],
    mut after_phase: impl FnMut(&Cluster) -> Result<()>,
) -> Result<(Value, Value)> {
    needs::program("go")?;
    let directory = needs::install("porcupine", &FILES, DOWNLOAD)?;
    needs::build(&directory, "go build -o histories .")?;
    let cluster = Cluster::start_with(3, configure)?;
    let mut command = cluster.command(directory.join("histories"));
    command.arg(NAMESPACE).args(SERVERS.map(|server| cluster.addresses(server).redis.to_string()));
    let mut program = Background::start(command.envs(variables.iter().copied()))?;
    faults::inject(&cluster, || {
        faults::await_lines(&mut program, &SUCCESSES, SUCCESSES_PER_PHASE)?;
        after_phase(&cluster)
    })?;
    let output = program.wait(4 * TIMEOUT)?.successful()?.stdout;
    for label in SUCCESSES {
        step!("{label}: {}", faults::records(&output, label)?.len());
    }
    let mut report: Value = serde_json::from_str(output.lines().last().context("no report")?)?;
    let example = report["example"].take();
    step!("{report}");
    Ok((report, example))
}

#[test]
#[ignore = "release, timed"]
fn histories_are_linearizable_during_faults() -> Result<()> {
    let (report, example) = record_and_check(with_namespace)?;
    ensure!(report["illegal"] == json!([]), "{report}\nthe first illegal history: {example:#}");
    ensure!(report["inconclusive"] == json!([]), "the check timed out: {report}");
    let errors = report["errors"].as_object().context("no errors")?;
    ensure!(errors.keys().all(|code| EXPECTED_ERRORS.contains(&code.as_str())), "{report}");
    ensure!(errors.contains_key("NOQUORUM"), "no client has met a minority: {report}");
    Ok(())
}

/// With one replica for reads and writes, both sides of a cut answer, so a violation does not depend on luck.
#[test]
#[ignore = "release, timed"]
fn the_same_check_finds_a_violation_in_an_available_namespace() -> Result<()> {
    let (report, _) = record_and_check(|server| {
        server.flag("--namespace", format!("{NAMESPACE}:r=ONE,w=ONE"));
    })?;
    ensure!(report["illegal"].as_array().is_some_and(|keys| !keys.is_empty()), "{report}");
    Ok(())
}

#[test]
#[ignore = "release, timed"]
fn no_read_under_a_lease_is_stale_during_faults() -> Result<()> {
    let configure = |server: &mut Server| {
        server.flag("--namespace", format!("{NAMESPACE}:sloppy=false,read_leases=true"));
    };
    let (mut leased_reads, mut ahead_ms) = (0.0, 0);
    // Server 3 is never paused. Its clock jumps back and forth.
    let after_phase = |cluster: &Cluster| {
        leased_reads = cluster.metric(3, "moim_leased_reads_total")?.max(leased_reads);
        ahead_ms = 900 - ahead_ms;
        ensure!(cluster.post(3, &format!("/v1/dev/clock?ahead={}ms", ahead_ms + 1))?.status == 204);
        Ok(())
    };
    let (report, example) =
        record_and_check_with(configure, &[("MOSTLY_READS", "1")], after_phase)?;
    ensure!(report["illegal"] == json!([]), "{report}\nthe first illegal history: {example:#}");
    ensure!(report["inconclusive"] == json!([]), "the check timed out: {report}");
    step!("server 3 has answered {leased_reads} reads under leases");
    ensure!(leased_reads >= 50.0);
    Ok(())
}
