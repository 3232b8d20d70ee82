//! Namespaces and their policies, such as the number of replicas, the default levels and the TTLs.
//!
//! Policies have two sources. The configuration must be the same on every node, and nodes compare
//! its [`Namespaces::fingerprint`] when they connect. Commands can change namespaces at run time.
//! Those changes are stored in the cluster record ([`NamespaceEntry`]) and override the configuration.

mod set;

use std::fmt;

use moim_commands::{Collections, Rules, TtlPolicy};
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_core::ring::{Copies, Slot};

pub(crate) use set::DELETED_MAX;
pub use set::{NAMESPACES_MAX, Namespaces, NamespacesError, forget_deleted};

/// In an available namespace, bit commands store a longer string in blocks.
const WHOLE_BITMAP_BYTES_MAX: u64 = 16 << 10;

/// How concurrent versions are resolved. This is fixed for a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Conflict {
    /// The last writer wins, by hybrid time. Concurrent writes that lose are dropped and counted.
    Lww,
    /// All concurrent versions are kept and returned to the client.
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

/// Which side of a network split keeps serving. This is fixed for a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mode {
    /// Every side that reaches enough replicas serves, and their writes are merged later.
    Available,
    /// Only a majority of a partition's owners serves, and every operation is linearizable.
    Consistent,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Available => "available",
            Self::Consistent => "consistent",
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

/// Which pipelined commands of a namespace keep their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NamespaceOrder {
    /// `node.pipeline_order` decides.
    Default,
    /// Those within a slot, and those that locks depend on.
    Slot,
    /// All of them.
    Full,
}

impl fmt::Display for NamespaceOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Default => "default",
            Self::Slot => "slot",
            Self::Full => "full",
        })
    }
}

/// How a namespace stays within its size limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum WhenFull {
    /// Commands that add data fail.
    #[default]
    Reject,
    /// Keys that were not used lately are removed.
    Evict,
}

impl fmt::Display for WhenFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Reject => "reject",
            Self::Evict => "evict",
        })
    }
}

/// The eviction that a Redis client has asked for with `CONFIG SET`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClientEviction {
    /// An index into [`Self::POLICIES`].
    pub(crate) policy: u8,
    /// Whether the client has made the namespace a cache. Otherwise it has only named the policy of an operator's cache.
    pub made_cache: bool,
}

impl ClientEviction {
    /// The values of `maxmemory-policy` that evict. They all behave alike.
    pub const POLICIES: [&'static str; 3] = ["allkeys-lru", "allkeys-lfu", "allkeys-random"];

    /// Returns `None` unless `policy` is one of [`Self::POLICIES`].
    pub fn new(policy: &str, made_cache: bool) -> Option<Self> {
        let (policy, _) = (0..).zip(Self::POLICIES).find(|(_, name)| *name == policy)?;
        Some(Self { policy, made_cache })
    }

    /// The value of `maxmemory-policy`.
    pub fn policy(self) -> &'static str {
        Self::POLICIES[usize::from(self.policy)]
    }
}

/// The number of rounds of comparisons that end eviction (`eviction/ending`).
pub const ENDING_ROUNDS: u8 = 2;

/// The policy of one namespace.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Namespace {
    /// The name that users see.
    pub name: String,
    /// Which side of a network split keeps serving. See [`Self::consistent`].
    pub mode: Mode,
    /// How concurrent versions are resolved.
    pub conflict: Conflict,
    /// How its keys are assigned to slots. In a configuration this is a request: the cluster record decides.
    pub slots: Slots,
    /// Whether `MGET`, `MSET`, `DEL` and `EXISTS` take keys of several slots separately, unless that is the default.
    pub key_by_key: Option<bool>,
    /// Which pipelined commands keep their order.
    pub pipeline_order: NamespaceOrder,
    /// The desired number of replicas. There are never more replicas than machines.
    pub n: Copies,
    /// The number of replicas that applies once the current ring change has finished.
    pub next_n: Option<Copies>,
    /// Default read level.
    pub r: Level,
    /// Default write level.
    pub w: Level,
    /// Whether the next healthy nodes stand in for unreachable owners and count towards R and W.
    /// Otherwise a request that reaches too few owners fails.
    pub sloppy: bool,
    /// Whether owners may answer reads alone, under leases from other owners.
    pub read_leases: bool,
    /// The TTL of a value written without an expiry, in milliseconds. With `None`, such values
    /// never expire.
    pub ttl_ms: Option<u64>,
    /// The maximum TTL in milliseconds. Longer TTLs are capped to it. Once no stored value outlives
    /// it, it also limits how long tombstones and the headers of expired values are kept (see
    /// [`crate::membership::Lifetime`]). Otherwise they are kept until every replica has them.
    pub max_ttl_ms: Option<u64>,
    /// A refresh is skipped if it adds less than this share of its time to live. 0 skips none.
    pub refresh_slack_percent: u8,
    /// The size limit for key and value together, in bytes, or `None` for [`PAIR_BYTES_DEFAULT`].
    pub max_pair_bytes: Option<u64>,
    /// The size limit for one copy of all keys and values, in bytes.
    pub max_bytes: Option<u64>,
    /// How the namespace stays within that limit. Only a strict, available `lww` namespace may evict.
    pub when_full: WhenFull,
    /// A client's request for eviction. A namespace that does not evict yet starts to do so when it gets a limit.
    pub client_eviction: Option<ClientEviction>,
    /// After a switch from `evict` to `reject`, the rounds of comparisons that the running ring change still needs. Earlier
    /// evictions can spread until this is 0.
    pub ending_rounds: u8,
    /// The version of the cluster record that created the namespace, or 0 if it comes from the
    /// configuration. It is part of the id, so a recreated namespace does not see the data of an
    /// earlier one with the same name.
    pub made: u64,
    /// The id of its current generation, unless that is the first. The cluster record stores it separately.
    pub generation: Option<NamespaceId>,
}

