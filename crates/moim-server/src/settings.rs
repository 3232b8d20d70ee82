//! The cluster settings that a node runs with, and warnings about configured values that are not
//! in force.
//!
//! A node that joins with other `[cluster]` settings than its cluster adopts the cluster's. It
//! stores them in its data directory, and that file overrides the configuration at every later
//! start. A node whose configuration matched the cluster has no such file.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use moim_core::ring::Member;
use moim_protocol::NodeApi;
use moim_protocol::membership::{SHARED_WEIGHT, Settings};
use moim_runtime::config::{Config, format_settings, parse_settings};
use moim_runtime::handle::NodeHandle;
use tracing::{info, warn};

use super::directory::{bad, fault, write};
use super::error::ServerError;

const SETTINGS_FILE: &str = "cluster-settings.toml";

const HEADER: &str = "\
# The settings that this node adopted from its cluster. They override [cluster] in the configuration.
# To change the settings of the cluster, stop all servers, configure the same [cluster] settings on
# each, and delete this file.
";

/// Polling interval while the node has no cluster record.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

fn path(config: &Config) -> PathBuf {
    config.node.data_dir.join(SETTINGS_FILE)
}

fn configured(config: &Config) -> Settings {
    config.cluster.settings().expect("checked when the configuration was read")
}

/// Returns the settings to start with: those adopted earlier, or else the configured ones.
pub(super) fn load(config: &Config) -> Result<Settings, ServerError> {
    let (own, path) = (configured(config), path(config));
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(own),
        Err(error) => return Err(fault(&path, &error)),
    };
    let adopted = parse_settings(&text).map_err(|what| {
        let remedy = "delete the file and configure the [cluster] settings of the other servers";
        bad(&path, format!("{what}; {remedy}"))
    })?;
    Ok(adopted.with_local_values(&own.namespaces))
}

/// Durably stores the settings that the node has received from its cluster.
pub(super) fn store(config: &Config, adopted: &Settings) -> Result<(), ServerError> {
    let own = configured(config);
    for difference in own.differences(adopted) {
        if !difference.is_conflict() && config.is_explicit(&difference.key) {
            warn!("{difference}; this node keeps its own limit for the requests that it receives");
        }
    }
    if adopted.with_local_values(&own.namespaces) == own && !path(config).exists() {
        return Ok(());
    }
    write(&config.node.data_dir, SETTINGS_FILE, &format!("{HEADER}{}", format_settings(adopted)))?;
    info!(file = %path(config).display(), "adopted the cluster's settings");
    Ok(())
}

