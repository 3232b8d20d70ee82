//! A server's configuration: `moim.toml`, overridden by `MOIM_…` variables, overridden by flags.
//!
//! `[cluster]` must be the same on all members, and nodes compare it when they connect. `[node]`
//! may differ. `keys` lists every key once with its description. Parsing, overriding, printing and
//! suggestions for mistyped names all use that list.
//!
//! A setting is never ignored silently. An unsupported value is an error, and a value without
//! effect causes a warning (`environment`, `ineffective`).

mod behaviour;
mod check;
mod cluster_file;
mod environment;
mod error;
mod ineffective;
mod keys;
mod legacy;
mod memory;
mod namespaces;
mod preset;
mod print;
mod reference;
mod setting;
mod shards;
mod size_limit;
mod text_file;
mod tls;
mod units;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use moim_api::document::SECRET_BYTES_MIN;
use moim_core::quorum::Level;
use moim_core::ring::{Copies, PartitionCount};
use moim_protocol::options::Options;
pub use moim_router::PipelineOrder;
use toml::Value;

pub use self::cluster_file::{format_settings, parse_settings};
pub use self::environment::{PASSWORD_VARIABLES, process_environment};
pub use self::error::ConfigError;
use self::keys::KEYS;
pub use self::memory::Memory;
pub use self::namespaces::{Mode, NamespaceConfig};
pub use self::namespaces::{check_name, with_settings};
pub use self::preset::expand_preset;
pub use self::reference::SettingReference;
pub use self::setting::{DurabilityKind, EngineKind, OptionalAddress, PlainPortMode};
pub use self::shards::offered_shards;
pub use self::size_limit::SizeLimit;
pub use self::text_file::{hidden_characters, parse_toml, read_password, read_text};
pub use self::tls::TlsSetting;
pub use self::units::convert_unit;
pub use crate::allowance::Allowance;

/// The default configuration file. It is read only if it exists.
pub const FILE_DEFAULT: &str = "moim.toml";

/// Settings that protect the server or decide its cluster, and that an empty value turns off.
const OFF_WHEN_EMPTY: [&str; 6] = [
    "node.password",
    "node.password_file",
    "node.peer_secret_file",
    "node.tls_cert_file",
    "node.found",
    "node.join",
];

/// The configuration of a server.
#[derive(Clone, Debug, Default, Eq)]
pub struct Config {
    /// `[cluster]`: the same on every node.
    pub cluster: ClusterConfig,
    /// `[node]`: may differ.
    pub node: NodeConfig,
    /// The keys that the operator set, such as `cluster.n` or `cluster.namespaces.carts`.
    explicit: BTreeSet<String>,
    warnings: Vec<String>,
    /// Whether the memory budget follows from the machine and the number of shards.
    has_default_budget: bool,
}

/// Configurations are equal if they have the same values, however those were set.
impl PartialEq for Config {
    fn eq(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.node == other.node
    }
}

/// `[cluster]`. `keys` has a comment for each.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the list of keys documents them, and prints it")]
pub struct ClusterConfig {
    pub name: String,
    pub partitions: PartitionCount,
    pub n: Copies,
    pub r: Level,
    pub w: Level,
    pub max_clock_skew_ms: u64,
    pub max_pair_bytes: u64,
    /// `[cluster.namespaces.NAME]`, in the order of their names.
    pub namespaces: Vec<NamespaceConfig>,
}

