//! The settings that name a run: its seed, and the choices that the command line or a test has
//! made. The run's plan draws everything else from the seed.

use std::fmt;
use std::str::FromStr;

use moim_protocol::membership::FeatureLevel;
use moim_protocol::mutations::Mutation;

use crate::groups;
use crate::layout::Layout;
use crate::profile::Profile;
use crate::random::Random;
use crate::regions::Regions;
use crate::run::mutation_name;

/// Runs of a thousand that end with a lost majority and a forced recovery.
const RECOVERIES: u32 = 125;

/// The weights of the feature levels of runs.
const LEVELS: [(u32, LevelPlan); 3] =
    [(70, LevelPlan::Latest), (10, LevelPlan::Base), (20, LevelPlan::Upgrade)];

/// The runs per thousand that store large collections as rows. A default server uses pages.
const ROWS: u32 = 100;

/// The clients' behaviour. A seed draws one of the first three, and a sweep asks for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Each client follows one access pattern, on the keys for that pattern.
    Usual,
    /// All change the same text at once, by every command.
    Rivals,
    /// They run programs on several keys of one slot.
    Steps,
    /// They change hashes, sets, sorted sets and lists.
    Collections,
    /// They use a consistent namespace.
    Consistent,
    /// They use one slot as if it were one Redis.
    Fenced,
    /// They use a namespace that evicts.
    Cache,
    /// They run programs across slots.
    Across,
    /// They mostly read, under read leases.
    Leases,
    /// They use one of several regions as if it were one Redis.
    Regional,
}

impl Workload {
    /// Every workload.
    pub const ALL: [Self; 10] = [
        Self::Usual,
        Self::Rivals,
        Self::Steps,
        Self::Collections,
        Self::Consistent,
        Self::Fenced,
        Self::Cache,
        Self::Across,
        Self::Leases,
        Self::Regional,
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Usual => "usual",
            Self::Rivals => "rivals",
            Self::Steps => "steps",
            Self::Collections => "collections",
            Self::Consistent => "consistent",
            Self::Fenced => "fenced",
            Self::Cache => "cache",
            Self::Across => "across",
            Self::Leases => "leases",
            Self::Regional => "regional",
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Workload {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|of| of.name() == name);
        found.ok_or_else(|| {
            format!(
                "unknown workload '{name}': use usual, rivals, steps, collections, consistent, fenced, across, cache, leases or regional"
            )
        })
    }
}

/// The feature level of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LevelPlan {
    /// The cluster stays at level 6, because its upgrade from version 0.7.0 is not finished.
    Base,
    /// The cluster is founded at the latest level.
    Latest,
    /// The cluster is founded at level 6. It is raised to the latest level during the faults, or
    /// when a fixed scenario asks for that.
    Upgrade,
}

impl LevelPlan {
    /// The level at which the cluster is founded.
    pub fn founded(self) -> FeatureLevel {
        match self {
            Self::Base | Self::Upgrade => FeatureLevel::BASE,
            Self::Latest => FeatureLevel::LATEST,
        }
    }

    /// Whether the level is raised during the run.
    pub fn is_upgrade(self) -> bool {
        self == Self::Upgrade
    }

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Base => "6",
            Self::Latest => "7",
            Self::Upgrade => "upgrade",
        }
    }
}

impl FromStr for LevelPlan {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = LEVELS.into_iter().map(|(_, level)| level).find(|it| it.name() == name);
        found.ok_or_else(|| format!("unknown level '{name}': use 6, 7 or upgrade"))
    }
}

