//! Runs many seeds in parallel and sums up their results. A long sweep can save its progress in a
//! file and resume from it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;

use crate::plan::Settings;
use crate::run::{LEASED_READS, Report, run};
use moim_protocol::route::{Reason, Route};

use super::arguments::Arguments;
use super::commands::{Progress, say, tell, tell_violations};

/// A long sweep saves its totals after this many seeds.
const SAVE_EVERY: u64 = 50;

/// An unrestricted sweep of this many seeds must take every route for every reason.
const ALL_ROUTES_SEEDS: u64 = 1_000;

/// Runs many seeds. By default it stops at the first failure.
pub(crate) fn sweep(arguments: &Arguments) -> bool {
    let seeds = arguments.seeds.unwrap_or(200);
    let end = arguments.from.saturating_add(seeds);
    let mut sums = match Sums::load(arguments) {
        Ok(sums) => sums,
        Err(why) => {
            say!("{why}");
            return false;
        }
    };
    let resumed = sums.next.saturating_sub(arguments.from);
    if resumed > 0 {
        say!("resuming after {resumed} seeds, {} failed", sums.failed.len());
    }
    let before_s = sums.seconds;
    let mut progress = Progress::new(seeds);
    each(
        arguments.jobs,
        |seed| arguments.settings_in_sweep(seed),
        sums.next..end,
        |report| {
            sums.add(&report);
            sums.seconds = before_s + progress.seconds();
            let failed = !report.violations.is_empty();
            if failed {
                Progress::clear();
                tell(&report);
                tell_violations(&report);
            }
            if sums.done().is_multiple_of(SAVE_EVERY) {
                sums.save(arguments);
            }
            let what = format!("{} requests, {} failed", sums.requests, sums.failed.len());
            progress.show(sums.next.saturating_sub(arguments.from), &what);
            !failed || arguments.keep_going
        },
    );
    Progress::clear();
    sums.save(arguments);
    sums.tell();
    let default = Settings { operations: arguments.operations, ..Settings::of_seed(0) };
    let missing = if arguments.settings(0) == default { sums.missing_routes() } else { Vec::new() };
    for route in &missing {
        say!("failed: no request took the route {route}");
    }
    sums.failed.is_empty() && missing.is_empty()
}

/// Runs seeds on the requested number of threads until `goes_on` returns false. Reports arrive in
/// order of completion.
pub(crate) fn each(
    jobs: usize,
    settings: impl Fn(u64) -> Settings + Sync,
    seeds: std::ops::Range<u64>,
    mut goes_on: impl FnMut(Report) -> bool,
) {
    let next = AtomicU64::new(seeds.start);
    let stopped = AtomicBool::new(false);
    let (reports, arriving) = mpsc::sync_channel(jobs);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            let (reports, next, stopped, end) = (reports.clone(), &next, &stopped, seeds.end);
            let settings = &settings;
            scope.spawn(move || {
                while !stopped.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || reports.send(run(settings(seed))).is_err() {
                        break;
                    }
                }
            });
        }
        drop(reports);
        for report in arriving {
            if !goes_on(report) {
                stopped.store(true, Ordering::Relaxed);
            }
        }
    });
}

/// The totals of a sweep so far.
#[derive(Debug, Default, PartialEq)]
struct Sums {
    /// Every seed before this one is done.
    next: u64,
    /// The seeds after `next` that are already done.
    ahead: BTreeSet<u64>,
    passed: u64,
    failed: BTreeSet<u64>,
    requests: u64,
    acknowledged: u64,
    simulated_us: u64,
    seconds: f64,
    faults: BTreeMap<String, u64>,
    routes: BTreeMap<String, u64>,
}

impl Sums {
    fn done(&self) -> u64 {
        self.passed + self.failed.len() as u64
    }

