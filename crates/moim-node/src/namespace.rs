//! Namespaces and their policies: those of the configuration, which every node must have alike ([`Namespaces::fingerprint`] is
//! compared when nodes meet), and in their place what the cluster record says ([`Agreed`]), which commands change while it serves.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use moim_commands::{Rules, TtlPolicy};
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_core::ring::{Copies, Slot};

use crate::membership::Record;

/// How versions that do not know each other become one. Fixed when the namespace is founded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Conflict {
    /// The last writer wins, by hybrid time; concurrent losers are dropped and counted.
    Lww,
    /// All are kept and handed to the client.
    Siblings,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lww => "lww",
            Self::Siblings => "siblings",
        })
    }
}

/// How the keys of a namespace are assigned to slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Slots {
    /// Each key has the slot that Redis Cluster gives it.
    ByKey,
    /// All keys share one slot, so a script or transaction may use any of them.
    One,
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ByKey => "by-key",
            Self::One => "one",
        })
    }
}

/// The policy of one namespace.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Namespace {
    /// Its name as users write it.
    pub name: String,
    /// What becomes of concurrent versions.
    pub conflict: Conflict,
    /// How its keys are assigned to slots. In a configuration this is a request: the cluster record decides.
    pub slots: Slots,
    /// Copies wanted; there are never more than machines.
    pub n: Copies,
    /// Copies that it is to have as soon as what moves for that has moved.
    pub next_n: Option<Copies>,
    /// Default read level.
    pub r: Level,
    /// Default write level.
    pub w: Level,
    /// Whether the next healthy nodes stand in for owners that cannot be reached, and count in R and W. Without it a
    /// request that reaches too few owners is refused.
    pub sloppy: bool,
    /// Life of a value written without an expiry, in milliseconds; `None` for ever.
    pub ttl_ms: Option<u64>,
    /// The longest life a value may be given, in milliseconds; longer ones are cut to it. Bounds how long headers of
    /// expired values and tombstones must be kept; `None` keeps them until every replica is known to have them.
    pub max_ttl_ms: Option<u64>,
    /// Key and value together, in bytes; `None` for [`PAIR_BYTES_DEFAULT`].
    pub max_pair_bytes: Option<u64>,
    /// The version of the cluster record that it came with, 0 for those of the configuration: one that is made anew has nothing of
    /// what an earlier one of its name held.
    pub made: u64,
}

/// What the members have agreed on about a namespace, in place of what the configuration says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Agreed {
    /// It is like this.
    Defined(Namespace),
    /// There is none, since this version of the record.
    Deleted(u64),
}

/// Deleted namespaces that the record remembers beside those of the configuration. A node that was away for longer keeps what it
/// held of them, which nobody can read.
pub(crate) const DELETED_MAX: usize = 1_000;

/// Forgets the longest deleted of those that no configuration names.
pub(crate) fn forget_deleted(agreed: &mut BTreeMap<NamespaceId, Agreed>, configured: &Namespaces) {
    let mut deleted: Vec<_> = agreed
        .iter()
        .filter(|(id, _)| configured.get(**id).is_none())
        .filter_map(|(&id, one)| match one {
            Agreed::Deleted(since) => Some((*since, id)),
            Agreed::Defined(_) => None,
        })
        .collect();
    deleted.sort_unstable();
    for (_, id) in deleted.iter().take(deleted.len().saturating_sub(DELETED_MAX)) {
        agreed.remove(id);
    }
}

/// Key and value together, in bytes, unless a namespace says otherwise.
pub const PAIR_BYTES_DEFAULT: u64 = 1 << 20;

/// The default of the first version, which compares the limit when nodes meet: it is told this where nothing is set.
const PAIR_BYTES_DEFAULT_BEFORE: u64 = 10_240;

/// The largest limit that can be set: 16 MiB, so that a few siblings of that size still fit into one frame.
pub const PAIR_BYTES_MAX: u64 = 16 * 1024 * 1024;

const _: () = assert!(PAIR_BYTES_DEFAULT <= PAIR_BYTES_MAX, "what nobody sets could be set");

/// Where the nodes keep the scripts that clients have loaded, by their SHA-1, so that each finds those of the others. It has no
/// name that a user could say, and nothing lists it.
pub const SCRIPTS: NamespaceId = NamespaceId(u32::MAX);

/// How long a script is kept after it was loaded, in milliseconds: a week. Clients load it again when it is gone.
const SCRIPT_TTL_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// Named namespaces beside the numbered ones.
pub const NAMESPACES_MAX: usize = 1_000;

