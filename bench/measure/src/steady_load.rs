//! A steady load on stored sessions. Of ten requests, eight check a random session, one adds a
//! session, and one adds a key that expires within seconds.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{array, io, mem, thread};

use anyhow::Result;
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection};

use crate::latencies::Requests;
use crate::sessions::Sessions;

const ROUND_REQUESTS: u32 = 10;
const ROUND_READS: usize = 8;

pub(crate) struct SteadyLoad<'a> {
    cluster: &'a Cluster,
    sessions: &'a Sessions,
    /// The sessions below this number were stored before the load began.
    stored: u64,
    next: AtomicU64,
    requests: Mutex<Requests>,
    expects_kill: AtomicBool,
    is_over: AtomicBool,
}

impl<'a> SteadyLoad<'a> {
    pub(crate) fn new(cluster: &'a Cluster, sessions: &'a Sessions, stored: u64) -> Self {
        Self {
            cluster,
            sessions,
            stored,
            next: AtomicU64::new(stored),
            requests: Mutex::default(),
            expects_kill: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
        }
    }

    /// Sends `rate` requests a second during `work`, with one connection for each entry of
    /// `servers`. Returns the result of `work`, and the new sessions that were acknowledged.
    pub(crate) fn during<T>(
        &self,
        servers: &[u16],
        rate: u32,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(T, Vec<u64>)> {
        let interval = Duration::from_secs(servers.len() as u64) * ROUND_REQUESTS / rate;
        thread::scope(|scope| {
            let spawn = |&server: &u16| scope.spawn(move || self.client(server, interval));
            let clients: Vec<_> = servers.iter().map(spawn).collect();
            let result = work();
            self.is_over.store(true, Ordering::SeqCst);
            let mut acknowledged = Vec::new();
            for client in clients {
                acknowledged.extend(client.join().expect("a client panicked")?);
            }
            Ok((result?, acknowledged))
        })
    }

    /// Returns the requests since the last call.
    pub(crate) fn take_requests(&self) -> Requests {
        mem::take(&mut self.requests.lock().expect("a client panicked"))
    }

    /// An upper bound of the keys that the load has added.
    pub(crate) fn added_keys_max(&self) -> u64 {
        2 * (self.next.load(Ordering::SeqCst) - self.stored)
    }

    /// Kills a server while the clients write. Their broken connections are not errors.
    pub(crate) fn kill(&self, server: u16) -> Result<()> {
        self.expects_kill.store(true, Ordering::SeqCst);
        self.cluster.kill(&[server])
    }

    fn client(&self, server: u16, interval: Duration) -> Result<Vec<u64>> {
        let mut connection = self.cluster.redis(server)?;
        let mut acknowledged = Vec::new();
        while !self.is_over.load(Ordering::SeqCst) {
            let began = Instant::now();
            if let Err(error) = self.round(&mut connection, &mut acknowledged) {
                if error.is::<io::Error>() && self.expects_kill.load(Ordering::SeqCst) {
                    break;
                }
                println!("FAILED: a client of server {server} has stopped: {error:#}");
                return Err(error);
            }
            thread::sleep(interval.saturating_sub(began.elapsed()));
        }
        Ok(acknowledged)
    }

    fn round(&self, connection: &mut Connection, acknowledged: &mut Vec<u64>) -> Result<()> {
        let mut requests = Requests::default();
        let reads: [u64; ROUND_READS] = array::from_fn(|_| fastrand::u64(..self.stored));
        self.sessions.read(connection, &reads, &mut requests)?;
        let number = self.next.fetch_add(1, Ordering::SeqCst);
        if self.sessions.write(connection, &[number], &mut requests)?.is_empty() {
            acknowledged.push(number);
        }
        let key = format!("brief:{number}");
        let set = command(&[b"SET", key.as_bytes(), self.sessions.payload(number), b"EX", b"20"]);
        requests.send(connection, &set, 1)?;
        self.requests.lock().expect("a client panicked").add(requests);
        Ok(())
    }
}