/// Which run to make. The same settings make the same run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct Settings {
    /// The seed of all random choices.
    pub seed: u64,
    /// How many requests clients make.
    pub operations: usize,
    /// The kind of run; drawn from the seed if `None`.
    pub profile: Option<Profile>,
    /// The clients' behaviour, or `None` to draw it from the seed.
    pub workload: Option<Workload>,
    /// Whether nodes come and go; drawn from the seed if `None`.
    pub ring_changes: Option<bool>,
    /// Whether the run ends with a lost majority and a forced recovery; drawn from the seed if `None`.
    pub recovery: Option<bool>,
    /// The feature level. If `None`, a random run draws it from the seed, and a fixed scenario has the latest one.
    pub level: Option<LevelPlan>,
    /// The servers and shards. If `None`, a random run draws them from the seed, and a fixed
    /// scenario has [`Layout::UNSHARDED`].
    pub layout: Option<Layout>,
    /// The choice of regions. A random run replaces [`Regions::Adjacent`] with [`Regions::Drawn`].
    pub regions: Regions,
    /// Whether large collections are stored as rows. If `None`, a random run draws that from the
    /// seed, and a fixed scenario uses pages.
    pub keeps_rows: Option<bool>,
    /// Whether collections of a few elements are stored in tiny pages.
    pub pages: bool,
    /// Whether the `lww` namespaces have read leases, whatever the workload.
    pub leases: bool,
    /// Whether a run of [`Workload::Fenced`] or [`Workload::Across`] must have one fault at a time.
    pub one_fault: bool,
    /// A rule of the node that is switched off.
    pub mutation: Option<Mutation>,
    /// Whether to keep the trace.
    pub trace: bool,
}

impl Settings {
    /// Returns the random numbers for the final forced recovery, if the run ends with one.
    pub(crate) fn draw_recovery(&self) -> Option<Random> {
        let mut random = Random::new(self.seed).fork("recovery");
        let is_consistent = self.workload == Some(Workload::Consistent);
        let is_drawn = random.chance(if is_consistent { groups::RECOVERIES } else { RECOVERIES });
        self.recovery.unwrap_or(is_drawn).then_some(random)
    }

    /// Draws the settings that a random run leaves open, and for which a scenario has defaults.
    pub(crate) fn with_all_drawn(self) -> Self {
        let random = Random::new(self.seed);
        let regions =
            if self.regions == Regions::Always { Regions::Always } else { Regions::Drawn };
        let layout = if regions == Regions::Always || self.workload == Some(Workload::Regional) {
            Layout::draw_for_regions(&mut random.fork("layout"))
        } else {
            Layout::draw(&mut random.fork("layout"))
        };
        Self {
            regions,
            level: self.level.or_else(|| Some(random.fork("feature level").weighted(&LEVELS))),
            layout: self.layout.or(Some(layout)),
            keeps_rows: self.keeps_rows.or_else(|| Some(random.fork("rows").chance(ROWS))),
            ..self
        }
    }

    pub(crate) fn layout(&self) -> Layout {
        self.layout.unwrap_or(Layout::UNSHARDED)
    }

    /// Returns the named profile, or else a drawn one that fits the regions and the layout.
    pub(crate) fn profile_or(&self, drawn: Profile) -> Profile {
        let drawn = self.regions.fit_profile(drawn, self.workload, self.seed);
        self.profile.unwrap_or_else(|| self.layout().fit_profile(drawn, self.seed))
    }

    /// The options of `moim-sim` that make this run.
    pub fn options(&self) -> String {
        let ring = |changes| if changes { "--ring changes" } else { "--ring fixed" }.to_owned();
        let form = |rows| format!("--collections {}", if rows { "rows" } else { "pages" });
        let flag = |is_set: bool, name: &str| is_set.then(|| name.to_owned());
        let options = [
            Some(format!("--seed {} --operations {}", self.seed, self.operations)),
            self.profile.map(|profile| format!("--profile {profile}")),
            self.workload.map(|workload| format!("--workload {workload}")),
            self.ring_changes.map(ring),
            flag(self.recovery == Some(true), "--recovery"),
            self.level.map(|level| format!("--level {}", level.name())),
            self.layout.map(|layout| format!("--layout {layout}")),
            flag(self.regions == Regions::Always, "--regions"),
            self.keeps_rows.map(form),
            flag(self.pages, "--paged"),
            flag(self.leases, "--leases"),
            flag(self.one_fault, "--one-fault"),
            self.mutation.map(|mutation| format!("--mutation {}", mutation_name(mutation))),
        ];
        options.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    /// A run of 2,000 requests with everything drawn from the seed.
    pub fn of_seed(seed: u64) -> Self {
        Self {
            seed,
            operations: 2_000,
            profile: None,
            workload: None,
            ring_changes: None,
            recovery: None,
            level: None,
            layout: None,
            regions: Regions::Adjacent,
            keeps_rows: None,
            pages: false,
            leases: false,
            one_fault: false,
            mutation: None,
            trace: false,
        }
    }
}
