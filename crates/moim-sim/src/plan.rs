//! The parameters of one run, such as its nodes, clients, clocks and latencies. They are drawn from
//! the seed, within the limits of the run's profile.

use moim_core::object::paged::Shape as PageShape;
use moim_core::quorum::Level;
use moim_core::ring::Copies;
use moim_protocol::mutations::Mutation;
use moim_protocol::options::Options;

use crate::groups::{self, Groups};
use crate::history::{CENTRES, Needed};
use crate::layout;
use crate::nemesis::{Fault, Nemesis};
use crate::profile::{Profile, Shape};
use crate::random::Random;
use crate::regional::Regional;
use crate::regions::Distance;
pub use crate::settings::{LevelPlan, Settings, Workload};

/// The runs per thousand in which the storage engine mirrors each disk. That costs time, but does
/// not change the run.
const LOGGED: u32 = 250;

/// The runs per thousand in which the nodes' times differ by seconds.
const SKEWED: u32 = 300;

/// The runs per thousand whose clocks are right unless a fault sets them. Only these can show that
/// a key or a lease expires early.
pub(crate) const RIGHT_CLOCKS: u32 = 500;

/// The runs per thousand in which one namespace has more copies than the others, if there are
/// enough nodes.
const WIDE: u32 = 500;

/// The runs per thousand in which clients are rivals.
const RIVALS: u32 = 300;

/// Runs of a thousand in which clients run programs on several keys.
const STEPS: u32 = 200;

/// Runs of a thousand, of those with fenced steps as their workload, that have one fault at a time.
const ONE_FAULT: u32 = 400;

/// Runs of a thousand, of those with a consistent namespace, that damage several disks at once.
const DAMAGED_GROUPS: u32 = 50;

/// Runs of a thousand, of those with an evicting namespace, that store collections in tiny pages.
const PAGED_CACHES: u32 = 250;

/// The size of a page of a large collection, in bytes. A page has two or three elements, and a dozen are staged.
const PAGE_BYTES: u64 = 40;

/// Runs of a thousand, of those with rivals or collections, in which clients rest for a while.
const LULLS: u32 = 300;

/// The range of the clients' pause, in microseconds. The owners forget deletions one by one in this
/// period, so returning clients sometimes find them partly forgotten.
const LULL_US: (u64, u64) = (66_000_000, 90_000_000);

/// The spread of the nodes' start times, in microseconds. A node sweeps every ten seconds from its
/// start. Nodes that start together would always forget together.
const STARTS_APART_US: u64 = 10_000_000;
const STARTS_TOGETHER_US: u64 = 300_000;

/// The runs per thousand in which the ring changes.
const RING_CHANGES: u32 = 250;

/// The runs per thousand, among those with ring changes, that also change the number of copies.
const COPIES_CHANGE: u32 = 400;

/// The runs per thousand that also remove dead nodes, among those with ring changes and lost disks.
const REMOVALS: u32 = 500;

/// The copies of a default namespace.
const DEFAULT_COPIES: u8 = 3;

/// The names of the data centres. Nodes are assigned to them in turn.
const CENTRE_NAMES: [&str; CENTRES] = ["dc0", "dc1", "dc2"];

/// The runs per thousand that lose disks, among those with one copy.
const LOST_COPIES: u32 = 300;

/// The weights of ring changes among a run's faults. They make up a third of all events.
const CHANGES: [(u32, Fault); 3] = [(3, Fault::Join), (2, Fault::Leave), (1, Fault::Weight)];

/// The profiles of the workload [`Workload::Leases`].
const LEASE_PROFILES: [Profile; 10] = [
    Profile::Partitions,
    Profile::Partitions,
    Profile::Hanging,
    Profile::Crashes,
    Profile::Mixed,
    Profile::Mixed,
    Profile::Lossy,
    Profile::Clocks,
    Profile::LostDisks,
    Profile::N5W3R3,
];

