//! Replicas are placed by namespace, data centre, host and machine, and stay correct when those change.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::{
    Cluster, Connection, Reply, Server, TIMEOUT, Workload, Writer, eventually, eventually_within,
    moim_binary, needs, step, wait_until,
};

#[test]
#[ignore = "long"]
fn the_replica_count_of_a_namespace_changes_under_load() -> Result<()> {
    let cluster = Cluster::start_with(5, Server::long_timeouts)?;
    cluster.moim(&["namespace", "create", "profiles", "n=3", "sloppy=false"])?.successful()?;
    let workload = Workload { namespace: "profiles", read_back: true, ..Workload::default() };
    let writer = Writer::start(&cluster, &[1, 2, 3, 4, 5], Workload { clients: 5, ..workload });
    for copies in [5, 2, 4, 1, 3] {
        cluster.moim(&["namespace", "set", "profiles", &format!("n={copies}")])?.successful()?;
        wait_until(&format!("there are {copies} copies"), || {
            let namespace = cluster.json(2, "/v1/namespaces/profiles")?;
            Ok(namespace["n"] == copies && namespace["next_n"].is_null())
        })?;
        writer.await_writes(100)?;
    }
    // A read at ONE can miss a write at QUORUM, so the level of writes rises first.
    cluster.moim(&["namespace", "set", "profiles", "w=ALL"])?.successful()?;
    writer.await_writes(500)?;
    let settings = ["namespace", "set", "profiles", "r=ONE", "max_pair_bytes=4096"];
    cluster.moim(&settings)?.successful()?;
    let reply = select(&cluster, 5)?.call(&["SET", "large", &"x".repeat(5_000)])?;
    let remedy = "moim namespace set profiles max_pair_bytes=";
    ensure!(reply.error().is_some_and(|error| error.contains(remedy)), "{reply}");
    writer.await_writes(500)?;
    let written = writer.finish()?;
    written.ensure_no_errors()?;
    written.verify_at(&cluster, &cluster.running(), "ALL")
}

#[test]
#[ignore = "long"]
fn the_keys_of_a_deleted_namespace_do_not_come_back() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    ensure!(cluster.redis(2)?.call(&["SELECT", "profiles"])?.error().is_some());
    cluster.moim(&["namespace", "create", "profiles", "sloppy=false"])?.successful()?;
    for server in [1, 2, 3] {
        eventually("the namespace exists", || select(&cluster, server))?;
    }
    let workload = Workload { namespace: "profiles", level: Some("ALL"), ..Workload::default() };
    let written = Writer::fill(&cluster, &[1, 2, 3], workload)?;
    written.verify(&cluster, &[1])?;

    let mut open = select(&cluster, 1)?;
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    cluster.moim(&["namespace", "delete", "profiles", "--yes"])?.successful()?;
    wait_until("an open connection loses the namespace", || {
        Ok(open.call(&["GET", "key:7"])?.error().is_some())
    })?;
    cluster.moim(&["namespace", "create", "profiles", "r=ALL"])?.successful()?;
    cluster.restart(&[3])?;
    cluster.await_all_up(&[1, 2, 3])?;
    cluster.await_stable_ring(&[1, 2, 3], 3)?;
    for server in [1, 2, 3] {
        for key in written.keys() {
            let get = || select(&cluster, server)?.expect(&["GET", &key]);
            let reply = eventually("a read at ALL succeeds", get)?;
            ensure!(reply == Reply::Nil, "{key} came back on server {server}");
        }
    }
    Ok(())
}

fn select(cluster: &Cluster, server: u16) -> Result<Connection> {
    let mut connection = cluster.redis(server)?;
    connection.expect(&["SELECT", "profiles"])?;
    Ok(connection)
}

