//! Sends the requests of one benchmark thread over its connections, and records their latencies.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use moim_api::resp::{put_command, put_digits, put_head, put_length, put_word};
use moim_tools::ending::Trouble;
use tokio::io::AsyncWriteExt as _;

use super::Shared;
use super::dialer::Dialer;
use super::keys::Chooser;
use super::reply::Reply;
use super::report::{Kind, Tally};
use super::server::Server;
use super::slots::SlotTable;

/// The workload and its target.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) dialer: Dialer,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) password: Option<String>,
    pub(crate) namespace: String,
    /// The node of each slot, if keys must be sent to their nodes.
    pub(crate) slots: Option<SlotTable>,
    pub(crate) chooser: Chooser,
    pub(crate) reads: u32,
    pub(crate) writes: u32,
    /// The number of replicas that writes wait for with `WAIT`. With 0, no `WAIT` is sent.
    pub(crate) wait: u32,
    pub(crate) value_bytes: usize,
    /// The part of a value that repeats one byte.
    pub(crate) compressible_percent: u8,
    pub(crate) pipeline: usize,
    pub(crate) connections: usize,
    pub(crate) threads: usize,
    /// The total requests per second.
    pub(crate) rate: Option<u64>,
    /// How long to load before measuring.
    pub(crate) warm_up: Duration,
    pub(crate) duration: Duration,
}

impl Plan {
    /// The node that a connection belongs to, if it is bound to one.
    fn node(&self, connection: usize) -> usize {
        connection % self.addresses.len()
    }

    /// Whether this connection may request the key.
    fn suits(&self, connection: usize, key: &Key) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.node(key) == self.node(connection))
    }

    /// Returns the keys that this connection fills.
    fn fill(&self, connection: usize) -> Work {
        let nodes = self.addresses.len();
        let (first, step) = match self.slots {
            None => (connection, self.connections),
            Some(_) => {
                (connection / nodes, (self.node(connection)..self.connections).step_by(nodes).len())
            }
        };
        Work::Fill { next: first as u64, step: step as u64 }
    }

    fn measured_from(&self, begun: Instant) -> Instant {
        begun + self.warm_up
    }
}

/// The timeout for connecting.
const CONNECT_PATIENCE: Duration = Duration::from_secs(5);
/// The wait before a broken connection is replaced.
const RECONNECT_AFTER: Duration = Duration::from_millis(100);
/// A client gives up after this many consecutive connections without a successful reply.
const FRUITLESS_MAX: u32 = 20;
/// How long replies are awaited after the end. It exceeds a node's default request timeout.
const LATE: Duration = Duration::from_secs(2);
/// The interval at which the stop flag is checked.
const STOP_LOOK: Duration = Duration::from_millis(50);
/// The longest pipeline while filling.
const FILL_PIPELINE: usize = 16;
/// The most bytes of values in such a pipeline, unless one value is larger. Hundreds of large values would queue at the
/// disk.
const FILL_BYTES: usize = 32 << 10;
/// The most draws for a key that suits a connection. With fewer keys than nodes, there may be none.
const DRAWS_MAX: u32 = 1_000;
/// How long the server waits for other copies, in milliseconds.
const WAIT_MS: &[u8] = b"5000";

/// One thread's part.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thread {
    pub(crate) number: usize,
    pub(crate) begun: Instant,
}

impl Thread {
    /// Generates load for the planned duration.
    pub(crate) fn measure(self, plan: &Arc<Plan>, shared: &Arc<Shared>) -> Result<Tally, Trouble> {
        let end = plan.measured_from(self.begun) + plan.duration;
        let (mut tally, ended) = self.run(plan, shared, Some(end), |_connection| Work::Mix)?;
        // Only requests that began in the planned time count. The latencies include the wait for the last replies.
        tally.elapsed = if shared.stop.load(Ordering::Relaxed) {
            ended.saturating_duration_since(plan.measured_from(self.begun)).min(plan.duration)
        } else {
            plan.duration
        };
        Ok(tally)
    }

    /// Writes this thread's keys once.
    pub(crate) fn fill(self, plan: &Arc<Plan>, shared: &Arc<Shared>) -> Result<Tally, Trouble> {
        let (mut tally, ended) =
            self.run(plan, shared, None, |connection| plan.fill(connection))?;
        tally.elapsed = ended - self.begun;
        Ok(tally)
    }

