//! Unmodified applications, on database 0 with the default settings. Each runs
//! on three servers, and again while each of the servers is killed. The programs in
//! `clients/applications` hold the assertions.

use std::process::Command;

use anyhow::{Result, ensure};
use moim_e2e::process::{Finished, run};
use moim_e2e::{Cluster, TIMEOUT, needs, step};

/// Runs the command that `make` returns with all servers, and then without each of them in turn.
fn run_with_each_server_killed(make: impl Fn(&Cluster) -> Command) -> Result<()> {
    let cluster = Cluster::start_with(3, moim_e2e::Server::long_timeouts)?;
    for killed in [&[][..], &[1], &[2], &[3]] {
        step!("killed servers: {killed:?}");
        cluster.kill(killed)?;
        let running = cluster.running();
        cluster.await_connected(&running, running.len() as u64)?;
        let finished = run(&mut make(&cluster), 10 * TIMEOUT)?.successful()?;
        ensure!(!finished.output().contains("ResponseError"), "{}", finished.output());
        cluster.call(running[0], &["FLUSHALL"])?;
        cluster.restart(killed)?;
        cluster.await_all_up(&[1, 2, 3])?;
    }
    Ok(())
}

/// Runs a program with these arguments, followed by the URL of each running server.
fn run_python(packages: &[&str], arguments: &[&str]) -> Result<()> {
    let (python, directory) = (needs::python(packages)?, needs::client_file("applications"));
    run_with_each_server_killed(|cluster| {
        let url = |server| format!("redis://{}/0", cluster.addresses(server).redis);
        let mut command = cluster.command(&python);
        command.env("PYTHONPATH", &directory).env("PYTHONDONTWRITEBYTECODE", "1");
        command.arg("-m").args(arguments).args(cluster.running().into_iter().map(url));
        command
    })
}

#[test]
#[ignore = "long"]
fn celery_runs_tasks_chains_chords_and_remote_control() -> Result<()> {
    // Celery imports `packaging` only for its Redis transport.
    run_python(&["celery", "redis", "packaging"], &["with_celery"])
}

#[test]
#[ignore = "long"]
fn huey_runs_tasks_schedules_and_pipelines() -> Result<()> {
    run_python(&["huey", "redis"], &["with_huey"])
}

#[test]
#[ignore = "long"]
fn dramatiq_runs_tasks_retries_and_pipelines() -> Result<()> {
    run_python(&["dramatiq", "redis"], &["with_dramatiq"])
}

#[test]
#[ignore = "long"]
fn rq_runs_jobs_dependencies_and_retries() -> Result<()> {
    run_python(&["rq"], &["with_rq"])
}

#[test]
#[ignore = "long"]
fn asynq_runs_schedules_retries_and_cancels_tasks() -> Result<()> {
    let source = ("main.go", include_str!("../clients/applications/with_asynq.go"));
    let download = "go mod init tasks && go get github.com/hibiken/asynq@v0.26.0";
    let directory = needs::install("asynq", &[source], download)?;
    needs::build(&directory, "go build -o tasks main.go")?;
    run_with_each_server_killed(|cluster| {
        let mut command = cluster.command(directory.join("tasks"));
        command
            .args(cluster.running().into_iter().map(|it| cluster.addresses(it).redis.to_string()));
        command
    })
}

#[test]
#[ignore = "long"]
fn redisson_announces_every_expired_entry() -> Result<()> {
    needs::program("javac")?;
    let pom = ("pom.xml", include_str!("../clients/consistent/pom.xml"));
    let download = "mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars";
    let libraries = needs::install("redisson", &[pom], download)?;
    run_with_each_server_killed(|cluster| {
        let url = |server| format!("redis://{}", cluster.addresses(server).redis);
        let mut command = cluster.command("java");
        command.args(["-XX:TieredStopAtLevel=1", "-cp"]).arg(libraries.join("jars/*"));
        command.arg(needs::client_file("redisson/Expiries.java"));
        command.args(cluster.running().into_iter().map(url));
        command
    })
}

#[test]
#[ignore = "long"]
fn bullmq_runs_jobs_and_flows_and_reports_their_events() -> Result<()> {
    let modules = needs::node_modules(&["bullmq", "ioredis"])?;
    run_with_each_server_killed(|cluster| {
        let url = |server| format!("redis://{}/0", cluster.addresses(server).redis);
        let mut command = cluster.command("node");
        command.env("NODE_PATH", &modules).arg(needs::client_file("applications/with_bullmq.js"));
        command.args(cluster.running().into_iter().map(url));
        command
    })
}

/// Runs a program of `clients/applications` with these arguments, followed by the URL of each
/// running server.
fn run_script(interpreter: &str, file: &str, arguments: &[&str]) -> Result<()> {
    let file = needs::client_file("applications").join(file);
    run_with_each_server_killed(|cluster| {
        let url = |server| format!("redis://{}/0", cluster.addresses(server).redis);
        let mut command = cluster.command(interpreter);
        command.arg(&file).args(arguments).args(cluster.running().into_iter().map(url));
        command
    })
}

#[test]
#[ignore = "long"]
fn sidekiq_runs_jobs_schedules_retries_and_remote_control() -> Result<()> {
    needs::program("sidekiq")?;
    run_script("ruby", "with_sidekiq.rb", &[])
}

fn run_laravel(part: &str) -> Result<()> {
    let probe = "require 'Illuminate/autoload.php'; new Redis();";
    let found = run(Command::new("php").args(["-r", probe]), TIMEOUT);
    needs::available("PHP with Laravel and phpredis", found.and_then(Finished::successful))?;
    run_script("php", "with_laravel.php", &[part])
}

#[test]
#[ignore = "long"]
fn laravel_runs_queued_jobs_chains_and_retries() -> Result<()> {
    run_laravel("queue")
}

#[test]
#[ignore = "long"]
fn laravel_flushes_its_cache_by_tag() -> Result<()> {
    run_laravel("cache")
}

#[test]
#[ignore = "long"]
fn django_channels_sends_to_channels_and_groups() -> Result<()> {
    run_python(&["channels-redis"], &["with_channels", "core"])?;
    run_python(&["channels-redis"], &["with_channels", "pubsub"])
}

#[test]
#[ignore = "long"]
fn the_moving_window_of_limits_admits_exactly_its_limit() -> Result<()> {
    run_python(&["limits", "redis"], &["with_limits"])
}

/// `MOIM_E2E_REQUESTS` sets another number of requests than the default of 100,000.
#[test]
#[ignore = "long"]
fn redis_benchmark_runs_all_its_tests() -> Result<()> {
    needs::program("redis-benchmark")?;
    run_with_each_server_killed(|cluster| {
        let port = cluster.addresses(cluster.running()[0]).redis.port();
        let mut command = cluster.command("redis-benchmark");
        // It exits with an error at the first error reply.
        command.args(["-q", "-p", &port.to_string()]);
        if let Ok(requests) = std::env::var("MOIM_E2E_REQUESTS") {
            command.args(["-n", &requests]);
        }
        command
    })
}
