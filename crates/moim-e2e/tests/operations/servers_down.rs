//! Commands work, or end, while servers are down.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Server, eventually};

use super::moim;

#[test]
#[ignore = "long"]
fn commands_skip_the_failed_servers_of_a_list() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let list = [1, 2, 3].map(|it| cluster.addresses(it).http.to_string()).join(",");
    let run = |command: &str| moim(&cluster, &format!("{command} --addr {list}"));
    cluster.call(2, &["SET", "key", "value"])?;
    cluster.cut(1)?;
    moim_e2e::wait_until("server 1 is not ready", || Ok(cluster.get(1, "/readyz")?.status == 503))?;
    run("get key")?.successful()?;
    cluster.pause(1)?;
    run("get key")?.successful()?;
    cluster.kill(&[1])?;
    ensure!(run("status --json")?.json()?["status"]["nodes_up"] == 2);
    ensure!(run("backup create --to saved --json")?.successful()?.json()?["keys"] == 1);
    for command in ["ready", "scrub", "repair --here"] {
        ensure!(run(command)?.exited_with(2)?.stderr.contains("one server"));
    }
    cluster.kill(&[2, 3])?;
    cluster.moim_at(1, &["status", "--addr", &list])?.exited_with(5).map(drop)
}

#[test]
#[ignore = "long"]
fn a_repair_compares_the_running_servers_and_ends() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.kill(&[3])?;
    let output = moim(&cluster, "repair")?.exited_with(5)?.stdout;
    let waits = format!("waits for {}", cluster.addresses(3).http);
    ensure!(output.matches(&waits).count() == 2, "{output}");
    for server in [1, 2] {
        ensure!(cluster.json(server, "/v1/repair")?["repairs"][0]["peers_done"] == 1);
    }
    cluster.restart(&[3])?;
    moim(&cluster, "repair")?.successful().map(drop)
}

/// Starts six servers in three zones, writes 20 keys, and kills the servers 3 and 6 of one zone.
fn lose_a_zone() -> Result<(Cluster, [String; 2])> {
    let cluster = Cluster::start_with(6, |server| {
        server.long_timeouts();
        server.set("node.zone", format!("zone-{}", server.number % 3));
    })?;
    let mut client = cluster.redis_at(1, "ALL")?;
    for key in 0..20 {
        client.expect(&["SET", &key.to_string(), "value"])?;
    }
    let lost = [cluster.node_id(3)?, cluster.node_id(6)?];
    cluster.kill(&[3, 6])?;
    Ok((cluster, lost))
}

#[test]
#[ignore = "long"]
fn one_command_removes_the_servers_of_a_lost_zone() -> Result<()> {
    let (cluster, [first, second]) = lose_a_zone()?;
    let remove = format!("node remove {first} {second} {first}");
    let plans = eventually("both servers are down", || {
        moim(&cluster, &format!("{remove} --dry-run --json"))?.successful()?.json()
    })?;
    ensure!(plans.as_array().map(Vec::len) == Some(2), "{plans}");
    moim(&cluster, &format!("{remove} {}", cluster.node_id(2)?))?.exited_with(1)?;
    ensure!(cluster.ring_change(1)?["stage"] == "rests", "a rejected command has begun a change");

    ensure!(moim(&cluster, &remove)?.successful()?.stdout.matches("is removed").count() == 2);
    cluster.await_stable_ring(&[1, 2, 4, 5], 4)?;
    let mut client = cluster.redis_at(1, "ALL")?;
    for key in 0..20 {
        ensure!(client.expect(&["GET", &key.to_string()])? == "value".into());
    }
    Ok(())
}

#[test]
#[ignore = "long, idle"]
fn a_scheduled_backup_without_a_zone_is_saved_and_fails() -> Result<()> {
    let (cluster, _) = lose_a_zone()?;
    let create = "backup create --verify --save-incomplete --to saved";
    let failed = moim(&cluster, create)?.exited_with(5)?;
    ensure!(!failed.stderr.contains("not serving"), "{failed:?}");
    let backup = moim(&cluster, "backup verify --from saved --json")?.json()?;
    ensure!(backup["keys"] == 20 && backup["complete"] == false, "{backup}");
    moim(&cluster, &format!("{create} --allow-incomplete"))?.successful().map(drop)
}

#[test]
#[ignore = "long"]
fn the_doctor_names_a_new_node_at_the_address_of_a_dead_one() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let lost = cluster.node_id(3)?;
    cluster.kill(&[3])?;
    std::fs::remove_dir_all(cluster.directory(3))?;
    let seed = cluster.addresses(1).peer;
    cluster.configure(3, |server| {
        server.found.clear();
        server.join = vec![seed];
    });
    cluster.launch(3)?;
    moim_e2e::wait_until("the join begins", || Ok(cluster.members(1)?.len() == 4))?;
    eventually("the doctor names the cause", || {
        let report = moim(&cluster, "doctor --json")?.exited_with(1)?.stdout;
        ensure!(report.contains("has taken its address"), "{report}");
        ensure!(report.contains(&format!("node remove {lost}")), "{report}");
        ensure!(!report.contains("firewall"), "{report}");
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn the_doctor_names_a_server_whose_data_centre_was_forgotten() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.set("cluster.n", "seoul:3");
        if server.number < 3 {
            server.set("node.dc", "seoul");
        }
    })?;
    let report = moim(&cluster, "doctor --json")?.stdout;
    ensure!(report.contains("where these keys have no copies"), "{report}");
    ensure!(!report.contains("Add servers on"), "{report}");
    Ok(())
}
