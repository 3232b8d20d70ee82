//! `moim bench`: generates load for any server that speaks the Redis protocol, and measures its latency.
//!
//! There are two modes. A *closed loop* sends new requests when the previous ones are answered, and so finds the
//! maximum throughput. A *fixed rate* (`--rate`) schedules every request in advance and measures its latency from the
//! scheduled time. A stall of the server then also counts for the requests that it delayed, which avoids what Gil Tene
//! calls coordinated omission.
//!
//! Latencies are recorded in HDR histograms with three significant digits. Keys have a uniform or Zipf distribution,
//! and hot keys are spread over the key space.

mod address;
mod connection;
mod cpu;
mod dialer;
mod keys;
mod rate;
mod reply;
mod report;
mod served;
mod server;
mod slots;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use moim_api::document;
use moim_api::duration::parse_ms;
use moim_tools::Ended;
use moim_tools::client::node::Node;
use moim_tools::ending::{Ending, Trouble};
use moim_tools::options::{Connection, InNamespace, Output};
use moim_tools::print;
use moim_tools::tls::TlsFlags;

use crate::bench::connection::Plan;
use crate::bench::cpu::Cpu;
use crate::bench::dialer::Dialer;
use crate::bench::keys::Chooser;
use crate::bench::report::{Report, Tally};
use crate::bench::served::Served;
use crate::version;

/// The limit on connections. Each needs a socket on both sides.
const CONNECTIONS_MAX: u64 = 10_000;
/// The longest pipeline.
const PIPELINE_MAX: u64 = 1_024;
/// The largest value that any namespace can accept.
const VALUE_BYTES_MAX: u64 = 16 << 20;
/// The limit on keys. Setting up a Zipf distribution sums over all of them.
const KEYS_MAX: u64 = 1_000_000_000;
/// The most replicas that writes can wait for.
const WAIT_MAX: i64 = 16;
/// The limit on threads. One thread sends tens of thousands of requests a second.
const THREADS_MAX: u64 = 64;

/// `moim bench`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  moim bench --fill --duration 10s            fill the keys, then 5 reads to 1 write as fast as possible
  moim bench --rate 20000 --pipeline 1        latency at 20,000 requests a second
  moim bench --redis 127.0.0.1:6379           the same load on another server
  moim bench --redis 127.0.0.1:7001 --cluster --wait 1
                                              on a Redis Cluster, each write on two of its nodes")]
pub(crate) struct Bench {
    /// HTTP address of any node. The load goes to all nodes of its cluster.
    #[arg(long, value_name = "HOST:PORT", env = "MOIM_ADDR")]
    addr: Option<String>,
    /// Send the load to these Redis addresses, instead of the nodes that --addr finds.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    redis: Vec<String>,
    /// Send each key to the node that serves its slot, as Redis Cluster clients do. --redis may name any node of the cluster.
    #[arg(long)]
    cluster: bool,
    /// A file with the password.
    #[arg(long, value_name = "FILE", env = "MOIM_PASSWORD_FILE")]
    password_file: Option<PathBuf>,
    /// The password. Only from the environment: other users of this machine can see command lines.
    #[arg(skip = std::env::var("MOIM_PASSWORD").ok())]
    password: Option<String>,
    #[command(flatten)]
    tls: TlsFlags,
    #[command(flatten)]
    namespace: InNamespace,
    /// The share of reads, relative to --writes.
    #[arg(long, value_name = "PARTS", default_value_t = 5)]
    reads: u32,
    /// The share of writes, relative to --reads.
    #[arg(long, value_name = "PARTS", default_value_t = 1)]
    writes: u32,
    /// The size of each value.
    #[arg(long, value_name = "BYTES", default_value_t = 2_048,
          value_parser = clap::value_parser!(u64).range(..=VALUE_BYTES_MAX))]
    value_size: u64,
    /// How much of a value is one repeated byte, in percent; the rest is random.
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=100))]
    compressible: u8,
    /// After each pipeline's writes, `WAIT` for this many replicas. Meant for Redis, which replicates asynchronously.
    #[arg(long, value_name = "REPLICAS", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=WAIT_MAX))]
    wait: u32,
    /// The number of keys.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000,
          value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    keys: u64,
    /// The skew of the key distribution, from 0 (uniform) to below 1. At 0.9 a few keys are very hot.
    #[arg(long, value_name = "THETA", default_value_t = 0.9, value_parser = theta)]
    zipf: f64,
    /// Connections, spread over the nodes.
    #[arg(long, value_name = "COUNT", default_value_t = 50,
          value_parser = clap::value_parser!(u64).range(1..=CONNECTIONS_MAX))]
    connections: u64,
    /// Requests sent together on a connection.
    #[arg(long, value_name = "COUNT", default_value_t = 1,
          value_parser = clap::value_parser!(u64).range(1..=PIPELINE_MAX))]
    pipeline: u64,
    /// The total number of requests per second. The default is as many as the servers can answer.
    #[arg(long, value_name = "PER_SECOND", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// How long to send load before measuring, such as 2s.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_ms)]
    warm_up: u64,
    /// How long to measure, such as 30s. Use 0s with --fill to only fill the keys.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_ms)]
    duration: u64,
    /// The number of threads that generate load.
    #[arg(long, value_name = "COUNT", default_value_t = 1,
          value_parser = clap::value_parser!(u64).range(1..=THREADS_MAX))]
    threads: u64,
    /// Write every key once before measuring.
    #[arg(long)]
    fill: bool,
    /// Also write the figures to this file as JSON; `-` for standard output, instead of the table.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

