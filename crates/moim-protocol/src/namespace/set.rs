//! The set of all namespaces of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use moim_commands::database_number;
use moim_core::NamespaceId;
use moim_core::maps::VecMap;
use moim_core::sort::CompactSort as _;

use super::{Factors, Namespace, NamespaceEntry, PAIR_BYTES_MAX, SCRIPTS, Slots};

/// How long a script is kept after it was loaded, in milliseconds: a week. Clients load it again when it is gone.
const SCRIPT_TTL_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// The maximum number of named namespaces, in addition to the numbered ones.
pub const NAMESPACES_MAX: usize = 1_000;

/// All namespaces of a cluster: `0` to `15` and the named ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespaces {
    by_origin: VecMap<NamespaceId, Namespace>,
    by_name: BTreeMap<String, NamespaceId>,
    /// The spares, and a copy of each namespace that has left its first generation, by id.
    later: VecMap<NamespaceId, Namespace>,
    /// The ids of all current and spare generations, sorted.
    ids: Vec<NamespaceId>,
    /// A copy of the policies with the lowest ids, indexed by id. Most requests use them, and each looks
    /// up its policy several times.
    by_number: Vec<Namespace>,
    /// The default policy of the numbered namespaces.
    usual: Namespace,
    /// The policy of [`SCRIPTS`], the same in every cluster.
    scripts: Namespace,
    /// This fingerprint and the next are sent in every hello. They are cached because formatting
    /// all policies would cost more than the rest of the hello.
    fingerprint: u64,
    fingerprint_without_limits: u64,
}

/// Why a set of namespaces is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamespacesError {
    /// Two names hash to the same id, or one name is defined twice.
    Collision(String, String),
    /// More than [`NAMESPACES_MAX`].
    TooMany(usize),
}

impl fmt::Display for NamespacesError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Collision(a, b) if a == b => write!(f, "namespace '{a}' is defined twice"),
            Self::Collision(a, b) => {
                write!(
                    f,
                    "namespaces '{a}' and '{b}' cannot be told apart in stored keys: rename one"
                )
            }
            Self::TooMany(count) => write!(f, "{count} namespaces, the limit is {NAMESPACES_MAX}"),
        }
    }
}

impl std::error::Error for NamespacesError {}

impl Namespaces {
    /// Creates the numbered namespaces with the policy of `numbered`, whose name is ignored, and
    /// adds the `named` ones. Those may redefine numbered namespaces.
    pub fn new(numbered: &Namespace, named: Vec<Namespace>) -> Result<Self, NamespacesError> {
        if named.len() > NAMESPACES_MAX {
            return Err(NamespacesError::TooMany(named.len()));
        }
        let mut by_origin = VecMap::<NamespaceId, Namespace>::new();
        for namespace in named {
            let name = namespace.name.clone();
            if let Some(other) = by_origin.insert(namespace.id(), namespace) {
                return Err(NamespacesError::Collision(other.name, name));
            }
        }
        let scripts = Namespace {
            sloppy: true,
            ttl_ms: Some(SCRIPT_TTL_MS),
            max_ttl_ms: Some(SCRIPT_TTL_MS),
            max_pair_bytes: Some(PAIR_BYTES_MAX),
            ..Namespace::new("loaded scripts")
        };
        if let Some(other) = by_origin.get(&SCRIPTS) {
            return Err(NamespacesError::Collision(other.name.clone(), scripts.name));
        }
        for number in 0..NamespaceId::NUMBERED {
            let namespace = Namespace { name: number.to_string(), ..numbered.clone() };
            by_origin.entry(NamespaceId(number)).or_insert(namespace);
        }
        let fingerprint = |said: fn(&Namespace) -> String| {
            let policies: String = by_origin.values().map(said).collect();
            moim_core::fingerprint(policies.as_bytes())
        };
        let id_by_name = |policy: &Namespace| (policy.name.clone(), policy.id());
        let by_name: BTreeMap<_, _> = by_origin.values().map(id_by_name).collect();
        assert_eq!(by_name.len(), by_origin.len(), "two namespaces have the same name");
        Ok(Self {
            fingerprint: fingerprint(Namespace::said),
            fingerprint_without_limits: fingerprint(Namespace::said_without_limits),
            by_name,
            by_number: Vec::new(),
            later: VecMap::new(),
            ids: Vec::new(),
            by_origin,
            usual: numbered.clone(),
            scripts,
        }
        .indexed())
    }

