//! Parses the command line. The parser is written by hand, because a dozen flags do not justify a
//! dependency.

use crate::layout::Layout;
use crate::plan::{LevelPlan, Settings, Workload};
use crate::profile::Profile;
use crate::regions::Regions;
use crate::run::mutation_name;
use moim_core::ring::MEMBERS_MAX;
use moim_protocol::mutations::Mutation;

/// The text of `--help`.
pub(crate) const HELP: &str = "\
Simulates a cluster of real nodes in one thread, injects faults, and checks the replies that
clients got. A seed determines the whole run.

Usage:
  moim-sim --seed S         Run one seed.
  moim-sim sweep            Run many seeds, and stop at the first failure.
  moim-sim twice --seed S   Run one seed twice, and check that the traces are identical.
  moim-sim mutations        Check that the seeds in mutations.txt catch their deliberate bugs.
  moim-sim digests          Print a digest of the trace of each seed of a sweep, to compare two builds.
  moim-sim levels           Show which guarantees hold at each read and write level with N=5.
  moim-sim freshness        Measure how often a read finds one version, and how often several.
  moim-sim sessions         Simulate expiring sessions for two hours. Check that none comes back,
                            and measure the repair traffic that expiry causes.
  moim-sim gossip           Measure the speed and the traffic of gossip.
  moim-sim large            Simulate a large cluster under load while a server fails. It has its own --help.

Options:
  --seed S          The seed of a single run.
  --seeds COUNT     The number of seeds to run [default: 200; mutations: at most 500 each;
                    digests: 100; levels and freshness: 40 each].
  --from S          The first seed of a sweep [default: 1].
  --nodes N,N,…     The cluster sizes that gossip measures [default: 3,30,100].
  --operations N    The number of client requests in a run [default: 2250].
  --profile NAME    The mix of faults and the cluster's shape [default: chosen by the seed].
  --workload NAME   What clients do: usual, rivals (all change the same key at once), steps
                    (programs on several keys), collections (hashes, sets, sorted sets and lists),
                    across (programs on keys of several slots),
                    consistent (a consistent namespace), fenced (one slot as one Redis),
                    cache (an evicting namespace), leases (mostly reads under leases) or
                    regional (one of several regions as one Redis; ignores --profile, --layout and --level 6)
                    [default: one of the first three, chosen by the seed; a sweep uses each of
                    the others for every eighth or sixteenth seed, but regional only with
                    --regions, for half of the seeds].
  --ring KIND       Whether nodes join and leave: changes or fixed [default: chosen by the seed].
  --recovery        End every run with a lost majority and a forced recovery [default: one in eight].
  --level LEVEL     The feature level: 6, 7 or upgrade (raised from 6 to 7 during the faults)
                    [default: chosen by the seed; 7 in seven runs of ten].
  --layout SxS      The servers and the shards of each, such as 1x4, 2x1 or Nx2. N is the profile's
                    number, which is three or more [default: chosen by the seed].
  --regions         Give every run two or three regions, unless --profile or --layout rules that out
                    [default: about one run in ten].
  --collections HOW Store large collections as rows or pages [default: rows in one run of ten].
  --paged           Store collections of a few elements in tiny pages [default: in a sweep, every third seed of
                    the workloads that have collections].
  --leases          Turn read leases on [default: in a sweep, every seventh seed].
  --one-fault       Let one server or link fail at a time. It needs the workload fenced or across, and a
                    sweep alternates between them [default: in a sweep, every eleventh seed and some others].
  --mutation NAME   A deliberate bug to enable in the nodes.
  --record          With mutations: write the seeds that had to be searched for into mutations.txt.
  --keep-going      Continue a sweep after a failure.
  --jobs COUNT      The number of seeds to run in parallel [default: one per core].
  --resume FILE     Save a sweep's progress in this file, and continue from it if it exists.
  --trace           Print every event of a single run.";

/// A subcommand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Prints the usage.
    Help,
    /// One run.
    One,
    /// Many runs.
    Sweep,
    /// One run, twice.
    Twice,
    /// The run that catches each mutation.
    Mutations,
    /// The digests of many traces.
    Digests,
    /// Shows the promises of the consistency levels.
    Levels,
    /// How many versions readers meet.
    Freshness,
    /// How fast gossip is.
    Gossip,
    /// Sessions that expire.
    Sessions,
}

