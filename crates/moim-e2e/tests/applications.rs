//! Unmodified applications, on database 0 with the default settings. Each runs on three and on six servers, and again
//! while a server is down. The programs in `clients` hold the assertions.
//!
//! `MOIM_E2E_SERVERS` selects one size of cluster. `MOIM_E2E_KILLS` sets the number of runs with a killed server.

use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::process::{Finished, run};
use moim_e2e::{Cluster, Reply, TIMEOUT, needs, step, wait_until};

const DOWNLOAD_JARS: &str =
    "mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars";

fn variable(name: &str) -> Result<Option<u16>> {
    Ok(std::env::var(name).ok().map(|value| value.parse()).transpose()?)
}

/// Runs the command that `make` returns with all servers, and then without single servers in turn.
fn run_on_clusters(make: impl Fn(&Cluster) -> Command) -> Result<()> {
    for servers in variable("MOIM_E2E_SERVERS")?.map_or_else(|| vec![3, 6], |only| vec![only]) {
        step!("{servers} servers");
        let cluster = Cluster::start_with(servers, moim_e2e::Server::long_timeouts)?;
        run_once(&cluster, &make)?;
        let kills = variable("MOIM_E2E_KILLS")?.unwrap_or(if servers == 3 { 3 } else { 1 });
        for killed in 1..=kills {
            await_old_messages(&cluster, killed)?;
            cluster.kill(&[killed])?;
            run_once(&cluster, &make)?;
            cluster.restart(&[killed])?;
            cluster.await_all_up(&cluster.founders())?;
        }
    }
    Ok(())
}

/// Waits until the peers know that a server has sent the messages of the last run.
///
/// They would otherwise repeat those messages after its crash. A server that has just restarted
/// cannot recognise them as duplicates, and would disconnect the subscribers of the next run.
fn await_old_messages(cluster: &Cluster, server: u16) -> Result<()> {
    // The peers must hear the server more than 250 ms after its last step.
    thread::sleep(Duration::from_millis(500));
    cluster.call(server, &["PUBLISH", "nobody", ""]).map(drop)
}

/// Runs the command, and then removes its keys and its setting for notifications.
fn run_once(cluster: &Cluster, make: impl Fn(&Cluster) -> Command) -> Result<()> {
    let running = cluster.running();
    step!("running servers: {running:?}");
    cluster.await_connected(&running, running.len() as u64)?;
    let finished = run(&mut make(cluster), 10 * TIMEOUT)?.successful()?;
    ensure!(!finished.output().contains("ResponseError"), "{}", finished.output());
    wait_until("the subscribers have gone", || {
        Ok(cluster.call(running[0], &["PUBSUB", "CHANNELS"])? == Reply::Array(Vec::new()))
    })?;
    cluster.call(running[0], &["CONFIG", "SET", "notify-keyspace-events", ""])?;
    cluster.call(running[0], &["FLUSHALL"]).map(drop)
}

fn ports(cluster: &Cluster) -> impl Iterator<Item = String> {
    cluster.running().into_iter().map(|server| cluster.addresses(server).redis.port().to_string())
}

/// Runs a program with these arguments, followed by the URL of each running server.
fn run_python(packages: &[&str], arguments: &[&str]) -> Result<()> {
    let (python, directory) = (needs::python(packages)?, needs::client_file("applications"));
    run_on_clusters(|cluster| {
        let url = |server| format!("redis://{}/0", cluster.addresses(server).redis);
        let mut command = cluster.command(&python);
        command.env("PYTHONPATH", &directory).env("PYTHONDONTWRITEBYTECODE", "1");
        command.arg("-m").args(arguments).args(cluster.running().into_iter().map(url));
        command
    })
}

#[test]
#[ignore = "release"]
fn celery_runs_tasks_chains_chords_and_remote_control() -> Result<()> {
    // Celery imports `packaging` only for its Redis transport.
    run_python(&["celery", "redis", "packaging"], &["with_celery"])
}

