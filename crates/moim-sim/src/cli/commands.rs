//! Runs each subcommand of `moim-sim` and prints its results. The sweep and the mutations have their own modules.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::io::{IsTerminal, Write};
use std::time::Instant;

use crate::check::Property;
use crate::freshness::{Failures, Met, Mix, measure};
use crate::gossip::SENT_BYTES_PER_SECOND_MAX;
use crate::plan::Settings;
use crate::profile::Profile;
use crate::run::{Report, run};
use crate::sessions;
use moim_protocol::options::Options;

use super::arguments::Arguments;
use super::sweep::each;

/// Prints a line. Exits successfully if the output is closed, as in `moim-sim … | head`.
macro_rules! say {
    ($($text:tt)*) => {
        if std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", format_args!($($text)*))).is_err() {
            std::process::exit(0);
        }
    };
}
pub(crate) use say;

/// Runs one seed, and prints the full report.
pub(crate) fn one(arguments: &Arguments) -> bool {
    let report = run(arguments.settings(arguments.seed.unwrap_or(0)));
    if arguments.trace {
        say!("{}", report.trace.trim_end());
    }
    tell(&report);
    for (fault, count) in &report.faults {
        say!("  {count:>8} {fault}");
    }
    say!("  {:>8}", "--");
    for (what, count) in &report.tally {
        say!("  {count:>8} {what}");
    }
    for (route, count) in report.routes.all().filter(|&(_, count)| count > 0) {
        say!("  {count:>8} on the route {route}");
    }
    for (property, count) in &report.unpromised {
        say!("  {count:>8} exceptions to a property that was not promised: {property}");
    }
    tell_violations(&report);
    report.violations.is_empty()
}

pub(crate) fn tell(report: &Report) {
    say!(
        "seed {}: {}, {}x{} nodes, {} requests, {} succeeded, {} s simulated, {} violations",
        report.settings.seed,
        report.profile,
        report.servers,
        report.shards,
        report.operations,
        report.acknowledged,
        report.simulated_us / 1_000_000,
        report.violations.len(),
    );
}

/// Prints the first three violations. Later ones usually follow from them.
pub(crate) fn tell_violations(report: &Report) {
    for violation in report.violations.iter().take(3) {
        say!("violated: {violation}");
    }
    if !report.violations.is_empty() {
        say!("reproduce: {}", report.reproduce());
    }
}

/// Runs one seed twice, and checks that the traces are identical.
pub(crate) fn twice(arguments: &Arguments) -> bool {
    let settings = Settings { trace: true, ..arguments.settings(arguments.seed.unwrap_or(0)) };
    let (first, second) = (run(settings).trace, run(settings).trace);
    if first == second {
        say!("seed {}: the traces are identical ({} bytes)", settings.seed, first.len());
        return true;
    }
    let lines = first.lines().zip(second.lines());
    let differs = lines.enumerate().find(|(_, (first, second))| first != second);
    say!("seed {}: the traces differ", settings.seed);
    if let Some((line, (first, second))) = differs {
        say!("line {}:\n  {first}\n  {second}", line + 1);
    }
    false
}

/// Prints a digest of the trace of each seed of a sweep. Two builds behave the same if they print the same lines.
pub(crate) fn digests(arguments: &Arguments) -> bool {
    let seeds = arguments.from..arguments.from.saturating_add(arguments.seeds.unwrap_or(100));
    let settings = |seed| Settings { trace: true, ..arguments.settings_in_sweep(seed) };
    let mut digests = BTreeMap::new();
    each(arguments.jobs, settings, seeds, |report| {
        let mut hasher = DefaultHasher::new();
        hasher.write(report.trace.as_bytes());
        digests.insert(report.settings.seed, hasher.finish());
        true
    });
    for (seed, digest) in digests {
        say!("{seed} {digest:016x}");
    }
    true
}

/// Prints the levels for five copies, with the promises of each.
pub(crate) fn levels(arguments: &Arguments) -> bool {
    let seeds = arguments.seeds.unwrap_or(40);
    say!("N=5, {seeds} seeds each: the guarantees that held, and the exceptions to the others:");
    let rows =
        [Profile::N5W3R3, Profile::N5W2R4, Profile::N5W1R5, Profile::N5W5R1, Profile::N5W1R1];
    rows.into_iter().fold(true, |held, profile| held & level(arguments, profile, seeds))
}

