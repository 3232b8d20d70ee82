//! Links between servers drop packets or slow down, without any error to the sender.
//!
//! Each server runs in its own network namespace, so these scenarios need root.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use moim_e2e::libraries::{Event, Kind, Libraries, Mode};
use moim_e2e::{
    Cluster, Connection, LinkQuality, Reply, Server, Workload, Writer, eventually, wait_until,
};

const ALL: [u16; 3] = [1, 2, 3];
/// How long a cut lasts where a scenario checks that nothing happens during it.
const CUT_DURATION: Duration = Duration::from_secs(8);

/// Starts the founders, with the namespace `strict`, which uses no fallbacks.
fn start(cluster: Cluster) -> Result<Cluster> {
    cluster.configure_all(|server| server.flag("--namespace", "strict:sloppy=false"));
    cluster.start_founders()?;
    Ok(cluster)
}

/// Starts five servers whose database 0 uses fallbacks.
fn start_session_store() -> Result<Cluster> {
    let cluster = Cluster::in_namespaces(5, 5)?;
    cluster.configure_all(Server::store_sessions);
    start(cluster)
}

fn heal(cluster: &Cluster) -> Result<()> {
    cluster.network().heal()?;
    cluster.await_all_up(&cluster.running())
}

#[test]
#[ignore = "long, timed"]
fn a_majority_continues_and_a_minority_rejects_strict_writes() -> Result<()> {
    let cluster = start(Cluster::in_namespaces(3, 3)?)?;
    let mut clients = Libraries::start(&cluster, Mode::Plain)?;
    for (minority, majority) in [(3, [1, 2]), (1, [2, 3])] {
        let cut = || cluster.network().cut(&[minority], &majority);
        clients.recover_from(&format!("server {minority} is cut off"), cut)?;
        for number in 0..5 {
            let put =
                |server, key| cluster.put(server, &format!("/v1/kv/strict/{key}{number}?w=2"), "x");
            for server in majority {
                let response = put(server, "accepted")?;
                ensure!(response.status == 204, "server {server}: {}", response.text());
            }
            let response = put(minority, "rejected")?;
            let problem = response.json()?;
            ensure!(response.status == 503, "the minority returns {}", response.status);
            ensure!(problem["needed"] == 2 && problem["maybe_applied"] == false, "{problem}");
        }
        clients.continue_through("the cut ends", || heal(&cluster))?;
        for number in 0..5 {
            let response =
                cluster.get(minority, &format!("/v1/kv/strict/rejected{number}?r=ALL"))?;
            ensure!(response.status == 404, "a rejected write was kept: {response:?}");
        }
    }
    clients.finish_and_verify(&cluster)
}

#[test]
#[ignore = "long, timed"]
fn clients_recover_from_links_that_work_in_one_direction() -> Result<()> {
    let cluster = start(Cluster::in_namespaces(3, 3)?)?;
    let mut clients = Libraries::start(&cluster, Mode::Plain)?;
    for (what, links) in [
        ("server 2 receives nothing from server 1", &[(1, 2)][..]),
        ("no server receives anything from server 3", &[(3, 1), (3, 2)]),
        ("server 3 receives nothing", &[(1, 3), (2, 3)]),
    ] {
        clients.recover_from(what, || {
            links.iter().try_for_each(|(from, to)| cluster.network().cut_one_way(*from, *to))
        })?;
        clients.continue_through("the cut ends", || heal(&cluster))?;
    }
    clients.finish_and_verify(&cluster)
}

#[test]
#[ignore = "long, timed"]
fn no_command_fails_on_slow_or_lossy_links() -> Result<()> {
    let cluster = start(Cluster::with_proxies(3)?)?;
    let good = LinkQuality::default();
    // A round trip still fits into the time that a peer has to answer a ping.
    let slow = LinkQuality { delay: Duration::from_millis(60), ..good };
    let lossy = LinkQuality { delay: Duration::from_millis(2), lost_per_mille: 20, ..good };
    let stalled = LinkQuality { stalled: true, ..good };
    let set = |of_server_3: LinkQuality, of_others: LinkQuality| {
        let quality = |from, to| if from == 3 || to == 3 { of_server_3 } else { of_others };
        cluster.network().set_quality(quality);
        Ok(())
    };
    let mut clients = Libraries::start(&cluster, Mode::Plain)?;
    clients.continue_through("the links of server 3 are slow", || set(slow, good))?;
    clients.continue_through("all links are slow", || set(slow, slow))?;
    clients.continue_through("all links lose packets", || set(lossy, lossy))?;
    clients.recover_from("the links of server 3 stall", || set(stalled, good))?;
    clients.recover_from("all links are good again", || {
        set(good, good)?;
        cluster.await_all_up(&ALL)
    })?;
    clients.continue_through("clients return to server 3", || Ok(()))?;
    clients.finish_and_verify(&cluster)
}