/// `[node]`. `keys` has a comment for each.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the list of keys documents them, and prints it")]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent setting")]
pub struct NodeConfig {
    pub data_dir: PathBuf,
    pub shards: u32,
    /// Whether `shards` is `auto`. The server then chooses the number when it starts.
    pub chooses_shards: bool,
    pub engine: EngineKind,
    pub durability: DurabilityKind,
    pub durability_interval_ms: u32,
    pub log_rest_ms: u32,
    pub listen_redis: SocketAddr,
    pub listen_cluster: SocketAddr,
    pub listen_memcached: OptionalAddress,
    pub listen_sentinel: OptionalAddress,
    pub memcached_namespace: String,
    pub memcached_user: String,
    pub listen_http: SocketAddr,
    pub listen_peer: SocketAddr,
    pub advertise_client: String,
    pub advertise_peer: String,
    pub advertise_redis_port: u16,
    pub advertise_cluster_port: u16,
    pub advertise_http_port: u16,
    pub advertise_peer_port: u16,
    pub advertise_sentinel_port: u16,
    pub found: Vec<String>,
    pub join: Vec<String>,
    pub zone: String,
    pub dc: String,
    pub weight: u32,
    pub machine_id: String,
    pub password: String,
    pub password_file: PathBuf,
    pub peer_secret_file: PathBuf,
    pub peer_secret_also_file: PathBuf,
    /// The contents of those files.
    pub peer_secret: String,
    pub peer_secret_also: String,
    pub encrypt_peer_links: bool,
    pub allow_insecure: bool,
    pub recover_access: bool,
    pub tls: TlsSetting,
    pub tls_cert_file: PathBuf,
    pub tls_key_file: PathBuf,
    pub tls_ca_file: PathBuf,
    pub tls_client_certs: moim_tls::Mode,
    pub force_join: bool,
    pub memory_bytes: u64,
    pub cache_bytes: u64,
    pub paged_collection_bytes: u64,
    pub block_cache_bytes: u64,
    pub memtable_bytes: u64,
    pub unsynced_bytes_max: u64,
    pub tasks_bytes_max: u64,
    pub operations_max: u32,
    pub redis_connections_max: u32,
    pub http_connections_max: u32,
    pub pipeline_order: PipelineOrder,
    pub dbsize_keys_max: u64,
    pub plain_port_mode: PlainPortMode,
    pub sentinel_names: Vec<String>,
    pub script_steps_max: u32,
    pub disk_timeout_ms: u32,
    pub disconnect_when_cut_off_ms: u32,
    pub log_level: String,
    pub scrub_interval_ms: u64,
    pub scrub_bytes_per_second: u64,
    pub stop_notice_ms: u32,
    pub stop_linger_ms: u32,
    pub stop_timeout_ms: u32,
    pub assumed_cores: u32,
    pub far_delay_ms: u32,
    pub id_prefix: String,
    pub manual_repair: bool,
    pub tiny_pages: bool,
    pub experiments: bool,
    /// The settings that the node takes unchanged. Read only the fields that `keys` lists. The others have their defaults
    /// here, and `moim-server/src/node.rs` computes several of them.
    pub options: Options,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            name: "moim".to_owned(),
            partitions: PartitionCount::DEFAULT,
            n: Copies::Anywhere(3),
            r: Level::Quorum,
            w: Level::Quorum,
            max_clock_skew_ms: Options::default().max_clock_skew_ms,
            max_pair_bytes: 0,
            namespaces: Vec::new(),
        }
    }
}

impl Default for NodeConfig {
    #[expect(clippy::too_many_lines, reason = "one line for each setting")]
    fn default() -> Self {
        let options = Options::default();
        let loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self {
            data_dir: PathBuf::from("moim-data"),
            shards: 1,
            chooses_shards: false,
            engine: EngineKind::Lsm,
            durability: DurabilityKind::Sync,
            durability_interval_ms: 1_000,
            log_rest_ms: 300_000,
            listen_redis: loopback(6379),
            listen_cluster: loopback(6479),
            listen_memcached: OptionalAddress(None),
            listen_sentinel: OptionalAddress(None),
            memcached_namespace: "0".to_owned(),
            memcached_user: String::new(),
            listen_http: loopback(7379),
            listen_peer: loopback(8379),
            advertise_client: String::new(),
            advertise_peer: String::new(),
            advertise_redis_port: 0,
            advertise_cluster_port: 0,
            advertise_http_port: 0,
            advertise_peer_port: 0,
            advertise_sentinel_port: 0,
            found: Vec::new(),
            join: Vec::new(),
            zone: moim_core::ring::UNNAMED_ZONE.to_owned(),
            dc: "default".to_owned(),
            weight: 100,
            machine_id: String::new(),
            password: String::new(),
            password_file: PathBuf::new(),
            peer_secret_file: PathBuf::new(),
            peer_secret_also_file: PathBuf::new(),
            peer_secret: String::new(),
            peer_secret_also: String::new(),
            encrypt_peer_links: true,
            allow_insecure: false,
            recover_access: false,
            tls: TlsSetting::Auto,
            tls_cert_file: PathBuf::new(),
            tls_key_file: PathBuf::new(),
            tls_ca_file: PathBuf::new(),
            tls_client_certs: moim_tls::Mode::Off,
            force_join: false,
            memory_bytes: memory::MEMORY_BYTES_DEFAULT,
            cache_bytes: 0,
            paged_collection_bytes: moim_core::object::paged::Shape::DEFAULT.paged_bytes,
            block_cache_bytes: 0,
            memtable_bytes: 0,
            unsynced_bytes_max: 0,
            tasks_bytes_max: 0,
            operations_max: u32::try_from(options.operations_max).unwrap_or(u32::MAX),
            redis_connections_max: 10_000,
            http_connections_max: 1_000,
            pipeline_order: PipelineOrder::Full,
            dbsize_keys_max: 1_000_000,
            plain_port_mode: PlainPortMode::Hybrid,
            sentinel_names: vec!["mymaster".to_owned()],
            script_steps_max: moim_script::Limits::STEPS_DEFAULT,
            disk_timeout_ms: 120_000,
            disconnect_when_cut_off_ms: 0,
            log_level: String::new(),
            scrub_interval_ms: 7 * 24 * 3_600_000,
            scrub_bytes_per_second: 8 << 20,
            // HAProxy's default checks need six seconds, and Lettuce reloads at most every five.
            stop_notice_ms: 6_500,
            stop_linger_ms: 1_000,
            stop_timeout_ms: 10_000,
            assumed_cores: 0,
            far_delay_ms: 0,
            id_prefix: String::new(),
            manual_repair: false,
            tiny_pages: false,
            experiments: false,
            options,
        }
    }
}

