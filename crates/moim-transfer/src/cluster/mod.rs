//! Sends the requests of a long command to a cluster, with retries.
//!
//! A request that fails for a temporary reason is retried after a random wait that doubles. If a
//! node does not answer, the request goes to another member. If the cluster is overloaded, the
//! command waits, and then pauses between its requests for a while so that clients are served
//! first.

mod cut;
mod hung;
mod records;
mod retry;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use moim_api::client::{Client, RequestError};
use moim_api::document::{Nodes, Status};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use self::retry::{Limits, Pause, Verdict};
use crate::{Job, Result, clock};

/// The timeout of a request to a member. It is longer than the timeouts of the node itself.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);

/// The timeout of the request that checks a member before it is used.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection to a cluster. Several threads may send requests at the same time.
#[derive(Debug)]
pub struct Cluster {
    job: Job,
    status: Status,
    /// The HTTP addresses of the members. The first is the one that the operator named. Those of
    /// its data centre follow.
    addresses: Vec<String>,
    spans_data_centres: bool,
    current: Arc<Mutex<Arc<Client>>>,
    pause: Mutex<Pause>,
    limits: Limits,
    /// The cut that pages and fingerprints read.
    cut: Mutex<Option<cut::Kept>>,
    /// Warns once that a namespace has shortened deadlines.
    ttl_warning: Once,
}

impl Cluster {
    /// Connects to the node that `first` names, and learns the addresses of the other members.
    /// Requests to all members use the credentials and the TLS settings of `first`.
    pub fn connect(first: &Client, job: &Job) -> Result<Self> {
        let client = client_like(first, first.address(), REQUEST_TIMEOUT);
        let asked = Instant::now();
        let status =
            client.transfer_status().map_err(|it| retry::describe(&it, client.address()))?;
        clock::learn(status.time_ms, asked);
        let mut members = get::<Nodes>(&client, "/v1/nodes").unwrap_or_default().nodes;
        let own = members.iter().find(|it| it.own).map(|it| it.dc.clone());
        members.sort_by_key(|it| Some(&it.dc) != own.as_ref());
        let spans_data_centres = members.windows(2).any(|pair| pair[0].dc != pair[1].dc);
        members.retain(|it| first.may_log_in_at(it));
        let mut addresses = vec![first.address().to_owned()];
        for address in members.into_iter().map(|member| member.addresses.http) {
            if !address.is_empty() && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        let (current, pause) = (Arc::new(Mutex::new(Arc::new(client))), Mutex::default());
        let (limits, ttl_warning) = (Limits::default(), Once::new());
        Ok(Self {
            job: job.clone(),
            status,
            addresses,
            spans_data_centres,
            current,
            pause,
            limits,
            cut: Mutex::default(),
            ttl_warning,
        })
    }

    /// The status of the first node at the time of connecting.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Asks for the cluster's time again, because the monotonic clock drifts, and stops while a laptop sleeps.
    pub(crate) fn renew_time(&self) -> Result<()> {
        self.retry(|client| {
            let asked = Instant::now();
            client.transfer_status().map(|status| clock::learn(status.time_ms, asked))
        })
    }

    /// Whether the members are in several data centres, so that requests should be few and large.
    pub(crate) fn spans_data_centres(&self) -> bool {
        self.spans_data_centres
    }

    /// The user that the requests log in as.
    pub fn user(&self) -> String {
        self.current.lock().user().unwrap_or("default").to_owned()
    }

    /// Runs `attempt` until it succeeds or fails for good. The attempt must be safe to repeat.
    ///
    /// The result is [`crate::ErrorKind::Unavailable`] after 30 seconds of temporary failures, or
    /// after 10 minutes of overload.
    pub fn retry<T>(
        &self,
        mut attempt: impl FnMut(&Client) -> Result<T, RequestError>,
    ) -> Result<T> {
        let pause = self.pause.lock().next();
        self.job.interrupt.sleep(pause)?;
        let mut failing_since = None;
        let mut retries = 0;
        loop {
            let client = Arc::clone(&self.current.lock());
            let failure = match attempt(&client) {
                Ok(value) if retries == 0 => return Ok(value),
                Ok(value) => {
                    self.job.progress.set_status(None);
                    return Ok(value);
                }
                Err(failure) => failure,
            };
            let (verdict, error) =
                (Verdict::of(&failure), retry::describe(&failure, client.address()));
            let failing = failing_since.get_or_insert_with(Instant::now).elapsed();
            let Some(wait) = self.limits.wait(verdict, retries, failing) else { return Err(error) };
            self.job.progress.set_status(Some(format!("retrying: {error}")));
            match verdict {
                Verdict::Overloaded(_) => self.pause.lock().lengthen(),
                Verdict::NodeFailed => self.fail_over(&client, &failure),
                Verdict::Temporary | Verdict::Permanent => {}
            }
            self.job.interrupt.sleep(wait)?;
            retries += 1;
        }
    }

    /// Changes to another member if the current one hangs, so that no request waits for its long timeout.
    pub(crate) fn avoid_hung_member(&self) {
        let current = Arc::clone(&self.current.lock());
        let probe = client_like(&current, current.address(), PROBE_TIMEOUT);
        if let Err(failure @ RequestError::NoResponse(_)) = probe.transfer_status() {
            self.fail_over(&current, &failure);
        }
    }

    /// Changes to the next member that is ready, unless another thread has already done so.
    fn fail_over(&self, failed: &Arc<Client>, failure: &RequestError) {
        let cause =
            if failure.is_unavailable() { "reaches too few nodes" } else { "is not serving" };
        let mut current = self.current.lock();
        if !Arc::ptr_eq(&current, failed) {
            return;
        }
        let at = self.addresses.iter().position(|it| it == failed.address()).unwrap_or(0);
        let others = self.addresses[at + 1..].iter().chain(&self.addresses[..at]);
        for address in others.take_while(|_| !self.job.interrupt.is_raised()) {
            // Seen from this machine, a member's address can lead to another cluster. That happens
            // with loopback addresses behind a tunnel.
            let status = get::<Status>(&client_like(failed, address, PROBE_TIMEOUT), "/v1/status");
            if status.is_ok_and(|it| it.ready && it.cluster == self.status.cluster) {
                let note = format!("{} {cause}; continuing with {address}", failed.address());
                self.job.progress.note(&note);
                *current = Arc::new(client_like(failed, address, REQUEST_TIMEOUT));
                return;
            }
        }
    }
}

/// Fetches a document once.
fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T> {
    client.get(path.to_owned()).map_err(|error| retry::describe(&error, client.address()))
}

fn client_like(model: &Client, address: &str, timeout: Duration) -> Client {
    Client::new(address.to_owned(), model.password().map(str::to_owned), timeout)
        .with_user(model.user().map(str::to_owned))
        .with_tls(model.tls().cloned())
}
