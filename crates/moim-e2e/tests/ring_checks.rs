//! Changes of the ring are checked before they start, explain why they wait, and can be cancelled.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::Finished;
use moim_e2e::{
    Cluster, Runbook, Server, SmallDisk, TIMEOUT, Workload, Writer, eventually, wait_until,
};

const ALARM_METRIC: &str = "moim_transfers_stalled{reason=\"ring_change\"}";

fn small(server: &mut Server) {
    server.set("cluster.partitions", 256);
}

fn large_values() -> Workload {
    Workload { keys: 4_500, value_bytes: 20_000, ..Workload::default() }
}

/// Fails unless the output of a command contains `part`.
fn says(finished: Finished, part: &str) -> Result<Finished> {
    ensure!(finished.output().contains(part), "expected '{part}' in: {}", finished.output());
    Ok(finished)
}

/// Repeats a command until it exits with `code` and its output contains `part`.
fn await_output(cluster: &Cluster, words: &[&str], code: i32, part: &str) -> Result<Finished> {
    eventually(part, || says(cluster.moim(words)?.exited_with(code)?, part))
}

/// Waits until server 1 raises the alarm with this reason, in its commands, its metrics and its
/// log.
fn await_alarm(cluster: &Cluster, reason: &str) -> Result<()> {
    for command in ["status", "nodes"] {
        eventually("the alarm is shown", || {
            says(says(cluster.moim(&[command])?, "ALARM")?, reason)
        })?;
    }
    wait_until("the metric has the alarm", || Ok(cluster.metric(1, ALARM_METRIC)? > 0.0))?;
    let is_alarm = |line: &str| line.contains("ALARM") && line.contains(reason);
    wait_until("the log has the alarm", || Ok(cluster.log(1).lines().any(is_alarm)))
}

fn await_moving(cluster: &Cluster) -> Result<()> {
    wait_until("the change begins", || Ok(cluster.ring_change(1)?["stage"] == "moving"))
}

fn share(cluster: &Cluster, id: &str) -> Result<f64> {
    let members = cluster.members(1)?;
    let member = members.iter().find(|member| member["node"] == id);
    member.and_then(|member| member["share"].as_f64()).context("the member's share")
}

/// Starts servers on disks of 200 MiB.
fn start_on_small_disks(cluster: &Cluster) -> Result<Vec<SmallDisk>> {
    cluster.configure_all(|server| {
        small(server);
        server.set("node.memtable_bytes", 2 << 20);
    });
    let disks = cluster.founders().into_iter().map(|server| cluster.mount_small_disk(server, 200));
    let disks = disks.collect::<Result<_>>()?;
    cluster.start_founders()?;
    Ok(disks)
}

#[test]
#[ignore = "long"]
fn removing_the_only_copy_of_keys_needs_force() -> Result<()> {
    let cluster = Cluster::start_with(4, small)?;
    says(cluster.moim(&["namespace", "create", "one", "n=1"])?.successful()?, "a single copy")?;
    let single =
        Writer::fill(&cluster, &[1], Workload { namespace: "one", ..Workload::default() })?;
    let replicated = Writer::fill(&cluster, &[1, 2, 3], Workload::default())?;
    let id = cluster.node_id(4)?;
    cluster.kill(&[4])?;

    let reason = "64 of 256 partitions of namespace 'one'";
    await_output(&cluster, &["node", "remove", &id, "--dry-run"], 1, reason)?;
    says(cluster.moim(&["node", "remove", &id])?.exited_with(1)?, "--force")?;
    ensure!(cluster.post(1, &format!("/v1/nodes/{id}/remove"))?.status == 409);
    ensure!(cluster.members(1)?.len() == 4, "a refused removal changed the ring");

    // The remedy that the refusal names keeps every key.
    cluster.restart(&[4])?;
    cluster.await_all_up(&[1, 2, 3, 4])?;
    cluster.leave(4)?;
    single.verify(&cluster, &[1, 2, 3])?;

    let id = cluster.node_id(3)?;
    cluster.kill(&[3])?;
    await_output(
        &cluster,
        &["node", "remove", &id, "--dry-run", "--force"],
        0,
        "no other live copy",
    )?;
    let forced =
        says(cluster.moim(&["node", "remove", &id, "--force"])?.successful()?, "keys are missing")?;
    ensure!(!forced.stdout.contains("have been copied"), "{}", forced.stdout);
    replicated.verify(&cluster, &[1, 2])
}