impl NodeConfig {
    /// Whether peers need a secret that the password does not give away.
    pub fn has_own_peer_secret(&self) -> bool {
        !self.peer_secret.is_empty() && !self.peer_secrets().contains(&self.password.as_str())
    }

    /// The password and the secrets, each with the name of its setting. Those that are not set are empty.
    fn secrets(&self) -> [(&'static str, &str); 3] {
        let has_file = !self.password_file.as_os_str().is_empty();
        [
            (if has_file { "node.password_file" } else { "node.password" }, &self.password),
            ("node.peer_secret_file", &self.peer_secret),
            ("node.peer_secret_also_file", &self.peer_secret_also),
        ]
    }

    /// The settings whose password or secret is short enough to be guessed.
    pub fn short_secrets(&self) -> impl Iterator<Item = &'static str> {
        let is_short = |secret: &str| (1..SECRET_BYTES_MIN).contains(&secret.len());
        self.secrets().into_iter().filter_map(move |(key, secret)| is_short(secret).then_some(key))
    }

    /// Returns the secrets that this node accepts from peers. It proves the first one itself. The
    /// list is empty if there is no secret.
    pub fn peer_secrets(&self) -> Vec<&str> {
        let own = if self.peer_secret.is_empty() { &self.password } else { &self.peer_secret };
        let secrets = [own, &self.peer_secret_also].into_iter().filter(|_| !own.is_empty());
        secrets.filter(|secret| !secret.is_empty()).map(String::as_str).collect()
    }
}

/// The settings from command-line flags. The last value of a key wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    file: Option<PathBuf>,
    settings: Vec<(String, String, String)>,
    namespaces: Vec<String>,
}

impl Overrides {
    /// No flags.
    pub fn new() -> Self {
        Self::default()
    }

    /// `--config`: this file, which must exist.
    pub fn file(&mut self, path: impl Into<PathBuf>) -> &mut Self {
        self.file = Some(path.into());
        self
    }

    /// Sets a key, such as `node.zone`, from a flag. Error messages use the flag's name.
    pub fn set(&mut self, flag: &str, key: &str, value: impl Into<String>) -> &mut Self {
        self.settings.push((flag.to_owned(), key.to_owned(), value.into()));
        self
    }

    /// `--namespace NAME:key=value,…`.
    pub fn namespace(&mut self, text: impl Into<String>) -> &mut Self {
        self.namespaces.push(text.into());
        self
    }
}

impl Config {
    /// Applies the file, the environment and the flags in that order, and validates the result.
    pub fn load(
        overrides: &Overrides,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        Self::load_within(Allowance::of_this_process().as_ref(), overrides, environment)
    }

    /// Like [`Self::load`], with a given memory limit for the process.
    fn load_within(
        allowance: Option<&Allowance>,
        overrides: &Overrides,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let mut config = Self::default();
        config.node.memory_bytes = 0;
        match &overrides.file {
            Some(path) => config.read_file(path)?,
            None if Path::new(FILE_DEFAULT).exists() => {
                config.read_file(Path::new(FILE_DEFAULT))?;
            }
            None => {}
        }
        let environment: Vec<_> = environment.into_iter().collect();
        config.read_environment(&environment)?;
        for (flag, key, text) in &overrides.settings {
            config.set_from(flag, key, text)?;
        }
        for text in &overrides.namespaces {
            config.add_namespace(text).map_err(|what| ConfigError::new("--namespace", what))?;
        }
        let has_file = overrides.file.is_some() || Path::new(FILE_DEFAULT).exists();
        config.review_environment(&environment, has_file)?;
        config.has_default_budget = config.node.memory_bytes == 0;
        config.derive_budget(allowance);
        config.finish()?;
        Ok(config)
    }

