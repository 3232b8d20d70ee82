//! The address of a Redis server, and the credentials for it.

use std::fmt;
use std::sync::Arc;

use moim_api::percent::{self, Plus};
use moim_tls::rustls::ClientConfig;

use crate::{Error, Result};

const DEFAULT_PORT: u16 = 6379;

/// The role of a server in a transfer. Errors name the role and its flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role {
    /// The server's name in messages.
    pub name: &'static str,
    /// The flag that names the user.
    pub user_flag: &'static str,
    /// The start of the flags for the password and for TLS.
    pub flags: &'static str,
    /// The variable with the password.
    pub variable: &'static str,
}

impl Role {
    /// The server that an import reads.
    pub const SOURCE: Self = Self {
        name: "source",
        user_flag: "--from",
        flags: "--source-",
        variable: "MOIM_SOURCE_PASSWORD",
    };
    /// The server that an export writes.
    pub const TARGET: Self = Self {
        name: "target",
        user_flag: "--to",
        flags: "--target-",
        variable: "MOIM_TARGET_PASSWORD",
    };
    /// The Redis port from which an export reads changes.
    pub(crate) const MOIM: Self =
        Self { name: "Moim server", user_flag: "--user", flags: "--", variable: "MOIM_PASSWORD" };

    pub(super) fn password_flags(self) -> String {
        format!("{}password-file or {}", self.flags, self.variable)
    }
}

/// A parsed `redis[s]://[user@]HOST[:PORT][/DB]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// `HOST:PORT`.
    pub address: String,
    /// Whether the scheme asks for TLS.
    pub uses_tls: bool,
    /// The user to log in as.
    pub user: Option<String>,
    /// The only database to copy.
    pub database: Option<u32>,
}

impl Url {
    /// The host, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']'])
    }

    /// Parses a URL. No error repeats it, because it may contain a password.
    pub fn parse(text: &str, role: Role) -> Result<Self> {
        let flag = role.user_flag;
        let invalid = |why: &str| {
            Error::usage(format!(
                "{flag} {why}; expected redis[s]://[user@]HOST:PORT[/DB] or a file"
            ))
        };
        let (scheme, rest) = text.trim().split_once("://").ok_or_else(|| invalid("is no URL"))?;
        let uses_tls = match &*scheme.to_ascii_lowercase() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(invalid("has an unknown scheme")),
        };
        let (user, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if user.contains(':') {
            return Err(Error::usage(format!(
                "{flag} contains a password, which other users of this machine can see; use {}",
                role.password_flags()
            )));
        }
        let user = percent::decode_text(user, Plus::Literal)
            .map_err(|_invalid| invalid("has an invalid user"))?;
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        let database = (!database.is_empty()).then(|| database.parse()).transpose();
        let (host, port) = match address.rsplit_once(':') {
            Some((host, port)) if !address.ends_with(']') => (host, port.parse().ok()),
            _ => (address, Some(DEFAULT_PORT)),
        };
        let is_host = !host.is_empty()
            && host.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte))
            && host.contains(':') == host.starts_with('[');
        let port =
            port.filter(|_| is_host).ok_or_else(|| invalid("has an invalid host or port"))?;
        Ok(Self {
            address: format!("{host}:{port}"),
            uses_tls,
            user: Some(user).filter(|user| !user.is_empty()),
            database: database.map_err(|_invalid| invalid("has an invalid database number"))?,
        })
    }
}

/// Everything that is needed to connect to a server.
#[derive(Clone)]
pub struct Access {
    /// The address of one server.
    pub url: Url,
    /// The role of the server.
    pub role: Role,
    /// The password.
    pub password: Option<String>,
    /// The TLS configuration, if the URL asks for TLS.
    pub tls: Option<Arc<ClientConfig>>,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("url", &self.url).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed() {
        let (address, user) = ("[::1]:7000".to_owned(), Some("a@b+c".to_owned()));
        let expected = Url { address, uses_tls: true, user, database: Some(3) };
        assert_eq!(Url::parse("rediss://a%40b+c@[::1]:7000/3", Role::SOURCE), Ok(expected));
        for (text, address) in [("redis://cache/", "cache:6379"), ("REDIS://[::1]", "[::1]:6379")] {
            let url = Url::parse(text, Role::SOURCE).unwrap();
            assert_eq!((&*url.address, url.uses_tls, url.database), (address, false, None));
        }
    }

    #[test]
    fn an_error_does_not_repeat_a_password() {
        for text in
            ["redis://u:secret@h:1", "redis://:secret/@h", "redis://h:secret", "redis://h?secret"]
        {
            assert!(
                !Url::parse(text, Role::SOURCE).unwrap_err().to_string().contains("secret"),
                "{text}"
            );
        }
    }
}
