//! SIGHUP changes the log level and the repair rates of a running server.

use anyhow::{Result, ensure};
use moim_e2e::process::Signal;
use moim_e2e::{Cluster, Connection, wait_until};

#[test]
#[ignore = "long"]
fn sighup_reloads_the_log_level_and_survives_mistakes() -> Result<()> {
    let cluster = Cluster::new(1)?;
    let write =
        |level: &str| cluster.write_file("own.toml", format!("[node]\nlog_level = {level}"));
    let file = write("'warn'")?;
    cluster.configure(1, |server| server.flag("--config", file.display()));
    cluster.start_founders()?;
    ensure!(!cluster.log(1).contains(" INFO "));
    let debug_lines = || cluster.log(1).matches("an HTTP connection failed").count();
    for (level, report) in
        [("'debug'", "read node.log_level"), ("'debgu'", "is no log level"), ("'", "is invalid")]
    {
        write(level)?;
        cluster.signal(1, Signal::HUP)?;
        wait_until("the server reloads", || Ok(cluster.log(1).contains(report)))?;
        let before = debug_lines();
        Connection::open(cluster.addresses(1).http)?.send(b"not HTTP\r\n\r\n")?;
        wait_until("the level is debug", || Ok(debug_lines() > before))?;
    }
    cluster.stop(1)
}

#[test]
#[ignore = "long"]
fn sighup_reloads_the_rates_of_all_shards() -> Result<()> {
    let cluster = Cluster::with_shards(1, 2)?;
    let file = cluster.write_file("own.toml", "")?;
    cluster.configure(1, |server| server.flag("--config", file.display()));
    cluster.start_founders()?;
    for rate in [500_000_000, 2_000] {
        let limits = ["min", "max"].map(|it| format!("background_bytes_per_second_{it} = {rate}"));
        cluster.write_file("own.toml", format!("[node]\n{}", limits.join("\n")))?;
        cluster.signal(1, Signal::HUP)?;
        wait_until("the shards share the new rate", || {
            Ok((cluster.metric(1, "moim_background_rate_bytes")? - f64::from(rate)).abs() < 1.0)
        })?;
    }
    Ok(())
}