impl Namespace {
    /// The defaults of a namespace with this name: last writer wins, three copies, quorums; sloppy if it is a numbered
    /// one, where a session store would rather go on, strict if it is named.
    pub fn new(name: impl Into<String>) -> Self {
        let name = name.into();
        Self {
            sloppy: NamespaceId::of_name(&name).0 < NamespaceId::NUMBERED,
            name,
            conflict: Conflict::Lww,
            slots: Slots::ByKey,
            n: Copies::Anywhere(3),
            next_n: None,
            r: Level::Quorum,
            w: Level::Quorum,
            ttl_ms: None,
            max_ttl_ms: None,
            max_pair_bytes: None,
            made: 0,
        }
    }

    /// Its id in stored keys.
    pub fn id(&self) -> NamespaceId {
        match self.made {
            0 => NamespaceId::of_name(&self.name),
            // No name has a line break.
            made => NamespaceId::of_name(&format!("{}\n{made}", self.name)),
        }
    }

    /// How long its values live.
    pub fn ttl(&self) -> TtlPolicy {
        TtlPolicy { default_ms: self.ttl_ms.unwrap_or(0), max_ms: self.max_ttl_ms.unwrap_or(0) }
    }

    /// The rules for commands on the keys of one of its slots.
    pub fn rules(&self, slot: Slot) -> Rules {
        Rules {
            ttl: self.ttl(),
            pair_bytes_max: self.pair_bytes_max(),
            slot: (self.slots == Slots::ByKey).then_some(slot),
            reads_before_writes: self.conflict == Conflict::Siblings,
        }
    }

    /// The slot of a key in this namespace.
    #[inline]
    pub fn slot_of(&self, key: &[u8]) -> Slot {
        self.only_slot().unwrap_or_else(|| Slot::of_key(key))
    }

    /// The slot of all its keys, if they share one.
    #[inline]
    pub fn only_slot(&self) -> Option<Slot> {
        (self.slots == Slots::One).then(|| only_slot(self.id()))
    }

    /// What it is as soon as all copies are where they are to be.
    #[must_use]
    pub fn wanted(&self) -> Self {
        let n = self.next_n.as_ref().unwrap_or(&self.n).clone();
        Self { n, next_n: None, ..self.clone() }
    }

    /// How many copies it has, and how many it is to have.
    pub(crate) fn factors(&self) -> Factors<'_> {
        Factors { in_force: &self.n, next: self.next_n.as_ref().unwrap_or(&self.n) }
    }

    /// The limit that is in force for key and value together, in bytes.
    pub fn pair_bytes_max(&self) -> u64 {
        self.max_pair_bytes.unwrap_or(PAIR_BYTES_DEFAULT)
    }

    /// The policy in a text that all versions write alike, as nodes compare it when they meet. What is added to a policy
    /// later is to be left out where it has its default, or nodes of two versions take each other's settings for others.
    /// `slots` is left out, because the cluster record decides it: configurations may differ in it.
    fn said(&self) -> String {
        let Self { name, conflict, n, r, w, sloppy, ttl_ms, max_ttl_ms, max_pair_bytes, .. } = self;
        let (ttl_ms, max_ttl_ms) = (ttl_ms.unwrap_or(0), max_ttl_ms.unwrap_or(0));
        let max_pair_bytes = max_pair_bytes.unwrap_or(PAIR_BYTES_DEFAULT_BEFORE);
        format!("{conflict} {n} {r} {w} {sloppy} {ttl_ms} {max_ttl_ms} {max_pair_bytes} {name}\n")
    }

    /// The same without limits that may differ while they are changed node by node: whoever coordinates a request knows
    /// what it lets in, and replicas take whatever was let in.
    fn said_without_limits(&self) -> String {
        Self { max_pair_bytes: None, ..self.clone() }.said()
    }
}

/// The slot of all keys of a namespace with [`Slots::One`]: that of its id in decimal digits. Stored keys depend on it.
pub(crate) fn only_slot(id: NamespaceId) -> Slot {
    let (mut digits, mut rest) = ([0_u8; 10], id.0);
    let mut start = digits.len();
    loop {
        start -= 1;
        digits[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            return Slot::of_key(&digits[start..]);
        }
    }
}

/// Replication factors of a namespace: N, and what it is to become.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Factors<'policy> {
    pub(crate) in_force: &'policy Copies,
    pub(crate) next: &'policy Copies,
}