#[test]
#[ignore = "release"]
fn huey_runs_tasks_schedules_and_pipelines() -> Result<()> {
    run_python(&["huey", "redis"], &["with_huey"])
}

#[test]
#[ignore = "release"]
fn dramatiq_runs_tasks_retries_and_pipelines() -> Result<()> {
    run_python(&["dramatiq", "redis"], &["with_dramatiq"])
}

#[test]
#[ignore = "release"]
fn rq_runs_jobs_dependencies_and_retries() -> Result<()> {
    run_python(&["rq"], &["with_rq"])
}

#[test]
#[ignore = "release"]
fn asynq_runs_schedules_retries_and_cancels_tasks() -> Result<()> {
    let source = ("main.go", include_str!("../clients/applications/with_asynq.go"));
    let download = "go mod init tasks && go get github.com/hibiken/asynq@v0.26.0";
    let directory = needs::install("asynq", &[source], download)?;
    needs::build(&directory, "go build -o tasks main.go")?;
    run_on_clusters(|cluster| {
        let mut command = cluster.command(directory.join("tasks"));
        command
            .args(cluster.running().into_iter().map(|it| cluster.addresses(it).redis.to_string()));
        command
    })
}

#[test]
#[ignore = "release"]
fn redisson_announces_every_expired_entry() -> Result<()> {
    needs::program("javac")?;
    let pom = ("pom.xml", include_str!("../clients/consistent/pom.xml"));
    let libraries = needs::install("redisson", &[pom], DOWNLOAD_JARS)?;
    run_on_clusters(|cluster| {
        let url = |server| format!("redis://{}", cluster.addresses(server).redis);
        let mut command = cluster.command("java");
        command.args(["-XX:TieredStopAtLevel=1", "-cp"]).arg(libraries.join("jars/*"));
        command.arg(needs::client_file("redisson/Expiries.java"));
        command.args(cluster.running().into_iter().map(url));
        command
    })
}

/// Installs Spring Session, and returns a function that makes its command for a database.
pub(crate) fn spring_session(repository: &str) -> Result<impl Fn(&Cluster, &str) -> Command> {
    needs::program("javac")?;
    let pom = ("pom.xml", include_str!("../clients/spring_session/pom.xml"));
    let libraries = needs::install("spring-session", &[pom], DOWNLOAD_JARS)?;
    Ok(move |cluster: &Cluster, database: &str| {
        let mut command = cluster.command("java");
        command.args(["-XX:TieredStopAtLevel=1", "-cp"]).arg(libraries.join("jars/*"));
        command
            .arg(needs::client_file("spring_session/Sessions.java"))
            .args([repository, database])
            .args(ports(cluster));
        command
    })
}

fn run_spring_session(repository: &str) -> Result<()> {
    let spring = spring_session(repository)?;
    run_on_clusters(|cluster| spring(cluster, "0"))
}

#[test]
#[ignore = "release"]
fn spring_session_shares_renames_and_expires_sessions() -> Result<()> {
    run_spring_session("default")
}

#[test]
#[ignore = "release"]
fn spring_session_finds_indexed_sessions_and_reports_their_end() -> Result<()> {
    run_spring_session("indexed")
}

#[test]
#[ignore = "release"]
fn socket_io_reaches_the_clients_of_all_servers() -> Result<()> {
    let script = "npm install --no-fund --no-audit socket.io socket.io-client @socket.io/redis-adapter redis";
    let directory = needs::install("node-socket-io", &[("package.json", "{}")], script)?;
    run_on_clusters(|cluster| {
        let mut command = cluster.command("node");
        command.env("NODE_PATH", directory.join("node_modules"));
        command.arg(needs::client_file("socket_io.js")).args(ports(cluster));
        command
    })
}

fn run_node(packages: &[&str], file: &str) -> Result<()> {
    let modules = needs::node_modules(packages)?;
    run_on_clusters(|cluster| {
        let url = |server| format!("redis://{}/0", cluster.addresses(server).redis);
        let mut command = cluster.command("node");
        command.env("NODE_PATH", &modules).arg(needs::client_file("applications").join(file));
        command.args(cluster.running().into_iter().map(url));
        command
    })
}

