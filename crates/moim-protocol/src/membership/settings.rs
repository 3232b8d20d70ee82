//! The settings that all members of a cluster must share, and how two sets of them differ.
//!
//! A hello carries only a hash of these settings. When the hashes differ, nodes send the settings
//! themselves, so that a joiner can adopt them and any other node can name the difference.

use std::collections::BTreeSet;
use std::fmt;

use moim_core::NamespaceId;
use moim_core::ring::PartitionCount;

use super::{ClusterRecord, FeatureLevel};
use crate::namespace::{Namespace, NamespaceEntry, Namespaces, Slots};

/// The `[cluster]` settings of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The number of partitions.
    pub partitions: PartitionCount,
    /// The largest tolerated difference between the clocks of two nodes.
    pub max_clock_skew_ms: u64,
    /// The namespace policies.
    pub namespaces: Namespaces,
}

/// One setting that has different values in two sets of [`Settings`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The setting's name in a configuration file, such as `cluster.namespaces.carts.n`.
    pub key: String,
    /// Its value in the first set.
    pub ours: String,
    /// Its value in the second set.
    pub theirs: String,
}

/// The one setting that may differ between members, so that it can be changed node by node.
const SIZE_LIMIT: &str = "max_pair_bytes";

impl Difference {
    /// Whether two nodes with this difference cannot be members of one cluster.
    pub fn is_conflict(&self) -> bool {
        self.key.rsplit('.').next() != Some(SIZE_LIMIT)
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {} on this node and {} on the peer", self.key, self.ours, self.theirs)
    }
}

impl Settings {
    /// Lists the settings that differ. `slots` is not compared, because the cluster record decides
    /// it.
    pub fn differences(&self, other: &Self) -> Vec<Difference> {
        let mut found = Vec::new();
        let mut compare = |table: &str, ours: Vec<(&str, String)>, theirs: Vec<(&str, String)>| {
            for ((name, ours), (_, theirs)) in ours.into_iter().zip(theirs) {
                if ours != theirs {
                    found.push(Difference { key: format!("{table}.{name}"), ours, theirs });
                }
            }
        };
        compare("cluster", self.values(), other.values());
        let defined = self.namespaces.defined().chain(other.namespaces.defined());
        for name in defined.map(|policy| policy.name.as_str()).collect::<BTreeSet<_>>() {
            match (self.namespaces.by_name(name), other.namespaces.by_name(name)) {
                (Some(ours), Some(theirs)) => {
                    let table = format!("cluster.namespaces.{name}");
                    compare(&table, configured_values(ours), configured_values(theirs));
                }
                (ours, theirs) => {
                    let presence = |policy: Option<&Namespace>| {
                        vec![(name, policy.map_or("not defined", |_| "defined").to_owned())]
                    };
                    compare("cluster.namespaces", presence(ours), presence(theirs));
                }
            }
        }
        found
    }

    /// Returns these settings combined with the values of `own` that may differ between members:
    /// size limits, and requests for one slot.
    #[must_use]
    pub fn with_local_values(&self, own: &Namespaces) -> Self {
        let usual = self.namespaces.usual();
        let usual_limit = own.usual().max_pair_bytes.or(usual.max_pair_bytes);
        let combine = |policy: &Namespace| {
            let local = own.by_name(&policy.name);
            let specific = |policy: &Namespace, usual: &Namespace| {
                policy.max_pair_bytes.filter(|_| policy.max_pair_bytes != usual.max_pair_bytes)
            };
            let max_pair_bytes = local
                .and_then(|local| specific(local, own.usual()))
                .or_else(|| specific(policy, usual))
                .or(usual_limit);
            let slots = local.map_or(Slots::ByKey, |local| local.slots);
            Namespace { slots, max_pair_bytes, ..policy.clone() }
        };
        let is_defined = |policy: &&Namespace| {
            let mut defined = self.namespaces.defined().chain(own.defined());
            defined.any(|other| other.name == policy.name)
        };
        let defined = self.namespaces.all().filter(is_defined).map(combine).collect();
        let usual = Namespace { max_pair_bytes: usual_limit, ..usual.clone() };
        let namespaces = Namespaces::new(&usual, defined).expect("the names have not changed");
        Self { namespaces, ..*self }
    }

    fn values(&self) -> Vec<(&'static str, String)> {
        let mut values = vec![
            ("partitions", self.partitions.get().to_string()),
            ("max_clock_skew_ms", self.max_clock_skew_ms.to_string()),
        ];
        values.extend(policy_values(self.namespaces.usual()));
        values
    }
}

/// The values of a policy as its configuration may state them. A database without the setting `sloppy` is compared as a
/// sloppy one.
fn configured_values(policy: &Namespace) -> Vec<(&'static str, String)> {
    let mut values = policy_values(policy);
    for (name, value) in &mut values {
        if *name == "sloppy" && policy.is_sloppy_database() {
            value.push_str(" or not set");
        }
    }
    values
}

