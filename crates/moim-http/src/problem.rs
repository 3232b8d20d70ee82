//! Error responses (RFC 9457): one table of problem types, each with its name, title and status.

use hyper::{StatusCode, header};

use super::document::Problem;
use super::reply::{self, HttpReply};

/// A problem to send to the client. It is boxed because it is rare, and part of every handler's
/// result.
pub(super) type Refusal = Box<Problem>;

/// Every kind of problem that this server reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    BadRequest,
    BadContext,
    NotServed,
    TlsRequired,
    Unauthorized,
    Forbidden,
    ForeignOrigin,
    NoSuchKey,
    NoSuchNamespace,
    NoSuchPath,
    NoSuchNode,
    NoSuchUser,
    MethodNotAllowed,
    SlowBody,
    Conflict,
    Locked,
    Gone,
    ConditionFailed,
    NotConsistent,
    NoQuorum,
    NamespaceRefused,
    RingRefused,
    UpgradeRefused,
    UserRefused,
    TooLarge,
    MediaType,
    TooManyRequests,
    Internal,
    Unavailable,
    Overloaded,
    NotReady,
    Timeout,
    DiskFull,
    NamespaceFull,
    Unfinished,
}

impl Kind {
    /// Name, title and status.
    #[expect(clippy::too_many_lines, reason = "a table")]
    const fn facts(self) -> (&'static str, &'static str, StatusCode) {
        match self {
            Self::BadRequest => ("bad-request", "The request is invalid", StatusCode::BAD_REQUEST),
            Self::BadContext => ("bad-context", "The context is invalid", StatusCode::BAD_REQUEST),
            Self::TlsRequired => ("tls-required", "TLS is required", StatusCode::BAD_REQUEST),
            Self::NotServed => {
                ("not-served", "This feature is not supported", StatusCode::BAD_REQUEST)
            }
            Self::Unauthorized => {
                ("unauthorized", "A password is required", StatusCode::UNAUTHORIZED)
            }
            Self::Forbidden => ("forbidden", "The user may not do this", StatusCode::FORBIDDEN),
            Self::ForeignOrigin => {
                ("foreign-origin", "The request comes from another site", StatusCode::FORBIDDEN)
            }
            Self::NoSuchKey => ("no-such-key", "There is no such key", StatusCode::NOT_FOUND),
            Self::NoSuchNamespace => {
                ("no-such-namespace", "There is no such namespace", StatusCode::NOT_FOUND)
            }
            Self::NoSuchPath => ("no-such-path", "There is no such path", StatusCode::NOT_FOUND),
            Self::NoSuchNode => ("no-such-node", "There is no such node", StatusCode::NOT_FOUND),
            Self::NoSuchUser => ("no-such-user", "There is no such user", StatusCode::NOT_FOUND),
            Self::MethodNotAllowed => (
                "method-not-allowed",
                "The path does not allow this method",
                StatusCode::METHOD_NOT_ALLOWED,
            ),
            Self::SlowBody => {
                ("slow-body", "The body did not arrive in time", StatusCode::REQUEST_TIMEOUT)
            }
            Self::Conflict => ("conflict", "The key has siblings", StatusCode::CONFLICT),
            Self::Locked => ("locked", "The lock request was rejected", StatusCode::CONFLICT),
            Self::Gone => ("gone", "The requested state is gone", StatusCode::GONE),
            Self::ConditionFailed => {
                ("condition-failed", "The condition does not hold", StatusCode::PRECONDITION_FAILED)
            }
            Self::NotConsistent => {
                ("not-consistent", "The namespace is not consistent", StatusCode::BAD_REQUEST)
            }
            Self::NoQuorum => {
                ("no-quorum", "No majority of the owners answered", StatusCode::SERVICE_UNAVAILABLE)
            }
            Self::NamespaceRefused => {
                ("namespace-refused", "The namespace change was rejected", StatusCode::CONFLICT)
            }
            Self::RingRefused => {
                ("ring-refused", "The ring change was rejected", StatusCode::CONFLICT)
            }
            Self::UpgradeRefused => {
                ("upgrade-refused", "The upgrade cannot be finished", StatusCode::CONFLICT)
            }
            Self::UserRefused => {
                ("user-refused", "The user change was rejected", StatusCode::CONFLICT)
            }
            Self::TooLarge => {
                ("too-large", "A size limit is exceeded", StatusCode::PAYLOAD_TOO_LARGE)
            }
            Self::MediaType => (
                "media-type",
                "The body's type or encoding is not supported",
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
            ),
            Self::TooManyRequests => (
                "too-many-requests",
                "There are too many requests for one key",
                StatusCode::TOO_MANY_REQUESTS,
            ),
            Self::Internal => {
                ("internal", "Internal server error", StatusCode::INTERNAL_SERVER_ERROR)
            }
            Self::Unavailable => {
                ("unavailable", "Too few replicas answered", StatusCode::SERVICE_UNAVAILABLE)
            }
            Self::Overloaded => {
                ("overloaded", "The node is overloaded", StatusCode::SERVICE_UNAVAILABLE)
            }
            Self::NotReady => {
                ("not-ready", "The node is not ready", StatusCode::SERVICE_UNAVAILABLE)
            }
            Self::Unfinished => {
                ("unfinished", "The batch needs another request", StatusCode::SERVICE_UNAVAILABLE)
            }
            Self::DiskFull => ("disk-full", "The disk is full", StatusCode::INSUFFICIENT_STORAGE),
            Self::NamespaceFull => {
                ("namespace-full", "The namespace is full", StatusCode::INSUFFICIENT_STORAGE)
            }
            Self::Timeout => ("timeout", "The request timed out", StatusCode::GATEWAY_TIMEOUT),
        }
    }

    /// A problem of this kind.
    pub(super) fn because(self, detail: impl Into<String>) -> Refusal {
        let (name, title, status) = self.facts();
        Box::new(Problem {
            kind: format!("urn:moim:problem:{name}"),
            title: title.to_owned(),
            status: status.as_u16(),
            detail: detail.into(),
            ..Problem::default()
        })
    }
}

pub(super) fn status_of(problem: &Problem) -> StatusCode {
    StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// The problem as a response.
pub(super) fn respond(problem: &Problem) -> HttpReply {
    let status = status_of(problem);
    let mut reply = reply::json_with(status, problem);
    reply::set(&mut reply, header::CONTENT_TYPE, "application/problem+json");
    if let Some(seconds) = problem.retry_after_s {
        reply::set(&mut reply, header::RETRY_AFTER, seconds.to_string());
    }
    if status == StatusCode::UNAUTHORIZED {
        reply::set(&mut reply, header::WWW_AUTHENTICATE, "Basic realm=\"moim\", charset=\"UTF-8\"");
    }
    reply
}
