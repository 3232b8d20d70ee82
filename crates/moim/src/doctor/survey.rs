//! Collects the documents that the rules of `moim doctor` examine.
//!
//! The first node that answers supplies the list of members. Each server is then asked at its
//! advertised HTTP address. A server that is down, hangs or rejects the password is recorded as
//! such, and does not stop the survey.

use std::collections::BTreeMap;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use moim_api::document::{self, Namespace, Nodes, Status};
use serde::de::DeserializeOwned;

use crate::client::node::{NoResponse, Node};
use crate::client::parallel;

/// Everything that is known about the cluster.
#[derive(Clone, Debug)]
pub(super) struct Survey {
    /// The answer of the node that reaches the most members. A node that is cut off would describe
    /// its own fault as a fault of all others.
    pub(super) best: Answer,
    /// The policy of namespace 0.
    pub(super) namespace: Option<Namespace>,
    /// All servers of the cluster, in the order of their addresses.
    pub(super) servers: Vec<Server>,
}

/// One server, which runs one node for each of its shards.
#[derive(Clone, Debug)]
pub(super) struct Server {
    /// Its advertised HTTP address.
    pub(super) address: String,
    /// Its nodes, as the first node that answered lists them.
    pub(super) nodes: Vec<document::Node>,
    pub(super) answer: Result<Answer, Silence>,
    /// Its advertised addresses that this machine cannot connect to, although the server answers.
    pub(super) closed: Vec<ClosedAddress>,
}

/// What a server says about itself and the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Answer {
    pub(super) status: Status,
    /// The members as this server sees them.
    pub(super) nodes: Vec<document::Node>,
    /// Releases 1 and 2 do not report their time.
    pub(super) clock: Option<ClockOffset>,
}

/// The difference between a server's clock and this machine's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ClockOffset {
    /// Positive if the server is ahead, in milliseconds.
    pub(super) ahead_ms: i64,
    /// The largest possible error, which is half of the request's duration, in milliseconds.
    pub(super) error_ms: u64,
}

/// The reason why there is no answer from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Silence {
    /// The request failed with this error.
    Failed(String),
    /// The TLS handshake failed with this error.
    Tls(String),
    /// The server requires a password, and it was not given or is wrong.
    Unauthorized,
    /// Another node, with this id, answers at the server's address.
    Stranger(String),
}

/// An advertised address that does not accept connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClosedAddress {
    /// `redis`, `cluster` or `http`, as in the names of the settings.
    pub(super) port: &'static str,
    pub(super) address: String,
    pub(super) error: String,
}

impl Survey {
    /// The servers that answered, with their answers.
    pub(super) fn answers(&self) -> impl Iterator<Item = (&Server, &Answer)> {
        self.servers.iter().filter_map(|server| Some((server, server.answer.as_ref().ok()?)))
    }
}

/// Surveys the cluster of the first seed that answers. If none does, it returns each seed's address
/// and failure.
pub(super) fn take(seeds: &[Node], timeout: Duration) -> Result<Survey, Vec<(String, Silence)>> {
    let at = |address: &str| seeds[0].beside(address.to_owned(), timeout);
    let answers = parallel(seeds, |seed| ask(&at(seed.address())));
    let mut silences = Vec::new();
    for (seed, answer) in seeds.iter().zip(answers) {
        match answer {
            Ok(first) => return Ok(survey_from(&at(seed.address()), first, timeout)),
            Err(silence) => silences.push((seed.address().to_owned(), silence)),
        }
    }
    Err(silences)
}

