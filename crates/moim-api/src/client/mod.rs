//! A blocking HTTP client for one node.
//!
//! [`Client::call`] sends a request once, and [`Client::call_with_retries`] retries it where that
//! is safe. Both return every response, whatever its status. An [`Error`] means that there was no
//! response.

mod objects;
mod parallel;
mod retry;
mod tls;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use moim_tls::rustls::ClientConfig;
use ureq::Agent;
pub use ureq::Error;
use ureq::http::Request;
pub use ureq::http::{HeaderMap, Method};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{Connector as _, TcpConnector};

pub use self::objects::{Page, PageRequest, RequestError};
pub use self::parallel::parallel;
pub use self::retry::is_beyond_copies;
use crate::percent;

/// The timeout for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A request's timeout grows by this much for each MiB of its body.
const EXTRA_PER_MIB: Duration = Duration::from_secs(2);

/// The limit on a response's body. It leaves room for siblings of the largest values.
const REPLY_BYTES_MAX: u64 = 2 << 30;

/// The limit on a response's headers. A causal context can be long.
const REPLY_HEAD_BYTES_MAX: usize = 1 << 20;

/// A client of the node at one address.
pub struct Client {
    agent: Agent,
    tls: Option<Arc<ClientConfig>>,
    address: String,
    user: Option<String>,
    password: Option<String>,
    reply_bytes_max: u64,
    /// How far the node's clock is ahead of this machine's clock.
    clock_offset_ms: AtomicI64,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("address", &self.address).finish_non_exhaustive()
    }
}

/// A request.
#[derive(Clone, Debug, Default)]
pub struct Call<'a> {
    /// The method; `GET` by default.
    pub method: Method,
    /// The percent-encoded path and query, as [`path`] builds them.
    pub path: String,
    /// The value of the header `X-Moim-Context`.
    pub context: Option<&'a str>,
    /// A bearer token, for a client that has no password.
    pub token: Option<&'a str>,
    /// The value of the header [`RESTORE_HEADER`](crate::record::RESTORE_HEADER).
    pub restore_position: Option<u64>,
    /// Whether to send the header [`DEADLINE_HEADER`](crate::record::DEADLINE_HEADER).
    pub has_deadline: bool,
    /// Whether to send the header [`PARTS_HEADER`](crate::record::PARTS_HEADER).
    pub accepts_parts: bool,
    /// Whether to send `If-None-Match: *`.
    pub only_creates: bool,
    /// The body.
    pub body: Vec<u8>,
}

/// A response.
#[derive(Debug)]
pub struct Reply {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Vec<u8>,
}

impl Client {
    /// A client of the node at `HOST:PORT`. The timeout applies to each whole request.
    pub fn new(address: String, password: Option<String>, timeout: Duration) -> Self {
        let agent = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .max_redirects_will_error(false)
            // A proxy in the environment is meant for the web, not for the cluster's network.
            .proxy(None)
            .user_agent(concat!("moim/", env!("CARGO_PKG_VERSION")))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_global(Some(timeout))
            .max_response_header_size(REPLY_HEAD_BYTES_MAX)
            .build()
            .new_agent();
        Self {
            agent,
            tls: None,
            address,
            user: None,
            password,
            reply_bytes_max: REPLY_BYTES_MAX,
            clock_offset_ms: AtomicI64::new(0),
        }
    }

    /// Logs in as this user. With `None`, the user is `default`.
    #[must_use]
    pub fn with_user(self, user: Option<String>) -> Self {
        Self { user, ..self }
    }

    /// Rejects responses whose body has more bytes than this.
    #[must_use]
    pub fn with_reply_limit(self, reply_bytes_max: u64) -> Self {
        Self { reply_bytes_max, ..self }
    }

    /// The user, unless it is `default`.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Makes the client use HTTPS with this configuration, if there is one.
    #[must_use]
    pub fn with_tls(self, tls: Option<Arc<ClientConfig>>) -> Self {
        let Some(config) = &tls else { return self };
        let connector = TcpConnector::default().chain(tls::TlsConnector(Arc::clone(config)));
        let agent =
            Agent::with_parts(self.agent.config().clone(), connector, DefaultResolver::default());
        Self { agent, tls, ..self }
    }

