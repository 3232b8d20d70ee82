//! Measures how often a read finds one version of a key, and how often it finds several siblings.
//! This repeats the measurement in section 6.3 of the Dynamo paper.
//!
//! Clients read a shopping cart and write it back. A cart has either one *human* or several
//! *robots*, and each case runs with and without failures. A human's cart gets siblings only if a
//! write reaches different replicas than the read before it, or if an unanswered request is
//! repeated. The paper reports that 99.94 % of requests saw one version, and that concurrent
//! writers rather than failures caused the rest.

use crate::check::Violation;
use crate::history::{AUDITOR, Answer, Key, Operation, Use};
use crate::plan::{Plan, Settings, Workload};
use crate::profile::Profile;
use crate::random::Random;
use crate::run::Stage;
use crate::workload::Client;

/// Carts in a run.
const CARTS: usize = 24;

/// How carts are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mix {
    /// The number of writers per cart. A cart that a person uses has one.
    pub writers: usize,
    /// Whether writers pause like people between clicks, instead of like programs.
    pub people: bool,
    /// The failures during the run.
    pub failures: Failures,
}

/// How often nodes and links fail while carts are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failures {
    /// Never.
    Never,
    /// A failure of some seconds about every ten minutes. Each of five nodes then fails about once an hour, whereas a
    /// real machine fails once in months.
    Rarely,
    /// About once a minute, for seconds.
    NowAndThen,
    /// Failures of some seconds happen continuously, and often overlap.
    Always,
}

/// The pause between failures that come now and then, in milliseconds.
const NOW_AND_THEN_MS: (u64, u64) = (30_000, 90_000);

/// The pause between rare failures, in milliseconds.
const RARELY_MS: (u64, u64) = (300_000, 900_000);

/// The usual time between a user's requests, in microseconds. Some users take several times as
/// long.
const THINK_US: u64 = 6_000_000;

/// The readers' observations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Met {
    /// Reads that were answered with one, two, three, and four or more versions.
    pub versions: [u64; 4],
    /// Requests.
    pub requests: u64,
    /// Those of them that failed.
    pub failed: u64,
    /// Broken promises.
    pub violations: Vec<Violation>,
}

impl Met {
    /// Reads that found something.
    pub fn reads(&self) -> u64 {
        self.versions.iter().sum()
    }

    fn add(&mut self, operation: &Operation) {
        self.requests += 1;
        self.failed += u64::from(operation.has_failed());
        if let Answer::Read { seen, .. } = &operation.answer
            && let Some(more) = seen.len().checked_sub(1)
        {
            self.versions[more.min(3)] += 1;
        }
    }

    /// Adds the observations of other readers.
    pub fn merge(&mut self, other: Self) {
        for (sum, count) in self.versions.iter_mut().zip(other.versions) {
            *sum += count;
        }
        self.requests += other.requests;
        self.failed += other.failed;
        self.violations.extend(other.violations);
    }
}

/// Makes one run of a mix.
pub fn measure(seed: u64, operations: usize, mix: Mix) -> Met {
    let profile = if mix.failures == Failures::Never { Profile::Calm } else { Profile::StandIns };
    let settings = Settings {
        operations,
        profile: Some(profile),
        workload: Some(Workload::Usual),
        ring_changes: Some(false),
        ..Settings::of_seed(seed)
    };
    let mut stage = Stage::new(&settings);
    match mix.failures {
        Failures::Rarely => stage.world.plan.nemesis.pace.gap_ms = RARELY_MS,
        Failures::NowAndThen => stage.world.plan.nemesis.pace.gap_ms = NOW_AND_THEN_MS,
        Failures::Never | Failures::Always => {}
    }
    if mix.people {
        stage.world.plan.think_us = THINK_US;
    }
    let random = Random::new(seed).fork("shoppers");
    stage.world.set_clients(crew(&stage.world.plan, &random, mix.writers));
    stage.keys = (0..CARTS).map(|cart| key(cart, &stage.world.plan)).collect();
    stage.play();
    let mut met = Met { violations: stage.findings.violations, ..Met::default() };
    let shoppers = stage.world.history.iter().filter(|operation| operation.client != AUDITOR);
    shoppers.for_each(|operation| met.add(operation));
    met
}

fn key(cart: usize, plan: &Plan) -> Key {
    let sloppy = plan.spaces.contains(&true);
    Key { sloppy, ..Key::strict(Use::Cart, Client::cart(cart)) }
}

fn crew(plan: &Plan, random: &Random, writers: usize) -> Vec<Client> {
    let shoppers = (0..CARTS).flat_map(|cart| (0..writers).map(move |_| cart));
    shoppers.enumerate().map(|(index, cart)| Client::shopper(plan, random, index, cart)).collect()
}