#[test]
#[ignore = "long"]
fn two_data_centres_continue_apart_and_converge() -> Result<()> {
    const RETRY_BYTES_MAX: u32 = 2 << 20;
    let (east, west) = ([1, 3, 5], [2, 4, 6]);
    let cluster = Cluster::start_with(6, |server| {
        server.long_timeouts();
        server.in_two_data_centres(40);
        server.set("node.tasks_bytes_max", RETRY_BYTES_MAX);
    })?;
    let mut owners: Vec<_> =
        cluster.replicas(1, "any")?.iter().map(|it| it["node"].to_string()).collect();
    owners.sort();
    owners.dedup();
    ensure!(owners.len() == 6, "a key has replicas on {owners:?}");

    east.into_iter().try_for_each(|server| cluster.cut_from_other_data_centres(server))?;
    cluster.await_connected(&cluster.founders(), 3)?;
    let fill = |server, prefix, keys, value_bytes| {
        let workload = Workload { prefix, keys, value_bytes, ..Workload::default() };
        let written = Writer::fill(&cluster, &[server], workload)?;
        written.ensure_no_errors().map(|()| written)
    };
    let (in_east, in_west) = (fill(1, "east", 200, 100)?, fill(2, "west", 200, 100)?);
    let contested = fill(1, "both", 200, 100)?.keys();
    fill(2, "both", 200, 200)?;
    for server in [1, 2] {
        let reply = cluster.redis_at(server, "EACH_QUORUM")?.call(&["SET", "each", "1"])?;
        ensure!(reply.error_code() == Some("UNAVAILABLE"), "EACH_QUORUM during a cut: {reply}");
    }
    // These writes exceed the memory for write retries, so anti-entropy has to deliver some.
    // The leader of a key keeps its retries, and that can be any server of the data centre.
    let dropped = || -> Result<f64> {
        east.iter().map(|&server| cluster.metric(server, "moim_tasks_dropped_total")).sum()
    };
    let dropped_before = dropped()?;
    let large = fill(1, "large", 512, 16 << 10)?;
    for server in east {
        ensure!(cluster.metric(server, "moim_tasks_bytes")? <= f64::from(RETRY_BYTES_MAX));
    }
    ensure!(dropped()? > dropped_before, "no retry was dropped");

    cluster.heal()?;
    for (written, servers) in [(&in_east, west), (&in_west, east), (&large, west)] {
        let verify = || written.verify_at(&cluster, &servers, "LOCAL_ONE");
        eventually_within(4 * TIMEOUT, "the other data centre has the writes", verify)?;
    }
    for key in contested {
        wait_until(&format!("both data centres agree on {key}"), || {
            Ok(cluster.call(1, &["GET", &key])? == cluster.call(2, &["GET", &key])?)
        })?;
    }

    // Servers 5 and 6 are the third zone of each data centre.
    cluster.kill(&[5, 6])?;
    [1, 2].into_iter().try_for_each(|server| fill(server, "without-a-zone", 200, 100).map(drop))
}

#[test]
#[ignore = "long"]
fn servers_with_two_shards_keep_replicas_on_distinct_machines() -> Result<()> {
    let python = needs::python(&["redis"])?;
    let cluster = Cluster::with_shards(3, 2)?;
    cluster.start_founders()?;
    let mut command = cluster.command(python);
    let first_port = cluster.addresses(1).cluster.port();
    command.arg(needs::client_file("shards.py"));
    let mut redis_py =
        Background::start(command.args((0..6).map(|it| (first_port + it).to_string())))?;
    wait_until("the cluster client has found the nodes", || {
        redis_py.ensure_running()?;
        Ok(!redis_py.stdout()?.is_empty())
    })?;

    let writer =
        Writer::start(&cluster, &[1, 2, 3], Workload { keys: 6_000, ..Workload::default() });
    writer.await_writes(2_000)?;
    cluster.kill(&[2])?;
    writer.await_writes(2_000)?;
    cluster.restart(&[2])?;
    writer.rebalance();
    let written = writer.finish()?;
    redis_py.wait(TIMEOUT)?.successful()?;
    written.verify(&cluster, &[1, 2, 3])?;
    cluster.await_connected(&[1, 2, 3], 6)?;
    cluster.ensure_repair_converges(6)?;

    let members = cluster.members(1)?;
    for key in &written.keys()[..50] {
        let mut machines = Vec::new();
        for replica in cluster.replicas(1, key)? {
            let member = members.iter().find(|member| member["node"] == replica["node"]);
            let machine = &member.context("a replica is not a member")?["machine"];
            ensure!(!machines.contains(&machine), "two replicas of {key} are on {machine}");
            machines.push(machine);
        }
        ensure!(machines.len() == 3, "{key} has {} replicas", machines.len());
    }
    let status = cluster.moim(&["status"])?.successful()?.stdout;
    ensure!(members.len() == 6, "{members:?}");
    for id in members.iter().filter_map(|member| member["node"].as_str()) {
        let row = status.lines().find(|line| line.starts_with(id));
        ensure!(row.is_some_and(|row| !row.contains('–') || row.contains("up")), "{id}: {status}");
    }
    Ok(())
}

/// The cluster port that a server names for each slot.
fn slot_ports(cluster: &Cluster, server: u16) -> Result<Vec<i64>> {
    let mut client = moim_e2e::resp::Connection::open(cluster.addresses(server).cluster)?;
    let mut ports = Vec::new();
    for range in client.require("CLUSTER SLOTS")?.as_items().context("no ranges")? {
        let range = range.as_items().context("no range")?;
        let last = range[1].as_integer().context("no last slot")?;
        let port = range[2].as_items().and_then(|it| it[1].as_integer()).context("no port")?;
        ports.resize(usize::try_from(last)? + 1, port);
    }
    Ok(ports)
}

