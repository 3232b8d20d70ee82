//! The generations of namespaces, with which `SWAPDB` and `FLUSHDB` replace all keys at once.
//!
//! Stored keys and requests carry the id of a *generation*. The id of a namespace's first generation is its *origin*, and
//! identifies the namespace for good. A *replacement* takes three versions of the cluster record:
//!
//! 1. `Prepare` adds empty *spare* generations. Clients see no change, so a command can give up if a member does not answer.
//! 2. `Commit` exchanges the generations of two namespaces, or those of some namespaces with their spares.
//! 3. `End` drops the spares. Until then, the requests that were running in them can finish.
//!
//! Like any new cluster record, a replacement interrupts the running comparisons of anti-entropy.

use std::collections::BTreeMap;

use moim_core::NamespaceId;

use super::ClusterRecord;
use super::settings::policy_values;
use crate::namespace::{Conflict, DELETED_MAX, Namespace, NamespaceEntry, Namespaces};

/// The most replacements that have not ended, and the most spares.
pub(crate) const REPLACEMENTS_MAX: usize = 2_000;

/// Two namespaces may differ in these settings and still be swapped. Stored keys depend on none of them.
const FREE_SETTINGS: [&str; 4] = ["key_by_key", "pipeline_order", "ttl_ms", "max_pair_bytes"];

/// The current keys of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Generation {
    /// The id in stored keys and requests.
    pub id: NamespaceId,
    /// The token of the namespace's last swap, or 0.
    pub swap: u64,
}

/// The generations of the namespaces that were ever replaced, by origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Generations {
    pub(crate) by_origin: BTreeMap<NamespaceId, Generation>,
}

impl Generations {
    /// The current generation of a namespace.
    pub fn of(&self, origin: NamespaceId) -> Generation {
        self.by_origin.get(&origin).copied().unwrap_or(Generation { id: origin, swap: 0 })
    }

    /// The origin of the namespace whose current generation has this id. An unknown id counts as its own origin.
    pub fn origin_of(&self, id: NamespaceId) -> Option<NamespaceId> {
        let found = self.by_origin.iter().find(|(_, it)| it.id == id).map(|(origin, _)| *origin);
        found.or_else(|| (!self.by_origin.contains_key(&id)).then_some(id))
    }
}

/// A replacement that has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// Any member ends it at this time, in Unix milliseconds.
    pub until_ms: u64,
    /// Whether the generations have been exchanged.
    pub is_committed: bool,
    /// The id of each namespace's spare, by origin.
    pub spares: BTreeMap<NamespaceId, NamespaceId>,
}

/// The part of the cluster record that describes generations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replacements {
    /// The current generations.
    pub current: Generations,
    /// The replacements that have not ended, by their tokens.
    pub open: BTreeMap<u64, Replacement>,
    /// The latest dropped generations, each with the version of the record that dropped it.
    pub(crate) dropped: Vec<(NamespaceId, u64)>,
}

/// The purpose of a replacement. It names namespaces by their origins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replace {
    /// These namespaces get the keys of their spares.
    Flush(Vec<NamespaceId>),
    /// These namespaces exchange their keys.
    Swap([NamespaceId; 2]),
}

/// A stage of a replacement. The first two have the next [`Replacement::until_ms`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplacementStage {
    /// Adds the spares.
    Prepare(u64),
    /// Exchanges the generations.
    Commit(u64),
    /// Drops the spares.
    End,
}

/// A request for a stage of a replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplacementChange {
    /// A random number that identifies the replacement, so that it commits only once.
    pub token: u64,
    /// Its purpose.
    pub purpose: Replace,
    /// The stage.
    pub stage: ReplacementStage,
}

impl Replacements {
    /// The origin and the id of each spare.
    pub fn spares(&self) -> impl Iterator<Item = (NamespaceId, NamespaceId)> {
        self.open.values().flat_map(|it| &it.spares).map(|(origin, id)| (*origin, *id))
    }

    /// Whether a change would have any effect.
    pub fn awaits(&self, change: &ReplacementChange) -> bool {
        let open = self.open.get(&change.token);
        match change.stage {
            ReplacementStage::Prepare(_) => open.is_none(),
            ReplacementStage::Commit(_) => open.is_some_and(|it| !it.is_committed),
            ReplacementStage::End => open.is_some(),
        }
    }

    /// Drops the generations of a namespace that this version of the record deletes.
    pub fn delete(&mut self, origin: NamespaceId, version: u64) {
        let spares = self.open.values_mut().filter_map(|it| it.spares.remove(&origin));
        let ids = spares.chain(self.current.by_origin.remove(&origin).map(|it| it.id)).collect();
        self.drop_all(ids, version);
    }

