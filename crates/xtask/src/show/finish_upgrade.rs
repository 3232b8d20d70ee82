//! A cluster of release 2 is upgraded node by node under load. One node goes back and forward again, the feature level is raised,
//! and then release 2 is refused. `FROM` names the program of release 2. Everything runs on the loopback interface.
//!
//! Each client writes keys of its own with SET, INCR, EXPIRE, MULTI and a script, and checks every reply against what it was told
//! before. At the end it reads all of its keys through every node.

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

use super::Verdict;
use super::cluster::{await_true, free_base_port};
use super::http;
use super::process::{Finished, run, signal, tail};
use super::redis::{Connection, Reply};
use super::scratch::Scratch;
use super::stage::Stage;

const NODES: u16 = 3;
/// The node that tries to join with the older program.
const JOINER: u16 = NODES + 1;
const LISTENERS: [&str; 4] = ["redis", "cluster", "http", "peer"];
const PATIENCE: Duration = Duration::from_mins(1);
/// Rounds of commands that the clients complete between two steps of the upgrade.
const ROUNDS_PER_STEP: u64 = 60;
const SCRIPT: &str = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";

pub(super) fn play(stage: &Stage) -> Result<Verdict> {
    let Some(old) = env::var_os("FROM").map(PathBuf::from) else {
        return Ok(Verdict::NotBuilt("the program of release 2: FROM=/path/to/moim".to_owned()));
    };
    let (ports, data) = (Ports(free_base_port()? + 1), Scratch::new("upgrade")?);
    let mut servers =
        Servers { running: BTreeMap::new(), old: &old, new: stage.moim()?, ports, data };
    (1..=NODES).try_for_each(|node| servers.start(node, &old))?;
    (1..=NODES).try_for_each(|node| servers.await_ready(node))?;

    let load = Load::default();
    let (upgraded, clients) = thread::scope(|scope| {
        let load = &load;
        let spawn = |home| scope.spawn(move || Client::new(home, ports).work(load));
        let clients: Vec<_> = (1..=NODES).map(spawn).collect();
        let upgraded = upgrade(&mut servers, load);
        load.is_over.store(true, Ordering::Relaxed);
        let join =
            |client: thread::ScopedJoinHandle<'_, _>| client.join().expect("it does not panic");
        (upgraded, clients.into_iter().map(join).collect::<Result<Vec<Client>>>())
    });
    let clients = clients?;
    upgraded?;
    clients.iter().try_for_each(Client::verify)?;
    let (rounds, unknown) = (load.rounds(), clients.iter().map(|it| it.unknown).sum::<u64>());
    println!("  {rounds} rounds of five writes are all there; {unknown} writes got no answer");
    Ok(Verdict::Shown)
}

fn upgrade(servers: &mut Servers<'_>, load: &Load) -> Result<()> {
    let (old, new) = (servers.old, servers.new);
    load.await_step()?;
    for (node, program, what) in [
        (1, new, "is upgraded"),
        (2, new, "is upgraded"),
        (3, new, "is upgraded"),
        (2, old, "goes back to release 2"),
    ] {
        servers.replace(node, program)?;
        println!("  node {node} {what}");
        load.await_step()?;
    }
    servers
        .refuses(&["upgrade", "finish"], &format!(":{} runs an older", servers.ports.peer(2)))?;
    servers.refuses(&["namespace", "set", "5", "slots=one"], "moim upgrade finish")?;
    servers.replace(2, new)?;
    load.await_step()?;
    (1..=NODES).try_for_each(|node| servers.has_format(node, 2))?;

    let status: Value =
        serde_json::from_str(&servers.moim(&["upgrade", "status", "--json"])?.stdout)?;
    ensure!(status["level"] == 1 && status["can_finish"] == true, "before the raise: {status}");
    print!("  {}", servers.moim(&["upgrade", "finish"])?.successful()?.stdout);
    (1..=NODES).try_for_each(|node| servers.has_format(node, 3))?;
    load.await_step()?;

    servers.moim(&["namespace", "set", "5", "slots=one"])?.successful()?;
    servers.refuses(&["namespace", "set", "0", "slots=one"], "holds keys")?;
    refuses_release_2(servers)?;
    load.await_step()
}

/// The older program starts on no member's directory, and cannot join.
fn refuses_release_2(servers: &mut Servers<'_>) -> Result<()> {
    servers.stop(3)?;
    let refused = run(&mut servers.command(3, servers.old), PATIENCE)?;
    ensure!(refused.stderr.contains("disk format 3"), "release 2 said: {}", tail(&refused.stderr));
    println!("  release 2 refuses the directory of node 3");
    servers.start(3, servers.new)?;
    servers.await_ready(3)?;

    servers.start(JOINER, servers.old)?;
    await_true(PATIENCE, "no member has turned release 2 away", || {
        Ok(fs::read_to_string(servers.log(1))?.contains("this cluster is at feature level 2"))
    })?;
    let members = &http::get(servers.ports.http(1), "/v1/status")?.json()?["nodes"];
    ensure!(*members == NODES, "there are {members} members");
    println!("  a joiner of release 2 is turned away");
    servers.stop(JOINER)
}