    /// A new namespace, created in this version of the record, with the configured policy of the
    /// numbered namespaces.
    pub fn made(&self, name: &str, version: u64) -> Namespace {
        assert!(version > 0, "version 0 is reserved for configured namespaces");
        Namespace { name: name.to_owned(), sloppy: false, made: version, ..self.usual.clone() }
    }

    /// The same namespaces, of which those with these origins are strict. The fingerprints stay the same.
    pub(crate) fn with_strict(mut self, strict: &BTreeSet<NamespaceId>) -> Self {
        for (_, policy) in (&mut self.by_origin).into_iter().filter(|(id, _)| strict.contains(id)) {
            policy.sloppy = false;
        }
        self.indexed()
    }

    /// Applies the changes in the cluster record. If the configuration later defines a name that a
    /// command has created, the namespace from the command wins, because it has the data.
    #[must_use]
    pub fn with(&self, agreed: &BTreeMap<NamespaceId, NamespaceEntry>) -> Self {
        let mut all = self.clone();
        for (&id, one) in agreed {
            all.by_origin.remove(&id);
            if let NamespaceEntry::Defined(policy) = one {
                if let Some(configured) = self.by_name.get(&policy.name) {
                    all.by_origin.remove(configured);
                }
                all.by_origin.insert(id, policy.clone());
            }
        }
        all.by_name =
            all.by_origin.values().map(|policy| (policy.name.clone(), policy.id())).collect();
        all.indexed()
    }

    /// Gives the namespaces their current generations, and adds the spares.
    pub(crate) fn with_generations(
        mut self,
        current: impl Fn(NamespaceId) -> NamespaceId,
        spares: impl Iterator<Item = (NamespaceId, NamespaceId)>,
    ) -> Self {
        for (origin, policy) in &mut self.by_origin {
            let id = current(*origin);
            if id != *origin {
                policy.generation = Some(id);
                self.later.insert(id, policy.clone());
            }
        }
        for (origin, id) in spares {
            if let Some(policy) = self.by_origin.get(&origin) {
                self.later.insert(id, Namespace { generation: Some(id), ..policy.clone() });
            }
        }
        self.indexed()
    }

    fn indexed(mut self) -> Self {
        let first =
            self.by_origin.iter().filter(|(_, it)| it.generation.is_none()).map(|(id, _)| id);
        self.ids = first.chain(self.later.keys()).copied().collect();
        self.ids.compact_sort();
        let numbers = 0..NamespaceId::NUMBERED;
        self.by_number = numbers.map_while(|it| self.look_up(NamespaceId(it)).cloned()).collect();
        self
    }

    fn look_up(&self, id: NamespaceId) -> Option<&Namespace> {
        self.later.get(&id).or_else(|| self.by_origin.get(&id).filter(|it| it.generation.is_none()))
    }

    /// The same namespaces, of which exactly those in `one_slot` have one slot.
    pub(crate) fn with_one_slot(mut self, one_slot: &BTreeSet<NamespaceId>) -> Self {
        for policy in self.by_origin.values_mut().chain(self.later.values_mut()) {
            policy.slots = if one_slot.contains(&policy.id()) { Slots::One } else { Slots::ByKey };
        }
        self.indexed()
    }

    /// The ids of the namespaces with one slot.
    pub fn one_slot(&self) -> BTreeSet<NamespaceId> {
        self.all().filter(|policy| policy.slots == Slots::One).map(Namespace::id).collect()
    }

    /// Checks that this namespace can be added.
    pub fn check(&self, policy: &Namespace) -> Result<(), NamespacesError> {
        let named = self.by_origin.len() - usize::try_from(NamespaceId::NUMBERED).expect("a few");
        let known = self.by_origin.get(&policy.origin());
        match known {
            _ if policy.id() == SCRIPTS => {
                Err(NamespacesError::Collision(self.scripts.name.clone(), policy.name.clone()))
            }
            Some(known) if known.name != policy.name => {
                Err(NamespacesError::Collision(known.name.clone(), policy.name.clone()))
            }
            None if named >= NAMESPACES_MAX => Err(NamespacesError::TooMany(named + 1)),
            _ => Ok(()),
        }
    }

