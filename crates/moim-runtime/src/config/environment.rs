//! Reads `MOIM_…` variables, and reports those that have no effect.
//!
//! A setting's variable is `MOIM_NODE_…` or `MOIM_CLUSTER_…`, and an unknown name with one of these
//! prefixes is an error. Other names may belong to the operator's scripts, so they only cause a
//! warning. The exception is a name that evidently stands for an unset setting which decides the
//! server's data, cluster or password. Ignoring it would harm a new server, so it is an error there.
//! A server that has run before only warns, so that an upgrade does not stop it from starting.

use std::path::Path;

use super::keys::{KEYS, Key};
use super::{Config, ConfigError, error};

const PREFIX: &str = "MOIM_";
const SETTING_PREFIXES: [&str; 2] = ["MOIM_NODE_", "MOIM_CLUSTER_"];

/// The variables from which the client commands take the password, and the matching settings. A
/// server uses them if nothing else sets its password.
pub const PASSWORD_VARIABLES: [(&str, &str); 2] =
    [("MOIM_PASSWORD_FILE", "node.password_file"), ("MOIM_PASSWORD", "node.password")];

/// Variables that other parts of the program read or set.
const OTHER_VARIABLES: [&str; 6] =
    ["MOIM_ADDR", "MOIM_LOG", "MOIM_SERVER", "MOIM_SHARDS", "MOIM_TLS_CA", "MOIM_USER"];

/// Names that differ from their setting's, such as those of flags.
const SYNONYMS: [(&str, &str); 6] = [
    ("TLS_CERT", "node.tls_cert_file"),
    ("TLS_KEY", "node.tls_key_file"),
    ("DATA", "node.data_dir"),
    ("DIR", "node.data_dir"),
    ("SEEDS", "node.join"),
    ("ADVERTISE", "node.advertise_peer"),
];

/// The number of wrong letters up to which a long name counts as a mistyped setting.
const TYPOS_MAX: usize = 2;

/// Returns the environment of this process as text. Fails if the value of a variable that a server
/// reads is not UTF-8.
pub fn process_environment() -> Result<Vec<(String, String)>, ConfigError> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        let is_read = is_setting(&name) || PASSWORD_VARIABLES.iter().any(|(it, _)| *it == name);
        if is_read && value.to_str().is_none() {
            return Err(ConfigError::new(&name, "the value is not valid UTF-8"));
        }
        variables.push((name, value.to_string_lossy().into_owned()));
    }
    Ok(variables)
}

