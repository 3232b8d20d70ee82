//! One client of a [`super::Writer`]: a thread with its own connection and its own keys.

use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{RequestError, State, describe};
use crate::redis::{self, Connection, Reply};

const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Further errors are not recorded.
const ERRORS_MAX: usize = 1_000_000;

pub(super) struct Client<'a> {
    state: &'a State,
    number: usize,
    /// The index in `State::servers` of the server that it writes to.
    current: usize,
    writing: Option<Connection>,
    /// The connection to the next server, for reading back.
    reading: Option<Connection>,
    rebalances: u64,
}

impl<'a> Client<'a> {
    pub(super) fn new(state: &'a State, number: usize) -> Self {
        let current = number % state.servers.len();
        Self { state, number, current, writing: None, reading: None, rebalances: 0 }
    }

    /// Writes until the writer stops. Returns an error only for a stale read.
    pub(super) fn run(mut self) -> Result<()> {
        let workload = &self.state.workload;
        let own: Vec<u32> =
            (0..workload.keys).skip(self.number).step_by(workload.clients).collect();
        assert!(!own.is_empty(), "a workload has at least one key for each client");
        for batch in own.chunks(workload.pipeline).cycle() {
            let rebalances = self.state.rebalances.load(SeqCst);
            if rebalances > self.rebalances {
                self.rebalances = rebalances;
                self.switch_to(self.number);
            }
            if !self.write_until_acknowledged(batch) {
                break;
            }
            if workload.read_back {
                self.read_back(batch)?;
            }
            thread::sleep(workload.pause);
        }
        Ok(())
    }

    /// Returns false if the writer stopped first.
    fn write_until_acknowledged(&mut self, batch: &[u32]) -> bool {
        let mut pending = batch.to_vec();
        while !self.state.is_stopping.load(SeqCst) {
            let connection = self.usable_connection();
            let was_sent = connection.is_ok();
            if let Err(error) = connection.and_then(|it| self.write(it, &mut pending)) {
                self.record(self.current, format!("connection: {error:#}"), was_sent);
                self.switch_to(self.current + 1);
            }
            if pending.is_empty() {
                return true;
            }
            thread::sleep(RETRY_INTERVAL);
        }
        false
    }

    /// Sends the next version of each pending key, and removes the acknowledged keys.
    fn write(&mut self, mut connection: Connection, pending: &mut Vec<u32>) -> Result<()> {
        let State { workload, acknowledged, sent, writes, .. } = self.state;
        let mut pipeline = Vec::new();
        for &index in &*pending {
            let version = acknowledged[index as usize].load(SeqCst) + 1;
            sent[index as usize].store(version, SeqCst);
            let (key, value) = (workload.key(index), workload.value(index, version));
            pipeline.extend(redis::command(&[b"SET", key.as_bytes(), &value]));
        }
        connection.send(&pipeline)?;
        for index in pending.clone() {
            let reply = connection.receive()?;
            if reply.is_ok() {
                acknowledged[index as usize].fetch_add(1, SeqCst);
                writes.fetch_add(1, SeqCst);
                pending.retain(|other| *other != index);
            } else {
                self.record(self.current, message(&reply), true);
            }
        }
        self.writing = Some(connection);
        Ok(())
    }

    /// Returns the open connection, or else a new one. Fails if the server has closed the open one.
    fn usable_connection(&mut self) -> Result<Connection> {
        if let Some(connection) = self.writing.take() {
            ensure!(connection.is_idle()?, "closed by the server");
            return Ok(connection);
        }
        let workload = &self.state.workload;
        let mut connection = workload.connect(&self.state.servers[self.current])?;
        if let Some(level) = workload.level {
            connection.expect(&["MOIM.LEVEL", "WRITE", level])?;
        }
        Ok(connection)
    }

    /// Reads a batch through the next server. Errors are recorded; a wrong value is fatal.
    fn read_back(&mut self, batch: &[u32]) -> Result<()> {
        let State { workload, servers, acknowledged, .. } = self.state;
        let next = (self.current + 1) % servers.len();
        let connection = self.reading.take().map_or_else(|| workload.connect(&servers[next]), Ok);
        let read = connection.and_then(|mut it| Ok((workload.read(&mut it, batch)?, it)));
        let (replies, connection) = match read {
            Ok(read) => read,
            Err(error) => {
                self.record(next, format!("connection: {error:#}"), true);
                return Ok(());
            }
        };
        self.reading = Some(connection);
        for (&index, reply) in batch.iter().zip(replies) {
            if reply.error().is_some() {
                self.record(next, message(&reply), true);
                continue;
            }
            let version = acknowledged[index as usize].load(SeqCst);
            ensure!(
                reply.bytes() == Some(&workload.value(index, version)),
                "stale read on server {}: version {version} of {} was acknowledged, but it is {}",
                servers[next].number,
                workload.key(index),
                describe(&reply)
            );
        }
        Ok(())
    }

    fn switch_to(&mut self, index: usize) {
        (self.current, self.writing, self.reading) = (index % self.state.servers.len(), None, None);
    }

    fn record(&self, index: usize, message: String, was_sent: bool) {
        let mut errors = self.state.errors.lock();
        if errors.len() < ERRORS_MAX {
            let server = self.state.servers[index].number;
            errors.push(RequestError { at: Instant::now(), server, message, was_sent });
        }
    }
}

fn message(reply: &Reply) -> String {
    reply.error().map_or_else(|| format!("unexpected reply: {reply}"), str::to_owned)
}
