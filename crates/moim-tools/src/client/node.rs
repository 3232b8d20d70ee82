//! The node that a command talks to.

use std::io::ErrorKind;
use std::net::{Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

pub use moim_api::client::{Call, Reply};
use moim_api::client::{Client, Error, is_beyond_copies};
use moim_api::document::Problem;
use moim_tls::rustls::ClientConfig;
use serde::de::DeserializeOwned;

use crate::ending::{Ending, Trouble};
use crate::options::{ADDRESS_DEFAULT, ADDRESS_DEV, Connection};
use crate::print;

/// The timeout of a request. It exceeds any `--timeout`, so that the node's own error arrives first.
const REQUEST_PATIENCE: Duration = Duration::from_secs(70);

/// How long a node in a list has to answer before the next one is tried.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

const PORT_OF_MOIM: u16 = 7379;
const PORT_OF_HTTP: u16 = 80;
const PORT_OF_HTTPS: u16 = 443;

/// The reason why a request got no response.
#[derive(Debug)]
pub enum NoResponse {
    /// The TLS handshake failed.
    Tls(String),
    /// The request failed for another reason.
    Other(String),
}

/// A client of one node's HTTP API.
#[derive(Debug)]
pub struct Node {
    client: Client,
    json: bool,
}

impl Node {
    /// Returns a node for a command on the cluster. From a list, it takes the first node that is
    /// ready, or else the first that answers.
    pub fn choose(connection: &Connection) -> Result<Self, Trouble> {
        let mut nodes = Self::listed(connection)?;
        if nodes.len() == 1 {
            return Ok(nodes.remove(0));
        }
        let mut fallback = None;
        for (index, node) in nodes.iter().enumerate() {
            match node.beside(node.address().to_owned(), PROBE_TIMEOUT).probe("/readyz") {
                Ok(reply) if reply.status == 200 => return Ok(nodes.remove(index)),
                // The command's own request explains a failed handshake.
                Ok(_) | Err(NoResponse::Tls(_)) => fallback = fallback.or(Some(index)),
                Err(NoResponse::Other(_)) => {}
            }
        }
        // A server that was too slow for the probe may still answer the command.
        let fallback = fallback.or_else(|| nodes.iter().position(|it| listens(it.address())));
        Ok(nodes.remove(fallback.unwrap_or(0)))
    }

    /// Returns the node for a command about one server. No other server may answer in its place.
    pub(crate) fn single(connection: &Connection) -> Result<Self, Trouble> {
        let mut nodes = Self::listed(connection)?;
        if nodes.len() > 1 {
            let why = "this command is about one server, so name only that one with --addr";
            return Err(nodes[0].as_asked(Trouble::usage(why)));
        }
        Ok(nodes.remove(0))
    }

    /// Returns the nodes that the command line names, or a default one on this machine.
    pub(crate) fn listed(connection: &Connection) -> Result<Vec<Self>, Trouble> {
        let password = connection.secret()?;
        let open = |text: Option<&str>| {
            let address = match text {
                Some(text) => host_and_port(text).map_err(Trouble::usage)?,
                None => default_address(),
            };
            let client = Client::new(address, password.clone(), REQUEST_PATIENCE)
                .with_user(connection.user.clone())
                .with_tls(connection.tls.config(text)?);
            Ok(Self { client, json: connection.output.json })
        };
        match &connection.addr {
            Some(list) => list.split(',').map(Some).map(open).collect(),
            None => Ok(vec![open(None)?]),
        }
    }

    /// The node at this address.
    pub fn at(address: String, patience: Duration) -> Self {
        Self { client: Client::new(address, None, patience), json: false }
    }

    /// Uses TLS with this configuration, if there is one.
    pub(crate) fn with_tls(self, tls: Option<Arc<ClientConfig>>) -> Self {
        Self { client: self.client.with_tls(tls), ..self }
    }

    /// Another node of the same cluster, asked with the same password and TLS settings.
    #[must_use]
    pub fn beside(&self, address: String, patience: Duration) -> Self {
        let password = self.client.password().map(str::to_owned);
        let user = self.user().map(str::to_owned);
        Self { client: Client::new(address, password, patience).with_user(user), json: false }
            .with_tls(self.client.tls().cloned())
    }

    /// A member at its advertised address. It gets the password only if that is safe.
    pub(crate) fn member(&self, member: &moim_api::document::Node, patience: Duration) -> Self {
        let address = member.addresses.http.clone();
        if self.client.may_log_in_at(member) {
            return self.beside(address, patience);
        }
        Self { client: Client::new(address, None, patience), json: false }
    }

    /// Another node of the same cluster, asked in the same way.
    pub(crate) fn like(&self, address: String) -> Self {
        self.like_within(address, REQUEST_PATIENCE)
    }

    /// As [`Self::like`], with another timeout.
    pub(crate) fn like_within(&self, address: String, timeout: Duration) -> Self {
        Self { json: self.json, ..self.beside(address, timeout) }
    }

    /// The HTTP client, with the address, credentials and TLS settings.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The password that requests carry.
    pub(crate) fn password(&self) -> Option<&str> {
        self.client.password()
    }

    /// The user that asks, unless it is `default`.
    pub(crate) fn user(&self) -> Option<&str> {
        self.client.user()
    }

    /// The node's HTTP address.
    pub(crate) fn address(&self) -> &str {
        self.client.address()
    }

    /// Whether to print JSON.
    pub(crate) fn json(&self) -> bool {
        self.json
    }

    /// Sends a request, and returns the response whatever its status.
    pub fn call(&self, call: Call<'_>) -> Result<Reply, Trouble> {
        self.client.call(call).map_err(|error| self.as_asked(self.unreachable(&error)))
    }

    /// Sends a `GET` request. A failure is described without the address and without advice.
    pub fn probe(&self, path: &str) -> Result<Reply, NoResponse> {
        let reply = self.client.call(Call { path: path.to_owned(), ..Call::default() });
        reply.map_err(|error| match error {
            Error::Timeout(_) => NoResponse::Other("the request timed out".to_owned()),
            Error::Io(io) => match moim_tls::tls_error(&io) {
                Some(error) => NoResponse::Tls(crate::tls::describe(error)),
                None => NoResponse::Other(io.to_string()),
            },
            other => NoResponse::Other(other.to_string()),
        })
    }

    /// Sends a request, and retries it while the node is briefly unable to serve it.
    pub(crate) fn call_again(&self, call: Call<'_>) -> Result<Reply, Trouble> {
        self.client.call_with_retries(call).map_err(|error| self.as_asked(self.unreachable(&error)))
    }

    /// Formats a local error as JSON if `--json` was given.
    pub(crate) fn as_asked(&self, trouble: Trouble) -> Trouble {
        trouble.for_output(self.json)
    }

    /// Fetches a document.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Trouble> {
        self.document(&self.call(Call { path: path.to_owned(), ..Call::default() })?)
    }

    /// The document that a reply carries.
    pub fn document<T: DeserializeOwned>(&self, reply: &Reply) -> Result<T, Trouble> {
        if !matches!(reply.status, 200..=202) {
            return Err(self.refused(reply));
        }
        serde_json::from_slice(&reply.body).map_err(|error| {
            Trouble::failed(format!(
                "{} gave an answer that this program does not understand ({error}): are both of the same version?",
                self.address()
            ))
        })
    }

    /// Converts an error response to the command's failure.
    pub(crate) fn refused(&self, reply: &Reply) -> Trouble {
        let Ok(mut problem) = serde_json::from_slice::<Problem>(&reply.body) else {
            let status = reply.status;
            return Trouble::failed(format!(
                "{} answered {status}: is it a Moim node?",
                self.address()
            ));
        };
        if problem.status == 401 {
            self.how_to_log_in().clone_into(&mut problem.detail);
        }
        if problem.kind.ends_with(":tls-required") {
            "add --tls-ca FILE, or --tls if the system trusts the node's certificate"
                .clone_into(&mut problem.detail);
        }
        let trouble = Trouble::new(ending(&problem), words(&problem));
        if self.json {
            trouble.in_json(serde_json::to_string(&problem).expect("it came as JSON"))
        } else {
            trouble
        }
    }

    /// Returns advice in terms of flags. The node's own advice names an HTTP header.
    fn how_to_log_in(&self) -> &'static str {
        match self.client.password() {
            None => "name a file that holds it with --password-file, or set MOIM_PASSWORD",
            Some(_) if self.user().is_some() => {
                "the name from --user or MOIM_USER or the password is wrong, or the user is off"
            }
            Some(_) => "the one from --password-file or MOIM_PASSWORD is not this node's",
        }
    }

    fn unreachable(&self, error: &Error) -> Trouble {
        let address = self.address();
        if let Error::Io(io) = error
            && let Some(error) = moim_tls::tls_error(io)
        {
            let why = print::visible(crate::tls::describe(error).as_bytes());
            return Trouble::failed(format!("TLS with {address} failed: {why}"));
        }
        match error {
            Error::Io(io) if io.kind() == ErrorKind::ConnectionRefused => Trouble::new(
                Ending::Unavailable,
                format!(
                    "nothing listens at {address}: name any running node with --addr or MOIM_ADDR, or start one \
                     (`moim dev` starts three for a trial)"
                ),
            ),
            Error::Timeout(_) => {
                Trouble::new(Ending::Unavailable, format!("{address} gave no answer ({error})"))
            }
            // The address was validated earlier, so the path is at fault.
            Error::Http(_) => Trouble::usage(format!(
                "this cannot be asked over HTTP ({error}): keys that are too long for it go over the Redis port"
            )),
            Error::BadUri(_) => Trouble::usage(format!(
                "'{address}' is no address: HOST:PORT is expected ({error})"
            )),
            Error::HostNotFound => Trouble::usage(format!("there is no host for '{address}'")),
            Error::Io(io) if io.kind() == ErrorKind::BrokenPipe => Trouble::new(
                Ending::Unavailable,
                format!("{address} closed the connection before it had the whole request"),
            ),
            // A Redis port closes the connection of an HTTP client without a reply.
            _ => Trouble::new(
                Ending::Unavailable,
                format!(
                    "no answer from {address}: {error}. The node may have stopped. Otherwise check that this is the \
                     HTTP address of a node, as `moim dev status` or node.listen_http show it"
                ),
            ),
        }
    }
}

