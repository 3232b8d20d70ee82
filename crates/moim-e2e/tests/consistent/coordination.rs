//! Locks, conditional writes, tokens and watches, each across several servers.

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::http::{self, Response};
use moim_e2e::{Cluster, Connection, Reply, eventually};

use crate::consistent::{NAMESPACE, check, connect, start};

#[test]
#[ignore = "long"]
fn locks_conditions_tokens_and_watches_work_across_servers() -> Result<()> {
    let cluster = start()?;
    check_locks(&cluster)?;
    check_conditions(&cluster)?;
    check_watch(&cluster)?;
    check_tokens(&cluster)
}

fn lock(connection: &mut Connection, holder: &str, lease_ms: &str) -> Result<i64> {
    match connection.expect(&["MOIM.LOCK", "lock", holder, lease_ms])? {
        Reply::Integer(fencing_number) => Ok(fencing_number),
        other => bail!("{holder} did not get the lock: {other}"),
    }
}

fn ensure_status(response: Response, status: u16) -> Result<Response> {
    ensure!(response.status == status, "{} {}", response.status, response.text());
    Ok(response)
}

fn check_locks(cluster: &Cluster) -> Result<()> {
    let (mut ann, mut bob) = (connect(cluster, 1)?, connect(cluster, 2)?);
    let path = format!("/v1/lock/{NAMESPACE}/lock?holder=cy&ttl=1h");
    let mut fencing_numbers =
        vec![lock(&mut ann, "ann", "3600000")?, lock(&mut ann, "ann", "3600000")?];
    check(&mut bob, "MOIM.LOCK lock bob 3600000", "(nil)")?;
    check(&mut bob, "MOIM.UNLOCK lock bob", "(integer) 0")?;
    ensure_status(cluster.post(3, &path)?, 409)?;
    check(&mut ann, "MOIM.UNLOCK lock ann", "(integer) 1")?;
    fencing_numbers.push(lock(&mut bob, "bob", "100")?);
    let taken = eventually("the lease ends", || ensure_status(cluster.post(3, &path)?, 200))?;
    fencing_numbers.push(taken.json()?["fence"].as_i64().context("no fencing number")?);
    ensure!(fencing_numbers.is_sorted_by(|a, b| a < b), "{fencing_numbers:?}");
    check(&mut ann, "GET lock", r#""cy""#)
}

fn check_conditions(cluster: &Cluster) -> Result<()> {
    let path = format!("/v1/kv/{NAMESPACE}/setting");
    let send = |server, method, header: (&str, &str), body: &str| {
        http::request(cluster.addresses(server).http, method, &path, &[header], body.as_bytes())
    };
    let tag = |response: Response| {
        ensure!(response.status < 300, "{} {}", response.status, response.text());
        Ok(response.header("etag").context("no ETag")?.to_owned())
    };
    let first = tag(send(1, "PUT", ("If-None-Match", "*"), "first")?)?;
    ensure_status(send(2, "PUT", ("If-None-Match", "*"), "refused")?, 412)?;
    let second = tag(send(2, "PUT", ("If-Match", &first), "second")?)?;
    ensure_status(send(3, "PUT", ("If-Match", &first), "refused")?, 412)?;
    ensure_status(send(3, "DELETE", ("If-Match", &first), "")?, 412)?;
    let read = cluster.get(3, &path)?;
    ensure!(read.text() == "second" && read.header("etag") == Some(&second), "{read:?}");
    ensure_status(send(1, "DELETE", ("If-Match", &second), "")?, 204)?;
    ensure_status(cluster.get(2, &path)?, 404).map(drop)
}

/// Returns the new position of a watch of the prefix `{app}`, and its changes without their stamps.
fn watch(connection: &mut Connection, options: &[&str]) -> Result<(String, Vec<String>)> {
    let reply = connection.expect(&[&["MOIM.WATCH", "{app}", "PREFIX"], options].concat())?;
    let Reply::Array(parts) = &reply else { bail!("{reply}") };
    let [position, Reply::Array(changes)] = &parts[..] else { bail!("{reply}") };
    let describe = |change: &Reply| match change {
        Reply::Array(fields) => Reply::Array(fields[1..].to_vec()).to_string(),
        other => other.to_string(),
    };
    Ok((position.text().context("no position")?, changes.iter().map(describe).collect()))
}

fn check_watch(cluster: &Cluster) -> Result<()> {
    let mut writer = connect(cluster, 1)?;
    let (start, _) = watch(&mut connect(cluster, 2)?, &[])?;
    check(&mut writer, "SET {app}a 1", "OK")?;
    check(&mut writer, "SET other{app} 1", "OK")?;
    check(&mut writer, "DEL {app}a", "(integer) 1")?;
    let (position, changes) = watch(&mut connect(cluster, 3)?, &["AFTER", &start])?;
    ensure!(changes == [r#"["{app}a", "set", "1"]"#, r#"["{app}a", "del", (nil)]"#], "{changes:?}");
    check(&mut writer, "SET {app}b 2", "OK")?;
    let (_, changes) = watch(&mut connect(cluster, 2)?, &["AFTER", &position, "BLOCK", "60000"])?;
    ensure!(changes == [r#"["{app}b", "set", "2"]"#], "{changes:?}");
    Ok(())
}

/// An owner that has applied a token's write answers reads with that token, even while it is cut off.
fn check_tokens(cluster: &Cluster) -> Result<()> {
    let (mut writer, mut reader) = (connect(cluster, 1)?, connect(cluster, 3)?);
    check(&mut writer, "MOIM.TOKEN", "(nil)")?;
    check(&mut writer, "SET profile old", "OK")?;
    let old = writer.expect(&["MOIM.TOKEN"])?.text().context("no token")?;
    reader.expect(&["MOIM.AFTER", &old])?;
    check(&mut reader, "GET profile", r#""old""#)?;
    // The leader may have answered that read, so the cut is repeated until server 3 has applied the write.
    eventually("server 3 answers alone", || {
        cluster.heal()?;
        cluster.await_all_up(&crate::consistent::ALL)?;
        check(&mut connect(cluster, 3)?, "SET {profile}later text", "OK")?;
        cluster.cut(3)?;
        cluster.await_connected(&[3], 1)?;
        check(&mut reader, "GET profile", r#""old""#)
    })?;
    cluster.await_connected(&[1, 2], 2)?;
    check(&mut writer, "SET profile new", "OK")?;
    let new = writer.expect(&["MOIM.TOKEN"])?.text().context("no token")?;
    let path = format!("/v1/kv/{NAMESPACE}/profile?after={new}");
    ensure_status(cluster.get(3, &path)?, 503)?;
    let read = ensure_status(cluster.get(2, &path)?, 200)?;
    ensure!(read.text() == "new" && read.header("x-moim-token").is_some(), "{read:?}");
    Ok(())
}