/// A period in which clients send no requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lull {
    /// The number of requests after which the pause begins.
    pub made: usize,
    /// The pause's length, in microseconds.
    pub lasts_us: u64,
}

/// The parameters that were drawn for a run.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each flag is drawn by itself")]
pub struct Plan {
    /// The kind of run.
    pub profile: Profile,
    /// The profile's parameters.
    pub shape: Shape,
    /// The faults.
    pub nemesis: Nemesis,
    /// Nodes that found the cluster.
    pub nodes: usize,
    /// The nodes of each server.
    pub shards: usize,
    /// Nodes that join later, and leave again.
    pub spares: usize,
    /// Whether the run ends with a lost majority and a forced recovery.
    pub ends_in_recovery: bool,
    /// The feature level.
    pub level: LevelPlan,
    /// Clients.
    pub clients: usize,
    /// Keys with one value.
    pub registers: usize,
    /// Keys with siblings.
    pub carts: usize,
    /// The clients' behaviour.
    pub workload: Workload,
    /// The number of texts. Rivals change them one after the other, in a cycle.
    pub texts: usize,
    /// The number of requests that rivals make for each text.
    pub requests_per_text: usize,
    /// The number of the first collection that clients share. It decides the types of a run with few keys.
    pub first_collection: usize,
    /// The period in which all rivals pause, if there is one.
    pub lull: Option<Lull>,
    /// The maximum delay between the starts of the first and the last node, in microseconds.
    pub starts_us: u64,
    /// The kinds of namespace in use: strict (false) or sloppy (true). Each has the planned number
    /// of clients.
    pub spaces: &'static [bool],
    /// The number of copies of an unused namespace, if there is one. If it exceeds that of the
    /// others, nodes own some partitions only for this namespace.
    pub idle_copies: Option<u8>,
    /// A client's usual pause between requests, in microseconds.
    pub think_us: u64,
    /// Each node's clock: milliseconds ahead of true time, and microseconds that it gains in a second.
    pub clocks: Vec<(i64, i64)>,
    /// The usual and the longest delay of a message, in microseconds.
    pub latency_us: (u64, u64),
    /// The usual and the longest time of a sync, in microseconds.
    pub sync_us: (u64, u64),
    /// Decoded objects that a node keeps in memory, in bytes.
    pub cache_bytes: u64,
    /// The size above which a collection is large, in bytes, if it is set so low that the clients reach it.
    pub large_collection_bytes: Option<u64>,
    /// Pairs of a clock beyond which nodes prune it.
    pub clock_pairs_max: usize,
    /// Whether a real storage engine mirrors each disk. It must recover the same data after every crash.
    pub logged: bool,
    /// Whether a large collection below the size for pages is stored as rows.
    pub keeps_rows: bool,
    /// The sizes of pages, if they are so small that the clients reach them.
    pub pages: Option<PageShape>,
    /// A removal of this many elements from a paged collection runs as a background job.
    pub background_removals_min: usize,
    /// Whether the `lww` namespaces begin with read leases.
    pub leases: bool,
    /// Whether the nodes' limits are low enough for requests to reach them.
    pub tight: bool,
    /// Whether the nodes leave errors of a few seconds uncorrected.
    pub tolerates_skew: bool,
    /// Copies in each data centre, if they are counted there.
    pub by_centre: [u8; CENTRES],
    /// The link between any two data centres.
    pub distance: Distance,
    /// The consistent namespace, if the run has one.
    pub groups: Option<Groups>,
    /// The further parameters of the workload [`Workload::Regional`].
    pub regional: Option<Regional>,
}

/// Adds membership changes to the run, and sometimes changes of the number of copies.
fn add_changes(nemesis: &mut Nemesis, profile: Profile, shape: &Shape, random: &Random) {
    nemesis.add_changes(&CHANGES);
    // Without faults, requests with their own level must succeed too. Local levels count the owners
    // in each data centre.
    let is_fixed = matches!(profile, Profile::Calm | Profile::Centres);
    let has_copies = !is_fixed && shape.n > shape.r.max(shape.w);
    if has_copies && random.fork("numbers of copies").chance(COPIES_CHANGE) {
        nemesis.add_changes(&[(1, Fault::Copies)]);
    }
    if nemesis.has_any(&[Fault::LostDisk]) && random.fork("removals").chance(REMOVALS) {
        nemesis.add_changes(&[(1, Fault::Remove)]);
    }
}