/// Parses one address of `--addr`. A bare host has Moim's port, and a URL without a port has the port of its scheme.
fn host_and_port(text: &str) -> Result<String, String> {
    let expected =
        || format!("'{text}' is no address: HOST:PORT is expected, as {ADDRESS_DEFAULT}");
    let address = text.trim();
    let (scheme, address) = match address.split_once("://") {
        Some((scheme, rest)) => (scheme, rest.trim_end_matches('/')),
        None => ("http", address),
    };
    let scheme_port = match scheme.to_ascii_lowercase().as_str() {
        "http" => PORT_OF_HTTP,
        "https" => PORT_OF_HTTPS,
        _ => {
            return Err(format!(
                "'{text}' begins with {scheme}://, and this command needs a node's HTTP address"
            ));
        }
    };
    let is_of_host = |letter: char| letter.is_ascii_graphic() && !"/@?#".contains(letter);
    if address.is_empty() || !address.chars().all(is_of_host) {
        return Err(expected());
    }
    if address.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!(
            "'{address}' has no host: HOST:PORT is expected, such as 127.0.0.1:{address}"
        ));
    }
    let port = if text.contains("://") { scheme_port } else { PORT_OF_MOIM };
    let with_port = |host: &str| format!("{host}:{port}");
    if address.parse::<Ipv6Addr>().is_ok() {
        return Ok(with_port(&format!("[{address}]")));
    }
    match address.rsplit_once(':') {
        Some((host, _)) if host.starts_with('[') && !host.ends_with(']') => Ok(with_port(address)),
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => {
            Ok(address.to_owned())
        }
        Some(_) => Err(expected()),
        None => Ok(with_port(address)),
    }
}

