//! The phases of one run. The nodes found a cluster, clients send requests while faults occur, all
//! faults heal, and the final data is checked from every node.
//!
//! Safety and liveness are checked separately. While faults occur, requests may fail, but
//! acknowledged ones must keep their guarantees. After healing, every request must succeed and all
//! copies must become equal within a time limit.

use std::collections::BTreeMap;

use moim_protocol::route::RouteCounts;

use crate::check::{Conditions, Findings, Levels, Property, Violation, judge};
use crate::history::{Key, Operation};
use crate::nemesis::Fault;
use crate::plan::{Settings, Workload};
use crate::profile::Profile;
use crate::random::Random;
use crate::workload::Client;
use crate::world::{CacheAct, FencedAct, GroupsAct, LeasesAct, World};

/// Founding takes a few round trips; this is generous, in microseconds.
const FOUNDING_US_MAX: u64 = 20_000_000;
/// The time limit for the clients' work, in microseconds. It is many times a request's timeout.
const WORK_US_MAX: u64 = 3_600_000_000;
/// The time limit for settling, in microseconds. Pending writes are retried after at most `task_retry_max_ms`.
pub(crate) const SETTLING_US_MAX: u64 = 60_000_000;

/// The time after which no namespace change is still requested, in microseconds.
const ASKED_US: u64 = 11_000_000;
/// How long requests may still fail after all faults have healed and all nodes are connected, in microseconds.
pub(crate) const NOTICE_US: u64 = 1_500_000;
/// The same after a clock was far off, in microseconds. Future timestamps are rejected until their
/// time comes.
/// `docs/runbooks/wrong-clock.md` says: "A replica rejects timestamps that are too far ahead of its
/// time"
const NOTICE_FAR_OFF_US: u64 = 12_000_000;
/// The simulated network can deliver the announcement of a full disk after its withdrawal, which TCP cannot. That
/// announcement expires up to this much later than [`NOTICE_US`].
const OVERTAKEN_US: u64 = 1_000_000;

/// Runs of a thousand that end with pub/sub, among those without a forced recovery.
const PUBSUB_RUNS: u32 = 200;

/// Runs of a thousand that end with expiring keys and fields, among those without another last act.
const EXPIRY_RUNS: u32 = 200;

/// Runs of a thousand that end with backups, among those without another last act.
const BACKUP_RUNS: u32 = 300;

/// Of a thousand runs that have no other last act, this many end with pipelines.
const PIPELINE_RUNS: u32 = 400;

/// Of a thousand runs that have no other last act, this many end with changes of `max_ttl_ms`.
const LIFETIME_RUNS: u32 = 400;

/// Of a thousand runs that send commands on rare routes, this many then let collections expire in an outage.
const OUTAGE_RUNS: u32 = 600;

/// The entry of [`Report::tally`] that counts the clients' reads under leases.
pub const LEASED_READS: &str = "reads answered under leases";

/// How a run ended.
#[derive(Clone, Debug)]
pub struct Report {
    /// The run's settings.
    pub settings: Settings,
    /// Its profile.
    pub profile: Profile,
    /// The servers that founded the cluster.
    pub servers: usize,
    /// The shards of each server.
    pub shards: usize,
    /// Requests that clients made.
    pub operations: usize,
    /// Requests that were acknowledged.
    pub acknowledged: usize,
    /// Simulated time, in microseconds.
    pub simulated_us: u64,
    /// Broken promises.
    pub violations: Vec<Violation>,
    /// The number of violations of each property that was not promised.
    pub unpromised: BTreeMap<Property, u64>,
    /// How often each kind of fault struck.
    pub faults: BTreeMap<&'static str, u64>,
    /// How often each other kind of thing happened.
    pub tally: BTreeMap<&'static str, u64>,
    /// The number of requests on each route.
    pub routes: RouteCounts,
    /// The trace, if it was requested.
    pub trace: String,
}

impl Report {
    /// The command that makes this run again.
    pub fn reproduce(&self) -> String {
        format!("moim-sim {}", self.settings.options())
    }
}

