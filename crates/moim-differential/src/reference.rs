//! The servers whose replies the test can compare with those of Moim.

use std::net::SocketAddr;

use anyhow::Result;

use crate::servers;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reference {
    /// Redis 7.0, as in Debian 12. It lacks the newer commands, and some of its replies have changed since.
    Redis7,
    /// Redis 8.8 or later. Earlier versions parse the commands for the expiry of fields differently.
    #[default]
    Redis8,
    /// Valkey 9 or later. It judges only the commands and options that Redis lacks.
    Valkey,
}

impl Reference {
    /// Asks a server for its version. Returns `None` if the test does not know the replies of that version.
    pub(crate) fn at(address: SocketAddr) -> Result<Option<Self>> {
        let version = |field| -> Result<Vec<u32>> {
            let text = servers::info_field(address, field)?;
            Ok(text.split('.').map_while(|number| number.parse().ok()).collect())
        };
        if let Ok(valkey) = version("valkey_version") {
            return Ok(matches!(valkey[..], [(9..), ..]).then_some(Self::Valkey));
        }
        Ok(match version("redis_version")?[..] {
            [7, 0, ..] => Some(Self::Redis7),
            [8, (8..), ..] | [(9..), ..] => Some(Self::Redis8),
            _ => None,
        })
    }
}
