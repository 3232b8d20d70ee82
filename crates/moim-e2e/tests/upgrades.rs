//! Upgrades from earlier releases, mostly under load. The variables `RELEASE_1` to `RELEASE_3`
//! name the binaries of those releases.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::{fs, thread};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::libraries::restart_in_turn;
use moim_e2e::{Cluster, Connection, Reply, eventually, moim_binary, needs, step, wait_until};

const ALL: [u16; 3] = [1, 2, 3];
const SCRIPT: &str = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";

#[test]
#[ignore = "long"]
fn a_stopped_cluster_of_release_1_opens_with_all_its_data() -> Result<()> {
    let (old, new) = (needs::release(1)?, moim_binary()?);
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.program.clone_from(&old);
        server.flag("--namespace", "carts:conflict=siblings");
    })?;
    let keys: Vec<_> = (0..50).map(|number| format!("key-{number}")).collect();
    for key in &keys {
        eventually("a write succeeds", || cluster.call(1, &["SET", key, key, "EX", "86400"]))?;
        cluster.call(2, &["INCR", "counter"])?;
    }
    cluster.call(1, &["SET", "deleted", "old"])?;
    for (server, item) in [(1, "milk"), (2, "eggs")] {
        let mut connection = cluster.redis(server)?;
        ensure!(connection.call(&["SELECT", "carts"])?.is_ok());
        ensure!(connection.call(&["MOIM.PUT", "cart", item])?.error().is_none());
    }

    step!("a server that is upgraded alone rejects the others, which still serve");
    cluster.stop(3)?;
    cluster.configure(3, |server| server.program.clone_from(&new));
    cluster.launch(3)?;
    let remedy = "stop all servers that run 0.1.0";
    wait_until("its log names the remedy", || Ok(cluster.log(3).contains(remedy)))?;
    ensure!(cluster.call(1, &["DEL", "deleted"])? == Reply::Integer(1));

    step!("all servers stop, and start with this version");
    ALL.into_iter().try_for_each(|server| cluster.stop(server))?;
    cluster.configure_all(|server| server.program.clone_from(&new));
    cluster.restart(&ALL)?;
    cluster.await_all_up(&ALL)?;
    ensure_data_of_release_1(&cluster, &keys)?;
    cluster.moim(&["upgrade", "finish"])?.successful()?;
    ensure_data_of_release_1(&cluster, &keys)?;
    ensure!(cluster.call(3, &["INCR", "counter"])? == Reply::Integer(51));
    Ok(())
}

fn ensure_data_of_release_1(cluster: &Cluster, keys: &[String]) -> Result<()> {
    for server in ALL {
        let mut connection = cluster.redis(server)?;
        for key in keys {
            let (value, ttl) = (connection.call(&["GET", key])?, connection.call(&["TTL", key])?);
            ensure!(value == Reply::from(key.as_str()), "{key} is {value} on server {server}");
            ensure!(matches!(ttl, Reply::Integer(1..)), "{key} has TTL {ttl}");
        }
        ensure!(connection.call(&["GET", "counter"])? == Reply::from("50"));
        ensure!(connection.call(&["EXISTS", "deleted"])? == Reply::Integer(0));
        ensure!(connection.call(&["SELECT", "carts"])?.is_ok());
        let cart = connection.call(&["MOIM.GET", "cart"])?.to_string();
        ensure!(cart.contains("milk") && cart.contains("eggs"), "a sibling is missing: {cart}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn no_command_fails_in_a_rolling_upgrade_from_release_2() -> Result<()> {
    let old = needs::release(2)?;
    let cluster = Cluster::start_with(3, |server| {
        server.program.clone_from(&old);
        server.flag("--namespace", "carts:conflict=siblings");
    })?;
    let new = moim_binary()?;
    restart_in_turn(&cluster, |server| server.program.clone_from(&new))
}

/// Each client writes its own keys with SET, EXPIRE, INCR, a transaction and a script.
#[test]
#[ignore = "long"]
fn release_2_can_return_until_the_upgrade_is_finished() -> Result<()> {
    let old = needs::release(2)?;
    let cluster = Cluster::start_with(3, |server| server.program.clone_from(&old))?;
    under_load(&cluster, |load| upgrade(&cluster, &old, load))
}

#[test]
#[ignore = "long"]
fn release_3_can_return_until_the_upgrade_is_finished() -> Result<()> {
    let (old, new) = (needs::release(3)?, moim_binary()?);
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.program.clone_from(&old);
        server.password = Some("a password that is long".to_owned());
    })?;
    let handshakes = |server| cluster.metric(server, "moim_tls_handshakes_total");
    under_load(&cluster, |load| {
        let replace = |server, program| replace(&cluster, load, server, program);
        replace(1, &new)?;
        ensure!(handshakes(1)? == 0.0, "release 3 has no throwaway certificates");
        replace(2, &new)?;
        ensure!(handshakes(1)? > 0.0, "two upgraded servers use TLS at once");
        replace(3, &new)?;
        ALL.into_iter().try_for_each(|server| replace(server, &old))?;
        ensure_disk_format(&cluster, 3)?;
        ALL.into_iter().try_for_each(|server| replace(server, &new))?;
        cluster.moim(&["upgrade", "finish"])?.successful()?;
        eventually("all servers have the new format", || ensure_disk_format(&cluster, 4))?;
        replace(1, &new)?;
        ensure!(handshakes(1)? >= 2.0, "both links use TLS");

        step!("a server joins with only the password, and release 3 cannot");
        cluster.configure(4, |server| server.program.clone_from(&new));
        cluster.join(&[4])?;
        cluster.configure(5, |server| server.program.clone_from(&old));
        cluster.launch(5)?;
        wait_until("a member rejects it", || Ok(cluster.log(1).contains("which needs 0x0107")))?;
        load.await_progress()
    })
}