/// The name of a mutation on the command line.
#[expect(clippy::too_many_lines, reason = "one arm for each mutation")]
pub fn mutation_name(mutation: moim_protocol::mutations::Mutation) -> &'static str {
    use moim_protocol::mutations::Mutation;
    match mutation {
        Mutation::AckBeforeSync => "ack-before-sync",
        Mutation::ReuseEpoch => "reuse-epoch",
        Mutation::WriteQuorumShort => "write-quorum-short",
        Mutation::DropConcurrentSibling => "drop-concurrent-sibling",
        Mutation::HideSuperseded => "hide-superseded",
        Mutation::DropHints => "drop-hints",
        Mutation::RetireTombstonesByAge => "retire-tombstones-by-age",
        Mutation::RepairResurrects => "repair-resurrects",
        Mutation::OneReporter => "one-reporter",
        Mutation::ExpiryStaysInTrees => "expiry-stays-in-trees",
        Mutation::FsyncSkippedOnOneNode => "fsync-skipped-on-one-node",
        Mutation::BackupSkipsHints => "pages-skip-hints",
        Mutation::BackupReadsHintsLast => "pages-read-hints-last",
        Mutation::BackupHoldsNoWatermark => "pages-hold-no-watermark",
        Mutation::BackupTrustsOneOwner => "pages-trust-one-owner",
        Mutation::BackupIgnoresDeletions => "pages-ignore-deletions",
        Mutation::BackupToleratesSilence => "pages-tolerate-silence",
        Mutation::BackupKeepsForgottenHints => "pages-keep-forgotten-hints",
        Mutation::GapsIgnored => "gaps-ignored",
        Mutation::ExpiryByEveryOwner => "expiry-by-every-owner",
        Mutation::ExpiryUnread => "expiry-unread",
        Mutation::OverwriteHidesExpiry => "overwrite-hides-expiry",
        Mutation::DeadlinesLost => "deadlines-lost",
        Mutation::ExpiredFieldsKept => "expired-fields-kept",
        Mutation::MergeUnawaited => "merge-unawaited",
        Mutation::SerialiseAtOnce => "serialise-at-once",
        Mutation::RevisionsAsWrites => "revisions-as-writes",
        Mutation::RevisionsOfNothingFirst => "revisions-of-nothing-first",
        Mutation::RevisionsTold => "revisions-told",
        Mutation::RefreshesAsChanges => "refreshes-as-changes",
        Mutation::DisplacedForgotten => "displaced-forgotten",
        Mutation::LaterUndated => "later-undated",
        Mutation::RestampAtOnce => "restamp-at-once",
        Mutation::ReadsContent => "reads-content",
        Mutation::WriteBackFew => "write-back-few",
        Mutation::OwnCopySkipped => "own-copy-skipped",
        Mutation::WatchedIgnored => "watched-ignored",
        Mutation::OldRingsAnswered => "old-rings-answered",
        Mutation::NextOwnersIgnored => "next-owners-ignored",
        Mutation::MovedAtOnce => "moved-at-once",
        Mutation::LateReadersJoin => "late-readers-join",
        Mutation::StepsKeyByKey => "steps-key-by-key",
        Mutation::DeltaOnAnyState => "delta-on-any-state",
        Mutation::ChunksUnaccounted => "pages-unaccounted",
        Mutation::RowsLeftBehind => "rows-left-behind",
        Mutation::PagesAfterAnyVersion => "pages-after-any-version",
        Mutation::StagedPagesKept => "staged-pages-kept",
        Mutation::StagedGarbageCollected => "staged-garbage-collected",
        Mutation::GarbageKept => "garbage-kept",
        Mutation::Pages(rule) => rule.name(),
        Mutation::ElementsRankedByTime => "elements-ranked-by-time",
        Mutation::CollectionsOutrank => "collections-outrank",
        Mutation::EmptiedIsDeleted => "emptied-is-deleted",
        Mutation::CompleteUnrecorded => "complete-unrecorded",
        Mutation::EpochAlwaysContinued => "epoch-always-continued",
        Mutation::ExpiredForgottenEarly => "expired-forgotten-early",
        Mutation::HistoryUnrecorded => "history-unrecorded",
        Mutation::SharesUndated => "shares-undated",
        Mutation::SharesAlwaysContinued => "shares-always-continued",
        Mutation::OwnCopyAssumed => "own-copy-assumed",
        Mutation::UpdatesAnywhere => "updates-anywhere",
        Mutation::ExpiredElementsRemoved => "expired-elements-removed",
        Mutation::RestartStampedLate => "restart-stamped-late",
        Mutation::FallbacksKnowAbsence => "fallbacks-know-absence",
        Mutation::CompleteNotInherited => "complete-not-inherited",
        Mutation::ForgottenByElement => "forgotten-by-element",
        Mutation::IdsShareLane => "ids-share-lane",
        Mutation::WakeUpsDropped => "wake-ups-dropped",
        Mutation::OwnersLoadLate => "owners-load-late",
        Mutation::Without(rule) => rule.name(),
        Mutation::Lease(rule) => rule.name(),
        Mutation::Regional(rule) => rule.name(),
        Mutation::Unguarded(rule) => rule.name(),
        Mutation::Unfenced(rule) => rule.name(),
        Mutation::Evicting(rule) => rule.name(),
        Mutation::Unlocked(rule) => rule.name(),
    }
}

