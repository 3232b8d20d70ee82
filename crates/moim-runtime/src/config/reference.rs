//! Lists every setting for the reference manual.

use toml::Value;

use super::keys::{KEYS, NAMESPACE_KEYS};
use super::{Config, NamespaceConfig, check, memory};

/// One setting, as `docs/reference/settings.md` shows it.
#[derive(Debug)]
pub struct SettingReference {
    /// `cluster`, `node` or `namespace`.
    pub table: &'static str,
    /// The key within its table.
    pub name: &'static str,
    /// The environment variable. The settings of a namespace have none of their own.
    pub variable: Option<String>,
    /// The default, which is the same on every machine.
    pub default: Value,
    /// The description that `--print-config` also shows.
    pub description: &'static str,
}

impl SettingReference {
    /// All settings, in the order of `--print-config`.
    pub fn all() -> Vec<Self> {
        let defaults = defaults();
        let namespace = NamespaceConfig::new("example").filled(&defaults.cluster);
        let of_server = KEYS.iter().map(|key| Self {
            table: key.table,
            name: key.name,
            variable: Some(key.variable()),
            default: key.show(&defaults),
            description: key.comment,
        });
        let of_namespace = NAMESPACE_KEYS.iter().map(|key| Self {
            table: key.table,
            name: key.name,
            variable: None,
            default: key.show(&namespace),
            description: key.comment,
        });
        of_server.chain(of_namespace).collect()
    }

    /// Whether a server accepts this number while the other settings have their defaults.
    pub fn accepts(&self, number: i64) -> bool {
        let mut config = defaults();
        // Otherwise the settings for experiments would accept only 0.
        config.node.experiments = true;
        let set = match self.variable {
            Some(_) => config.set(&format!("{}.{}", self.table, self.name), &number.into()),
            None => config.add_namespace(&format!("example:{}={number}", self.name)),
        };
        if config.node.memory_bytes == 0 {
            config.node.memory_bytes = memory::budget(None, config.node.shards, None);
        }
        set.is_ok() && check::check(&config).is_ok()
    }
}

/// The configuration before the memory budget is derived from the machine.
fn defaults() -> Config {
    let mut config = Config::default();
    config.node.memory_bytes = 0;
    config
}