/// Chooses the workload. A profile's needs usually come first, then `wanted`, and then a random choice.
fn draw_workload(
    profile: Profile,
    wanted: Option<Workload>,
    rivals: &mut Random,
    random: &Random,
) -> Workload {
    let drawn = if rivals.chance(RIVALS) { Workload::Rivals } else { Workload::Usual };
    let drawn = if random.fork("steps").chance(STEPS) { Workload::Steps } else { drawn };
    match profile {
        _ if wanted == Some(Workload::Consistent) => Workload::Consistent,
        _ if wanted == Some(Workload::Fenced) => Workload::Fenced,
        _ if wanted == Some(Workload::Cache) => Workload::Cache,
        Profile::Contention if wanted == Some(Workload::Collections) => Workload::Collections,
        Profile::Contention => Workload::Rivals,
        // Rivals assume that their namespace does not change, and use levels that one wrong clock
        // can fail.
        Profile::Namespaces | Profile::HourOff => Workload::Usual,
        _ => wanted.unwrap_or(drawn),
    }
}

/// Returns the profile's parameters, with the levels of rivals. Sometimes it has fewer copies than
/// nodes that may be down.
fn draw_shape(profile: Profile, workload: Workload, rivals: &mut Random, random: &Random) -> Shape {
    let shape = profile.shape();
    match (profile, workload) {
        (Profile::TwoAway, _) if random.fork("two of three").chance(500) => {
            Shape { n: 3, r: 2, w: 2, ..shape }
        }
        (Profile::DamagedDisks, _) if random.fork("three copies").chance(400) => {
            Shape { n: 3, r: 2, w: 2, ..shape }
        }
        (_, Workload::Rivals) => shape.at_other_levels(rivals),
        _ => shape,
    }
}

/// Chooses the faults of a run, and the number of servers that join during it.
fn draw_faults(
    settings: &Settings,
    profile: Profile,
    shape: &Shape,
    changes: &mut Random,
    random: &Random,
) -> (Nemesis, usize) {
    let mut nemesis = Nemesis::draw(profile, shape, &mut random.fork("nemesis"));
    if profile == Profile::OneCopy && random.fork("lost copies").chance(LOST_COPIES) {
        nemesis.faults.push((2, Fault::LostDisk));
    }
    if shape.nodes == [1] {
        layout::spare_the_only_copy(&mut nemesis);
    }
    let drawn = changes.chance(RING_CHANGES);
    if !settings.ring_changes.unwrap_or_else(|| drawn || needs_changes(profile)) {
        return (nemesis, 0);
    }
    add_changes(&mut nemesis, profile, shape, random);
    (nemesis, usize::from(*changes.pick(&[1_u8, 2, 3])))
}

/// Chooses whether all clients pause in the middle of the run, and for how long.
fn draw_lull(workload: Workload, operations: usize, rivals: &mut Random) -> Option<Lull> {
    let rests =
        matches!(workload, Workload::Rivals | Workload::Collections) && rivals.chance(LULLS);
    rests.then(|| Lull { made: operations / 2, lasts_us: rivals.between(LULL_US.0, LULL_US.1) })
}

/// In half of the runs with collections, a few elements make a collection large. Slow loads always need that.
fn draw_threshold(profile: Profile, workload: Workload, random: &Random) -> Option<u64> {
    let mut random = random.fork("large collections");
    let has_collections = matches!(
        workload,
        Workload::Collections | Workload::Consistent | Workload::Fenced | Workload::Cache
    );
    (has_collections && (random.chance(500) || profile == Profile::SlowLoads))
        .then(|| *random.pick(&[0, 30, 60]))
}