/// A command and its options.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct Arguments {
    pub(crate) command: Command,
    pub(crate) seed: Option<u64>,
    pub(crate) seeds: Option<u64>,
    pub(crate) from: u64,
    pub(crate) operations: usize,
    pub(crate) nodes: Vec<usize>,
    pub(crate) profile: Option<Profile>,
    pub(crate) workload: Option<Workload>,
    pub(crate) ring_changes: Option<bool>,
    pub(crate) recovery: Option<bool>,
    pub(crate) level: Option<LevelPlan>,
    pub(crate) layout: Option<Layout>,
    pub(crate) regions: Regions,
    pub(crate) keeps_rows: Option<bool>,
    pub(crate) pages: bool,
    pub(crate) leases: bool,
    pub(crate) one_fault: bool,
    pub(crate) mutation: Option<Mutation>,
    pub(crate) records: bool,
    pub(crate) keep_going: bool,
    pub(crate) jobs: usize,
    pub(crate) resume: Option<String>,
    pub(crate) trace: bool,
}

impl Arguments {
    /// Parses the arguments.
    pub(crate) fn parse(mut words: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut arguments = Self {
            command: Command::One,
            seed: None,
            seeds: None,
            from: 1,
            operations: 2_250,
            nodes: vec![3, 30, 100],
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
            records: false,
            keep_going: false,
            jobs: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            resume: None,
            trace: false,
        };
        while let Some(word) = words.next() {
            arguments.take(&word, &mut words)?;
        }
        let needs_seed = matches!(arguments.command, Command::One | Command::Twice);
        match (needs_seed, arguments.seed) {
            (true, None) => Err("a seed is required: add --seed S".to_owned()),
            _ => Ok(arguments),
        }
    }

    fn take(&mut self, word: &str, rest: &mut impl Iterator<Item = String>) -> Result<(), String> {
        let mut value = || rest.next().ok_or_else(|| format!("{word} needs a value"));
        match word {
            "sweep" => self.command = Command::Sweep,
            "twice" => self.command = Command::Twice,
            "mutations" => self.command = Command::Mutations,
            "digests" => self.command = Command::Digests,
            "freshness" => self.command = Command::Freshness,
            "levels" => self.command = Command::Levels,
            "sessions" => self.command = Command::Sessions,
            "gossip" => self.command = Command::Gossip,
            "help" | "--help" | "-h" => {
                self.command = Command::Help;
                self.seed = Some(0);
            }
            "--seed" => self.seed = Some(number(word, &value()?)?),
            "--seeds" => self.seeds = Some(number(word, &value()?)?),
            "--from" => self.from = number(word, &value()?)?,
            "--operations" => self.operations = number(word, &value()?)?,
            "--nodes" => self.nodes = numbers(word, &value()?)?,
            "--profile" => self.profile = Some(value()?.parse()?),
            "--workload" => self.workload = Some(value()?.parse()?),
            "--recovery" => self.recovery = Some(true),
            "--level" => self.level = Some(value()?.parse()?),
            "--layout" => self.layout = Some(value()?.parse()?),
            "--collections" => self.keeps_rows = Some(keeps_rows(&value()?)?),
            "--regions" => self.regions = Regions::Always,
            "--paged" => self.pages = true,
            "--leases" => self.leases = true,
            "--one-fault" => self.one_fault = true,
            "--ring" => self.ring_changes = Some(ring(&value()?)?),
            "--mutation" => self.mutation = Some(mutation(&value()?)?),
            "--jobs" => self.jobs = number::<usize>(word, &value()?)?.max(1),
            "--resume" => self.resume = Some(value()?),
            "--record" => self.records = true,
            "--keep-going" => self.keep_going = true,
            "--trace" => self.trace = true,
            _ => return Err(format!("unknown command or option '{word}'")),
        }
        Ok(())
    }

    /// The run of one seed with these options.
    pub(crate) fn settings(&self, seed: u64) -> Settings {
        let Self { operations, profile, workload, ring_changes, recovery, mutation, trace, .. } =
            *self;
        Settings {
            seed,
            operations,
            profile,
            workload,
            ring_changes,
            recovery,
            level: self.level,
            layout: self.layout,
            regions: self.regions,
            keeps_rows: self.keeps_rows,
            pages: self.pages,
            leases: self.leases,
            one_fault: self.one_fault,
            mutation,
            trace,
        }
    }

