//! Each preset runs an unmodified library, which selects it by number. The programs in `clients`
//! hold the assertions.

use std::process::Command;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, Server, TIMEOUT, needs, process};

use super::{create, run};
use crate::applications::spring_session;

const PACKAGES: &str =
    "bullmq connect-redis express express-session ioredis keyv @keyv/redis redis redlock@4";

/// Runs a command in a named namespace and in database 1. `make` gets the database's number.
fn run_in(preset: &str, make: impl Fn(&Cluster, &str) -> Command) -> Result<Cluster> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    create(&cluster, preset)?;
    cluster.moim(&["namespace", "create", "1", "--for", preset])?.successful()?;
    let number = cluster.json(1, "/v1/namespaces")?["databases"][preset].to_string();
    for database in [&number, "1"] {
        process::run(&mut make(&cluster, database), 10 * TIMEOUT)?.successful()?;
        ensure!(run(&cluster, 1, database, "DBSIZE")? != Reply::Integer(0), "{database} is unused");
    }
    ensure!(run(&cluster, 1, "0", "DBSIZE")? == Reply::Integer(0), "database 0 is used");
    Ok(cluster)
}

/// Runs a program with the URL of each server.
fn run_node(preset: &str, file: &str) -> Result<()> {
    let script = format!("npm install --no-fund --no-audit {PACKAGES}");
    let directory = needs::install("node-presets", &[("package.json", "{}")], &script)?;
    let make = |cluster: &Cluster, database: &str| {
        let url = |server| format!("redis://{}/{database}", cluster.addresses(server).redis);
        let mut command = cluster.command("node");
        command.env("NODE_PATH", directory.join("node_modules"));
        command.arg(needs::client_file("applications").join(file)).args([1, 2, 3].map(url));
        command
    };
    run_in(preset, make).map(drop)
}

#[test]
#[ignore = "long"]
fn express_session_keeps_a_cart_in_sessions() -> Result<()> {
    run_node("sessions", "with_express_session.js")
}

#[test]
#[ignore = "long"]
fn keyv_stores_and_expires_values_in_a_cache() -> Result<()> {
    run_node("cache", "with_keyv.js")
}

#[test]
#[ignore = "long"]
fn bullmq_runs_jobs_in_a_queue() -> Result<()> {
    run_node("queue", "with_bullmq.js")
}

#[test]
#[ignore = "long"]
fn redlock_with_one_client_grants_each_lock_once() -> Result<()> {
    run_node("locks", "with_redlock.js")
}

#[test]
#[ignore = "long"]
fn ioredis_merges_siblings() -> Result<()> {
    run_node("siblings", "with_siblings.js")
}

#[test]
#[ignore = "release"]
fn spring_session_empties_its_index_when_sessions_expire() -> Result<()> {
    let spring = spring_session("indexed")?;
    let cluster = run_in("sessions", spring)?;
    for database in ["sessions", "1"] {
        let indexes = run(&cluster, 1, database, "KEYS spring:session:index:*")?;
        ensure!(indexes == Reply::Array(Vec::new()), "{indexes}");
    }
    Ok(())
}