/// The usual and the longest latency of a network, in microseconds.
const LATENCIES_US: [(u64, u64); 4] =
    [(200, 3_000), (500, 10_000), (3_000, 20_000), (1_000, 150_000)];

/// Draws pages of one to four elements, and transfers that take many turns.
fn draw_pages(random: &Random) -> PageShape {
    let mut random = random.fork("pages");
    PageShape {
        paged_bytes: *random.pick(&[0, 600, 1_500]),
        page_bytes: *random.pick(&[12, 300]),
        width: *random.pick(&[3, 4]),
        turn_bytes: *random.pick(&[200, 1_000, 50_000]),
        tail_pages: *random.pick(&[6, 24, 200]),
        edit_bytes: *random.pick(&[60, 200, 1_000]),
    }
}

/// Whether a profile is about ring changes, so that every run of it has some.
fn needs_changes(profile: Profile) -> bool {
    matches!(profile, Profile::LostMembers | Profile::FullDisks | Profile::Cancellations)
}

impl Plan {
    /// Draws a plan.
    pub fn draw(settings: &Settings, random: &mut Random) -> Self {
        if settings.workload == Some(Workload::Regional) {
            return Regional::draw_plan(settings, random);
        }
        if settings.workload == Some(Workload::Cache) {
            return Self::draw_cache(settings, random);
        }
        if settings.workload == Some(Workload::Across) {
            return Self::draw_across(settings, random);
        }
        if settings.workload == Some(Workload::Leases) {
            return Self::draw_for_leases(settings, random);
        }
        let is_fenced = settings.workload == Some(Workload::Fenced);
        if settings.workload != Some(Workload::Consistent) && !is_fenced {
            return Self::draw_cluster(settings, random);
        }
        let of_groups = &mut random.fork("groups");
        let drawn = Groups::draw_profile(of_groups);
        let is_one_fault = is_fenced && (of_groups.chance(ONE_FAULT) || settings.one_fault);
        let drawn = match () {
            () if is_one_fault => Profile::Calm,
            () if !is_fenced && of_groups.chance(DAMAGED_GROUPS) => Profile::DamagedDisks,
            () => drawn,
        };
        let profile = settings.profile_or(drawn);
        let has_changes = of_groups.chance(groups::RING_CHANGES) || needs_changes(profile);
        let ring_changes = settings.ring_changes.or(Some(has_changes && !is_one_fault));
        let settings = Settings { profile: Some(profile), ring_changes, ..*settings };
        let mut plan = Self::draw_cluster(&settings, random);
        Groups::add_to(&mut plan, of_groups);
        if is_fenced {
            plan.fit_to_fences();
        }
        plan
    }

    /// Draws a plan for an evicting namespace. It has the faults of a run with fenced steps, except for a clock that is an
    /// hour off.
    fn draw_cache(settings: &Settings, random: &mut Random) -> Self {
        let of_cache = &mut random.fork("cache");
        let drawn = Some(Groups::draw_profile(of_cache)).filter(|&it| it != Profile::HourOff);
        let profile = settings.profile_or(drawn.unwrap_or(Profile::Lossy));
        let pages = settings.pages || of_cache.chance(PAGED_CACHES);
        let mut plan =
            Self::draw_cluster(&Settings { profile: Some(profile), pages, ..*settings }, random);
        Groups::add_to(&mut plan, of_cache);
        plan.fit_to_fences();
        plan
    }