/// The cluster record's entry for a namespace, which overrides the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamespaceEntry {
    /// The namespace has this policy.
    Defined(Namespace),
    /// The namespace was deleted in this version of the record.
    Deleted(u64),
}

/// The default size limit for key and value together, in bytes.
pub const PAIR_BYTES_DEFAULT: u64 = PAIR_BYTES_MAX;

/// The size limit that the fingerprint uses if none is set. It must be the same in all releases.
const PAIR_BYTES_DEFAULT_BEFORE: u64 = 10_240;

/// The largest limit that can be set: 16 MiB, so that a few siblings of that size still fit into one frame.
pub const PAIR_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The highest [`Namespace::refresh_slack_percent`]. A refresh leaves at least half of its lifetime.
pub const REFRESH_SLACK_PERCENT_MAX: u8 = 50;

/// See [`Namespace::usual_value_bytes_max`].
const USUAL_VALUE_BYTES_DEFAULT: u64 = 1 << 20;

/// The internal namespace for the scripts that clients have loaded, keyed by SHA-1, so that every
/// node can find them. Users cannot name it, and it is never listed.
pub const SCRIPTS: NamespaceId = NamespaceId(u32::MAX);

impl Namespace {
    /// A namespace with the default policy: last writer wins, three replicas, and strict quorums.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            sloppy: false,
            mode: Mode::Available,
            conflict: Conflict::Lww,
            slots: Slots::ByKey,
            key_by_key: None,
            pipeline_order: NamespaceOrder::Default,
            n: Copies::Anywhere(3),
            next_n: None,
            ending_rounds: 0,
            r: Level::Quorum,
            w: Level::Quorum,
            read_leases: false,
            ttl_ms: None,
            max_ttl_ms: None,
            refresh_slack_percent: 0,
            max_pair_bytes: None,
            max_bytes: None,
            when_full: WhenFull::Reject,
            client_eviction: None,
            made: 0,
            generation: None,
        }
    }

    /// The same policy in consistent mode. The settings that this mode does not have get fixed values.
    #[must_use]
    pub fn consistent(self) -> Self {
        let (mode, conflict, level) = (Mode::Consistent, Conflict::Lww, Level::Quorum);
        Self { mode, conflict, r: level, w: level, sloppy: false, ..self }
    }

    /// Whether this is one of the databases 0 to 15.
    pub fn is_numbered(&self) -> bool {
        self.origin().0 < NamespaceId::NUMBERED
    }

    /// Whether this is a numbered database that merges only because it is sloppy. Those with siblings, or with local or low
    /// levels, merge anyway.
    pub fn is_sloppy_database(&self) -> bool {
        let copies = self.n.total();
        let is_majority = |level: Level| !level.is_local() && level.resolve(copies) > copies / 2;
        self.sloppy
            && self.is_numbered()
            && self.conflict == Conflict::Lww
            && is_majority(self.r)
            && is_majority(self.w)
    }

    /// Rejects read leases in a namespace that cannot have them.
    pub fn check_leases(&self) -> Result<(), String> {
        let obstacle = match self.conflict {
            _ if !self.read_leases => return Ok(()),
            _ if self.is_consistent() => {
                "mode = 'consistent', whose reads must not depend on clocks"
            }
            Conflict::Siblings => "conflict = 'siblings'",
            Conflict::Lww => return Ok(()),
        };
        Err(format!("read_leases does not apply with {obstacle}: set read_leases = false"))
    }

    /// Whether a request at this level needs only the copies in this one of several data centres.
    pub fn is_served_within(&self, dc: &str, level: Level) -> bool {
        let Copies::Within(centres) = &self.n else { return false };
        centres.contains_key(dc) && (centres.len() == 1 || level.is_local())
    }

    /// Whether the namespace is in consistent mode.
    #[inline]
    pub fn is_consistent(&self) -> bool {
        self.mode == Mode::Consistent
    }

    /// Whether the namespace evicts keys when it is full.
    #[inline]
    pub fn evicts(&self) -> bool {
        self.when_full == WhenFull::Evict
    }

    /// Whether a switch from `evict` to `reject` is running.
    pub fn is_ending_eviction(&self) -> bool {
        self.ending_rounds > 0
    }

    /// Whether keys can vanish. Users see `evict` for as long as this holds.
    pub fn is_cache(&self) -> bool {
        self.evicts() || self.is_ending_eviction()
    }

    /// Whether `max_bytes` or `when_full` is set.
    pub fn is_bounded(&self) -> bool {
        self.max_bytes.is_some() || self.is_cache()
    }

    /// Checks that the other settings allow `when_full`.
    pub fn check_eviction(&self) -> Result<(), String> {
        let other = match self.when_full {
            WhenFull::Evict if self.is_consistent() => "mode = 'consistent'",
            WhenFull::Evict if self.conflict == Conflict::Siblings => "conflict = 'siblings'",
            WhenFull::Evict if self.sloppy => "sloppy = true",
            WhenFull::Evict | WhenFull::Reject => return Ok(()),
        };
        Err(format!(
            "when_full = 'evict' does not work with {other}: use when_full = 'reject', or create another namespace for the cache"
        ))
    }

    /// The id in stored keys and requests. `SWAPDB` and `FLUSHDB` can change it.
    pub fn id(&self) -> NamespaceId {
        self.generation.unwrap_or_else(|| self.origin())
    }

    /// The id of the first generation, which identifies the namespace for good.
    pub fn origin(&self) -> NamespaceId {
        match self.made {
            0 => NamespaceId::of_name(&self.name),
            // Names cannot contain a line break, so this cannot equal another name.
            made => NamespaceId::of_name(&format!("{}\n{made}", self.name)),
        }
    }

    /// The id to which clients' contexts are bound. A context must not cover the siblings of a
    /// later generation.
    pub fn context_id(&self) -> NamespaceId {
        if self.conflict == Conflict::Siblings { self.id() } else { self.origin() }
    }

    /// Whether the two policies have the same mode and conflict rule, on which stored keys depend.
    pub fn stores_like(&self, other: &Self) -> bool {
        self.mode == other.mode && self.conflict == other.conflict
    }

    /// The default and maximum TTL.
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
            collections: match self.conflict {
                Conflict::Siblings => Collections::Siblings,
                Conflict::Lww => Collections::Allowed,
            },
            whole_bitmap_bytes_max: (self.conflict == Conflict::Lww).then(|| {
                if self.is_consistent() {
                    self.usual_value_bytes_max()
                } else {
                    WHOLE_BITMAP_BYTES_MAX
                }
            }),
            ..Rules::default()
        }
    }

    /// Whether a program may use keys of several slots. A lock table is a hash, which a `siblings` namespace cannot store.
    pub fn has_wide_steps(&self) -> bool {
        self.slots == Slots::ByKey && self.conflict == Conflict::Lww
    }

    /// The effective value of [`Self::key_by_key`].
    pub fn goes_key_by_key(&self) -> bool {
        self.key_by_key.unwrap_or_else(|| self.evicts())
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

    /// The policy as it will be once the current ring change has finished.
    #[must_use]
    pub fn wanted(&self) -> Self {
        let n = self.next_n.as_ref().unwrap_or(&self.n).clone();
        Self { n, next_n: None, ending_rounds: 0, ..self.clone() }
    }

    /// The current and the next number of replicas.
    pub fn factors(&self) -> Factors<'_> {
        Factors { in_force: &self.n, next: self.next_n.as_ref().unwrap_or(&self.n) }
    }

    /// The effective size limit for key and value together, in bytes.
    #[inline]
    pub fn pair_bytes_max(&self) -> u64 {
        self.max_pair_bytes.unwrap_or(PAIR_BYTES_DEFAULT)
    }

    /// The largest value to plan for, which is the pair limit only if the operator has set one. Connections expect replies
    /// of this size. Watches, backups and exports show a bitmap of up to this size as one value.
    pub fn usual_value_bytes_max(&self) -> u64 {
        self.max_pair_bytes.unwrap_or(USUAL_VALUE_BYTES_DEFAULT)
    }

    /// The canonical text of the policy, whose hash nodes compare when they connect. Every release
    /// must produce the same text. A field that is added later must be omitted while it has its
    /// default, or nodes of different releases would reject each other.
    ///
    /// `slots` is omitted because the cluster record decides it, so configurations may differ in
    /// it.
    fn said(&self) -> String {
        let Self { name, conflict, n, r, w, sloppy, ttl_ms, max_ttl_ms, max_pair_bytes, .. } = self;
        let name =
            self.key_by_key.map_or_else(|| name.clone(), |it| format!("{name} key_by_key={it}"));
        let name = match self.pipeline_order {
            NamespaceOrder::Default => name,
            order => format!("{name} pipeline_order={order}"),
        };
        let name = match self.refresh_slack_percent {
            0 => name,
            percent => format!("{name} refresh_slack_percent={percent}"),
        };
        let (ttl_ms, max_ttl_ms) = (ttl_ms.unwrap_or(0), max_ttl_ms.unwrap_or(0));
        let max_pair_bytes = max_pair_bytes.unwrap_or(PAIR_BYTES_DEFAULT_BEFORE);
        let conflict =
            if self.is_consistent() { self.mode.to_string() } else { conflict.to_string() };
        let conflict = if self.read_leases { conflict + "+leases" } else { conflict };
        let bound = if self.is_bounded() {
            format!(" {} {}", self.max_bytes.unwrap_or(0), self.when_full)
        } else {
            String::new()
        };
        format!(
            "{conflict} {n} {r} {w} {sloppy} {ttl_ms} {max_ttl_ms} {max_pair_bytes} {name}{bound}\n"
        )
    }

    /// The canonical text without the size limit, which may differ while it is changed node by
    /// node. The coordinator enforces the limit, and replicas store whatever it admitted.
    fn said_without_limits(&self) -> String {
        Self { max_pair_bytes: None, ..self.clone() }.said()
    }
}

