//! Converts the values of settings to and from TOML.

use std::net::SocketAddr;
use std::path::PathBuf;

use moim_core::quorum::Level;
use moim_core::ring::{Copies, PartitionCount};
use moim_protocol::namespace::{
    Conflict, NamespaceOrder, REFRESH_SLACK_PERCENT_MAX, Slots, WhenFull,
};
use moim_router::PipelineOrder;
use moim_tls::Mode;
use toml::Value;

use super::TlsSetting;

/// How the plain Redis port presents itself to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlainPortMode {
    /// All nodes act as one server, which also answers the commands of Redis Cluster.
    Hybrid,
    /// All nodes act as one server without cluster support.
    Standalone,
    /// Like `Hybrid`, but commands about clients, logs and settings cover only this node.
    Node,
}

/// Which storage engine keeps the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineKind {
    /// On disk: a commit log and sorted tables.
    Lsm,
    /// Keeps data in memory only.
    Memory,
}

/// When a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityKind {
    /// A write is acknowledged after its group is synced. It survives a crash of the machine.
    Sync,
    /// A write is acknowledged once the operating system has it, and is synced at intervals. It
    /// survives a crash of the process.
    Interval,
    /// A write is acknowledged once the operating system has it.
    Os,
}

/// The address of a port that can be off. The empty string turns it off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OptionalAddress(pub Option<SocketAddr>);

/// The type of a setting's value.
pub(super) trait Setting: Sized {
    /// Converts the setting to TOML.
    fn show(&self) -> Value;

    /// Parses a TOML value. The error describes the expected values.
    fn read(value: &Value) -> Result<Self, String>;
}

impl Setting for String {
    fn show(&self) -> Value {
        Value::String(self.clone())
    }

    fn read(value: &Value) -> Result<Self, String> {
        value.as_str().map(str::to_owned).ok_or_else(|| "a string is expected".to_owned())
    }
}

impl Setting for bool {
    fn show(&self) -> Value {
        Value::Boolean(*self)
    }

    fn read(value: &Value) -> Result<Self, String> {
        value.as_bool().ok_or_else(|| "true or false is expected".to_owned())
    }
}

impl Setting for Vec<String> {
    fn show(&self) -> Value {
        Value::Array(self.iter().map(Setting::show).collect())
    }

    fn read(value: &Value) -> Result<Self, String> {
        let texts = value.as_array().map(|items| items.iter().map(String::read).collect());
        texts.unwrap_or_else(|| Err("a list of strings is expected".to_owned()))
    }
}

impl Setting for PathBuf {
    fn show(&self) -> Value {
        Value::String(self.display().to_string())
    }

    fn read(value: &Value) -> Result<Self, String> {
        String::read(value).map(Self::from)
    }
}

macro_rules! whole_number {
    ($($type:ident)*) => {$(
        impl Setting for $type {
            fn show(&self) -> Value {
                Value::Integer(i64::try_from(*self).unwrap_or(i64::MAX))
            }

            fn read(value: &Value) -> Result<Self, String> {
                let number = value.as_integer().and_then(|number| Self::try_from(number).ok());
                number.ok_or_else(|| format!("a whole number from 0 to {} is expected", Self::MAX))
            }
        }
    )*};
}

whole_number!(u8 u16 u32 u64);

pub(super) fn read_refresh_slack(value: &Value) -> Result<Option<u8>, String> {
    match u8::read(value) {
        Ok(percent @ ..=REFRESH_SLACK_PERCENT_MAX) => Ok(Some(percent)),
        _ => Err(format!("a whole number from 0 to {REFRESH_SLACK_PERCENT_MAX} is expected")),
    }
}

impl Setting for SocketAddr {
    fn show(&self) -> Value {
        Value::String(self.to_string())
    }

    fn read(value: &Value) -> Result<Self, String> {
        let expected =
            "an IP address and a port are expected, such as 127.0.0.1:6379 or 0.0.0.0:6379";
        String::read(value)?.parse().map_err(|_unparsed| expected.to_owned())
    }
}

impl Setting for OptionalAddress {
    fn show(&self) -> Value {
        self.0.show()
    }

    fn read(value: &Value) -> Result<Self, String> {
        (value.as_str() != Some("")).then(|| SocketAddr::read(value)).transpose().map(Self)
    }
}

impl Setting for Level {
    fn show(&self) -> Value {
        Value::String(self.to_string())
    }

    fn read(value: &Value) -> Result<Self, String> {
        let text =
            value.as_integer().map_or_else(|| String::read(value), |number| Ok(number.to_string()));
        text?.parse::<Self>().map_err(|error| error.to_string())
    }
}

impl Setting for Copies {
    fn show(&self) -> Value {
        match self {
            Self::Anywhere(n) => n.show(),
            Self::Within(centres) => {
                Value::Table(centres.iter().map(|(name, n)| (name.clone(), n.show())).collect())
            }
        }
    }

    fn read(value: &Value) -> Result<Self, String> {
        let copies = match value {
            Value::String(text) => text.parse(),
            Value::Table(centres) => {
                let centre = |(name, n): (&String, &Value)| Ok((name.clone(), u64::read(n)?));
                Self::within(centres.iter().map(centre).collect::<Result<Vec<_>, String>>()?)
            }
            _ => Self::anywhere(u64::read(value)?),
        };
        copies.map_err(|error| error.to_string())
    }
}

impl Setting for PartitionCount {
    fn show(&self) -> Value {
        Value::Integer(self.get().into())
    }

    fn read(value: &Value) -> Result<Self, String> {
        Self::new(u64::read(value)?).map_err(|error| error.to_string())
    }
}

impl<T: Setting> Setting for Option<T> {
    /// An unset option has no value to show.
    fn show(&self) -> Value {
        self.as_ref().map_or_else(|| Value::String(String::new()), Setting::show)
    }

    fn read(value: &Value) -> Result<Self, String> {
        T::read(value).map(Some)
    }
}

/// Implements `Setting` for an enum. Each variant has one word.
macro_rules! words {
    ($type:ident { $($word:literal => $variant:ident),* }) => {
        impl Setting for $type {
            fn show(&self) -> Value {
                Value::String(match self { $(Self::$variant => $word),* }.to_owned())
            }

            fn read(value: &Value) -> Result<Self, String> {
                match String::read(value)?.as_str() {
                    $($word => Ok(Self::$variant),)*
                    _ => Err(concat!("one of", $(" '", $word, "'"),*, " is expected").to_owned()),
                }
            }
        }
    };
}

words!(EngineKind { "lsm" => Lsm, "memory" => Memory });
words!(PipelineOrder { "slot" => Slot, "full" => Full });
words!(NamespaceOrder { "default" => Default, "slot" => Slot, "full" => Full });
words!(PlainPortMode { "hybrid" => Hybrid, "standalone" => Standalone, "node" => Node });
words!(TlsSetting { "auto" => Auto, "off" => Off, "optional" => Optional, "required" => Required });
words!(Mode { "off" => Off, "optional" => Optional, "required" => Required });
words!(Conflict { "lww" => Lww, "siblings" => Siblings });
words!(WhenFull { "reject" => Reject, "evict" => Evict });
words!(Slots { "by-key" => ByKey, "one" => One });
words!(DurabilityKind { "sync" => Sync, "interval" => Interval, "os" => Os });
