//! A lost majority, a forced recovery, and servers that return after they were removed or fenced.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Runbook, Server, Workload, Writer, eventually};

const CAN_BE_DELETED: &str = "can be deleted";
const RECOVER: [&str; 3] = ["cluster", "recover", "--accept-data-loss"];

/// Writes that reach every owner, so that each survivor has all of them.
fn everywhere(prefix: &'static str) -> Workload {
    Workload { prefix, level: Some("ALL"), ..Workload::default() }
}

/// Removes a killed server, even if it has the only copy of some partitions.
fn remove(cluster: &Cluster, id: &str) -> Result<()> {
    eventually("the removal is accepted", || {
        cluster.moim(&["node", "remove", id, "--force", "--detach"])?.successful().map(drop)
    })
}

/// Starts a server that is no member any more, and returns its exit code.
fn bring_back(cluster: &Cluster, server: u16) -> Result<Option<i32>> {
    cluster.launch(server)?;
    Ok(cluster.await_exit(server)?.code())
}

#[test]
#[ignore = "long"]
fn the_runbook_recovers_from_the_loss_of_two_of_three_servers() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let before = Writer::fill(&cluster, &[1, 2, 3], everywhere("before"))?;
    let refused = cluster.moim(&RECOVER)?.exited_with(1)?;
    ensure!(refused.output().contains("majority"), "{}", refused.output());

    let lost = [cluster.node_id(2)?, cluster.node_id(3)?];
    cluster.kill(&[2, 3])?;
    eventually("`moim node remove` names the remedy", || {
        let said =
            cluster.moim(&["node", "remove", &lost[0], "--detach"])?.exited_with(1)?.output();
        ensure!(said.contains("moim cluster recover"), "{said}");
        Ok(())
    })?;
    cluster.launch(4)?;
    eventually("the successor names the remedy", || {
        ensure!(cluster.log(4).contains("moim cluster recover"), "its log has no reason");
        Ok(())
    })?;
    let unconfirmed = cluster.moim(&["cluster", "recover"])?.exited_with(1)?;
    ensure!(unconfirmed.output().contains("--accept-data-loss"), "{}", unconfirmed.output());
    ensure!(cluster.ring_change(1)?["version"] == 1, "the ring changed without the flag");

    let mut runbook = Runbook::open("majority-lost")?;
    runbook.substitute("LOST_1", &lost[0]);
    runbook.substitute("LOST_2", cluster.addresses(3).peer);
    runbook.substitute("NEW_DIRECTORY", cluster.directory(5).display());
    runbook.substitute("SURVIVOR_PEER_ADDRESS", cluster.addresses(1).peer);
    let plan = runbook.run_next(&cluster)?.stdout;
    ensure!(lost.iter().all(|id| plan.contains(id)) && plan.contains("may lack writes"), "{plan}");
    runbook.run_next(&cluster)?;
    let writer = Writer::start(&cluster, &[1], Workload { prefix: "after", ..Workload::default() });
    runbook.launch_next(&cluster, 5)?;
    cluster.await_stable_ring(&[1, 4, 5], 3)?;
    cluster.await_all_up(&[1, 4, 5])?;
    runbook.run_rest(&cluster)?;

    ensure!(bring_back(&cluster, 2)? == Some(1), "a server that keeps data reports success");
    let log = cluster.log(2);
    ensure!(log.contains("was fenced") && !log.contains(CAN_BE_DELETED), "{log}");
    writer.await_writes(100)?;
    writer.stop()?.verify(&cluster, &[1, 4, 5])?;
    cluster.kill(&[1])?;
    before.verify(&cluster, &[4, 5])
}

#[test]
#[ignore = "long"]
fn two_of_four_sharded_servers_are_fenced_and_hand_over_their_only_copies() -> Result<()> {
    let cluster = Cluster::with_shards(4, 2)?;
    cluster.configure_all(Server::long_timeouts);
    cluster.start_founders()?;
    cluster.moim(&["namespace", "create", "one", "n=1"])?.successful()?;
    let three = Writer::fill(&cluster, &[1, 2], everywhere("three"))?;
    let one = Writer::fill(&cluster, &[1, 2], Workload { namespace: "one", ..everywhere("one") })?;
    let lost = format!("{},{}", cluster.node_id(3)?, cluster.node_id(4)?);
    cluster.kill(&[3, 4])?;

    let recovery = cluster.moim(&[&RECOVER[..], &["--lost", &lost, "--json"]].concat())?;
    let recovery = recovery.successful()?.json()?;
    ensure!(recovery["lost"].as_array().map(Vec::len) == Some(4), "{recovery}");
    for risk in recovery["namespaces"].as_array().into_iter().flatten() {
        ensure!((risk["without_copy"] != 0) == (risk["name"] == "one"), "{risk}");
    }
    cluster.await_stable_ring(&[1, 2], 4)?;
    three.verify(&cluster, &[1, 2])?;
    ensure!(!one.lost_keys(&cluster, 1, "ONE")?.is_empty(), "no key had its only copy there");

    for server in [3, 4] {
        ensure!(bring_back(&cluster, server)? == Some(1), "it keeps partitions with three copies");
        ensure!(!cluster.log(server).contains(CAN_BE_DELETED), "{}", cluster.log(server));
    }
    one.verify(&cluster, &[1, 2])
}