    /// Runs all connections until they finish or must stop. Returns their measurements and the end time.
    fn run(
        self,
        plan: &Arc<Plan>,
        shared: &Arc<Shared>,
        end: Option<Instant>,
        work: impl Fn(usize) -> Work,
    ) -> Result<(Tally, Instant), Trouble> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Trouble::failed(format!("no runtime: {error}")))?;
        let mut random = fastrand::Rng::new();
        // The connections share one tally. Separate ones would evict the servers' data from the CPU caches.
        let tally = Rc::new(RefCell::new(Tally::new()));
        let local = tokio::task::LocalSet::new();
        let running: Vec<_> = (self.number..plan.connections)
            .step_by(plan.threads)
            .map(|number| {
                let connection = Connection {
                    plan: Arc::clone(plan),
                    shared: Arc::clone(shared),
                    number,
                    begun: self.begun,
                    random: random.fork(),
                    work: work(number),
                    out: Vec::with_capacity(plan.pipeline * (plan.value_bytes + 64)),
                    schedule: None,
                    open: 0,
                    is_answered: false,
                    tally: Rc::clone(&tally),
                };
                local.spawn_local(connection.drive())
            })
            .collect();
        let all = async {
            for connection in running {
                connection.await.map_err(|_panic| Trouble::failed("a connection's task ended"))?;
            }
            Ok::<_, Trouble>(Instant::now())
        };
        let ended = local.block_on(&runtime, async {
            tokio::select! {
                biased;
                ended = all => ended,
                ended = too_late(end, shared) => Ok(ended),
            }
        })?;
        // Dropping a connection counts its unanswered requests as failed.
        drop(local);
        Ok((tally.replace(Tally::new()), ended))
    }
}

/// Waits for the planned end or an interrupt, and then for late replies. Returns the time of the end.
async fn too_late(end: Option<Instant>, shared: &Shared) -> Instant {
    while !shared.stop.load(Ordering::Relaxed) && end.is_none_or(|end| Instant::now() < end) {
        tokio::time::sleep(STOP_LOOK).await;
    }
    let ended = Instant::now();
    tokio::time::sleep(LATE).await;
    ended
}

/// The task of a connection.
#[derive(Clone, Copy, Debug)]
enum Work {
    /// Reads and writes as planned.
    Mix,
    /// Writes the keys `next`, `next + step` and so on, if they belong to this connection.
    Fill { next: u64, step: u64 },
}

/// A client, which reconnects when its connection breaks.
struct Connection {
    plan: Arc<Plan>,
    shared: Arc<Shared>,
    number: usize,
    begun: Instant,
    random: fastrand::Rng,
    work: Work,
    out: Vec<u8>,
    /// The send times at a fixed rate. The schedule continues while the client is disconnected, so a delayed request is
    /// measured from the time when it was due.
    schedule: Option<Schedule>,
    /// The unanswered requests of the current pipeline.
    open: usize,
    /// Whether the latest connection has received a successful reply.
    is_answered: bool,
    /// The measurements of all connections of this thread.
    tally: Rc<RefCell<Tally>>,
}

impl Connection {
    /// Generates load until the end.
    async fn drive(mut self) {
        let mut fruitless = 0;
        let mut attempt = self.number;
        while !self.is_over() && !self.is_hopeless(fruitless) {
            let address = self.plan.addresses[self.plan.node(attempt)];
            self.is_answered = false;
            if let Err(error) = self.converse(address).await {
                self.open = self.open.max(1);
                self.fail_open(
                    &format!("connection: {}", error.kind()),
                    &moim_tls::explain_io(&error),
                );
                self.begin_turns();
                tokio::time::sleep(RECONNECT_AFTER).await;
            }
            // With a slot table, no other node serves this connection's slots.
            attempt += usize::from(self.plan.slots.is_none());
            fruitless = if self.is_answered { 0 } else { fruitless + 1 };
        }
    }

    fn is_over(&self) -> bool {
        let done = match self.work {
            Work::Mix => {
                let now = Instant::now();
                let next = self.schedule.as_ref().map_or(now, |schedule| schedule.next.max(now));
                next >= self.plan.measured_from(self.begun) + self.plan.duration
            }
            Work::Fill { next, .. } => next >= self.plan.chooser.keys(),
        };
        done || self.shared.stop.load(Ordering::Relaxed)
    }

