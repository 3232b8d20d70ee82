//! The locks of redis-py, Redisson and Moim, and both kinds of watch, during faults.
//!
//! The programs in `clients/consistent` print their observations, and this file checks them.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::{Cluster, TIMEOUT, needs, step};

use crate::consistent::faults::{self, SERVERS, records};
use crate::consistent::{ALL, NAMESPACE, with_namespace};

const POM: (&str, &str) = ("pom.xml", include_str!("../../clients/consistent/pom.xml"));
const DOWNLOAD: &str =
    "mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars";

#[test]
#[ignore = "release, timed"]
fn locks_have_one_holder_and_watchers_see_each_change_once_during_faults() -> Result<()> {
    needs::program("javac")?;
    let jars = needs::install("redisson", &[POM], DOWNLOAD)?.join("jars/*");
    let interpreter = needs::python(&["redis"])?;
    let cluster = Cluster::start_with(3, with_namespace)?;

    let mut java = cluster.command("java");
    java.args(["-XX:TieredStopAtLevel=1", "-cp"]).arg(jars);
    java.arg(needs::client_file("consistent/Locks.java")).arg(NAMESPACE);
    let mut java =
        Background::start(java.args(ALL.map(|it| cluster.addresses(it).redis.to_string())))?;
    faults::await_lines(&mut java, &["redisson"], 1)?;
    let ports = SERVERS
        .map(|server| cluster.addresses(server))
        .map(|at| format!("{}:{}", at.redis.port(), at.http.port()));
    let mut python = cluster.command(interpreter);
    python.arg(needs::client_file("consistent/coordination.py")).arg(NAMESPACE).args(ports);
    let mut python = Background::start(&mut python)?;

    faults::inject(&cluster, || {
        faults::await_lines(&mut python, &["redis-py", "moim-lock", "polled", "streamed"], 5)?;
        faults::await_lines(&mut java, &["redisson"], 5)
    })?;
    let output =
        python.wait(TIMEOUT)?.successful()?.stdout + &java.wait(TIMEOUT)?.successful()?.stdout;
    for lock in ["redis-py", "redisson", "moim-lock"] {
        check_holds(lock, records(&output, lock)?)?;
    }
    check_fencing_numbers(records(&output, "fence")?)?;
    let written = records(&output, "written")?.iter().map(|it| it[0]).max().context("no write")?;
    for watcher in ["polled", "streamed"] {
        check_changes(watcher, &records(&output, watcher)?, written)?;
    }
    Ok(())
}

/// Each hold has a start and an end. No two may overlap.
fn check_holds(lock: &str, mut holds: Vec<Vec<u64>>) -> Result<()> {
    holds.sort();
    for pair in holds.windows(2) {
        ensure!(pair[0][1] <= pair[1][0], "{lock} had two holders: {pair:?}");
    }
    step!("{lock}: {} holds without an overlap", holds.len());
    Ok(())
}

/// Each grant has a number and the times of its request and reply. A later request must get a higher number.
fn check_fencing_numbers(mut grants: Vec<Vec<u64>>) -> Result<()> {
    grants.sort();
    let mut latest_request = 0;
    for pair in grants.windows(2) {
        ensure!(pair[0][0] < pair[1][0], "a fencing number was returned twice: {pair:?}");
        latest_request = latest_request.max(pair[0][1]);
        ensure!(latest_request <= pair[1][2], "a lower number was requested after {:?}", pair[1]);
    }
    step!("{} growing fencing numbers", grants.len());
    Ok(())
}

/// Each change has a counter's value and a server's port. The values must count up from 1 to the last write.
fn check_changes(watcher: &str, changes: &[Vec<u64>], written: u64) -> Result<()> {
    for (expected, change) in (1..).zip(changes) {
        ensure!(change[0] == expected, "{watcher} {change:?} instead of the value {expected}");
    }
    ensure!(changes.len() as u64 >= written, "{watcher} {} of {written} changes", changes.len());
    let ports: BTreeSet<u64> = changes.iter().map(|change| change[1]).collect();
    ensure!(ports.len() >= ALL.len(), "{watcher} only from the ports {ports:?}");
    step!("{watcher} {} changes in order from {} servers", changes.len(), ports.len());
    Ok(())
}
