//! One file of a data directory is an earlier version of itself, or is missing. Only a disk that
//! drops synced writes leaves such a state. The server must notice that, or lose nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, Server, Workload, Writer, Written, eventually, step, wait_until};

const ALL: [u16; 3] = [1, 2, 3];

/// The files below a directory, by their relative paths.
type Files = BTreeMap<PathBuf, Vec<u8>>;

fn configure(server: &mut Server) {
    server.long_timeouts();
    server.set("cluster.partitions", 256);
    server.set("node.memtable_bytes", 1 << 20);
}

fn read_files(root: &Path) -> Result<Files> {
    let (mut files, mut directories) = (Files::new(), vec![root.to_owned()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
            } else {
                files.insert(path.strip_prefix(root)?.to_owned(), fs::read(&path)?);
            }
        }
    }
    Ok(files)
}

fn write_files(root: &Path, files: &Files) -> Result<()> {
    fs::remove_dir_all(root)?;
    for (name, content) in files {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap_or(root))?;
        fs::write(path, content)?;
    }
    Ok(())
}

/// Writes more than one memory table holds.
fn fill(cluster: &Cluster, namespace: &'static str, prefix: &'static str) -> Result<Written> {
    let workload = Workload { namespace, prefix, keys: 720, ..Workload::default() };
    Writer::fill(cluster, &cluster.founders(), workload)
}

/// Each server has the earlier manifest in turn, so the leader has it too.
#[test]
#[ignore = "long"]
fn a_server_with_an_earlier_manifest_refills() -> Result<()> {
    let cluster = Cluster::start_with(3, configure)?;
    cluster.moim(&["namespace", "create", "jobs", "--for", "queue"])?.successful()?;
    for (server, prefix) in ALL.into_iter().zip(["a", "b", "c"]) {
        let manifest = cluster.directory(server).join("data/tables/manifest");
        let earlier = fs::read(&manifest)?;
        let written = [fill(&cluster, "jobs", prefix)?, fill(&cluster, "0", prefix)?];
        let increment = |server| -> Result<Reply> {
            let mut client = cluster.redis(server)?;
            client.expect(&["SELECT", "jobs"])?;
            client.expect(&["INCR", prefix])
        };
        ensure!(increment(server)? == Reply::Integer(1));
        wait_until("the server has flushed", || Ok(fs::read(&manifest)? != earlier))?;
        cluster.kill(&[server])?;
        fs::write(&manifest, earlier)?;
        cluster.restart(&[server])?;
        cluster.await_all_up(&ALL)?;
        ensure!(cluster.log(server).contains("it is an earlier version"));
        written.iter().try_for_each(|it| it.verify(&cluster, &ALL))?;
        ensure!(increment(server)? == Reply::Integer(2));
        eventually("the server's copy is whole", || {
            written[1].verify_at(&cluster, &[server], "ONE")
        })?;
    }
    Ok(())
}

/// A single server has no peer that could notice a loss, or hide it.
#[test]
#[ignore = "long"]
fn a_single_server_notices_any_earlier_or_missing_file_or_loses_nothing() -> Result<()> {
    let cluster = Cluster::start_with(1, configure)?;
    let root = cluster.directory(1);
    let (mut history, mut written) = (Vec::new(), Vec::new());
    for (prefix, is_killed) in [("a", true), ("b", false), ("c", true)] {
        written.push(fill(&cluster, "0", prefix)?);
        if is_killed { cluster.kill(&[1]) } else { cluster.stop(1) }?;
        history.push(read_files(&root)?);
        cluster.restart(&[1])?;
    }
    cluster.kill(&[1])?;
    let latest = &history[2];
    for (name, content) in latest {
        let versions = history.iter().map(|files| files.get(name)).chain([None]);
        for version in versions.filter(|it| *it != Some(content)).collect::<BTreeSet<_>>() {
            step!("{} is {}", name.display(), version.map_or("missing", |_| "an earlier version"));
            let mut files = latest.clone();
            files.remove(name);
            files.extend(version.map(|content| (name.clone(), content.clone())));
            write_files(&root, &files)?;
            ensure_noticed_or_whole(&cluster, &written)?;
        }
    }
    Ok(())
}

/// Starts server 1. It must exit with an error, wait for a recovery, or have all writes.
fn ensure_noticed_or_whole(cluster: &Cluster, written: &[Written]) -> Result<()> {
    cluster.launch(1)?;
    let is_ready = || cluster.get(1, "/readyz").is_ok_and(|it| it.status == 200);
    let is_blocked =
        || cluster.status(1).is_ok_and(|it| it["local"]["blocked_partitions"].as_u64() > Some(0));
    wait_until("the server has decided", || {
        Ok(!cluster.is_running(1) || is_blocked() || is_ready())
    })?;
    if let Some(status) = cluster.exit_status(1) {
        ensure!(status.code() == Some(1), "the server has ended with {status}");
        return Ok(());
    }
    if !is_blocked() {
        written.iter().try_for_each(|it| it.verify(cluster, &[1]))?;
    }
    cluster.kill(&[1])
}
