//! The configured namespaces, and their conversion to policies with the defaults of `[cluster]`.

use std::collections::BTreeSet;

use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_core::ring::Copies;
pub use moim_protocol::namespace::Mode;
use moim_protocol::namespace::{Conflict, Namespace, NamespaceOrder, Namespaces, Slots, WhenFull};
use toml::{Table, Value};

use super::check::check_policy;
use super::keys::NAMESPACE_KEYS;
use super::setting::Setting;
use super::{ClusterConfig, Config, ConfigError, SizeLimit, error, expand_preset, keys};

/// The maximum length of a namespace's name.
const NAME_BYTES_MAX: usize = 64;

/// `[cluster.namespaces.NAME]`. `keys` has a comment for each.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the list of keys documents them")]
pub struct NamespaceConfig {
    pub name: String,
    pub preset: String,
    pub conflict: Option<Conflict>,
    pub slots: Option<Slots>,
    pub key_by_key: Option<bool>,
    pub pipeline_order: NamespaceOrder,
    pub n: Option<Copies>,
    pub r: Option<Level>,
    pub w: Option<Level>,
    pub ttl_ms: u64,
    pub max_ttl_ms: u64,
    pub refresh_slack_percent: Option<u8>,
    pub max_pair_bytes: Option<u64>,
    pub max_bytes: Option<SizeLimit>,
    pub when_full: Option<WhenFull>,
    pub sloppy: Option<bool>,
    pub read_leases: Option<bool>,
    pub mode: Mode,
}

impl Setting for Mode {
    fn show(&self) -> Value {
        Value::String(self.to_string())
    }

    fn read(value: &Value) -> Result<Self, String> {
        match String::read(value)?.as_str() {
            "available" => Ok(Self::Available),
            "consistent" => Ok(Self::Consistent),
            _ => Err("one of 'available', 'consistent' is expected".to_owned()),
        }
    }
}

impl NamespaceConfig {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            preset: String::new(),
            conflict: None,
            slots: None,
            key_by_key: None,
            pipeline_order: NamespaceOrder::Default,
            n: None,
            r: None,
            w: None,
            ttl_ms: 0,
            max_ttl_ms: 0,
            refresh_slack_percent: None,
            max_pair_bytes: None,
            max_bytes: None,
            when_full: None,
            sloppy: None,
            read_leases: None,
            mode: Mode::Available,
        }
    }

    /// Fills the unset fields with the cluster's defaults.
    pub(super) fn filled(self, cluster: &ClusterConfig) -> Self {
        Self {
            conflict: self.conflict.or(Some(Conflict::Lww)),
            slots: self.slots.or(Some(Slots::ByKey)),
            key_by_key: self.key_by_key.or_else(|| Some(self.when_full == Some(WhenFull::Evict))),
            n: self.n.or_else(|| Some(cluster.n.clone())),
            r: self.r.or(Some(cluster.r)),
            w: self.w.or(Some(cluster.w)),
            read_leases: self.read_leases.or(Some(false)),
            refresh_slack_percent: self.refresh_slack_percent.or(Some(0)),
            max_pair_bytes: self.max_pair_bytes.or(Some(cluster.max_pair_bytes)),
            max_bytes: self.max_bytes.or(Some(SizeLimit(0))),
            when_full: Some(self.when_full.unwrap_or_default()),
            sloppy: self.sloppy.or(Some(false)),
            ..self
        }
    }

    /// Returns the namespace's policy. Settings that are not given use the cluster's defaults.
    fn policy(&self, cluster: &ClusterConfig) -> Namespace {
        let limit = |limit: u64| (limit > 0).then_some(limit);
        let (usual, when_full) = (Namespace::new(&self.name), self.when_full.unwrap_or_default());
        let policy = Namespace {
            sloppy: self.sloppy.unwrap_or(usual.sloppy),
            max_bytes: self.max_bytes.and_then(|it| limit(it.0)),
            when_full,
            conflict: self.conflict.unwrap_or(usual.conflict),
            slots: self.slots.unwrap_or(usual.slots),
            key_by_key: self.key_by_key.filter(|&it| it != (when_full == WhenFull::Evict)),
            pipeline_order: self.pipeline_order,
            n: self.n.clone().unwrap_or_else(|| cluster.n.clone()),
            r: self.r.unwrap_or(cluster.r),
            w: self.w.unwrap_or(cluster.w),
            read_leases: self.read_leases.unwrap_or(false),
            ttl_ms: limit(self.ttl_ms),
            max_ttl_ms: limit(self.max_ttl_ms),
            refresh_slack_percent: self.refresh_slack_percent.unwrap_or(0),
            max_pair_bytes: self
                .max_pair_bytes
                .and_then(limit)
                .or_else(|| limit(cluster.max_pair_bytes)),
            ..usual
        };
        if self.mode == Mode::Consistent { policy.consistent() } else { policy }
    }

    /// Rejects the settings that the namespace's mode does not have.
    pub(super) fn check_mode(&self) -> Result<(), String> {
        let given = [
            ("r", self.r.is_some(), "every read needs a majority"),
            ("w", self.w.is_some(), "every write needs a majority"),
            ("sloppy", self.sloppy.is_some(), "only the owners of a key vote"),
            ("conflict", self.conflict.is_some(), "writes never conflict"),
        ];
        match given.into_iter().find(|(_, is_given, _)| *is_given) {
            Some((name, _, why)) if self.mode == Mode::Consistent => Err(format!(
                "{name} does not apply with mode = 'consistent', where {why}: remove {name}"
            )),
            _ => Ok(()),
        }
    }

    /// The configuration of this policy.
    pub(super) fn of(policy: &Namespace) -> Self {
        let available = Some(policy).filter(|policy| !policy.is_consistent());
        Self {
            name: policy.name.clone(),
            preset: String::new(),
            conflict: available.map(|policy| policy.conflict),
            slots: Some(policy.slots),
            key_by_key: policy.key_by_key,
            pipeline_order: policy.pipeline_order,
            n: Some(policy.n.clone()),
            r: available.map(|policy| policy.r),
            w: available.map(|policy| policy.w),
            read_leases: policy.read_leases.then_some(true),
            ttl_ms: policy.ttl_ms.unwrap_or(0),
            max_ttl_ms: policy.max_ttl_ms.unwrap_or(0),
            refresh_slack_percent: Some(policy.refresh_slack_percent).filter(|&it| it > 0),
            max_pair_bytes: policy.max_pair_bytes,
            max_bytes: policy.max_bytes.map(SizeLimit),
            when_full: policy.evicts().then_some(WhenFull::Evict),
            sloppy: available.map(|policy| policy.sloppy),
            mode: policy.mode,
        }
    }
}

