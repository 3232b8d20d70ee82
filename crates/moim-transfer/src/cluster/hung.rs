//! Waits until no hung member can apply a batch of a command that was killed.
//!
//! A member that runs stops a batch as soon as the command's connection closes. A member that hangs may have writes in
//! flight, which could overwrite later ones when it continues. Those writes end at the batch's deadline.

use std::io::ErrorKind;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use moim_api::client::{Call, Client, Error, parallel};
use moim_api::document::{Node, Nodes};

use super::{Cluster, PROBE_TIMEOUT, REQUEST_TIMEOUT, get};
use crate::Result;
use crate::text::visible;

const THREADS_MAX: usize = 128;
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The result of probing a member's HTTP port.
#[derive(Clone, Copy, Debug)]
enum Probe {
    Answered,
    /// The machine has refused the connection, so the process has ended.
    Refused,
    /// The machine has accepted the connection, but the process has not answered.
    Silent,
    /// This machine cannot reach the address. It may be outside the cluster's network.
    Unreachable,
}

impl Cluster {
    /// Waits while a member hangs, for at most the lifetime of a batch. A command calls this before it writes keys.
    pub fn await_hung_members(&self) -> Result<()> {
        let (began, mut has_noted) = (Instant::now(), false);
        while began.elapsed() < REQUEST_TIMEOUT
            && let Some(address) = self.hung_member()
        {
            if !std::mem::replace(&mut has_noted, true) {
                self.job.progress.note(&format!(
                    "waiting for up to {} s, because {} does not answer and may hold writes of an interrupted command",
                    REQUEST_TIMEOUT.as_secs(),
                    visible(address.as_bytes())
                ));
            }
            self.job.interrupt.sleep(PROBE_INTERVAL)?;
        }
        Ok(())
    }

    fn hung_member(&self) -> Option<String> {
        let client = Arc::clone(&self.current.lock());
        let others = &self.addresses[1..];
        let probes = parallel(others, THREADS_MAX, |address| probe(&client, address));
        // The states are read after the probes, which gives the cluster time to notice a silent machine.
        let members = get::<Nodes>(&client, "/v1/nodes").unwrap_or_default().nodes;
        let hangs = |(address, probe): &(&String, Probe)| {
            members.iter().any(|it| it.addresses.http == **address && may_hold_writes(it, *probe))
        };
        others.iter().zip(probes).find(hangs).map(|(address, _)| address.clone())
    }
}

/// The probe carries no credentials, because the address may lead to another program from this machine.
fn probe(model: &Client, address: &str) -> Probe {
    let sockets = address.to_socket_addrs();
    let Some(socket) = sockets.into_iter().flatten().next() else { return Probe::Unreachable };
    let client =
        Client::new(address.to_owned(), None, PROBE_TIMEOUT).with_tls(model.tls().cloned());
    let began = Instant::now();
    match client.call(Call { path: "/healthz".to_owned(), ..Call::default() }) {
        Ok(_) => Probe::Answered,
        Err(Error::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => Probe::Refused,
        // A timeout in the TLS handshake is not always reported as one.
        Err(_)
            if began.elapsed() > PROBE_TIMEOUT / 2
                && TcpStream::connect_timeout(&socket, PROBE_TIMEOUT).is_ok() =>
        {
            Probe::Silent
        }
        Err(_) => Probe::Unreachable,
    }
}

fn may_hold_writes(member: &Node, probe: Probe) -> bool {
    let is_up = member.state == "up";
    let was_up_recently = Duration::from_millis(member.state_for_ms) < REQUEST_TIMEOUT;
    match probe {
        Probe::Answered | Probe::Refused => false,
        Probe::Silent => is_up || was_up_recently,
        Probe::Unreachable => !is_up && was_up_recently,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_has_recently_gone_silent_delays_a_command() {
        for (state, state_for_ms, expected) in [
            ("up", 600_000, [false, false, true, false]),
            ("silent", 5_000, [false, false, true, true]),
            ("unreachable", 600_000, [false; 4]),
        ] {
            let member = Node { state: state.to_owned(), state_for_ms, ..Node::default() };
            let probes = [Probe::Answered, Probe::Refused, Probe::Silent, Probe::Unreachable];
            assert_eq!(probes.map(|probe| may_hold_writes(&member, probe)), expected, "{state}");
        }
    }

    #[test]
    fn a_probe_tells_a_hung_process_from_one_that_has_ended() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let model = Client::new(address.clone(), None, PROBE_TIMEOUT);
        assert!(matches!(probe(&model, &address), Probe::Silent));
        drop(listener);
        assert!(matches!(probe(&model, &address), Probe::Refused));
    }
}