fn is_setting(name: &str) -> bool {
    SETTING_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

impl Config {
    /// Applies the variables that name settings.
    pub(super) fn read_environment(
        &mut self,
        environment: &[(String, String)],
    ) -> Result<(), ConfigError> {
        for (name, text) in environment.iter().filter(|(name, _)| is_setting(name)) {
            let at = |what| ConfigError::new(name, what);
            if name == "MOIM_CLUSTER_NAMESPACES" {
                for namespace in text.split_whitespace() {
                    self.add_namespace(namespace).map_err(at)?;
                }
                continue;
            }
            match KEYS.iter().find(|key| key.variable() == *name) {
                Some(key) => self.set_from(name, &key.path(), text)?,
                None if is_of_a_service(name, text) => {}
                None => return Err(at(error::unknown(name, KEYS.iter().map(Key::variable)))),
            }
        }
        Ok(())
    }

    /// Handles all other `MOIM_…` variables. Called after the file, the settings' variables and the
    /// flags have been applied.
    pub(super) fn review_environment(
        &mut self,
        environment: &[(String, String)],
        has_file: bool,
    ) -> Result<(), ConfigError> {
        for (variable, path) in PASSWORD_VARIABLES {
            let found = environment.iter().find(|(name, _)| name == variable);
            if let Some((name, text)) = found.filter(|_| !self.has_password()) {
                self.set_from(name, path, text)?;
            }
        }
        for (name, text) in environment {
            let upper = name.to_ascii_uppercase();
            let Some(short) = upper.strip_prefix(PREFIX) else { continue };
            let is_known = is_setting(name)
                || OTHER_VARIABLES.contains(&name.as_str())
                || PASSWORD_VARIABLES.iter().any(|(known, _)| known == name)
                // Client commands take a namespace's name from it, which has no colon.
                || (name == "MOIM_NAMESPACE" && !text.contains(':'));
            if is_known || text.is_empty() || is_of_a_service(name, text) {
                continue;
            }
            let (remedy, is_harmful) = self.judge_variable(short, has_file);
            if is_harmful && !has_run_in(&self.node.data_dir) {
                return Err(ConfigError::new(
                    name,
                    format!("a server does not read this variable; {remedy}"),
                ));
            }
            self.warnings
                .push(format!("ignoring {name}: a server does not read this variable; {remedy}"));
        }
        Ok(())
    }

    /// Returns what to use instead of the variable `MOIM_<short>`, and whether starting without it
    /// would do harm.
    fn judge_variable(&self, short: &str, has_file: bool) -> (String, bool) {
        match short {
            "CONFIG" | "CONFIG_FILE" => return ("use --config".to_owned(), !has_file),
            "NAMESPACE" | "NAMESPACES" => return ("use MOIM_CLUSTER_NAMESPACES".to_owned(), false),
            _ => {}
        }
        let Some(key) = intended_key(short) else {
            let remedy = "the variables of settings begin with MOIM_NODE_ or MOIM_CLUSTER_";
            return (remedy.to_owned(), false);
        };
        let is_harmful = match key.name {
            "data_dir" => !self.is_explicit("node.data_dir"),
            "join" | "found" => self.node.join.is_empty() && self.node.found.is_empty(),
            "password" | "password_file" => !self.has_password(),
            "peer_secret_file" => {
                self.node.peer_secret_file.as_os_str().is_empty() && !self.has_password()
            }
            // Client commands read `MOIM_TLS_CERT` and `MOIM_TLS_KEY`.
            "tls_cert_file" | "tls_key_file" if !short.ends_with("_FILE") => false,
            "tls" | "tls_cert_file" | "tls_key_file" => {
                !self.is_explicit("node.tls") && self.node.tls_mode() == moim_tls::Mode::Off
            }
            "tls_client_certs" => !self.is_explicit("node.tls_client_certs"),
            _ => false,
        };
        (format!("use {}", key.variable()), is_harmful)
    }

    fn has_password(&self) -> bool {
        !self.node.password.is_empty() || !self.node.password_file.as_os_str().is_empty()
    }
}

/// Whether a server has stored data in this directory, as its only shard or as the first of several.
fn has_run_in(directory: &Path) -> bool {
    let has_data = |node: &Path| node.join("identity.toml").is_file() && node.join("data").is_dir();
    has_data(directory) || has_data(&directory.join("shard-0"))
}

/// Returns the setting that the variable `MOIM_<short>` was probably meant for.
fn intended_key(short: &str) -> Option<&'static Key<Config>> {
    let short = ["NODE_", "CLUSTER_"].iter().find_map(|it| short.strip_prefix(it)).unwrap_or(short);
    let name = short.to_ascii_lowercase();
    let by_path = |path: &str| KEYS.iter().find(|key| key.path() == path);
    let synonym = || SYNONYMS.iter().find(|(it, _)| *it == short).and_then(|(_, it)| by_path(it));
    let mistyped = || {
        // In a short name, two letters are a large part of the meaning.
        let typos_max = (name.len() / 4).min(TYPOS_MAX);
        let nearest = KEYS.iter().min_by_key(|key| error::distance(&name, key.name));
        nearest.filter(|key| error::distance(&name, key.name) <= typos_max)
    };
    let credential = || match () {
        () if name.contains("secret") => by_path("node.peer_secret_file"),
        () if !name.contains("passw") && !name.ends_with("pass") => None,
        () if name.ends_with("file") => by_path("node.password_file"),
        () => by_path("node.password"),
    };
    synonym().or_else(mistyped).or_else(credential)
}

