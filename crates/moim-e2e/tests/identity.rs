//! Joining, copied directories, proofs of the secret, and settings that would be ignored.

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{Cluster, Connection, Server, TIMEOUT, Workload, Writer, eventually};

fn workload() -> Workload {
    Workload { keys: 200, ..Workload::default() }
}

fn few_partitions(server: &mut Server) {
    server.long_timeouts();
    server.set("cluster.partitions", 256);
}

fn await_log(cluster: &Cluster, server: u16, text: &str) -> Result<()> {
    eventually(&format!("server {server} logs `{text}`"), || {
        ensure!(cluster.log(server).contains(text), "not yet");
        Ok(())
    })
}

/// The member lists that a server shows to operators and to cluster clients.
fn member_lists(cluster: &Cluster, server: u16) -> Result<String> {
    let nodes = cluster.moim_at(server, &["nodes", "--json"])?.successful()?.stdout;
    let mut connection = Connection::open(cluster.addresses(server).cluster)?;
    Ok(nodes + &connection.expect(&["CLUSTER", "NODES"])?.text().context("no text")?)
}

#[test]
#[ignore = "long"]
fn an_early_joiner_waits_and_adopts_the_settings_of_the_cluster() -> Result<()> {
    let cluster = Cluster::new(3)?;
    cluster.configure_all(Server::long_timeouts);
    for founder in 1..=3 {
        cluster.configure(founder, |server| {
            server.set("cluster.partitions", 256);
            server.set("cluster.max_clock_skew_ms", 7_000);
            server.flag("--namespace", "pairs:n=2");
        });
    }
    cluster.configure(4, |server| server.flag("--namespace", "pairs:n=3"));
    for server in [1, 2, 4] {
        cluster.launch(server)?;
    }
    await_log(&cluster, 4, "still founding")?;
    cluster.launch(3)?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    cluster.await_all_up(&[1, 2, 3, 4])?;
    await_log(&cluster, 4, "cluster.namespaces.pairs.n: it is 3 in the configuration and 2 in")?;
    ensure!(!cluster.log(4).contains("ignoring cluster.partitions"), "it was never set");

    let written = Writer::fill(&cluster, &[4], Workload { namespace: "pairs", ..workload() })?;
    cluster.kill(&[4])?;
    cluster.restart(&[4])?;
    cluster.await_all_up(&[1, 2, 3, 4])?;
    written.verify(&cluster, &[1, 4])
}

#[test]
#[ignore = "long"]
fn founders_that_disagree_are_told_which_setting_differs() -> Result<()> {
    let cluster = Cluster::new(2)?;
    cluster.configure_all(few_partitions);
    cluster.configure(2, |server| server.set("cluster.w", "ALL"));
    cluster.launch(1)?;
    cluster.launch(2)?;
    await_log(&cluster, 1, "cluster.w is QUORUM on this node and ALL on the peer")?;
    await_log(&cluster, 2, "cluster.w is ALL on this node and QUORUM on the peer")?;
    eventually("the readiness check names the setting", || {
        let ready = cluster.get(2, "/readyz")?;
        ensure!(ready.status == 503 && ready.text().contains("cluster.w"), "{}", ready.text());
        Ok(())
    })?;
    cluster.kill(&[2])?;
    cluster.configure(2, |server| server.set("cluster.w", "QUORUM"));
    cluster.restart(&[2])?;
    cluster.await_all_up(&[1, 2])?;
    Writer::fill(&cluster, &[1, 2], workload())?.verify(&cluster, &[1, 2])
}

#[test]
#[ignore = "long"]
fn a_copied_directory_is_rejected_and_a_moved_one_is_accepted() -> Result<()> {
    let cluster = Cluster::start_with(3, few_partitions)?;
    cluster.stop(3)?;
    let mut copy = cluster.command("cp");
    run(copy.arg("-a").arg(cluster.directory(3)).arg(cluster.directory(4)), TIMEOUT)?
        .successful()?;
    cluster.restart(&[3])?;
    cluster.await_all_up(&[1, 2, 3])?;

    let writer = Writer::start(&cluster, &[3], workload());
    writer.await_writes(50)?;
    cluster.launch(4)?;
    ensure!(cluster.await_exit(4)?.code() == Some(1));
    let (log, original) = (cluster.log(4), cluster.addresses(3).peer);
    ensure!(log.contains(&format!("at {original}: a data directory was copied")), "{log}");
    ensure!(!log.contains("disk failed") && !log.contains("serving"), "{log}");
    writer.await_writes(50)?;
    let written = writer.stop()?;
    written.ensure_no_errors()?;
    let of_copy = cluster.addresses(4);
    for server in 1..=3 {
        let lists = member_lists(&cluster, server)?;
        for address in [of_copy.peer, of_copy.cluster] {
            ensure!(!lists.contains(&address.to_string()), "server {server} lists {lists}");
        }
    }

    // The original moves to the addresses of server 5.
    cluster.kill(&[3])?;
    cluster.configure(5, |server| server.directory = cluster.directory(3));
    cluster.restart(&[5])?;
    cluster.await_all_up(&[1, 2, 5])?;
    for server in [1, 2, 5] {
        eventually("the new address is listed", || {
            let lists = member_lists(&cluster, server)?;
            ensure!(lists.contains(&cluster.addresses(5).cluster.to_string()), "{lists}");
            ensure!(!lists.contains(&original.to_string()), "{lists}");
            Ok(())
        })?;
    }
    written.verify(&cluster, &[1, 2, 5])
}

