//! A cluster is founded exactly once: a crash does not block the founding, and a mistake in the
//! configuration does not make a second cluster.

use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, Server, Workload, Writer, eventually, step};

const FOUNDERS: [u16; 3] = [1, 2, 3];

fn small(server: &mut Server) {
    server.long_timeouts();
    server.set("cluster.partitions", 256);
}

fn workload() -> Workload {
    Workload { keys: 100, ..Workload::default() }
}

/// Waits until a server's readiness check gives this reason. The server must then reject requests.
fn ensure_unready(cluster: &Cluster, server: u16, reason: &str) -> Result<()> {
    eventually(&format!("server {server} says `{reason}`"), || {
        let ready = cluster.get(server, "/readyz")?;
        ensure!(ready.status == 503 && ready.text().contains(reason), "{}", ready.text());
        Ok(())
    })?;
    ensure_rejects(cluster, server)
}

fn ensure_rejects(cluster: &Cluster, server: u16) -> Result<()> {
    let mut connection = eventually("it accepts a client", || cluster.redis(server))?;
    for words in [&["GET", "k"][..], &["SET", "k", "v"], &["INCR", "n"]] {
        let reply = connection.call(words)?;
        ensure!(reply.error_code() == Some("LOADING"), "{words:?} returned {reply}");
    }
    Ok(())
}

fn ensure_doctor_says(cluster: &Cluster, server: u16, text: &str) -> Result<()> {
    eventually(&format!("the doctor says `{text}`"), || {
        let doctor = cluster.moim_at(server, &["doctor", "--json"])?;
        ensure!(!doctor.status.success() && doctor.stdout.contains(text), "{}", doctor.output());
        Ok(())
    })
}

/// Runs a server without `found` and `join`, writes a key, and stops the server.
fn run_alone(cluster: &Cluster, server: u16) -> Result<()> {
    let Server { found, join, .. } = cluster.server(server);
    cluster.configure(server, |it| (it.found, it.join) = Default::default());
    cluster.restart(&[server])?;
    cluster.call(server, &["SET", "own", "value"])?;
    cluster.configure(server, |it| (it.found, it.join) = (found, join));
    cluster.stop(server)
}

fn a_lone_server_does_not_serve_beside_its_cluster(shards: u16) -> Result<()> {
    let cluster = Cluster::with_shards(3, shards)?;
    cluster.configure_all(small);
    cluster.start_founders()?;
    let written = Writer::fill(&cluster, &[1], workload())?;
    run_alone(&cluster, 4)?;
    let members = cluster.server(4).join;
    let with_own = [&members[..], &[cluster.addresses(4).peer]].concat();
    for lists in [(with_own, Vec::new()), (Vec::new(), members.clone())] {
        cluster.configure(4, |it| (it.found, it.join) = lists);
        cluster.launch(4)?;
        ensure_rejects(&cluster, 4)?;
        ensure_unready(&cluster, 4, "has founded a cluster alone")?;
        ensure_doctor_says(&cluster, 4, "has founded a cluster alone")?;
        ensure_doctor_says(&cluster, 1, &cluster.addresses(4).peer.to_string())?;
        cluster.await_all_up(&FOUNDERS)?;
        cluster.stop(4)?;
    }

    step!("it does not serve while the cluster is down");
    cluster.kill(&FOUNDERS)?;
    cluster.launch(4)?;
    ensure_rejects(&cluster, 4)?;
    cluster.stop(4)?;
    cluster.start_founders()?;

    step!("it keeps its data without the setting, and joins with an empty directory");
    cluster.configure(4, |it| it.join.clear());
    cluster.restart(&[4])?;
    ensure!(cluster.call(4, &["GET", "own"])? == Reply::from("value"));
    cluster.stop(4)?;
    fs::remove_dir_all(cluster.directory(4))?;
    cluster.configure(4, |it| it.join = members);
    cluster.join(&[4])?;
    written.verify(&cluster, &[4])
}

#[test]
#[ignore = "long"]
fn a_server_that_first_ran_without_join_does_not_serve() -> Result<()> {
    a_lone_server_does_not_serve_beside_its_cluster(1)
}

