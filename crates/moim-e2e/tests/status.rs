//! `/readyz`, `/healthz`, `moim status` and the metrics tell the truth while servers are down, cut
//! off or misconfigured.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Server, Workload, Writer, eventually, needs};
use serde_json::Value;

/// Waits until a server is not ready for a reason that contains `reason`, by every account.
fn await_not_ready(cluster: &Cluster, server: u16, reason: &str) -> Result<()> {
    eventually(&format!("server {server} is not ready: {reason}"), || {
        let response = cluster.get(server, "/readyz")?;
        ensure!(response.status == 503 && response.text().contains(reason), "{}", response.text());
        let status = cluster.status(server)?;
        ensure!(status["ready"] == false, "{status}");
        ensure!(cluster.metric(server, "moim_ready")? < 1.0, "moim_ready is 1");
        Ok(())
    })
}

/// Checks that a running server cannot write, and does not ask to be restarted.
fn ensure_alive_but_failing(cluster: &Cluster, server: u16) -> Result<()> {
    let reply = cluster.redis(server)?.call(&["SET", "probe", "x"])?;
    ensure!(reply.error_code() == Some("UNAVAILABLE"), "server {server} replied {reply:?}");
    ensure!(cluster.get(server, "/healthz")?.status == 200, "server {server} is not healthy");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_server_with_another_password_is_not_ready() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.password = Some("right".to_owned());
        server.addresses.peer.set_ip(Ipv4Addr::UNSPECIFIED.into());
        server.set("node.advertise_peer", "127.0.0.1");
        server.long_timeouts();
    })?;
    // A namespace that one node can serve alone must not hide the fault.
    cluster.moim(&["namespace", "create", "cache", "r=1", "w=1"])?.successful()?;
    let writer = Writer::start(&cluster, &[1, 2], Workload::default());
    writer.await_writes(100)?;

    cluster.stop(3)?;
    cluster.configure(3, |server| server.password = Some("wrong".to_owned()));
    cluster.launch(3)?;
    await_not_ready(&cluster, 3, "1 of 3 members")?;
    await_not_ready(&cluster, 3, "secret")?;
    ensure_alive_but_failing(&cluster, 3)?;
    cluster.await_ready(1)?;
    cluster.await_ready(2)?;
    writer.await_writes(100)?;

    cluster.stop(3)?;
    cluster.configure(3, |server| server.password = Some("right".to_owned()));
    cluster.restart(&[3])?;
    writer.stop()?.verify(&cluster, &[1, 2, 3])
}

#[test]
#[ignore = "long"]
fn servers_that_all_moved_are_not_ready_until_they_find_each_other() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let written = Writer::fill(&cluster, &[1, 2, 3], Workload::default())?;
    let old_peer = cluster.addresses(2).peer;
    for server in 1..=3 {
        cluster.stop(server)?;
        let addresses = cluster.addresses(server + 3);
        cluster.configure(server, |server| server.addresses = addresses);
    }
    (1..=3).try_for_each(|server| cluster.launch(server))?;
    await_not_ready(&cluster, 1, &old_peer.to_string())?;
    for server in 1..=3 {
        await_not_ready(&cluster, server, "1 of 3 members")?;
        ensure_alive_but_failing(&cluster, server)?;
    }

    let peers: Vec<SocketAddr> = (1..=3).map(|server| cluster.addresses(server).peer).collect();
    for server in 1..=3 {
        cluster.stop(server)?;
        cluster.configure(server, |server| server.found.clone_from(&peers));
    }
    cluster.start_founders()?;
    written.verify(&cluster, &[1, 2, 3])
}

#[test]
#[ignore = "long"]
fn only_the_server_that_is_cut_off_is_not_ready() -> Result<()> {
    let cluster = Cluster::with_shards(3, 2)?;
    cluster.configure_all(Server::long_timeouts);
    cluster.start_founders()?;
    let writer = Writer::start(&cluster, &[1, 2, 3], Workload::default());
    writer.await_writes(100)?;
    cluster.cut(1)?;
    await_not_ready(&cluster, 1, "2 of 6 members")?;
    ensure_alive_but_failing(&cluster, 1)?;
    let info = cluster.call(1, &["CLUSTER", "INFO"])?.text().context("CLUSTER INFO is a text")?;
    ensure!(info.contains("cluster_state:fail"), "{info}");
    cluster.await_connected(&[2, 3], 4)?;
    cluster.await_ready(2)?;
    cluster.await_ready(3)?;
    cluster.heal()?;
    cluster.await_all_up(&[1, 2, 3])?;
    writer.stop()?.verify(&cluster, &[1, 2, 3])
}