fn theta(text: &str) -> Result<f64, String> {
    let theta: f64 = text.parse().map_err(|error| format!("{error}"))?;
    if (0.0..1.0).contains(&theta) {
        Ok(theta)
    } else {
        Err("expected a number from 0 up to, but not including, 1".to_owned())
    }
}

fn size(bounded: u64) -> usize {
    usize::try_from(bounded).expect("bounded by the command line")
}

fn check_masters(masters: &[SocketAddr], connections: usize) -> Result<(), Trouble> {
    if masters.len() <= connections {
        return Ok(());
    }
    Err(Trouble::usage(format!(
        "--connections {connections}: each of the {} masters needs one",
        masters.len()
    )))
}

/// The state that the threads share.
#[derive(Debug, Default)]
struct Shared {
    /// Set to stop the benchmark early.
    stop: AtomicBool,
    /// Requests answered.
    answered: AtomicU64,
    /// Requests that failed.
    failed: AtomicU64,
}

impl Bench {
    pub(crate) fn run(self) -> Ended {
        if self.reads + self.writes == 0 {
            return Err(Trouble::usage("--reads and --writes cannot both be 0"));
        }
        let plan = Arc::new(self.plan()?);
        let shared = Arc::new(Shared::default());
        stop_on_interrupt(&shared, || {
            if self.fill {
                self.fill(&plan, &shared)?;
                if plan.duration.is_zero() {
                    return Ok(Ending::Done);
                }
            }
            self.measure(&plan, &shared)
        })
    }

    fn plan(&self) -> Result<Plan, Trouble> {
        let mut dialer = Dialer::new(self.tls.config(self.addr.as_deref())?);
        let mut addresses = Vec::new();
        for address in &self.addresses()? {
            addresses.push(dialer.resolve(address).ok_or_else(|| {
                Trouble::usage(format!(
                    "{address}: cannot resolve this address; expected HOST:PORT"
                ))
            })?);
        }
        let password = self.connection().secret()?;
        let connections = size(self.connections);
        let mut slots = None;
        if self.cluster {
            let (masters, table) = slots::ask(&mut dialer, &addresses, password.as_deref())?;
            check_masters(&masters, connections)?;
            (addresses, slots) = (masters, Some(table));
        }
        Ok(Plan {
            dialer,
            addresses,
            password,
            namespace: self.namespace.namespace.clone(),
            slots,
            chooser: Chooser::new(self.keys, self.zipf),
            reads: self.reads,
            writes: self.writes,
            wait: self.wait,
            value_bytes: size(self.value_size),
            compressible_percent: self.compressible,
            pipeline: size(self.pipeline),
            connections,
            threads: size(self.threads.min(self.connections)),
            rate: self.rate,
            warm_up: Duration::from_millis(self.warm_up),
            duration: Duration::from_millis(self.duration),
        })
    }

    fn connection(&self) -> Connection {
        Connection {
            addr: self.addr.clone(),
            user: None,
            password_file: self.password_file.clone(),
            password: self.password.clone(),
            tls: self.tls.clone(),
            output: Output { json: false },
        }
    }

    fn addresses(&self) -> Result<Vec<String>, Trouble> {
        if !self.redis.is_empty() {
            return Ok(self.redis.clone());
        }
        let nodes: document::Nodes = Node::choose(&self.connection())?.get("/v1/nodes")?;
        let port = |addresses: document::Addresses| {
            if self.cluster { addresses.cluster } else { addresses.redis }
        };
        let addresses: Vec<_> = nodes.nodes.into_iter().map(|node| port(node.addresses)).collect();
        if addresses.is_empty() {
            return Err(Trouble::failed("the cluster has no nodes yet: `moim status` says why"));
        }
        Ok(addresses)
    }

