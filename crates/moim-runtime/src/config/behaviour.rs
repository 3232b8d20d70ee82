//! The settings that may differ between servers, although clients notice the difference.

use std::collections::BTreeMap;

use super::{Config, DurabilityKind, find};

const PATHS: [&str; 9] = [
    "cluster.max_pair_bytes",
    "node.durability",
    "node.engine",
    "node.memcached_namespace",
    "node.pipeline_order",
    "node.plain_port_mode",
    "node.request_timeout_ms",
    "node.script_steps_max",
    "node.sentinel_names",
];

impl Config {
    /// Returns the settings that change the results or guarantees of requests, with their values
    /// as TOML. None of them is a secret.
    pub fn behaviour(&self) -> BTreeMap<String, String> {
        let has_interval = self.node.durability == DurabilityKind::Interval;
        let paths = PATHS.into_iter().chain(has_interval.then_some("node.durability_interval_ms"));
        let show = |path| find(path).expect("the list has only known keys").show(self).to_string();
        paths.map(|path| (path.to_owned(), show(path))).collect()
    }
}
