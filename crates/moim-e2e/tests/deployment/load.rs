//! Clients that write during a scenario, and reconnect after errors.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::{RequestError, Workload, Writer, Written, step, wait_until};

use crate::deployment::host::Host;
use crate::deployment::machines::Container;

pub(crate) const PASSWORD: &str = "sesame";
/// No scenario writes this many keys. So no write replaces another, and all can be read back.
const KEYS: u32 = 1_000_000;
const CLIENTS: usize = 6;

/// A [`Writer`] for servers that the harness has not started.
pub(crate) struct Load<'a> {
    host: &'a Host,
    servers: Vec<u16>,
    pub(crate) writer: Writer,
}

impl<'a> Load<'a> {
    /// Starts the clients, and waits for their first writes. Each load needs its own `prefix`.
    pub(crate) fn start(
        host: &'a Host,
        prefix: &'static str,
        addresses: &[SocketAddr],
    ) -> Result<Self> {
        let mut servers = Vec::new();
        for (number, &address) in (1..).zip(addresses) {
            host.scenario.configure(number, |server| {
                server.addresses.redis = address;
                server.password = Some(PASSWORD.to_owned());
            });
            servers.push(number);
        }
        let workload = Workload {
            prefix,
            keys: KEYS,
            value_bytes: 200,
            clients: CLIENTS,
            pipeline: 1,
            pause: Duration::from_millis(200),
            ..Workload::default()
        };
        let writer = Writer::start(&host.scenario, &servers, workload);
        let load = Self { host, servers, writer };
        load.await_writes()?;
        Ok(load)
    }

    pub(crate) fn await_writes(&self) -> Result<()> {
        self.writer.await_writes(50)
    }

    /// Makes the clients reconnect until one of them uses this container.
    fn connect_to(&self, container: &Container) -> Result<()> {
        wait_until("a client is connected to the container", || {
            if container.clients()? > 0 {
                return Ok(true);
            }
            self.writer.rebalance();
            // A client that has not reconnected yet could still leave the container.
            self.await_writes()?;
            Ok(false)
        })
    }

    /// Runs a fault that ends a container. Fails unless a client loses its connection and writes continue.
    pub(crate) fn interrupt(
        &self,
        container: &Container,
        fault: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        self.connect_to(container)?;
        let before = self.lost_connections();
        step!("{} clients are connected to the container", container.clients()?);
        fault()?;
        wait_until("a client loses its connection", || Ok(self.lost_connections() > before))?;
        self.await_writes()
    }

    fn lost_connections(&self) -> usize {
        self.writer.errors().iter().filter(|it| it.message.starts_with("connection:")).count()
    }

    pub(crate) fn stop(self) -> Result<Stopped<'a>> {
        let written = self.writer.stop()?;
        print_errors(&written.errors());
        ensure!(written.keys().len() as u64 == written.writes(), "a key was written twice");
        Ok(Stopped { host: self.host, servers: self.servers, written })
    }

    /// Checks that writes still succeed, stops the clients, and reads every acknowledged write back.
    pub(crate) fn verify(self) -> Result<()> {
        self.await_writes()?;
        self.stop()?.verify()
    }
}

/// Prints one line for each burst of errors, so that a reader can match it with an event.
fn print_errors(errors: &[RequestError]) {
    for burst in errors.chunk_by(|one, next| next.at - one.at < Duration::from_secs(3)) {
        let (first, last) = (&burst[0], &burst[burst.len() - 1]);
        let (ago, length) = (first.at.elapsed(), last.at - first.at);
        step!("{ago:.0?} ago, {} errors in {length:.1?}, the last: {}", burst.len(), last.message);
    }
}

/// The writes of a [`Load`] that has stopped.
pub(crate) struct Stopped<'a> {
    host: &'a Host,
    servers: Vec<u16>,
    written: Written,
}

impl Stopped<'_> {
    /// Reads every acknowledged write back, through the addresses of the scenario's latest load.
    pub(crate) fn verify(&self) -> Result<()> {
        self.written.verify(&self.host.scenario, &self.servers)
    }
}