#[test]
#[ignore = "long"]
fn an_old_majority_with_a_newer_record_stops_when_it_meets_the_survivor() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let before = Writer::fill(&cluster, &[1, 2, 3], everywhere("before"))?;
    cluster.cut(1)?;
    cluster.moim_at(1, &RECOVER)?.successful()?;
    for name in ["late", "later", "latest"] {
        eventually("the old majority decides a record", || {
            cluster.moim_at(2, &["namespace", "create", name])?;
            cluster.json(2, &format!("/v1/namespaces/{name}"))
        })?;
    }
    cluster.call(1, &["SET", "contested", "survivor"])?;
    cluster.call(2, &["SET", "contested", "old majority"])?;

    // Only server 1 is asked, because the others may exit at once.
    ensure!(cluster.post(1, "/v1/dev/heal")?.status < 300, "server 1 is still cut off");
    for server in [2, 3] {
        cluster.await_exit(server)?;
        ensure!(cluster.log(server).contains("was fenced"), "{}", cluster.log(server));
    }
    ensure!(cluster.get(1, "/v1/namespaces/late")?.status == 404, "it adopted the old record");
    ensure!(cluster.call(1, &["GET", "contested"])?.text().as_deref() == Some("survivor"));
    before.verify(&cluster, &[1])
}

#[test]
#[ignore = "long"]
fn a_majority_that_lost_its_disks_gets_its_votes_back() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let before = Writer::fill(&cluster, &[1, 2, 3], everywhere("before"))?;
    cluster.kill(&[2, 3])?;
    for server in [2, 3] {
        std::fs::remove_dir_all(cluster.directory(server).join("data"))?;
    }
    for server in [2, 3] {
        cluster.launch(server)?;
    }
    cluster.await_connected(&[1, 2, 3], 3)?;
    cluster.launch(4)?;
    eventually("the successor refers to the doctor, who names the remedy", || {
        ensure!(cluster.log(4).contains("moim doctor"), "its log has no reason");
        let report = cluster.moim(&["doctor"])?.stdout;
        ensure!(report.contains("moim cluster recover"), "{report}");
        Ok(())
    })?;

    let recovery = cluster.moim(&[&RECOVER[..], &["--json"]].concat())?.successful()?.json()?;
    ensure!(recovery["lost"].as_array().is_some_and(Vec::is_empty), "{recovery}");
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    cluster.kill(&[1])?;
    before.verify(&cluster, &[2, 3, 4])
}

#[test]
#[ignore = "long"]
fn a_removed_server_hands_over_a_namespace_with_one_copy() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.moim(&["namespace", "create", "one", "n=1"])?.successful()?;
    let workload = Workload { namespace: "one", keys: 3_000, ..Workload::default() };
    let written = Writer::fill(&cluster, &[1, 2, 3], workload)?;
    let id = cluster.node_id(3)?;
    cluster.kill(&[3])?;
    remove(&cluster, &id)?;
    cluster.await_stable_ring(&[1, 2], 2)?;
    let missing = written.lost_keys(&cluster, 1, "ONE")?;
    ensure!(missing.len() > 100, "only {} keys had their copy there", missing.len());

    let deleted: std::collections::BTreeSet<_> = missing.into_iter().take(10).collect();
    let mut redis = cluster.redis(1)?;
    redis.expect(&["SELECT", "one"])?;
    for key in &deleted {
        redis.expect(&["DEL", key])?;
    }
    ensure!(bring_back(&cluster, 3)? == Some(0), "{}", cluster.log(3));
    ensure!(cluster.log(3).contains(CAN_BE_DELETED), "{}", cluster.log(3));
    for server in [1, 2] {
        let missing = written.lost_keys(&cluster, server, "ONE")?;
        ensure!(missing == deleted, "server {server} lacks {missing:?}, not just {deleted:?}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_excluded_server_keeps_the_only_copy_of_a_consistent_namespace() -> Result<()> {
    let cluster = Cluster::start_with(2, Server::long_timeouts)?;
    cluster.moim(&["namespace", "create", "one", "n=1", "mode=consistent"])?.successful()?;
    Writer::fill(&cluster, &[1], Workload { namespace: "one", keys: 100, ..Workload::default() })?;
    let id = cluster.node_id(2)?;
    cluster.stop(2)?;
    eventually("the recovery is accepted", || {
        cluster.moim(&[&RECOVER[..], &["--lost", &id]].concat())?.successful()
    })?;
    cluster.await_stable_ring(&[1], 1)?;
    ensure!(bring_back(&cluster, 2)? == Some(1), "{}", cluster.log(2));
    ensure!(cluster.log(2).contains("may hold the only copy"), "{}", cluster.log(2));
    Ok(())
}

#[test]
#[ignore = "long"]
fn one_of_three_removed_owners_brings_their_keys_back() -> Result<()> {
    let cluster = Cluster::start_with(7, Server::long_timeouts)?;
    let written = Writer::fill(&cluster, &[1, 2, 3], everywhere("key"))?;
    let owners = cluster.owners("key:0")?;
    let ids = owners.iter().map(|&owner| cluster.node_id(owner)).collect::<Result<Vec<_>>>()?;
    cluster.kill(&owners)?;
    ids.iter().try_for_each(|id| remove(&cluster, id))?;
    let others = cluster.running();
    cluster.await_stable_ring(&others, 4)?;
    ensure!(written.lost_keys(&cluster, others[0], "QUORUM")?.contains("key:0"));

    bring_back(&cluster, owners[0])?;
    written.verify(&cluster, &others)
}
