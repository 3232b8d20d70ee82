//! HTTP requests to a server. Each request uses a new connection.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use serde_json::Value;
use ureq::Agent;
use ureq::http::{HeaderMap, Request};

use crate::resp::REPLY_TIMEOUT;

const BODY_BYTES_MAX: u64 = 64 << 20;

/// An HTTP response with any status.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    headers: HeaderMap,
    /// The whole body.
    pub body: Vec<u8>,
}

impl Response {
    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_slice(&self.body)
            .with_context(|| format!("the body is not JSON: {} {}", self.status, self.text()))
    }
}

/// Sends one request. An error status is returned as a response, not as an error.
pub fn request(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<Response> {
    let agent = Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .max_redirects_will_error(false)
        .proxy(None)
        .timeout_global(Some(REPLY_TIMEOUT))
        .build()
        .new_agent();
    let url = format!("http://{address}{}", path.replace('{', "%7B").replace('}', "%7D"));
    let mut request = Request::builder().method(method).uri(&url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = agent.run(request.body(body)?).with_context(|| format!("{method} {url}"))?;
    let (head, mut body) = response.into_parts();
    let body = body.with_config().limit(BODY_BYTES_MAX).read_to_vec()?;
    Ok(Response { status: head.status.as_u16(), headers: head.headers, body })
}

/// Sums the samples of a metric in Prometheus text, or returns `None` if there are none.
///
/// A bare name matches every label set. `name{label="value"}` matches the samples with that label.
pub fn metric_sum(text: &str, selector: &str) -> Option<f64> {
    let (name, wanted) = selector.trim_end_matches('}').split_once('{').unwrap_or((selector, ""));
    let sample = |line: &str| {
        let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let is_match = (labels.is_empty() || labels.starts_with('{'))
            && wanted.split(',').all(|label| labels.contains(label));
        value.parse::<f64>().ok().filter(|_| is_match)
    };
    text.lines().filter_map(sample).reduce(|sum, value| sum + value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_selected_by_name_and_label() {
        let text = "# HELP a x 1\na{k=\"x\",s=\"0\"} 1\na{k=\"y\",s=\"0\"} 2\na_total 4\n";
        assert_eq!(metric_sum(text, "a"), Some(3.0));
        assert_eq!(metric_sum(text, "a{k=\"y\"}"), Some(2.0));
        assert_eq!(metric_sum(text, "a_total"), Some(4.0));
        assert_eq!(metric_sum(text, "a{k=\"z\"}"), None);
    }
}
