//! The loop over seeds: limits, pacing, progress and the summary.
//!
//! A finding is printed as soon as it is known, and each progress line names the next seed. An
//! interrupted run therefore loses nothing.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::generate::{self, Features};
use crate::reference::Reference;
use crate::replies::{self, Pair};
use crate::servers::{self, Servers};
use crate::{Mode, Options, events, linearizability, pubsub};

const SEEDS_DEFAULT: u64 = 100;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Runs the test and returns the number of distinct findings.
pub(crate) fn run(options: &Options) -> Result<usize> {
    let mut features = Features::without(&options.without);
    let mut servers = Servers::new(options.moim.as_deref(), options.nodes)?;
    let reference = start_reference(options, &mut features, &mut servers)?;
    let nodes = start_subject(options, &features, &mut servers)?;
    let mut run = Run { options, features, nodes, reference, totals: Totals::default() };
    let result = run.all_seeds(&servers);
    run.totals.print_summary();
    // The exit of a server explains a failed connection better than the socket's error does.
    servers.check_running()?;
    result?;
    for address in options.moim_addresses.iter().take(1).chain(&options.redis_address) {
        replies::reset(*address)?;
    }
    Ok(run.totals.findings.len())
}

/// Returns the address of the reference, or `None` if replies are not compared. Switches off the
/// features that this version of Redis cannot judge.
fn start_reference(
    options: &Options,
    features: &mut Features,
    servers: &mut Servers,
) -> Result<Option<SocketAddr>> {
    if options.mode == Mode::Linearizability {
        return Ok(None);
    }
    let address = match options.redis_address {
        Some(address) => servers::require_empty(address)?,
        None => servers.start_redis(&options.redis_server, &[])?,
    };
    let fallback = options.against_redis.then_some(Reference::Redis7);
    if let Some(reference) = Reference::at(address)?.or(fallback) {
        features.restrict_to(reference);
        return Ok(Some(address));
    }
    let problem = "the test does not know the replies of this version of the reference; set REDIS_SERVER to the path \
        of Redis 7.0, Redis 8.8 or later, or Valkey 9 or later";
    ensure!(options.mode == Mode::Both, problem);
    eprintln!("warning: replies are NOT compared, only linearizability is checked: {problem}");
    Ok(None)
}

fn start_subject(
    options: &Options,
    features: &Features,
    servers: &mut Servers,
) -> Result<Vec<SocketAddr>> {
    if options.moim.is_some() {
        let one_slot = features.has(generate::ONE_SLOT).then_some(generate::ONE_SLOT_DATABASE);
        servers.start_moim(&options.server_arguments, one_slot)
    } else if options.against_redis {
        Ok(vec![servers.start_redis(&options.redis_server, &options.server_arguments)?])
    } else {
        options.moim_addresses.iter().copied().map(servers::require_empty).collect()
    }
}

struct Run<'a> {
    options: &'a Options,
    features: Features,
    nodes: Vec<SocketAddr>,
    reference: Option<SocketAddr>,
    totals: Totals,
}

