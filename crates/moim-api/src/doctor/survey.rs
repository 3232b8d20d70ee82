//! The documents that the rules examine. A server that is down, hangs or rejects the password is
//! recorded as such, and does not stop the survey.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde::de::DeserializeOwned;

use moim_core::maps::VecMap;

use crate::document::{self, Namespace, Nodes, Status};

/// A client of one server.
pub trait Source {
    /// Requests the document at this path.
    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Silence>;
}

/// Everything that is known about the cluster.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The answer of the node that reaches the most members. A node that is cut off would describe
    /// its own fault as a fault of all others.
    pub best: Answer,
    /// The policies of all namespaces, if they are known.
    pub namespaces: Vec<Namespace>,
    /// All servers of the cluster, in the order of their addresses.
    pub servers: Vec<Server>,
}

/// One server, which runs one node for each of its shards.
#[derive(Clone, Debug)]
pub struct Server {
    /// Its advertised HTTP address.
    pub address: String,
    /// Its nodes, as the first node that answered lists them.
    pub nodes: Vec<document::Node>,
    /// Its answer, or the reason why there is none.
    pub answer: Result<Answer, Silence>,
    /// Its advertised addresses that this machine cannot connect to, although the server answers.
    pub closed: Vec<ClosedAddress>,
}

/// A server's report about itself and the cluster.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// Its status.
    pub status: Status,
    /// The members as this server sees them.
    pub nodes: Vec<document::Node>,
    /// The offset of its clock, if it was measured.
    pub clock: Option<ClockOffset>,
}

/// The difference between a server's clock and this machine's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockOffset {
    /// Positive if the server is ahead, in milliseconds.
    pub ahead_ms: i64,
    /// The largest possible error, which is half of the request's duration, in milliseconds.
    pub error_ms: u64,
}

/// The reason why there is no answer from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Silence {
    /// The request failed with this error.
    Failed(String),
    /// The TLS handshake failed with this error.
    Tls(String),
    /// The server requires a password, and it was not given or is wrong.
    Unauthorized,
    /// The server requires a password, which was not sent because nothing proves that the server is a
    /// member.
    PasswordWithheld,
    /// A request over a peer link failed with this error.
    NoReport(String),
    /// Another node, with this id, answers at the server's address.
    Stranger(String),
}

/// An advertised address that does not accept connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedAddress {
    /// `redis`, `cluster` or `http`, as in the names of the settings.
    pub port: &'static str,
    /// The advertised address.
    pub address: String,
    /// Why the connection failed.
    pub error: String,
}

impl Survey {
    /// Completes a survey. `first` is the answer that supplied the list of members, and `address` is
    /// where it came from.
    pub fn new(
        first: Answer,
        address: &str,
        mut servers: Vec<Server>,
        namespaces: Vec<Namespace>,
    ) -> Self {
        let is_listed = |server: &Server| server.nodes.iter().any(|node| node.own);
        if !servers.iter().any(is_listed) {
            // A node that has left or was removed is not among the members that it lists.
            let (address, answer) = (address.to_owned(), Ok(first.clone()));
            servers.push(Server { address, nodes: Vec::new(), answer, closed: Vec::new() });
        }
        let answers = servers.iter().filter_map(|server| server.answer.as_ref().ok());
        let better = answers.filter(|answer| answer.status.nodes_up > first.status.nodes_up);
        let best = better.max_by_key(|answer| answer.status.nodes_up).cloned().unwrap_or(first);
        Self { best, namespaces, servers }
    }

    /// The policy of namespace 0.
    pub fn default_namespace(&self) -> Option<&Namespace> {
        self.namespaces.iter().find(|it| it.name == "0")
    }

    /// The servers that answered, with their answers.
    pub fn answers(&self) -> impl Iterator<Item = (&Server, &Answer)> {
        self.servers.iter().filter_map(|server| Some((server, server.answer.as_ref().ok()?)))
    }

    /// The answers of the other servers in a server's data centre.
    pub(super) fn neighbours(&self, server: &Server) -> impl Iterator<Item = &Answer> {
        let is_neighbour = |it: &Server| it.address != server.address && it.dc() == server.dc();
        self.answers().filter(move |(it, _)| is_neighbour(it)).map(|(_, answer)| answer)
    }
}

impl Server {
    /// Its data centre, if it is a member.
    pub(super) fn dc(&self) -> Option<&str> {
        self.nodes.first().map(|node| node.dc.as_str())
    }

    /// Groups members by their HTTP addresses, in the order of those addresses.
    pub fn group(members: &[document::Node]) -> Vec<(String, Vec<document::Node>)> {
        let mut by_address = VecMap::<String, Vec<document::Node>>::new();
        for node in members {
            by_address.entry(node.addresses.http.clone()).or_default().push(node.clone());
        }
        by_address.into_iter().collect()
    }

    /// Whether this node belongs to another server than the one that answers at its address. A
    /// server that starts on an empty disk is listed beside the member that it replaces.
    pub(super) fn has_displaced(&self, node: &document::Node) -> bool {
        let Ok(answer) = &self.answer else { return false };
        self.nodes.iter().any(|it| it.node == answer.status.node && it.machine != node.machine)
    }

    /// Records a server's answer. An answer that comes from none of `nodes` is discarded.
    pub fn new(address: &str, nodes: &[document::Node], answer: Result<Answer, Silence>) -> Self {
        let answer = answer.and_then(|answer| {
            let is_expected = nodes.iter().any(|node| node.node == answer.status.node);
            if is_expected { Ok(answer) } else { Err(Silence::Stranger(answer.status.node)) }
        });
        Self { address: address.to_owned(), nodes: nodes.to_vec(), answer, closed: Vec::new() }
    }
}

impl Answer {
    /// Asks a server.
    pub fn request(server: &impl Source) -> Result<Self, Silence> {
        // The connection is made by the first request, so that the second one measures the clock
        // more closely.
        let Nodes { nodes } = server.get("/v1/nodes")?;
        let (sent, began) = (SystemTime::now(), Instant::now());
        let status: Status = server.get("/v1/status")?;
        let clock = ClockOffset::measure(&status, sent, began.elapsed());
        Ok(Self { status, nodes, clock })
    }
}

impl ClockOffset {
    /// Compares the time in a status with the middle of the request that returned it.
    pub fn measure(status: &Status, sent: SystemTime, took: Duration) -> Option<Self> {
        let half = took / 2;
        let middle = (sent + half).duration_since(UNIX_EPOCH).unwrap_or_default();
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        status.server.as_ref().map(|server| Self {
            ahead_ms: server.time_ms.cast_signed().saturating_sub_unsigned(millis(middle)),
            error_ms: millis(half) + 1,
        })
    }
}