#[test]
#[ignore = "long"]
fn removing_one_of_three_dead_owners_is_refused() -> Result<()> {
    let cluster = Cluster::start_with(7, small)?;
    let written = Writer::fill(&cluster, &[1, 2, 3], Workload::default())?;
    let owners = cluster.owners(&Workload::default().key(0))?;
    let id = cluster.node_id(owners[0])?;
    cluster.kill(&owners)?;
    await_output(&cluster, &["node", "remove", &id], 1, "have no other live copy")?;

    cluster.restart(&owners[1..])?;
    await_output(&cluster, &["node", "remove", &id, "--dry-run"], 0, "would move")?;
    cluster.await_connected(&cluster.running(), 6)?;
    says(cluster.moim(&["node", "remove", &id])?.successful()?, "have been copied")?;
    written.verify(&cluster, &cluster.running())
}

#[test]
#[ignore = "long"]
fn a_leave_that_does_not_fit_is_refused_and_can_be_cancelled() -> Result<()> {
    let cluster = Cluster::new(4)?;
    let disks = start_on_small_disks(&cluster)?;
    let filled = Writer::fill(&cluster, &[1, 2, 3, 4], large_values())?;
    let id = cluster.node_id(4)?;
    // A compaction that ends frees space, so the ballast is topped up before each step.
    let fill = || disks.iter().try_for_each(|disk| disk.fill_to_percent(85));
    let (dry_run, real) = (["node", "leave", &id, "--dry-run"], ["node", "leave", &id]);
    eventually("the leave is refused", || {
        fill()?;
        says(cluster.moim(&dry_run)?.exited_with(1)?, "the limit is 90 %")
    })?;
    for words in [&real[..], &["namespace", "set", "0", "n=4"]] {
        fill()?;
        says(says(cluster.moim(words)?.exited_with(1)?, "the limit is 90 %")?, "--force")?;
    }

    fill()?;
    let writer = Writer::start(
        &cluster,
        &[1, 2, 3],
        Workload { prefix: "new", keys: 50, value_bytes: 64, ..Workload::default() },
    );
    let leave = cluster.spawn_moim(1, &["node", "leave", &id, "--force"])?;
    await_alarm(&cluster, "is full")?;
    wait_until("the command shows the reason", || {
        Ok(leave.stderr()?.contains("waits: the disk of"))
    })?;
    says(cluster.moim(&["node", "cancel"])?.successful()?, &format!("leave {id}"))?;
    says(leave.wait(TIMEOUT)?.exited_with(1)?, "did not take effect")?;

    // The receivers free their space again without the operator's help.
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    for server in 1..=4 {
        wait_until("the disk has room", || {
            Ok(cluster.status(server)?["local"]["disk_room"] == "enough")
        })?;
    }
    writer.await_writes(100)?;
    writer.stop()?.verify(&cluster, &[1, 4])?;
    filled.verify(&cluster, &[1, 4])
}

#[test]
#[ignore = "long"]
fn a_server_whose_share_does_not_fit_waits_for_room() -> Result<()> {
    let cluster = Cluster::start_with(3, small)?;
    let written = Writer::fill(&cluster, &[1, 2, 3], large_values())?;
    let disk = cluster.mount_small_disk(4, 200)?;
    disk.fill_to_percent(85)?;
    cluster.launch(4)?;
    wait_until("the server says why it waits", || Ok(cluster.log(4).contains("node.force_join")))?;
    ensure!(cluster.members(1)?.len() == 3, "it joined without room");
    disk.empty()?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    written.verify(&cluster, &[4])
}