#[test]
#[ignore = "release"]
fn bullmq_runs_jobs_and_flows_and_reports_their_events() -> Result<()> {
    run_node(&["bullmq", "ioredis"], "with_bullmq.js")
}

#[test]
#[ignore = "release"]
fn bull_runs_jobs_with_priorities_delays_and_retries() -> Result<()> {
    run_node(&["bull@4.16.5"], "with_bull.js")
}

#[test]
#[ignore = "release"]
fn bee_queue_runs_jobs_with_delays_and_retries() -> Result<()> {
    run_node(&["bee-queue@2.0.0"], "with_bee_queue.js")
}

#[test]
#[ignore = "release"]
fn node_resque_runs_queues_schedules_and_failures() -> Result<()> {
    run_node(&["node-resque@9.8.0"], "with_node_resque.js")
}

#[test]
#[ignore = "release"]
fn saq_runs_unique_scheduled_and_retried_jobs() -> Result<()> {
    // SAQ imports `typing_extensions` without declaring it.
    run_python(&["saq==0.26.4", "redis==6.4.0", "typing-extensions"], &["with_saq"])
}

#[test]
#[ignore = "release"]
fn django_cacheops_invalidates_the_queries_of_a_changed_row() -> Result<()> {
    run_python(&["django-cacheops==7.2", "django==5.2.20"], &["with_cacheops"])
}

/// Runs a program of `clients/applications` with these arguments, followed by the URL of each
/// running server.
fn run_script(interpreter: &str, file: &str, arguments: &[&str]) -> Result<()> {
    let file = needs::client_file("applications").join(file);
    run_on_clusters(|cluster| {
        let url = |server| format!("redis://{}/0", cluster.addresses(server).redis);
        let mut command = cluster.command(interpreter);
        command.arg(&file).args(arguments).args(cluster.running().into_iter().map(url));
        command
    })
}

#[test]
#[ignore = "release"]
fn sidekiq_runs_jobs_schedules_retries_and_remote_control() -> Result<()> {
    needs::program("sidekiq")?;
    run_script("ruby", "with_sidekiq.rb", &[])
}

fn require_php(library: &str) -> Result<()> {
    let probe = format!("require '{library}/autoload.php'; new Redis();");
    let found = run(Command::new("php").args(["-r", &probe]), TIMEOUT);
    needs::available(
        &format!("PHP with {library} and phpredis"),
        found.and_then(Finished::successful),
    )
    .map(drop)
}

#[test]
#[ignore = "release"]
fn symfony_invalidates_its_cache_by_tag() -> Result<()> {
    require_php("Symfony/Component/Cache")?;
    run_script("php", "with_symfony.php", &[])
}

fn run_laravel(part: &str) -> Result<()> {
    require_php("Illuminate")?;
    run_script("php", "with_laravel.php", &[part])
}

#[test]
#[ignore = "release"]
fn laravel_runs_queued_jobs_chains_and_retries() -> Result<()> {
    run_laravel("queue")
}

#[test]
#[ignore = "release"]
fn laravel_flushes_its_cache_by_tag() -> Result<()> {
    run_laravel("cache")
}

#[test]
#[ignore = "release"]
fn django_channels_sends_to_channels_and_groups() -> Result<()> {
    run_python(&["channels-redis"], &["with_channels", "core"])?;
    run_python(&["channels-redis"], &["with_channels", "pubsub"])
}

#[test]
#[ignore = "release"]
fn the_moving_window_of_limits_admits_exactly_its_limit() -> Result<()> {
    run_python(&["limits", "redis"], &["with_limits"])
}

/// `MOIM_E2E_REQUESTS` sets another number of requests than the default of 100,000.
#[test]
#[ignore = "release, alone"]
fn redis_benchmark_runs_all_its_tests() -> Result<()> {
    needs::program("redis-benchmark")?;
    run_on_clusters(|cluster| {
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
