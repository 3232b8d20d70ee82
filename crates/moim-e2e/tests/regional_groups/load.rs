//! Clients that compete for the numbers, list items and locks of their region.
//!
//! The clients of both regions also add to one counter and one set, which must lose nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, eventually, step, wait_until};
use parking_lot::Mutex;

/// The leaders rotate with the namespace, so each server of a region leads one of these.
pub(super) const DATABASES: [&str; 3] = ["0", "1", "2"];

/// Clients begin their rounds at multiples of this time, so that their requests race.
const BEAT_MS: u32 = 250;

/// The number of keys of each kind that a region uses in turn.
const KEYS: u64 = 3;

/// The replies that the clients of one database have received.
#[derive(Default)]
struct Replies {
    /// The results of each counter's increments, by the command that reads the counter.
    numbers: BTreeMap<String, Vec<i64>>,
    /// The popped items and the granted locks.
    grants: Vec<String>,
    rounds: i64,
}

/// The clients of a scenario. They can run several times.
pub(super) struct Load<'a> {
    cluster: &'a Cluster,
    began: Instant,
    /// The number of rounds that each client has completed, by its server and database.
    clients: BTreeMap<(u16, &'static str), AtomicI64>,
    replies: BTreeMap<&'static str, Mutex<Replies>>,
    is_paced: AtomicBool,
    is_over: AtomicBool,
}

impl<'a> Load<'a> {
    /// Prepares one client for each of these servers and each database.
    pub(super) fn new(cluster: &'a Cluster, servers: &[u16]) -> Self {
        let clients = servers.iter().flat_map(|&server| DATABASES.map(|it| (server, it)));
        Self {
            cluster,
            began: Instant::now(),
            clients: clients.map(|it| (it, AtomicI64::new(0))).collect(),
            replies: DATABASES.map(|it| (it, Mutex::default())).into(),
            is_paced: AtomicBool::new(true),
            is_over: AtomicBool::new(false),
        }
    }

    /// Runs the clients before, during and after `action`. Fails on any error or repeat.
    pub(super) fn during(&self, action: impl FnOnce() -> Result<()>) -> Result<()> {
        self.is_over.store(false, SeqCst);
        thread::scope(|scope| {
            let mut clients = Vec::new();
            for &(server, database) in self.clients.keys() {
                clients.push(scope.spawn(move || {
                    let outcome = self.run_client(server, database);
                    self.is_over.store(true, SeqCst);
                    outcome.with_context(|| format!("server {server}, database {database}"))
                }));
            }
            let outcome =
                self.await_rounds(2).and_then(|()| action()).and_then(|()| self.await_rounds(2));
            self.is_over.store(true, SeqCst);
            for client in clients {
                client.join().expect("a client returns its errors")?;
            }
            outcome
        })?;
        self.replies.iter().try_for_each(|(database, replies)| {
            replies.lock().ensure_no_repeat().with_context(|| format!("database {database}"))
        })
    }

    /// Lets the clients run without pauses around `event`, so that it meets requests in flight.
    pub(super) fn at_full_speed(&self, event: impl FnOnce() -> Result<()>) -> Result<()> {
        self.is_paced.store(false, SeqCst);
        self.await_rounds(2)?;
        event()?;
        self.await_rounds(8)?;
        self.is_paced.store(true, SeqCst);
        Ok(())
    }

    /// Waits until every client has completed `count` more rounds.
    pub(super) fn await_rounds(&self, count: i64) -> Result<()> {
        let goals: Vec<_> = self.clients.values().map(|it| (it, it.load(SeqCst) + count)).collect();
        wait_until("every client makes progress", || {
            ensure!(!self.is_over.load(SeqCst), "a client has failed");
            Ok(goals.iter().all(|(rounds, goal)| rounds.load(SeqCst) >= *goal))
        })
    }

    /// Waits until a read through each of these servers finds every write exactly once.
    pub(super) fn await_all_writes(&self, servers: &[u16]) -> Result<()> {
        for (database, replies) in &self.replies {
            let replies = replies.lock();
            for &server in servers {
                let what = format!("server {server} finds all writes of database {database}");
                eventually(&what, || replies.ensure_stored(&mut self.connect(server, database)?))?;
            }
            step!("database {database} has the writes of {} rounds", replies.rounds);
        }
        Ok(())
    }