#[test]
#[ignore = "long"]
fn shares_follow_weights_with_four_and_five_servers() -> Result<()> {
    let cluster = Cluster::start_with(4, small)?;
    let writer = Writer::start(&cluster, &[1, 2, 3], Workload::default());
    let id = cluster.node_id(2)?;
    for (servers, weight, expected) in
        [(4, 50, 1.0 / 7.0), (4, 200, 1.0 / 3.0), (5, 50, 1.0 / 9.0), (5, 1, 0.0025)]
    {
        if cluster.running().len() < servers {
            cluster.join(&[5])?;
        }
        let finished = cluster.moim(&["node", "weight", &id, &weight.to_string()])?.successful()?;
        let reached = share(&cluster, &id)?;
        ensure!((reached - expected).abs() < 0.02, "{servers} servers, weight {weight}: {reached}");
        ensure!(
            finished.stderr.contains("the limit is 33.3 %") == (weight == 200),
            "{}",
            finished.stderr
        );
    }
    writer.finish()?.verify(&cluster, &[1, 2, 5])
}

#[test]
#[ignore = "long"]
fn a_change_without_a_majority_is_refused_or_explains_its_wait() -> Result<()> {
    let cluster = Cluster::start_with(3, small)?;
    let written = Writer::fill(&cluster, &[1, 2, 3], Workload::default())?;
    let id = cluster.node_id(3)?;
    says(cluster.moim(&["node", "weight", &id, "50"])?.successful()?, "its share is unchanged")?;
    says(cluster.moim(&["node", "cancel"])?.exited_with(1)?, "nothing to cancel")?;
    cluster.kill(&[2, 3])?;
    await_output(&cluster, &["node", "remove", &id], 1, "moim cluster recover")?;
    cluster.moim(&["node", "remove", &id, "--force", "--detach"])?.successful()?;
    cluster.launch(4)?;
    await_alarm(&cluster, "no majority")?;
    wait_until("the joiner logs the reason", || Ok(cluster.log(4).contains("no majority")))?;

    says(cluster.moim(&["node", "cancel"])?.successful()?, &format!("remove {id}"))?;
    wait_until("the joiner stops", || Ok(cluster.log(4).contains("cancelled its join")))?;
    cluster.restart(&[2, 3])?;
    cluster.await_stable_ring(&[1, 2, 3], 3)?;
    written.verify(&cluster, &[1, 2, 3])
}

#[test]
#[ignore = "long"]
fn a_join_a_weight_and_new_copies_can_be_cancelled() -> Result<()> {
    let cluster = Cluster::start_with(4, small)?;
    let writer = Writer::start(&cluster, &[1, 2, 3], Workload::default());
    writer.await_writes(500)?;
    let (id, ring) = (cluster.node_id(2)?, cluster.json(1, "/v1/ring")?);
    // No change can finish while a member is down.
    cluster.kill(&[4])?;
    cluster.launch(5)?;
    await_moving(&cluster)?;
    wait_until("the new server has the record", || Ok(cluster.log(5).contains("serving")))?;
    cluster.moim(&["node", "weight", &id, "50", "--detach"])?.successful()?;
    cluster.moim(&["namespace", "set", "0", "n=4"])?.successful()?;

    let response = cluster.post(3, "/v1/ring/change/cancel")?;
    let cancelled = response.json()?["cancelled"].to_string();
    ensure!(
        cancelled.contains("join ") && cancelled.contains("namespace 0 n=4"),
        "{}",
        response.text()
    );
    cluster.restart(&[4])?;
    ensure!(cluster.await_exit(5)?.success(), "the new server did not exit cleanly");
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    ensure!(cluster.json(4, "/v1/ring")? == ring && cluster.json(4, "/v1/namespaces/0")?["n"] == 3);
    writer.finish()?.verify(&cluster, &[1, 2, 3, 4])
}

#[test]
#[ignore = "long"]
fn the_runbook_for_a_stuck_change_works() -> Result<()> {
    let cluster = Cluster::start_with(5, small)?;
    let writer = Writer::start(&cluster, &[1, 2, 3], Workload::default());
    writer.await_writes(500)?;
    let id = cluster.node_id(5)?;
    cluster.kill(&[4])?;
    says(cluster.moim(&["node", "leave", &id, "--detach"])?.successful()?, "cannot finish while")?;
    await_alarm(&cluster, "is down")?;

    let mut runbook = Runbook::open("stuck-change")?;
    runbook.substitute("NODE", &id);
    says(runbook.run_next(&cluster)?, "waits:")?;
    says(runbook.run_next(&cluster)?, &format!("would cancel: leave {id}"))?;
    runbook.run_next(&cluster)?;
    cluster.restart(&[4])?;
    cluster.await_stable_ring(&[1, 2, 3, 4, 5], 5)?;
    ensure!(cluster.metric(1, ALARM_METRIC)? < 1.0, "the alarm outlasts the change");
    runbook.run_next(&cluster)?;
    runbook.run_next(&cluster)?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    let status = runbook.run_next(&cluster)?;
    let rows: BTreeSet<_> =
        status.stdout.lines().filter_map(|line| line.split_whitespace().next()).collect();
    ensure!(!rows.contains("change"), "{}", status.stdout);
    runbook.finish()?;
    writer.finish()?.verify(&cluster, &[1, 2, 3, 4])
}

