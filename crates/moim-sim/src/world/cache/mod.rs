//! Clients of an evicting namespace during faults, beside sessions in another namespace. `check/cached` judges their replies.
//!
//! A flood of other keys keeps the hand busy, and random owners evict the clients' keys at random moments. Some runs also
//! change `max_bytes` and `when_full`.
//!
//! | file | contents |
//! |---|---|
//! | `clients` | sending requests and recording their replies |
//! | `audit` | the checks of sizes, counts and convergence |
//! | `ranks` | the check that no owner goes back to an earlier state of a key |
//! | `gaps` | making owners miss writes and evictions |
//! | `endings` | refills, slow clocks and forgotten tombstones after healing |

mod audit;
mod clients;
mod endings;
mod gaps;
mod ranks;
#[cfg(test)]
mod scenarios;

use std::collections::BTreeMap;

use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::quorum::Level;
use moim_protocol::Input;
use moim_protocol::membership::Change;
use moim_protocol::namespace::{Namespace, WhenFull};

use self::clients::{Flood, Key, Type};
use super::World;
use super::server::Server;
use crate::check::Property;
use crate::check::cached::{Call, Promise};
use crate::nemesis::Fault;
use crate::random::Random;

const MS: u64 = 1_000;
const SESSIONS: NamespaceId = NamespaceId(0);
const CACHE: NamespaceId = NamespaceId(1);

/// A request costs about as much as this many of the other workloads, because of the evictions and floods beside it.
const OPERATIONS_PER_REQUEST: usize = 5;
/// The clients move on to a new key after this many requests. A counter has room for 62 bits.
const REQUESTS_PER_KEY: usize = 60;
const LIMITS: [u64; 3] = [3_000, 6_000, 12_000];
const TYPES: [Type; 5] = [Type::Plain, Type::Text, Type::Counter, Type::Hash, Type::Session];
/// A run also has a key of one of these types. Their checks need fenced steps.
const FURTHER_TYPES: [Type; 4] = [Type::Bitmap, Type::Renamed, Type::WideHash, Type::WideCounter];

type Verdict = Result<(), (Property, String)>;

/// The kinds of runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Full,
    /// Both settings change during the run.
    Changing,
    /// R and W are 1.
    Weak,
    /// The limit is never reached, and nothing is evicted by force.
    NeverFull,
}

/// The clients, and all that they have seen.
pub(crate) struct Act<'world> {
    world: &'world mut World,
    random: Random,
    variant: Variant,
    /// The cache's policy as it was last requested.
    policy: Namespace,
    keys: Vec<Key>,
    /// The key and position of each request that has not ended, or `None` for a flood.
    open: BTreeMap<u64, Option<(usize, usize)>>,
    failed_floods: usize,
    /// The number of starts of each machine when its counts were last checked.
    checked_starts: BTreeMap<usize, u32>,
    seen_ranks: BTreeMap<ranks::CopyId, Hlc>,
    gap: gaps::Gap,
}

impl<'world> Act<'world> {
    pub(crate) fn new(world: &'world mut World, mut random: Random) -> Self {
        let variant = random.weighted(&[
            (5, Variant::Full),
            (2, Variant::Changing),
            (2, Variant::Weak),
            (1, Variant::NeverFull),
        ]);
        let usual = world.common.namespaces.get(CACHE).expect("it is a numbered namespace").clone();
        let max_bytes =
            Some(if variant == Variant::NeverFull { 1 << 30 } else { *random.pick(&LIMITS) });
        let policy = Namespace { max_bytes, when_full: WhenFull::Evict, ..usual };
        let (keys, open, checked_starts, seen_ranks, gap) = Default::default();
        Self {
            world,
            random,
            variant,
            policy,
            keys,
            open,
            failed_floods: 0,
            checked_starts,
            seen_ranks,
            gap,
        }
    }