/// Whether Kubernetes sets this variable for a Service whose name begins with `moim`:
/// `…_SERVICE_HOST`, `…_SERVICE_PORT`, `…_SERVICE_PORT_HTTP`, `…_PORT=tcp://…` or
/// `…_PORT_6379_TCP_ADDR`.
fn is_of_a_service(name: &str, text: &str) -> bool {
    const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];
    let is_port = |rest: &str| {
        let (port, protocol) = rest.split_once('_').unwrap_or_default();
        port.parse::<u16>().is_ok() && PROTOCOLS.iter().any(|known| protocol.starts_with(known))
    };
    let is_address = || {
        let protocol = text.split_once("://").map(|(protocol, _)| protocol.to_ascii_uppercase());
        protocol.is_some_and(|protocol| PROTOCOLS.contains(&protocol.as_str()))
    };
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || (name.ends_with("_PORT") && is_address())
        || name.match_indices("_PORT_").any(|(at, found)| is_port(&name[at + found.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Overrides;

    fn load(flags: &[(&str, &str)], environment: &[(&str, &str)]) -> Result<Config, String> {
        let mut overrides = Overrides::new();
        for (key, value) in flags {
            overrides.set("--set", key, *value);
        }
        let owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
        Config::load(&overrides, environment.iter().map(owned)).map_err(|error| error.to_string())
    }

    #[test]
    fn a_variable_whose_loss_would_do_harm_is_refused_with_the_right_name() {
        for (name, right) in [
            ("MOIM_JOIN", "MOIM_NODE_JOIN"),
            ("MOIM_FOUND", "MOIM_NODE_FOUND"),
            ("MOIM_DATA_DIR", "MOIM_NODE_DATA_DIR"),
            ("MOIM_DATADIR", "MOIM_NODE_DATA_DIR"),
            ("MOIM_DATA", "MOIM_NODE_DATA_DIR"),
            ("MOIM_PASWORD_FILE", "MOIM_NODE_PASSWORD_FILE"),
            ("MOIM_REQUIREPASS", "MOIM_NODE_PASSWORD"),
            ("moim_node_password", "MOIM_NODE_PASSWORD"),
            ("MOIM_SECRET", "MOIM_NODE_PEER_SECRET_FILE"),
            ("MOIM_CONFIG", "--config"),
        ] {
            let refused = load(&[], &[(name, "x")]).unwrap_err();
            assert!(refused.starts_with(name) && refused.ends_with(right), "{refused}");
        }
    }

    #[test]
    fn a_variable_that_a_script_passes_on_as_a_flag_is_only_a_warning() {
        let flags = [("node.data_dir", "d"), ("node.join", "a:1")];
        let config = load(&flags, &[("MOIM_DATA_DIR", "d"), ("MOIM_JOIN", "a:1")]).unwrap();
        assert_eq!(config.warnings().len(), 2);
    }

    #[test]
    fn the_short_name_of_every_setting_is_taken_or_reported() {
        for key in KEYS {
            let name = format!("MOIM_{}", key.name.to_ascii_uppercase());
            if OTHER_VARIABLES.contains(&name.as_str()) || key.name.starts_with("password") {
                continue;
            }
            let said = load(&[], &[(&name, "x")]).map_or_else(|it| it, |it| it.warnings().concat());
            assert!(said.ends_with(&key.variable()), "{name}: {said}");
        }
        let unknown = load(&[], &[("MOIM_VERSION", "2")]).unwrap();
        assert!(unknown.warnings()[0].starts_with("ignoring MOIM_VERSION"));
    }

    #[test]
    fn the_password_of_the_client_commands_applies_unless_another_is_set() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("password");
        std::fs::write(&path, "from file\n").unwrap();
        let file = ("MOIM_PASSWORD_FILE", path.to_str().unwrap());
        let password = |flags, environment| load(flags, environment).unwrap().node.password;
        let both = [("MOIM_PASSWORD", "123"), file];
        assert_eq!(password(&[], &both), "from file");
        assert_eq!(password(&[], &both[..1]), "123");
        assert_eq!(password(&[("node.password", "own")], &both), "own");
        assert!(load(&[], &[("MOIM_PASSWORD_FILE", "/nonexistent/file")]).is_err());
    }

    #[test]
    fn variables_of_a_kubernetes_service_and_of_client_commands_are_not_reported() {
        let environment = [
            ("MOIM_SERVICE_HOST", "10.0.0.1"),
            ("MOIM_SERVICE_PORT", "6379"),
            ("MOIM_SERVICE_PORT_PEER", "8379"),
            ("MOIM_PORT", "tcp://10.0.0.1:6379"),
            ("MOIM_PORT_6379_TCP_ADDR", "10.0.0.1"),
            ("MOIM_AUTOSCALE_PORT_8080_TCP", "tcp://10.0.0.2:8080"),
            ("MOIM_SECRETS_SERVICE_HOST", "10.0.0.3"),
            ("MOIM_ADDR", "127.0.0.1:7379"),
            ("MOIM_NAMESPACE", "carts"),
            ("HOME", "/"),
        ];
        assert_eq!(load(&[], &environment).unwrap().warnings(), [""; 0]);
    }
}
