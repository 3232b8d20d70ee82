//! Reports the server's state to systemd, for units with `Type=notify` (see `sd_notify(3)`).
//!
//! A thread polls the server's own probes. It sends `READY=1` when `/readyz` succeeds, and until then
//! the reason why it fails. If the unit has `WatchdogSec=`, the thread then sends `WATCHDOG=1` unless
//! the server hangs or has halted.

use std::ffi::OsStr;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::net::{self, UnixDatagram};
use std::thread::sleep;
use std::time::Duration;
use std::{env, io};

use moim_api::client::{Call, Client, Error, Reply};
use moim_api::document::Problem;
use moim_tools::client::probes::has_halted;
use tracing::warn;

/// The interval at which `/readyz` is polled during the start.
const READY_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout of a request to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of times that `/healthz` is polled within the watchdog's timeout.
const CHECKS_PER_WATCHDOG: u32 = 4;

/// Starts the thread if systemd expects notifications. `http` is the server's HTTP listener.
pub(crate) fn start_notifying(mut http: SocketAddr) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return };
    if http.ip().is_unspecified() {
        let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        http.set_ip(loopback[usize::from(http.is_ipv6())]);
    }
    let variable = |name| env::var(name).ok();
    let watchdog = watchdog_timeout(variable("WATCHDOG_USEC"), variable("WATCHDOG_PID"));
    std::thread::spawn(move || {
        let server = Client::new(http.to_string(), None, PROBE_TIMEOUT);
        let probe = |path: &str| server.call(Call { path: path.to_owned(), ..Call::default() });
        let send = |message: &str| {
            if let Err(error) = notify(&socket, message) {
                warn!("failed to notify systemd at {}: {error}", socket.display());
            }
        };
        let mut last = String::new();
        while let Some(reason) = why_not_ready(&probe("/readyz")) {
            if reason != last {
                send(&format!("STATUS={}", reason.replace('\n', " ")));
                last = reason;
            }
            sleep(READY_INTERVAL);
        }
        send("READY=1\nSTATUS=serving");
        let Some(watchdog) = watchdog else { return };
        loop {
            if is_alive(&probe("/healthz")) {
                send("WATCHDOG=1");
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

/// The watchdog's timeout, unless it is off or meant for another process.
fn watchdog_timeout(microseconds: Option<String>, pid: Option<String>) -> Option<Duration> {
    let is_ours = pid.is_none_or(|pid| pid.parse() == Ok(std::process::id()));
    let microseconds = microseconds?.parse().ok().filter(|&it| it > 0 && is_ours)?;
    Some(Duration::from_micros(microseconds))
}

fn notify(socket: &OsStr, message: &str) -> io::Result<()> {
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address(socket)?).map(drop)
}

fn address(socket: &OsStr) -> io::Result<net::SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return net::SocketAddr::from_abstract_name(name);
    }
    net::SocketAddr::from_pathname(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_must_be_meant_for_this_process() {
        let timeout = |microseconds: &str, pid: Option<u32>| {
            watchdog_timeout(Some(microseconds.to_owned()), pid.map(|pid| pid.to_string()))
        };
        let own = std::process::id();
        assert_eq!(timeout("2000000", None), Some(Duration::from_secs(2)));
        assert_eq!(timeout("2000000", Some(own)), Some(Duration::from_secs(2)));
        assert_eq!(timeout("2000000", Some(own + 1)), None);
        assert_eq!((timeout("0", None), timeout("soon", None)), (None, None));
    }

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
        assert!(is_alive(&Err(Error::Io(io::ErrorKind::ConnectionRefused.into()))));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_name_with_an_at_sign_is_an_abstract_socket() {
        let name = format!("@moim-test-{}", fastrand::u64(..));
        let receiver = UnixDatagram::bind_addr(&address(name.as_ref()).unwrap()).unwrap();
        assert_eq!(receiver.local_addr().unwrap().as_pathname(), None);
        notify(name.as_ref(), "READY=1").unwrap();
        let mut buffer = [0; 16];
        let length = receiver.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"READY=1");
    }
}