#[test]
#[ignore = "long"]
fn a_minority_that_serves_through_fallbacks_stays_ready() -> Result<()> {
    let cluster = Cluster::start_with(5, |server| {
        server.long_timeouts();
        server.store_sessions();
    })?;
    cluster.kill(&[3, 4, 5])?;
    cluster.await_connected(&[1, 2], 2)?;
    cluster.await_ready(1)?;
    let written = Writer::fill(&cluster, &[1, 2], Workload::default())?;
    cluster.kill(&[2])?;
    await_not_ready(&cluster, 1, "1 of 5 members")?;
    cluster.restart(&[2, 3, 4, 5])?;
    eventually("all hints are handed off", || {
        let hints = cluster.metric(1, "moim_hints")? + cluster.metric(2, "moim_hints")?;
        ensure!(hints < 1.0, "{hints} are left");
        Ok(())
    })?;
    written.verify(&cluster, &[1, 5])
}

#[test]
#[ignore = "long"]
fn a_halted_server_fails_both_probes_and_the_doctor_names_it() -> Result<()> {
    needs::root()?;
    let cluster = Cluster::new(3)?;
    let disk = needs::available("a loop device", cluster.mount_failing_disk(3, 200))?;
    cluster.start_founders()?;
    let workload = Workload { value_bytes: 8_000, ..Workload::default() };
    let writer = Writer::start(&cluster, &[1, 2], workload);
    writer.await_writes(100)?;
    disk.fail()?;
    eventually("server 3 fails /healthz", || {
        ensure!(cluster.get(3, "/healthz")?.status == 503, "it is healthy");
        Ok(())
    })?;
    await_not_ready(&cluster, 3, "disk")?;
    let report = cluster.moim(&["doctor"])?.exited_with(1)?.stdout;
    ensure!(
        report.contains(&format!("CRITICAL [halted] {}", cluster.addresses(3).http)),
        "{report}"
    );
    await_counts(&cluster, 1, "0", |counts| counts.lacking == counts.partitions)?;
    writer.stop()?.verify(&cluster, &[1, 2])
}

/// The partitions of a namespace by their live copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Counts {
    partitions: u64,
    complete: u64,
    lacking: u64,
    without_copy: u64,
}

/// Waits until a namespace's counts satisfy `expected`. They must add up, and `/v1/status`, the
/// metrics and `moim status` must all have them.
fn await_counts(
    cluster: &Cluster,
    server: u16,
    namespace: &str,
    expected: impl Fn(Counts) -> bool,
) -> Result<Counts> {
    eventually(&format!("server {server} counts the copies of namespace {namespace}"), || {
        let status = cluster.status(server)?;
        let groups = status["redundancy"].as_array().context("no counts")?;
        let group = groups
            .iter()
            .find(|group| group["namespaces"][0] == namespace)
            .context("no such group")?;
        let field =
            |name: &str| group[name].as_u64().with_context(|| format!("no {name} in {group}"));
        let (partitions, complete) = (field("partitions")?, field("complete")?);
        let (lacking, without_copy) = (field("lacking")?, field("without_copy")?);
        assert_eq!(complete + lacking + without_copy, partitions, "{group}");
        let counts = Counts { partitions, complete, lacking, without_copy };
        ensure!(expected(counts), "{counts:?}");

        let metrics = cluster.get(server, "/metrics")?.text();
        let suffixes = ["", "_complete", "_lacking_copies", "_without_copy"];
        for (suffix, value) in
            suffixes.into_iter().zip([partitions, complete, lacking, without_copy])
        {
            let line = format!("moim_partitions{suffix}{{namespace=\"{namespace}\"}} {value}");
            ensure!(metrics.lines().any(|found| found == line), "the metrics lack {line}");
        }
        let text = cluster.moim_at(server, &["status"])?.successful()?.stdout;
        let line =
            format!("{complete} have all copies, {lacking} lack a copy, {without_copy} have none");
        ensure!(text.contains(&line), "`moim status` lacks {line:?}");
        Ok(counts)
    })
}

/// The number of partitions that a server is the first owner of.
fn first_owned(cluster: &Cluster, server: u16) -> Result<u64> {
    let members = cluster.members(server)?;
    let own = members.iter().find(|member| member["self"] == Value::Bool(true));
    own.and_then(|member| member["partitions"].as_u64()).context("the server does not list itself")
}