fn survey_from(seed: &Node, first: Answer, timeout: Duration) -> Survey {
    let mut by_address = BTreeMap::<String, Vec<document::Node>>::new();
    for node in &first.nodes {
        by_address.entry(node.addresses.http.clone()).or_default().push(node.clone());
    }
    let by_address: Vec<_> = by_address.into_iter().collect();
    let mut servers = parallel(&by_address, |(address, nodes)| {
        let client = seed.beside(address.clone(), timeout);
        examine(&client, nodes, &first, timeout)
    });
    let is_listed = |server: &Server| server.nodes.iter().any(|node| node.own);
    if !servers.iter().any(is_listed) {
        // A node that has left or was removed is not among the members that it lists.
        let (address, answer) = (seed.address().to_owned(), Ok(first.clone()));
        servers.push(Server { address, nodes: Vec::new(), answer, closed: Vec::new() });
    }
    let answers = servers.iter().filter_map(|server| server.answer.as_ref().ok());
    let better = answers.filter(|answer| answer.status.nodes_up > first.status.nodes_up);
    let best = better.max_by_key(|answer| answer.status.nodes_up).cloned().unwrap_or(first);
    Survey { best, namespace: get(seed, "/v1/namespaces/0").ok(), servers }
}

/// Asks one server, and tries its client ports.
fn examine(client: &Node, nodes: &[document::Node], first: &Answer, timeout: Duration) -> Server {
    let address = client.address().to_owned();
    let mut closed = Vec::new();
    let mut answer = ask(client).and_then(|answer| {
        let is_expected = nodes.iter().any(|node| node.node == answer.status.node);
        if is_expected { Ok(answer) } else { Err(Silence::Stranger(answer.status.node)) }
    });
    if let Err(silence) = &answer
        && nodes.iter().any(|node| node.own)
    {
        // This is the first node, which has answered at the address that the user gave.
        let error = match silence {
            Silence::Failed(error) | Silence::Tls(error) => error.clone(),
            Silence::Unauthorized | Silence::Stranger(_) => {
                "another server answers there".to_owned()
            }
        };
        closed.push(ClosedAddress { port: "http", address: address.clone(), error });
        answer = Ok(first.clone());
    }
    // A server that is stopping or halted closes its client ports on purpose.
    if answer.as_ref().is_ok_and(|answer| answer.status.ready) {
        let mut ports: Vec<_> = nodes.iter().map(|node| ("redis", &node.addresses.redis)).collect();
        ports.extend(nodes.iter().map(|node| ("cluster", &node.addresses.cluster)));
        ports.dedup();
        let tried = parallel(&ports, |&(port, address)| {
            let error = connect(address, timeout).err()?;
            Some(ClosedAddress { port, address: address.clone(), error })
        });
        closed.extend(tried.into_iter().flatten());
    }
    Server { address, nodes: nodes.to_vec(), answer, closed }
}

fn ask(client: &Node) -> Result<Answer, Silence> {
    // The connection is made by the first request, so that the second one measures the clock more
    // closely.
    let Nodes { nodes } = get(client, "/v1/nodes")?;
    let (sent, began) = (SystemTime::now(), Instant::now());
    let status: Status = get(client, "/v1/status")?;
    let half = began.elapsed() / 2;
    let middle = (sent + half).duration_since(UNIX_EPOCH).unwrap_or_default();
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let clock = status.server.as_ref().map(|server| ClockOffset {
        ahead_ms: server.time_ms.cast_signed().saturating_sub_unsigned(millis(middle)),
        error_ms: millis(half) + 1,
    });
    Ok(Answer { status, nodes, clock })
}

fn get<T: DeserializeOwned>(client: &Node, path: &str) -> Result<T, Silence> {
    let reply = client.probe(path).map_err(|why| match why {
        NoResponse::Tls(error) => Silence::Tls(error),
        NoResponse::Other(error) => Silence::Failed(error),
    })?;
    if reply.status == 400 && String::from_utf8_lossy(&reply.body).contains(":tls-required") {
        return Err(Silence::Tls("it requires TLS; add --tls-ca FILE or --tls".to_owned()));
    }
    if reply.status == 401 {
        return Err(Silence::Unauthorized);
    }
    client.document(&reply).map_err(|trouble| Silence::Failed(trouble.to_string()))
}

/// Opens a TCP connection and closes it again.
fn connect(address: &str, timeout: Duration) -> Result<(), String> {
    let mut last_error = "the name has no address".to_owned();
    for at in address.to_socket_addrs().map_err(|error| error.to_string())? {
        match TcpStream::connect_timeout(&at, timeout) {
            Ok(_stream) => return Ok(()),
            Err(error) => last_error = error.to_string(),
        }
    }
    Err(last_error)
}
