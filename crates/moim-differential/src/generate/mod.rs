//! Turns a seed into a case.
//!
//! Commands come in families, one for each file. A family describes its commands with templates
//! (see `template`). To add a data type, write its file and list it in [`FAMILIES`]. Its commands
//! then also appear in pipelines, transactions and scripts, and with damaged arguments.
//!
//! No reply may depend on timing. Every deadline is therefore either in the past or hours away.

mod bits;
mod collections;
mod connection;
mod databases;
mod draw;
mod dump;
mod expiry;
mod field_expiry;
mod geo;
mod hashes;
mod hyperloglog;
mod keys;
mod large;
mod lcs;
mod lists;
mod redis8;
mod script_calls;
mod scripts;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;
mod template;
mod transactions;
mod valkey;

use self::draw::Draw;
pub(crate) use self::expiry::ABSOLUTE_SECONDS;
use crate::reference::Reference;
use crate::replies::{Case, Check, Command, Step};
use crate::resp::{Bytes, Reply};

const FAMILIES: &[Family] = &[
    strings::FAMILY,
    expiry::FAMILY,
    keys::FAMILY,
    databases::FAMILY,
    bits::FAMILY,
    hyperloglog::FAMILY,
    lcs::FAMILY,
    hashes::FAMILY,
    field_expiry::FAMILY,
    sets::FAMILY,
    lists::FAMILY,
    sorted_sets::FAMILY,
    geo::FAMILY,
    sort::FAMILY,
    streams::FAMILY,
    collections::FAMILY,
    dump::FAMILY,
    large::FAMILY,
    connection::FAMILY,
    scripts::FAMILY,
    redis8::FAMILY,
    valkey::FAMILY,
];

pub(crate) const SCRIPTS: &str = scripts::FAMILY.name;
pub(crate) const BITS: &str = bits::FAMILY.name;
pub(crate) const COLLECTIONS: &str = collections::FAMILY.name;
pub(crate) const FIELD_EXPIRY: &str = field_expiry::FAMILY.name;
pub(crate) const TRANSACTIONS: &str = "transactions";
pub(crate) const ONE_SLOT: &str = "one-slot";
/// The database that has `slots = "one"` in Moim.
pub(crate) const ONE_SLOT_DATABASE: u8 = 3;

/// The most commands of a sequence that are sent one by one.
const ROUND_TRIPS_MAX: usize = 100;

type Placeholder = (&'static str, fn(&mut Draw) -> Bytes);
type ValueReader = (&'static str, fn(key: &[u8]) -> Command);

struct Family {
    name: &'static str,
    /// How often the family is chosen, relative to the others.
    weight: usize,
    /// Commands that a case may begin with, so that the family's keys have values.
    setup: &'static [&'static str],
    /// Commands that touch only the keys that they name. They may appear anywhere.
    commands: &'static [&'static str],
    /// Commands that may appear anywhere except among the calls of a generated script.
    outside_scripts: &'static [&'static str],
    /// Commands separated by `;`. They are sent one by one, undamaged, and outside transactions.
    sequences: &'static [&'static str],
    /// The placeholders that this family defines. All families may use them.
    placeholders: &'static [Placeholder],
    /// The commands whose replies are not compared byte for byte, by their first words.
    checks: &'static [(&'static str, Check)],
    /// The name that `TYPE` returns for this family's values, and a command that reads a value.
    value: Option<ValueReader>,
}

impl Family {
    const EMPTY: Self = Self {
        name: "",
        weight: 0,
        setup: &[],
        commands: &[],
        outside_scripts: &[],
        sequences: &[],
        placeholders: &[],
        checks: &[],
        value: None,
    };
}

/// The names that `--without` accepts. Strings are the base of every case and always stay.
pub(crate) fn optional_features() -> Vec<&'static str> {
    let families = FAMILIES.iter().map(|family| family.name);
    families.filter(|name| *name != strings::FAMILY.name).chain([TRANSACTIONS, ONE_SLOT]).collect()
}

/// The families and other features that a run uses.
#[derive(Clone, Default)]
pub(crate) struct Features {
    without: Vec<String>,
    pub(crate) reference: Reference,
}

impl Features {
    pub(crate) fn without(names: &[String]) -> Self {
        Self { without: names.to_vec(), ..Self::default() }
    }

    /// Removes the features that this reference cannot judge.
    pub(crate) fn restrict_to(&mut self, reference: Reference) {
        let is_judged = |name: &str| match reference {
            Reference::Redis7 => {
                ![FIELD_EXPIRY, redis8::FAMILY.name, valkey::FAMILY.name].contains(&name)
            }
            Reference::Redis8 => name != valkey::FAMILY.name,
            Reference::Valkey => name == valkey::FAMILY.name,
        };
        let names = FAMILIES.iter().map(|family| family.name).chain([TRANSACTIONS]);
        self.without.extend(names.filter(|name| !is_judged(name)).map(str::to_owned));
        self.reference = reference;
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        !self.without.iter().any(|other| other == name)
    }
}

