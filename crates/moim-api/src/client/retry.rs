//! Retries requests that a node has rejected for the moment.
//!
//! Clients that all retry at once keep a node from recovering ("Exponential Backoff and Jitter",
//! Brooker 2015). A request is therefore retried at most [`RETRIES_MAX`] times, after a random wait
//! that doubles, and only if the node's error says that a retry may help. An overloaded node
//! chooses the wait itself. A write that may have been applied is never retried, because it could
//! count twice or create a false sibling.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::{Call, Client, Error, Method, Reply};
use crate::document::Problem;

/// The most retries of one request.
const RETRIES_MAX: u32 = 2;

/// The longest wait before the first retry, in milliseconds. It doubles with each retry.
const WAIT_MS: u64 = 200;

impl Client {
    /// Sends a request, and retries it if the node cannot serve at the moment.
    pub fn call_with_retries(&self, call: Call<'_>) -> Result<Reply, Error> {
        for retry in 0..RETRIES_MAX {
            let reply = self.call(call.clone())?;
            let problem = serde_json::from_slice::<Problem>(&reply.body).ok();
            let problem = problem.filter(|_| reply.status == 503);
            match problem.and_then(|problem| wait_ms(&call.method, &problem, retry)) {
                Some(range) => std::thread::sleep(Duration::from_millis(fastrand::u64(range))),
                None => return Ok(reply),
            }
        }
        self.call(call)
    }
}

/// Whether the request's level needs more copies than exist. No replica is missing then, and a
/// retry cannot help.
pub fn is_beyond_copies(problem: &Problem) -> bool {
    problem.needed.is_some() && problem.got == Some(0) && problem.missing.is_empty()
}

/// Returns the range of the wait before a retry, in milliseconds, or `None` if the request must not
/// be retried.
fn wait_ms(method: &Method, problem: &Problem, retry: u32) -> Option<RangeInclusive<u64>> {
    let harmless = *method == Method::GET || problem.maybe_applied == Some(false);
    if !harmless {
        return None;
    }
    match problem.kind.rsplit(':').next()? {
        "overloaded" => {
            let after_ms = u64::from(problem.retry_after_s.unwrap_or(1)) * 1_000;
            Some(after_ms..=after_ms * 3 / 2)
        }
        "unavailable" if is_beyond_copies(problem) => None,
        "unavailable" | "not-ready" => {
            let most_ms = WAIT_MS << retry;
            Some(most_ms / 2..=most_ms)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;

    fn problem(kind: &str, maybe_applied: Option<bool>) -> Problem {
        let kind = format!("urn:moim:problem:{kind}");
        Problem { kind, maybe_applied, retry_after_s: Some(1), ..Problem::default() }
    }

    #[test]
    fn only_harmless_requests_with_temporary_errors_are_retried() {
        let wait = |method: &Method, kind, maybe| wait_ms(method, &problem(kind, maybe), 1);
        assert_eq!(wait(&Method::GET, "unavailable", None), Some(200..=400));
        assert_eq!(wait(&Method::GET, "overloaded", None), Some(1_000..=1_500));
        assert_eq!(wait(&Method::GET, "timeout", None), None);
        assert_eq!(wait(&Method::GET, "stopped", None), None);
        assert_eq!(wait(&Method::PUT, "overloaded", Some(false)), Some(1_000..=1_500));
        assert_eq!(wait(&Method::PUT, "not-ready", Some(false)), Some(200..=400));
        assert_eq!(wait(&Method::PUT, "unavailable", Some(true)), None);
        assert_eq!(wait(&Method::DELETE, "unavailable", None), None);
        let (needed, got) = (Some(4), Some(0));
        let hopeless = Problem { needed, got, ..problem("unavailable", Some(false)) };
        assert_eq!(wait_ms(&Method::PUT, &hopeless, 0), None);
    }

    /// Runs a server that rejects the first `refusals` requests. Returns the final status and the
    /// number of requests.
    fn ask(method: Method, refusals: usize, maybe_applied: bool) -> (u16, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node =
            Client::new(listener.local_addr().unwrap().to_string(), None, Duration::from_mins(1));
        let serving = std::thread::spawn(move || {
            let problem = problem("unavailable", Some(maybe_applied));
            let refusal = serde_json::to_string(&problem).unwrap();
            for request in 1.. {
                let (mut stream, _) = listener.accept().unwrap();
                let mut bytes = [0; 1_024];
                let read = stream.read(&mut bytes).unwrap();
                if read == 0 || bytes.starts_with(b"POST") {
                    return request - 1;
                }
                let (status, body) = if request > refusals { (200, "") } else { (503, &*refusal) };
                let length = body.len();
                write!(
                    stream,
                    "HTTP/1.1 {status} x\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
                )
                .unwrap();
            }
            unreachable!("it answers for ever")
        });
        let path = "/v1/kv/0/k".to_owned();
        let reply = node.call_with_retries(Call { method, path, ..Call::default() }).unwrap();
        // Ends the server.
        drop(node.call(Call { method: Method::POST, path: "/".to_owned(), ..Call::default() }));
        (reply.status, serving.join().unwrap())
    }

    #[test]
    fn a_budget_of_three_requests_is_kept() {
        assert_eq!(ask(Method::GET, 1, false), (200, 2));
        assert_eq!(ask(Method::GET, 9, false), (503, 3));
        assert_eq!(ask(Method::PUT, 9, true), (503, 1), "it may have been done");
    }
}
