//! The parts of `/v1/status` that describe the live copies and the server's process.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The live copies of the partitions of namespaces that have the same owners.
///
/// A copy is live if the answering node reaches its owner, and the owner is not refilling after
/// data loss. A node that receives a partition in a ring change counts when the change has ended.
/// `complete`, `lacking` and `without_copy` add up to `partitions`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CopyCounts {
    /// The names of the namespaces.
    pub namespaces: Vec<String>,
    /// The copies that each partition should have: the namespaces' `n`.
    pub copies_wanted: u8,
    /// The copies that each partition has when all members are up. This is less than
    /// `copies_wanted` if there are too few machines.
    pub copies_possible: u8,
    /// The number of partitions. A namespace with one slot has one.
    pub partitions: u32,
    /// The partitions that have all wanted copies.
    pub complete: u32,
    /// The partitions that have at least one live copy, but fewer than wanted.
    pub lacking: u32,
    /// The partitions that have no live copy.
    pub without_copy: u32,
    /// The element at index `i` is the number of partitions with `i` live copies.
    pub by_copies: Vec<u32>,
}

/// Partitions that lost all their copies because their owners were removed.
///
/// They have new owners, so their copies count as live. But they lack their older keys unless a
/// removed node has returned and handed them over. A loss is listed for a week in either case.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Loss {
    /// The names of the affected namespaces.
    pub namespaces: Vec<String>,
    /// The number of partitions.
    pub partitions: usize,
    /// The removed nodes that had the copies.
    pub holders: Vec<String>,
    /// How much longer the cluster accepts their data, in milliseconds.
    pub accepted_for_ms: u64,
}

/// Facts about the server's process, and the limits that they are judged by.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Server {
    /// The version of the peer protocol, such as `0x0106`.
    pub peer_protocol: String,
    /// The server's clock when it answered, in Unix milliseconds.
    pub time_ms: u64,
    /// The setting `cluster.max_clock_skew_ms`.
    pub max_clock_skew_ms: u64,
    /// The setting `node.disk_used_percent_max`.
    pub disk_used_percent_max: u8,
    /// The open files and sockets. It is 0 on systems that do not report them.
    pub files_open: u64,
    /// The limit of open files and sockets, if there is one.
    pub files_max: Option<u64>,
    /// Whether the server accepts fewer client connections than configured, because that limit is
    /// too low.
    pub connections_reduced: bool,
    /// The cores that the process may use, if that is known.
    pub cpu_limit_cores: Option<f64>,
    /// The server's use of TLS, if it is on.
    pub tls: Option<Tls>,
    /// The weak points of its passwords and users.
    pub access: Access,
    /// The nodes that have proven the cluster's secret to this server, but are not known to it as members.
    pub outsiders: Vec<Outsider>,
    /// The settings that change the results or guarantees of requests, with their values as TOML.
    pub settings: BTreeMap<String, String>,
}

/// A node that has proven the cluster's secret to a server, but is not known to that server as a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Outsider {
    /// Its id.
    pub node: String,
    /// Its advertised peer address. No member has connected with that address since.
    pub peer_address: String,
    /// Whether it belongs to a cluster, and has closed a connection while the server had no cluster.
    pub has_rejected: bool,
    /// Whether it has connected within the last 15 seconds as a member of another cluster than the server's.
    pub is_of_other_cluster: bool,
}

/// The clients that a node has disconnected because they held the memory of clients' buffers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StalledClients {
    /// Their number since the start, or since `CONFIG RESETSTAT`.
    pub count: u64,
    /// The time since the last one was disconnected, in milliseconds.
    pub closed_ago_ms: u64,
    /// The bytes that the last one held.
    pub held_bytes: u64,
    /// The name of the last one. Only `/v1/status` shows it, and only to a user who may run `CLIENT LIST`.
    pub name: Option<String>,
    /// The address of the last one, under the same conditions.
    pub address: Option<String>,
}

/// The weak points of a server's passwords and users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Access {
    /// The settings whose password or secret has fewer than 16 bytes.
    pub short_secrets: Vec<String>,
    /// Whether the password of `default` also serves as the secret between nodes.
    pub password_is_secret: bool,
    /// Whether no user of the cluster can log in and change users.
    pub lacks_administrator: bool,
    /// The setting `node.recover_access`.
    pub recover_access: bool,
}

/// A server's TLS settings and certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Tls {
    /// `optional` or `required`.
    pub mode: String,
    /// The setting `node.tls_client_certs`.
    pub client_certs: String,
    /// From when the certificate in use is valid, in Unix seconds.
    pub valid_from_s: i64,
    /// When that certificate, its chain or its authority expires, in Unix seconds.
    pub expires_s: i64,
    /// Why the files on disk are not in use, if they have changed and cannot be loaded.
    pub reload_error: Option<String>,
    /// The certificate in use and its intermediates, each as base64 of its DER form.
    pub chain: Vec<String>,
    /// The authorities that the server trusts, in the same form. The list is empty if they exceed 32 KiB.
    pub authorities: Vec<String>,
}

/// The state of a node's scrub, which reads all tables to find damage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Scrub {
    /// Whether a scrub is requested or running.
    pub running: bool,
    /// The bytes of keys and values that the running or last scrub has read.
    pub read_bytes: u64,
    /// When the last complete scrub ended, in Unix milliseconds.
    pub finished_ms: Option<u64>,
    /// The error at which the running scrub waits.
    pub error: Option<String>,
}
