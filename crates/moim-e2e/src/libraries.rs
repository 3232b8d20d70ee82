//! Unmodified redis-py and ioredis clients that write and read while a scenario injects faults.
//!
//! The programs are `clients/client.py` and `clients/client.js`. Each runs several workers and
//! prints one line for each event. A scenario proceeds in phases. In each it does something to the
//! cluster, and says whether commands may fail for a while or not at all.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};

use crate::process::Background;
use crate::wait::{TIMEOUT, eventually, wait_until};
use crate::{Cluster, Server, needs, step};

const WORKERS: usize = 4;
/// Clients have recovered once each worker has made this many writes since the last failure.
const CLEAN_WRITES: u32 = 30;
/// The shortest time that clients must then work without a failure. Servers close a silent link
/// after 5 s, so a fault lasts long enough to include that.
const OBSERVATION: Duration = Duration::from_secs(6);
const VALUE_BYTES: usize = 2_048;
const STRICT: &str = "strict";

/// What the clients send.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// `SET` and `GET`.
    Plain,
    /// Also `INCR`, `SET NX`, `APPEND` and `MOIM.PUT`, each of which must take effect exactly
    /// once. Needs the siblings namespace `carts`.
    Updates,
    /// `SET` and `GET`, with one more worker in the namespace `strict`.
    WithStrict,
}

/// What happened to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A write was acknowledged.
    Acknowledged,
    /// A read returned an acknowledged value.
    Read,
    /// A read did not return an acknowledged value.
    Lost,
    /// A command failed.
    Failed,
    /// An update returned the expected reply.
    Updated,
    /// An update returned another reply, so it was lost or applied twice.
    Wrong,
    /// The worker could not connect, sent nothing, and moved to the next server.
    Moved,
}

/// One line of a client's output.
#[derive(Clone, Debug)]
pub struct Event {
    /// What happened.
    pub kind: Kind,
    /// The key of the command.
    pub key: String,
    /// The error, starting with `node N: `.
    pub message: String,
    /// The program's name and the worker's number.
    worker: String,
    unix_ms: u128,
}

impl Event {
    /// Whether the event happened in the namespace `strict`.
    pub fn is_strict(&self) -> bool {
        self.worker.starts_with(STRICT)
    }

    fn parse(program: &str, line: &str) -> Option<Self> {
        let mut words = line.splitn(5, ' ');
        let kind = match words.next()? {
            "ack" => Kind::Acknowledged,
            "read" => Kind::Read,
            "lost" => Kind::Lost,
            "fail" => Kind::Failed,
            "did" => Kind::Updated,
            "wrong" => Kind::Wrong,
            "moved" => Kind::Moved,
            _ => return None,
        };
        let unix_ms = words.next()?.parse().ok()?;
        let worker = format!("{program}#{}", words.next()?);
        let key = words.next()?.to_owned();
        Some(Self { kind, key, message: words.next().unwrap_or("").to_owned(), worker, unix_ms })
    }
}

struct Program {
    name: &'static str,
    workers: usize,
    process: Background,
    /// How much of its output has been parsed.
    parsed_bytes: usize,
}

/// The running client programs.
pub struct Libraries {
    programs: Vec<Program>,
    events: Vec<Event>,
}

impl Libraries {
    /// Starts clients of all founders, and lets them work for a while.
    pub fn start(cluster: &Cluster, mode: Mode) -> Result<Self> {
        let python = needs::python(&["redis"])?;
        let modules = needs::node_modules(&["ioredis"])?;
        let script_mode = if mode == Mode::Updates { "updates" } else { "list" };
        let mut programs = vec![
            ("redis-py", python.as_os_str(), "client.py", script_mode, WORKERS),
            ("ioredis", "node".as_ref(), "client.js", script_mode, WORKERS),
        ];
        if mode == Mode::WithStrict {
            programs.push((STRICT, python.as_os_str(), "client.py", STRICT, 1));
        }
        let mut clients = Self { programs: Vec::new(), events: Vec::new() };
        for (name, interpreter, script, mode, workers) in programs {
            let mut command = cluster.command(interpreter);
            command.arg(needs::client_file(script)).args([name, mode, &workers.to_string()]);
            let address = |server| cluster.addresses(server).redis.to_string();
            command.args(cluster.founders().into_iter().map(address)).env("NODE_PATH", &modules);
            let process = Background::start(&mut command)?;
            clients.programs.push(Program { name, workers, process, parsed_bytes: 0 });
        }
        // A first command also waits for the connection, and may time out on a busy machine.
        clients.recover_from("the clients start", || Ok(()))?;
        Ok(clients)
    }

    /// Runs `action`, sends the workers back to their first servers, and lets them work for a
    /// while. No command may fail.
    pub fn continue_through(
        &mut self,
        what: &str,
        action: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        step!("{what}");
        action()?;
        self.programs.iter_mut().try_for_each(|program| program.process.send(b"h"))?;
        self.observe(false, &|_| Ok(false)).with_context(|| format!("after: {what}"))
    }

    /// Runs `fault`. Commands may fail at first, but the failures must end while the fault lasts.
    pub fn recover_from(&mut self, what: &str, fault: impl FnOnce() -> Result<()>) -> Result<()> {
        self.recover_tolerating(what, |_| Ok(false), fault)
    }

    /// Like [`Self::recover_from`], but ignores the failures that `is_expected` accepts.
    pub fn recover_tolerating(
        &mut self,
        what: &str,
        is_expected: impl Fn(&Event) -> Result<bool>,
        fault: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        step!("{what}");
        fault()?;
        self.observe(true, &is_expected).with_context(|| format!("after: {what}"))?;
        self.observe(false, &is_expected).with_context(|| format!("after recovering from: {what}"))
    }

