//! Prints the processor time that jobs take on the servers.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;
use std::{fs, thread};

use anyhow::Result;
use moim_e2e::{Cluster, step};

use crate::costs::ALL;

/// The processor time of each thread of the running servers, by its directory.
struct Times(BTreeMap<std::path::PathBuf, Duration>);

impl Times {
    fn of(cluster: &Cluster, servers: &[u16]) -> Result<Self> {
        let mut times = BTreeMap::new();
        for &server in servers {
            for task in fs::read_dir(format!("/proc/{}/task", cluster.pid(server)?))?.flatten() {
                let text = fs::read_to_string(task.path().join("schedstat")).unwrap_or_default();
                let ns = text.split(' ').next().and_then(|it| it.parse().ok());
                times.extend(ns.map(|ns| (task.path(), Duration::from_nanos(ns))));
            }
        }
        Ok(Self(times))
    }

    fn since(self, before: &Self) -> impl Iterator<Item = Duration> {
        self.0.into_iter().map(|(task, time)| {
            time.saturating_sub(before.0.get(&task).copied().unwrap_or_default())
        })
    }
}

/// Sends commands one after the other, and prints the average cost. Returns the bytes that one command logs on one server.
pub(crate) fn commands(
    cluster: &Cluster,
    what: &str,
    count: u16,
    line: impl Fn(usize) -> String,
) -> Result<f64> {
    let logged = || cluster.metric(1, "moim_storage_log_bytes_total");
    let (mut client, logged_before) = (cluster.redis(1)?, logged()?);
    let before = Times::of(cluster, &ALL)?;
    for at in 1..=usize::from(count) {
        client.expect(&line(at).split(' ').collect::<Vec<_>>())?;
    }
    let time = Times::of(cluster, &ALL)?.since(&before).sum::<Duration>() / count.into();
    let bytes = (logged()? - logged_before) / f64::from(count);
    step!("cost of {what}: {time:.2?} on all servers, {bytes:.0} bytes logged on one");
    Ok(bytes)
}

/// Runs a job. Prints the most processor time that a thread of each server has used while a `PING` waited there.
pub(crate) fn stall<T>(
    cluster: &Cluster,
    what: &str,
    job: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let is_done = &OnceLock::new();
    let probe = |server| -> Result<Duration> {
        let (mut client, mut longest) = (cluster.redis(server)?, Duration::ZERO);
        let mut before = Times::of(cluster, &[server])?;
        while is_done.get().is_none() {
            thread::sleep(Duration::from_millis(5));
            client.expect(&["PING"])?;
            longest = Times::of(cluster, &[server])?.since(&before).fold(longest, Duration::max);
            before = Times::of(cluster, &[server])?;
        }
        Ok(longest)
    };
    let before = Times::of(cluster, &ALL)?;
    thread::scope(|scope| {
        let probes = ALL.map(|server| scope.spawn(move || probe(server)));
        let result = job();
        is_done.get_or_init(|| ());
        let stalls = probes.into_iter().map(|it| it.join().expect("a probe does not panic"));
        let stalls = stalls.collect::<Result<Vec<_>>>()?;
        let time: Duration = Times::of(cluster, &ALL)?.since(&before).sum();
        step!("cost of {what}: {time:.2?} on all servers, stalls of {stalls:.0?}");
        result
    })
}
