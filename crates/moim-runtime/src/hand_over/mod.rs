//! Hands plain requests to the shard of this server that coordinates their keys, and returns their outcomes. That shard
//! is called the *owner* here, although the keys may be on other servers.
//!
//! Each pass puts its requests into the owner's tray together. The owner treats them like those of its own clients. If it leaves
//! them in the tray, the sender takes them back, so a busy or stopped shard delays them only briefly.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Instant;

use moim_core::NodeId;
use moim_protocol::api::Failure;
use moim_protocol::{Input, Outcome, Request, RequestId};

use crate::net::interruptions::STALL;
use crate::shards::{Shard, Ticket};

/// The sender takes a request back after one to two times this many milliseconds.
const TAKE_BACK_MS: u64 = 25;

/// The sender gives up on a request if the owner's loop has stood still for this many of its timeouts.
const TIMEOUTS_MAX: u64 = 4;

/// One shard's side of the hand-over.
#[derive(Debug)]
pub(crate) struct HandOver {
    shard: Shard,
    run: u64,
    default_timeout_ms: u32,
    /// The requests and the outcomes of this pass, by the number of their receiver.
    requests: Vec<Vec<(Ticket, Request)>>,
    outcomes: Outcomes,
    /// The requests that had no outcome at the last check, and the later ones.
    sent: Vec<Sent>,
    check_mono_ms: u64,
    /// The turns of each shard at the last check, and when they last rose.
    progress: Vec<(u64, u64)>,
}

/// Collects the outcomes of the requests that other shards have handed over.
#[derive(Clone, Debug)]
pub(crate) struct Outcomes(Rc<[RefCell<Parcel>]>);

type Parcel = Vec<(Ticket, Outcome)>;

#[derive(Debug)]
struct Sent {
    id: RequestId,
    /// The owner's number and run.
    owner: (usize, u64),
    mono_ms: u64,
    timeout_ms: u32,
}

impl Outcomes {
    pub(crate) fn push(&self, ticket: Ticket, mut outcome: Outcome) {
        // Only the owner can read the pages of a large collection.
        if let Outcome::Found(found) = &mut outcome
            && let Some(large) = &mut found.collection
            && let Some(location) = large.location()
        {
            *large = large.to_stub(location);
        }
        self.0[ticket.shard].borrow_mut().push((ticket, outcome));
    }
}

impl HandOver {
    pub(crate) fn new(shard: Shard, default_timeout_ms: u32) -> Self {
        Self {
            run: shard.tray(shard.number()).run.load(Relaxed),
            default_timeout_ms,
            requests: vec![Vec::new(); shard.count()],
            outcomes: Outcomes(vec![RefCell::default(); shard.count()].into()),
            sent: Vec::new(),
            check_mono_ms: 0,
            progress: vec![(0, 0); shard.count()],
            shard,
        }
    }

    pub(crate) fn outcomes(&self) -> &Outcomes {
        &self.outcomes
    }

    /// When [`Self::check`] has work.
    pub(crate) fn wake_mono_ms(&self) -> Option<u64> {
        (!self.sent.is_empty()).then_some(self.check_mono_ms)
    }

    /// Moves the requests that other shards own from `inputs` to those shards.
    pub(crate) fn send_requests(
        &mut self,
        inputs: &mut Vec<Input>,
        owner_of: impl Fn(&Request) -> Option<NodeId>,
        mono_ms: u64,
    ) {
        let shard = &self.shard;
        let owner = std::cell::Cell::new(None);
        let has_owner = |input: &mut Input| {
            let Input::Request(_, request) = input else { return false };
            let number = owner_of(request).and_then(|node| shard.find(node));
            owner.set(number.filter(|&it| shard.tray(it).is_open.load(Relaxed)));
            owner.get().is_some()
        };
        let mut now = None;
        for input in inputs.extract_if(.., has_owner) {
            let (Input::Request(id, request), Some(to)) = (input, owner.get()) else {
                unreachable!("only a request with an owner is extracted")
            };
            let timeout_ms = request.timeout_ms.unwrap_or(self.default_timeout_ms);
            let owner = (to, shard.tray(to).run.load(Relaxed));
            self.sent.push(Sent { id, owner, mono_ms, timeout_ms });
            let sent = *now.get_or_insert_with(Instant::now);
            let ticket =
                Ticket { shard: shard.number(), run: self.run, id, sent_mono_ms: mono_ms, sent };
            self.requests[to].push((ticket, request));
        }
        for (to, requests) in self.requests.iter_mut().enumerate().filter(|it| !it.1.is_empty()) {
            shard.tray(to).requests.lock().append(requests);
            shard.wake(to);
        }
    }

