//! Finishing the upgrade from release 7 makes the default databases strict, and keeps the writes that fallbacks hold.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, eventually, moim_binary, needs};

use super::{replace, set_program};

const KEYS: usize = 300;

fn sloppy_namespaces(cluster: &Cluster, server: u16) -> Result<Vec<String>> {
    let all = cluster.json(server, "/v1/namespaces")?;
    let sloppy =
        all["namespaces"].as_array().into_iter().flatten().filter(|it| it["sloppy"] == true);
    Ok(sloppy.filter_map(|it| Some(it["name"].as_str()?.to_owned())).collect())
}

#[test]
#[ignore = "long"]
fn the_databases_become_strict_while_hints_wait() -> Result<()> {
    let (old, new) = (needs::release(7)?, moim_binary()?);
    let cluster = Cluster::start_with(5, |server| {
        server.program.clone_from(&old);
        server.flag("--namespace", "2:r=1");
        server.flag("--namespace", "logins:preset=sessions");
    })?;
    cluster.moim(&["namespace", "set", "3", "ttl_ms=3600000"])?.successful()?;
    let backup = cluster.root().join("backup").display().to_string();
    cluster.moim(&["backup", "create", "--allow-stale", "--to", &backup])?.successful()?;
    for server in 1..=3 {
        replace(&cluster, server, &new)?;
    }
    cluster.kill(&[4, 5])?;
    cluster.await_connected(&[1, 2, 3], 3)?;
    let mut client = cluster.redis(1)?;
    for number in 0..KEYS {
        client.expect(&["SET", &format!("string-{number}"), "value"])?;
        client.expect(&["RPUSH", &format!("list-{number}"), "job"])?;
    }
    ensure!(cluster.metric(1, "moim_sloppy_writes_total")? > 0.0, "no fallback has a hint");

    set_program(&cluster, &[4, 5], &new);
    cluster.restart(&[4, 5])?;
    let finished = eventually("the upgrade is finished", || {
        cluster.moim(&["upgrade", "finish"])?.successful()
    })?;
    ensure!(finished.stdout.contains("are now strict: 0, 1, 3, 4,"), "{}", finished.stdout);
    for server in cluster.founders() {
        eventually("only the chosen namespaces are sloppy", || {
            let sloppy = sloppy_namespaces(&cluster, server)?;
            ensure!(sloppy == ["2", "logins"], "{sloppy:?}");
            Ok(())
        })?;
    }
    let mut client = cluster.redis(4)?;
    for number in 0..KEYS {
        let value = client.expect(&["GET", &format!("string-{number}")])?.text();
        let job = client.expect(&["LPOP", &format!("list-{number}")])?.text();
        ensure!(value.is_some() && job.is_some(), "key {number} has {value:?} and {job:?}");
    }

    cluster.call(1, &["FLUSHALL"])?;
    cluster.moim(&["backup", "restore", "--from", &backup])?.successful()?;
    ensure!(
        sloppy_namespaces(&cluster, 1)? == ["2", "logins"],
        "the restore has changed a database"
    );
    cluster.moim(&["namespace", "set", "0", "sloppy=true"])?.successful()?;
    ensure!(sloppy_namespaces(&cluster, 1)? == ["0", "2", "logins"]);
    Ok(())
}
