//! Faults that return no error: a disk or a name lookup that hangs, files that vanish, and a log that is not read.

use std::fs;

use anyhow::{Result, ensure};
use moim_e2e::process::Signal;
use moim_e2e::{Cluster, Reply, Server, Workload, Writer, eventually, needs, step, wait_until};

const MARKER: &str = "hang";

/// Makes a server's disk hang while the file [`MARKER`] exists.
fn preload(cluster: &Cluster, server: u16) -> Result<()> {
    let library = needs::preloaded_library(cluster, "hung_disk")?;
    cluster.configure(server, |server| {
        server.env("LD_PRELOAD", library.display());
        server.env("HUNG_DISK_MARKER", cluster.root().join(MARKER).display());
    });
    Ok(())
}

fn await_failure(cluster: &Cluster, server: u16, probe: &str, cause: &str) -> Result<()> {
    eventually(&format!("{probe} and the log say '{cause}'"), || {
        let response = cluster.get(server, probe)?;
        ensure!(response.status == 503 && response.text().contains(cause), "{}", response.text());
        ensure!(cluster.log(server).contains(cause));
        step!("{}", response.text());
        Ok(())
    })
}

#[test]
#[ignore = "long, timed"]
fn a_server_counts_as_down_while_its_disk_hangs() -> Result<()> {
    let cluster = Cluster::new(3)?;
    preload(&cluster, 3)?;
    cluster.start_founders()?;
    step!("the disk hangs");
    let marker = cluster.write_file(MARKER, "")?;
    eventually("a write succeeds", || cluster.call(1, &["SET", "key", "value"]))?;
    await_failure(&cluster, 3, "/readyz", "the disk hangs")?;
    ensure!(cluster.get(3, "/healthz")?.status == 200);
    ensure!(cluster.metric(3, "moim_disk_wait_seconds")? >= 5.0);
    cluster.await_connected(&[1, 2], 2)?;
    ensure!(cluster.status(1)?["redundancy"][0]["complete"] == 0);
    let findings = cluster.moim(&["doctor"])?.output();
    step!("{findings}");
    ensure!(findings.contains("the disk hangs") && !findings.contains("firewall"));
    eventually("an update succeeds", || cluster.call(2, &["INCR", "count"]))?;

    fs::remove_file(marker)?;
    cluster.await_ready(3)?;
    cluster.await_all_up(&[1, 2, 3])?;
    cluster.await_equal_replicas(&["key", "count"])
}

/// Restarts one server after the other, but only while all are ready. Returns the number of restarts.
fn restart_in_turn(cluster: &Cluster) -> Result<u16> {
    for next in 1..=3 {
        for server in 1..=3 {
            if cluster.get(server, "/readyz")?.status != 200 {
                return Ok(next - 1);
            }
        }
        cluster.stop(next)?;
        cluster.restart(&[next])?;
    }
    Ok(3)
}

#[test]
#[ignore = "long, timed"]
fn a_hung_disk_fails_no_other_client_and_stops_a_rolling_restart() -> Result<()> {
    let cluster = Cluster::new(3)?;
    preload(&cluster, 3)?;
    cluster.configure_all(|server| server.set("node.request_timeout_ms", 5_000));
    cluster.start_founders()?;
    let workload = Workload { clients: 2, read_back: true, ..Workload::default() };
    let writer = Writer::start(&cluster, &[1, 2], workload);
    // Each server leads the updates of one of these databases.
    let mut client = cluster.redis(1)?;
    let mut count = 0;
    let mut update = || {
        count += 1;
        for database in ["0", "1", "2"] {
            client.expect(&["SELECT", database])?;
            ensure!(client.expect(&["INCR", "count"])? == Reply::Integer(count));
        }
        Ok(())
    };
    update()?;
    let marker = cluster.write_file(MARKER, "")?;
    update()?;
    await_failure(&cluster, 3, "/readyz", "the disk hangs")?;
    ensure!(restart_in_turn(&cluster)? == 0);
    update()?;
    writer.await_writes(20)?;
    let written = writer.finish()?;
    written.ensure_no_errors()?;
    ensure!(!cluster.log(3).contains("experiment"), "the log hides the cause");
    drop(client);

    fs::remove_file(marker)?;
    cluster.await_ready(3)?;
    cluster.await_all_up(&[1, 2, 3])?;
    ensure!(restart_in_turn(&cluster)? == 3);
    written.verify(&cluster, &[3])
}