/// Waits for the cluster record, then logs each configured value that the cluster overrides.
pub(super) async fn warn_of_overridden(config: Config, handle: NodeHandle) {
    while handle.view(|node| node.record().is_none()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let file = Some(path(&config)).filter(|path| path.exists());
    let warnings = handle.view(|node: &dyn NodeApi| {
        let in_force = Settings { namespaces: node.namespaces().clone(), ..node.settings() };
        let mut warnings = overridden_settings(&config, &in_force, file.as_deref());
        let own = &node.info().member;
        let ring = node.record().map(|record| record.next.as_ref().unwrap_or(&record.ring));
        if let Some(recorded) = ring.and_then(|ring| ring.member(own.node)) {
            warnings.extend(overridden_placement(&config, own, recorded));
        }
        warnings
    });
    for warning in warnings {
        warn!("{warning}");
    }
}

/// Describes the `[cluster]` values that the operator set and that are not in force. `file` is the
/// file with the adopted settings, if there is one.
fn overridden_settings(config: &Config, in_force: &Settings, file: Option<&Path>) -> Vec<String> {
    let mut differences = configured(config).differences(in_force);
    differences.retain(|difference| config.is_explicit(&difference.key));
    let source = file.map_or_else(String::new, |file| {
        format!(" (this node adopted the cluster's settings: see {})", file.display())
    });
    let describe = |difference: moim_protocol::membership::Difference| {
        let remedy = match difference.key.as_str() {
            "cluster.partitions" => "the number of partitions is fixed when a cluster is founded",
            key if key.starts_with("cluster.namespaces.") => {
                "use `moim namespace` to create or change namespaces"
            }
            _ => "remove it from the configuration",
        };
        format!(
            "ignoring {}: it is {} in the configuration and {} in the cluster; {remedy}{source}",
            difference.key, difference.ours, difference.theirs
        )
    };
    differences.into_iter().map(describe).collect()
}

/// Describes the `[node]` values that the operator set and that differ from the cluster record.
fn overridden_placement(config: &Config, own: &Member, recorded: &Member) -> Vec<String> {
    const FIXED: &str =
        "to change it, let this server leave and join again with an empty directory";
    let values = |member: &Member| {
        let Member { machine, zone, dc, .. } = member;
        let weight = if member.weight == SHARED_WEIGHT { recorded.weight } else { member.weight };
        [machine.to_string(), zone.clone(), dc.clone(), weight.to_string()]
    };
    let keys = [
        ("node.machine_id", FIXED),
        ("node.zone", FIXED),
        ("node.dc", FIXED),
        ("node.weight", "use `moim node weight` to change it"),
    ];
    let all = keys.into_iter().zip(values(own).into_iter().zip(values(recorded)));
    all.filter(|((key, _), (ours, theirs))| ours != theirs && config.is_explicit(key))
        .map(|((key, remedy), (ours, theirs))| {
            format!(
                "ignoring {key} for the placement of node {}: it is {ours} in the configuration and {theirs} in the \
                 cluster; {remedy}",
                own.node
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use moim_core::{MachineId, NodeId};
    use moim_runtime::config::Overrides;

    use super::*;

    fn config(settings: &[(&str, &str)], namespaces: &[&str]) -> Config {
        let mut overrides = Overrides::new();
        for (key, value) in settings {
            overrides.set("--set", key, *value);
        }
        for namespace in namespaces {
            overrides.namespace(*namespace);
        }
        Config::load(&overrides, []).unwrap()
    }

    fn cluster() -> Settings {
        let settings = [("cluster.partitions", "256"), ("cluster.n", "2")];
        configured(&config(&settings, &["carts:conflict=siblings"]))
    }

    #[test]
    fn adopted_settings_override_the_configuration_at_the_next_start() {
        let directory = tempfile::tempdir().unwrap();
        let config = config(&[("node.data_dir", directory.path().to_str().unwrap())], &[]);
        store(&config, &configured(&config)).unwrap();
        assert!(!path(&config).exists(), "a matching configuration stays in charge");
        store(&config, &cluster()).unwrap();
        assert_eq!(load(&config).unwrap(), cluster());
        std::fs::write(path(&config), "[cluster").unwrap();
        assert!(load(&config).unwrap_err().to_string().contains("delete the file"));
    }

    #[test]
    fn only_values_that_the_operator_set_are_reported() {
        assert_eq!(overridden_settings(&config(&[], &[]), &cluster(), None), [""; 0]);
        let config = config(&[("cluster.n", "3")], &["carts:conflict=lww", "jobs"]);
        let warnings = overridden_settings(&config, &cluster(), None);
        let facts: Vec<_> = warnings.iter().filter_map(|text| text.split(';').next()).collect();
        assert_eq!(
            facts,
            [
                "ignoring cluster.n: it is 3 in the configuration and 2 in the cluster",
                "ignoring cluster.namespaces.carts.conflict: it is lww in the configuration and siblings in the cluster",
                "ignoring cluster.namespaces.jobs: it is defined in the configuration and not defined in the cluster",
            ]
        );
    }

    #[test]
    fn a_changed_zone_is_reported_and_a_default_weight_is_not() {
        let member = |zone: &str, weight| Member {
            node: NodeId(1),
            machine: MachineId(1),
            zone: zone.to_owned(),
            dc: "d".to_owned(),
            weight,
        };
        let config = config(&[("node.zone", "b")], &[]);
        let warnings = overridden_placement(&config, &member("b", 100), &member("a", 50));
        let [warning] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(warning.contains("node.zone") && warning.contains("b in the configuration and a"));
    }
}