/// Chooses a node on this machine. A development cluster in another directory is announced, because the user may not
/// expect it.
fn default_address() -> String {
    if listens(ADDRESS_DEFAULT) {
        return ADDRESS_DEFAULT.to_owned();
    }
    crate::dev::first_address().unwrap_or_else(|| {
        if !listens(ADDRESS_DEV) {
            return ADDRESS_DEFAULT.to_owned();
        }
        print::note(&format!("using the cluster of `moim dev` at {ADDRESS_DEV}"));
        ADDRESS_DEV.to_owned()
    })
}

/// Whether something accepts connections there.
pub(crate) fn listens(address: &str) -> bool {
    let found: Vec<SocketAddr> = address.to_socket_addrs().map_or_default(Iterator::collect);
    found.iter().any(|at| TcpStream::connect_timeout(at, Duration::from_millis(300)).is_ok())
}

fn ending(problem: &Problem) -> Ending {
    match problem.status {
        404 if problem.kind.ends_with(":no-such-key") => Ending::NotFound,
        409 if problem.kind.ends_with(":conflict") => Ending::Siblings,
        429 | 503 | 504 | 507 => Ending::Unavailable,
        _ => Ending::Failed,
    }
}

fn words(problem: &Problem) -> String {
    // The detail can contain names that users chose.
    let detail = print::visible(problem.detail.as_bytes());
    // The title would say that too few replicas answered, but none was asked.
    if is_beyond_copies(problem) {
        return detail;
    }
    if ending(problem) == Ending::NotFound {
        return problem.title.clone();
    }
    let detail = detail
        .replace("with GET /v1/namespaces", "with `moim namespace list`")
        .replace("with GET /v1/ring/change", "with `moim status`")
        .replace("with GET /v1/upgrade", "with `moim upgrade status`");
    let again = problem
        .retry_after_s
        .map_or(String::new(), |seconds| format!(" (try again in {seconds} s)"));
    format!("{}: {detail}{again}", problem.title)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_have_their_exit_codes() {
        for (status, kind, expected) in [
            (404, "no-such-key", Ending::NotFound),
            (404, "no-such-namespace", Ending::Failed),
            (409, "conflict", Ending::Siblings),
            (409, "read-only", Ending::Failed),
            (413, "too-large", Ending::Failed),
            (429, "too-many-requests", Ending::Unavailable),
            (503, "unavailable", Ending::Unavailable),
            (504, "timeout", Ending::Unavailable),
            (507, "disk-full", Ending::Unavailable),
        ] {
            let kind = format!("urn:moim:problem:{kind}");
            let problem = Problem { kind, status, ..Problem::default() };
            assert_eq!(ending(&problem), expected, "{problem:?}");
        }
    }

    #[test]
    fn an_address_may_have_a_scheme_or_lack_a_port() {
        for (text, meant) in [
            ("10.0.0.1:7379", "10.0.0.1:7379"),
            ("10.0.0.1", "10.0.0.1:7379"),
            ("node-1.shop", "node-1.shop:7379"),
            (" http://127.0.0.1:8001/ ", "127.0.0.1:8001"),
            ("HTTP://node-1", "node-1:80"),
            ("[::1]:8001", "[::1]:8001"),
            ("[::1]", "[::1]:7379"),
            ("::1", "[::1]:7379"),
        ] {
            assert_eq!(host_and_port(text).as_deref(), Ok(meant), "{text}");
        }
        for wrong in [
            "",
            " ",
            "no address",
            "노드:1",
            "8001",
            ":7379",
            "node:http",
            "node:70000",
            "http://",
            "node:1/v1/status",
        ] {
            assert!(host_and_port(wrong).unwrap_err().contains("HOST:PORT"), "{wrong}");
        }
        assert_eq!(host_and_port("https://node/").as_deref(), Ok("node:443"));
        assert!(host_and_port("redis://node:1").unwrap_err().contains("HTTP address"));
    }

    #[test]
    fn the_error_for_a_missing_password_says_where_to_put_it() {
        let detail = "send Authorization: Bearer PASSWORD".to_owned();
        let problem = Problem { status: 401, detail, ..Problem::default() };
        let body = serde_json::to_vec(&problem).unwrap();
        let reply = Reply { status: 401, headers: moim_api::client::HeaderMap::new(), body };
        let mut node = Node::at("n:1".to_owned(), Duration::from_secs(1));
        let none = node.refused(&reply);
        assert!(none.words().contains("--password-file, or set MOIM_PASSWORD"), "{none}");
        node.client = Client::new("n:1".to_owned(), Some("guess".to_owned()), REQUEST_PATIENCE);
        let wrong = node.refused(&reply);
        assert!(wrong.words().contains("--password-file or MOIM_PASSWORD is not"), "{wrong}");
    }

    #[test]
    fn a_key_that_is_too_long_for_http_is_not_reported_as_a_wrong_address() {
        let node = Node::at("127.0.0.1:1".to_owned(), Duration::from_secs(1));
        let path = format!("/v1/kv/0/{}", "k".repeat(70_000));
        let trouble = node.get::<serde_json::Value>(&path).unwrap_err();
        assert!(trouble.words().contains("over the Redis port"), "{trouble}");
    }

    #[test]
    fn a_node_that_is_not_there_is_named() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let node = Node::at(free.to_string(), Duration::from_secs(1));
        let trouble = node.get::<serde_json::Value>("/v1/status").unwrap_err();
        assert_eq!(trouble.ending, Ending::Unavailable);
        assert!(trouble.words().contains(&format!("nothing listens at {free}")), "{trouble}");
    }
}