/// Makes a run. A panic of the node's is a violation like any other.
pub fn run(settings: Settings) -> Report {
    let mut stage = Stage::new(&settings.with_all_drawn());
    let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        match stage.world.plan.workload {
            Workload::Leases => stage.play_leases(&settings),
            Workload::Consistent => stage.play_groups(&settings),
            Workload::Across => stage.play_across(&settings),
            Workload::Fenced => stage.play_fenced(&settings),
            Workload::Regional => stage.play_regional(&settings),
            Workload::Cache => stage.play_cache(&settings),
            Workload::Usual | Workload::Rivals | Workload::Steps | Workload::Collections => {
                stage.play();
                stage.play_last_act(&settings);
            }
        }
        stage.check_upgrade();
    }));
    if let Err(panic) = ran {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
        let what = format!("panicked: {}", text.unwrap_or_default());
        stage.findings.add(true, Property::NodesRun, what, &[]);
    }
    stage.report(settings)
}

/// A run under way.
pub(crate) struct Stage {
    pub(crate) world: World,
    pub(crate) findings: Findings,
    pub(crate) keys: Vec<Key>,
    /// The number of the first request after all faults have healed.
    pub(crate) audit_from: u64,
    /// When clients had made their last request and clocks were right again, in microseconds.
    pub(crate) worked_until_us: u64,
    /// The number of requests that are not in the history, and of those that got a reply.
    requests_in_groups: (usize, usize),
}

impl Stage {
    pub(crate) fn new(settings: &Settings) -> Self {
        let world = World::new(settings);
        let keys = Client::keys(&world.plan);
        Self {
            world,
            findings: Findings::default(),
            keys,
            audit_from: u64::MAX,
            worked_until_us: 0,
            requests_in_groups: (0, 0),
        }
    }

    /// Runs the acts until one fails, and then checks the history.
    pub(crate) fn play(&mut self) {
        let acts = [Self::found, Self::work, Self::heal, Self::audit, Self::check_listings];
        let played = acts.into_iter().all(|act| act(self).is_some());
        if let Some(why) = self.world.broken.take() {
            self.fail(Property::NodesRun, why);
        } else if !played {
            assert!(!self.findings.violations.is_empty(), "a phase failed without a violation");
        }
        self.world.date_unended_writes();
        let findings = judge(&self.world.history, self.conditions());
        self.findings.violations.extend(findings.violations);
        self.findings.unpromised.extend(findings.unpromised);
        self.report_unheld();
        self.report_unserved();
        if let Some(what) = self.world.take_low_lag() {
            self.fail(Property::LagIsNotTooLow, what);
        }
        if let Some(what) = self.world.take_wrongly_down() {
            self.fail(Property::TheHeardAreNotDown, what);
        }
    }