/// The ports of all nodes follow each other from this one.
#[derive(Clone, Copy)]
struct Ports(u16);

impl Ports {
    fn redis(self, node: u16) -> u16 {
        self.0 + 4 * (node - 1)
    }

    fn http(self, node: u16) -> u16 {
        self.redis(node) + 2
    }

    fn peer(self, node: u16) -> u16 {
        self.redis(node) + 3
    }
}

/// The server processes; killed when dropped.
struct Servers<'a> {
    running: BTreeMap<u16, Child>,
    old: &'a Path,
    new: &'a Path,
    ports: Ports,
    data: Scratch,
}

impl Servers<'_> {
    fn directory(&self, node: u16) -> PathBuf {
        self.data.path().join(node.to_string())
    }

    fn log(&self, node: u16) -> PathBuf {
        self.data.path().join(format!("{node}.log"))
    }

    fn command(&self, node: u16, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.arg("server").arg("--data").arg(self.directory(node)).current_dir(self.data.path());
        for (port, what) in (self.ports.redis(node)..).zip(LISTENERS) {
            command.args([format!("--listen-{what}"), format!("127.0.0.1:{port}")]);
        }
        let peers: Vec<_> =
            (1..=NODES).map(|it| format!("127.0.0.1:{}", self.ports.peer(it))).collect();
        command.args([if node == JOINER { "--join" } else { "--found" }, &peers.join(",")]);
        command
    }

    fn start(&mut self, node: u16, program: &Path) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.log(node))?;
        let mut command = self.command(node, program);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.running.insert(node, command.spawn().with_context(|| format!("start node {node}"))?);
        Ok(())
    }

    fn stop(&mut self, node: u16) -> Result<()> {
        let child = self.running.get_mut(&node).context("the node does not run")?;
        signal("TERM", &child.id().to_string())?;
        await_true(PATIENCE, &format!("node {node} still runs"), || Ok(child.try_wait()?.is_some()))
    }

    fn replace(&mut self, node: u16, program: &Path) -> Result<()> {
        self.stop(node)?;
        self.start(node, program)?;
        (1..=NODES).try_for_each(|node| self.await_ready(node))
    }

    /// Waits until a node serves and is connected to all others.
    fn await_ready(&self, node: u16) -> Result<()> {
        let is_ready = || -> Result<bool> {
            let status = http::get(self.ports.http(node), "/v1/status")?.json()?;
            Ok(status["ready"] == true && status["nodes_up"] == NODES)
        };
        await_true(PATIENCE, &format!("node {node} is not ready"), || {
            Ok(is_ready().unwrap_or(false))
        })
        .with_context(|| tail(&fs::read_to_string(self.log(node)).unwrap_or_default()))
    }

    fn has_format(&self, node: u16, format: u32) -> Result<()> {
        let text = fs::read_to_string(self.directory(node).join("format.toml"))?;
        ensure!(text.contains(&format!("disk_format = {format}\n")), "node {node} has {text}");
        Ok(())
    }

    /// Runs a command of the new program against node 1.
    fn moim(&self, words: &[&str]) -> Result<Finished> {
        let address = format!("127.0.0.1:{}", self.ports.http(1));
        run(Command::new(self.new).args(words).args(["--addr", &address]), PATIENCE)
    }

    fn refuses(&self, words: &[&str], reason: &str) -> Result<()> {
        let (command, ended) = (words.join(" "), self.moim(words)?);
        let is_refused = !ended.status.success() && ended.stderr.contains(reason);
        ensure!(is_refused, "moim {command} said: {}{}", ended.stdout, ended.stderr);
        println!("  moim {command} is refused: {}", ended.stderr.trim());
        Ok(())
    }
}