#[test]
#[ignore = "long"]
fn status_counts_the_copies_that_dead_and_refilling_servers_lack() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.moim(&["namespace", "create", "one", "n=1"])?.successful()?;
    let written = Writer::fill(&cluster, &[1, 2, 3], Workload::default())?;
    await_counts(&cluster, 1, "0", |it| it.complete == it.partitions)?;
    await_counts(&cluster, 1, "one", |it| it.complete == it.partitions)?;
    let only_on_2 = first_owned(&cluster, 2)?;

    cluster.kill(&[2])?;
    await_counts(&cluster, 1, "0", |it| it.lacking == it.partitions)?;
    await_counts(&cluster, 3, "one", |it| it.lacking == 0 && it.without_copy == only_on_2)?;
    let text = cluster.moim(&["status"])?.successful()?.stdout;
    ensure!(text.contains("some keys have no live copy") && !text.contains("3 of 3"), "{text}");
    written.verify(&cluster, &[1, 3])?;

    // Server 2 comes back without its data. It cannot finish its refill while server 3 is down.
    cluster.kill(&[3])?;
    fs::remove_dir_all(cluster.directory(2).join("data"))?;
    cluster.launch(2)?;
    eventually("server 1 counts only its own copies", || {
        let status = cluster.status(1)?;
        let counts = &status["redundancy"][0];
        ensure!(
            status["nodes_up"] == 2 && counts["by_copies"][1] == counts["partitions"],
            "{status}"
        );
        Ok(())
    })?;
    cluster.restart(&[3])?;
    await_counts(&cluster, 1, "0", |it| it.complete == it.partitions)?;
    written.verify(&cluster, &[1, 2, 3])
}

#[test]
#[ignore = "long"]
fn status_shows_partitions_without_a_copy_while_the_rest_is_served() -> Result<()> {
    let cluster = Cluster::start_with(7, Server::long_timeouts)?;
    let written = Writer::fill(&cluster, &[1, 2, 3], Workload::default())?;
    let key = written.keys().into_iter().next().context("no key was written")?;
    let owners = cluster.json(1, &format!("/v1/ring/key/0/{key}"))?;
    let owners = owners["replicas"].as_array().context("no replicas")?;
    let mut dead = Vec::new();
    for server in 1..=7 {
        let id = cluster.node_id(server)?;
        dead.extend(owners.iter().any(|owner| owner["node"] == id).then_some(server));
    }
    cluster.kill(&dead)?;
    let survivors = cluster.running();
    cluster.await_connected(&survivors, 4)?;
    let counts =
        await_counts(&cluster, survivors[0], "0", |it| it.without_copy > 0 && it.lacking > 0)?;
    for &server in &survivors {
        await_counts(&cluster, server, "0", |it| it == counts)?;
        cluster.await_ready(server)?;
    }
    ensure!(cluster.redis(survivors[0])?.call(&["GET", &key])?.error_code() == Some("UNAVAILABLE"));
    cluster.restart(&dead)?;
    await_counts(&cluster, 1, "0", |it| it.complete == it.partitions)?;
    written.verify(&cluster, &[1, 7])
}

#[test]
#[ignore = "long"]
fn the_status_counts_a_collection_as_one_key_and_includes_the_commit_log() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let members: Vec<_> = (0..2_000).map(|number| format!("member-{number:040}")).collect();
    let mut command = vec!["SADD", "set"];
    command.extend(members.iter().map(String::as_str));
    eventually("a write succeeds", || cluster.call(1, &command))?;
    cluster.call(1, &["MSET", "kept", "1", "deleted", "2"])?;
    cluster.call(1, &["DEL", "deleted"])?;
    let node = cluster.node_id(1)?;
    eventually("the table has both figures", || {
        let table = cluster.moim(&["status"])?.successful()?.stdout;
        let row = |start: &str, part: &str| {
            let lines =
                table.lines().filter(|it| it.trim_start().starts_with(start) && it.contains(part));
            lines
                .flat_map(|it| it.split("  "))
                .map(str::trim)
                .filter(|it| !it.is_empty())
                .collect::<Vec<_>>()
        };
        let cells: Vec<_> = row("node", "share").into_iter().zip(row(&node, "*")).collect();
        ensure!(cells.contains(&("keys", "2")), "{table}");
        ensure!(
            cells.iter().any(|&(name, size)| name == "disk" && size.ends_with("iB")),
            "{table}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn the_status_counts_missing_founders_and_shows_addresses() -> Result<()> {
    let cluster = Cluster::new(3)?;
    cluster.launch(1)?;
    cluster.launch(2)?;
    eventually("two of three founders have met", || {
        let text = cluster.moim(&["status"])?.successful()?.stdout;
        let address = cluster.addresses(2).http.to_string();
        ensure!(text.contains("2 of 3 up") && text.contains(&address), "{text}");
        Ok(())
    })
}
