//! `moim doctor` on broken clusters, and the runbook for a wrong clock.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Runbook, Server, Workload, Writer, eventually, needs};

const PASSWORD: &str = "a password that is long";

/// Three servers with a password and a secret, each in its own zone.
fn start_cluster(prepare: impl Fn(&Cluster) -> Result<()>) -> Result<Cluster> {
    let cluster = Cluster::new(3)?;
    let secret = cluster.write_file("secret", "the secret between the nodes")?;
    cluster.configure_all(|server| {
        server.env("MOIM_NODE_PEER_SECRET_FILE", secret.display());
        server.password = Some(PASSWORD.to_owned());
        server.set("node.zone", format!("zone-{}", server.number));
        // With these limits, the file limit of the test machine gives no finding.
        server.set("node.redis_connections_max", 50);
        server.set("node.http_connections_max", 50);
        server.long_timeouts();
    });
    prepare(&cluster)?;
    cluster.start_founders()?;
    Ok(cluster)
}

/// Waits until the doctor reports exactly these findings, each as `SEVERITY CHECK` followed by the
/// number of the server that it is about, and exits with `code`.
fn await_findings(cluster: &Cluster, words: &[&str], code: i32, expected: &[&str]) -> Result<()> {
    eventually(&format!("the doctor finds {expected:?}"), || {
        let finished = cluster.moim(&[&["doctor", "--json"], words].concat())?.exited_with(code)?;
        let report = finished.json()?;
        assert_eq!(report["healthy"], code == 0, "{report}");
        let mut found = Vec::new();
        for finding in report["findings"].as_array().context("no findings")? {
            let text = |name: &str| finding[name].as_str().unwrap_or_default();
            assert!(!text("problem").is_empty() && !text("remedy").is_empty(), "{finding}");
            let server =
                (1..=3).find(|&it| cluster.addresses(it).http.to_string() == text("server"));
            let server = server.map_or(String::new(), |server| format!(" {server}"));
            found.push(format!("{} {}{server}", text("severity"), text("check")));
        }
        ensure!(found == expected, "it found {found:?}");
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn the_doctor_reports_servers_that_hang_are_cut_off_or_are_dead() -> Result<()> {
    let cluster = start_cluster(|_| Ok(()))?;
    let writer = Writer::start(&cluster, &[1], Workload::default());
    writer.await_writes(100)?;
    await_findings(&cluster, &[], 0, &[])?;
    let wrong = cluster.write_file("wrong.password", "wrong")?.display().to_string();
    await_findings(&cluster, &["--password-file", &wrong], 1, &["critical password 1"])?;

    cluster.pause(2)?;
    let hanging = ["warning node-down 2", "warning copies"];
    await_findings(&cluster, &["--timeout", "2s"], 1, &hanging)?;
    let (first, second) = (cluster.addresses(1).http, cluster.addresses(2).http.to_string());
    await_findings(
        &cluster,
        &["--timeout", "2s", "--addr", &second],
        5,
        &["critical node-down 2"],
    )?;
    await_findings(
        &cluster,
        &["--timeout", "2s", "--addr", &format!("{second},{first}")],
        1,
        &hanging,
    )?;
    cluster.resume(2)?;
    cluster.await_all_up(&[1, 2, 3])?;

    // Without TLS, the doctor sends the password only to the members that the first server reaches.
    cluster.cut(1)?;
    let unchecked =
        ["warning address 2", "warning address 3", "critical not-ready 1", "warning copies"];
    await_findings(&cluster, &[], 1, &unchecked)?;
    await_findings(&cluster, &["--addr", &second], 1, &["warning address 1", "warning copies"])?;
    cluster.heal()?;
    cluster.await_all_up(&[1, 2, 3])?;

    cluster.kill(&[2, 3])?;
    let lost = [
        "warning node-down 2",
        "warning node-down 3",
        "critical majority",
        "critical not-ready 1",
        "critical copies",
    ];
    await_findings(&cluster, &[], 1, &lost)?;
    cluster.restart(&[2, 3])?;
    await_findings(&cluster, &[], 0, &[])?;
    writer.stop()?.verify(&cluster, &[1, 2, 3])
}

#[test]
#[ignore = "long"]
fn one_dead_server_is_one_warning_with_many_shards_and_namespaces() -> Result<()> {
    let cluster = Cluster::with_shards(3, 2)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.set("node.zone", format!("zone-{}", server.number));
        server.set("node.redis_connections_max", 50);
        server.set("node.http_connections_max", 50);
    });
    cluster.start_founders()?;
    for (name, setting) in [("a", "mode=consistent"), ("b", "slots=one"), ("c", "sloppy=true")] {
        cluster.moim(&["namespace", "create", name, setting])?.successful()?;
    }
    cluster.kill(&[3])?;
    eventually("the doctor counts one warning", || {
        let report = cluster.moim(&["doctor"])?.stdout;
        ensure!(
            report.contains("without a majority") && report.contains("lack a copy"),
            "{report}"
        );
        ensure!(report.trim_end().ends_with("Found 1 warning."), "{report}");
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn the_doctor_reports_a_server_that_keeps_crashing_until_it_stops_cleanly() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let is_reported =
        || Ok::<_, anyhow::Error>(cluster.moim(&["doctor"])?.stdout.contains("[crashes]"));
    for crashes in 1..=3 {
        // The first write of a run also stores the run.
        cluster.call(1, &["SET", "key", "value"])?;
        cluster.kill(&[1])?;
        cluster.restart(&[1])?;
        ensure!(is_reported()? == (crashes == 3), "the doctor is wrong after {crashes} crashes");
    }
    cluster.stop(1)?;
    cluster.restart(&[1])?;
    ensure!(!is_reported()?, "the doctor reports a server that has stopped cleanly");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_doctor_reports_a_join_that_waits_for_a_dead_server() -> Result<()> {
    let cluster = start_cluster(|_| Ok(()))?;
    let written = Writer::fill(&cluster, &[1, 2], Workload::default())?;
    cluster.kill(&[3])?;
    cluster.launch(4)?;
    let waiting = ["warning node-down 3", "warning copies", "warning ring-change"];
    await_findings(&cluster, &[], 1, &waiting)?;
    cluster.restart(&[3])?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    await_findings(&cluster, &[], 0, &[])?;
    written.verify(&cluster, &[3, 4])
}

#[test]
#[ignore = "long"]
fn the_doctor_reports_settings_and_limits_that_do_not_fit() -> Result<()> {
    needs::program("prlimit")?;
    let cluster = start_cluster(|cluster| {
        cluster.configure_all(|server| match server.number {
            1 => server.set("node.zone", "zone-2"),
            2 => {
                server.wrapper = vec!["prlimit".to_owned(), "--nofile=512".to_owned()];
                server.set("node.redis_connections_max", 10_000);
            }
            // The server listens on 127.0.0.1 only.
            _ => server.set("node.advertise_client", "127.0.0.2"),
        });
        Ok(())
    })?;
    await_findings(&cluster, &[], 1, &["warning files 2", "warning address", "warning zones"])
}

#[test]
#[ignore = "long"]
fn the_doctor_reports_a_disk_before_and_after_it_is_full() -> Result<()> {
    needs::root()?;
    let cluster = Cluster::new(1)?;
    let disk = needs::available("a tmpfs", cluster.mount_small_disk(1, 200))?;
    cluster.configure_all(|server| {
        server.set("node.memtable_bytes", 2 << 20);
        server.set("node.redis_connections_max", 50);
        server.set("node.http_connections_max", 50);
    });
    cluster.start_founders()?;
    await_findings(&cluster, &[], 0, &["note copies"])?;
    disk.fill_to_percent(87)?;
    await_findings(&cluster, &[], 1, &["warning disk 1", "note copies"])?;
    disk.fill_to_percent(95)?;
    await_findings(&cluster, &[], 1, &["critical disk 1", "note copies"])
}

/// Makes the clock of server 3 wrong under load, and follows the runbook.
///
/// The machine's clock cannot be changed for one process, so `/v1/dev/clock` shifts the server's.
/// The runbook's `sudo chronyc makestep` runs a script that takes the shift back.
fn follow_the_runbook_for_a_clock(shift: &str) -> Result<()> {
    needs::program("curl")?;
    let cluster = start_cluster(|_| Ok(()))?;
    let correct = format!(
        "#!/bin/sh\n[ \"$*\" = 'chronyc makestep' ] &&\n\
         exec curl -fsS --noproxy '*' -X POST -u 'default:{PASSWORD}' http://{}/v1/dev/clock\n",
        cluster.addresses(3).http
    );
    fs::set_permissions(cluster.write_file("bin/sudo", correct)?, Permissions::from_mode(0o755))?;
    let writer = Writer::start(&cluster, &[1, 2, 3], Workload::default());
    writer.await_writes(100)?;
    ensure!(cluster.post(3, &format!("/v1/dev/clock?{shift}"))?.status == 204);
    writer.await_writes(100)?;
    cluster.await_ready(3)?;

    let mut runbook = Runbook::open("wrong-clock")?;
    let report = runbook.try_next(&cluster)?.exited_with(1)?.stdout;
    ensure!(
        report.starts_with(&format!("CRITICAL [clock] {}", cluster.addresses(3).http)),
        "{report}"
    );
    runbook.run_next(&cluster)?;
    let confirm = runbook.take_next()?;
    eventually("the runbook confirms the result", || {
        let output = cluster.shell(1, &confirm)?.successful()?.stdout;
        ensure!(output.contains("No problems found"), "{output}");
        Ok(())
    })?;
    runbook.finish()?;

    // No timestamp is ahead, so the ring can change.
    cluster.join(&[4])?;
    writer.stop()?.verify(&cluster, &[1, 2, 3, 4])
}

#[test]
#[ignore = "long, idle"]
fn runbook_for_a_clock_that_is_ahead() -> Result<()> {
    follow_the_runbook_for_a_clock("ahead=1h")
}

#[test]
#[ignore = "long, idle"]
fn runbook_for_a_clock_that_is_behind() -> Result<()> {
    follow_the_runbook_for_a_clock("behind=1h")
}