    /// Draws a plan for a consistent, a strict or a sloppy namespace with many slots.
    fn draw_across(settings: &Settings, random: &mut Random) -> Self {
        let mut of_kind = random.fork("across");
        let is_consistent = of_kind.chance(300) && !settings.one_fault;
        let workload = if is_consistent { Workload::Consistent } else { Workload::Fenced };
        let is_sloppy = of_kind.chance(400);
        let mut plan = Self::draw(
            &Settings { workload: Some(workload), recovery: Some(false), ..*settings },
            random,
        );
        plan.groups.iter_mut().for_each(|groups| groups.has_one_slot = false);
        plan.spaces = if is_sloppy || plan.profile == Profile::Calm { &[true] } else { &[false] };
        // A disk must not take the only record of a merging step with it.
        let merges = plan.groups.is_none() && is_sloppy;
        plan.nemesis.faults.retain(|&(_, it)| {
            it != Fault::DamagedDisks && !(merges && matches!(it, Fault::LostDisk | Fault::Remove))
        });
        if plan.profile == Profile::Calm {
            // A request takes several steps, and waits for those of other requests.
            (plan.latency_us, plan.sync_us) =
                ((plan.latency_us.0.min(500), 3_000), (plan.sync_us.0.min(500), 3_000));
        }
        Self { workload: Workload::Across, ..plan }
    }

    /// Draws a plan whose levels promise fresh reads throughout, with many short faults.
    fn draw_for_leases(settings: &Settings, random: &mut Random) -> Self {
        let of_leases = &mut random.fork("leases");
        let drawn = *of_leases.pick(&LEASE_PROFILES);
        let settings = Settings {
            profile: Some(settings.profile_or(drawn)),
            ring_changes: settings.ring_changes.or_else(|| Some(of_leases.chance(400))),
            leases: true,
            ..*settings
        };
        let mut plan = Self::draw_cluster(&settings, random);
        plan.nemesis.faults.retain(|(_, fault)| *fault != Fault::Copies);
        plan.nemesis.pace.gap_ms = (200, 1_200);
        plan.nemesis.pace.lasts_ms = (50, 900);
        Self { cache_bytes: plan.cache_bytes * 3, idle_copies: None, logged: false, ..plan }
    }

    /// Turns a plan for a consistent namespace into one for fenced steps, with the same faults.
    fn fit_to_fences(&mut self) {
        self.groups = None;
        // With more copies, W would no longer be a majority.
        self.nemesis.faults.retain(|(_, fault)| *fault != Fault::Copies);
        if self.profile == Profile::Calm {
            // A failover must fit into the request timeout.
            self.latency_us = (self.latency_us.0, self.latency_us.1.min(10_000));
            self.sync_us = (self.sync_us.0, self.sync_us.1.min(10_000));
        }
    }