    fn drop_all(&mut self, ids: Vec<NamespaceId>, version: u64) {
        self.dropped.drain(..self.dropped.len().saturating_sub(DELETED_MAX));
        self.dropped.extend(ids.into_iter().map(|id| (id, version)));
    }

    fn uses(&self, id: NamespaceId) -> bool {
        self.current.by_origin.values().any(|it| it.id == id) || self.spares().any(|it| it.1 == id)
    }
}

impl ClusterRecord {
    /// The deleted generations, each with the version of the record that deleted it.
    pub fn deleted(&self) -> impl Iterator<Item = (NamespaceId, u64)> {
        // After a swap, another namespace has the first generation of a deleted one.
        let first = self.namespaces.iter().filter_map(|(&id, entry)| match entry {
            NamespaceEntry::Deleted(since) if !self.replacements.uses(id) => Some((id, *since)),
            _ => None,
        });
        first.chain(self.replacements.dropped.iter().copied())
    }

    /// Whether [`Self::deleted`] has this id.
    pub fn is_deleted(&self, id: NamespaceId) -> bool {
        match self.namespaces.get(&id) {
            Some(NamespaceEntry::Deleted(_)) => !self.replacements.uses(id),
            _ => self.replacements.dropped.iter().any(|it| it.0 == id),
        }
    }

    /// Whether a later generation has replaced this one, or is about to.
    pub fn is_superseded(&self, id: NamespaceId) -> bool {
        self.conversions.contains_key(&id) || self.replacements.dropped.iter().any(|it| it.0 == id)
    }

    /// Whether a replacement uses this id or has dropped it.
    pub fn has_generation(&self, id: NamespaceId) -> bool {
        self.replacements.uses(id) || self.replacements.dropped.iter().any(|it| it.0 == id)
    }

    /// Returns the reason if a change is invalid. `all` has the namespaces of this record.
    pub fn check_replacement(
        &self,
        change: &ReplacementChange,
        all: &Namespaces,
    ) -> Result<(), String> {
        let open = self.replacements.open.get(&change.token);
        let count = self.replacements.open.len().max(self.replacements.spares().count());
        if change.stage == ReplacementStage::End {
            return Ok(());
        } else if open.is_none() && count >= REPLACEMENTS_MAX {
            return Err(format!(
                "{REPLACEMENTS_MAX} swaps and flushes are in progress: retry in a minute"
            ));
        }
        match &change.purpose {
            // A new generation would make the move begin again.
            Replace::Flush(_) if self.next.is_some() && open.is_none() => {
                Err("a ring change is running: wait for it".to_owned())
            }
            Replace::Flush(origins) => origins.iter().try_for_each(|origin| {
                let policy = self.replaceable(*origin, all)?;
                let spare = open.and_then(|it| all.get(*it.spares.get(origin)?));
                spare.map_or(Ok(()), |spare| self.check_alike(policy, spare))
            }),
            Replace::Swap([one, other]) => {
                self.check_alike(self.replaceable(*one, all)?, self.replaceable(*other, all)?)
            }
        }
    }

