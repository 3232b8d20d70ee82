//! Sends requests to the other servers on behalf of a client.
//!
//! A request carries the client's own credentials, so the other server applies that user's rules.
//! It uses TLS if the client did. Without TLS, nothing proves who listens at the address of a member
//! that is away, so credentials are sent only to members that have a peer connection to this node.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use moim_api::client::{Call, Client, Error, parallel};
use moim_api::doctor::{Silence, Source};
use moim_api::document::{self, Problem};
use moim_tls::rustls::ClientConfig;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use crate::http::plain::Unencrypted;
use crate::http::problem::{Kind, Refusal};
use crate::http::site::Site;

/// The timeout for each request.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The number of servers that are asked at the same time.
const PARALLEL_MAX: usize = 32;

/// The limit on each response. A list of 1,000 members takes about 600 KB.
const RESPONSE_BYTES_MAX: u64 = 8 << 20;

/// The credentials and the TLS configuration for the requests of one client.
pub(super) struct Access {
    authorization: Option<HeaderValue>,
    tls: Option<Arc<ClientConfig>>,
    timeout: Duration,
}

/// A client of one other server.
pub(super) struct ServerClient {
    client: Client,
    is_password_withheld: bool,
}

impl Access {
    pub(super) fn of(site: &Site, request: &Parts) -> Self {
        let is_encrypted = request.extensions.get::<Unencrypted>().is_none();
        Self {
            authorization: request.headers.get(header::AUTHORIZATION).cloned(),
            tls: site.context.transport.dialing_config().filter(|_| is_encrypted),
            timeout: TIMEOUT,
        }
    }

    /// Returns a client of the server at `address`, which runs `nodes`.
    pub(super) fn client(&self, address: &str, nodes: &[document::Node]) -> ServerClient {
        let is_trusted = self.tls.is_some() || nodes.iter().any(|node| node.state != "unreachable");
        let client = Client::new(address.to_owned(), None, self.timeout)
            .with_tls(self.tls.clone())
            .with_authorization(self.authorization.clone().filter(|_| is_trusted))
            .with_reply_limit(RESPONSE_BYTES_MAX);
        ServerClient { client, is_password_withheld: !is_trusted }
    }
}

impl Source for ServerClient {
    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Silence> {
        let call = Call { path: path.to_owned(), ..Call::default() };
        let reply = self.client.call(call).map_err(|error| silence(&error))?;
        let problem = || serde_json::from_slice::<Problem>(&reply.body).unwrap_or_default();
        match reply.status {
            200 => serde_json::from_slice(&reply.body)
                .map_err(|_invalid| Silence::Failed("its answer is not valid".to_owned())),
            401 if self.is_password_withheld => Err(Silence::PasswordWithheld),
            401 => Err(Silence::Unauthorized),
            400 if problem().kind.ends_with(":tls-required") => {
                Err(Silence::Tls("it requires TLS; use https://".to_owned()))
            }
            status => Err(Silence::Failed(format!("it answered with status {status}"))),
        }
    }
}

fn silence(error: &Error) -> Silence {
    match error {
        Error::Timeout(_) => Silence::Failed("the request timed out".to_owned()),
        Error::Io(io) => match moim_tls::tls_error(io) {
            Some(error) => Silence::Tls(moim_tls::explain(error)),
            None => Silence::Failed(io.to_string()),
        },
        other => Silence::Failed(other.to_string()),
    }
}

/// Calls `ask` with the address and the nodes of each server. It blocks.
pub(super) fn in_parallel<R: Send>(
    servers: &[(String, Vec<document::Node>)],
    ask: impl Fn(&str, &[document::Node]) -> R + Sync,
) -> Vec<R> {
    parallel(servers, PARALLEL_MAX, |(address, nodes)| ask(address, nodes))
}

/// Runs blocking work on a new thread. A server that stops would wait for `spawn_blocking`, and so
/// for the timeouts of the requests.
pub(super) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    let failed = |why: String| Kind::Internal.because(format!("failed to ask the servers: {why}"));
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("overview".to_owned());
    thread.spawn(move || drop(done.send(work()))).map_err(|error| failed(error.to_string()))?;
    result.await.map_err(|error| failed(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    /// Asks a server that rejects every password. Returns the result and whether the server
    /// received the credentials.
    fn ask_member(state: &str) -> (Result<(), Silence>, bool) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            stream.write_all(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n").unwrap();
            head.contains("Bearer s3cret")
        });
        let authorization = Some(HeaderValue::from_static("Bearer s3cret"));
        let node = document::Node { state: state.to_owned(), ..document::Node::default() };
        let access = Access { authorization, tls: None, timeout: Duration::from_mins(3) };
        let client = access.client(&address, &[node]);
        (client.get("/v1/status"), server.join().unwrap())
    }

    #[test]
    fn without_tls_only_connected_members_get_the_credentials() {
        assert_eq!(ask_member("up"), (Err(Silence::Unauthorized), true));
        assert_eq!(ask_member("unreachable"), (Err(Silence::PasswordWithheld), false));
    }
}
