//! Connections as clients expect them: pipelines written whole, commands far too large, nodes that fail and come back.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::Verdict;
use super::cluster::{Cluster, await_true};
use super::http;
use super::process::{run, tail};
use super::redis::{Connection, Reply};
use super::redis_py;
use super::scratch::Scratch;
use super::stage::Stage;

const SCRIPT: &str = include_str!("outside_connections.py");
const PLAY: Duration = Duration::from_mins(3);
const SOON: Duration = Duration::from_secs(20);
/// What a server has by default. `moim dev` gives less, and a sixteenth of that is too little for all that waits here.
const MEMORY_BYTES: u64 = 1 << 30;
/// Keys enough to meet every node.
const KEYS: u32 = 50;

pub(super) fn play(stage: &Stage) -> Result<Verdict> {
    let place = Scratch::new("python")?;
    if let Err(why) = redis_py::install(place.path()) {
        return Ok(Verdict::NotBuilt(format!("redis-py in a virtual environment: {why:#}")));
    }
    fs::write(place.path().join("scenario.py"), SCRIPT)?;
    let memory = ("MOIM_NODE_MEMORY_BYTES", MEMORY_BYTES.to_string());
    let cluster = Cluster::start_as(stage, vec![memory])?;
    let mut late = python(place.path(), &cluster, &["late"]).spawn().context("start python")?;
    for step in ["pipelines", "limits"] {
        perform(&mut python(place.path(), &cluster, &[step]))?;
    }
    come_back(&cluster)?;
    ensure!(late.wait()?.success(), "answers that are read late are not all there");
    if Stage::keeps() {
        fail(&cluster, place.path())?;
    }
    Ok(Verdict::Shown)
}

fn python(place: &Path, cluster: &Cluster<'_>, words: &[&str]) -> Command {
    let mut python = Command::new(place.join("venv/bin/python"));
    let (step, more) = words.split_first().expect("a step has a name");
    let base = (cluster.redis_port(1) - 1).to_string();
    python.arg(place.join("scenario.py")).args([step, &base[..]]).args(more);
    python.stdin(Stdio::null());
    python
}

fn perform(python: &mut Command) -> Result<()> {
    let finished = run(python, PLAY)?;
    finished.stdout.lines().for_each(|line| println!("  {line}"));
    let what_failed = tail(&finished.stderr);
    finished.successful().with_context(|| format!("redis-py: {what_failed}"))?;
    Ok(())
}

/// How many reads of many keys are redirected on a connection.
fn hints(connection: &mut Connection) -> Result<usize> {
    let ask = |number| connection.call(&["GET".to_owned(), format!("hint:{number}")]);
    let replies = (0..KEYS).map(ask).collect::<Result<Vec<_>, _>>()?;
    let is_hint = |reply: &&Reply| reply.error().is_some_and(|error| error.starts_with("MOVED "));
    Ok(replies.iter().filter(is_hint).count())
}

/// A cluster client is redirected often enough to reload its table when a node is back.
fn come_back(cluster: &Cluster<'_>) -> Result<()> {
    let mut connection = Connection::open(cluster.cluster_port(1))?;
    ensure!(hints(&mut connection)? == 0, "a connection that has just begun needs no hint");
    cluster.kill(&[3])?;
    cluster.restart(&[3])?;
    await_true(SOON, "nobody hears that node 3 is back", || Ok(hints(&mut connection)? > 0))?;
    let count = hints(&mut connection)?;
    ensure!(count >= 5, "{count} keys are redirected; redis-py reloads its table after five");
    println!("  node 3 is back: a cluster client gets MOVED for {count} of {KEYS} keys");
    Ok(())
}

/// The disk of a node fails. Its clients go to the others, and it tells who asks why.
fn fail(cluster: &Cluster<'_>, place: &Path) -> Result<()> {
    let mut work = python(place, cluster, &["work", "10"]);
    let work = work.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    std::thread::sleep(Duration::from_secs(3));
    let pid = cluster.pid(3)?.to_string();
    println!("  the disk of node 3 fails: prlimit --pid {pid} --fsize=1");
    run(Command::new("prlimit").args(["--pid", &pid, "--fsize=1:1"]), SOON)?.successful()?;
    let done = work.wait_with_output()?;
    String::from_utf8_lossy(&done.stdout).lines().for_each(|line| println!("  {line}"));
    if !done.status.success() {
        bail!("clients of the node: {}", tail(&String::from_utf8_lossy(&done.stderr)));
    }
    for port in [cluster.redis_port(3), cluster.cluster_port(3)] {
        ensure!(Connection::open(port).is_err(), "port {port} still lets clients in");
    }
    let ready = http::get(cluster.http_port(3), "/readyz")?;
    ensure!(ready.status == 503, "/readyz answers {}", ready.status);
    println!("  node 3 lets no Redis clients in; /readyz: 503, with the reason");
    Ok(())
}