#[test]
#[ignore = "long"]
fn an_idle_server_with_a_hung_disk_halts_and_still_stops() -> Result<()> {
    let cluster = Cluster::with_shards(1, 2)?;
    preload(&cluster, 1)?;
    cluster.configure(1, |server| server.set("node.disk_timeout_ms", 5_000));
    cluster.start_founders()?;
    eventually("a write succeeds", || cluster.call(1, &["SET", "key", "value"]))?;
    let marker = cluster.write_file(MARKER, "")?;
    await_failure(&cluster, 1, "/healthz", "the disk hangs")?;
    cluster.signal(1, Signal::TERM)?;
    ensure!(cluster.await_exit(1)?.code() == Some(1));
    fs::remove_file(marker)?;
    cluster.restart(&[1])?;
    ensure!(
        eventually("a read succeeds", || cluster.call(1, &["GET", "key"]))? == Reply::from("value")
    );
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_server_halts_when_its_files_vanish() -> Result<()> {
    for (script, rejects_next_write) in [
        ("rm -r server-1", true),
        ("mv server-1 old && cp -r old server-1", true),
        ("rm -r server-1/data/tables", false),
        ("rm server-1/data/commit-log/segment-*", false),
    ] {
        let cluster = Cluster::start_with(1, Server::long_timeouts)?;
        cluster.call(1, &["SET", "key", "kept"])?;
        cluster.pause(1)?;
        cluster.shell(1, script)?.successful()?;
        cluster.resume(1)?;
        ensure!(
            !rejects_next_write || cluster.call(1, &["SET", "key", "lost"]).is_err(),
            "{script}"
        );
        await_failure(&cluster, 1, "/healthz", "while the server was running")?;
        cluster.signal(1, Signal::TERM)?;
        cluster.await_exit(1)?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_server_with_a_full_log_pipe_serves_and_stops() -> Result<()> {
    let cluster = Cluster::new(1)?;
    let fill = "dd if=/dev/zero of=pipe bs=4096 oflag=nonblock 2>/dev/null";
    let script = format!("mkfifo pipe; exec 2<>pipe; {fill}; exec \"$0\" \"$@\"");
    cluster.configure(1, |server| {
        server.long_timeouts();
        server.wrapper = vec!["sh".to_owned(), "-c".to_owned(), script];
    });
    cluster.start_founders()?;
    cluster.call(1, &["SET", "key", "value"])?;
    cluster.stop(1)
}

#[test]
#[ignore = "long"]
fn a_start_names_the_owner_of_a_file_that_root_has_left() -> Result<()> {
    needs::root()?;
    needs::program("setpriv")?;
    let cluster = Cluster::start(1)?;
    cluster.stop(1)?;
    let script = "chmod 755 . && cp bin/moim program && chown -R 65534 server-1";
    cluster.shell(1, script)?.successful()?;
    cluster.restart(&[1])?;
    wait_until("the log warns", || Ok(cluster.log(1).contains("runs as root")))?;
    cluster.stop(1)?;
    cluster.shell(1, "chown 0 server-1/data/tables/manifest")?.successful()?;
    cluster.launch_shell(1, "setpriv --reuid 65534 ./program server")?;
    ensure!(!cluster.await_exit(1)?.success() && cluster.log(1).contains("belongs to user 0"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_server_reports_a_name_lookup_that_hangs_and_still_stops() -> Result<()> {
    let cluster = Cluster::new(2)?;
    let library = needs::preloaded_library(&cluster, "hung_lookup")?;
    let port = cluster.addresses(2).peer.port();
    cluster.launch_shell(
        1,
        &format!("env LD_PRELOAD={} moim server --join localhost:{port}", library.display()),
    )?;
    wait_until("the log names the lookup", || Ok(cluster.log(1).contains("host name is slow")))?;
    ensure!(cluster.get(1, "/readyz")?.status == 503);
    cluster.stop(1)
}
