//! The TLS settings, and the rules between them.

use std::path::Path;

use moim_tls::{Mode, ServerFiles, ServerPaths, ServerTls};

use super::{ConfigError, NodeConfig};

/// The value of `node.tls`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsSetting {
    /// Required if there is a certificate, and off otherwise.
    Auto,
    /// No connection uses TLS.
    Off,
    /// Clients and peers may use TLS.
    Optional,
    /// Clients and peers must use TLS.
    Required,
}

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

impl NodeConfig {
    /// Whether connections may or must use TLS.
    pub fn tls_mode(&self) -> Mode {
        match self.tls {
            // Any one of these shows that TLS was intended, so a missing file is an error.
            TlsSetting::Auto if self.has_tls_settings() => Mode::Required,
            TlsSetting::Auto | TlsSetting::Off => Mode::Off,
            TlsSetting::Optional => Mode::Optional,
            TlsSetting::Required => Mode::Required,
        }
    }

    fn has_tls_settings(&self) -> bool {
        let files = [&self.tls_cert_file, &self.tls_key_file, &self.tls_ca_file];
        files.into_iter().any(|path| is_set(path)) || self.tls_client_certs != Mode::Off
    }

    pub(crate) fn tls_paths(&self) -> ServerPaths {
        ServerPaths {
            certificate: self.tls_cert_file.clone(),
            key: self.tls_key_file.clone(),
            authority: is_set(&self.tls_ca_file).then(|| self.tls_ca_file.clone()),
        }
    }

    /// Checks the TLS settings and loads the files. Returns `None` if TLS is off.
    pub(crate) fn load_tls(&self) -> Result<Option<(ServerFiles, ServerTls)>, ConfigError> {
        if self.tls_mode() == Mode::Off {
            return Ok(None);
        }
        let lacks_authority = !is_set(&self.tls_ca_file);
        let (key, what) = match () {
            () if !is_set(&self.tls_cert_file) => (
                "node.tls_cert_file",
                "TLS needs a certificate (--tls-cert); `moim certificate` creates one",
            ),
            () if !is_set(&self.tls_key_file) => {
                ("node.tls_key_file", "TLS needs the certificate's private key (--tls-key)")
            }
            () if lacks_authority && self.tls_client_certs != Mode::Off => (
                "node.tls_ca_file",
                "node.tls_client_certs needs the authority that issues the clients' certificates (--tls-ca)",
            ),
            () if lacks_authority && self.has_others() => (
                "node.tls_ca_file",
                "nodes check each other's certificates, so a cluster needs their authority (--tls-ca)",
            ),
            () => {
                let wrong = |what| ConfigError::new("TLS", what);
                let files = self.tls_paths().read().map_err(wrong)?;
                let tls = ServerTls::new(&files, self.tls_client_certs).map_err(wrong)?;
                return Ok(Some((files, tls)));
            }
        };
        Err(ConfigError::new(key, what))
    }

    /// Returns a warning if the TLS settings protect less than they seem to.
    pub(super) fn tls_warning(&self) -> Option<&'static str> {
        match self.tls {
            TlsSetting::Off if self.has_tls_settings() => {
                Some("ignoring the node.tls_… settings: node.tls is 'off'")
            }
            TlsSetting::Optional if self.tls_client_certs == Mode::Required => Some(
                "node.tls is 'optional', so a client without a certificate can still connect without TLS",
            ),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Overrides};

    #[test]
    fn incomplete_settings_are_rejected_instead_of_turning_tls_off() {
        let files = crate::net::tests::directory();
        let load = |settings: &str, environment: &[(&str, &str)]| {
            let mut overrides = Overrides::new();
            for (key, value) in settings.split_whitespace().filter_map(|it| it.split_once('=')) {
                let value = value.replace("DIR", files.path().to_str().unwrap());
                overrides.set("--set", &format!("node.{key}"), value);
            }
            let environment = environment.iter().map(|&(name, text)| (name.into(), text.into()));
            let loaded = Config::load(&overrides, environment);
            loaded.map(|config| config.node.tls_mode()).map_err(|error| error.to_string())
        };
        let pair = "tls_cert_file=DIR/node.pem tls_key_file=DIR/node.key";
        assert_eq!(load("", &[]), Ok(Mode::Off));
        assert_eq!(load(pair, &[]), Ok(Mode::Required));
        assert_eq!(load(&format!("{pair} tls=optional"), &[]), Ok(Mode::Optional));
        assert_eq!(load("tls=off tls_cert_file=missing", &[]), Ok(Mode::Off));
        for (settings, expected) in [
            ("tls=optional", "--tls-cert"),
            ("tls_ca_file=DIR/ca.pem", "--tls-cert"),
            ("tls_client_certs=required", "--tls-cert"),
            ("tls_cert_file=DIR/node.pem", "--tls-key"),
            ("tls_cert_file=DIR/node.key tls_key_file=DIR/node.pem", "swapped"),
            (&format!("{pair} join=a:1"), "--tls-ca"),
            (&format!("{pair} tls_client_certs=optional"), "--tls-ca"),
            ("tls=true", "'required'"),
        ] {
            let error = load(settings, &[]).unwrap_err();
            assert!(error.contains(expected), "{settings}: {error}");
        }
        let error = load("", &[("MOIM_TLS", "required")]).unwrap_err();
        assert!(error.contains("use MOIM_NODE_TLS"), "{error}");
        assert_eq!(load("", &[("MOIM_TLS_CA", "for the client commands")]), Ok(Mode::Off));
    }
}