#[test]
#[ignore = "long"]
fn a_server_with_shards_that_first_ran_without_join_does_not_serve() -> Result<()> {
    a_lone_server_does_not_serve_beside_its_cluster(2)
}

#[test]
#[ignore = "long"]
fn a_first_server_serves_while_it_names_the_servers_that_will_join_it() -> Result<()> {
    let cluster = Cluster::new(1)?;
    cluster.configure_all(small);
    run_alone(&cluster, 1)?;
    let all: Vec<_> = FOUNDERS.iter().map(|&server| cluster.addresses(server).peer).collect();
    cluster.configure_all(|it| (it.found, it.join) = (Vec::new(), all.clone()));
    cluster.restart(&[1])?;

    step!("it stops serving while one of them is a cluster of its own");
    // Server 2 founds no cluster while server 1 dials it.
    cluster.stop(1)?;
    run_alone(&cluster, 2)?;
    cluster.restart(&[1])?;
    cluster.launch(2)?;
    ensure_unready(&cluster, 1, "has founded a cluster alone")?;
    // Server 1 may remember the earlier run, so this one may not handle SIGTERM yet.
    cluster.kill(&[2])?;
    fs::remove_dir_all(cluster.directory(2))?;

    cluster.restart(&[2, 3])?;
    cluster.await_stable_ring(&FOUNDERS, 3)?;
    ensure!(cluster.call(3, &["GET", "own"])? == Reply::from("value"));
    cluster.await_all_up(&FOUNDERS)
}

/// Starts these members on empty directories, twice, and then on their own directories again.
fn start_without_volumes(cluster: &Cluster, servers: &[u16]) -> Result<()> {
    let members = cluster.running();
    let written = Writer::fill(cluster, &[1], workload())?;
    let volume = |server| cluster.directory(server).with_extension("volume");
    cluster.kill(servers)?;
    servers.iter().try_for_each(|&server| fs::rename(cluster.directory(server), volume(server)))?;
    for _ in 0..2 {
        servers.iter().try_for_each(|&server| cluster.launch(server))?;
        for &server in servers {
            ensure_unready(cluster, server, "check that its data volume is mounted")?;
        }
        cluster.kill(servers)?;
    }
    for &server in servers {
        fs::remove_dir_all(cluster.directory(server))?;
        fs::rename(volume(server), cluster.directory(server))?;
    }
    cluster.restart(servers)?;
    cluster.await_all_up(&members)?;
    written.verify(cluster, servers)
}

#[test]
#[ignore = "long, timed"]
fn founders_without_their_volumes_do_not_found_a_second_cluster() -> Result<()> {
    let cluster = Cluster::start_with(3, small)?;
    cluster.join(&[4, 5, 6, 7])?;
    start_without_volumes(&cluster, &FOUNDERS)
}

/// Starts server 1 without `found`, `join` and a peer secret, and lets two servers join it.
fn grow_from_one_server(cluster: Cluster) -> Result<Cluster> {
    cluster.configure_all(|server| {
        small(server);
        server.found.clear();
    });
    cluster.start_founders()?;
    cluster.join(&[2, 3])?;
    Ok(cluster)
}

#[test]
#[ignore = "long, timed"]
fn a_first_server_without_its_volume_does_not_found_a_second_cluster() -> Result<()> {
    start_without_volumes(&grow_from_one_server(Cluster::new(1)?)?, &[1])
}

/// The members' attempts have been timing out, and the host's network returns just as its server starts.
#[test]
#[ignore = "long, timed"]
fn a_first_server_without_its_volume_does_not_found_a_cluster_after_an_outage_of_its_host()
-> Result<()> {
    let cluster = grow_from_one_server(Cluster::in_namespaces(1, 3)?)?;
    for _ in 0..4 {
        cluster.network().cut(&[1], &[2, 3])?;
        cluster.kill(&[1])?;
        fs::remove_dir_all(cluster.directory(1))?;
        thread::sleep(Duration::from_millis(fastrand::u64(8_000..10_000)));
        cluster.network().heal()?;
        cluster.launch(1)?;
        ensure_unready(&cluster, 1, "check that its data volume is mounted")?;
    }
    Ok(())
}

