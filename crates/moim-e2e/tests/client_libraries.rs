//! Unmodified Redis client libraries and the libraries built on them. The scripts in `clients/`
//! hold the assertions.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::process::{Background, run};
use moim_e2e::{Cluster, Connection, Server, TIMEOUT, needs, step, wait_until};

const SCRIPT_TIMEOUT: Duration = Duration::from_hours(1);

/// A command that runs a script from `clients/` with the founders' Redis ports as last arguments.
fn script(cluster: &Cluster, interpreter: &Path, file: &str, arguments: &[&str]) -> Command {
    let mut command = cluster.command(interpreter);
    let port = |server| cluster.addresses(server).redis.port().to_string();
    // The file is copied, because Node.js looks for modules next to a script.
    fs::copy(needs::client_file(file), cluster.root().join(file)).expect("the script exists");
    command.arg(file).args(arguments).args(cluster.founders().into_iter().map(port));
    command
}

fn finish(script: Background) -> Result<()> {
    step!("{}", script.wait(SCRIPT_TIMEOUT)?.successful()?.stdout);
    Ok(())
}

fn run_with_redis_py(file: &str) -> Result<()> {
    let python = needs::python(&["redis"])?;
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    finish(Background::start(&mut script(&cluster, &python, file, &[]))?)
}

#[test]
#[ignore = "long, timed"]
fn redis_py_works_with_resp2_resp3_and_asyncio() -> Result<()> {
    run_with_redis_py("redis_py.py")
}

#[test]
#[ignore = "long"]
fn exporters_cluster_clients_and_test_suites_get_the_replies_they_expect() -> Result<()> {
    run_with_redis_py("outside_commands.py")
}

#[test]
#[ignore = "long, timed"]
fn locks_rate_limiters_and_transactions_hold_while_a_server_is_killed() -> Result<()> {
    let python = needs::python(&["redis", "limits", "django-redis"])?;
    let packages = ["ioredis", "redis", "redlock", "redis-semaphore", "rate-limiter-flexible"];
    let modules = needs::node_modules(&packages)?;
    let cluster = Cluster::start(3)?;
    symlink(modules, cluster.root().join("node_modules"))?;
    for (interpreter, file) in [(&*python, "scripts.py"), (Path::new("node"), "scripts.js")] {
        let before = cluster.metric(2, "moim_replica_requests_total")?;
        let mut clients = Background::start(&mut script(&cluster, interpreter, file, &[]))?;
        wait_until("the clients are at work", || {
            clients.ensure_running()?;
            Ok(cluster.metric(2, "moim_replica_requests_total")? > before + 100.0)
        })?;
        cluster.kill(&[2])?;
        // The clients have to work without the server for a while.
        std::thread::sleep(Duration::from_secs(2));
        cluster.restart(&[2])?;
        finish(clients)?;
    }
    Ok(())
}

fn race_saves_and_refreshes(rounds: &str, sizes: &[u16]) -> Result<()> {
    let python = needs::python(&["redis"])?;
    let modules = needs::node_modules(&["express", "express-session", "connect-redis", "redis"])?;
    for &servers in sizes {
        let cluster = Cluster::start_with(servers, Server::long_timeouts)?;
        symlink(&modules, cluster.root().join("node_modules"))?;
        for (interpreter, file) in [(Path::new("node"), "saves.mjs"), (&*python, "saves.py")] {
            finish(Background::start(&mut script(&cluster, interpreter, file, &[rounds]))?)?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_few_saves_and_logouts_are_not_undone_by_session_refreshes() -> Result<()> {
    race_saves_and_refreshes("500", &[3])
}

#[test]
#[ignore = "release, alone"]
fn saves_and_logouts_are_not_undone_by_concurrent_session_refreshes() -> Result<()> {
    race_saves_and_refreshes("10000", &[1, 2, 3])
}

/// Starts one step of `outside_connections.py`.
fn connection_step(cluster: &Cluster, name: &str, arguments: &[&str]) -> Result<Background> {
    let mut python = cluster.command(needs::python(&["redis"])?);
    python.arg(needs::client_file("outside_connections.py"));
    Background::start(python.args([name, &cluster.base_port().to_string()]).args(arguments))
}

fn serve_demanding_clients(size: &str) -> Result<()> {
    // Client buffers get a sixteenth of the memory, and these pipelines need the default amount.
    let cluster = Cluster::start_with(3, |server| server.set("node.memory_bytes", 1 << 30))?;
    let late_reader = connection_step(&cluster, "late", &[])?;
    finish(connection_step(&cluster, "pipelines", &[size])?)?;
    finish(connection_step(&cluster, "limits", &[size])?)?;
    finish(late_reader)
}

#[test]
#[ignore = "long, timed"]
fn long_pipelines_huge_commands_and_late_readers_are_served() -> Result<()> {
    serve_demanding_clients("50000")
}

#[test]
#[ignore = "release, alone"]
fn huge_pipelines_huge_commands_and_late_readers_are_served() -> Result<()> {
    serve_demanding_clients("1000000")
}

#[test]
#[ignore = "long"]
fn a_cluster_client_is_redirected_to_a_server_that_is_back() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut connection = Connection::open(cluster.addresses(1).cluster)?;
    let mut count_redirects = || -> Result<usize> {
        let get = |number| connection.call(&["GET", &format!("key:{number}")]);
        let replies = (0..50).map(get).collect::<Result<Vec<_>, _>>()?;
        Ok(replies.iter().filter(|reply| reply.error_code() == Some("MOVED")).count())
    };
    ensure!(count_redirects()? == 0, "a new connection was redirected");
    cluster.kill(&[3])?;
    // Server 1 updates its slot table periodically, so it could miss a quick restart.
    let port = format!("(integer) {}", cluster.addresses(3).cluster.port());
    wait_until("the slot table has lost a server", || {
        let slots = cluster.call(1, &["CLUSTER", "SLOTS"])?.to_string();
        Ok(!slots.contains(&port))
    })?;
    cluster.restart(&[3])?;
    wait_until("the client is redirected", || Ok(count_redirects()? > 0))?;
    let count = count_redirects()?;
    ensure!(count >= 5, "{count} redirects, but redis-py reloads its slot table after five");
    Ok(())
}

#[test]
#[ignore = "long, timed"]
fn a_cluster_client_moves_away_from_a_server_whose_disk_fails() -> Result<()> {
    needs::program("prlimit")?;
    let cluster = Cluster::start_with(3, |server| {
        // Writes above the file size limit must return an error instead of killing the process.
        server.wrapper = ["sh", "-c", "trap '' XFSZ; exec \"$0\" \"$@\""].map(str::to_owned).into();
    })?;
    let mut client = connection_step(&cluster, "work", &["15"])?;
    wait_until("the client writes", || {
        client.ensure_running()?;
        Ok(cluster.metric(3, "moim_replica_requests_total")? > 100.0)
    })?;
    let mut prlimit = Command::new("prlimit");
    run(prlimit.args(["--pid", &cluster.pid(3)?.to_string(), "--fsize=1:1"]), TIMEOUT)?
        .successful()?;
    finish(client)?;
    let at = cluster.addresses(3);
    for address in [at.redis, at.cluster] {
        ensure!(Connection::open(address).is_err(), "{address} still accepts clients");
    }
    ensure!(cluster.get(3, "/readyz")?.status == 503, "the server still reports ready");
    Ok(())
}