#[test]
#[ignore = "long, timed"]
fn five_servers_survive_two_faults_at_once() -> Result<()> {
    let cluster = start_session_store()?;
    let mut clients = Libraries::start(&cluster, Mode::WithStrict)?;
    // In a sloppy namespace, a read may miss a write that a fallback has not handed over yet.
    let is_sloppy_miss = |event: &Event| Ok(event.kind == Kind::Lost && !event.is_strict());
    let recover = |clients: &mut Libraries, repair: &dyn Fn() -> Result<()>| {
        let deliver_hints = || {
            repair()?;
            cluster.await_all_up(&cluster.founders())?;
            await_no_hints(&cluster)
        };
        clients.recover_tolerating("the fault ends", is_sloppy_miss, deliver_hints)?;
        clients.continue_through("all hints are delivered", || Ok(()))
    };

    let kill = || cluster.kill(&[4, 5]);
    clients.recover_tolerating("servers 4 and 5 are killed", is_sloppy_miss, kill)?;
    recover(&mut clients, &|| cluster.restart(&[4, 5]))?;

    let minority = [cluster.node_id(1)?, cluster.node_id(2)?];
    let is_expected =
        |event: &Event| Ok(is_sloppy_miss(event)? || is_out_of_reach(&cluster, &minority, event)?);
    let cut = || cluster.network().cut(&[1, 2], &[3, 4, 5]);
    clients.recover_tolerating("servers 1 and 2 are cut off", is_expected, cut)?;
    recover(&mut clients, &|| cluster.network().heal())?;

    let pause = || [2, 4].into_iter().try_for_each(|server| cluster.pause(server));
    clients.recover_tolerating("servers 2 and 4 are paused", is_sloppy_miss, pause)?;
    recover(&mut clients, &|| [2, 4].into_iter().try_for_each(|server| cluster.resume(server)))?;
    clients.finish_and_verify(&cluster)
}

/// Whether server 1 or 2 rejected a read of a key whose owners are all on the other side.
fn is_out_of_reach(cluster: &Cluster, minority: &[String], event: &Event) -> Result<bool> {
    let is_on_minority = ["node 1: ", "node 2: "].iter().any(|it| event.message.starts_with(it));
    // A failed write of a sloppy namespace says `write at`.
    if !is_on_minority || !event.message.contains("UNAVAILABLE request at ") {
        return Ok(false);
    }
    let replicas = cluster.replicas(3, &event.key)?;
    Ok(replicas.iter().all(|replica| minority.iter().all(|id| replica["node"] != *id)))
}

fn await_no_hints(cluster: &Cluster) -> Result<()> {
    wait_until("all hints are delivered", || {
        let hints = cluster.running().into_iter().map(|it| cluster.metric(it, "moim_hints"));
        Ok(hints.sum::<Result<f64>>()? < 1.0)
    })
}

#[test]
#[ignore = "long, timed"]
fn joins_during_a_cut_end_in_one_ring() -> Result<()> {
    let cluster = start(Cluster::in_namespaces(3, 6)?)?;
    let network = cluster.network();
    // Enough data that moving it takes seconds.
    let before = Writer::fill(&cluster, &[1], Workload { keys: 10_000, ..Workload::default() })?;

    cluster.launch(4)?;
    wait_until("the join begins", || Ok(cluster.ring_change(1)?["stage"] == "moving"))?;
    network.cut(&[3], &[1, 2, 4])?;
    thread::sleep(CUT_DURATION);
    network.heal()?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    before.verify(&cluster, &[4])?;
    // Overwrite the keys with shorter values, so that a stale replica would show.
    let workload = Workload { keys: 10_000, value_bytes: 2_000, ..Workload::default() };
    let after = Writer::fill(&cluster, &[1], workload)?;

    // Neither half is a majority, and each has a server that wants to join.
    let version = cluster.ring_change(1)?["version"].clone();
    network.cut(&[1, 2, 5], &[3, 4, 6])?;
    cluster.launch(5)?;
    cluster.launch(6)?;
    thread::sleep(CUT_DURATION);
    for server in [1, 3] {
        let ring = cluster.ring_change(server)?;
        ensure!(ring["version"] == version, "a minority changed the ring: {ring}");
    }
    network.heal()?;
    cluster.await_stable_ring(&[1, 2, 3, 4, 5, 6], 6)?;
    after.verify(&cluster, &[1, 2, 3, 4, 5, 6])
}