    /// Writes every key once.
    fn fill(&self, plan: &Arc<Plan>, shared: &Arc<Shared>) -> Result<(), Trouble> {
        let done = || shared.answered.load(Ordering::Relaxed);
        let total = self.keys;
        let say = |_elapsed: Duration| format!("filling: {} of {total} keys", done());
        let tally = run_threads(plan, shared, &say, |thread| thread.fill(plan, shared))?;
        let report = Report::new(plan, &tally, tally.elapsed);
        let filled = done();
        print::note(&format!(
            "filled {filled} keys of {} bytes in {:.1} s",
            plan.value_bytes,
            tally.elapsed.as_secs_f64()
        ));
        shared.answered.store(0, Ordering::Relaxed);
        if report.failed() > 0 {
            return Err(Trouble::failed(format!("filling failed: {}", report.errors_in_words())));
        }
        if shared.stop.load(Ordering::Relaxed) {
            return Err(Trouble::failed(format!(
                "interrupted: {filled} of {total} keys are filled"
            )));
        }
        Ok(())
    }

    fn measure(&self, plan: &Arc<Plan>, shared: &Arc<Shared>) -> Ended {
        let answered = || shared.answered.load(Ordering::Relaxed);
        let recent = rate::RecentRate::default();
        let say = |elapsed: Duration| {
            let (seconds, per_second) = (elapsed.as_secs_f64(), recent.update(elapsed, answered()));
            let failed = shared.failed.load(Ordering::Relaxed);
            format!("{seconds:.0} s: {per_second:.0} requests/s, {failed} failed")
        };
        let ask = || served::ask(&plan.dialer, &plan.addresses, plan.password.as_deref());
        // CPU time is reported only for a whole cluster, because the other nodes also work on each request.
        let is_whole = self.redis.is_empty();
        let taken = || {
            cpu::ask(&plan.dialer, &plan.addresses, plan.password.as_deref()).filter(|_| is_whole)
        };
        let (before, taken_before) = (ask(), taken());
        let tally = run_threads(plan, shared, &say, |thread| thread.measure(plan, shared))?;
        let mut report = Report::new(plan, &tally, tally.elapsed);
        report.cpu = taken_before.and_then(|before| Cpu::between(&before, &taken()?));
        report.served = before.and_then(|before| Some(Served::between(&before, &ask()?)));
        match &self.json {
            Some(path) if path.as_os_str() == "-" => print::json(&report)?,
            Some(path) => {
                let written = report.write_to(path);
                let reader = print::raw(report.table().as_bytes())?;
                written?;
                reader
            }
            None => print::raw(report.table().as_bytes())?,
        };
        if let Some(caution) = version::caution() {
            print::note(&format!("moim bench was {caution}"));
        }
        Ok(if report.answered() == 0 { Ending::Failed } else { Ending::Done })
    }
}

/// Runs `work`. An interrupt ends it early, with its measurements so far.
fn stop_on_interrupt<T>(shared: &Shared, work: impl FnOnce() -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (finished, wait) = tokio::sync::oneshot::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let Ok(runtime) = runtime else { return };
            runtime.block_on(async {
                tokio::select! {
                    _ = wait => {}
                    interrupted = tokio::signal::ctrl_c() => {
                        shared.stop.store(interrupted.is_ok(), Ordering::Relaxed);
                    }
                }
            });
        });
        let done = work();
        finished.send(()).ok();
        done
    })
}

/// The interval between progress updates.
const PROGRESS_EVERY: Duration = Duration::from_millis(250);

/// Runs `part` on each thread, and shows the progress.
fn run_threads(
    plan: &Arc<Plan>,
    shared: &Arc<Shared>,
    say: &dyn Fn(Duration) -> String,
    part: impl Fn(connection::Thread) -> Result<Tally, Trouble> + Sync,
) -> Result<Tally, Trouble> {
    let begun = Instant::now();
    let progress = print::Progress::on_stderr();
    let part = &part;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..plan.threads)
            .map(|number| scope.spawn(move || part(connection::Thread { number, begun })))
            .collect();
        while threads.iter().any(|thread| !thread.is_finished()) {
            std::thread::sleep(PROGRESS_EVERY);
            progress.say(&say(begun.elapsed()));
        }
        let mut total = Tally::new();
        for thread in threads {
            let tally = thread.join().map_err(|_panic| {
                shared.stop.store(true, Ordering::Relaxed);
                Trouble::failed("a thread of the benchmark ended unexpectedly")
            })??;
            total.add(&tally);
        }
        Ok(total)
    })
}