impl Run<'_> {
    fn all_seeds(&mut self, servers: &Servers) -> Result<()> {
        let options = self.options;
        let default_count = if options.duration.is_some() { u64::MAX } else { SEEDS_DEFAULT };
        let started = Instant::now();
        let time_left =
            || options.duration.unwrap_or(Duration::MAX).saturating_sub(started.elapsed());
        let mut last_progress = started;
        for offset in 0..options.seeds.unwrap_or(default_count) {
            let seed = options.seed.wrapping_add(offset);
            if last_progress.elapsed() >= PROGRESS_INTERVAL {
                last_progress = Instant::now();
                let seconds = started.elapsed().as_secs();
                eprintln!("{seconds} s: {}; the next seed is {seed}", self.totals.line());
            }
            let seed_started = Instant::now();
            self.one_seed(seed).with_context(|| format!("seed {seed}"))?;
            servers.check_running().with_context(|| format!("seed {seed}"))?;
            if !options.keep_going && !self.totals.findings.is_empty() {
                break;
            }
            let pause =
                seed_started.elapsed() * (100 - options.busy_percent) / options.busy_percent;
            std::thread::sleep(pause.min(time_left()));
            if time_left().is_zero() {
                break;
            }
        }
        Ok(())
    }

    fn one_seed(&mut self, seed: u64) -> Result<()> {
        self.totals.seeds += 1;
        let mode = self.options.mode;
        if let Some(reference) = self.reference {
            let is_redis = self.features.reference != Reference::Valkey;
            if mode == Mode::Pubsub || (mode == Mode::Both && is_redis) {
                let round = pubsub::run_round(reference, &self.nodes, seed)?;
                self.report_round(round, "pubsub", seed);
            }
            if mode == Mode::Events {
                let round = events::run_round(reference, &self.nodes, seed, &self.features)?;
                self.report_round(round, "events", seed);
            }
        }
        if matches!(mode, Mode::Pubsub | Mode::Events) {
            return Ok(());
        }
        if let Some(reference) = self.reference {
            let pair = Pair { reference, kind: self.features.reference, nodes: &self.nodes };
            let case = generate::case(seed, &self.features);
            let outcome = replies::execute(&pair, &case)?;
            self.totals.replies += outcome.replies;
            self.totals.ended_early += u64::from(outcome.ended_early);
            for name in outcome.intended {
                *self.totals.intended.entry(name).or_default() += 1;
            }
            if let Some(difference) = outcome.difference
                && self.totals.record(difference.signature(), seed)
            {
                println!("\nDIFFERENCE at seed {seed}: {}", difference.signature());
                println!("{}", replies::shrink_and_describe(&pair, case, difference));
                println!("{}", self.repeat_hint("replies", seed));
            }
        }
        if self.options.mode != Mode::Replies {
            let round = linearizability::run_round(&self.nodes, seed, &self.features)?;
            self.totals.operations += round.operations;
            if let Some(violation) = round.violation
                && self.totals.record(violation.signature.clone(), seed)
            {
                println!("\nVIOLATION at seed {seed}: {}", violation.signature);
                println!("{}", violation.description);
                println!("{}", self.repeat_hint("linearizability", seed));
            }
        }
        Ok(())
    }

    fn report_round(&mut self, round: pubsub::Round, mode: &str, seed: u64) {
        self.totals.replies += round.replies;
        if let Some((signature, description)) = round.difference
            && self.totals.record(signature.clone(), seed)
        {
            println!("\nDIFFERENCE at seed {seed}: {signature}\n{description}");
            println!("{}", self.repeat_hint(mode, seed));
        }
    }

    fn repeat_hint(&self, mode: &str, seed: u64) -> String {
        let without = match self.options.without.join(",") {
            names if names.is_empty() => names,
            names => format!(" --without {names}"),
        };
        format!("To repeat it, use the arguments: {mode} --seed {seed} --seeds 1{without}")
    }
}

#[derive(Default)]
struct Totals {
    seeds: u64,
    ended_early: u64,
    replies: usize,
    operations: usize,
    intended: BTreeMap<&'static str, u64>,
    /// The count and the first seed of each distinct finding.
    findings: BTreeMap<String, (u64, u64)>,
}

impl Totals {
    /// Counts a finding and returns whether it is the first with this signature.
    fn record(&mut self, signature: String, seed: u64) -> bool {
        let (count, _) = self.findings.entry(signature).or_insert((0, seed));
        *count += 1;
        *count == 1
    }

    fn line(&self) -> String {
        let Self { seeds, replies, operations, findings, .. } = self;
        format!(
            "{seeds} seeds, {replies} replies compared, {operations} concurrent operations checked, \
             {} distinct findings",
            findings.len()
        )
    }

    fn print_summary(&self) {
        println!();
        for (name, count) in &self.intended {
            println!("{count:>6} × intended: {name}");
        }
        if self.ended_early > 0 {
            let count = self.ended_early;
            println!(
                "{count:>6} × a sequence ended early, because the data may differ from there on"
            );
        }
        for (signature, (count, seed)) in &self.findings {
            println!("{count:>6} × {signature} (first at seed {seed})");
        }
        println!("differential test: {}", self.line());
    }
}
