//! A list that is larger than the memory of a server, and a bitmap of 512 MiB.
//!
//! `MOIM_E2E_COLLECTION_MB` sets the size of the list in the release check. The default is three times the memory budget.

use std::ops::Range;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, eventually, step, wait_until_within};

use crate::consistent::{NAMESPACE, check, connect};

const MEMORY_BYTES: u64 = 128 << 20;
const JOB_BYTES: usize = 50_000;

/// The jobs in one command.
const BATCH: usize = 16;

/// The limit for anything that copies the list.
const COPY_TIME: Duration = Duration::from_mins(30);

const COPIES: &str = "moim_groups_copied_total";

fn job(number: usize) -> String {
    format!("{number:010}{}", ".".repeat(JOB_BYTES - 10))
}

fn number(client: &mut Connection, words: &[&str]) -> Result<usize> {
    match client.expect(words)? {
        Reply::Integer(number) => Ok(number.try_into()?),
        other => Ok(other.text().context("the reply has no number")?.parse()?),
    }
}

/// The numbers of the jobs in the list. The key `end` has the end of that range.
struct Jobs(Range<usize>);

impl Jobs {
    /// Appends jobs. The script does nothing if it has already run, so any error can be retried.
    fn push(&mut self, client: &mut Connection, count: usize) -> Result<()> {
        let script = "if tonumber(redis.call('GET', KEYS[2]) or 0) < tonumber(ARGV[1]) then \
                      redis.call('RPUSH', KEYS[1], unpack(ARGV, 2)) redis.call('SET', KEYS[2], ARGV[1]) end";
        let (jobs, end) =
            ((self.0.end..self.0.end + count).map(job), (self.0.end + count).to_string());
        let words: Vec<_> = ["EVAL", script, "2", "jobs", "end", &end]
            .map(str::to_owned)
            .into_iter()
            .chain(jobs)
            .collect();
        self.0.end += count;
        eventually("the jobs are pushed", || {
            let reply = client.call(&words)?;
            ensure!(reply.error().is_none(), "{reply}");
            Ok(())
        })
    }

    fn push_until(
        &mut self,
        client: &mut Connection,
        what: &str,
        mut is_done: impl FnMut() -> Result<bool>,
    ) -> Result<()> {
        wait_until_within(COPY_TIME, what, || self.push(client, 1).and_then(|()| is_done()))
    }

    /// Reads every job.
    fn verify(&self, client: &mut Connection) -> Result<()> {
        eventually("the list has its length", || {
            let length = number(client, &["LLEN", "jobs"])?;
            ensure!(length == self.0.len(), "the list has {length} jobs instead of {:?}", self.0);
            Ok(())
        })?;
        for rank in (0..self.0.len()).step_by(BATCH) {
            let reply = client.expect(&[
                "LRANGE",
                "jobs",
                &rank.to_string(),
                &(rank + BATCH - 1).to_string(),
            ])?;
            let expected = self.0.clone().skip(rank).take(BATCH).map(|it| Some(job(it)));
            let is_right =
                matches!(reply, Reply::Array(jobs) if jobs.iter().map(Reply::text).eq(expected));
            ensure!(is_right, "the jobs from rank {rank} differ");
        }
        Ok(())
    }
}

/// Checks the peak memory of the running servers. The mapped executable does not count, because an unoptimised one is very large.
fn check_memory(cluster: &Cluster, phase: &str) -> Result<()> {
    let mut peaks = Vec::new();
    for server in cluster.running() {
        let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(server)?))?;
        let mib = |name| {
            let kib = status.split_whitespace().skip_while(|word| *word != name).nth(1);
            anyhow::Ok(kib.context("the kernel does not report the memory")?.parse::<u64>()? >> 10)
        };
        peaks.push(mib("VmHWM:")? - mib("RssFile:")?);
    }
    step!("{phase}: peak memory {peaks:?} MiB");
    ensure!(peaks.iter().all(|mib| mib << 20 <= MEMORY_BYTES * 3 / 2), "{phase}: {peaks:?} MiB");
    Ok(())
}

fn is_ready(cluster: &Cluster, server: u16) -> bool {
    cluster.get(server, "/readyz").is_ok_and(|response| response.status == 200)
}

/// Returns the servers in this order: the leader, the other two owners, and the server without the group.
fn roles(cluster: &Cluster) -> Result<[u16; 4]> {
    let rank = |server| {
        let is_zero = |name| cluster.metric(server, name).map(|it| it < 1.0);
        anyhow::Ok((is_zero("moim_groups_led")?, is_zero("moim_groups_log_bytes")?, server))
    };
    let mut ranks = [rank(1)?, rank(2)?, rank(3)?, rank(4)?];
    ranks.sort_unstable();
    Ok(ranks.map(|(.., server)| server))
}