    /// The largest N of any namespace.
    pub fn copies_max(&self) -> u8 {
        self.by_origin.values().map(|policy| policy.n.total()).max().unwrap_or(1)
    }

    /// The distinct pairs of replication factors. Most namespaces share a pair and therefore their
    /// owners.
    pub fn factors(&self) -> BTreeSet<Factors<'_>> {
        self.by_origin.values().chain([&self.scripts]).map(Namespace::factors).collect()
    }

    /// The policy of the numbered namespaces that the configuration does not define.
    pub fn usual(&self) -> &Namespace {
        &self.usual
    }

    /// The policy of a current or spare generation.
    #[inline]
    pub fn get(&self, id: NamespaceId) -> Option<&Namespace> {
        let other = || if id == SCRIPTS { Some(&self.scripts) } else { self.look_up(id) };
        let policy = self.by_number.get(id.0 as usize).or_else(other);
        debug_assert_eq!(policy, other(), "a numbered namespace has two policies");
        policy
    }

    /// The namespace with this origin.
    pub fn by_origin(&self, origin: NamespaceId) -> Option<&Namespace> {
        self.by_origin.get(&origin)
    }

    /// The policies of all current and spare generations.
    pub fn generations(&self) -> impl Iterator<Item = &Namespace> {
        self.ids.iter().filter_map(|id| self.look_up(*id))
    }

    /// The namespace with this name.
    pub fn by_name(&self, name: &str) -> Option<&Namespace> {
        self.by_origin.get(self.by_name.get(name)?)
    }

    /// The namespace that a Redis client selects with this name or [number](database_number). An ambiguous number
    /// selects nothing.
    pub fn by_database(&self, text: &str) -> Option<&Namespace> {
        let named = self.by_name(text);
        let Some(number) = database_number::parse(text.as_bytes()) else { return named };
        let mut found =
            self.all().filter(|it| database_number::of(&it.name) == Some(number)).chain(named);
        let first = found.next()?;
        found.next().is_none().then_some(first)
    }

    /// All namespaces, in the order of their origins.
    pub fn all(&self) -> impl Iterator<Item = &Namespace> {
        self.by_origin.values()
    }

    /// The namespaces that a configuration has to define: the named ones, and numbered ones with
    /// their own policy.
    pub fn defined(&self) -> impl Iterator<Item = &Namespace> {
        self.all().filter(|policy| {
            let usual = Namespace { name: policy.name.clone(), ..self.usual.clone() };
            policy.id().0 >= NamespaceId::NUMBERED || **policy != usual
        })
    }

    /// The ids of all generations, including the spares and the internal one for scripts.
    pub fn every(&self) -> impl Iterator<Item = NamespaceId> {
        self.ids.iter().copied().chain([SCRIPTS])
    }

    /// A hash that is equal on two nodes exactly when their configured namespaces are.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Like [`Self::fingerprint`], but ignoring the size limits.
    pub fn fingerprint_without_limits(&self) -> u64 {
        self.fingerprint_without_limits
    }
}

impl Default for Namespaces {
    fn default() -> Self {
        Self::new(&Namespace::new("0"), Vec::new()).expect("the numbered namespaces do not collide")
    }
}

/// The number of deleted namespaces that the record remembers, in addition to configured ones. A
/// node that misses more deletions than this keeps their data on disk, where it is unreadable.
pub(crate) const DELETED_MAX: usize = 1_000;

/// Forgets the oldest deletions above the limit, except those of configured namespaces.
pub fn forget_deleted(agreed: &mut BTreeMap<NamespaceId, NamespaceEntry>, configured: &Namespaces) {
    let mut deleted: Vec<_> = agreed
        .iter()
        .filter(|(id, _)| configured.get(**id).is_none())
        .filter_map(|(&id, one)| match one {
            NamespaceEntry::Deleted(since) => Some((*since, id)),
            NamespaceEntry::Defined(_) => None,
        })
        .collect();
    deleted.compact_sort();
    for (_, id) in deleted.iter().take(deleted.len().saturating_sub(DELETED_MAX)) {
        agreed.remove(id);
    }
}
