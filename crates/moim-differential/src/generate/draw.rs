//! The random state of one case: its keys, its mix of families, and damage to commands.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::{FAMILIES, Family, Features, ONE_SLOT, SCRIPTS, TRANSACTIONS, template};
use crate::reference::Reference;
use crate::replies::Command;
use crate::resp::Bytes;

/// Redis accepts none of these as an integer, so none of them can become a short time to live.
const JUNK: &[&str] =
    &["", "x", "\0", "1.5", " 1", "1 ", "+1", "01", "-0", "1e3", "0x10", "9223372036854775808"];

pub(super) struct Draw {
    pub(super) rng: Rng,
    pub(super) features: Features,
    /// Whether the case stays in the database in which all keys share a slot.
    pub(super) one_slot_database: bool,
    /// The keys that were drawn since this set was last cleared.
    pub(super) keys: BTreeSet<Bytes>,
    /// The relative expiry times that the case has used.
    pub(super) lifetimes: BTreeSet<i64>,
    tag: String,
    /// Whether every key gets the hash tag.
    same_slot: bool,
    /// The weight of each family in this case.
    weights: Vec<usize>,
}

impl Draw {
    pub(super) fn new(seed: u64, features: &Features) -> Self {
        let mut rng = Rng::with_seed(seed);
        // A case that concentrates on a few families reaches deeper states than an even mix does.
        let weight = |family: &Family| {
            let factor = [1, 1, 1, 10][rng.usize(0..4)];
            if features.has(family.name) { family.weight * factor } else { 0 }
        };
        let weights = FAMILIES.iter().map(weight).collect();
        let one_slot_database = rng.usize(0..4) == 0 && features.has(ONE_SLOT);
        Self {
            features: features.clone(),
            one_slot_database,
            keys: BTreeSet::new(),
            lifetimes: BTreeSet::new(),
            tag: format!("{{t{}}}", rng.usize(0..20)),
            same_slot: !one_slot_database && rng.bool(),
            weights,
            rng,
        }
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.rng.usize(0..count) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.usize(0..choices.len())]
    }

    pub(super) fn word(&mut self, choices: &[&str]) -> Bytes {
        self.pick(choices).into()
    }

    pub(super) fn bytes(&mut self, length_max: usize) -> Bytes {
        (0..self.rng.usize(0..=length_max)).map(|_| self.rng.u8(..)).collect()
    }

    /// Makes a key from a name. The key has the case's hash tag always or only sometimes.
    pub(super) fn key_named(&mut self, name: &[u8]) -> Bytes {
        let tag = if self.same_slot || self.one_in(3) { self.tag.as_bytes() } else { b"" };
        let key = [tag, name].concat();
        self.keys.insert(key.clone());
        key
    }

    /// One of the few keys that all families share.
    pub(super) fn key(&mut self) -> Bytes {
        let name: &[u8] = match self.rng.usize(0..24) {
            0 => self.pick(&[&b""[..], b"\xff\0\r\n", b"{}", b"a*[b]", b"a b", b"A", &[b'k'; 300]]),
            1 => b"e",
            _ => self.pick(&[b"a", b"a", b"b", b"b", b"c", b"d"]),
        };
        self.key_named(name)
    }

    /// Runs `make`. If `condition` holds, all keys that it draws are in one slot.
    pub(super) fn within_slot_if<T>(
        &mut self,
        condition: bool,
        make: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.same_slot;
        self.same_slot |= condition && !self.one_slot_database;
        let made = make(self);
        self.same_slot = before;
        made
    }

    /// Chooses a family by its weight, and then one of the templates that `list` returns for it.
    pub(super) fn template(&mut self, list: fn(&Family) -> Vec<&'static str>) -> &'static str {
        loop {
            let mut point = self.rng.usize(0..self.weights.iter().sum());
            let mut index = 0;
            while point >= self.weights[index] {
                point -= self.weights[index];
                index += 1;
            }
            let mut templates = list(&FAMILIES[index]);
            for (feature, start) in [(SCRIPTS, "EVAL "), (TRANSACTIONS, "MULTI ")] {
                templates.retain(|it| self.features.has(feature) || !it.starts_with(start));
            }
            if !templates.is_empty() {
                return self.pick(&templates);
            }
        }
    }

    /// Chooses templates that fill keys. A family that the case concentrates on gets more of them.
    pub(super) fn setup(&mut self) -> Vec<&'static str> {
        let mut templates = Vec::new();
        for (family, weight) in FAMILIES.iter().zip(&self.weights) {
            let count_max = if *weight > family.weight { 3 } else { usize::from(*weight > 0) };
            for template in family.setup {
                templates.extend(vec![*template; self.rng.usize(count_max / 3..=count_max)]);
            }
        }
        templates
    }

    pub(super) fn expand(&mut self, template: &str) -> Vec<Command> {
        template::expand(self, template)
    }

    /// A command that touches only the keys that it names.
    pub(super) fn keyed_command(&mut self) -> Command {
        let template = self.template(|family| family.commands.to_vec());
        self.damaged(template)
    }

    /// Expands the template of one command, and sometimes damages the result.
    ///
    /// Damage never moves an argument, because a value could then become a short time to live.
    pub(super) fn damaged(&mut self, template: &str) -> Command {
        let mut command = self.expand(template).remove(0);
        let arguments = &mut command.arguments;
        let index = self.rng.usize(0..arguments.len());
        let is_key = self.keys.contains(&arguments[index]);
        match self.rng.usize(0..40) {
            0 => arguments.truncate(index.max(1)),
            1 => arguments.push(self.key()),
            2 | 3 if index > 0 && !is_key => arguments[index] = self.word(JUNK),
            4..8 if arguments[index].iter().all(u8::is_ascii_uppercase) => {
                arguments[index].make_ascii_lowercase();
            }
            _ => {}
        }
        // Damage must not leave a `PFCOUNT` of one key, see `hyperloglog`.
        if command.is("PFCOUNT") && command.arguments.len() == 2 {
            command.arguments.truncate(1);
        }
        // Only Valkey takes a start without an end.
        if self.features.reference != Reference::Valkey
            && command.is("BITCOUNT")
            && command.arguments.len() == 3
        {
            command.arguments.truncate(2);
        }
        // These commands take a third argument only since Redis 7.2.
        if self.features.reference == Reference::Redis7
            && (command.is("ZRANK") || command.is("ZREVRANK"))
        {
            command.arguments.truncate(3);
        }
        command
    }
}

/// Formats a number as an argument.
pub(super) fn number(value: i64) -> Bytes {
    value.to_string().into()
}