pub(super) fn policy_values(policy: &Namespace) -> Vec<(&'static str, String)> {
    vec![
        ("mode", policy.mode.to_string()),
        ("conflict", policy.conflict.to_string()),
        ("n", policy.wanted().n.to_string()),
        ("r", policy.r.to_string()),
        ("w", policy.w.to_string()),
        ("sloppy", policy.sloppy.to_string()),
        ("key_by_key", policy.goes_key_by_key().to_string()),
        ("pipeline_order", policy.pipeline_order.to_string()),
        ("read_leases", policy.read_leases.to_string()),
        ("ttl_ms", policy.ttl_ms.unwrap_or(0).to_string()),
        ("max_ttl_ms", policy.max_ttl_ms.unwrap_or(0).to_string()),
        ("refresh_slack_percent", policy.refresh_slack_percent.to_string()),
        (SIZE_LIMIT, policy.pair_bytes_max().to_string()),
        ("max_bytes", policy.max_bytes.unwrap_or(0).to_string()),
        ("when_full", policy.when_full.to_string()),
    ]
}

impl Namespaces {
    /// The namespaces of a cluster with this record.
    #[must_use]
    pub fn in_record(&self, record: &ClusterRecord) -> Self {
        self.with(&record.namespaces)
            .with_strict(&record.strict_databases())
            .with_generations(
                |origin| record.replacements.current.of(origin).id,
                record.replacements.spares(),
            )
            .with_one_slot(&record.one_slot)
    }
}

impl ClusterRecord {
    /// The databases that are strict although their configured policy is sloppy.
    pub fn strict_databases(&self) -> BTreeSet<NamespaceId> {
        self.strict.iter().copied().filter(|id| !self.namespaces.contains_key(id)).collect()
    }

    /// Raises the feature level. Level 7 makes the sloppy databases strict, because they do not say whether their owner
    /// has chosen that.
    pub fn raise(&mut self, level: FeatureLevel, configured: &Namespaces) {
        if self.level < FeatureLevel::SEVEN && level >= FeatureLevel::SEVEN {
            let sloppy = configured.all().filter(|it| it.is_sloppy_database());
            self.strict = sloppy.map(Namespace::origin).collect();
            for entry in self.namespaces.values_mut() {
                if let NamespaceEntry::Defined(policy) = entry {
                    policy.sloppy &= !policy.is_sloppy_database();
                }
            }
        }
        self.level = self.level.max(level);
    }
}

#[cfg(test)]
mod tests {
    use moim_core::quorum::Level;

    use super::*;
    use crate::namespace::Conflict;

    fn settings(usual: &Namespace, named: Vec<Namespace>) -> Settings {
        let namespaces = Namespaces::new(usual, named).unwrap();
        Settings { partitions: PartitionCount::DEFAULT, max_clock_skew_ms: 5_000, namespaces }
    }

    #[test]
    fn differences_name_the_setting_and_both_values() {
        let carts = Namespace { conflict: Conflict::Siblings, ..Namespace::new("carts") };
        let ours = settings(&Namespace::new("0"), vec![carts, Namespace::new("jobs")]);
        let usual = Namespace { r: Level::All, ..Namespace::new("0") };
        let theirs =
            Settings { max_clock_skew_ms: 7, ..settings(&usual, vec![Namespace::new("carts")]) };
        let found: Vec<_> = ours.differences(&theirs).iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            [
                "cluster.max_clock_skew_ms is 5000 on this node and 7 on the peer",
                "cluster.r is QUORUM on this node and ALL on the peer",
                "cluster.namespaces.carts.conflict is siblings on this node and lww on the peer",
                "cluster.namespaces.jobs is defined on this node and not defined on the peer",
            ]
        );
        assert_eq!(ours.differences(&ours), []);
    }

    #[test]
    fn a_differing_mode_is_named() {
        let ours = settings(&Namespace::new("0"), vec![Namespace::new("jobs").consistent()]);
        let theirs = settings(&Namespace::new("0"), vec![Namespace::new("jobs")]);
        let [difference] = &ours.differences(&theirs)[..] else { panic!("one setting differs") };
        assert!(difference.is_conflict());
        assert_eq!(
            difference.to_string(),
            "cluster.namespaces.jobs.mode is consistent on this node and available on the peer"
        );
    }

    #[test]
    fn a_joiner_keeps_only_its_size_limits_and_slot_requests() {
        let limit = |name, bytes| Namespace { max_pair_bytes: bytes, ..Namespace::new(name) };
        let named = vec![limit("large", Some(900)), limit("jobs", Some(100))];
        let cluster = settings(&limit("0", Some(100)), named);
        assert_eq!(cluster.with_local_values(&Namespaces::default()), cluster);

        let jobs = Namespace { slots: Slots::One, n: 1.into(), ..limit("jobs", Some(200)) };
        let own = settings(&limit("0", Some(200)), vec![jobs, limit("extra", Some(200))]);
        let combined = cluster.with_local_values(&own.namespaces);
        assert!(!combined.differences(&cluster).iter().any(Difference::is_conflict));
        let policy = |name| combined.namespaces.by_name(name).unwrap();
        let limits = ["3", "jobs", "large"].map(|name| policy(name).pair_bytes_max());
        assert_eq!(limits, [200, 200, 900]);
        assert_eq!(policy("jobs").slots, Slots::One);
    }
}
