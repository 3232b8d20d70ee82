//! A queue and a leaderboard of a million elements survive a restart, a lost disk and a ring change.
//!
//! `MOIM_E2E_ELEMENTS` sets another number of elements for the release check.

use std::fs;
use std::ops::Range;

use anyhow::{Result, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, step};

const ALL: [u16; 3] = [1, 2, 3];
const QUEUE: &str = "queue";
const BOARD: &str = "board";

/// The elements in one command.
const BATCH: usize = 2_000;

fn elements() -> Result<usize> {
    Ok(std::env::var("MOIM_E2E_ELEMENTS").map_or(Ok(1_000_000), |text| text.parse())?)
}

fn name(number: usize) -> String {
    format!("element:{number:012}")
}

fn texts(reply: Reply) -> Result<Vec<String>> {
    let Reply::Array(items) = reply else { bail!("{reply:?} is not an array") };
    Ok(items.iter().filter_map(Reply::text).collect())
}

fn call(client: &mut Connection, start: &[&str], rest: &[String]) -> Result<Reply> {
    let words: Vec<&str> = start.iter().copied().chain(rest.iter().map(String::as_str)).collect();
    client.expect(&words)
}

/// The numbers of the elements that both keys hold. A member's score is its number.
struct Expected(Range<usize>);

impl Expected {
    fn add(&mut self, client: &mut Connection, count: usize) -> Result<()> {
        let numbers: Vec<usize> = (self.0.end..self.0.end + count).collect();
        for batch in numbers.chunks(BATCH) {
            call(client, &["RPUSH", QUEUE], &batch.iter().copied().map(name).collect::<Vec<_>>())?;
            let members = batch.iter().flat_map(|&number| [number.to_string(), name(number)]);
            call(client, &["ZADD", BOARD], &members.collect::<Vec<_>>())?;
        }
        self.0.end += count;
        Ok(())
    }

    /// Removes the oldest elements and adds as many, one at a time.
    fn rotate(&mut self, client: &mut Connection, count: usize) -> Result<()> {
        for _ in 0..count {
            let oldest = name(self.0.start);
            let popped = client.expect(&["LPOP", QUEUE])?.text();
            ensure!(popped.as_ref() == Some(&oldest), "LPOP returned {popped:?}, not {oldest}");
            let popped = texts(client.expect(&["ZPOPMIN", BOARD])?)?;
            ensure!(popped.first() == Some(&oldest), "ZPOPMIN returned {popped:?}, not {oldest}");
            self.0.start += 1;
            self.add(client, 1)?;
        }
        Ok(())
    }

    /// Reads every element of both keys.
    fn verify(&self, client: &mut Connection) -> Result<()> {
        for (length, range, key) in [("LLEN", "LRANGE", QUEUE), ("ZCARD", "ZRANGE", BOARD)] {
            let found = client.expect(&[length, key])?;
            ensure!(found == Reply::Integer(self.0.len().try_into()?), "{length}: {found:?}");
            for from in (0..self.0.len()).step_by(5 * BATCH) {
                let ranks = [from.to_string(), (from + 5 * BATCH - 1).to_string()];
                let names = texts(call(client, &[range, key], &ranks)?)?;
                let expected = self.0.clone().skip(from).take(5 * BATCH).map(name);
                ensure!(names.into_iter().eq(expected), "{key} differs in the ranks {ranks:?}");
            }
        }
        Ok(())
    }

    /// Checks what one server has on its disk: it restarts, and then serves the keys without the others.
    fn verify_disk(&self, cluster: &Cluster, server: u16) -> Result<()> {
        cluster.await_equal_replicas(&[QUEUE, BOARD])?;
        let all = cluster.running();
        let others: Vec<u16> = all.iter().copied().filter(|&other| other != server).collect();
        cluster.kill(&[server])?;
        cluster.restart(&[server])?;
        cluster.await_all_up(&all)?;
        cluster.kill(&others)?;
        cluster.await_connected(&[server], 1)?;
        self.verify(&mut cluster.redis_at(server, "ONE")?)?;
        cluster.restart(&others)?;
        cluster.await_all_up(&all)
    }
}