    /// Reads the secret files, and validates the whole configuration.
    fn finish(&mut self) -> Result<(), ConfigError> {
        let node = &mut self.node;
        let given_password = node.password.clone();
        let files = [
            ("node.password_file", &node.password_file, &mut node.password),
            ("node.peer_secret_file", &node.peer_secret_file, &mut node.peer_secret),
            ("node.peer_secret_also_file", &node.peer_secret_also_file, &mut node.peer_secret_also),
        ];
        for (key, file, secret) in files {
            if !file.as_os_str().is_empty() {
                *secret = read_password(file).map_err(|what| ConfigError::new(key, what))?;
            }
        }
        if !given_password.is_empty() && given_password != self.node.password {
            self.warnings
                .push("ignoring node.password: node.password_file overrides it".to_owned());
        }
        self.expand_presets()?;
        self.warnings.extend(ineffective::warnings(self));
        check::check(self)
    }

    /// Returns a warning for each setting or variable that has no effect or looks like a mistake.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn derive_budget(&mut self, allowance: Option<&Allowance>) {
        if self.has_default_budget {
            // A server that chooses its shards has the machine to itself.
            let cores =
                if self.node.chooses_shards { Some(1) } else { crate::allowance::machine_cores() };
            self.node.memory_bytes = memory::budget(allowance, self.node.shards, cores);
        }
    }

    /// Sets the number of shards that the server starts with, and the defaults that follow from it.
    pub fn settle_shards(&mut self, shards: u32) -> Result<(), ConfigError> {
        if shards != self.node.shards {
            self.node.shards = shards;
            self.derive_budget(Allowance::of_this_process().as_ref());
        }
        if !self.is_explicit("node.weight") {
            self.node.weight = shards::divisible_weight(self.node.weight, shards);
        }
        check::check(self)
    }

    fn read_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let source = path.display().to_string();
        let read = read_text(path).and_then(|text| self.read_toml(&text));
        read.map_err(|what| ConfigError::new(&source, what))
    }

    /// Applies the settings of a TOML file.
    fn read_toml(&mut self, text: &str) -> Result<(), String> {
        let mut tables = parse_toml(text)?;
        legacy::replace_retired_names(&mut tables);
        for (table, entries) in &tables {
            let known = keys::TABLES.contains(&table.as_str());
            let Some(entries) = entries.as_table().filter(|_| known) else {
                return Err(misplaced(table));
            };
            for (name, value) in entries {
                match value.as_table().filter(|_| table == "cluster" && name == "namespaces") {
                    Some(namespaces) => self.read_namespaces(namespaces)?,
                    None => self.set(&format!("{table}.{name}"), value)?,
                }
            }
        }
        Ok(())
    }

    /// Sets a key from a flag or variable, which `source` names.
    fn set_from(&mut self, source: &str, path: &str, text: &str) -> Result<(), ConfigError> {
        // An unset shell variable expands to nothing, and the setting is then off.
        if text.is_empty() && OFF_WHEN_EMPTY.contains(&path) {
            if ["--password-file", "--tls-cert"].contains(&source) {
                return Err(ConfigError::new(
                    source,
                    "the file name is empty: name a file, or omit the flag",
                ));
            }
            self.warnings.push(format!("{source} is empty, so it does not set {path}"));
        }
        self.set_text(path, text).map_err(|what| ConfigError::new(source, what))
    }

    fn set(&mut self, path: &str, value: &Value) -> Result<(), String> {
        self.explicit.insert(path.to_owned());
        find(path)?.set(self, value)
    }

    fn set_text(&mut self, path: &str, text: &str) -> Result<(), String> {
        self.explicit.insert(path.to_owned());
        find(path)?.set_text(self, text)
    }

    /// Whether a file, variable or flag set this key, even if only to its default value.
    pub fn is_explicit(&self, path: &str) -> bool {
        self.explicit.contains(path)
    }

    /// Returns the configuration of each node of the server.
    pub fn into_shards(self) -> impl Iterator<Item = Self> {
        (0..self.node.shards)
            .map(move |shard| Self { node: self.node.of_shard(shard), ..self.clone() })
    }
}

/// Returns the error for an unknown table name. Usually the name is a setting outside any table.
fn misplaced(name: &str) -> String {
    match KEYS.iter().find(|key| key.name == name) {
        Some(key) => format!("'{name}' is not inside a table: put it below [{}]", key.table),
        None if name == "namespaces" => {
            "namespaces are defined as [cluster.namespaces.NAME]".to_owned()
        }
        None => error::unknown(name, keys::TABLES.iter().copied()),
    }
}

fn find(path: &str) -> Result<&'static keys::Key<Config>, String> {
    let key = KEYS.iter().find(|key| key.path() == path);
    key.ok_or_else(|| error::unknown(path, KEYS.iter().map(keys::Key::path)))
}