    #[expect(clippy::too_many_lines, reason = "each field takes a line")]
    fn draw_cluster(settings: &Settings, random: &mut Random) -> Self {
        // Always draw a profile, so that naming the seed's own profile does not change its run.
        let profile = settings.profile_or(Profile::draw(random));
        let rivals = &mut random.fork("rivals");
        let workload = draw_workload(profile, settings.workload, rivals, random);
        let mut shape = draw_shape(profile, workload, rivals, random);
        if let Some(servers) = settings.layout().few_servers(profile) {
            shape = layout::shape_on(servers, shape);
        }
        if profile == Profile::Centres && settings.regions.has_three(settings.seed) {
            shape = Shape { nodes: &[9], n: 9, r: 5, w: 5, ..shape };
        }
        let requests_per_text = usize::from(*rivals.pick(&[12_u8, 25, 60]));
        let texts_max = *rivals.pick(&[4, 12, usize::MAX]);
        let texts = settings.operations.div_ceil(requests_per_text).clamp(1, texts_max);
        let lull = draw_lull(workload, settings.operations, rivals);
        let changes = &mut random.fork("ring changes");
        let (nemesis, spares) = draw_faults(settings, profile, &shape, changes, random);
        let (think_least_ms, think_most_ms) = nemesis.pace.think_ms;
        let spaces = profile.draw_spaces(&mut random.fork("spaces"));
        let servers = *random.pick(shape.nodes);
        let shards = settings.layout().shards_on(servers);
        let spares = layout::spare_servers(spares, servers * shards, shards);
        let idle_copies = u8::try_from(servers).ok().filter(|&copies| copies > shape.n);
        let clock = |random: &mut Random| {
            (random.around_zero(shape.clock_reach_ms), random.around_zero(200))
        };
        let mut plan = Self {
            profile,
            nodes: servers * shards,
            spares: spares * shards,
            ends_in_recovery: servers > 1 && settings.draw_recovery().is_some(),
            shards,
            // A lone founder meets no peer that could report an older protocol.
            level: match settings.level {
                Some(level) if servers * shards > 1 => level,
                _ => LevelPlan::Latest,
            },
            clients: usize::from(*random.pick(&[6_u8, 7, 9])),
            registers: usize::from(*random.pick(&[3_u8, 5, 8])),
            carts: usize::from(*random.pick(&[2_u8, 3, 5])),
            workload,
            texts,
            requests_per_text,
            first_collection: random.fork("first collection").index(12),
            lull,
            starts_us: if lull.is_some() { STARTS_APART_US } else { STARTS_TOGETHER_US },
            spaces,
            idle_copies: idle_copies.filter(|_| random.fork("copies").chance(WIDE)),
            think_us: random.between(think_least_ms * 1_000, think_most_ms * 1_000)
                * spaces.len() as u64,
            clocks: {
                let founders: Vec<_> = (0..servers).map(|_| clock(random)).collect();
                let all = founders.into_iter().chain((0..spares).map(|_| clock(changes)));
                all.flat_map(|clock| std::iter::repeat_n(clock, shards)).collect()
            },
            latency_us: *random.pick(&LATENCIES_US),
            sync_us: *random.pick(&[(150, 2_000), (500, 10_000), (5_000, 100_000)]),
            cache_bytes: *random.pick(&[1_000, 4_000, 256 << 20]),
            large_collection_bytes: draw_threshold(profile, workload, random)
                .or_else(|| settings.pages.then_some(0)),
            clock_pairs_max: *random.fork("clocks").pick(&[4, 8, 32, 32]),
            logged: random.fork("logged").chance(LOGGED),
            tight: profile != Profile::Calm && random.chance(150),
            // A fixed scenario has no layout. No server has this mode, so a run must not use it if
            // it allows no error or expects a wrong clock to be corrected.
            tolerates_skew: settings.layout.is_some()
                && profile != Profile::Calm
                && !nemesis.has_any(&[Fault::ClockHourOff])
                && random.fork("skew").chance(SKEWED),
            by_centre: settings.regions.draw_copies(&shape, settings.seed, random),
            distance: settings.regions.draw_distance(profile, settings.seed),
            keeps_rows: settings.keeps_rows == Some(true),
            pages: settings.pages.then(|| draw_pages(random)),
            background_removals_min: *random.fork("background removals").pick(&[1, 1, 2, 1_024]),
            leases: settings.leases,
            groups: None,
            regional: None,
            shape,
            nemesis,
        };
        // `tolerates_skew` has the same draw, so a skewed run keeps its wrong clocks.
        let has_right_clocks = !random.fork("skew").chance(1_000 - RIGHT_CLOCKS);
        // `Groups::add_to` chooses the clocks of these workloads.
        let has_groups =
            matches!(workload, Workload::Consistent | Workload::Fenced | Workload::Cache);
        if settings.layout.is_some() && has_right_clocks && !has_groups {
            plan.clocks.fill((0, 0));
        }
        plan
    }

    /// The number of servers that found the cluster.
    pub fn servers(&self) -> usize {
        self.nodes / self.shards
    }

    /// Whether there are too few founders for the three copies of a default namespace.
    pub fn is_small(&self) -> bool {
        self.servers() < usize::from(DEFAULT_COPIES)
    }

    /// Whether joins add copies. [`Self::shape`] has the numbers for the founders. They give the
    /// same promises later, provided that all requests ask for a majority or for all copies.
    pub fn gains_copies(&self) -> bool {
        self.is_small() && self.spares > 0
    }