/// Paging is off unless the collections are `paged`.
fn start(count: usize, paged: bool) -> Result<(Cluster, Expected)> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 2_u64 << 30);
        if !paged {
            server.set("node.paged_collection_bytes", 1_u64 << 40);
        }
    })?;
    let mut expected = Expected(0..0);
    expected.add(&mut cluster.redis_at(1, "ALL")?, count)?;
    Ok((cluster, expected))
}

fn lose_disk(cluster: &Cluster, server: u16) -> Result<()> {
    step!("server {server} loses its disk");
    let directory = cluster.directory(server);
    let identity = fs::read(directory.join("identity.toml"))?;
    cluster.kill(&[server])?;
    fs::remove_dir_all(&directory)?;
    fs::create_dir(&directory)?;
    Ok(fs::write(directory.join("identity.toml"), identity)?)
}

fn survive_faults(count: usize) -> Result<()> {
    let (cluster, mut expected) = start(count, false)?;
    step!("a write stores only its own element");
    let logged = || cluster.metric(2, "moim_storage_log_bytes_total");
    let before = logged()?;
    expected.rotate(&mut cluster.redis_at(2, "ALL")?, 50)?;
    let bytes = (logged()? - before) / 200.0;
    step!("a replica logged {bytes} bytes for each write");
    ensure!(bytes < 1_000.0, "a replica logged {bytes} bytes for each write");

    step!("all servers restart");
    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    cluster.await_all_up(&ALL)?;
    expected.verify(&mut cluster.redis(3)?)?;
    expected.rotate(&mut cluster.redis(3)?, 10)?;

    lose_disk(&cluster, 3)?;
    cluster.await_connected(&[1, 2], 2)?;
    expected.rotate(&mut cluster.redis(1)?, 10)?;
    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;
    expected.verify_disk(&cluster, 3)?;

    step!("server 4 replaces server 1");
    cluster.join(&[4])?;
    expected.rotate(&mut cluster.redis(2)?, 10)?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    cluster.leave(1)?;
    cluster.await_stable_ring(&[2, 3, 4], 3)?;
    expected.rotate(&mut cluster.redis(4)?, 10)?;
    expected.verify_disk(&cluster, 4)
}

#[test]
#[ignore = "long"]
fn a_medium_queue_and_leaderboard_survive_a_restart_a_lost_disk_and_a_ring_change() -> Result<()> {
    survive_faults(50_000)
}

#[test]
#[ignore = "release, alone"]
fn a_queue_and_a_leaderboard_survive_a_restart_a_lost_disk_and_a_ring_change() -> Result<()> {
    survive_faults(elements()?)
}

#[test]
#[ignore = "long"]
fn commands_on_whole_keys_work_on_large_collections() -> Result<()> {
    let (cluster, expected) = start(5_000, true)?;
    for server in ALL {
        let mut client = cluster.redis_at(server, "ALL")?;
        let dump = client.expect(&["DUMP", QUEUE])?;
        let dump = dump.bytes().unwrap_or_default();
        ensure!(client.call(&[b"RESTORE", &b"restored"[..], b"0", dump, b"REPLACE"])?.is_ok());
        for (command, reply) in [
            ("RENAME restored queue", "OK"),
            ("COPY board {board}:copy", "1"),
            ("RENAME {board}:copy elsewhere", "OK"),
            ("ZINTERCARD 2 board elsewhere", "5000"),
            ("RENAME elsewhere board", "OK"),
            ("OBJECT ENCODING board", "skiplist"),
            ("TYPE queue", "list"),
            ("ZRANK board element:000000004999", "4999"),
        ] {
            let got = match client.expect(&command.split(' ').collect::<Vec<_>>())? {
                Reply::Integer(number) => Some(number.to_string()),
                Reply::Status(text) => Some(text),
                other => other.text(),
            };
            ensure!(got.as_deref() == Some(reply), "{command} returned {got:?}");
        }
        expected.verify(&mut client)?;
        ensure!(texts(client.expect(&["KEYS", "*"])?)?.len() == 2);
        let document = cluster.json(server, "/v1/kv/0/queue")?.to_string();
        ensure!(document.contains(&name(4_999)), "HTTP did not return the last job");
    }
    let mut client = cluster.redis(1)?;
    client.expect(&["PEXPIRE", QUEUE, "100"])?;
    eventually("the queue expires", || {
        ensure!(client.expect(&["LLEN", QUEUE])? == Reply::Integer(0));
        Ok(())
    })?;
    ensure!(client.expect(&["RPUSH", QUEUE, "new"])? == Reply::Integer(1));
    client.expect(&["FLUSHDB"])?;
    ensure!(client.expect(&["ZCARD", BOARD])? == Reply::Integer(0));
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_unpaged_collection_at_its_memory_limit_takes_no_more_elements() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.set("node.paged_collection_bytes", 1_u64 << 40);
        server.long_timeouts();
        server.set("node.cache_bytes", 1 << 20);
    })?;
    let mut client = cluster.redis(1)?;
    let job = "j".repeat(10_000);
    let mut replies = (0..100).map(|_| client.call(&["RPUSH", QUEUE, &job]));
    let refusal = replies.find(|reply| !matches!(reply, Ok(Reply::Integer(_)))).transpose()?;
    let text = refusal.as_ref().and_then(Reply::error).unwrap_or_default();
    ensure!(text.starts_with("OOM") && text.contains("node.memory_bytes"), "{refusal:?}");
    ensure!(client.expect(&["LPOP", QUEUE])?.text().as_ref() == Some(&job));
    client.expect(&["RPUSH", QUEUE, &job]).map(drop)
}