impl Drop for Servers<'_> {
    fn drop(&mut self) {
        for child in self.running.values_mut() {
            // One that has ended already needs neither.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

/// What the clients and the upgrade tell each other.
#[derive(Default)]
struct Load {
    rounds: AtomicU64,
    is_over: AtomicBool,
}

impl Load {
    fn rounds(&self) -> u64 {
        self.rounds.load(Ordering::Relaxed)
    }

    fn await_step(&self) -> Result<()> {
        let goal = self.rounds() + ROUNDS_PER_STEP;
        await_true(PATIENCE, "the clients do not get on", || {
            ensure!(!self.is_over.load(Ordering::Relaxed), "a client has failed");
            Ok(self.rounds() >= goal)
        })
    }
}

/// A counter as its only writer knows it: a write without an answer may or may not have been done.
#[derive(Clone, Copy, Debug, Default)]
struct Counter {
    least: i64,
    most: i64,
}

impl Counter {
    /// Checks the reply to an increment.
    fn add(&mut self, reply: Option<&Reply>) -> Result<()> {
        self.most += 1;
        match reply {
            None => {}
            Some(&Reply::Integer(now)) if (self.least + 1..=self.most).contains(&now) => {
                self.least = now;
            }
            Some(other) => bail!("an increment of {self:?} returned {other}"),
        }
        Ok(())
    }
}

struct Client {
    home: u16,
    ports: Ports,
    connection: Option<Connection>,
    /// Keys whose SET was acknowledged, and whether their EXPIRE was.
    written: Vec<(String, bool)>,
    /// Incremented by INCR, in a transaction, and by the script.
    counters: [Counter; 3],
    /// Writes whose connection ended before the reply.
    unknown: u64,
}

impl Client {
    fn new(home: u16, ports: Ports) -> Self {
        let (written, counters) = (Vec::new(), Default::default());
        Self { home, ports, connection: None, written, counters, unknown: 0 }
    }

    fn key(&self, name: &str) -> String {
        format!("{{client-{}}}{name}", self.home)
    }

    fn work(mut self, load: &Load) -> Result<Self> {
        for round in 0.. {
            if load.is_over.load(Ordering::Relaxed) {
                break;
            }
            self.round(round).inspect_err(|_| load.is_over.store(true, Ordering::Relaxed))?;
            load.rounds.fetch_add(1, Ordering::Relaxed);
        }
        Ok(self)
    }

    fn round(&mut self, round: u64) -> Result<()> {
        let key = format!("key-{}-{round}", self.home);
        if self.write(&[&["SET", &key, &key]])?.is_some() {
            let expired = self.write(&[&["EXPIRE", &key, "86400"]])?;
            ensure!(expired.as_ref().is_none_or(|it| *it == Reply::Integer(1)), "{key} is missing");
            self.written.push((key, expired.is_some()));
        }
        let reply = self.write(&[&["INCR", &self.key("0")]])?;
        self.counters[0].add(reply.as_ref())?;

        let (twin, counter) = (self.key("1-twin"), self.key("1"));
        match self.write(&[&["MULTI"], &["INCR", &twin], &["INCR", &counter], &["EXEC"]])? {
            Some(Reply::Array(replies)) if replies.len() == 2 => {
                self.counters[1].add(replies.last())?;
            }
            other => self.counters[1].add(other.as_ref())?,
        }
        let reply = self.write(&[&["EVAL", SCRIPT, "2", &self.key("2-twin"), &self.key("2")]])?;
        self.counters[2].add(reply.as_ref())?;
        // Now and then it returns to its own node, which may run another version by now.
        self.connection.take_if(|_| round.is_multiple_of(10));
        Ok(())
    }

    /// Sends commands and returns the last reply; `None` if the connection ended first. No command may fail.
    fn write(&mut self, commands: &[&[&str]]) -> Result<Option<Reply>> {
        let mut connection = self.connection.take().map_or_else(|| self.connect(), Ok)?;
        let mut last = None;
        for words in commands {
            let Ok(reply) = connection.call(words) else {
                self.unknown += 1;
                return Ok(None);
            };
            ensure!(reply.error().is_none(), "{words:?} failed: {reply}");
            last = Some(reply);
        }
        self.connection = Some(connection);
        Ok(last)
    }

    /// Connects to its own node, or to the next one that is ready.
    fn connect(&self) -> Result<Connection> {
        let mut connection = None;
        await_true(PATIENCE, "no node is ready", || {
            let is_ready = |node: &u16| {
                http::get(self.ports.http(*node), "/readyz").is_ok_and(|it| it.status == 200)
            };
            let nodes = (self.home..=NODES).chain(1..self.home).filter(is_ready);
            connection = { nodes }.find_map(|node| Connection::open(self.ports.redis(node)).ok());
            Ok(connection.is_some())
        })?;
        connection.context("no connection")
    }

    /// Reads every acknowledged write through every node.
    fn verify(&self) -> Result<()> {
        for node in 1..=NODES {
            let mut connection = Connection::open(self.ports.redis(node))?;
            for (key, expires) in &self.written {
                let value = connection.call(&["GET", key])?;
                ensure!(value == Reply::from(key.as_str()), "{key} is {value} at node {node}");
                let life = connection.call(&["TTL", key])?;
                ensure!(!expires || matches!(life, Reply::Integer(1..)), "{key} has TTL {life}");
            }
            for (name, at) in [("0", 0), ("1", 1), ("1-twin", 1), ("2", 2), ("2-twin", 2)] {
                let (key, Counter { least, most }) = (self.key(name), self.counters[at]);
                let value = connection.call(&["GET", &key])?;
                let is_right =
                    (least..=most).any(|it| value == Reply::from(it.to_string().as_str()));
                ensure!(is_right, "{key} is {value} at node {node}, not {least} to {most}");
            }
        }
        Ok(())
    }
}