    /// The level that asks for every copy.
    pub fn all_copies(&self) -> Level {
        if self.is_small() { Level::All } else { Level::Count(self.shape.n) }
    }

    /// Returns the owners that a recorded level requires, if its key has so many `owners` by now.
    pub fn needed_among(&self, recorded: Needed, owners: usize) -> Needed {
        if self.gains_copies() {
            return u8::try_from(owners / 2 + 1).unwrap_or(u8::MAX).into();
        }
        recorded
    }

    /// How many copies there are of everything, and where.
    pub fn copies(&self) -> Copies {
        if self.is_small() {
            return DEFAULT_COPIES.into();
        }
        if !self.counts_by_centre() {
            return self.shape.n.into();
        }
        Self::copies_within(self.by_centre)
    }

    /// The copies at the founding. Only a regional run may begin with fewer than [`Self::copies`].
    pub(crate) fn founding_copies(&self) -> Copies {
        let by_centre = self.regional.map(|it| it.founding_copies(self.by_centre));
        by_centre.map_or_else(|| self.copies(), Self::copies_within)
    }

    fn copies_within(by_centre: [u8; CENTRES]) -> Copies {
        let centres = CENTRE_NAMES.into_iter().zip(by_centre).filter(|&(_, n)| n > 0);
        let centres = centres.map(|(centre, n)| (centre.to_owned(), u64::from(n)));
        Copies::within(centres).expect("a few copies in each")
    }

    fn counts_by_centre(&self) -> bool {
        self.by_centre != [0; CENTRES]
    }

    /// The levels of all namespaces, for reads and writes.
    pub fn levels(&self) -> (Level, Level) {
        match self.profile {
            Profile::Centres => (Level::LocalQuorum, Level::LocalQuorum),
            _ if self.regional.is_some() => (Level::LocalQuorum, Level::LocalQuorum),
            _ if self.is_small() => (Level::Quorum, Level::Quorum),
            _ => (Level::Count(self.shape.r), Level::Count(self.shape.w)),
        }
    }

    /// Whether clients use data centre levels. They do if copies are counted by data centre
    /// throughout the run.
    pub fn has_local_levels(&self) -> bool {
        self.counts_by_centre() && !self.nemesis.has_any(&[Fault::Copies])
    }

    /// Returns the number of owners that `level` requires when `node` is the coordinator.
    pub fn needed(&self, level: Level, node: usize) -> Needed {
        let own = match level {
            Level::LocalOne | Level::LocalQuorum if self.counts_by_centre() => {
                Some(self.region_of(node))
            }
            Level::EachQuorum if self.counts_by_centre() => None,
            _ => return level.resolve(self.shape.n).into(),
        };
        let counts = |at: usize| at < self.regions() && own.is_none_or(|own| own == at);
        let of = |at: usize| if counts(at) { level.resolve(self.by_centre[at]) } else { 0 };
        let by_centre: [u8; CENTRES] = std::array::from_fn(of);
        Needed { all: by_centre.iter().sum(), by_centre }
    }

    /// The number of data centres.
    pub fn regions(&self) -> usize {
        self.by_centre.iter().filter(|&&copies| copies > 0).count().max(1)
    }

    /// The index of a node's data centre. The servers alternate between the data centres.
    pub fn region_of(&self, node: usize) -> usize {
        node / self.shards % self.regions()
    }