    fn connect(&self, server: u16, database: &str) -> Result<Connection> {
        let mut client = self.cluster.redis(server)?;
        client.expect(&["SELECT", database])?;
        Ok(client)
    }

    fn run_client(&self, server: u16, database: &'static str) -> Result<()> {
        let mut client = self.connect(server, database)?;
        let rounds = &self.clients[&(server, database)];
        while !self.is_over.load(SeqCst) {
            if self.is_paced.load(SeqCst) {
                let wait_ms = BEAT_MS - self.began.elapsed().subsec_millis() % BEAT_MS;
                thread::sleep(Duration::from_millis(wait_ms.into()));
            }
            let suffix = format!("{}:{}", server % 2, self.began.elapsed().as_secs() % KEYS);
            let item = format!("item:{server}:{}", rounds.load(SeqCst));
            let round = run_round(&mut client, &suffix, &item)?;
            self.replies[database].lock().add(round);
            rounds.fetch_add(1, SeqCst);
        }
        Ok(())
    }
}

/// Sends one update of each kind. The keys of the client's region end with `suffix`.
fn run_round(client: &mut Connection, suffix: &str, item: &str) -> Result<Replies> {
    let mut numbers = BTreeMap::new();
    let number = integer(&call(client, &format!("INCR counter:{suffix}"))?)?;
    numbers.insert(format!("GET counter:{suffix}"), vec![number]);

    let mut grants = Vec::new();
    let lock = format!("lock:{suffix}:{}", (number - 1) / 2);
    if call(client, &format!("SET {lock} {item} NX"))?.is_ok() {
        grants.push(lock);
    }
    call(client, &format!("RPUSH jobs:{suffix} {item}"))?;
    grants.push(call(client, &format!("LPOP jobs:{suffix}"))?.text().context("an item is lost")?);

    let visits = integer(&call(client, &format!("HINCRBY user:{suffix} visits 1"))?)?;
    numbers.insert(format!("HGET user:{suffix} visits"), vec![visits]);

    call(client, "MULTI")?;
    call(client, &format!("INCR left:{suffix}"))?;
    call(client, &format!("INCR right:{suffix}"))?;
    let both = match call(client, "EXEC")? {
        Reply::Array(values) if values.len() == 2 && values[0] == values[1] => integer(&values[0])?,
        other => bail!("the transaction on left:{suffix} and right:{suffix} returns {other}"),
    };
    numbers.extend(["left", "right"].map(|key| (format!("GET {key}:{suffix}"), vec![both])));

    call(client, "INCR shared:counter")?;
    call(client, &format!("SADD shared:set {item}"))?;
    Ok(Replies { numbers, grants, rounds: 1 })
}

impl Replies {
    fn add(&mut self, other: Self) {
        for (read, numbers) in other.numbers {
            self.numbers.entry(read).or_default().extend(numbers);
        }
        self.grants.extend(other.grants);
        self.rounds += other.rounds;
    }

    fn ensure_no_repeat(&mut self) -> Result<()> {
        for (read, numbers) in &mut self.numbers {
            numbers.sort_unstable();
            let is_exact = (1..).zip(&*numbers).all(|(expected, &number)| number == expected);
            ensure!(is_exact, "the counter of `{read}` repeats or skips a number: {numbers:?}");
        }
        let mut seen = BTreeSet::new();
        for grant in &self.grants {
            ensure!(seen.insert(grant), "{grant} was given out twice");
        }
        Ok(())
    }

    fn ensure_stored(&self, client: &mut Connection) -> Result<()> {
        let mut totals =
            vec![("GET shared:counter", self.rounds), ("SCARD shared:set", self.rounds)];
        for (read, numbers) in &self.numbers {
            totals.push((read, numbers.len().try_into()?));
        }
        for (read, expected) in totals {
            let found = integer(&call(client, read)?)?;
            ensure!(found == expected, "`{read}` returns {found} instead of {expected}");
        }
        Ok(())
    }
}

/// Sends a command once, and fails on any error reply.
fn call(client: &mut Connection, command: &str) -> Result<Reply> {
    let reply = client.call(&command.split(' ').collect::<Vec<_>>()).context(command.to_owned())?;
    ensure!(reply.error().is_none(), "{command}: {reply}");
    Ok(reply)
}

fn integer(reply: &Reply) -> Result<i64> {
    match reply {
        Reply::Integer(number) => Ok(*number),
        other => Ok(other.text().with_context(|| format!("{other} is no number"))?.parse()?),
    }
}
