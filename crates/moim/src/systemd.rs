//! Reports the server's state to systemd, for units with `Type=notify` (see `sd_notify(3)`).
//!
//! A thread polls the server's own probes. It sends `READY=1` when `/readyz` succeeds, and until then
//! the reason why it fails. If the unit has `WatchdogSec=`, the thread then sends `WATCHDOG=1` unless
//! the server hangs or has halted.
//!
//! `NOTIFY_SOCKET` must be a path, as it is in a unit. `sd_notify` does not support abstract sockets.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::thread::sleep;
use std::time::Duration;

use moim_api::client::{Call, Client, Error, Reply};
use moim_api::document::Problem;
use moim_tools::client::probes::has_halted;
use sd_notify::NotifyState;
use tracing::warn;

/// The interval at which `/readyz` is polled during the start.
const READY_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout of a request to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of times that `/healthz` is polled within the watchdog's timeout.
const CHECKS_PER_WATCHDOG: u32 = 4;

/// Starts the thread if systemd expects notifications. `http` is the server's HTTP listener.
pub(crate) fn start_notifying(mut http: SocketAddr) {
    if std::env::var_os("NOTIFY_SOCKET").is_none_or(|name| name.is_empty()) {
        return;
    }
    if http.ip().is_unspecified() {
        let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        http.set_ip(loopback[usize::from(http.is_ipv6())]);
    }
    std::thread::spawn(move || {
        let server = Client::new(http.to_string(), None, PROBE_TIMEOUT);
        let probe = |path: &str| server.call(Call { path: path.to_owned(), ..Call::default() });
        let mut last = String::new();
        while let Some(reason) = why_not_ready(&probe("/readyz")) {
            if reason != last {
                notify(&[NotifyState::Status(&reason.replace('\n', " "))]);
                last = reason;
            }
            sleep(READY_INTERVAL);
        }
        notify(&[NotifyState::Ready, NotifyState::Status("serving")]);
        let Some(watchdog) = sd_notify::watchdog_enabled().filter(|it| !it.is_zero()) else {
            return;
        };
        loop {
            if is_alive(&probe("/healthz")) {
                notify(&[NotifyState::Watchdog]);
            }
            sleep(watchdog / CHECKS_PER_WATCHDOG);
        }
    });
}

fn why_not_ready(probed: &Result<Reply, Error>) -> Option<String> {
    match probed {
        Ok(reply) if reply.status == 200 => None,
        Ok(reply) => Some(match serde_json::from_slice::<Problem>(&reply.body) {
            Ok(problem) => problem.detail,
            Err(_) => format!("/readyz returned {}", reply.status),
        }),
        Err(error) => Some(format!("/readyz did not answer: {error}")),
    }
}

/// A server that rejects the connection counts as alive. It may be at its limit of connections, or
/// handing over its last data, and a restart would help in neither case.
fn is_alive(probed: &Result<Reply, Error>) -> bool {
    match probed {
        Ok(reply) => !has_halted(reply),
        Err(error) => !matches!(error, Error::Timeout(_)),
    }
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        warn!("failed to notify systemd at NOTIFY_SOCKET: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_halted_server_is_not_alive_but_a_busy_one_is() {
        let reply = |kind: &str| {
            let problem =
                Problem { kind: format!("urn:moim:problem:{kind}"), ..Problem::default() };
            let body = serde_json::to_vec(&problem).unwrap();
            Reply { status: 503, headers: moim_api::client::HeaderMap::new(), body }
        };
        assert!(!is_alive(&Ok(reply("not-ready"))));
        assert!(is_alive(&Ok(reply("overloaded"))));
        assert!(is_alive(&Err(Error::Io(std::io::ErrorKind::ConnectionRefused.into()))));
    }
}