    /// The name of a node's data centre.
    pub fn centre(&self, node: usize) -> &'static str {
        if self.counts_by_centre() { CENTRE_NAMES[self.region_of(node)] } else { "dc" }
    }

    /// Whether all steps at the usual levels of a strict namespace are fenced, and no owner votes with a damaged disk.
    pub fn is_fenced_throughout(&self) -> bool {
        let unfences = [Fault::Copies, Fault::Namespace, Fault::DamagedDisks];
        let Shape { n, w, .. } = self.shape;
        // A counter starts again after the loss of its only copy.
        let loses_keys = n == 1 && self.disks_lost_max() > 0;
        2 * w > n
            && self.profile != Profile::Centres
            && !self.nemesis.has_any(&unfences)
            && !loses_keys
    }

    /// Whether a clock is off or drifts from the start.
    pub(crate) fn has_unequal_clocks(&self) -> bool {
        self.clocks.iter().any(|&it| it != (0, 0))
    }

    /// Whether nodes keep their write retries, because the run has no crash and no lost disk.
    pub fn keeps_owed(&self) -> bool {
        let forgets = [
            Fault::Crash,
            Fault::TwoAway,
            Fault::Restart,
            Fault::Blackout,
            Fault::PowerCut,
            Fault::DiskFailure,
        ];
        self.disks_lost_max() == 0 && !self.nemesis.has_any(&forgets)
    }

    /// Returns how many disks may be lost at once. A lost or replaced disk counts until its node is
    /// refilled. W copies acknowledge a write, so one survives the loss of W-1. A refill reads
    /// N-W+1 other owners, one of which has the write, so it returns before another disk may be
    /// lost. A single copy is lost with its disk, which breaks no promise.
    pub fn disks_lost_max(&self) -> u8 {
        if let Some(regional) = self.regional {
            // A disk must not take the only record of a merging step with it.
            return (!regional.has_faulty_switch).into();
        }
        let loses = self.nemesis.has_any(&[
            Fault::LostDisk,
            Fault::OldDisk,
            Fault::DamagedDisks,
            Fault::Remove,
        ]);
        let tolerated = if self.shape.n == 1 { 1 } else { self.shape.w - 1 };
        if loses { tolerated } else { 0 }
    }

    /// Returns the nodes' options.
    pub fn options(&self, mutation: Option<Mutation>) -> Options {
        let Self { cache_bytes, clock_pairs_max, .. } = *self;
        let mut options = Options { cache_bytes, clock_pairs_max, mutation, ..Options::default() };
        if self.tolerates_skew {
            options.tolerate_skew();
        }
        if cache_bytes < 1 << 20 {
            // Simulated values are small, but some must still be evicted before their headers.
            options.cached_value_large_bytes = 0;
        }
        if let Some(bytes) = self.large_collection_bytes {
            (options.large_collection_bytes, options.catch_up_chunk_bytes) = (bytes, PAGE_BYTES);
        }
        options.pages = self.pages.unwrap_or(options.pages);
        if self.regions() > 1 && self.large_collection_bytes.is_some() {
            // A fetch takes a round trip for each chunk, and for each level of a tree of pages. With
            // the tiny sizes of a local network, no distant owner could fetch a collection in time.
            let scale = (self.distance.trip_us / 5_000).max(1);
            options.catch_up_chunk_bytes *= scale;
            options.pages.width = options.pages.width.max(u16::try_from(scale).unwrap_or(u16::MAX));
            options.pages.page_bytes = options.pages.page_bytes.max(scale * PAGE_BYTES);
        }
        if self.regional.is_some() {
            // The run is short, and repair must cross the long link during its faults.
            options.exchange_interval_ms = 3_000;
        }
        if self.workload == Workload::Cache {
            (options.eviction_margin_bytes, options.sweep_page_keys) = (0, 8);
            (options.exchange_interval_ms, options.sweep_period_ms) = (1_500, 2_000);
        }
        if self.pages.is_some() {
            options.collection_writers_max = 1;
        }
        options.keeps_rows = self.keeps_rows;
        if let Some(groups) = self.groups {
            groups.limit(&mut options);
        }
        if !self.tight {
            return options;
        }
        Options {
            unsynced_bytes_max: 1_000,
            operations_max: 12,
            updates_per_slot_max: 2,
            tasks_bytes_max: 4_000,
            tasks_in_flight_max: 2,
            clock_pairs_max: clock_pairs_max.min(8),
            clock_pairs_refused: 12,
            hints_bytes_max: 4_000,
            hints_in_flight_max: 2,
            ..options
        }
    }
}