#[test]
#[ignore = "long"]
fn the_slots_of_a_dead_server_spread_over_their_other_owners() -> Result<()> {
    let cluster = Cluster::start_with(6, |server| {
        server.set("node.zone", format!("zone-{}", server.number % 3));
    })?;
    let dead = i64::from(cluster.addresses(6).cluster.port());
    cluster.kill(&[6])?;
    eventually("the survivors agree on an even table", || {
        let ports = slot_ports(&cluster, 1)?;
        ensure!(!ports.contains(&dead) && ports == slot_ports(&cluster, 2)?);
        let slots = [1, 2, 3, 4, 5].map(|server| {
            let port = i64::from(cluster.addresses(server).cluster.port());
            ports.iter().filter(|&&it| it == port).count()
        });
        moim_e2e::step!("the survivors lead {slots:?} slots");
        // Each of the two other owners takes half. A partition has 64 slots.
        ensure!(slots.iter().all(|&count| count <= 16_384 / 4 + 2 * 64), "{slots:?}");
        Ok(())
    })
}

/// Prepares a server on each of these hosts, which are network namespaces. The first `founders` found the cluster.
fn on_hosts(founders: u16, hosts: &[u16]) -> Result<Cluster> {
    let cluster = Cluster::in_namespaces(founders, u16::try_from(hosts.len())?)?;
    let places: Vec<_> = hosts.iter().map(|&host| cluster.server(host)).collect();
    for (server, place) in (1..).zip(places) {
        cluster.configure(server, |it| {
            it.long_timeouts();
            it.set("cluster.partitions", 256);
            (it.wrapper, it.addresses) = (place.wrapper, place.addresses);
            let ports = &mut it.addresses;
            for address in [&mut ports.redis, &mut ports.cluster, &mut ports.http, &mut ports.peer]
            {
                address.set_port(address.port() + server);
            }
        });
    }
    let peers: Vec<_> = (1..=founders).map(|it| cluster.addresses(it).peer).collect();
    cluster.configure_all(|it| {
        let seeds = if it.number <= founders { &mut it.found } else { &mut it.join };
        seeds.clone_from(&peers);
    });
    Ok(cluster)
}

/// Checks that each of 100 keys has three copies, which are on this many hosts.
fn ensure_copies_on_hosts(cluster: &Cluster, expected: usize) -> Result<()> {
    let members = cluster.members(1)?;
    for key in 0..100 {
        let replicas = cluster.replicas(1, &format!("key:{key}"))?;
        let mut hosts = BTreeSet::new();
        for owner in
            members.iter().filter(|it| replicas.iter().any(|copy| copy["node"] == it["node"]))
        {
            let peer = owner["addresses"]["peer"].as_str().context("no peer address")?;
            hosts.insert(peer.parse::<SocketAddr>()?.ip());
        }
        ensure!(replicas.len() == 3 && hosts.len() == expected, "key:{key} is on {hosts:?}");
    }
    Ok(())
}

/// Returns the output of the doctor if it reports hosts with several copies. It must then fail.
fn shared_hosts(cluster: &Cluster) -> Result<Option<String>> {
    let doctor = cluster.moim(&["doctor", "--json"])?;
    let is_reported = doctor.stdout.contains("can hold copies of the same key");
    ensure!(!(is_reported && doctor.status.success()), "{}", doctor.output());
    Ok(is_reported.then_some(doctor.stdout))
}

#[test]
#[ignore = "long"]
fn six_founders_on_three_hosts_keep_one_copy_on_each_host() -> Result<()> {
    let cluster = on_hosts(6, &[1, 1, 2, 2, 3, 3])?;
    // One server names a zone, which then holds for its host.
    cluster.configure(6, |it| it.set("node.zone", "rack"));
    cluster.start_founders()?;
    ensure_copies_on_hosts(&cluster, 3)?;
    ensure!(shared_hosts(&cluster)?.is_none());
    let written = Writer::fill(&cluster, &[1], Workload { keys: 200, ..Workload::default() })?;
    cluster.kill(&[3, 4])?;
    written.verify(&cluster, &[1])?;
    cluster.restart(&[3, 4])?;

    step!("a server that moves to another host keeps its zone, and the doctor reports the host");
    let (version, place) = (cluster.ring_change(1)?["version"].clone(), cluster.server(1));
    cluster.stop(3)?;
    cluster.configure(3, |it| {
        it.wrapper = place.wrapper;
        let ports = &mut it.addresses;
        for address in [&mut ports.redis, &mut ports.cluster, &mut ports.http, &mut ports.peer] {
            address.set_ip(place.addresses.peer.ip());
        }
    });
    cluster.restart(&[3])?;
    cluster.await_all_up(&cluster.founders())?;
    ensure!(cluster.ring_change(1)?["version"] == version);
    wait_until("the doctor reports the host", || Ok(shared_hosts(&cluster)?.is_some()))
}