    /// Whether to give up after this many useless connections. A measurement continues once any request has succeeded,
    /// because the node may return and its outage belongs in the results.
    fn is_hopeless(&self, fruitless: u32) -> bool {
        let goes_on =
            matches!(self.work, Work::Mix) && self.shared.answered.load(Ordering::Relaxed) > 0;
        fruitless >= FRUITLESS_MAX && !goes_on
    }

    /// Sends requests until the end, or until the connection breaks.
    async fn converse(&mut self, address: SocketAddr) -> io::Result<()> {
        let connecting = tokio::time::timeout(CONNECT_PATIENCE, self.plan.dialer.connect(address));
        let mut server = Server::new(connecting.await??);
        self.introduce(&mut server).await?;
        self.begin_turns();
        let (mut kinds, mut answers) = (Vec::new(), Vec::new());
        while !self.is_over() {
            let started = match &mut self.schedule {
                None => Instant::now(),
                Some(schedule) => schedule.wait().await,
            };
            self.compose(&mut kinds);
            self.open = kinds.len();
            server.stream.write_all(&self.out).await?;
            for kind in kinds.drain(..) {
                let reply = server.reply().await?;
                answers.push((kind, reply, started.elapsed()));
            }
            if self.waits(&answers) {
                let copies = server.reply().await?;
                self.count_copies(&copies, started, &mut answers);
            }
            for (kind, reply, took) in answers.drain(..) {
                self.note(kind, reply, started, took);
            }
            self.open = 0;
        }
        Ok(())
    }

    /// Counts the unanswered requests as failed.
    fn fail_open(&mut self, kind: &str, words: &str) {
        for _ in 0..std::mem::take(&mut self.open) {
            self.shared.failed.fetch_add(1, Ordering::Relaxed);
            self.tally.borrow_mut().error(kind, words, self.begun.elapsed());
        }
    }

    /// Logs in and selects the namespace.
    async fn introduce(&self, server: &mut Server) -> io::Result<()> {
        let mut greeting: Vec<[&[u8]; 2]> = Vec::new();
        if let Some(password) = &self.plan.password {
            greeting.push([b"AUTH", password.as_bytes()]);
        }
        if self.plan.namespace != "0" {
            greeting.push([b"SELECT", self.plan.namespace.as_bytes()]);
        }
        for words in greeting {
            let mut out = Vec::new();
            put_command(&mut out, &words);
            server.stream.write_all(&out).await?;
            if let Reply::Error(answer) = server.reply().await? {
                let said = String::from_utf8_lossy(words[0]);
                return Err(io::Error::other(format!("{said} was answered with {answer}")));
            }
        }
        Ok(())
    }

    /// Starts the schedule at the first connection, so that connecting is not measured.
    fn begin_turns(&mut self) {
        if self.schedule.is_none() {
            self.schedule = self.first_schedule();
        }
    }

    fn first_schedule(&self) -> Option<Schedule> {
        let (rate, Work::Mix) = (self.plan.rate?, self.work) else { return None };
        let together = u64::try_from(self.plan.connections * self.plan.pipeline).ok()?;
        #[expect(clippy::cast_precision_loss, reason = "a time between requests")]
        let interval = Duration::from_secs_f64(together as f64 / rate as f64);
        let part = u32::try_from(self.number).ok()?;
        let offset = interval * part / u32::try_from(self.plan.connections).ok()?;
        let mut next = self.begun + offset;
        // A late connection skips the requests that were due before now.
        while next < Instant::now() {
            next += interval;
        }
        Some(Schedule { next, interval })
    }

    /// Encodes the next requests into `out`.
    fn compose(&mut self, kinds: &mut Vec<Kind>) {
        self.out.clear();
        let together = match self.work {
            Work::Mix => self.plan.pipeline,
            Work::Fill { .. } => {
                (FILL_BYTES / self.plan.value_bytes.max(1)).clamp(1, FILL_PIPELINE)
            }
        };
        for _ in 0..together {
            let Some((kind, key)) = self.next_request() else { break };
            match kind {
                Kind::Read => put_command(&mut self.out, &[b"GET", &key]),
                Kind::Write => self.put_set(&key),
            }
            kinds.push(kind);
        }
        if self.plan.wait > 0 && kinds.contains(&Kind::Write) {
            let copies = self.plan.wait.to_string();
            put_command(&mut self.out, &[b"WAIT", copies.as_bytes(), WAIT_MS]);
        }
    }