    /// Ends some of the runs that have passed so far with a forced recovery, and some with pub/sub. The other runs on
    /// collections end with streams, blocking pops and a counter, and some of the rest with expiry, backups or pipelines.
    /// The remaining runs send commands on rare routes.
    fn play_last_act(&mut self, settings: &Settings) {
        let mut of_lifetimes = Random::new(settings.seed).fork("lifetimes");
        let mut of_outage = Random::new(settings.seed).fork("outage");
        let mut of_pubsub = Random::new(settings.seed).fork("pubsub");
        let mut of_expiry = Random::new(settings.seed).fork("expiry");
        let mut of_backups = Random::new(settings.seed).fork("backups");
        let mut of_pipelines = Random::new(settings.seed).fork("pipelines");
        let played = match self.draw_recovery(settings) {
            _ if !self.findings.violations.is_empty() => return,
            Some(random) => self.world.play_disaster(random).map(drop),
            None if of_pubsub.chance(PUBSUB_RUNS) => self.world.play_pubsub(of_pubsub),
            None if self.world.plan.workload == Workload::Collections => {
                self.world.play_queues(Random::new(settings.seed).fork("queues"))
            }
            None if of_expiry.chance(EXPIRY_RUNS) => self.world.play_expiry(of_expiry),
            None if of_backups.chance(BACKUP_RUNS) => self.world.play_backups(of_backups),
            None if of_pipelines.chance(PIPELINE_RUNS) => self.world.play_pipelines(of_pipelines),
            None if of_lifetimes.chance(LIFETIME_RUNS) => self.world.play_lifetimes(of_lifetimes),
            None if of_outage.chance(OUTAGE_RUNS) => {
                self.world.play_rare_routes().and_then(|()| self.world.play_outage(of_outage))
            }
            None => self.world.play_rare_routes().and_then(|()| {
                self.world.play_listing_races(Random::new(settings.seed).fork("listings"))
            }),
        };
        self.note_end(played);
    }

    /// Returns the random numbers for the final forced recovery, if the plan has one.
    fn draw_recovery(&self, settings: &Settings) -> Option<Random> {
        if self.world.plan.ends_in_recovery { settings.draw_recovery() } else { None }
    }

    /// Plays a whole run of reads under leases.
    fn play_leases(&mut self, settings: &Settings) {
        if self.found().is_some() {
            let mut act = LeasesAct::new(&mut self.world);
            let played = act.play(&mut Random::new(settings.seed).fork("requests"));
            self.requests_in_groups = act.requests;
            self.note_end(played);
        }
    }

    /// Plays a whole run on a consistent namespace.
    fn play_groups(&mut self, settings: &Settings) {
        if self.found().is_none() {
            return;
        }
        let recovery = self.draw_recovery(settings);
        let mut act = GroupsAct::new(&mut self.world, Random::new(settings.seed).fork("requests"));
        let mut played = act.play();
        self.requests_in_groups = act.requests();
        if let (Ok(()), Some(random)) = (&played, recovery) {
            played = act.recover(random);
        }
        self.note_end(played);
    }

    /// Plays a whole run on the slots of an available namespace.
    fn play_fenced(&mut self, settings: &Settings) {
        if self.found().is_some() {
            let random = Random::new(settings.seed).fork("requests");
            let mut act = FencedAct::new(&mut self.world, random, is_sloppy(settings));
            let played = act.play();
            self.requests_in_groups = act.requests();
            self.note_end(played);
        }
    }

    /// Plays a whole run in which one region must behave like one Redis.
    fn play_regional(&mut self, settings: &Settings) {
        if self.found().is_some() {
            let (played, requests) =
                self.world.play_regional(Random::new(settings.seed).fork("requests"));
            self.requests_in_groups = requests;
            self.note_end(played);
        }
    }

    /// Plays a whole run on an evicting namespace.
    fn play_cache(&mut self, settings: &Settings) {
        if self.found().is_some() {
            let mut act =
                CacheAct::new(&mut self.world, Random::new(settings.seed).fork("requests"));
            let played = act.play();
            self.requests_in_groups = act.requests();
            self.note_end(played);
        }
    }

