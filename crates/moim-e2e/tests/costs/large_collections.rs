//! Runs the same jobs on a sorted set and a stream of two sizes. It compares the bytes that the jobs log, and prints their
//! processor time. `MOIM_E2E_ELEMENTS` sets the larger size of the release check, 500,000 by default.

use anyhow::{Result, bail, ensure};
use moim_e2e::{Cluster, Reply};

use crate::costs::{ALL, meter};

struct Jobs {
    cluster: Cluster,
    size: usize,
    /// The bytes that each job on a few elements has logged.
    logged: Vec<(&'static str, f64)>,
}

impl Jobs {
    fn call(&self, line: &str) -> Result<Reply> {
        self.cluster.call(1, &line.split(' ').collect::<Vec<_>>())
    }

    fn filled(size: usize) -> Result<Self> {
        let cluster = Cluster::start_with(3, |server| {
            server.long_timeouts();
            server.set("node.memory_bytes", 1 << 30);
        })?;
        let add =
            "for it = ARGV[1], ARGV[1] + 999 do redis.call('XADD', KEYS[1], '*', 'job', it) end";
        let jobs = Self { cluster, size, logged: Vec::new() };
        for first in (0..size).step_by(5_000) {
            let pairs: Vec<_> =
                (first..size.min(first + 5_000)).map(|it| format!("{it} m{it:012}")).collect();
            jobs.call(&format!("ZADD board {}", pairs.join(" ")))?;
        }
        for first in (0..size / 10 * 3).step_by(1_000) {
            jobs.cluster.call(1, &["EVAL", add, "1", "stream", &first.to_string()])?;
        }
        jobs.call("XGROUP CREATE stream workers 0")?;
        for _ in 0..size / 10_000 {
            jobs.call("XREADGROUP GROUP workers one COUNT 1000 STREAMS stream >")?;
        }
        jobs.cluster.await_equal_replicas(&["board", "stream"])?;
        Ok(jobs)
    }

    fn restart(&self) -> Result<()> {
        ALL.into_iter().try_for_each(|server| self.cluster.stop(server))?;
        self.cluster.start_founders()
    }

    /// Runs commands one after the other. `N` stands for the number of a member.
    fn small(&mut self, what: &'static str, count: u16, line: &str) -> Result<()> {
        let line = |at: usize| line.replace('N', &format!("{:012}", at * 7_919 % self.size));
        let bytes =
            meter::commands(&self.cluster, &format!("{what} at {}", self.size), count, line)?;
        self.logged.push((what, bytes * f64::from(count)));
        Ok(())
    }

    fn stall<T>(&self, what: &str, job: impl FnOnce() -> Result<T>) -> Result<T> {
        meter::stall(&self.cluster, &format!("{what} at {}", self.size), || {
            let result = job()?;
            self.cluster.await_equal_replicas(&["board", "stream"])?;
            Ok(result)
        })
    }

    fn large(&self, line: &str, expected: usize) -> Result<()> {
        let reply = self.stall(line, || self.call(line))?;
        ensure!(reply == Reply::Integer(expected.try_into()?), "{line} returned {reply}");
        Ok(())
    }

    fn merge(&self) -> Result<()> {
        self.cluster.cut(3)?;
        self.cluster.await_connected(&[1, 2], 2)?;
        self.cluster.await_connected(&[3], 1)?;
        (0..10).try_for_each(|at| {
            self.call(&format!("ZINCRBY board 1 m{:012}", at * self.size / 10)).map(drop)
        })?;
        self.cluster.redis_at(3, "ONE")?.expect(&["ZINCRBY", "board", "1", "m000000000000"])?;
        self.stall("merging ten writes with one", || self.cluster.heal())?;
        ensure!(self.call("ZSCORE board m000000000000")?.text().as_deref() == Some("2"));
        Ok(())
    }
}

fn run_jobs(size: usize) -> Result<Vec<(&'static str, f64)>> {
    let mut jobs = Jobs::filled(size)?;
    jobs.merge()?;
    jobs.restart()?;
    jobs.small("the first ZADD after a restart", 1, "zadd board N.5 mN")?;
    jobs.small("the first XPENDING", 1, "xpending stream workers")?;
    jobs.small("a cold ZRANK", 50, "zrank board mN")?;
    jobs.small("a cold ZSCAN", 50, "zscan board N000000000 count 10")?;
    jobs.small("a cold ZADD", 300, "zadd board N.1 mN")?;
    jobs.small("a warm ZADD", 300, "zadd board N.2 mN")?;
    jobs.small("a warm ZRANK", 300, "zrank board mN")?;
    jobs.small("EXPIRE", 10, "expire board 1N")?;
    jobs.small("RENAME", 1, "rename board {board}:old")?;
    jobs.call("RENAME {board}:old board")?;
    if size > 1 << 17 {
        let union =
            || Ok(jobs.cluster.redis(1)?.call(&["ZUNIONSTORE", "{board}:copy", "1", "board"])?);
        ensure!(jobs.stall("a rejected ZUNIONSTORE", union)?.error_code() == Some("TOOLARGE"));
    }
    jobs.large("XTRIM stream MAXLEN 10", (size / 10 * 3).next_multiple_of(1_000) - 10)?;
    let removed = size / 5 * 3;
    jobs.large(&format!("ZREMRANGEBYRANK board 0 {}", removed - 1), removed)?;
    let named: Vec<_> = (removed..size).step_by(20).map(|it| format!("m{it:012}")).collect();
    let line = format!("ZREM board {}", named.join(" "));
    jobs.stall("ZREM of a fiftieth", || jobs.call(&line))?;
    jobs.stall("ZPOPMIN of a tenth", || jobs.call(&format!("ZPOPMIN board {}", size / 10)))?;
    let Reply::Integer(left) = jobs.call("ZCARD board")? else { bail!("ZCARD has failed") };
    jobs.large("ZREMRANGEBYRANK board 0 -101", usize::try_from(left)? - 100)?;
    Ok(jobs.logged)
}

fn compare_with_a_tenth(size: usize) -> Result<()> {
    /// The log is written in whole sectors, and background jobs write to it too.
    const NOISE_BYTES: f64 = 65_536.0;
    for ((what, small), (_, large)) in run_jobs(size / 10)?.into_iter().zip(run_jobs(size)?) {
        ensure!(large <= 3.0 * small + NOISE_BYTES, "{what} has logged {small} and {large} bytes");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn small_jobs_log_little_more_on_a_medium_collection() -> Result<()> {
    compare_with_a_tenth(25_000)
}

#[test]
#[ignore = "release, alone"]
fn small_jobs_log_at_most_three_times_as_much_at_ten_times_the_size() -> Result<()> {
    compare_with_a_tenth(
        std::env::var("MOIM_E2E_ELEMENTS").map_or(Ok(500_000), |text| text.parse())?,
    )
}