fn level(arguments: &Arguments, profile: Profile, seeds: u64) -> bool {
    let mut unpromised: BTreeMap<Property, u64> = BTreeMap::new();
    let (mut requests, mut acknowledged) = (0, 0);
    for seed in arguments.from..arguments.from.saturating_add(seeds) {
        let report = run(Settings { profile: Some(profile), ..arguments.settings(seed) });
        if !report.violations.is_empty() {
            tell(&report);
            tell_violations(&report);
            return false;
        }
        requests += report.operations;
        acknowledged += report.acknowledged;
        for (property, count) in report.unpromised {
            *unpromised.entry(property).or_default() += count;
        }
    }
    let shape = profile.shape();
    let promises = shape.promises();
    say!(
        "W={} R={}: {acknowledged} of {requests} requests succeeded under faults",
        shape.w,
        shape.r
    );
    let (held, not_promised): (Vec<_>, Vec<_>) =
        promises.into_iter().partition(|&(_, promised)| promised);
    for (property, _) in held {
        say!("    held:         {property}");
    }
    let mut is_sighted = true;
    for (property, _) in not_promised {
        let count = unpromised.get(&property).copied().unwrap_or(0);
        say!("    not promised: {property} ({count} exceptions)");
        // A checker that never reports an exception may be blind. Reads go back too rarely to demand that here.
        is_sighted &= count > 0 || property == Property::ReadsNeverGoBack;
    }
    is_sighted
}

/// Measures how many versions readers see, with one or several writers per cart, and with or
/// without failures.
pub(crate) fn freshness(arguments: &Arguments) -> bool {
    let seeds = arguments.seeds.unwrap_or(40);
    say!(
        "| writers to a cart | failures | requests | refused | one version | two | three | more |"
    );
    say!("|---|---|---|---|---|---|---|---|");
    let people = [Failures::Never, Failures::Rarely, Failures::NowAndThen];
    let people = people.map(|failures| Mix { writers: 1, people: true, failures });
    let robots = [Failures::Never, Failures::NowAndThen, Failures::Always]
        .map(|failures| [1, 2, 3, 5].map(|writers| Mix { writers, people: false, failures }));
    let mut held = true;
    for mix in people.into_iter().chain(robots.into_iter().flatten()) {
        let mut met = Met::default();
        for seed in arguments.from..arguments.from.saturating_add(seeds) {
            met.merge(measure(seed, arguments.operations, mix));
        }
        tell_met(mix, &met);
        held &= met.violations.is_empty();
    }
    held
}

fn tell_met(Mix { writers, people, failures }: Mix, met: &Met) {
    let [one, two, three, more] =
        met.versions.map(|count| format!("{:.4} %", percent(count, met.reads())));
    let failures = match failures {
        Failures::Never => "never",
        Failures::Rarely => "once in ten minutes",
        Failures::NowAndThen => "once a minute",
        Failures::Always => "always",
    };
    let refused = percent(met.failed, met.requests);
    let who = match (people, writers) {
        (true, _) => "a person",
        (false, 1) => "1 robot",
        (false, writers) => &format!("{writers} robots"),
    };
    say!(
        "| {who} | {failures} | {} | {refused:.2} % | {one} | {two} | {three} | {more} |",
        met.requests
    );
    for violation in met.violations.iter().take(3) {
        say!("violated: {violation}");
    }
}

/// Returns `count` as a percentage of `of`.
#[expect(clippy::cast_precision_loss, reason = "a few digits are shown")]
fn percent(count: u64, of: u64) -> f64 {
    count as f64 * 100.0 / of.max(1) as f64
}

/// Measures gossip alone, at several cluster sizes.
pub(crate) fn gossip(arguments: &Arguments) -> bool {
    let options = Options::default();
    let period_ms = options.gossip_period_ms;
    say!(
        "| nodes | rounds, mean | rounds, slowest | silent death: first, all | reset: first, all | sent by a node |"
    );
    say!("|---|---|---|---|---|---|");
    let mut calm = true;
    for &nodes in &arguments.nodes {
        let measured = crate::gossip::measure(nodes, arguments.seed.unwrap_or(1), &options);
        let tenths = |milli: u64| format!("{}.{}", milli / 1_000, milli % 1_000 / 100);
        let both = |(first_ms, all_ms)| format!("{} s, {} s", tenths(first_ms), tenths(all_ms));
        say!(
            "| {nodes} | {} | {} | {} | {} | {} KB/s |",
            tenths(measured.rounds_mean_milli(period_ms)),
            tenths(measured.rounds_max_milli(period_ms)),
            both(measured.silent_ms),
            both(measured.reset_ms),
            tenths(measured.sent_bytes_per_second),
        );
        if measured.false_suspicions + measured.false_verdicts > 0 {
            say!(
                "while all members were alive: {} suspicions in {} intervals, {} members declared down",
                measured.false_suspicions,
                measured.judged,
                measured.false_verdicts
            );
        }
        if !measured.is_frugal() {
            say!("that exceeds the limit of {SENT_BYTES_PER_SECOND_MAX} bytes per second");
        }
        calm &= measured.is_quiet() && measured.is_frugal();
    }
    calm
}