    /// Plays a whole run with programs across slots.
    fn play_across(&mut self, settings: &Settings) {
        if self.found().is_some() {
            let random = Random::new(settings.seed).fork("requests");
            let mut act =
                crate::world::AcrossAct::new(&mut self.world, random, is_sloppy(settings));
            let played = act.play();
            self.requests_in_groups = act.requests();
            self.note_end(played);
        }
    }

    /// Checks that a planned upgrade has ended, unless the run has lost a majority since.
    fn check_upgrade(&mut self) {
        let plan = &self.world.plan;
        let is_due = plan.level.is_upgrade() && !plan.ends_in_recovery;
        if is_due && self.findings.violations.is_empty() && !self.world.raise_level() {
            let what = format!("the feature level was not raised: {}", self.world.unready());
            self.note_end(Err((Property::NodesRun, what)));
        }
    }

    fn note_end(&mut self, played: Result<(), (Property, String)>) {
        let broken = self.world.broken.take().map(|why| (Property::NodesRun, why));
        if let Some((property, what)) = broken.or_else(|| played.err()) {
            self.fail(property, what);
        }
    }

    fn report_unheld(&mut self) {
        for (operation, held, needed) in std::mem::take(&mut self.world.unheld) {
            let what = format!("acknowledged with {held} of {needed} synced copies");
            let shown: Vec<_> = self.world.entry(operation).into_iter().collect();
            self.findings.add(true, Property::AcknowledgedIsHeld, what, &shown);
        }
    }

    fn report_unserved(&mut self) {
        for operation in std::mem::take(&mut self.world.unserved) {
            let what = "a request failed although enough owners could be reached".to_owned();
            let shown: Vec<_> = self.world.entry(operation).into_iter().collect();
            self.findings.add(true, Property::RequestsSucceed, what, &shown);
        }
    }

    pub(crate) fn conditions(&self) -> Conditions {
        let shape = self.world.plan.shape;
        let levels = Levels {
            healed_from: self.audit_from,
            disks_lost: self.world.plan.disks_lost_max(),
            forgets: true,
            by_centre: self.world.plan.by_centre,
            ring_changes: self.world.plan.spares > 0,
            ..Levels::strict(shape.n, shape.r, shape.w)
        };
        let clock_pairs_max = self.world.options().clock_pairs_max;
        let (profile, is_fixed) = (self.world.plan.profile, self.world.plan.spares == 0);
        let undisturbed = matches!(profile, Profile::Calm | Profile::Restarts) && is_fixed;
        let owners_stay =
            matches!(profile, Profile::Calm | Profile::Lossy | Profile::Contention) && is_fixed;
        let is_fenced = self.world.plan.is_fenced_throughout();
        Conditions { levels, undisturbed, owners_stay, is_fenced, clock_pairs_max }
    }

    pub(crate) fn fail(&mut self, property: Property, what: String) {
        self.findings.add(true, property, what, &[]);
    }

    /// The nodes find each other and agree on the first ring.
    pub(crate) fn found(&mut self) -> Option<()> {
        self.world.interrupt_founding(FOUNDING_US_MAX);
        let founded = self.world.run_until(FOUNDING_US_MAX, World::is_ready);
        if !founded {
            let what = format!("the nodes did not found a cluster: {}", self.world.unready());
            self.fail(Property::NodesRun, what);
        } else if self.world.nodes().any(|node| node.stats().fillings > 0) {
            self.fail(Property::NodesRun, "a founder has refilled an intact disk".to_owned());
        }
        founded.then_some(())
    }

    /// Clients work, and things go wrong.
    fn work(&mut self) -> Option<()> {
        self.world.begin_faults();
        self.world.begin_work();
        let done = self.world.run_until(WORK_US_MAX, World::is_work_done);
        if !done {
            self.fail(Property::RequestsSucceed, "the clients did not finish".to_owned());
        }
        if self.world.plan.profile == Profile::Calm {
            let is_excused = |it: &Operation| self.world.held_writes.contains(&it.id);
            let mut failed = self.world.history.iter().filter(|it| it.has_failed());
            let failed = failed.find(|it| !is_excused(it)).cloned();
            if let Some(operation) = failed {
                let what = "a request failed in a run without faults".to_owned();
                self.findings.add(true, Property::RequestsSucceed, what, &[&operation]);
            }
        }
        done.then_some(())
    }