    fn add(&mut self, report: &Report) {
        let seed = report.settings.seed;
        self.ahead.insert(seed);
        while self.ahead.remove(&self.next) {
            self.next += 1;
        }
        if report.violations.is_empty() {
            self.passed += 1;
        } else {
            self.failed.insert(seed);
        }
        let servers = if report.servers < 3 { report.servers.to_string() } else { "N".to_owned() };
        *self.faults.entry(format!("runs on {servers}x{} nodes", report.shards)).or_default() += 1;
        self.requests += report.operations as u64;
        self.acknowledged += report.acknowledged as u64;
        self.simulated_us += report.simulated_us;
        for (&fault, count) in report.faults.iter().chain(report.tally.get_key_value(LEASED_READS))
        {
            *self.faults.entry(fault.to_owned()).or_default() += count;
        }
        for (route, count) in report.routes.all() {
            *self.routes.entry(route.to_string()).or_default() += count;
        }
    }

    /// The routes that no request has taken, if the sweep is long enough to take them all.
    fn missing_routes(&self) -> Vec<Route> {
        if self.done() < ALL_ROUTES_SEEDS {
            return Vec::new();
        }
        let is_missing = |it: &Route| matches!(self.routes.get(&it.to_string()), None | Some(0));
        // Only a very large copy or value takes this route. `scenarios/staged_copies` tests it.
        let is_required = |it: &Route| *it != Route::Locks(Reason::Size);
        Route::ALL.into_iter().filter(is_required).filter(is_missing).collect()
    }

    fn tell(&self) {
        let hours = self.simulated_us / 3_600_000_000;
        for (fault, count) in &self.faults {
            say!("  {count:>9} {fault}");
        }
        for (route, count) in &self.routes {
            say!("  {count:>9} on the route {route}");
        }
        say!(
            "{} requests, {} succeeded, {hours} h simulated, in {:.1} s",
            self.requests,
            self.acknowledged,
            self.seconds
        );
        let failed = self.failed.iter().take(20).map(u64::to_string).collect::<Vec<_>>();
        if !failed.is_empty() {
            say!("failed: {}", failed.join(" "));
        }
        say!("{} passed, {} failed", self.passed, self.failed.len());
    }

    /// Formats one line for each total, with its name and value.
    fn text(&self) -> String {
        let seeds =
            |of: &BTreeSet<u64>| of.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
        let mut lines = vec![
            format!("next {}", self.next),
            format!("ahead {}", seeds(&self.ahead)),
            format!("passed {}", self.passed),
            format!("failed {}", seeds(&self.failed)),
            format!("requests {}", self.requests),
            format!("acknowledged {}", self.acknowledged),
            format!("simulated_us {}", self.simulated_us),
            format!("seconds {:.1}", self.seconds),
        ];
        lines.extend(self.faults.iter().map(|(fault, count)| format!("fault {count} {fault}")));
        lines.extend(self.routes.iter().map(|(route, count)| format!("route {count} {route}")));
        lines.join("\n") + "\n"
    }

    fn of_text(text: &str) -> Option<Self> {
        let mut sums = Self::default();
        for line in text.lines() {
            let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
            match name {
                "next" => sums.next = rest.parse().ok()?,
                "ahead" => sums.ahead = seeds_of(rest)?,
                "passed" => sums.passed = rest.parse().ok()?,
                "failed" => sums.failed = seeds_of(rest)?,
                "requests" => sums.requests = rest.parse().ok()?,
                "acknowledged" => sums.acknowledged = rest.parse().ok()?,
                "simulated_us" => sums.simulated_us = rest.parse().ok()?,
                "seconds" => sums.seconds = rest.parse().ok()?,
                "fault" => {
                    let (count, fault) = rest.split_once(' ')?;
                    sums.faults.insert(fault.to_owned(), count.parse().ok()?);
                }
                "route" => {
                    let (count, route) = rest.split_once(' ')?;
                    sums.routes.insert(route.to_owned(), count.parse().ok()?);
                }
                _ => return None,
            }
        }
        (sums.next > 0 || text.is_empty()).then_some(sums)
    }

