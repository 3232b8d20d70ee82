//! Numbered sessions of 2 KB that do not compress. A session's number gives its key, value and
//! deadline, so a client can check millions of them without storing any.

use std::io::Write as _;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, TIMEOUT};

use crate::gigabytes;
use crate::latencies::Requests;

pub(crate) const VALUE_BYTES: usize = 2_048;
/// The commands in one pipeline of a fill or a check.
const PIPELINE: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Multiplying by this factor makes a number look random. Multiplying by the inverse restores it.
const SCATTER: u64 = 0x9e37_79b9_7f4a_7c15;
const SCATTER_INVERSE: u64 = 0xf1de_83e1_9937_733d;

fn since_1970() -> Result<Duration> {
    SystemTime::now().duration_since(UNIX_EPOCH).context("the clock is before 1970")
}

/// Each session expires a moment after the previous one. `count` of them expire within `life`.
pub(crate) struct Sessions {
    pub(crate) count: u64,
    life: Duration,
    first_expires: Duration,
    noise: Vec<u8>,
}

impl Sessions {
    /// Sessions of `bytes` in total that begin to expire in a day, so they outlive a measurement.
    pub(crate) fn expiring_tomorrow(bytes: u64) -> Result<Self> {
        let day = Duration::from_hours(24);
        let mut noise = vec![0; 1 << 20];
        fastrand::fill(&mut noise);
        let count = bytes / VALUE_BYTES as u64;
        Ok(Self { count, life: day, first_expires: since_1970()? + day, noise })
    }

    /// The number of the session with this key, or `None` for any other key.
    pub(crate) fn number(key: &[u8]) -> Option<u64> {
        let digits = str::from_utf8(key.strip_prefix(b"session:")?).ok()?;
        Some(u64::from_str_radix(digits, 16).ok()?.wrapping_mul(SCATTER_INVERSE))
    }

    /// A value consists of the session's number and these bytes.
    pub(crate) fn payload(&self, number: u64) -> &[u8] {
        let at =
            usize::try_from(number * 61 % (self.noise.len() - VALUE_BYTES) as u64).unwrap_or(0);
        &self.noise[at..at + VALUE_BYTES - 8]
    }

    /// The size of all live sessions.
    pub(crate) fn gigabytes(&self) -> f64 {
        gigabytes(self.count * VALUE_BYTES as u64)
    }

    /// How long the sessions before this one take to expire.
    fn due(&self, number: u64) -> Duration {
        let nanos = self.life.as_nanos() * u128::from(number) / u128::from(self.count);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Writes sessions in one pipeline. Returns the numbers of the failed writes.
    pub(crate) fn write(
        &self,
        connection: &mut Connection,
        numbers: &[u64],
        requests: &mut Requests,
    ) -> Result<Vec<u64>> {
        let mut bytes = Vec::with_capacity(numbers.len() * (VALUE_BYTES + 100));
        for &number in numbers {
            let id = number.wrapping_mul(SCATTER);
            let expires_ms = (self.first_expires + self.due(number)).as_millis();
            write!(bytes, "*5\r\n$3\r\nSET\r\n$24\r\nsession:{id:016x}\r\n${VALUE_BYTES}\r\n")?;
            bytes.extend_from_slice(&number.to_be_bytes());
            bytes.extend_from_slice(self.payload(number));
            write!(bytes, "\r\n$4\r\nPXAT\r\n$13\r\n{expires_ms}\r\n")?;
        }
        let replies = requests.send(connection, &bytes, numbers.len())?;
        let failed = numbers.iter().zip(replies).filter(|(_, reply)| !reply.is_ok());
        Ok(failed.map(|(number, _)| *number).collect())
    }

    /// Reads sessions in one pipeline. Returns the numbers of the failed reads. A missing or wrong
    /// value is an error.
    pub(crate) fn read(
        &self,
        connection: &mut Connection,
        numbers: &[u64],
        requests: &mut Requests,
    ) -> Result<Vec<u64>> {
        let mut bytes = Vec::with_capacity(numbers.len() * 50);
        for number in numbers {
            let id = number.wrapping_mul(SCATTER);
            write!(bytes, "*2\r\n$3\r\nGET\r\n$24\r\nsession:{id:016x}\r\n")?;
        }
        let replies = requests.send(connection, &bytes, numbers.len())?;
        let mut failed = Vec::new();
        for (&number, reply) in numbers.iter().zip(replies) {
            if matches!(reply, Reply::Error(_)) {
                failed.push(number);
                continue;
            }
            let id = number.wrapping_mul(SCATTER);
            let value = reply.bytes().with_context(|| format!("session:{id:016x} is missing"))?;
            let is_right = value.strip_prefix(&number.to_be_bytes()) == Some(self.payload(number));
            ensure!(is_right, "session:{id:016x} has a wrong value");
        }
        Ok(failed)
    }

    /// Writes sessions at full speed, with one connection for each entry of `servers`.
    pub(crate) fn fill(
        &self,
        cluster: &Cluster,
        servers: &[u16],
        numbers: Range<u64>,
    ) -> Result<Requests> {
        self.in_parallel(cluster, servers, &numbers.collect::<Vec<_>>(), Self::write)
    }

    /// Checks the values of sessions at full speed, with one connection for each entry of `servers`.
    pub(crate) fn check(
        &self,
        cluster: &Cluster,
        servers: &[u16],
        numbers: &[u64],
    ) -> Result<Requests> {
        self.in_parallel(cluster, servers, numbers, Self::read)
    }

    /// Divides the sessions among the connections. Failed commands are counted and retried.
    fn in_parallel(
        &self,
        cluster: &Cluster,
        servers: &[u16],
        numbers: &[u64],
        send: impl Fn(&Self, &mut Connection, &[u64], &mut Requests) -> Result<Vec<u64>> + Sync,
    ) -> Result<Requests> {
        let run = |index: usize| -> Result<Requests> {
            let mut connection = cluster.redis(servers[index])?;
            let mut requests = Requests::default();
            for pipeline in numbers.chunks(PIPELINE).skip(index).step_by(servers.len()) {
                let began = Instant::now();
                let mut failed = send(self, &mut connection, pipeline, &mut requests)?;
                while !failed.is_empty() {
                    ensure!(began.elapsed() < TIMEOUT, "the retries keep failing: {requests}");
                    thread::sleep(RETRY_PAUSE);
                    failed = send(self, &mut connection, &failed, &mut requests)?;
                }
            }
            Ok(requests)
        };
        thread::scope(|scope| {
            let clients: Vec<_> =
                (0..servers.len()).map(|index| scope.spawn(move || run(index))).collect();
            let mut all = Requests::default();
            for client in clients {
                all.add(client.join().expect("a client panicked")?);
            }
            Ok(all)
        })
    }
}