#[test]
#[ignore = "long"]
fn the_printed_join_command_has_the_password_and_the_secret() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let secret = cluster.write_file("peer secret", "0123456789abcdef0123456789abcdef")?;
    cluster.configure_all(|server| {
        small(server);
        server.password = Some("correct horse".to_owned());
        server.set("node.peer_secret_file", secret.display());
    });
    cluster.start_founders()?;
    let written = Writer::fill(&cluster, &[1, 2, 3], Workload::default())?;
    let printed = cluster.moim(&["node", "add", "--json"])?.successful()?.json()?;
    let line = printed["command"].as_str().context("the command")?;
    let line = line.replace("DIR", &cluster.directory(4).display().to_string());
    cluster.launch_command(4, cluster.command("sh").args(["-c", &format!("exec {line}")]))?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    let mut stranger = moim_e2e::Connection::open(cluster.addresses(4).redis)?;
    ensure!(stranger.call(&["GET", "key:0"])?.error_code() == Some("NOAUTH"));
    written.verify(&cluster, &[4])
}

#[test]
#[ignore = "long"]
fn an_accepted_change_survives_a_crash_of_its_node() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let path = format!("/v1/nodes/{}/weight?weight=50", cluster.node_id(2)?);
    eventually("the change is accepted without a warning about the queue", || {
        let response = cluster.post(1, &path)?;
        ensure!(response.status == 202 && !response.text().contains("only queued"));
        Ok(())
    })?;
    cluster.kill(&[1])?;
    cluster.restart(&[1])?;
    eventually("the weight has changed", || {
        ensure!(cluster.members(3)?.iter().any(|member| member["weight"] == 50));
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn a_change_that_is_accepted_during_another_survives_a_crash_of_its_node() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    // The first change cannot end without this server.
    cluster.kill(&[3])?;
    for weight in [50, 70] {
        let path = format!("/v1/nodes/{}/weight?weight={weight}", cluster.node_id(2)?);
        wait_until("the change is accepted", || Ok(cluster.post(1, &path)?.status == 202))?;
    }
    cluster.kill(&[1])?;
    cluster.restart(&[1, 3])?;
    wait_until("the weight has changed", || {
        Ok(cluster.members(2)?.iter().any(|member| member["weight"] == 70))
    })
}

#[test]
#[ignore = "long"]
fn a_change_that_the_members_cannot_store_is_not_accepted() -> Result<()> {
    let cluster = Cluster::start_with(2, Server::long_timeouts)?;
    cluster.slow_disk(2, "commit=10s")?;
    let response = cluster.post(1, &format!("/v1/nodes/{}/leave", cluster.node_id(2)?))?;
    ensure!(response.status == 504, "{} {}", response.status, response.text());
    let printed = cluster.moim(&["node", "weight", &cluster.node_id(1)?, "70", "--detach"])?;
    says(printed.successful()?, "only queued").map(drop)
}

#[test]
#[ignore = "long"]
fn the_later_of_two_queued_weights_wins() -> Result<()> {
    let cluster = Cluster::start_with(2, Server::long_timeouts)?;
    let id = cluster.node_id(2)?;
    cluster.kill(&[2])?;
    for weight in [50, 70] {
        let response =
            cluster.post(1, &format!("/v1/nodes/{id}/weight?weight={weight}&force=true"))?;
        ensure!(response.status == 202 && response.text().contains("only queued"));
    }
    ensure!(cluster.ring_change(1)?["asked"] == serde_json::json!([format!("weight {id} 70")]));
    Ok(())
}