#[test]
#[ignore = "long, timed"]
fn a_server_removed_during_a_cut_hands_over_its_hints_before_it_exits() -> Result<()> {
    let cluster = start_session_store()?;
    let network = cluster.network();
    let owners = cluster.owners("{kept}")?;
    let others: Vec<u16> = (1..=5).filter(|server| !owners.contains(server)).collect();
    let [witness, removed] = others[..] else { bail!("the owners are {owners:?}") };
    let (id, rest) = (cluster.node_id(removed)?, [&owners[..], &[witness]].concat());

    network.cut(&[removed], &rest)?;
    for key in 0..100 {
        let response = cluster.put(removed, &format!("/v1/kv/0/{{kept}}{key}?w=1"), "v")?;
        ensure!(response.status == 204, "a write at ONE failed: {}", response.text());
    }
    wait_until("the others accept the removal", || {
        Ok(cluster.post(witness, &format!("/v1/nodes/{id}/remove"))?.status < 300)
    })?;
    cluster.await_stable_ring(&[witness], 4)?;

    // It learns of its removal from the witness, but still cannot reach the owners.
    network.heal()?;
    network.cut(&[removed], &owners)?;
    wait_until("the removed server stops serving", || {
        Ok(!cluster.get(removed, "/readyz").is_ok_and(|response| response.status == 200))
    })?;
    cluster.kill(&[removed])?;
    cluster.launch(removed)?;
    thread::sleep(CUT_DURATION);
    ensure!(cluster.is_running(removed), "it exited before handing over its hints");

    network.heal()?;
    cluster.await_exit(removed)?;
    for server in rest {
        for key in 0..100 {
            let key = format!("{{kept}}{key}");
            let reply = eventually("a read succeeds", || cluster.call(server, &["GET", &key]))?;
            ensure!(reply == Reply::from("v"), "GET {key} on server {server}: {reply}");
        }
    }
    Ok(())
}

/// Sends `KEYS *` to each master in a server's slot table. Returns the number of keys, unless a
/// master has asked for a retry or the table has changed meanwhile.
fn list_by_table(cluster: &Cluster, server: u16) -> Result<Option<usize>> {
    let masters = || -> Result<Vec<u16>> {
        let mut client = Connection::open(cluster.addresses(server).cluster)?;
        let table = client.expect(&["CLUSTER", "NODES"])?.text().unwrap_or_default();
        let is_listed = |it: &u16| table.contains(&cluster.addresses(*it).cluster.to_string());
        Ok(ALL.into_iter().filter(is_listed).collect())
    };
    let (before, mut keys) = (masters()?, 0);
    for &master in &before {
        match Connection::open(cluster.addresses(master).cluster)?.call(&["KEYS", "*"])? {
            Reply::Array(listed) => keys += listed.len(),
            error if error.error_code().is_some() => return Ok(None),
            other => bail!("KEYS has returned {other}"),
        }
    }
    Ok((masters()? == before).then_some(keys))
}

#[test]
#[ignore = "long, timed"]
fn a_cluster_client_lists_all_keys_or_fails_beside_a_failed_link() -> Result<()> {
    let cluster = start(Cluster::in_namespaces(3, 3)?)?;
    let workload = Workload { keys: 500, value_bytes: 0, ..Workload::default() };
    Writer::fill(&cluster, &ALL, workload)?;
    cluster.network().cut(&[1], &[3])?;
    let end = Instant::now() + CUT_DURATION * 3 / 2;
    while Instant::now() < end {
        for server in ALL {
            let keys = list_by_table(&cluster, server)?;
            ensure!(keys.is_none_or(|it| it == 500), "server {server}'s table gives {keys:?} keys");
        }
    }
    let is_served = |server| Ok(list_by_table(&cluster, server)? == Some(500));
    ALL.into_iter().try_for_each(|it| wait_until("listings work again", || is_served(it)))
}