    /// Ends all faults. Every request must then succeed soon, and the nodes must deliver their
    /// pending writes in time.
    fn heal(&mut self) -> Option<()> {
        self.world.heal_all();
        self.worked_until_us = self.world.now_us();
        if let Some(wrong) = self.world.hour_off {
            // The ring does not change before all may be moved.
            self.world.run_until(NOTICE_FAR_OFF_US, |_| false);
            self.read_at_usual_levels(wrong)?;
            self.world.pass_an_hour();
        }
        if self.world.plan.profile == Profile::FullDisks {
            self.rescue()?;
        }
        self.settle()?;
        self.probe()?;
        self.hand_over()
    }

    /// Waits until all nodes are ready and connected, and gives them time to notice the healing.
    fn settle(&mut self) -> Option<()> {
        if self.world.plan.nemesis.has_any(&[Fault::Copies, Fault::Namespace]) {
            // By then, each requested change is decided or abandoned.
            self.world.run_until(ASKED_US, |_| false);
            self.world.restore_namespaces();
        }
        let is_restored =
            |world: &World| world.is_ready() && world.has_namespaces() && !world.has_long_turn();
        self.world.run_until(SETTLING_US_MAX, |it| is_restored(it) || it.has_lost_only_copy());
        self.world.accept_lost_copies();
        let ready = self.world.run_until(SETTLING_US_MAX, is_restored);
        if !ready && self.world.broken.is_none() {
            let what = format!(
                "not all nodes are ready and connected after healing: {}",
                self.world.unready()
            );
            self.fail(Property::NodesRun, what);
        }
        for key in &mut self.keys {
            *key = self.world.key_now(key);
        }
        let far_off = self.world.plan.nemesis.has_any(&[Fault::ClockFarOff]);
        self.world.run_until(if far_off { NOTICE_FAR_OFF_US } else { NOTICE_US }, |_| false);
        if self.world.plan.nemesis.has_any(&[Fault::FullDisk]) {
            self.world.run_until(OVERTAKEN_US, |_| false);
        }
        ready.then_some(())
    }

    fn hand_over(&mut self) -> Option<()> {
        let nothing_owed = self.world.run_until_nodes(SETTLING_US_MAX, |world| world.owed() == 0);
        if !nothing_owed && self.world.broken.is_none() {
            let what = format!(
                "{} writes were still undelivered after everything had healed",
                self.world.owed()
            );
            self.fail(Property::CopiesConverge, what);
        }
        nothing_owed.then_some(())?;
        let nothing_kept = self.world.run_until_nodes(SETTLING_US_MAX, |world| world.hints() == 0);
        if !nothing_kept && self.world.broken.is_none() {
            let what =
                format!("{} hints were left after everything had healed", self.world.hints());
            self.fail(Property::HintsAreHandedOver, what);
        }
        nothing_kept.then_some(())
    }

    fn report(self, settings: Settings) -> Report {
        let Self { mut world, findings, requests_in_groups: (sent, answered), .. } = self;
        world.count_spoilt();
        let history = &world.history;
        Report {
            settings,
            profile: world.plan.profile,
            servers: world.plan.servers(),
            shards: world.plan.shards,
            operations: sent + history.len(),
            acknowledged: answered + history.len()
                - history.iter().filter(|operation| operation.has_failed()).count(),
            simulated_us: world.now_us(),
            violations: findings.violations,
            unpromised: findings.unpromised,
            routes: world.routes(),
            faults: world.faults,
            tally: world.tally,
            trace: world.trace.into_text(),
        }
    }
}

/// Whether a run with one fault at a time uses a sloppy namespace instead of a default database.
fn is_sloppy(settings: &Settings) -> bool {
    Random::new(settings.seed).fork("namespace").chance(400)
}
