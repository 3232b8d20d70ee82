//! Commands that cover the cluster, while a node is paused or down, or runs an older release.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, Server, eventually};

use crate::one_server::{check, count_probes, probe, run};

#[test]
#[ignore = "long"]
fn a_paused_or_killed_node_is_left_out() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let (mut client, mut monitor) = (cluster.redis(1)?, cluster.redis(1)?);
    let ((mut second, _), (_third, id)) = (probe(&cluster, 2)?, probe(&cluster, 3)?);
    check(&mut second, "SUBSCRIBE c", "subscribe")?;
    check(&mut monitor, "MONITOR", "OK")?;
    cluster.pause(3)?;
    // On a slow machine, the link to the paused node may have closed already.
    let reply = run(&mut client, &format!("CLIENT KILL ID {id}"))?;
    ensure!(reply.error_code() == Some("TIMEOUT") || reply == Reply::Integer(0), "{reply}");
    for (killed, state) in [(&[][..], "paused"), (&[3], "killed")] {
        cluster.kill(killed)?;
        eventually("the other nodes answer", || {
            ensure!(count_probes(&mut client)? == 1);
            check(&mut client, "INFO", "pubsub_clients:1\\r")?;
            check(&mut client, "EVAL return(redis.call('publish','c','')) 1 k", "(integer) 1")?;
            check(&mut client, "SET k v", "OK")
        })?;
        check(&mut client, "WAIT 2 0", "(integer) 1")?;
        cluster.call(2, &["ECHO", state])?;
        while !monitor.receive()?.to_string().contains(state) {}
    }
    eventually("a change needs only the running nodes", || check(&mut client, "SCRIPT FLUSH", "OK"))
}

#[test]
#[ignore = "long"]
fn wait_counts_a_replica_only_when_it_has_the_write() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut client = cluster.redis(1)?;
    check(&mut client, "SET k old", "OK")?;
    check(&mut client, "WAITAOF 1 2 0", "(integer) 2")?;
    cluster.pause(3)?;
    check(&mut client, "SET k new", "OK")?;
    check(&mut client, "WAIT 2 100", "(integer) 1")?;
    cluster.resume(3)?;
    eventually("the replica catches up", || check(&mut client, "WAIT 2 0", "(integer) 2"))
}