/// The first server starts on an empty disk while the others are down, so it founds a cluster.
fn a_first_server_stops_serving_when_its_members_return(shards: u16) -> Result<()> {
    let cluster = grow_from_one_server(Cluster::with_shards(1, shards)?)?;
    let written = Writer::fill(&cluster, &[1], workload())?;
    cluster.kill(&[1, 2, 3])?;
    fs::remove_dir_all(cluster.directory(1))?;
    let lost = cluster.addresses(1).peer.to_string();
    cluster.restart(&[1])?;
    [2, 3].into_iter().try_for_each(|server| cluster.launch(server))?;
    ensure_unready(&cluster, 1, "has founded a cluster alone")?;
    ensure_doctor_says(&cluster, 1, "has founded a cluster alone")?;

    step!("it does not serve after a restart, although the members are down");
    cluster.kill(&[1, 2, 3])?;
    cluster.launch(1)?;
    ensure_rejects(&cluster, 1)?;
    cluster.kill(&[1])?;

    step!("it joins with an empty directory");
    cluster.restart(&[2, 3])?;
    eventually("the lost node is removed", || {
        cluster.moim_at(2, &["node", "remove", &lost])?.successful()
    })?;
    fs::remove_dir_all(cluster.directory(1))?;
    cluster.configure(1, |it| it.join = vec![cluster.addresses(2).peer]);
    cluster.restart(&[1])?;
    cluster.await_stable_ring(&[1, 2, 3], 3 * u64::from(shards))?;
    written.verify(&cluster, &[1])
}

#[test]
#[ignore = "long"]
fn a_first_server_on_an_empty_disk_stops_serving_when_a_member_dials_it() -> Result<()> {
    a_first_server_stops_serving_when_its_members_return(1)
}

#[test]
#[ignore = "long"]
fn a_first_server_with_shards_on_an_empty_disk_stops_serving_when_a_member_dials_it() -> Result<()>
{
    a_first_server_stops_serving_when_its_members_return(2)
}

#[test]
#[ignore = "long"]
fn a_lone_server_keeps_serving_when_another_cluster_only_names_it() -> Result<()> {
    let cluster = Cluster::start_with(3, small)?;
    Writer::fill(&cluster, &[1], workload())?;
    cluster.configure(4, |it| it.join.clear());
    cluster.restart(&[4])?;
    let lone = cluster.addresses(4).peer;
    cluster.stop(1)?;
    cluster.configure(1, |it| (it.found, it.join) = (Vec::new(), vec![lone]));
    cluster.restart(&[1])?;
    ensure_doctor_says(&cluster, 4, "belong to another cluster")?;
    ensure!(cluster.call(4, &["SET", "k", "v"])?.error().is_none());
    Ok(())
}

#[test]
#[ignore = "long"]
fn founders_found_a_new_cluster_once_the_old_one_has_stopped() -> Result<()> {
    let cluster = Cluster::start_with(2, small)?;
    cluster.join(&[3])?;
    cluster.kill(&[1, 2])?;
    for server in [1, 2] {
        fs::remove_dir_all(cluster.directory(server))?;
        cluster.launch(server)?;
    }
    ensure_unready(&cluster, 1, "stop the servers of the old one")?;
    cluster.kill(&[3])?;
    cluster.await_all_up(&[1, 2])
}

/// In some of the tries, two founders have not stored the record yet.
#[test]
#[ignore = "long, timed"]
fn founders_that_are_killed_when_the_first_is_ready_need_only_a_restart() -> Result<()> {
    for _ in 0..6 {
        let cluster = Cluster::new(3)?;
        cluster.configure_all(small);
        FOUNDERS.iter().try_for_each(|&server| cluster.launch(server))?;
        let has_record = |server| cluster.status(server).is_ok_and(|it| it["cluster"].is_string());
        let began = std::time::Instant::now();
        // A pause between the checks would miss the moment.
        while !FOUNDERS.into_iter().any(has_record) {
            ensure!(began.elapsed() < moim_e2e::TIMEOUT, "no founder has the record");
        }
        cluster.kill(&FOUNDERS)?;
        cluster.start_founders()?;
        cluster.call(1, &["SET", "k", "v"])?;
    }
    Ok(())
}
