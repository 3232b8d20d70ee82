//! The keys of an accidental `FLUSHALL` can be restored.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, Server};

use super::moim;

const CREATE: &str = "backup create --to saved --json";

#[test]
#[ignore = "long"]
fn a_prune_keeps_the_backup_from_before_a_flush() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let mut client = cluster.redis(1)?;
    for key in 0..20 {
        client.expect(&["SET", &key.to_string(), "old"])?;
    }
    let good = moim(&cluster, CREATE)?.successful()?.json()?;
    client.expect(&["FLUSHALL"])?;
    client.expect(&["SET", "1", "new"])?;
    for round in 0..5 {
        let created = moim(&cluster, CREATE)?.successful()?;
        ensure!(created.stderr.contains("warning: namespace '0' has 20 keys") == (round == 0));
        let prune = "backup prune --from saved --keep-last 3 --keep-daily 7 --keep-weekly 4 --yes";
        moim(&cluster, prune)?.successful()?;
    }
    let id = good["id"].as_str().unwrap_or_default();
    moim(&cluster, &format!("backup verify --from saved --id {id}"))?.successful().map(drop)
}

#[test]
#[ignore = "long"]
fn a_restore_of_the_missing_keys_keeps_newer_values() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    moim(&cluster, "namespace create jobs --for queue")?.successful()?;
    moim(&cluster, "namespace create carts conflict=siblings")?.successful()?;
    let mut client = cluster.redis(1)?;
    let mut call = |line: &str| client.expect(&line.split(' ').collect::<Vec<_>>());
    for namespace in ["0", "jobs", "carts"] {
        call(&format!("SELECT {namespace}"))?;
        for name in ["lost", "newer"] {
            call(&format!("SET {name} old EX 3600"))?;
            if namespace != "carts" {
                call(&format!("HSET {name}:hash field old"))?;
                // The server writes this list in parts, and the backup has the bitmap in parts.
                call(&format!("RPUSH {name}:list{}", " old".repeat(5_000)))?;
                call(&format!("SETBIT {name}:bits 200000000 1"))?;
            }
        }
    }
    moim(&cluster, CREATE)?.successful()?;
    let newer = ["newer", "newer:hash", "newer:list", "newer:bits"];
    for namespace in ["0", "jobs", "carts"] {
        call(&format!("SELECT {namespace}"))?;
        call("FLUSHDB")?;
        for key in newer {
            call(&format!("SET {key} new"))?;
        }
    }

    let restore = "backup restore --from saved --json";
    ensure!(moim(&cluster, restore)?.exited_with(1)?.stderr.contains("--missing"));
    for kept in [9, 18] {
        let result = moim(&cluster, &format!("{restore} --missing"))?.successful()?.json()?;
        ensure!(result["keys"] == 18 && result["kept"] == kept, "{result}");
    }
    for namespace in ["0", "jobs", "carts"] {
        call(&format!("SELECT {namespace}"))?;
        for key in newer {
            ensure!(call(&format!("GET {key}"))? == "new".into(), "{key} in {namespace}");
        }
        ensure!(call("GET lost")? == "old".into());
        ensure!(matches!(call("TTL lost")?, Reply::Integer(1..=3_600)));
        if namespace != "carts" {
            ensure!(call("HGET lost:hash field")? == "old".into());
            ensure!(call("LLEN lost:list")? == Reply::Integer(5_000));
            ensure!(call("GETBIT lost:bits 200000000")? == Reply::Integer(1));
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_restore_of_the_missing_keys_replaces_no_concurrent_write() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut client = cluster.redis(2)?;
    let keys: Vec<_> = (0..300).map(|key| key.to_string()).collect();
    for key in &keys {
        client.expect(&["SET", key, "old"])?;
    }
    moim(&cluster, CREATE)?.successful()?;
    client.expect(&["FLUSHALL"])?;
    let restore = cluster.spawn_moim(1, &["backup", "restore", "--from", "saved", "--missing"])?;
    for key in &keys {
        client.expect(&["SET", key, "new"])?;
    }
    restore.wait(moim_e2e::TIMEOUT)?.successful()?;
    for key in &keys {
        ensure!(client.expect(&["GET", key])? == "new".into(), "{key}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_restore_of_the_missing_keys_warns_of_another_mode() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    moim(&cluster, "namespace set 0 --for queue")?.successful()?;
    let mut client = cluster.redis(1)?;
    client.expect(&["RPUSH", "jobs", "1"])?;
    moim(&cluster, CREATE)?.successful()?;
    client.expect(&["DEL", "jobs"])?;
    moim(&cluster, "namespace set 0 --for sessions")?.successful()?;
    let restored = moim(&cluster, "backup restore --from saved --missing")?.successful()?;
    ensure!(restored.stderr.contains("the backup has mode=consistent"), "{}", restored.stderr);
    Ok(())
}
