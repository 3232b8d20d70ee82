//! Rejects requests that pages of other sites send through a browser.
//!
//! A browser can reach its user's private network. A page of another site could therefore write to
//! this server (`Origin` names that site), or make its own host name resolve to this server (`Host`
//! names that site). Both are rejected. Other programs do not send a browser's headers and are not
//! affected.

use hyper::header::{self, HeaderMap, HeaderName};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;

use super::problem::{Kind, Refusal};

/// A guard's inputs other than the request.
#[derive(Debug)]
pub(super) struct Gate<'a> {
    /// Whether the request needed a password, which a page of another site does not have.
    pub(super) has_password: bool,
    /// This server's host names.
    pub(super) hosts: &'a [String],
    /// HTTP addresses of the cluster's members.
    pub(super) members: &'a [String],
}

impl Gate<'_> {
    /// Checks a request's host and origin. The error explains a rejection.
    pub(super) fn check(&self, request: &Parts) -> Result<(), Refusal> {
        let host = text(&request.headers, header::HOST)
            .or_else(|| request.uri.authority().map(Authority::as_str));
        let origin = text(&request.headers, header::ORIGIN);
        if !self.has_password
            && is_browser(&request.headers)
            && !host.is_some_and(|at| self.is_ours(at))
        {
            return Err(Kind::ForeignOrigin.because(
                "a browser, or a program that sends a browser's headers (Accept-Language), used a host name that this \
                 server does not advertise; use its IP address, or set node.advertise_client to that name",
            ));
        }
        let Some(origin) = origin else { return Ok(()) };
        let site = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
        if site.is_some() && site == host {
            return Ok(());
        }
        if !request.method.is_safe() {
            return Err(Kind::ForeignOrigin.because(format!(
                "a page of {origin} tried to change data; only this server's own pages may do that"
            )));
        }
        // The reply has no CORS header, so the browser hides it from the other site.
        Ok(())
    }

    fn is_ours(&self, host: &str) -> bool {
        let name = host_name(host);
        let address = name.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok();
        let known = |other: &str| name.eq_ignore_ascii_case(host_name(other));
        address
            || name.eq_ignore_ascii_case("localhost")
            || self.hosts.iter().any(|ours| known(ours))
            || self.members.iter().any(|member| known(member))
    }
}

/// Whether the headers look like a browser's. Browsers always send one of these, and other programs rarely do.
pub(super) fn is_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ORIGIN)
        || headers.contains_key("sec-fetch-site")
        || text(headers, header::USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"))
        // A same-site request over plain HTTP has neither of the first two headers, and a page can
        // change its user agent. It cannot omit this header. Node.js sends it too, but together
        // with a header that browsers reserve for HTTPS and pages cannot set.
        || (headers.contains_key(header::ACCEPT_LANGUAGE)
            && !headers.contains_key("sec-fetch-mode"))
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// The host of `host:port`.
fn host_name(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    fn check(gate: &Gate<'_>, method: &str, headers: &[(&str, &str)]) -> Result<(), Refusal> {
        let mut request = Request::builder().method(method).uri("/v1/status");
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        gate.check(&request.body(()).unwrap().into_parts().0)
    }

    const OPEN: Gate<'_> = Gate { has_password: false, hosts: &[], members: &[] };

    #[test]
    fn programs_pass_under_any_name() {
        assert_eq!(check(&OPEN, "PUT", &[("host", "moim.internal:7379")]), Ok(()));
        assert_eq!(check(&OPEN, "GET", &[]), Ok(()));
        let node_js = [
            ("host", "moim.internal:7379"),
            ("accept-language", "*"),
            ("sec-fetch-mode", "cors"),
            ("user-agent", "node"),
        ];
        assert_eq!(check(&OPEN, "GET", &node_js), Ok(()));
    }

    #[test]
    fn pages_of_other_sites_change_nothing() {
        let site = ("origin", "http://evil.example");
        assert_eq!(
            check(&OPEN, "PUT", &[("host", "127.0.0.1:7379"), site]).unwrap_err().status,
            403
        );
        assert_eq!(
            check(&OPEN, "POST", &[("host", "localhost:7379"), ("origin", "null")])
                .unwrap_err()
                .status,
            403
        );
        let own = [("host", "localhost:7379"), ("origin", "http://localhost:7379")];
        assert_eq!(check(&OPEN, "PUT", &own), Ok(()));
    }

    #[test]
    fn a_name_that_is_not_ours_is_refused_to_browsers() {
        let rebound = [("host", "evil.example:7379"), ("origin", "http://evil.example:7379")];
        assert_eq!(check(&OPEN, "PUT", &rebound).unwrap_err().status, 403);
        let reading = [("host", "evil.example:7379"), ("user-agent", "Mozilla/5.0")];
        assert_eq!(check(&OPEN, "GET", &reading).unwrap_err().status, 403);
        // A page can change the user agent.
        let disguised =
            [reading[0], ("user-agent", "curl/8"), ("accept-language", "*"), ("accept", "*/*")];
        assert_eq!(check(&OPEN, "GET", &disguised).unwrap_err().status, 403);
        let hosts = ["evil.example".to_owned()];
        let known = Gate { hosts: &hosts, ..OPEN };
        assert_eq!(check(&known, "GET", &reading), Ok(()));
    }
}
