//! Converts between a node's cluster [`Settings`] and the `[cluster]` table of a configuration
//! file. A server that adopted the settings of its cluster stores them in this form.

use moim_protocol::membership::Settings;

use super::keys::KEYS;
use super::{ClusterConfig, Config, NamespaceConfig, print};

impl ClusterConfig {
    /// Returns the settings that a node starts with.
    pub fn settings(&self) -> Result<Settings, String> {
        let Self { partitions, max_clock_skew_ms, .. } = *self;
        Ok(Settings { partitions, max_clock_skew_ms, namespaces: self.namespaces()? })
    }

    fn of(settings: &Settings) -> Self {
        let usual = settings.namespaces.usual();
        Self {
            partitions: settings.partitions,
            n: usual.n.clone(),
            r: usual.r,
            w: usual.w,
            max_clock_skew_ms: settings.max_clock_skew_ms,
            max_pair_bytes: usual.max_pair_bytes.unwrap_or(0),
            namespaces: settings.namespaces.defined().map(NamespaceConfig::of).collect(),
            ..Self::default()
        }
    }
}

/// Formats settings as the `[cluster]` table of a configuration file.
pub fn format_settings(settings: &Settings) -> String {
    let config = Config { cluster: ClusterConfig::of(settings), ..Config::default() };
    let mut text = "[cluster]\n".to_owned();
    for key in KEYS.iter().filter(|key| key.table == "cluster" && key.name != "name") {
        print::line(&mut text, "", key.name, &key.show(&config));
    }
    config.print_defined_namespaces(&mut text);
    text
}

/// Parses the output of [`format_settings`].
pub fn parse_settings(text: &str) -> Result<Settings, String> {
    let mut config = Config::default();
    config.read_toml(text)?;
    super::check::check_cluster(&config).map_err(|error| error.to_string())?;
    config.cluster.settings()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refresh_slack_is_stored_only_if_it_is_set() {
        for percent in [0, 5] {
            let text = format!("[cluster.namespaces.a]\nrefresh_slack_percent = {percent}");
            let settings = parse_settings(&text).unwrap();
            let stored = format_settings(&settings);
            assert_eq!(stored.contains("refresh_slack_percent"), percent > 0);
            assert_eq!(parse_settings(&stored), Ok(settings));
        }
    }

    #[test]
    fn formatted_settings_parse_to_the_same_settings() {
        let text = "[cluster]\npartitions = 256\nn = { a = 2, b = 1 }\nr = 'ONE'\nmax_clock_skew_ms = 9\n\
                    max_pair_bytes = 77\n[cluster.namespaces.'a.b']\nconflict = 'siblings'\nn = 1\nttl_ms = 5\n\
                    [cluster.namespaces.3]\nsloppy = false\nmax_pair_bytes = 99\n";
        for text in ["", text] {
            let settings = parse_settings(text).unwrap();
            assert_eq!(parse_settings(&format_settings(&settings)), Ok(settings));
        }
        assert!(parse_settings("[cluster]\nr = 4").unwrap_err().contains("r = 4"));
    }
}
