//! Commands work, or end, while servers are down.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Server};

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
    ensure!(run("status --json")?.json()?["nodes_up"] == 2);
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