    pub(crate) fn play(&mut self) -> Verdict {
        match self.variant {
            Variant::Weak => (self.policy.r, self.policy.w) = (Level::Count(1), Level::Count(1)),
            Variant::Changing if self.random.chance(500) => {
                self.policy.when_full = WhenFull::Reject;
            }
            _ => {}
        }
        self.define()?;
        self.world.begin_faults();
        let mut current = TYPES.map(|kind| self.new_key(kind)).to_vec();
        if self.variant != Variant::Weak {
            let kind = *self.random.pick(&FURTHER_TYPES);
            current.push(self.new_key(kind));
        }
        for _ in 0..self.world.budget / OPERATIONS_PER_REQUEST {
            self.vary_gap();
            let at = self.random.index(current.len());
            let key = &mut current[at];
            self.check_rank(*key)?;
            if self.keys[*key].history.len() >= REQUESTS_PER_KEY {
                *key = self.new_key(self.keys[*key].kind);
            }
            let (node, call) = (
                self.random.index(self.world.plan.nodes),
                self.random.weighted(self.keys[*key].kind.calls()),
            );
            if self.world.servers[node].is_up() {
                self.begin(node, *key, call);
                self.disturb(node, *key);
            }
            let longest_us = *self.random.pick(&[2 * MS, 10 * MS, 30 * MS, 150 * MS]);
            let pause_us = self.random.between(0, longest_us);
            self.wait(pause_us);
            self.check_sizes()?;
            self.check_rank(*key)?;
        }
        self.audit()?;
        self.play_ending()
    }

    /// Sometimes floods the cache, evicts the key, or changes the settings.
    fn disturb(&mut self, node: usize, key: usize) {
        if self.random.chance(300) {
            let flood = *self.random.pick(&Flood::ALL);
            self.flood(node, flood);
        }
        if self.variant != Variant::NeverFull && self.random.chance(200) {
            let (owner, age_ms) = (
                self.random.index(self.world.servers.len()),
                *self.random.pick(&[0, 0, 20, 300, 3_000]),
            );
            self.evict(owner, key, age_ms);
        }
        if self.variant == Variant::Changing && self.random.chance(15) {
            let limit = *self.random.pick(&LIMITS);
            self.policy.max_bytes = self.random.chance(800).then_some(limit);
            self.policy.when_full =
                *self.random.pick(&[WhenFull::Evict, WhenFull::Evict, WhenFull::Reject]);
            self.world.count_fault("changes of limits");
            self.world.hand(node, Input::ChangeRing(Change::Define(Box::new(self.policy.clone()))));
        }
    }

    fn evict(&mut self, node: usize, key: usize, age_ms: u32) {
        self.world.count_fault("forced evictions");
        self.world
            .hand(node, Input::Evict(self.policy.id(), self.keys[key].name.clone().into(), age_ms));
    }

    /// Makes all running nodes adopt the policy.
    fn define(&mut self) -> Verdict {
        let policy = self.policy.clone();
        let is_adopted = |world: &World| {
            world.nodes().all(|it| it.namespaces().get(policy.id()) == Some(&policy))
        };
        for _ in 0..10 {
            let node = self.world.servers.iter().position(Server::is_up).unwrap_or(0);
            self.world.hand(node, Input::ChangeRing(Change::Define(Box::new(policy.clone()))));
            if self.world.run_until_nodes(11_000 * MS, is_adopted) {
                return Ok(());
            }
        }
        Err((Property::NodesRun, "the nodes have not adopted the cache's policy".to_owned()))
    }

    fn promise(&self, key: &Key) -> Promise {
        // A lost disk can leave too few intact copies.
        // `docs/cache.md` says: "Moim empties the parts that have too few intact copies."
        let keeps_disks = !self.world.plan.nemesis.has_any(&[
            Fault::LostDisk,
            Fault::Remove,
            Fault::DamagedDisks,
        ]);
        match (key.kind, self.variant) {
            (Type::Session, _) => Promise::Kept,
            (Type::Plain, Variant::NeverFull) if keeps_disks => Promise::Kept,
            (_, Variant::Weak) => Promise::Eventual,
            _ => Promise::Strong,
        }
    }

    /// Reads every key for the last time, and judges its history.
    fn judge(&mut self) -> Verdict {
        for key in 0..self.keys.len() {
            self.ask(self.world.members()[0], key, Call::Read)?;
            let key = &self.keys[key];
            crate::check::cached::check(&key.history, self.promise(key)).map_err(|what| {
                (
                    Property::EvictionsOnlyDelete,
                    format!("{} in a {:?} run: {what}", key.name, self.variant),
                )
            })?;
        }
        Ok(())
    }
}