/// Simulates two hours of sessions, including an outage of one replica.
pub(crate) fn sessions(arguments: &Arguments) -> bool {
    let load = sessions::FULL;
    let mut progress = Progress::new(6 * load.ttl_s);
    let seed = arguments.seed.unwrap_or(1);
    let measured =
        sessions::measure(seed, load, |done, _| progress.show(done, "seconds simulated"));
    Progress::clear();
    let sessions::Measured { expired, shortened, deleted, requests, failed, judged, .. } = measured;
    say!(
        "{} sessions, {} s simulated: {expired} expired ({shortened} cut short), {deleted} deleted; {requests} requests, \
         {failed} failed",
        load.sessions,
        measured.simulated_s
    );
    say!(
        "| | ended | comparing | live copies | copies of deletions | copies of expired sessions |"
    );
    say!("|---|---|---|---|---|---|");
    let parts = ["all nodes up", "one node away", "after its return"];
    for (part, (repair, ended)) in parts.into_iter().zip(measured.repair.iter().zip(measured.ended))
    {
        let sessions::Repair { compared_bytes, live_bytes, deleted_bytes, expired_bytes } = *repair;
        say!(
            "| {part} | {ended} | {compared_bytes} B | {live_bytes} B | {deleted_bytes} B | {expired_bytes} B |"
        );
    }
    let spent: u64 = measured.repair.iter().map(|of| of.expired_bytes).sum();
    let tombstones = measured.tombstones_bytes();
    say!(
        "expiry cost {spent} B of repair; tombstones of {} B each would have cost {tombstones} B: {:.4} %",
        sessions::tombstone_bytes(),
        percent(spent, tombstones)
    );
    say!("{} live sessions at the end; entries on each disk: {:?}", measured.live, measured.stored);
    say!(
        "{judged} reads checked: {} resurrected, {} lost",
        measured.resurrected.len(),
        measured.lost.len()
    );
    measured.resurrected.iter().chain(&measured.lost).take(5).for_each(|what| say!("  {what}"));
    measured.resurrected.is_empty() && measured.lost.is_empty() && spent * 100 < tombstones
}

/// A progress display. On a terminal it rewrites one line. Otherwise it prints a new line periodically.
pub(crate) struct Progress {
    total: u64,
    began: Instant,
    said_s: u64,
}

impl Progress {
    #[expect(
        clippy::disallowed_methods,
        reason = "shows how long it takes; nothing simulated sees it"
    )]
    pub(crate) fn new(total: u64) -> Self {
        Self { total, began: Instant::now(), said_s: 0 }
    }

    pub(crate) fn seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    pub(crate) fn show(&mut self, done: u64, what: &str) {
        const WIDTH: u64 = 30;
        const PLAIN_EVERY_S: u64 = 15;
        let elapsed_s = self.began.elapsed().as_secs();
        if std::io::stderr().is_terminal() {
            let filled = usize::try_from(done * WIDTH / self.total.max(1)).unwrap_or(0);
            let bar =
                format!("{}{}", "#".repeat(filled), "-".repeat(30_usize.saturating_sub(filled)));
            eprint!("\r[{bar}] {done}/{} {elapsed_s} s, {what}\x1b[K", self.total);
            std::io::stderr().flush().ok();
        } else if elapsed_s >= self.said_s + PLAIN_EVERY_S {
            self.said_s = elapsed_s;
            eprintln!("{done}/{} in {elapsed_s} s, {what}", self.total);
        }
    }

    pub(crate) fn clear() {
        if std::io::stderr().is_terminal() {
            eprint!("\r\x1b[K");
        }
    }
}
