//! A new user's first steps: building from a clone, `moim dev`, `redis-cli` and `moim ring`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{Cluster, Reply, Server, checkout, eventually, needs, step};

const BUILD_TIMEOUT: Duration = Duration::from_hours(2);

#[test]
fn moim_dev_starts_a_cluster_that_redis_cli_can_use() -> Result<()> {
    needs::program("redis-cli")?;
    let cluster = Cluster::new(3)?;
    cluster.configure_all(Server::long_timeouts);
    let greeting = cluster.start_with_moim_dev()?;
    for addresses in [1, 2, 3].map(|server| cluster.addresses(server)) {
        for port in [addresses.redis.port(), addresses.http.port()] {
            ensure!(greeting.contains(&port.to_string()), "{port} is not announced: {greeting}");
        }
    }
    for suggestion in ["redis-cli", "moim dev kill", "http://127.0.0.1:"] {
        ensure!(greeting.contains(suggestion), "{suggestion} is not suggested: {greeting}");
    }
    cluster.await_all_up(&[1, 2, 3])?;
    for (server, command, expected) in [(1, "SET a 1", "OK\n"), (3, "GET a", "1\n")] {
        let port = cluster.addresses(server).redis.port();
        let output = cluster.shell(1, &format!("redis-cli -p {port} {command}"))?.successful()?;
        ensure!(output.stdout == expected, "{command} printed {}", output.stdout);
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn moim_dev_injects_faults_and_resizes_the_cluster() -> Result<()> {
    let cluster = Cluster::new(3)?;
    cluster.start_with_moim_dev()?;
    eventually("a write succeeds", || cluster.call(1, &["SET", "a", "1"]))?;
    for (command, nodes_up) in [
        ("kill 2", 2),
        ("start 2", 3),
        ("pause 3", 2),
        ("start 3", 3),
        ("cut 2", 2),
        ("heal", 3),
        ("cut 1 --from 2", 2),
        ("kill 2 && moim dev start 2 && moim dev wait", 2),
        ("heal 2", 3),
        ("add", 4),
        ("remove 3", 3),
        ("kill 1 2 4 && moim dev --detach", 3),
    ] {
        cluster.shell(1, &format!("moim dev {command}"))?.successful()?;
        cluster.await_connected(&[1], nodes_up)?;
    }
    let value = eventually("a read succeeds", || cluster.call(4, &["GET", "a"]))?;
    ensure!(value == Reply::from("1"), "GET a returns {value}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn moim_dev_keeps_its_flags_if_its_first_start_is_interrupted() -> Result<()> {
    for signal in ["TERM", "KILL"] {
        let cluster = Cluster::new(4)?;
        cluster.defer(&format!("cd '{}' && bin/moim dev stop", cluster.root().display()))?;
        let script = format!(
            "moim dev --nodes 4 --base-port {} & starter=$!
             until grep -qs '\"4\"' moim-data/dev.json; do sleep 0.01; done
             kill -{signal} $starter; wait $starter || true
             moim dev stop && moim dev --detach",
            cluster.base_port()
        );
        cluster.shell(1, &script)?.successful()?;
        cluster.await_all_up(&[1, 2, 3, 4])?;
    }
    Ok(())
}

fn run_redis_benchmark(requests: &str) -> Result<()> {
    needs::program("redis-benchmark")?;
    let cluster = Cluster::new(3)?;
    cluster.start_with_moim_dev()?;
    let port = cluster.addresses(1).redis.port().to_string();
    // Without `-r`, all requests use one key.
    for keys in [&[][..], &["-r", "100000"]] {
        let mut benchmark = cluster.command("redis-benchmark");
        benchmark.args(["-p", &port, "--csv", "-t", "set,get", "-d", "2048", "-n", requests]);
        benchmark.args(["-c", "50", "-P", "16"]).args(keys);
        let output = run(&mut benchmark, Duration::from_mins(20))?.successful()?.output();
        step!("{output}");
        for word in ["error", "warning", "closed"] {
            ensure!(!output.to_lowercase().contains(word), "redis-benchmark printed: {output}");
        }
        ensure!(output.contains("\"SET\",") && output.contains("\"GET\","), "no results: {output}");
    }
    Ok(())
}

#[test]
#[ignore = "long, alone"]
fn a_short_redis_benchmark_has_no_errors_or_warnings() -> Result<()> {
    run_redis_benchmark("10000")
}

#[test]
#[ignore = "release, alone"]
fn redis_benchmark_runs_without_errors_or_warnings() -> Result<()> {
    run_redis_benchmark("200000")
}

#[test]
#[ignore = "long"]
fn moim_ring_shows_what_each_replica_stores() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.redis_at(1, "ALL")?.expect(&["SET", "foo", "bar", "EX", "36000"])?;
    cluster.await_equal_replicas(&["foo"])?;
    let document = cluster.json(2, "/v1/ring/key/0/foo")?;
    // The Redis Cluster documentation gives this slot for "foo".
    ensure!(document["slot"] == 12_182, "{document}");

    let mut facts = vec![document["slot"].to_string(), document["partition"].to_string()];
    // The remaining lifetime.
    facts.push("in 9h".to_owned());
    for replica in document["replicas"].as_array().context("no replicas")? {
        let (version, time) = (&replica["versions"][0], &replica["clock"]["time"]);
        for text in [&replica["node"], &version["version"], &version["dot"], time] {
            facts.push(text.as_str().with_context(|| format!("incomplete: {replica}"))?.to_owned());
        }
    }
    let shown = cluster.moim(&["ring", "--key", "foo", "--verbose"])?.successful()?.stdout;
    for fact in facts {
        ensure!(shown.contains(&fact), "{fact} is not shown: {shown}");
    }
    Ok(())
}

#[test]
#[ignore = "release, alone"]
fn a_fresh_clone_builds_passes_and_installs_without_a_cpp_compiler() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let (clone, stubs) = (cluster.root().join("clone"), cluster.root().join("stubs"));
    let mut git = Command::new("git");
    git.args(["clone", "--quiet", "--no-local"]).arg(checkout()).arg(&clone);
    needs::available("a git checkout", run(&mut git, BUILD_TIMEOUT)?.successful())?;
    fs::create_dir(&stubs)?;
    for name in ["clang", "clang++", "c++", "g++"] {
        fs::write(stubs.join(name), "#!/bin/sh\necho \"$0 is not installed\" >&2\nexit 127\n")?;
        fs::set_permissions(stubs.join(name), fs::Permissions::from_mode(0o755))?;
    }
    let in_clone = |script: &str| {
        step!("{script}");
        run(shell_in(&cluster, &clone, &stubs).args(["-ec", script]), BUILD_TIMEOUT)?.successful()
    };

    cluster.defer(&format!("cd '{}' && target/dev-release/moim dev stop", clone.display()))?;
    in_clone(&format!("make dev ARGS='--base-port {} --detach'", cluster.base_port()))?;
    cluster.await_all_up(&[1, 2, 3])?;
    in_clone("target/dev-release/moim dev stop")?;
    in_clone("make test")?;
    in_clone("cargo install --locked --root ../a --path crates/moim && ../a/bin/moim version")?;
    // Both installations use the same compiled dependencies.
    in_clone("cargo install --locked --root ../b --target-dir target --git file://$PWD moim")?;
    in_clone("../b/bin/moim version")?;
    Ok(())
}

/// A shell with `stubs` first in its `PATH`, and without the settings of the outer build.
fn shell_in(cluster: &Cluster, directory: &Path, stubs: &Path) -> Command {
    let mut shell = cluster.command("sh");
    let path = format!("{}:{}", stubs.display(), env::var("PATH").unwrap_or_default());
    shell.current_dir(directory).env("PATH", path);
    for name in ["CARGO_TARGET_DIR", "CARGO_MANIFEST_DIR", "MAKEFLAGS", "MOIM", "ARGS"] {
        shell.env_remove(name);
    }
    shell
}
