//! The tables of release 5 serve as they are, beside the tables of this version.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, eventually, moim_binary, needs, step};

use super::{LATEST_LEVEL, ensure_level, set_program};

/// The number of strings, and of hashes, that each stage writes.
const SESSIONS: u32 = 300;
const VALUE_BYTES: u32 = 3_000;

fn value(session: u32) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES as usize];
    fastrand::Rng::with_seed(session.into()).fill(&mut value);
    value
}

/// Writes sessions, and waits until they are in tables.
fn write(cluster: &Cluster, sessions: Range<u32>) -> Result<()> {
    let mut client = cluster.redis(1)?;
    for session in sessions.clone() {
        let string = format!("string-{session}");
        let hash = format!("hash-{session}");
        client.call(&[b"SET", string.as_bytes(), &value(session), b"EX", b"86400"])?;
        client.call(&[b"HSET", hash.as_bytes(), b"field", &value(session)])?;
        ensure!(client.call(&["EXPIRE", &hash, "86400"])? == Reply::Integer(1));
    }
    eventually("the server has flushed the sessions and finished its compactions", || {
        let bytes = cluster.metric(1, "moim_storage_tables_bytes")?;
        ensure!(
            bytes >= f64::from(2 * sessions.end * VALUE_BYTES),
            "the tables have {bytes} bytes"
        );
        let before = tables(cluster)?;
        thread::sleep(Duration::from_secs(3));
        ensure!(tables(cluster)? == before, "the tables are still changing");
        ensure!(cluster.metric(1, "moim_storage_compaction_pending_bytes")? < 1.0);
        Ok(())
    })
}

fn check(cluster: &Cluster, sessions: u32) -> Result<()> {
    let mut client = cluster.redis(1)?;
    for session in 0..sessions {
        let string = client.call(&["GET", &format!("string-{session}")])?;
        let field = client.call(&["HGET", &format!("hash-{session}"), "field"])?;
        ensure!(
            string.bytes() == Some(&value(session)[..]) && field == string,
            "session {session}"
        );
    }
    let listed = client.call(&["KEYS", "*"])?;
    ensure!(matches!(listed, Reply::Array(keys) if keys.len() == 2 * sessions as usize));
    ensure!(client.call(&["DBSIZE"])? == Reply::Integer((2 * sessions).into()));
    cluster.moim(&["scrub"])?.successful()?;
    ensure!(cluster.status(1)?["local"]["set_aside_s"][0].is_null(), "a table was salvaged");
    Ok(())
}

/// Returns the names of the tables that are large enough to hold sessions.
fn tables(cluster: &Cluster) -> Result<BTreeSet<OsString>> {
    let files = fs::read_dir(cluster.directory(1).join("data/tables"))?.flatten();
    let large = files.filter(|file| file.metadata().is_ok_and(|it| it.len() > 500_000));
    Ok(large.map(|file| file.file_name()).collect())
}

fn replace(cluster: &Cluster, program: &Path) -> Result<()> {
    cluster.kill(&[1])?;
    set_program(cluster, &[1], program);
    cluster.restart(&[1])
}

#[test]
#[ignore = "long"]
fn old_tables_serve_without_a_rewrite() -> Result<()> {
    let old = needs::release(5)?;
    let new = moim_binary()?;
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.set("node.log_rest_ms", 2_000);
        server.program.clone_from(&old);
    })?;
    write(&cluster, 0..SESSIONS)?;
    let first = tables(&cluster)?;
    ensure!(!first.is_empty(), "the sessions are in no table");

    step!("this version serves the old tables, and adds others");
    replace(&cluster, &new)?;
    check(&cluster, SESSIONS)?;
    ensure!(tables(&cluster)? == first, "the tables were rewritten");
    write(&cluster, SESSIONS..2 * SESSIONS)?;
    let second = tables(&cluster)?;
    ensure!(second != first, "this version has written no table");

    step!("the next feature level rewrites nothing, and serves tables of both formats");
    cluster.moim(&["upgrade", "finish"])?.successful()?;
    ensure_level(&cluster, LATEST_LEVEL)?;
    check(&cluster, 2 * SESSIONS)?;
    ensure!(tables(&cluster)? == second, "the tables were rewritten");
    write(&cluster, 2 * SESSIONS..3 * SESSIONS)?;
    replace(&cluster, &new)?;
    check(&cluster, 3 * SESSIONS)
}