    /// Returns at most `room` requests of other shards. Their senders take the rest back.
    ///
    /// Requests from before a stall stay in the tray, because only their sender can check their clients.
    pub(crate) fn take_requests(&self, room: usize) -> Vec<(Ticket, Request)> {
        let tray = self.shard.tray(self.shard.number());
        tray.is_open.store(room > 0, Relaxed);
        tray.turns.fetch_add(1, Relaxed);
        let mut requests = tray.requests.lock();
        let mut now = None;
        let is_recent =
            |it: &mut (Ticket, Request)| *now.get_or_insert_with(Instant::now) < it.0.sent + STALL;
        requests.extract_if(.., is_recent).take(room).collect()
    }

    /// Tells the other shards which requests were abandoned, and that this shard has checked its clients.
    pub(crate) fn announce_abandoned(&self, requests: &BTreeSet<RequestId>) {
        let tray = self.shard.tray(self.shard.number());
        tray.abandoned.lock().clone_from(requests);
        tray.turns.fetch_add(1, Release);
    }

    /// A counter for each shard. It rises only after that shard has checked its clients.
    pub(crate) fn turns(&self) -> Vec<u64> {
        (0..self.shard.count()).map(|it| self.shard.tray(it).turns.load(Acquire)).collect()
    }

    /// Makes the other shards run a pass.
    pub(crate) fn wake_others(&self) {
        self.shard.others().for_each(|it| self.shard.wake(it));
    }

    /// Whether a shard has announced that its request with this id was abandoned.
    pub(crate) fn is_abandoned(&self, (sender, id): (usize, RequestId)) -> bool {
        self.shard.tray(sender).abandoned.lock().contains(&id)
    }

    /// Returns this pass's outcomes to their shards.
    pub(crate) fn send_outcomes(&self) {
        for (to, parcel) in self.outcomes.0.iter().enumerate() {
            if !parcel.borrow().is_empty() {
                self.shard.tray(to).outcomes.lock().append(&mut parcel.borrow_mut());
                self.shard.wake(to);
            }
        }
    }

    /// Returns the outcomes that have arrived for this node's requests.
    pub(crate) fn take_outcomes(&self) -> impl Iterator<Item = (RequestId, Outcome)> {
        let all = std::mem::take(&mut *self.shard.tray(self.shard.number()).outcomes.lock());
        all.into_iter().filter(|it| it.0.run == self.run).map(|(ticket, it)| (ticket.id, it))
    }

    /// Returns late requests to `inputs` if their owners have not taken them. Fails those whose owners will not answer.
    pub(crate) fn check(
        &mut self,
        inputs: &mut Vec<Input>,
        is_waiting: impl Fn(RequestId) -> bool,
        mono_ms: u64,
    ) {
        if mono_ms < self.check_mono_ms {
            return;
        }
        self.check_mono_ms = mono_ms + TAKE_BACK_MS;
        let (shard, own) = (&self.shard, self.shard.number());
        let is_late = |sent_ms: u64| sent_ms + TAKE_BACK_MS <= mono_ms;
        let mut returned = BTreeSet::new();
        for tray in shard.others().map(|it| shard.tray(it)) {
            let is_due =
                |it: &mut (Ticket, Request)| it.0.shard == own && is_late(it.0.sent_mono_ms);
            for (ticket, request) in tray.requests.lock().extract_if(.., is_due) {
                // The owner opens its tray again in its next pass.
                tray.is_open.store(false, Relaxed);
                returned.insert(ticket.id.0);
                inputs.push(Input::Request(ticket.id, request));
            }
        }
        self.sent.retain(|it| is_waiting(it.id) && !returned.contains(&it.id.0));
        for (number, progress) in self.progress.iter_mut().enumerate() {
            let turns = shard.tray(number).turns.load(Relaxed);
            if turns != progress.0 {
                *progress = (turns, mono_ms);
            }
        }
        let is_lost = |it: &mut Sent| {
            is_late(it.mono_ms)
                && (shard.tray(it.owner.0).run.load(Relaxed) != it.owner.1
                    || it.mono_ms.max(self.progress[it.owner.0].1)
                        + TIMEOUTS_MAX * u64::from(it.timeout_ms)
                        <= mono_ms)
        };
        for Sent { id, owner, mono_ms: sent_mono_ms, .. } in self.sent.extract_if(.., is_lost) {
            let waited_ms = u32::try_from(mono_ms - sent_mono_ms).unwrap_or(u32::MAX);
            let failure = Failure::Timeout { node: shard.node(owner.0), waited_ms };
            let ticket =
                Ticket { shard: own, run: self.run, id, sent_mono_ms, sent: Instant::now() };
            shard.tray(own).outcomes.lock().push((ticket, Outcome::Failed(failure)));
        }
    }
}

impl Drop for HandOver {
    fn drop(&mut self) {
        let own = self.shard.number();
        self.shard.tray(own).is_open.store(false, Relaxed);
        self.shard.tray(own).run.fetch_add(1, Relaxed);
        for other in self.shard.others() {
            self.shard.tray(other).requests.lock().retain(|it| it.0.shard != own);
        }
    }
}

#[cfg(test)]
mod tests;