/// Empties the disk of `owner`. During its copy, first that server is killed, and then `other`.
fn lose_disk(
    cluster: &Cluster,
    jobs: &mut Jobs,
    client: &mut Connection,
    owner: u16,
    other: u16,
) -> Result<()> {
    let directory = cluster.directory(owner);
    let identity = fs::read(directory.join("identity.toml"))?;
    cluster.kill(&[owner])?;
    fs::remove_dir_all(&directory)?;
    fs::create_dir(&directory)?;
    fs::write(directory.join("identity.toml"), identity)?;
    cluster.launch(owner)?;
    let part_bytes = f64::from(u32::try_from(jobs.0.len() * JOB_BYTES / 8)?);
    for victim in [owner, other] {
        jobs.push_until(client, "a part of the group is copied", || {
            Ok(cluster
                .metric(owner, "moim_storage_log_bytes_total")
                .is_ok_and(|bytes| bytes > part_bytes)
                || is_ready(cluster, owner))
        })?;
        check_memory(cluster, &format!("server {victim} is killed during the copy"))?;
        cluster.kill(&[victim])?;
        cluster.launch(victim)?;
    }
    jobs.push_until(client, "the copy ends", || {
        Ok(is_ready(cluster, owner) && is_ready(cluster, other))
    })?;
    check_memory(cluster, "the copy has ended")
}

/// Restores a backup on a server of its own. The list must match the key `end`, because the backup is a snapshot.
fn verify_backup(place: &str, end_min: usize) -> Result<()> {
    let target = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", MEMORY_BYTES);
        server.flag("--namespace", format!("{NAMESPACE}:mode=consistent,slots=one,n=1"));
    })?;
    let restore = ["backup", "restore", "--from", place, "-n", NAMESPACE, "--into", NAMESPACE];
    target.spawn_moim(1, &restore)?.wait(COPY_TIME)?.successful()?;
    let mut client = connect(&target, 1)?;
    let end = number(&mut client, &["GET", "end"])?;
    ensure!(end >= end_min, "the backup ends at job {end}");
    Jobs(0..end).verify(&mut client)?;
    ensure!(number(&mut client, &["BITPOS", "bits", "1"])? == 4_294_967_295);
    check_memory(&target, "the backup is restored")
}

fn survive_faults_and_a_backup(megabytes: usize) -> Result<()> {
    let cluster = Cluster::start_with(4, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", MEMORY_BYTES);
        server.flag("--namespace", format!("{NAMESPACE}:mode=consistent,slots=one,n=3"));
    })?;
    let (mut jobs, mut client) = (Jobs(0..0), connect(&cluster, 1)?);
    while jobs.0.len() * JOB_BYTES < megabytes * 1_000_000 {
        jobs.push(&mut client, BATCH)?;
    }
    check_memory(&cluster, "the list is written")?;

    let [leader, second, third, outsider] = roles(&cluster)?;
    let mut client = connect(&cluster, outsider)?;
    cluster.kill(&[leader])?;
    // These writes are larger than the log in memory, and much smaller than the list.
    (0..(megabytes / 4).min(40)).try_for_each(|_| jobs.push(&mut client, BATCH))?;
    cluster.launch(leader)?;
    jobs.push_until(&mut client, "the old leader is back", || Ok(is_ready(&cluster, leader)))?;
    ensure!(cluster.metric(leader, COPIES)? < 1.0, "the old leader has copied the whole group");
    check_memory(&cluster, "the old leader has caught up")?;

    // The first owner leads again after its copy, so it serves the next reads from that copy.
    lose_disk(&cluster, &mut jobs, &mut client, leader, second)?;
    jobs.verify(&mut client)?;

    let (place, end_min) = (cluster.root().join("backup").display().to_string(), jobs.0.end);
    let create = |server, place| {
        cluster.spawn_moim(server, &["backup", "create", "--to", place, "-n", NAMESPACE])
    };
    client.expect(&["SETBIT", "bits", "4294967295", "1"])?;
    let mut backup = create(third, &place)?;
    jobs.push_until(&mut client, "the backup ends", || {
        thread::sleep(Duration::from_millis(200));
        Ok(!backup.is_running()?)
    })?;
    backup.wait(COPY_TIME)?.successful()?;
    check_memory(&cluster, "an owner has saved the busy list")?;
    create(outsider, "second-backup")?.wait(COPY_TIME)?.successful()?;
    check_memory(&cluster, "a server without the group has saved the list")?;

    check(&mut client, "RENAME jobs old", "OK")?;
    check(&mut client, "LTRIM old -100 -1", "OK")?;
    check(&mut client, "RENAME old jobs", "OK")?;
    Jobs(jobs.0.end - 100..jobs.0.end).verify(&mut client)?;
    check_memory(&cluster, "the list is trimmed")?;
    cluster.kill(&cluster.running())?;
    verify_backup(&place, end_min)
}

#[test]
#[ignore = "long"]
fn a_long_list_survives_a_failover_a_lost_disk_and_a_backup() -> Result<()> {
    survive_faults_and_a_backup(64)
}

#[test]
#[ignore = "release, alone"]
fn a_list_larger_than_memory_survives_a_failover_a_lost_disk_and_a_backup() -> Result<()> {
    survive_faults_and_a_backup(
        std::env::var("MOIM_E2E_COLLECTION_MB").map_or(Ok(400), |it| it.parse())?,
    )
}
