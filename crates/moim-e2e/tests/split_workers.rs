//! The workers of job queues live through a split, and finish every job. Logins work on both sides with the preset `sessions`.
//! Moim and the libraries have their default settings, except that the connection of RQ retries.
//! RQ and Celery wait for a job when the split begins, because a transaction that is under way then gets `TIMEOUT`, and they exit.
//!
//! Four servers split into halves, so each key lacks a majority on one side. Each side has a worker. The jobs write
//! their numbers to files, so the check does not depend on the store.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::process::{Background, run};
use moim_e2e::{Cluster, TIMEOUT, needs, step, wait_until};

const SIDES: [[u16; 2]; 2] = [[1, 2], [3, 4]];
/// The servers that the two workers use.
const WORKERS: [u16; 2] = [1, 3];
const SPLIT: Duration = Duration::from_secs(30);
/// The jobs that keep the workers busy when the split begins. A job takes half a second.
const JOBS: u32 = 60;
/// The wait for the last transactions of an idle worker. It also passes Celery's first check for lost tasks.
const SETTLING: Duration = Duration::from_secs(12);
/// The number of jobs in each batch after the split.
const BATCH: u32 = 20;

/// Makes a command of a library for a Redis URL.
type Program<'a> = &'a dyn Fn(&Cluster, &str) -> Command;

fn url(cluster: &Cluster, server: u16) -> String {
    format!("redis://{}/0", cluster.addresses(server).redis)
}

/// The jobs that the worker of a server has finished.
fn done_by(cluster: &Cluster, server: u16) -> Vec<u32> {
    let text = fs::read_to_string(cluster.root().join(format!("done-{server}")));
    text.unwrap_or_default().lines().filter_map(|line| line.parse().ok()).collect()
}

fn missing(cluster: &Cluster, jobs: u32) -> Vec<u32> {
    let done: BTreeSet<_> = WORKERS.iter().flat_map(|&server| done_by(cluster, server)).collect();
    (0..jobs).filter(|job| !done.contains(job)).collect()
}

fn split_under(
    cluster: &Cluster,
    workers: &mut [Background],
    producer: Program<'_>,
    backlog: u32,
) -> Result<()> {
    let enqueue = |jobs: Range<u32>| {
        let mut command = producer(cluster, &url(cluster, 2));
        run(command.args(jobs.map(|job| job.to_string())), TIMEOUT)?.successful()
    };
    let mut ensure_alive = || workers.iter_mut().try_for_each(Background::ensure_running);
    let have_worked =
        |first| WORKERS.iter().all(|&it| done_by(cluster, it).iter().any(|&job| job >= first));
    // Adds jobs until both workers have finished a new one. Returns the number of all jobs.
    let mut await_both_workers = |first: u32| {
        let mut jobs = first;
        wait_until("both workers take jobs", || {
            ensure_alive()?;
            if missing(cluster, jobs).iter().all(|&job| job < first) && !have_worked(first) {
                enqueue(jobs..jobs + BATCH)?;
                jobs += BATCH;
            }
            Ok(have_worked(first))
        })
        .map(|()| jobs)
    };
    let first = await_both_workers(0)?;
    if backlog > 0 {
        enqueue(first..first + backlog)?;
    } else {
        wait_until("the workers are idle", || Ok(missing(cluster, first).is_empty()))?;
        thread::sleep(SETTLING);
    }

    cluster.network().cut(&SIDES[0], &SIDES[1])?;
    thread::sleep(SPLIT);
    cluster.network().heal()?;
    cluster.await_all_up(&cluster.founders())?;

    let jobs = await_both_workers(first + backlog)?;
    let finished = wait_until("every job is finished", || {
        ensure_alive().map(|()| missing(cluster, jobs).is_empty())
    });
    ensure!(finished.is_ok(), "jobs {:?} are missing: {finished:?}", missing(cluster, jobs));
    Ok(())
}

fn workers_live_through_a_split(
    worker: Program<'_>,
    producer: Program<'_>,
    backlog: u32,
) -> Result<()> {
    let cluster = Cluster::in_namespaces(4, 4)?;
    cluster.start_founders()?;
    let start = |&server: &u16| {
        let mut command = worker(&cluster, &url(&cluster, server));
        Background::start(command.env("DONE_FILE", format!("done-{server}")))
    };
    let mut workers = WORKERS.iter().map(start).collect::<Result<Vec<_>>>()?;
    let outcome = split_under(&cluster, &mut workers, producer, backlog);
    for (server, worker) in WORKERS.into_iter().zip(&workers) {
        let (jobs, output) = (done_by(&cluster, server), worker.stdout()? + &worker.stderr()?);
        step!("the worker of server {server} finished {jobs:?}, and logged:\n{output}");
    }
    outcome
}

/// Installs Python packages, and returns a function that makes the command for a module and its arguments.
fn python(packages: &[&str]) -> Result<impl Fn(&Cluster, &[&str]) -> Command> {
    let (python, directory) = (needs::python(packages)?, needs::client_file("applications"));
    Ok(move |cluster: &Cluster, words: &[&str]| {
        let mut command = cluster.command(&python);
        command.env("PYTHONPATH", &directory).env("PYTHONDONTWRITEBYTECODE", "1");
        command.arg("-m").args(words);
        command
    })
}

#[test]
#[ignore = "release, timed"]
fn rq_workers_finish_every_job_after_a_split() -> Result<()> {
    let python = python(&["rq"])?;
    let rq = |cluster: &Cluster, url: &str| python(cluster, &["split_rq", url]);
    workers_live_through_a_split(&rq, &rq, 0)
}

#[test]
#[ignore = "release, timed"]
fn celery_workers_finish_every_job_after_a_split() -> Result<()> {
    // Celery imports `packaging` only for its Redis transport.
    let python = python(&["celery", "redis", "packaging"])?;
    let worker = |cluster: &Cluster, url: &str| {
        // Workers on one host need different names. The default concurrency depends on the machine.
        let name = format!("--hostname=worker-{}@%h", fastrand::u32(..));
        python(cluster, &["celery", "-A", "split_celery", "-b", url, "worker", "-c", "1", &name])
    };
    workers_live_through_a_split(
        &worker,
        &|cluster, url| python(cluster, &["split_celery", url]),
        0,
    )
}

#[test]
#[ignore = "release, timed"]
fn bullmq_workers_finish_every_job_after_a_split() -> Result<()> {
    let modules = needs::node_modules(&["bullmq", "ioredis"])?;
    let node = |cluster: &Cluster, url: &str| {
        let mut command = cluster.command("node");
        command.env("NODE_PATH", &modules);
        command.arg(needs::client_file("applications/split_bullmq.js")).arg(url);
        command
    };
    workers_live_through_a_split(&node, &node, JOBS)
}

/// Django checks that a new key is unused. With four servers, each side has a copy of every key.
#[test]
#[ignore = "release"]
fn django_and_flask_log_in_on_both_sides_of_a_split() -> Result<()> {
    let python = python(&["django", "flask-session", "redis"])?;
    let cluster = Cluster::in_namespaces(4, 4)?;
    cluster.configure_all(|server| server.flag("--namespace", "0:preset=sessions"));
    cluster.start_founders()?;
    cluster.network().cut(&SIDES[0], &SIDES[1])?;
    cluster.await_connected(&cluster.founders(), 2)?;
    for server in WORKERS {
        let mut logins = python(&cluster, &["split_logins", &url(&cluster, server)]);
        run(&mut logins, TIMEOUT)?.successful()?;
    }
    Ok(())
}