#[test]
#[ignore = "long"]
fn a_new_server_at_the_address_of_a_dead_member_is_another_member() -> Result<()> {
    let cluster = Cluster::start_with(3, few_partitions)?;
    let written = Writer::fill(&cluster, &[1, 2, 3], workload())?;
    let (dead, addresses) = (cluster.node_id(3)?, cluster.addresses(3));
    cluster.kill(&[3])?;
    cluster.configure(4, |server| server.addresses = addresses);
    cluster.restart(&[4])?;
    let successor = cluster.node_id(4)?;
    eventually("the address is ambiguous", || {
        let words = ["node", "remove", &addresses.peer.to_string(), "--dry-run"];
        let output = cluster.moim_at(1, &words)?.exited_with(1)?.output();
        ensure!(output.contains(&dead) && output.contains(&successor), "{output}");
        Ok(())
    })?;
    eventually("the dead member is removed", || {
        cluster.moim_at(1, &["node", "remove", &dead])?.successful()
    })?;
    cluster.await_stable_ring(&[1, 2, 4], 3)?;
    written.verify(&cluster, &[1, 2, 4])
}

#[test]
#[ignore = "long"]
fn a_joiner_on_loopback_needs_the_password_that_node_add_prints() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        few_partitions(server);
        server.password = Some("s3cret".to_owned());
    })?;
    let written = Writer::fill(&cluster, &[1, 2, 3], workload())?;
    cluster.configure(5, |server| server.password = None);
    cluster.launch(5)?;
    await_log(&cluster, 5, "this node has none")?;
    ensure!(cluster.members(1)?.len() == 3);
    cluster.kill(&[5])?;

    let file = cluster.write_file("password", "s3cret\n")?.display().to_string();
    let words = ["node", "add", "--dry-run", "--json", "--password-file", &file];
    let printed = cluster.moim(&words)?.successful()?.json()?;
    let command = printed["command"].as_str().context("no command")?;
    let directory = cluster.directory(4).display().to_string();
    cluster.launch_shell(4, &command.replace("DIR", &directory))?;
    cluster.await_stable_ring(&[1, 4], 4)?;
    let anonymous = Connection::open(cluster.addresses(4).redis)?.call(&["GET", "k"])?;
    ensure!(anonymous.error_code() == Some("NOAUTH"), "{anonymous:?}");
    written.verify(&cluster, &[4])
}

#[test]
#[ignore = "long"]
fn misnamed_variables_are_refused_or_taken() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        few_partitions(server);
        server.password = Some("s3cret".to_owned());
    })?;
    let written = Writer::fill(&cluster, &[1], workload())?;
    let (member, file) =
        (cluster.addresses(1).peer, cluster.write_file("pw", "\u{feff}s3cret\r\n")?);
    let password = format!("MOIM_PASSWORD_FILE={}", file.display());
    cluster.launch_shell(2, &format!("MOIM_JOIN={member} {password} moim server"))?;
    ensure!(cluster.await_exit(2)?.code() == Some(2));
    ensure!(cluster.log(2).contains("use MOIM_NODE_JOIN"), "{}", cluster.log(2));

    cluster
        .launch_shell(2, &format!("MOIM_NODE_JOIN={member} MOIM_ZONE=a {password} moim server"))?;
    cluster.await_stable_ring(&[1, 2], 2)?;
    ensure!(cluster.log(2).contains("ignoring MOIM_ZONE"), "{}", cluster.log(2));
    let anonymous = Connection::open(cluster.addresses(2).redis)?.call(&["GET", "k"])?;
    ensure!(anonymous.error_code() == Some("NOAUTH"), "{anonymous:?}");
    written.verify(&cluster, &[2])
}

#[test]
#[ignore = "long"]
fn a_space_after_the_password_causes_a_warning_and_still_counts() -> Result<()> {
    let cluster = Cluster::new(1)?;
    cluster.configure(1, |server| {
        few_partitions(server);
        server.password = Some("s3cret ".to_owned());
    });
    cluster.launch(1)?;
    await_log(&cluster, 1, "node.password_file: the secret ends with a space")?;
    await_log(&cluster, 1, "serving")?;
    Writer::fill(&cluster, &[1], workload())?.verify(&cluster, &[1])
}