    fn put_set(&mut self, key: &Key) {
        let value_bytes = self.plan.value_bytes;
        let same = value_bytes * usize::from(self.plan.compressible_percent) / 100;
        put_head(&mut self.out, 3);
        put_word(&mut self.out, b"SET");
        put_word(&mut self.out, key);
        put_length(&mut self.out, b'$', value_bytes);
        let start = self.out.len();
        self.out.resize(start + value_bytes, b'-');
        self.random.fill(&mut self.out[start..start + value_bytes - same]);
        self.out.extend_from_slice(b"\r\n");
    }

    fn next_request(&mut self) -> Option<(Kind, Key)> {
        match &mut self.work {
            Work::Mix => {
                let parts = self.plan.reads + self.plan.writes;
                let reads = self.random.u32(..parts) < self.plan.reads;
                let key = self.draw();
                Some((if reads { Kind::Read } else { Kind::Write }, key))
            }
            Work::Fill { next, step } => loop {
                let number = *next;
                if number >= self.plan.chooser.keys() {
                    return None;
                }
                *next += *step;
                let key = key_of(number);
                if self.plan.suits(self.number, &key) {
                    return Some((Kind::Write, key));
                }
            },
        }
    }

    /// Draws a key that suits this connection. The distribution equals that of a cluster client with a connection to
    /// each node.
    fn draw(&mut self) -> Key {
        let mut key = key_of(self.plan.chooser.next(&mut self.random));
        for _ in 1..DRAWS_MAX {
            if self.plan.suits(self.number, &key) {
                break;
            }
            key = key_of(self.plan.chooser.next(&mut self.random));
        }
        key
    }

    /// Whether a reply to `WAIT` follows these.
    fn waits(&self, answers: &[(Kind, Reply, Duration)]) -> bool {
        self.plan.wait > 0 && answers.iter().any(|(kind, ..)| *kind == Kind::Write)
    }

    /// Counts writes as successful only if `WAIT` reported enough replicas.
    fn count_copies(
        &self,
        copies: &Reply,
        begun: Instant,
        answers: &mut [(Kind, Reply, Duration)],
    ) {
        let enough =
            matches!(copies, Reply::Number(number) if *number >= i64::from(self.plan.wait));
        for (_, reply, took) in answers.iter_mut().filter(|(kind, ..)| *kind == Kind::Write) {
            *took = begun.elapsed();
            if !enough && !matches!(reply, Reply::Error(_)) {
                *reply = match copies {
                    Reply::Error(words) => Reply::Error(words.clone()),
                    _ => Reply::Error("WAIT reported too few replicas".to_owned()),
                };
            }
        }
    }

    fn note(&mut self, kind: Kind, reply: Reply, started: Instant, took: Duration) {
        match reply {
            Reply::Error(words) => {
                self.shared.failed.fetch_add(1, Ordering::Relaxed);
                let kind = words.split(' ').next().unwrap_or_default();
                self.tally.borrow_mut().error(kind, &words, self.begun.elapsed());
            }
            reply => {
                self.is_answered = true;
                self.shared.answered.fetch_add(1, Ordering::Relaxed);
                let mut tally = self.tally.borrow_mut();
                if started < self.plan.measured_from(self.begun) {
                    tally.warmed_up();
                } else {
                    tally.took(kind, reply == Reply::Nothing, took);
                }
            }
        }
    }
}

impl Drop for Connection {
    /// Counts the requests whose replies came too late.
    fn drop(&mut self) {
        self.fail_open("unanswered", "no reply before the run ended");
    }
}

/// The send times of a connection's requests.
struct Schedule {
    next: Instant,
    interval: Duration,
}

impl Schedule {
    /// Waits until the next request is due, and returns the start of its measurement. That is the due time if the
    /// connection was busy then. Otherwise it is now, because a late timer is not the server's fault.
    async fn wait(&mut self) -> Instant {
        let planned = self.next;
        self.next += self.interval;
        if planned <= Instant::now() {
            return planned;
        }
        tokio::time::sleep_until(planned.into()).await;
        Instant::now()
    }
}

/// A key is this prefix followed by a number of fixed width.
const KEY_PREFIX: &[u8; 8] = b"session:";
const KEY_DIGITS: usize = 12;

type Key = [u8; KEY_PREFIX.len() + KEY_DIGITS];