/// Applies settings to a policy. They have the names and values of `[cluster.namespaces.NAME]`.
/// `usual` supplies the defaults.
pub fn with_settings(
    policy: &Namespace,
    usual: &Namespace,
    settings: &Table,
) -> Result<Namespace, String> {
    let mut config = NamespaceConfig::of(policy);
    let mut given = NamespaceConfig { mode: policy.mode, ..NamespaceConfig::new(&policy.name) };
    for (name, value) in settings {
        let key = find(name)?;
        key.set(&mut config, value)?;
        key.set(&mut given, value)?;
    }
    given.check_mode()?;
    let client_eviction = if given.when_full.is_some() { None } else { policy.client_eviction };
    let gets_limit = given.max_bytes.is_some_and(|limit| limit.0 > 0);
    if given.when_full == Some(WhenFull::Evict) || (client_eviction.is_some() && gets_limit) {
        config.when_full = Some(WhenFull::Evict);
        config.sloppy = given.sloppy;
    }
    // An omitted setting keeps its value, and 0 means the default.
    let is_usual = config.max_pair_bytes == Some(0);
    let max_pair_bytes = usual.max_pair_bytes.filter(|_| is_usual).unwrap_or(0);
    let changed = config.policy(&ClusterConfig { max_pair_bytes, ..ClusterConfig::default() });
    let changed =
        Namespace { made: policy.made, generation: policy.generation, client_eviction, ..changed };
    check_policy(&changed).map(|()| changed)
}

/// Validates a namespace's name.
pub fn check_name(name: &str) -> Result<(), String> {
    let known = |letter: char| letter.is_ascii_alphanumeric() || "_-.".contains(letter);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(known) {
        return Err(format!(
            "'{name}' is not a valid namespace name: use 1 to {NAME_BYTES_MAX} letters, digits, '_', '-' and '.'"
        ));
    }
    Ok(())
}

impl ClusterConfig {
    /// The policies that nodes compare when they connect. A database without the setting `sloppy` is sloppy here, as in
    /// version 0.7.0. The cluster record makes it strict.
    pub fn namespaces(&self) -> Result<Namespaces, String> {
        let compared = |config: &NamespaceConfig| {
            let policy = config.policy(self);
            let may_be_sloppy = policy.is_numbered() && !policy.evicts() && !policy.is_consistent();
            Namespace { sloppy: config.sloppy.unwrap_or(may_be_sloppy), ..policy }
        };
        let named = self.namespaces.iter().map(compared).collect();
        Namespaces::new(&compared(&NamespaceConfig::new("0")), named)
            .map_err(|error| error.to_string())
    }

