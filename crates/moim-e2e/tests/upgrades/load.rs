//! Clients that write during an upgrade. Each writes its own keys with `SET`, `EXPIRE`, `INCR`, a transaction and a script.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, eventually, wait_until};

use super::ALL;

const SCRIPT: &str = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";

/// Runs an upgrade while clients write, and then verifies their writes.
pub(super) fn under_load(
    cluster: &Cluster,
    upgrade: impl FnOnce(&Load) -> Result<()>,
) -> Result<()> {
    let load = Load::default();
    let clients = thread::scope(|scope| {
        let load = &load;
        let clients = ALL.map(|home| scope.spawn(move || Client::new(cluster, home).run(load)));
        let upgraded = upgrade(load);
        load.is_over.store(true, SeqCst);
        let clients = clients.into_iter().map(|it| it.join().expect("clients do not panic"));
        let clients = clients.collect::<Result<Vec<_>>>()?;
        upgraded.map(|()| clients)
    })?;
    clients.iter().try_for_each(Client::verify)
}

#[derive(Default)]
pub(super) struct Load {
    rounds: AtomicU64,
    is_over: AtomicBool,
}

impl Load {
    pub(super) fn await_progress(&self) -> Result<()> {
        let goal = self.rounds.load(SeqCst) + 60;
        wait_until("the clients make progress", || {
            ensure!(!self.is_over.load(SeqCst), "a client has failed");
            Ok(self.rounds.load(SeqCst) >= goal)
        })
    }
}

/// The possible values of a counter. An increment without a reply may or may not have happened.
#[derive(Clone, Copy, Debug, Default)]
struct Counter {
    min: i64,
    max: i64,
}

impl Counter {
    /// Checks the reply to an increment.
    fn add(&mut self, reply: Option<&Reply>) -> Result<()> {
        self.max += 1;
        match reply {
            None => {}
            Some(&Reply::Integer(now)) if (self.min + 1..=self.max).contains(&now) => {
                self.min = now;
            }
            Some(other) => bail!("an increment of {self:?} returned {other}"),
        }
        Ok(())
    }
}

struct Client<'a> {
    cluster: &'a Cluster,
    /// The server that it prefers.
    home: u16,
    connection: Option<Connection>,
    /// Keys whose SET was acknowledged, and whether their EXPIRE was too.
    written: Vec<(String, bool)>,
    /// Incremented by INCR, by the transaction, and by the script.
    counters: [Counter; 3],
}

impl<'a> Client<'a> {
    fn new(cluster: &'a Cluster, home: u16) -> Self {
        Self { cluster, home, connection: None, written: Vec::new(), counters: Default::default() }
    }

    fn key(&self, name: &str) -> String {
        format!("{{client-{}}}{name}", self.home)
    }

    fn run(mut self, load: &Load) -> Result<Self> {
        for round in (0..).take_while(|_| !load.is_over.load(SeqCst)) {
            self.round(round).inspect_err(|_| load.is_over.store(true, SeqCst))?;
            load.rounds.fetch_add(1, SeqCst);
        }
        Ok(self)
    }

    fn round(&mut self, round: u64) -> Result<()> {
        let key = format!("key-{}-{round}", self.home);
        if self.send(&[&["SET", &key, &key]])?.is_some() {
            let expired = self.send(&[&["EXPIRE", &key, "86400"]])?;
            ensure!(expired.as_ref().is_none_or(|it| *it == Reply::Integer(1)), "{key} is missing");
            self.written.push((key, expired.is_some()));
        }
        let reply = self.send(&[&["INCR", &self.key("0")]])?;
        self.counters[0].add(reply.as_ref())?;

        let (twin, counter) = (self.key("1-twin"), self.key("1"));
        match self.send(&[&["MULTI"], &["INCR", &twin], &["INCR", &counter], &["EXEC"]])? {
            Some(Reply::Array(replies)) if replies.len() == 2 => {
                self.counters[1].add(replies.last())?;
            }
            other => self.counters[1].add(other.as_ref())?,
        }
        let reply = self.send(&[&["EVAL", SCRIPT, "2", &self.key("2-twin"), &self.key("2")]])?;
        self.counters[2].add(reply.as_ref())?;
        // Now and then it returns to its own server, which may run another version by now.
        self.connection.take_if(|_| round.is_multiple_of(10));
        Ok(())
    }

    /// Returns the last reply, or `None` if the connection closed first. No command may fail.
    fn send(&mut self, commands: &[&[&str]]) -> Result<Option<Reply>> {
        let mut connection = self.connection.take().map_or_else(|| self.connect(), Ok)?;
        let mut last = None;
        for words in commands {
            let Ok(reply) = connection.call(words) else { return Ok(None) };
            ensure!(!reply.to_string().contains("(error)"), "{words:?} failed: {reply}");
            last = Some(reply);
        }
        self.connection = Some(connection);
        Ok(last)
    }

    /// Connects to its own server, or to the next one that is ready.
    fn connect(&self) -> Result<Connection> {
        let is_ready = |it: &u16| self.cluster.get(*it, "/readyz").is_ok_and(|it| it.status == 200);
        eventually("a server is ready", || {
            let server = (self.home..=3).chain(1..self.home).find(is_ready);
            self.cluster.redis(server.context("none is ready")?)
        })
    }

    /// Reads every acknowledged write through every server.
    fn verify(&self) -> Result<()> {
        for server in ALL {
            let mut connection = self.cluster.redis(server)?;
            for (key, expires) in &self.written {
                let value = connection.call(&["GET", key])?;
                ensure!(value == Reply::from(key.as_str()), "{key} is {value} on server {server}");
                let ttl = connection.call(&["TTL", key])?;
                ensure!(!expires || matches!(ttl, Reply::Integer(1..)), "{key} has TTL {ttl}");
            }
            for (name, at) in [("0", 0), ("1", 1), ("1-twin", 1), ("2", 2), ("2-twin", 2)] {
                let (key, Counter { min, max }) = (self.key(name), self.counters[at]);
                let value = connection.call(&["GET", &key])?;
                let count = value.text().and_then(|text| text.parse().ok());
                let is_right = count.is_some_and(|count| (min..=max).contains(&count));
                ensure!(is_right, "{key} is {value} on server {server}, not {min} to {max}");
            }
        }
        Ok(())
    }
}