    /// Returns the policy of a namespace, or the reason why it must keep its generation.
    pub fn replaceable<'a>(
        &self,
        origin: NamespaceId,
        all: &'a Namespaces,
    ) -> Result<&'a Namespace, String> {
        let policy = all.by_origin(origin).ok_or("the namespace was deleted")?;
        let id = policy.id();
        let obstacle = if policy.is_consistent() {
            "is consistent, and the servers cannot switch at the same moment: use RENAME in a transaction"
        } else if policy.conflict == Conflict::Siblings {
            "keeps siblings, and a client's old context could cover the new ones: use namespaces with conflict = lww"
        } else if self.backups.restores.contains_key(&id) {
            "is being restored: finish the restore first"
        } else if self.switching.contains(&id)
            || policy.next_n.is_some()
            || policy.is_ending_eviction()
        {
            "is changing its settings: wait until that has finished"
        } else {
            return Ok(policy);
        };
        Err(format!("namespace '{}' {obstacle}", policy.name))
    }

    fn check_alike(&self, one: &Namespace, other: &Namespace) -> Result<(), String> {
        let values = |policy: &Namespace| {
            let events = ("notify-keyspace-events", self.events_at(policy.origin()).to_string());
            policy_values(policy).into_iter().chain([("slots", policy.slots.to_string()), events])
        };
        let mut pairs = values(one).zip(values(other));
        match pairs.find(|(ours, theirs)| ours != theirs && !FREE_SETTINGS.contains(&ours.0)) {
            None => Ok(()),
            Some(((setting, ours), (_, theirs))) => Err(format!(
                "{setting} is '{ours}' in namespace '{}' and '{theirs}' in namespace '{}': give both the same settings",
                one.name, other.name
            )),
        }
    }

    /// Applies a valid change that the record awaits. The caller then raises the record's version by one.
    pub fn apply_replacement(&mut self, change: &ReplacementChange, all: &Namespaces) {
        match change.stage {
            ReplacementStage::Prepare(until_ms) => {
                let mut spares = BTreeMap::new();
                if let Replace::Flush(origins) = &change.purpose {
                    for &origin in origins {
                        let id = self.unused_id(all, &spares);
                        if self.one_slot.contains(&self.replacements.current.of(origin).id) {
                            self.one_slot.insert(id);
                        }
                        spares.insert(origin, id);
                    }
                }
                let prepared = Replacement { until_ms, is_committed: false, spares };
                self.replacements.open.insert(change.token, prepared);
            }
            ReplacementStage::Commit(until_ms) => {
                let Replacements { current, open, .. } = &mut self.replacements;
                let Some(open) = open.get_mut(&change.token) else { return };
                (open.until_ms, open.is_committed) = (until_ms, true);
                for (&origin, spare) in &mut open.spares {
                    let mut generation = current.of(origin);
                    std::mem::swap(&mut generation.id, spare);
                    current.by_origin.insert(origin, generation);
                }
                if let Replace::Swap([one, other]) = change.purpose {
                    let taken = |from| Generation { swap: change.token, ..current.of(from) };
                    let swapped = [(one, taken(other)), (other, taken(one))];
                    current.by_origin.extend(swapped);
                }
            }
            ReplacementStage::End => {
                self.end_replacements(self.version + 1, |token, _| token == change.token);
            }
        }
    }

    /// Returns the next record if the time of a replacement is over.
    pub fn without_expired_replacements(&self, now_ms: u64) -> Option<Self> {
        self.replacements.open.values().find(|it| it.until_ms <= now_ms)?;
        let mut next = Self { version: self.version + 1, ..self.clone() };
        next.end_expired_replacements(now_ms);
        Some(next)
    }

    /// Ends the replacements whose time is over, in a record that is about to be proposed.
    pub fn end_expired_replacements(&mut self, now_ms: u64) {
        self.end_replacements(self.version, |_, it| it.until_ms <= now_ms);
    }

    fn end_replacements(&mut self, version: u64, is_over: impl Fn(u64, &Replacement) -> bool) {
        let ended = self.replacements.open.extract_if(.., |token, it| is_over(*token, it));
        let ids: Vec<_> = ended.flat_map(|(_, it)| it.spares.into_values()).collect();
        self.one_slot.retain(|id| !ids.contains(id));
        self.lifetimes.retain(|id, _| !ids.contains(id));
        self.replacements.drop_all(ids, version);
    }

    /// Gives a namespace an empty generation, and returns its id. This version of the record drops
    /// the namespace's other generations.
    pub(super) fn restart_generation(
        &mut self,
        origin: NamespaceId,
        all: &Namespaces,
    ) -> NamespaceId {
        let id = self.unused_id(all, &BTreeMap::new());
        let Replacements { current, open, .. } = &mut self.replacements;
        let former = current.of(origin);
        current.by_origin.insert(origin, Generation { id, ..former });
        let spares = open.values_mut().filter_map(|it| it.spares.remove(&origin));
        let dropped: Vec<_> = spares.chain([former.id]).collect();
        self.one_slot.retain(|id| !dropped.contains(id));
        self.replacements.drop_all(dropped, self.version);
        id
    }

    fn unused_id(
        &self,
        all: &Namespaces,
        chosen: &BTreeMap<NamespaceId, NamespaceId>,
    ) -> NamespaceId {
        let is_used = |id: NamespaceId| {
            all.get(id).is_some()
                || all.by_origin(id).is_some()
                || self.namespaces.contains_key(&id)
                || self.has_generation(id)
                || chosen.values().any(|it| *it == id)
        };
        // No name begins with a line break.
        let candidate = |at| NamespaceId::of_name(&format!("\n{} {at}", self.version));
        (chosen.len()..usize::MAX)
            .map(candidate)
            .find(|id| !is_used(*id))
            .expect("few ids are in use")
    }
}