#[test]
#[ignore = "long"]
fn the_commands_and_the_version_of_redis_8_wait_for_the_end_of_the_upgrade() -> Result<()> {
    let (old, new) = (needs::release(3)?, moim_binary()?);
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.program.clone_from(&old);
    })?;
    let reports = |version| -> Result<bool> {
        let info = cluster.call(1, &["INFO", "server"])?.text().unwrap_or_default();
        Ok(info.contains(&format!("redis_version:{version}")))
    };
    let commands = [&["SET", "k", "v", "IFNE", "v"][..], &["DELIFEQ", "k", "v"]];
    for server in ALL {
        cluster.stop(server)?;
        cluster.configure(server, |it| it.program.clone_from(&new));
        cluster.restart(&[server])?;
        cluster.await_all_up(&ALL)?;
        ensure!(reports("7.0.15")?, "libraries would choose commands that are rejected");
        for command in commands {
            let reply = cluster.redis(1)?.call(command)?;
            ensure!(reply.error().is_some_and(|it| it.contains("moim upgrade finish")), "{reply}");
        }
    }
    cluster.moim(&["upgrade", "finish"])?.successful()?;
    wait_until("the version has risen", || reports("8.4.0"))?;
    ensure!(cluster.call(1, commands[0])?.is_ok(), "a rejected SET has taken effect");
    ensure!(cluster.call(1, commands[1])? == Reply::Integer(1), "the key was not deleted");
    Ok(())
}

/// Restarts a server with another program, and waits until the clients have used it.
fn replace(cluster: &Cluster, load: &Load, server: u16, program: &Path) -> Result<()> {
    cluster.stop(server)?;
    cluster.configure(server, |it| it.program = program.into());
    cluster.restart(&[server])?;
    cluster.await_all_up(&ALL)?;
    load.await_progress()
}

/// Runs an upgrade while clients write, and then verifies their writes.
fn under_load(cluster: &Cluster, upgrade: impl FnOnce(&Load) -> Result<()>) -> Result<()> {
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

fn upgrade(cluster: &Cluster, old: &Path, load: &Load) -> Result<()> {
    let new = moim_binary()?;
    let replace = |server, program: &Path| replace(cluster, load, server, program);
    let ensure_refused = |words: &[&str], fact: &str| {
        let finished = cluster.moim(words)?;
        ensure!(!finished.status.success() && finished.stderr.contains(fact), "{finished:?}");
        Ok(())
    };
    load.await_progress()?;
    ALL.into_iter().try_for_each(|server| replace(server, &new))?;
    replace(2, old)?;
    ensure_refused(&["upgrade", "finish"], &cluster.addresses(2).peer.to_string())?;
    ensure_refused(&["namespace", "set", "5", "slots=one"], "moim upgrade finish")?;
    ensure_refused(&["backup", "create", "--to", "saved"], "upgrade every server")?;
    replace(2, &new)?;
    step!("backups and exports work before the step that cannot be undone");
    let backup =
        cluster.moim(&["backup", "create", "--to", "saved", "--json"])?.successful()?.json()?;
    ensure!(backup["complete"] == true && backup["keys"].as_u64() > Some(0), "{backup}");
    ensure!(!cluster.moim(&["export"])?.successful()?.stdout.is_empty());
    ensure_disk_format(cluster, 2)?;

    let status = cluster.moim(&["upgrade", "status", "--json"])?.json()?;
    ensure!(status["level"] == 1 && status["can_finish"] == true, "{status}");
    cluster.moim(&["upgrade", "finish"])?.successful()?;
    ensure_disk_format(cluster, 4)?;
    load.await_progress()?;
    cluster
        .moim(&["backup", "restore", "--from", "saved", "-n", "0", "--into", "7"])?
        .successful()?;
    cluster.moim(&["namespace", "set", "5", "slots=one"])?.successful()?;
    ensure_refused(&["namespace", "set", "0", "slots=one"], "keys")?;

    step!("release 2 can neither open a member's directory nor join");
    cluster.stop(3)?;
    cluster.configure(3, |server| server.program = old.into());
    cluster.launch(3)?;
    ensure!(!cluster.await_exit(3)?.success() && cluster.log(3).contains("disk format 4"));
    cluster.configure(3, |server| server.program.clone_from(&new));
    cluster.restart(&[3])?;
    let logged = cluster.log(1).len();
    cluster.launch(4)?;
    wait_until("a member rejects it", || Ok(cluster.log(1)[logged..].contains("feature level 3")))?;
    ensure!(cluster.status(1)?["nodes"] == 3, "release 2 has joined");
    load.await_progress()
}

fn ensure_disk_format(cluster: &Cluster, format: u32) -> Result<()> {
    ALL.into_iter().try_for_each(|server| {
        let text = fs::read_to_string(cluster.directory(server).join("format.toml"))?;
        ensure!(text.contains(&format!("disk_format = {format}\n")), "server {server}: {text}");
        Ok(())
    })
}

#[derive(Default)]
struct Load {
    rounds: AtomicU64,
    is_over: AtomicBool,
}

impl Load {
    fn await_progress(&self) -> Result<()> {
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
