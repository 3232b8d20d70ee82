//! Sends the requests of one benchmark thread over its connections, and records their latencies.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt as _;

use super::Shared;
use super::dialer::Dialer;
use super::keys::Chooser;
use super::reply::Reply;
use super::report::{Kind, Tally};
use super::server::{Server, put_command, put_digits, put_head, put_length, put_word};
use super::slots::SlotTable;
use crate::ending::Trouble;

/// What to send where.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) dialer: Dialer,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) password: Option<String>,
    pub(crate) namespace: String,
    /// Who serves which slot, if each key must go to the node that does.
    pub(crate) slots: Option<SlotTable>,
    pub(crate) chooser: Chooser,
    pub(crate) reads: u32,
    pub(crate) writes: u32,
    /// Copies beside the first that writes wait for with `WAIT`; 0: none, without asking.
    pub(crate) wait: u32,
    pub(crate) value_bytes: usize,
    /// How much of a value is the same byte.
    pub(crate) compressible_percent: u8,
    pub(crate) pipeline: usize,
    pub(crate) connections: usize,
    pub(crate) threads: usize,
    /// Requests a second in all.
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

    /// Whether the key may be asked for on this connection.
    fn suits(&self, connection: usize, key: &Key) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.node(key) == self.node(connection))
    }

    /// What this connection fills: the first key, and the distance to the next.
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

/// How long a connection is waited for.
const CONNECT_PATIENCE: Duration = Duration::from_secs(5);
/// How long until a broken connection is tried again, elsewhere.
const RECONNECT_AFTER: Duration = Duration::from_millis(100);
/// Connections in a row that brought nothing, after which there is no more hope.
const FRUITLESS_MAX: u32 = 20;
/// How long after the end replies are waited for: longer than a node lets a request take, unless told otherwise.
const LATE: Duration = Duration::from_secs(2);
/// How often it is looked whether somebody wants it to end.
const STOP_LOOK: Duration = Duration::from_millis(50);
/// Requests sent together while filling, at the most.
const FILL_PIPELINE: usize = 16;
/// Bytes of values sent together while filling, unless one alone has more: large ones would wait for a disk by the hundred.
const FILL_BYTES: usize = 32 << 10;
/// Draws at the most until a key suits a connection; with fewer keys than nodes none may.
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
    /// Loads for as long as planned.
    pub(crate) fn measure(self, plan: &Arc<Plan>, shared: &Arc<Shared>) -> Result<Tally, Trouble> {
        let end = plan.measured_from(self.begun) + plan.duration;
        let (mut tally, ended) = self.run(plan, shared, Some(end), |_connection| Work::Mix)?;
        // What counts was begun within the planned time. How long the last replies took is in the latencies.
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

    /// Lets all connections work until they are done or have to end; returns what they have measured, and when that was.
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
        // One for all: as many as there are connections would take the processor's caches from the servers.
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
        // Connections that still wait count what is open as failed.
        drop(local);
        Ok((tally.replace(Tally::new()), ended))
    }
}

/// Waits for the planned end, or until somebody wants it to end, and then for as long as replies may be late. Returns
/// when the end was.
async fn too_late(end: Option<Instant>, shared: &Shared) -> Instant {
    while !shared.stop.load(Ordering::Relaxed) && end.is_none_or(|end| Instant::now() < end) {
        tokio::time::sleep(STOP_LOOK).await;
    }
    let ended = Instant::now();
    tokio::time::sleep(LATE).await;
    ended
}

/// What a connection is for.
#[derive(Clone, Copy, Debug)]
enum Work {
    /// Reads and writes as planned.
    Mix,
    /// Every key whose number is this one plus a multiple of `step`, and that suits the connection.
    Fill { next: u64, step: u64 },
}

/// One connection, and when it breaks the next.
struct Connection {
    plan: Arc<Plan>,
    shared: Arc<Shared>,
    number: usize,
    begun: Instant,
    random: fastrand::Rng,
    work: Work,
    out: Vec<u8>,
    /// When the next requests are due, with a fixed rate, from the first connection on. It goes on while there is none:
    /// what a server that stalls or breaks off keeps from being sent is sent later, and measured from when it was due.
    schedule: Option<Schedule>,
    /// Requests sent together that are not all answered.
    open: usize,
    /// Whether this connection, or the one before it that broke, has brought anything but errors.
    is_answered: bool,
    /// What all connections of the thread have measured.
    tally: Rc<RefCell<Tally>>,
}

impl Connection {
    /// Loads until it is time.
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
            // Nobody else serves its slots.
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

    /// Whether to give up after so many connections in a row that brought nothing. What is measured goes on once anybody
    /// has been answered: the node may come back, and that it was away belongs to the figures.
    fn is_hopeless(&self, fruitless: u32) -> bool {
        let goes_on =
            matches!(self.work, Work::Mix) && self.shared.answered.load(Ordering::Relaxed) > 0;
        fruitless >= FRUITLESS_MAX && !goes_on
    }

    /// Sends requests on one connection until it is time or the connection breaks.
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

    /// What is open has failed.
    fn fail_open(&mut self, kind: &str, words: &str) {
        for _ in 0..std::mem::take(&mut self.open) {
            self.shared.failed.fetch_add(1, Ordering::Relaxed);
            self.tally.borrow_mut().error(kind, words, self.begun.elapsed());
        }
    }

    /// Password and namespace.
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

    /// Begins to plan, unless it has: how long it took to make the first connection is not measured.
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
        // A connection that comes late begins with what is planned from now on.
        while next < Instant::now() {
            next += interval;
        }
        Some(Schedule { next, interval })
    }

    /// The next requests, in `out`.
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

    /// A key that suits this connection. The distribution stays what it is: a cluster client with a connection to each
    /// node would ask for each key as often.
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

    /// Writes are done when the copies are there, and failed when they are not.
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
    /// Dropped before it was done, because it was too late for replies.
    fn drop(&mut self) {
        self.fail_open("unanswered", "no reply before the run ended");
    }
}

/// When the next requests are to be sent.
struct Schedule {
    next: Instant,
    interval: Duration,
}

impl Schedule {
    /// Waits for the planned moment and returns from when to measure: from the plan if the connection was still busy
    /// then, otherwise from now, for how late this program's own timer wakes is no fault of the server's.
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

/// Bytes before the number in a key, and of the number.
const KEY_PREFIX: &[u8; 8] = b"session:";
const KEY_DIGITS: usize = 12;

type Key = [u8; KEY_PREFIX.len() + KEY_DIGITS];

/// The key of a number, which has no more digits than there is room for.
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

    /// Answers everything on all connections until there have been so many requests.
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
    fn a_server_that_stands_still_holds_nobody_up() {
        // Connections are accepted by the system, and nobody reads from them.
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
            // Until the other side ends it.
            io::copy(&mut stream, &mut io::sink()).ok();
        });
        let said = measure(&plan, &shared).errors_in_words();
        assert!(said.contains(" x unanswered"), "{said}");
    }

    #[test]
    fn a_server_that_was_away_is_charged_for_it() {
        // An address of its own, where nobody else listens meanwhile.
        let listener = TcpListener::bind("127.0.77.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let plan = plan(address, Some(600), Duration::from_hours(1));
        let shared = Arc::<Shared>::default();
        let seen = Arc::clone(&shared);
        let away = std::thread::spawn(move || {
            serve(&listener, 30);
            drop(listener);
            let left = Instant::now();
            // Longer than a connection has patience with a server that has never answered.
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