/// A few small writes precede each event, so both keys have tails.
#[test]
#[ignore = "long"]
fn unwritten_pages_survive_a_crash_a_lost_disk_a_split_a_backup_and_a_join() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut expected = Expected(0..0);
    expected.add(&mut cluster.redis_at(1, "ALL")?, 1_500)?;
    let logged = || cluster.metric(2, "moim_storage_log_bytes_total");
    let before = logged()?;
    expected.rotate(&mut cluster.redis_at(2, "ALL")?, 20)?;
    let bytes = (logged()? - before) / 80.0;
    step!("a replica logged {bytes} bytes for each write");
    ensure!(bytes < 1_100.0, "the writes have stored their pages");

    step!("all servers crash");
    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    cluster.await_all_up(&ALL)?;
    expected.verify(&mut cluster.redis(3)?)?;
    expected.rotate(&mut cluster.redis_at(3, "ALL")?, 3)?;

    lose_disk(&cluster, 3)?;
    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;
    cluster.await_equal_replicas(&[QUEUE, BOARD])?;
    for probe in [QUEUE, BOARD].map(|key| format!("{{{key}}}probe")) {
        eventually("the new disk accepts updates", || {
            cluster.redis_at(3, "ALL")?.expect(&["INCR", &probe])
        })?;
    }
    expected.rotate(&mut cluster.redis_at(3, "ALL")?, 3)?;

    step!("one side of a split removes elements, and the other adds some");
    cluster.cut(3)?;
    cluster.await_connected(&[1, 2], 2)?;
    cluster.await_connected(&[3], 1)?;
    let mut alone = cluster.redis_at(3, "ONE")?;
    expected.verify(&mut alone)?;
    expected.add(&mut alone, 2)?;
    cluster.redis(1)?.expect(&["LPOP", QUEUE])?;
    cluster.redis(1)?.expect(&["ZPOPMIN", BOARD])?;
    expected.0.start += 1;
    cluster.heal()?;
    cluster.await_all_up(&ALL)?;
    cluster.await_equal_replicas(&[QUEUE, BOARD])?;
    expected.rotate(&mut cluster.redis_at(1, "ALL")?, 3)?;

    step!("a backup is restored into another database");
    cluster.moim(&["backup", "create", "--to", "backups", "-n", "0"])?.successful()?;
    cluster
        .moim(&["backup", "restore", "--from", "backups", "-n", "0", "--into", "1"])?
        .successful()?;
    let mut restored = cluster.redis(2)?;
    restored.expect(&["SELECT", "1"])?;
    expected.verify(&mut restored)?;

    step!("server 4 replaces server 1");
    cluster.join(&[4])?;
    cluster.leave(1)?;
    cluster.await_stable_ring(&[2, 3, 4], 3)?;
    expected.rotate(&mut cluster.redis_at(4, "ALL")?, 3)?;
    expected.verify_disk(&cluster, 4)
}