pub(crate) fn check_for(command: &Command) -> Check {
    let mut checks = FAMILIES.iter().flat_map(|family| family.checks);
    checks.find(|(prefix, _)| command.is(prefix)).map_or(Check::Exact, |(_, check)| *check)
}

/// Returns the command that reads a whole value, given the reply of `TYPE`.
pub(crate) fn read_value(kind: &Reply, key: &[u8]) -> Option<Command> {
    let mut readers = FAMILIES.iter().filter_map(|family| family.value);
    readers.find(|(name, _)| *kind == Reply::status(name)).map(|(_, read)| read(key))
}

pub(crate) fn case(seed: u64, features: &Features) -> Case {
    let mut draw = Draw::new(seed, features);
    let mut steps = Steps::default();
    for _ in 0..draw.rng.usize(0..5) {
        steps.one_by_one(0, draw.expand("SET <key> <value>"));
    }
    for template in draw.setup() {
        steps.pipeline(0, draw.expand(template));
    }
    for _ in 0..draw.rng.usize(10..50) {
        match draw.rng.usize(0..20) {
            0..3 if features.has(TRANSACTIONS) => transactions::add(&mut draw, &mut steps),
            3..5 => steps.pipeline(0, (0..draw.rng.usize(2..12)).flat_map(|_| command(&mut draw))),
            5 => steps.one_by_one(1, [draw.keyed_command()]),
            6..8 => steps.sequence(sequence(&mut draw)),
            8 if features.has(SCRIPTS) => {
                steps.one_by_one(0, script_calls::far_reaching(&mut draw));
            }
            _ => steps.one_by_one(0, command(&mut draw)),
        }
    }
    Case {
        protocol: draw.rng.u8(2..=3),
        database: if draw.one_slot_database { ONE_SLOT_DATABASE } else { 0 },
        node: draw.rng.usize(0..60),
        steps: steps.0,
    }
}

/// Any command that may be part of a pipeline or transaction. A script may come with its loading.
fn command(draw: &mut Draw) -> Vec<Command> {
    if draw.features.has(SCRIPTS) && draw.one_in(8) {
        return script_calls::on_keys(draw);
    }
    let template = draw.template(|family| [family.commands, family.outside_scripts].concat());
    vec![draw.damaged(template)]
}

fn sequence(draw: &mut Draw) -> Vec<Command> {
    let template = draw.template(|family| family.sequences.to_vec());
    let same_slot = draw.rng.bool();
    draw.within_slot_if(same_slot, |draw| draw.expand(template))
}

#[derive(Default)]
struct Steps(Vec<Step>);

impl Steps {
    fn pipeline(&mut self, connection: usize, commands: impl IntoIterator<Item = Command>) {
        let pipeline = self.0.len();
        self.0.extend(commands.into_iter().map(|command| Step { connection, pipeline, command }));
    }

    /// A long sequence goes in one write, because thousands of round trips would take minutes.
    fn sequence(&mut self, commands: Vec<Command>) {
        if commands.len() > ROUND_TRIPS_MAX {
            self.pipeline(0, commands);
        } else {
            self.one_by_one(0, commands);
        }
    }

    fn one_by_one(&mut self, connection: usize, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            self.pipeline(connection, [command]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(features: &Features) -> BTreeSet<String> {
        let steps = (0..300).flat_map(|seed| case(seed, features).steps);
        let commands =
            steps.flat_map(|step| step.command.calls.clone().into_iter().chain([step.command]));
        commands.map(|command| command.name()).collect()
    }

    #[test]
    fn a_seed_always_gives_the_same_case() {
        let features = Features::default();
        assert_eq!(case(7, &features), case(7, &features));
        assert_ne!(case(7, &features), case(8, &features));
    }

    #[test]
    fn the_first_seeds_use_every_command_in_the_templates() {
        let generated = names(&Features::default());
        for family in FAMILIES {
            for template in
                [family.setup, family.commands, family.outside_scripts, family.sequences].concat()
            {
                for seed in 0..5 {
                    for command in Draw::new(seed, &Features::default()).expand(template) {
                        assert!(generated.contains(&command.name()), "{command} from {template}");
                    }
                }
            }
        }
    }

    #[test]
    fn excluded_families_do_not_appear() {
        let all: Vec<_> = optional_features().into_iter().map(str::to_owned).collect();
        let generated = names(&Features::without(&all));
        assert!(generated.contains("GET"));
        for name in ["SETBIT", "PFADD", "EVAL", "MULTI", "EXPIRE", "ZADD"] {
            assert!(!generated.contains(name), "{name}");
        }
    }
}