/// The slot of all keys in a namespace with [`Slots::One`]. It is the slot of the namespace's id
/// written in decimal. Stored keys depend on this.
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

/// The current and the next replication factor N of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Factors<'policy> {
    /// The factor of the current owners.
    pub in_force: &'policy Copies,
    /// The factor of the next owners.
    pub next: &'policy Copies,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprints_match_those_of_earlier_releases() {
        assert_eq!(Namespace::new("carts").said(), "lww 3 QUORUM QUORUM false 0 0 10240 carts\n");
        // If this value changes, this version can no longer connect to older ones.
        let set = |namespace| Namespaces::new(&namespace, Vec::new()).unwrap().fingerprint();
        assert_eq!(
            set(Namespace { sloppy: true, ..Namespace::new("0") }),
            1_717_153_410_624_191_702
        );
        let level = |r| Namespace { r, ..Namespace::new("0") };
        assert_ne!(set(level(Level::Count(1))), set(level(Level::Quorum)));
        // Release 1 has a different default limit, and includes a configured limit in its
        // fingerprint.
        let limit = |max_pair_bytes| Namespace { max_pair_bytes, ..Namespace::new("0") };
        assert_eq!(set(limit(Some(10_240))), Namespaces::default().fingerprint());
        assert_ne!(set(limit(Some(PAIR_BYTES_DEFAULT))), Namespaces::default().fingerprint());
    }

    #[test]
    fn a_database_that_merges_anyway_is_no_sloppy_database() {
        let sloppy = |name| Namespace { sloppy: true, ..Namespace::new(name) };
        assert!(sloppy("15").is_sloppy_database());
        assert!(Namespace { n: 1.into(), w: Level::Count(1), ..sloppy("0") }.is_sloppy_database());
        for other in [
            Namespace::new("0"),
            sloppy("sessions"),
            Namespace { conflict: Conflict::Siblings, ..sloppy("0") },
            Namespace { r: Level::Count(1), ..sloppy("0") },
            Namespace { w: Level::LocalQuorum, ..sloppy("0") },
        ] {
            assert!(!other.is_sloppy_database(), "{other:?}");
        }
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
    fn only_size_limits_may_differ_between_nodes() {
        let set = |namespace| {
            Namespaces::new(&namespace, Vec::new()).unwrap().fingerprint_without_limits()
        };
        let usual = Namespaces::default().fingerprint_without_limits();
        assert_eq!(set(Namespace { max_pair_bytes: Some(7), ..Namespace::new("0") }), usual);
        assert_ne!(set(Namespace { ttl_ms: Some(7), ..Namespace::new("0") }), usual);
        assert_ne!(set(Namespace { n: 2.into(), ..Namespace::new("0") }), usual);
    }
}