    /// The run of one seed in a sweep. Unless the options say otherwise, the workloads repeat every sixteen seeds.
    /// Every eleventh seed has one fault at a time instead, and `regional` takes half of the seeds of `--regions`.
    /// A quarter of the seeds with collections or a consistent namespace have slow loads and long turns.
    pub(crate) fn settings_in_sweep(&self, seed: u64) -> Settings {
        let is_free = self.workload.is_none() && self.profile.is_none();
        let one_fault = self.one_fault || (is_free && seed.is_multiple_of(11));
        let workload = match seed % 16 {
            _ if one_fault && seed.is_multiple_of(2) => Some(Workload::Fenced),
            _ if one_fault => Some(Workload::Across),
            _ if self.regions == Regions::Always && seed % 32 >= 16 => Some(Workload::Regional),
            0 | 8 => Some(Workload::Collections),
            3 | 11 => Some(Workload::Across),
            4 | 12 => Some(Workload::Consistent),
            6 | 14 => Some(Workload::Fenced),
            7 => Some(Workload::Cache),
            15 => Some(Workload::Leases),
            _ => None,
        };
        let is_slow = self.workload.is_none() && !one_fault && matches!(seed % 32, 8 | 12);
        let profile = is_slow.then_some(Profile::SlowLoads);
        Settings {
            workload: self.workload.or(workload),
            profile: self.profile.or(profile),
            pages: self.pages || (workload.is_some() && seed.is_multiple_of(3)),
            leases: self.leases || seed % 7 == 3,
            one_fault,
            ..self.settings(seed)
        }
    }
}

fn number<T: std::str::FromStr>(flag: &str, text: &str) -> Result<T, String> {
    text.replace('_', "").parse().map_err(|_not| format!("{flag} takes a number, not '{text}'"))
}

/// Sizes of clusters.
fn numbers(flag: &str, text: &str) -> Result<Vec<usize>, String> {
    let numbers: Vec<usize> =
        text.split(',').map(|part| number(flag, part)).collect::<Result<_, _>>()?;
    match numbers.iter().find(|size| !(2..=MEMBERS_MAX).contains(*size)) {
        Some(size) => Err(format!("{flag} takes sizes from 2 to {MEMBERS_MAX}, not {size}")),
        None => Ok(numbers),
    }
}

fn ring(kind: &str) -> Result<bool, String> {
    match kind {
        "changes" => Ok(true),
        "fixed" => Ok(false),
        _ => Err(format!("--ring takes changes or fixed, not '{kind}'")),
    }
}

fn keeps_rows(form: &str) -> Result<bool, String> {
    match form {
        "rows" => Ok(true),
        "pages" => Ok(false),
        _ => Err(format!("--collections takes rows or pages, not '{form}'")),
    }
}

pub(crate) fn mutation(name: &str) -> Result<Mutation, String> {
    if !cfg!(debug_assertions) {
        return Err("this build has no debug assertions, and therefore no mutations: \
                    build it with `--profile simulate`"
            .to_owned());
    }
    Mutation::all().find(|&mutation| mutation_name(mutation) == name).ok_or_else(|| {
        let names = Mutation::all().map(mutation_name).collect::<Vec<_>>().join(", ");
        format!("unknown mutation '{name}': use one of {names}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Arguments, String> {
        Arguments::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn flags_are_understood_in_any_order() {
        let one = parse("--profile calm --seed 8_123 --mutation reuse-epoch").unwrap();
        assert_eq!(
            (one.command, one.seed, one.profile),
            (Command::One, Some(8_123), Some(Profile::Calm))
        );
        assert_eq!(one.mutation, Some(Mutation::ReuseEpoch));
        let sweep = parse("sweep --from 7 --seeds 9").unwrap();
        assert_eq!((sweep.command, sweep.from, sweep.seeds), (Command::Sweep, 7, Some(9)));
        let upgrade = parse("--seed 1 --level upgrade --layout 2x3 --regions --collections rows");
        let upgrade = upgrade.unwrap().settings(1);
        assert_eq!(upgrade.level, Some(LevelPlan::Upgrade));
        assert_eq!(parse(&upgrade.options()).unwrap().settings(1), upgrade);
        assert_eq!(parse("--help").unwrap().command, Command::Help);
    }

    #[test]
    fn mistakes_are_named() {
        for (line, told) in [
            ("", "a seed is required"),
            ("--seed", "needs a value"),
            ("--seed x", "takes a number"),
            ("--seed 1 --profile wet", "unknown profile"),
            ("sweep --mutation none", "unknown mutation"),
            ("sweep --level 2", "unknown level"),
            ("sweep --layout 1x5", "unknown layout"),
            ("sweep --collections both", "takes rows or pages"),
            ("sweep --fast", "unknown command or option"),
            ("gossip --nodes 3,x", "takes a number"),
            ("gossip --nodes 3,1", "takes sizes"),
        ] {
            assert!(parse(line).unwrap_err().contains(told), "{line}");
        }
    }
}