    /// The TLS configuration, if the client uses HTTPS.
    pub fn tls(&self) -> Option<&Arc<ClientConfig>> {
        self.tls.as_ref()
    }

    /// The node's address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Whether this client's password may go to a member's advertised addresses. Without TLS, a stranger may have taken the
    /// addresses of a member that is down.
    pub fn may_log_in_at(&self, member: &crate::document::Node) -> bool {
        self.tls().is_some() || self.password().is_none() || member.own || member.state == "up"
    }

    /// The password that is sent with each request.
    pub fn password(&self) -> Option<&str> {
        self.password.as_deref()
    }

    /// Sends a request once.
    pub fn call(&self, call: Call<'_>) -> Result<Reply, Error> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let mut request = Request::builder()
            .method(call.method)
            .uri(format!("{scheme}://{}{}", self.address, call.path));
        if self.user.is_some() || self.password.is_some() {
            request = request.header("Authorization", login(self.user(), self.password()));
        }
        if let Some(token) = call.token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        if let Some(position) = call.restore_position {
            request = request.header(crate::record::RESTORE_HEADER, position);
        }
        if let Some(context) = call.context {
            request = request.header("X-Moim-Context", context);
        }
        if call.only_creates {
            request = request.header("If-None-Match", "*");
        }
        let extra = EXTRA_PER_MIB * u32::try_from(call.body.len() >> 20).unwrap_or(u32::MAX);
        let timeout = self.agent.config().timeouts().global.map(|it| it.saturating_add(extra));
        if call.accepts_parts {
            request = request.header(crate::record::PARTS_HEADER, "true");
        }
        if let Some(timeout) = timeout.filter(|_| call.has_deadline) {
            let node_ms = now_ms().saturating_add(self.clock_offset_ms.load(Ordering::Relaxed));
            let deadline_ms = node_ms.saturating_add(millis(timeout)).max(0);
            request = request.header(crate::record::DEADLINE_HEADER, deadline_ms.to_string());
        }
        let request = request.body(call.body).map_err(Error::Http)?;
        let request = self.agent.configure_request(request).timeout_global(timeout).build();
        let (head, mut body) = self.agent.run(request)?.into_parts();
        let body = body.with_config().limit(self.reply_bytes_max).read_to_vec()?;
        let reply = Reply { status: head.status.as_u16(), headers: head.headers, body };
        if let Some(Ok(node_ms)) = reply.header(crate::record::TIME_HEADER).map(str::parse::<i64>) {
            self.clock_offset_ms.store(node_ms.saturating_sub(now_ms()), Ordering::Relaxed);
        }
        Ok(reply)
    }
}

/// This machine's time in Unix milliseconds.
fn now_ms() -> i64 {
    millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

impl Reply {
    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

/// The `Authorization` header. Basic authentication can carry a password that is not ASCII.
fn login(user: Option<&str>, password: Option<&str>) -> String {
    let pair = format!("{}:{}", user.unwrap_or("default"), password.unwrap_or_default());
    format!("Basic {}", STANDARD.encode(pair))
}

/// Builds a path below `/v1` with a query. Parameters without a value are omitted.
pub fn path(parts: &[&[u8]], parameters: &[(&str, Option<&str>)]) -> String {
    let mut path = String::from("/v1");
    for part in parts {
        path.push('/');
        path.push_str(&percent::encode(part));
    }
    let given = parameters.iter().filter_map(|(name, value)| Some((name, (*value)?)));
    for (at, (name, value)) in given.enumerate() {
        path.push(if at == 0 { '?' } else { '&' });
        path.push_str(name);
        path.push('=');
        path.push_str(&percent::encode(value.as_bytes()));
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_encoded() {
        let parameters = [("r", None), ("ttl", Some("30m")), ("prefix", Some("a&b"))];
        assert_eq!(
            path(&[b"kv", b"0", b"a/\xff"], &parameters),
            "/v1/kv/0/a%2F%FF?ttl=30m&prefix=a%26b"
        );
        assert_eq!(path(&[b"status"], &[]), "/v1/status");
    }
}
