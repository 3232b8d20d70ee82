//! The limits of the HTTP server.

use std::collections::BTreeMap;
use std::time::Duration;

use moim_runtime::identity::PasswordDigest;

/// Settings of the HTTP server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent settings")]
pub struct Settings {
    /// The setting `cluster.name`. It is only reported.
    pub cluster_name: String,
    /// The password of the user `default`. Every request except for `/healthz` and `/readyz` needs it, or the name and
    /// password of another user. With `None`, a request without credentials belongs to `default`.
    pub password: Option<PasswordDigest>,
    /// Whether the nodes have a secret other than that password. Only then can `default` be restricted.
    pub has_peer_secret: bool,
    /// The setting `node.recover_access`.
    pub recovers_access: bool,
    /// Whether a node that is cut off closes the connection of each request that it cannot serve.
    pub disconnects_when_cut_off: bool,
    /// The settings whose password or secret is short. They are only reported.
    pub short_secrets: Vec<String>,
    /// The settings that clients notice, with their values. They are only reported.
    pub behaviour: BTreeMap<String, String>,
    /// The credentials that a joining server needs, for `moim node add`.
    pub credentials: moim_api::document::Credentials,
    /// The host names that browsers may use, besides IP addresses, `localhost` and the members'
    /// names. This prevents DNS rebinding.
    pub hosts: Vec<String>,
    /// Connections at once; beyond it they are answered 503 and closed.
    pub connections_max: usize,
    /// The process's limit of open files, if it has one. It is only reported.
    pub files_max: Option<u64>,
    /// Whether the limits of connections were lowered to fit `files_max`. It is only reported.
    pub connections_reduced: bool,
    /// The local connections that are accepted beyond `connections_max`, so that an operator can
    /// still connect.
    pub connections_reserved: usize,
    /// The most listings and batches that run or wait to be sent. Reports, such as metrics and the
    /// ring, have a separate limit of the same size. Further requests are rejected as overload.
    pub gatherings_max: usize,
    /// This node's memory budget. It is only reported.
    pub memory_bytes: u64,
    /// The memory for the values in all requests and responses, in bytes. One request at a time may exceed it.
    pub values_bytes_max: u64,
    /// Bytes of a request's first line and headers, at least 8,192. A longer one is answered 414 or 431.
    pub head_bytes_max: usize,
    /// How long a request's first line and headers may take, counted from the moment a connection is idle.
    pub head_patience: Duration,
    /// How long a body may take.
    pub body_patience: Duration,
    /// How long a request writes a batch of records before it leaves the rest to the next request.
    pub batch_work_time: Duration,
    /// How long a client may not read while there is something to send.
    pub send_patience: Duration,
    /// How long requests may go on when the server stops.
    pub stop_patience: Duration,
    /// The delay after a wrong password, which slows guessing.
    pub password_penalty: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cluster_name: "moim".to_owned(),
            password: None,
            has_peer_secret: false,
            recovers_access: false,
            disconnects_when_cut_off: false,
            short_secrets: Vec::new(),
            behaviour: BTreeMap::new(),
            credentials: moim_api::document::Credentials::default(),
            hosts: Vec::new(),
            connections_max: 1_000,
            files_max: None,
            connections_reduced: false,
            connections_reserved: 8,
            gatherings_max: 32,
            memory_bytes: 1 << 30,
            values_bytes_max: 1 << 30,
            head_bytes_max: 128 << 10,
            head_patience: Duration::from_secs(30),
            body_patience: Duration::from_secs(30),
            batch_work_time: Duration::from_secs(20),
            send_patience: Duration::from_secs(30),
            stop_patience: Duration::from_secs(5),
            password_penalty: Duration::from_millis(300),
        }
    }
}

impl std::fmt::Display for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "at most {} connections, ", self.connections_max)?;
        f.write_str(if self.password.is_some() { "with a password" } else { "without a password" })
    }
}