    /// Reads events until every worker has made [`CLEAN_WRITES`] writes since the last failure.
    fn observe(
        &mut self,
        may_fail: bool,
        is_expected: &dyn Fn(&Event) -> Result<bool>,
    ) -> Result<()> {
        let end = Instant::now() + if may_fail { Duration::ZERO } else { OBSERVATION };
        let mut since_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
        let workers: usize = self.programs.iter().map(|program| program.workers).sum();
        let mut writes = BTreeMap::<String, u32>::new();
        wait_until("every worker writes without failures", || {
            self.programs.iter_mut().try_for_each(|program| program.process.ensure_running())?;
            for event in self.read_events()? {
                match event.kind {
                    Kind::Acknowledged if event.unix_ms >= since_ms => {
                        *writes.entry(event.worker.clone()).or_default() += 1;
                    }
                    Kind::Failed | Kind::Lost | Kind::Wrong if !is_expected(event)? => {
                        ensure!(may_fail && event.kind == Kind::Failed, "{event:?}");
                        step!("{} failed: {}", event.worker, event.message);
                        since_ms = since_ms.max(event.unix_ms);
                        writes.clear();
                    }
                    _ => {}
                }
            }
            let recovered = writes.values().filter(|count| **count >= CLEAN_WRITES).count();
            Ok(recovered == workers && Instant::now() >= end)
        })
    }

    /// Parses the complete lines that the programs have printed since the last call.
    fn read_events(&mut self) -> Result<&[Event]> {
        let first = self.events.len();
        for program in &mut self.programs {
            let output = program.process.stdout()?;
            let end = output.rfind('\n').map_or(0, |at| at + 1);
            let lines = output[program.parsed_bytes..end].lines();
            self.events.extend(lines.filter_map(|line| Event::parse(program.name, line)));
            program.parsed_bytes = end;
        }
        self.events[first..].sort_by_key(|event| event.unix_ms);
        Ok(&self.events[first..])
    }

    /// The keys in namespace 0 whose writes were acknowledged up to the end of the last phase.
    pub fn acknowledged_keys(&self) -> Vec<String> {
        let is_write = |event: &&Event| event.kind == Kind::Acknowledged && !event.is_strict();
        self.events.iter().filter(is_write).map(|event| event.key.clone()).collect()
    }

    /// Stops the clients, and returns the keys that they wrote.
    pub fn finish(mut self) -> Result<Acknowledged> {
        for Program { name, process, parsed_bytes, .. } in std::mem::take(&mut self.programs) {
            let output = process.wait(TIMEOUT)?.successful()?.stdout;
            for event in output[parsed_bytes..].lines().filter_map(|it| Event::parse(name, it)) {
                ensure!(
                    ![Kind::Failed, Kind::Lost, Kind::Wrong].contains(&event.kind),
                    "{event:?}"
                );
                self.events.push(event);
            }
        }
        Ok(Acknowledged(self.acknowledged_keys()))
    }

    /// Stops the clients. Every founder must return every write, and the replicas must converge.
    pub fn finish_and_verify(self, cluster: &Cluster) -> Result<()> {
        let (written, servers) = (self.finish()?, cluster.founders());
        cluster.await_all_up(&servers)?;
        written.verify(cluster, &servers)?;
        cluster.await_equal_replicas(&written.0)?;
        cluster.ensure_repair_converges(servers.len())
    }
}

/// The keys that the clients wrote.
pub struct Acknowledged(Vec<String>);

impl Acknowledged {
    /// Reads every key through each of `servers`. An error reply is retried, a wrong value is not.
    pub fn verify(&self, cluster: &Cluster, servers: &[u16]) -> Result<()> {
        for server in servers {
            let mut connection = cluster.redis(*server)?;
            for key in &self.0 {
                let reply = eventually("a read succeeds", || connection.expect(&["GET", key]))?;
                let mut value = format!("{key};").into_bytes().repeat(VALUE_BYTES / key.len());
                value.truncate(VALUE_BYTES);
                if reply.bytes() != Some(&value) {
                    bail!("server {server} does not return the value of {key}: {reply}");
                }
            }
        }
        step!("servers {servers:?} return all {} acknowledged writes", self.0.len());
        Ok(())
    }
}

/// Stops each founder with SIGTERM, applies `change` and starts it again, while the libraries send
/// updates. No command may fail, and each must take effect once. The cluster needs `carts`.
pub fn restart_in_turn(cluster: &Cluster, change: impl Fn(&mut Server)) -> Result<()> {
    let mut clients = Libraries::start(cluster, Mode::Updates)?;
    for server in cluster.founders() {
        clients.continue_through(&format!("server {server} stops"), || cluster.stop(server))?;
        cluster.configure(server, &change);
        clients.continue_through("it starts again", || cluster.restart(&[server]))?;
    }
    for kind in [Kind::Moved, Kind::Updated] {
        ensure!(clients.events.iter().any(|event| event.kind == kind), "no {kind:?} event");
    }
    clients.finish_and_verify(cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_parsed_into_an_event() {
        let event = Event::parse("strict", "fail 150 1 b:0 node 2: Gone: 12 ms").unwrap();
        assert_eq!((event.kind, event.unix_ms, &event.key[..]), (Kind::Failed, 150, "b:0"));
        assert_eq!((&event.message[..], event.is_strict()), ("node 2: Gone: 12 ms", true));
        assert!(Event::parse("ioredis", "ack 9").is_none());
    }
}