/// All namespaces of a cluster: `0` to `15` and the named ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespaces {
    by_id: BTreeMap<NamespaceId, Namespace>,
    by_name: BTreeMap<String, NamespaceId>,
    /// The numbered ones once more, by their numbers: most requests are for these, and each asks several times.
    by_number: Vec<Namespace>,
    /// What the numbered ones are like unless something else is said.
    usual: Namespace,
    /// The policy of [`SCRIPTS`], the same in every cluster.
    scripts: Namespace,
    /// Said in every greeting, as the next; printing all policies each time would cost more than the greeting.
    fingerprint: u64,
    fingerprint_without_limits: u64,
}

/// Why a set of namespaces cannot be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamespacesError {
    /// Two names hash to one id, or one name is there twice.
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
    /// The numbered namespaces like `numbered` (its name is ignored), and the named ones, which may redefine
    /// numbered ones.
    pub fn new(numbered: &Namespace, named: Vec<Namespace>) -> Result<Self, NamespacesError> {
        if named.len() > NAMESPACES_MAX {
            return Err(NamespacesError::TooMany(named.len()));
        }
        let mut by_id = BTreeMap::<NamespaceId, Namespace>::new();
        for namespace in named {
            let name = namespace.name.clone();
            if let Some(other) = by_id.insert(namespace.id(), namespace) {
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
        if let Some(other) = by_id.get(&SCRIPTS) {
            return Err(NamespacesError::Collision(other.name.clone(), scripts.name));
        }
        for number in 0..NamespaceId::NUMBERED {
            let namespace = Namespace { name: number.to_string(), ..numbered.clone() };
            by_id.entry(NamespaceId(number)).or_insert(namespace);
        }
        let fingerprint = |said: fn(&Namespace) -> String| {
            let policies: String = by_id.values().map(said).collect();
            moim_core::fingerprint(policies.as_bytes())
        };
        let id_by_name = |policy: &Namespace| (policy.name.clone(), policy.id());
        let by_name: BTreeMap<_, _> = by_id.values().map(id_by_name).collect();
        assert_eq!(by_name.len(), by_id.len(), "each namespace has a name of its own");
        Ok(Self {
            fingerprint: fingerprint(Namespace::said),
            fingerprint_without_limits: fingerprint(Namespace::said_without_limits),
            by_name,
            by_number: by_number(&by_id),
            by_id,
            usual: numbered.clone(),
            scripts,
        })
    }

    /// A namespace that is made by the record of this version, like the numbered ones of the configuration.
    pub fn made(&self, name: &str, version: u64) -> Namespace {
        assert!(version > 0, "0 stands for the configuration, whose namespaces have other ids");
        let Namespace { sloppy, name, .. } = Namespace::new(name);
        Namespace { name, sloppy, made: version, ..self.usual.clone() }
    }

    /// With what the members have agreed on. Somebody may write a namespace into the configuration that was made by a command: it
    /// stays the one that has the data.
    pub(crate) fn with(&self, agreed: &BTreeMap<NamespaceId, Agreed>) -> Self {
        let mut all = self.clone();
        for (&id, one) in agreed {
            all.by_id.remove(&id);
            if let Agreed::Defined(policy) = one {
                if let Some(configured) = self.by_name.get(&policy.name) {
                    all.by_id.remove(configured);
                }
                all.by_id.insert(id, policy.clone());
            }
        }
        all.by_name = all.by_id.values().map(|policy| (policy.name.clone(), policy.id())).collect();
        all.by_number = by_number(&all.by_id);
        all
    }

    /// The namespaces of a cluster with this record.
    pub(crate) fn in_record(&self, record: &Record) -> Self {
        let mut all = self.with(&record.namespaces);
        for (id, policy) in &mut all.by_id {
            policy.slots = if record.one_slot.contains(id) { Slots::One } else { Slots::ByKey };
        }
        all.by_number = by_number(&all.by_id);
        all
    }

    /// The ids of those with one slot.
    pub(crate) fn one_slot(&self) -> BTreeSet<NamespaceId> {
        self.all().filter(|policy| policy.slots == Slots::One).map(Namespace::id).collect()
    }

    /// Why there cannot be this namespace as well, if it cannot.
    pub(crate) fn check(&self, policy: &Namespace) -> Result<(), NamespacesError> {
        let named = self.by_id.len() - usize::try_from(NamespaceId::NUMBERED).expect("a few");
        let known = self.by_id.get(&policy.id());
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
    pub(crate) fn copies_max(&self) -> u8 {
        self.by_id.values().map(|policy| policy.n.total()).max().unwrap_or(1)
    }

    /// Each pair of replication factors that some namespace has, once: most have the same, and with it the same owners.
    pub(crate) fn factors(&self) -> BTreeSet<Factors<'_>> {
        self.by_id.values().chain([&self.scripts]).map(Namespace::factors).collect()
    }

    /// The policy of a namespace.
    pub fn get(&self, id: NamespaceId) -> Option<&Namespace> {
        let other = || if id == SCRIPTS { Some(&self.scripts) } else { self.by_id.get(&id) };
        let policy = self.by_number.get(id.0 as usize).or_else(other);
        debug_assert_eq!(policy, other(), "a numbered namespace has two policies");
        policy
    }

    /// The namespace with this name.
    pub fn by_name(&self, name: &str) -> Option<&Namespace> {
        self.by_id.get(self.by_name.get(name)?)
    }

    /// All of them, in the order of their ids.
    pub fn all(&self) -> impl Iterator<Item = &Namespace> {
        self.by_id.values()
    }

    /// Those that a configuration has to define: the named ones, and numbered ones that are not like the others.
    pub fn defined(&self) -> impl Iterator<Item = &Namespace> {
        self.all().filter(|policy| {
            let usual = Namespace { name: policy.name.clone(), ..self.usual.clone() };
            policy.id().0 >= NamespaceId::NUMBERED || **policy != usual
        })
    }

    /// The ids of all of them, that of the scripts too.
    pub(crate) fn every(&self) -> impl Iterator<Item = NamespaceId> {
        self.by_id.keys().copied().chain([SCRIPTS])
    }

    /// Equal on two nodes exactly when the namespaces of their configurations are.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// The same, but for limits of size.
    pub fn fingerprint_without_limits(&self) -> u64 {
        self.fingerprint_without_limits
    }
}

fn by_number(by_id: &BTreeMap<NamespaceId, Namespace>) -> Vec<Namespace> {
    (0..NamespaceId::NUMBERED)
        .map_while(|number| by_id.get(&NamespaceId(number)).cloned())
        .collect()
}

impl Default for Namespaces {
    fn default() -> Self {
        Self::new(&Namespace::new("0"), Vec::new()).expect("the numbered namespaces do not collide")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_versions_say_the_same_of_the_same_namespaces() {
        assert_eq!(Namespace::new("carts").said(), "lww 3 QUORUM QUORUM false 0 0 10240 carts\n");
        // Whoever changes this parts nodes of this version from older ones.
        assert_eq!(Namespaces::default().fingerprint(), 1_717_153_410_624_191_702);
        let level = |r| Namespace { r, ..Namespace::new("0") };
        let set = |namespace| Namespaces::new(&namespace, Vec::new()).unwrap().fingerprint();
        assert_ne!(set(level(Level::Count(1))), set(level(Level::Quorum)));
        // The first version has another default for the limit, and says what was set.
        let limit = |max_pair_bytes| Namespace { max_pair_bytes, ..Namespace::new("0") };
        assert_eq!(set(limit(Some(10_240))), Namespaces::default().fingerprint());
        assert_ne!(set(limit(Some(PAIR_BYTES_DEFAULT))), Namespaces::default().fingerprint());
    }

    #[test]
    fn the_only_slot_follows_from_the_id() {
        for name in ["0", "15", "jobs"] {
            let one = Namespace { slots: Slots::One, ..Namespace::new(name) };
            let slot = Slot::of_key(one.id().0.to_string().as_bytes());
            assert_eq!([one.slot_of(b"a"), one.slot_of(b"{b}c")], [slot; 2]);
            assert_eq!(Namespace::new(name).slot_of(b"foo").get(), 12_182);
            assert_eq!(one.said(), Namespace::new(name).said());
        }
    }

    #[test]
    fn limits_may_differ_and_nothing_else() {
        let set = |namespace| {
            Namespaces::new(&namespace, Vec::new()).unwrap().fingerprint_without_limits()
        };
        let usual = Namespaces::default().fingerprint_without_limits();
        assert_eq!(set(Namespace { max_pair_bytes: Some(7), ..Namespace::new("0") }), usual);
        assert_ne!(set(Namespace { ttl_ms: Some(7), ..Namespace::new("0") }), usual);
        assert_ne!(set(Namespace { n: 2.into(), ..Namespace::new("0") }), usual);
    }
}
