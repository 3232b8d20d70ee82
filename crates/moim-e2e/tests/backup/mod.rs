//! `moim backup` on real clusters.
//!
//! | file | contents |
//! |---|---|
//! | `journey` | a backup under writes and with a node down, its damage, and its restore |
//! | `contents` | every kind of namespace with a server down, caches, and settings |
//! | `snapshot` | backups and exports under transactions |
//! | `operator` | read-only users, encryption, single keys, and unfinished restores |
//! | `random` | random sequences of backups, imports and exports under faults |
//! | `dataset` | keys of all types |
//! | `storage` | a directory or an S3 server |

mod contents;
mod dataset;
mod journey;
mod operator;
mod random;
mod snapshot;
mod status;
mod storage;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Runbook, Server, eventually};

use self::dataset::Dataset;
use self::journey::Journey;
use self::storage::Storage;

fn number_from_environment(name: &str, default: u64) -> Result<u64> {
    Ok(std::env::var(name).map_or(Ok(default), |text| text.parse())?)
}

#[test]
#[ignore = "long"]
fn a_backup_in_a_directory_is_restored_into_a_cluster_of_another_size() -> Result<()> {
    let target = Cluster::start_with(2, Server::long_timeouts)?;
    Journey::new(Dataset(360), Storage::directory()?, target)?.run(Duration::ZERO)
}

#[test]
#[ignore = "long"]
fn a_small_backup_in_s3_is_restored_into_five_nodes() -> Result<()> {
    let (storage, target) = (Storage::s3()?, Cluster::start_with(5, Server::long_timeouts)?);
    Journey::new(Dataset(3_000), storage, target)?.run(Duration::from_secs(30))
}

/// A cluster that has been running for a while rejects old versions, unlike a new one.
#[test]
#[ignore = "release, alone"]
fn a_backup_in_s3_is_restored_into_five_nodes_that_have_run_for_ten_minutes() -> Result<()> {
    let dataset = Dataset(number_from_environment("MOIM_E2E_KEYS", 200_000)?);
    let target_age = Duration::from_secs(number_from_environment("MOIM_E2E_TARGET_AGE_S", 600)?);
    let storage = Storage::s3()?;
    Journey::new(dataset, storage, Cluster::start_with(5, Server::long_timeouts)?)?.run(target_age)
}

#[test]
#[ignore = "long"]
fn a_backup_of_unchanged_keys_of_all_types_reads_none_from_the_cluster() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    Dataset(90).write(&mut cluster.redis(1)?)?;
    let create = ["backup", "create", "--to", "backups", "-n", "0", "--json"];
    let first = cluster.moim(&create)?.successful()?.json()?;
    // This user may read no key, so a request for a page would fail.
    cluster.call(1, &["ACL", "SETUSER", "blind", "on", "nopass", "+@all"])?;
    let second =
        cluster.moim(&[&create[..], &["--user", "blind"]].concat())?.successful()?.json()?;
    ensure!(second["keys"] == 90 && second["reused_files"] == first["files"]);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_backup_without_a_quorum_fails_unless_it_may_be_incomplete() -> Result<()> {
    let cluster = Cluster::start(3)?;
    eventually("a key is written", || {
        cluster.redis_at(1, "ALL")?.expect(&["SET", "key", "value"])
    })?;
    cluster.kill(&[2, 3])?;
    cluster.moim(&["backup", "create", "--to", "backups"])?.exited_with(5)?;
    cluster.moim(&["backup", "verify", "--from", "backups"])?.exited_with(1)?;
    let create = ["backup", "create", "--to", "backups", "--allow-incomplete", "--json"];
    let backup = cluster.moim(&create)?.successful()?.json()?;
    ensure!(backup["complete"] == false && backup["keys"] == 1, "{backup}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_backup_continues_on_another_node_if_its_node_is_killed() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.fill(2_000)?;
    let create = ["backup", "create", "--to", "backups", "--bytes-per-second=200KB", "--json"];
    let backup = cluster.spawn_moim(3, &create)?;
    moim_e2e::wait_until("the backup runs", || Ok(cluster.root().join("backups/runs").exists()))?;
    cluster.kill(&[3])?;
    let finished = backup.wait(moim_e2e::TIMEOUT)?.successful()?;
    ensure!(finished.json()?["keys"] == 2_000 && finished.stderr.contains("continuing with"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_runbook_recovers_a_lost_cluster_and_then_deleted_keys() -> Result<()> {
    let with_password = |server: &mut Server| {
        server.long_timeouts();
        server.password = Some("sesame".to_owned());
    };
    let (storage, lost) = (Storage::directory()?, Cluster::start_with(3, with_password)?);
    lost.call(1, &["SET", "KEY", "value"])?;
    lost.call(1, &["ACL", "SETUSER", "app", "on", ">secret", "~*", "+get"])?;
    let backup = lost.moim(&["backup", "create", "--to", &storage.place(), "--json"])?.json()?;
    drop(lost);

    let cluster = Cluster::start_with(1, with_password)?;
    let mut runbook = Runbook::open("disaster-recovery")?;
    runbook.substitute("PLACE", storage.place());
    runbook.substitute("BACKUP_ID", backup["id"].as_str().context("the backup has no id")?);
    runbook.substitute("NAMESPACE", 0);
    for _ in 0..4 {
        runbook.run_next(&cluster)?;
    }
    let mut app = cluster.redis(1)?;
    app.expect(&["AUTH", "app", "secret"])?;
    ensure!(app.expect(&["GET", "KEY"])?.text().as_deref() == Some("value"));

    cluster.call(1, &["DEL", "KEY"])?;
    ensure!(runbook.run_next(&cluster)?.stdout.contains("value"));
    runbook.run_next(&cluster)?;
    ensure!(app.expect(&["GET", "KEY"])?.text().as_deref() == Some("value"));
    runbook.run_next(&cluster)?;

    // A restore begins only in an empty namespace.
    cluster.call(1, &["DEL", "KEY"])?;
    let mark = r#"{"backup": "abandoned"}"#;
    ensure!(cluster.put(1, "/v1/restores/0", mark)?.status < 300);
    runbook.substitute("ADDRESS", cluster.addresses(1).http);
    runbook.run_rest(&cluster)?;
    eventually("the namespace is open", || cluster.call(1, &["SET", "KEY", "new"]).map(drop))
}