#[test]
#[ignore = "long"]
fn servers_that_join_two_hosts_keep_three_copies_and_spread_to_a_third_host() -> Result<()> {
    let cluster = on_hosts(1, &[1, 1, 2, 2, 3, 3])?;
    cluster.start_founders()?;
    cluster.join(&[2, 3])?;
    ensure_copies_on_hosts(&cluster, 2)?;
    let report = shared_hosts(&cluster)?.context("the doctor does not report the host")?;
    ensure!(report.contains("until there are 3 hosts"), "{report}");
    cluster.join(&[4, 5, 6])?;
    ensure!(shared_hosts(&cluster)?.is_none());
    ensure_copies_on_hosts(&cluster, 3)
}

/// The host has both the old and the new owner of each key that moves.
#[test]
#[ignore = "long"]
fn a_host_that_is_cut_off_while_a_server_joins_it_fails_no_request() -> Result<()> {
    let cluster = on_hosts(5, &[1, 1, 2, 2, 3, 3])?;
    cluster.configure(6, |it| it.set("node.background_bytes_per_second_max", 1 << 20));
    cluster.start_founders()?;
    let workload = Workload { keys: 3_000, value_bytes: 2_000, ..Workload::default() };
    let written = Writer::fill(&cluster, &[1], workload)?;
    let mut client = cluster.redis(1)?;
    cluster.launch(6)?;
    wait_until("the join has begun", || Ok(cluster.members(1)?.len() == 6))?;
    cluster.network().cut(&[3], &[1, 2])?;
    for key in 0..100 {
        let reply = client.call(&["INCR", &format!("number:{key}")])?;
        ensure!(reply == Reply::Integer(1), "number:{key}: {reply}");
    }
    ensure!(client.expect(&["DBSIZE"])? == Reply::Integer(3_100));
    written.verify(&cluster, &[3])?;
    ensure!(cluster.ring_change(1)?["stage"] == "moving", "the join has ended before the cut");
    cluster.network().heal()?;
    cluster.await_stable_ring(&[1, 6], 6)?;
    written.verify(&cluster, &[6])
}

#[test]
#[ignore = "long"]
fn a_cluster_of_release_7_keeps_its_ring_until_the_doctors_remedy_separates_the_copies()
-> Result<()> {
    let (old, new) = (needs::release(7)?, moim_binary()?);
    let cluster = on_hosts(6, &[1, 1, 2, 2, 3, 3, 4])?;
    let founders = cluster.founders();
    for &server in &founders {
        cluster.configure(server, |it| it.program.clone_from(&old));
    }
    cluster.start_founders()?;
    let written = Writer::fill(&cluster, &[1], Workload { keys: 200, ..Workload::default() })?;
    let owners = cluster.json(1, "/v1/ring")?["owner_runs"].clone();
    for &server in &founders {
        cluster.stop(server)?;
        cluster.configure(server, |it| it.program.clone_from(&new));
        cluster.restart(&[server])?;
        cluster.await_all_up(&founders)?;
        written.verify(&cluster, &[server])?;
    }
    cluster.moim(&["upgrade", "finish"])?.successful()?;
    ensure!(cluster.json(1, "/v1/ring")?["owner_runs"] == owners);
    let report = shared_hosts(&cluster)?.context("the doctor does not report the hosts")?;
    ensure!(report.contains("moim node leave"), "{report}");

    step!("a server on a new host receives only its share");
    cluster.join(&[7])?;
    for member in cluster.members(1)? {
        let is_even = member["share"].as_f64().is_some_and(|share| share < 0.2);
        ensure!(member["zone"] == "default" && is_even, "{member}");
    }
    cluster.leave(7)?;

    step!("two hosts get zones, and the third keeps the old one");
    for (server, zone) in [(3, "b"), (4, "b"), (5, "c"), (6, "c")] {
        cluster.await_stable_ring(&[1], 6)?;
        cluster.leave(server)?;
        cluster.await_stable_ring(&[1], 5)?;
        fs::remove_dir_all(cluster.directory(server))?;
        cluster.configure(server, |it| {
            (it.found, it.join) = (Vec::new(), vec![cluster.addresses(1).peer]);
            it.set("node.zone", zone);
        });
        cluster.join(&[server])?;
    }
    ensure!(shared_hosts(&cluster)?.is_none());
    ensure_copies_on_hosts(&cluster, 3)?;
    written.verify(&cluster, &founders)
}