    fn load(arguments: &Arguments) -> Result<Self, String> {
        let begun = Self { next: arguments.from, ..Self::default() };
        let Some(path) = &arguments.resume else { return Ok(begun) };
        match std::fs::read_to_string(path) {
            Ok(text) => {
                let sums = Self::of_text(&text);
                sums.ok_or_else(|| format!("{path} is not a sweep's progress file: remove it"))
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(begun),
            Err(error) => Err(format!("cannot read {path}: {error}")),
        }
    }

    /// Replaces the file atomically, so that an interrupted sweep keeps the old one.
    fn save(&self, arguments: &Arguments) {
        let Some(path) = &arguments.resume else { return };
        let new = format!("{path}.new");
        let written =
            std::fs::write(&new, self.text()).and_then(|()| std::fs::rename(&new, Path::new(path)));
        if let Err(error) = written {
            say!("cannot write {path}: {error}");
        }
    }
}

fn seeds_of(text: &str) -> Option<BTreeSet<u64>> {
    text.split_whitespace().map(|seed| seed.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Plan, Workload};
    use crate::profile::Profile;
    use crate::random::Random;

    fn sweep_passes(options: &str) -> bool {
        let line = format!("sweep --jobs 1 {options}");
        sweep(&Arguments::parse(line.split(' ').map(str::to_owned)).unwrap())
    }

    #[test]
    fn the_first_seeds_pass() {
        assert!(sweep_passes("--seeds 8"));
    }

    #[test]
    #[ignore = "slow"]
    fn the_next_seeds_pass() {
        assert!(sweep_passes("--from 9 --seeds 92"));
    }

    #[test]
    #[ignore = "slow"]
    fn seeds_with_one_fault_at_a_time_pass() {
        assert!(sweep_passes("--from 101 --seeds 100 --one-fault"));
    }

    #[test]
    fn half_of_the_runs_have_right_clocks_and_a_sixth_have_one_fault_at_a_time() {
        let arguments = Arguments::parse(["sweep".to_owned()].into_iter()).unwrap();
        let (mut right, mut one_fault) = (0, 0);
        for seed in 1..=2_000 {
            let settings = arguments.settings_in_sweep(seed).with_all_drawn();
            let plan = Plan::draw(&settings, &mut Random::new(seed).fork("plan"));
            let is_calm = plan.profile == Profile::Calm;
            assert!(!(is_calm && plan.tolerates_skew), "seed {seed}");
            let has_steps = matches!(plan.workload, Workload::Fenced | Workload::Across);
            one_fault += u32::from(is_calm && has_steps && plan.groups.is_none());
            right += u32::from(!plan.has_unequal_clocks());
        }
        assert!((950..1_150).contains(&right), "{right}");
        assert!((300..380).contains(&one_fault), "{one_fault}");
    }

    #[test]
    fn an_excluded_node_makes_no_hint_of_a_join_that_has_waited() {
        assert!(sweep_passes("--from 9200249 --seeds 1 --operations 300"));
    }

    #[test]
    fn only_a_long_sweep_must_take_every_route() {
        let routes = Route::ALL.map(|it| (it.to_string(), u64::from(it != Route::Parts))).into();
        let mut sums = Sums { passed: ALL_ROUTES_SEEDS - 1, routes, ..Sums::default() };
        assert_eq!(sums.missing_routes(), []);
        sums.passed += 1;
        assert_eq!(sums.missing_routes(), [Route::Parts]);
    }

    #[test]
    fn sums_survive_their_file() {
        let sums = Sums {
            next: 7,
            ahead: [9, 12].into(),
            passed: 7,
            failed: [3].into(),
            requests: 14_000,
            acknowledged: 13_000,
            simulated_us: 5,
            seconds: 1.5,
            faults: [("one-way cuts".to_owned(), 4)].into(),
            routes: [("locks (size)".to_owned(), 2)].into(),
        };
        assert_eq!(Sums::of_text(&sums.text()), Some(sums));
        assert_eq!(Sums::of_text("something else"), None);
    }
}