/// Returns the key of a number, which must fit into that width.
fn key_of(number: u64) -> Key {
    let mut key = [b'0'; _];
    key[..KEY_PREFIX.len()].copy_from_slice(KEY_PREFIX);
    put_digits(&mut key[KEY_PREFIX.len()..], number);
    key
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::super::report::Report;
    use super::*;

    #[test]
    fn keys_have_twelve_digits() {
        assert_eq!(&key_of(0), b"session:000000000000");
        assert_eq!(&key_of(1_234_567), b"session:000001234567");
    }

    /// One thread with two connections that only read.
    fn plan(address: SocketAddr, rate: Option<u64>, duration: Duration) -> Arc<Plan> {
        Arc::new(Plan {
            dialer: Dialer::default(),
            addresses: vec![address],
            password: None,
            namespace: "0".to_owned(),
            slots: None,
            chooser: Chooser::new(10, 0.0),
            reads: 1,
            writes: 0,
            wait: 0,
            value_bytes: 1,
            compressible_percent: 0,
            pipeline: 3,
            connections: 2,
            threads: 1,
            rate,
            warm_up: Duration::ZERO,
            duration,
        })
    }

    fn measure(plan: &Arc<Plan>, shared: &Arc<Shared>) -> Report {
        let thread = Thread { number: 0, begun: Instant::now() };
        let tally = thread.measure(plan, shared).unwrap();
        Report::new(plan, &tally, tally.elapsed)
    }

    /// Answers this many requests, on any connections.
    fn serve(listener: &TcpListener, mut requests: usize) {
        let mut streams = Vec::new();
        while requests > 0 {
            listener.set_nonblocking(true).unwrap();
            if let Ok((stream, _)) = listener.accept() {
                stream.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
                streams.push(stream);
            }
            for stream in &mut streams {
                let mut bytes = [0; 4_096];
                let length = stream.read(&mut bytes).unwrap_or(0);
                let asked = bytes[..length].split(|&byte| byte == b'*').count() - 1;
                stream.write_all(&b"$-1\r\n".repeat(asked)).ok();
                requests = requests.saturating_sub(asked);
            }
        }
    }

    #[test]
    fn a_stalled_server_does_not_prolong_the_run() {
        // The kernel accepts the connections, but the test never reads from them.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // Long enough for all to be sent on a busy machine.
        let duration = Duration::from_millis(500);
        let plan = plan(listener.local_addr().unwrap(), None, duration);
        let report = measure(&plan, &Arc::default());
        assert_eq!((report.answered(), report.failed()), (0, 6));
        assert!(report.errors_in_words().starts_with("6 x unanswered"));
        assert_eq!(serde_json::to_value(&report).unwrap()["seconds"], duration.as_secs_f64());
    }

    #[test]
    fn an_interrupt_ends_the_wait_for_replies() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let plan = plan(listener.local_addr().unwrap(), None, Duration::from_hours(1));
        let shared = Arc::<Shared>::default();
        let interrupted = Arc::clone(&shared);
        std::thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            stream.read_exact(&mut [0]).unwrap();
            interrupted.stop.store(true, Ordering::Relaxed);
            // Reads until the client closes the connection.
            io::copy(&mut stream, &mut io::sink()).ok();
        });
        let said = measure(&plan, &shared).errors_in_words();
        assert!(said.contains(" x unanswered"), "{said}");
    }

    #[test]
    fn a_server_that_was_away_is_charged_for_it() {
        // No other test listens on this address.
        let listener = TcpListener::bind("127.0.77.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let plan = plan(address, Some(600), Duration::from_hours(1));
        let shared = Arc::<Shared>::default();
        let seen = Arc::clone(&shared);
        let away = std::thread::spawn(move || {
            serve(&listener, 30);
            drop(listener);
            let left = Instant::now();
            // This exceeds the attempts that a client makes with a server that has never answered.
            while seen.failed.load(Ordering::Relaxed) < 3 * u64::from(FRUITLESS_MAX) {
                std::thread::sleep(Duration::from_millis(1));
            }
            let away = left.elapsed();
            serve(&TcpListener::bind(address).unwrap(), 60);
            seen.stop.store(true, Ordering::Relaxed);
            away
        });
        let report = serde_json::to_value(measure(&plan, &shared)).unwrap();
        assert!(report["reads"]["count"].as_u64().unwrap() > 60, "it was given up: {report}");
        let most = Duration::from_secs_f64(report["reads"]["max_ms"].as_f64().unwrap() / 1e3);
        assert!(most * 2 > away.join().unwrap(), "{report}");
    }
}