    /// The databases among these configured namespaces that a new cluster makes strict.
    pub fn strict_databases(&self, configured: &Namespaces) -> BTreeSet<NamespaceId> {
        let is_chosen =
            |name: &str| self.namespaces.iter().any(|it| it.name == name && it.sloppy.is_some());
        let strict = configured.all().filter(|it| it.is_sloppy_database() && !is_chosen(&it.name));
        strict.map(Namespace::origin).collect()
    }

    /// Returns the namespace with this name, and creates it if it is missing.
    fn namespace_mut(&mut self, name: &str) -> Result<&mut NamespaceConfig, String> {
        check_name(name)?;
        let at =
            match self.namespaces.binary_search_by(|namespace| namespace.name.as_str().cmp(name)) {
                Ok(at) => at,
                Err(at) => {
                    self.namespaces.insert(at, NamespaceConfig::new(name));
                    at
                }
            };
        Ok(&mut self.namespaces[at])
    }
}

impl Config {
    /// `[cluster.namespaces]` of a file.
    pub(super) fn read_namespaces(&mut self, namespaces: &Table) -> Result<(), String> {
        for (name, entries) in namespaces {
            let namespace = self.cluster.namespace_mut(name)?;
            let in_namespace = |what: String| format!("namespace '{name}': {what}");
            let entries =
                entries.as_table().ok_or_else(|| in_namespace("a table is expected".to_owned()))?;
            self.explicit.insert(format!("cluster.namespaces.{name}"));
            for (key, value) in entries {
                find(key).and_then(|key| key.set(namespace, value)).map_err(in_namespace)?;
                self.explicit.insert(format!("cluster.namespaces.{name}.{key}"));
            }
        }
        Ok(())
    }

    /// Adds the settings of the presets, after all sources have been read.
    pub(super) fn expand_presets(&mut self) -> Result<(), ConfigError> {
        let first = self.cluster.namespaces.iter().find(|it| it.name == "0");
        let model = first.and_then(|it| it.n.as_ref()).unwrap_or(&self.cluster.n).clone();
        for namespace in self.cluster.namespaces.iter_mut().filter(|it| !it.preset.is_empty()) {
            let table = format!("cluster.namespaces.{}", namespace.name);
            let invalid = |what: String| ConfigError::new(&table, what);
            let mut settings: Table = NAMESPACE_KEYS
                .iter()
                .filter(|key| self.explicit.contains(&format!("{table}.{}", key.name)))
                .map(|key| (key.name.to_owned(), key.show(namespace)))
                .collect();
            expand_preset(&mut settings, &model, None).map_err(invalid)?;
            for (name, value) in &settings {
                find(name).and_then(|key| key.set(namespace, value)).map_err(invalid)?;
                self.explicit.insert(format!("{table}.{name}"));
            }
        }
        Ok(())
    }

    /// Defines or changes a namespace from `NAME:key=value,…`, which is the syntax of flags and environment variables.
    pub fn add_namespace(&mut self, text: &str) -> Result<(), String> {
        let (name, settings) = text.split_once(':').unwrap_or((text, ""));
        let namespace = self.cluster.namespace_mut(name)?;
        self.explicit.insert(format!("cluster.namespaces.{name}"));
        for setting in split_settings(settings) {
            let in_namespace = |what: String| format!("namespace '{name}': {what}");
            let (key, value) = setting
                .split_once('=')
                .ok_or_else(|| in_namespace(format!("'{setting}' is not of the form key=value")))?;
            find(key).and_then(|key| key.set_text(namespace, value)).map_err(in_namespace)?;
            self.explicit.insert(format!("cluster.namespaces.{name}.{key}"));
        }
        Ok(())
    }
}

/// Splits settings at commas. A part without `=` continues the previous value, such as a list of
/// copies by data centre.
fn split_settings(settings: &str) -> impl Iterator<Item = &str> {
    let mut rest = settings;
    std::iter::from_fn(move || {
        rest = rest.trim_start_matches(',');
        let ends = rest.match_indices(',').map(|(at, _)| at);
        let next =
            |at: &usize| rest[at + 1..].split(',').next().is_none_or(|next| next.contains('='));
        let end = { ends }.find(next).unwrap_or_else(|| rest.trim_end_matches(',').len());
        let (setting, after) = rest.split_at(end);
        rest = after;
        (!setting.is_empty()).then_some(setting)
    })
}

fn find(name: &str) -> Result<&'static keys::Key<NamespaceConfig>, String> {
    let key = NAMESPACE_KEYS.iter().find(|key| key.name == name);
    key.ok_or_else(|| error::unknown(name, NAMESPACE_KEYS.iter().map(|key| key.name)))
}
