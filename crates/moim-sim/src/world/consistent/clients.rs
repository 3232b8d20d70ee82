//! The clients of a consistent namespace. They draw requests, send them to any node, and record the replies.

use moim_protocol::Outcome;
use moim_protocol::program::Watched;

use super::requests::{self, Sighting};
use super::{Act, Ended, PATIENCE_US, Round, Sent};
use crate::check::consistent::{Call, End, LOCK, Reply, Request};
use crate::random::Random;

/// Clients move on to new keys after this many requests. Each increment of a round needs a bit of its own.
const ROUND_REQUESTS: usize = 48;

/// Clients still read the keys of an earlier round until it has this many requests.
const REVISITED_REQUESTS_MAX: usize = 80;

/// The reads in a thousand that go to an earlier round, and those that carry a token.
const REVISITS: u32 = 150;
const WITH_TOKEN: u32 = 250;

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    ReadLock,
    ReadAll,
    Watch,
    Put,
    Delete,
    PutIfMissing,
    PutBoth,
    Exchange,
    Increment,
    Lock,
    Push,
    Pop,
}

impl Kind {
    /// Draws the weights of a run. Some bugs show only if few requests write, or if most are of one kind.
    pub(super) fn draw_mix(random: &mut Random) -> Vec<(u32, Self)> {
        use Kind::{Delete, Exchange, Increment, Lock, Pop, Push, Put, PutBoth, PutIfMissing};
        let reads = *random.pick(&[2, 4, 24]);
        let reads = [Self::Read, Self::ReadLock, Self::ReadAll].map(|kind| (reads, kind));
        let others =
            [Self::Watch, Put, Delete, PutIfMissing, PutBoth, Exchange, Increment, Lock, Push, Pop];
        let others = others.map(|kind| (*random.pick(&[1, 1, 2, 8]), kind));
        reads.into_iter().chain(others).collect()
    }
}

/// The place of a request: its round, and its position in the round.
pub(super) type Entry = (usize, usize);

#[derive(Debug, Default)]
pub(super) struct Client {
    pending: Option<(Sent, Entry)>,
    /// When the client sends its next request.
    next_us: u64,
    /// The client's last request if that was a watch, with its register and its result.
    watch: Option<(Entry, usize, Sighting)>,
    /// The lock that the client has taken: its round and its holder.
    lock: Option<(usize, u64)>,
}

impl Client {
    pub(super) fn is_waiting(&self) -> bool {
        self.pending.is_some()
    }
}

impl Act<'_> {
    /// Lets a client take its reply or send a request. Returns when it next has something to do.
    pub(super) fn drive_client(&mut self, at: usize) -> u64 {
        let now_us = self.world.now_us;
        if let Some((sent, entry)) = self.clients[at].pending {
            let Some(ended) = self.take_outcome(sent) else { return sent.at_us + PATIENCE_US };
            self.conclude(at, entry, &ended);
            // A client sometimes sends its next request at once.
            let usual_us = self.world.plan.think_us / *self.random.pick(&[1, 1, 1, 50]);
            self.clients[at].next_us = now_us + self.random.delay(usual_us, 8 * usual_us);
        }
        if self.world.budget == 0 {
            return u64::MAX;
        }
        if now_us < self.clients[at].next_us {
            return self.clients[at].next_us;
        }
        let Some(node) = self.pick_node() else { return now_us + self.world.plan.think_us };
        self.world.budget -= 1;
        let watch = self.clients[at].watch.take();
        let (round, call) = self.draw(at, watch.as_ref());
        let tokens = &self.rounds[round].tokens;
        let is_plain_read = matches!(call, Call::Read(_) | Call::ReadAll);
        let has_token = is_plain_read && !tokens.is_empty() && self.random.chance(WITH_TOKEN);
        let back = *self.random.pick(&[1, 1, 1, 2, 8]);
        let token = has_token.then(|| tokens.len().saturating_sub(back));
        let sighting = watch.map(|(.., sighting)| sighting);
        self.clients[at].pending = Some(self.begin(node, round, call, token, sighting.as_ref()));
        now_us + PATIENCE_US
    }

    /// Sends a request, and adds it to its round. `token` selects one of the round's tokens.
    pub(super) fn begin(
        &mut self,
        node: usize,
        round: usize,
        call: Call,
        token: Option<usize>,
        sighting: Option<&Sighting>,
    ) -> (Sent, Entry) {
        let (fresh_as, token) = token.map(|at| self.rounds[round].tokens[at]).unzip();
        let action = requests::action(call, |part| self.key(round, part), sighting, self.lease_ms);
        let sent = self.send(node, action, token);
        let requests = &mut self.rounds[round].requests;
        requests.push(Request { call, start_us: sent.at_us, fresh_as, end: End::Unknown });
        (sent, (round, requests.len() - 1))
    }

    /// Starts a round on new keys.
    pub(super) fn begin_round(&mut self) -> usize {
        self.rounds.push(Round { tag: self.random.index(self.tags), ..Round::default() });
        self.rounds.len() - 1
    }

    /// Draws a client's next request and its round.
    fn draw(&mut self, at: usize, watch: Option<&(Entry, usize, Sighting)>) -> (usize, Call) {
        if self.rounds.last().is_none_or(|round| round.requests.len() >= ROUND_REQUESTS) {
            self.begin_round();
        }
        self.values += 1;
        let (round, value, key) = (self.rounds.len() - 1, self.values, self.random.index(2));
        if let Some(&((_, watch), key, ref sighting)) = watch.filter(|(it, ..)| it.0 == round) {
            return match sighting.value.filter(|_| self.random.chance(400)) {
                Some((expected, _)) => (round, Call::Replace { key, expected, value }),
                None => (round, Call::Exec { watch, key, value }),
            };
        }
        let lock = self.clients[at].lock.take_if(|_| self.random.chance(200));
        if let Some((_, holder)) = lock.filter(|lock| lock.0 == round) {
            return (round, Call::Unlock(holder));
        }
        let call = match self.random.weighted(&self.mix) {
            Kind::Read => Call::Read(key),
            Kind::ReadLock => Call::Read(LOCK),
            Kind::ReadAll => Call::ReadAll,
            Kind::Watch => return (round, Call::Watch(key)),
            Kind::Put => Call::Put(key, value),
            Kind::Delete => Call::Delete(key),
            Kind::PutIfMissing => Call::PutIfMissing(key, value),
            Kind::PutBoth => Call::PutBoth(value),
            Kind::Exchange => Call::Exchange(key, value),
            Kind::Increment => {
                Call::Increment(self.rounds[round].requests.len().try_into().unwrap_or(0))
            }
            Kind::Lock => Call::Lock(value),
            Kind::Push => Call::Push(value),
            Kind::Pop => Call::Pop,
        };
        let earlier = self.random.index(self.rounds.len());
        let has_room = self.rounds[earlier].requests.len() < REVISITED_REQUESTS_MAX;
        let revisits = call.is_read() && has_room && self.random.chance(REVISITS);
        (if revisits { earlier } else { round }, call)
    }

    /// Records the end of a client's request, and lets the client learn from it.
    fn conclude(&mut self, at: usize, entry: Entry, ended: &Ended) {
        let request = self.record(entry, ended);
        let client = &mut self.clients[at];
        client.pending = None;
        match (request.call, request.reply(), &ended.outcome) {
            (Call::Watch(key), Some(&Reply::Value(value)), Some(Outcome::Found(found))) => {
                let value = value.zip(found.versions.last().map(|version| version.written));
                let sighting = Sighting { watched: Watched::new(0, found, 0), value };
                client.watch = Some((entry, key, sighting));
            }
            (Call::Lock(holder), Some(Reply::Done(_)), _) => client.lock = Some((entry.0, holder)),
            _ => {}
        }
        if !request.call.is_read() && request.reply().is_some() {
            self.world.cut_power();
        }
    }

    /// Records the end of a request, and returns the request.
    pub(super) fn record(&mut self, (round, position): Entry, ended: &Ended) -> Request {
        let (call, now_us) = (self.rounds[round].requests[position].call, self.world.now_us);
        let outcome = ended.outcome.as_ref();
        let end = outcome.map_or(End::Unknown, |outcome| requests::end(call, outcome, now_us));
        if let Some(Outcome::Written { version, .. }) = outcome
            && let Call::Put(key, value) | Call::Replace { key, value, .. } = call
        {
            let written = (version.as_u64(), self.key(round, key), Some(value));
            self.acknowledged.entry(self.rounds[round].tag).or_default().insert(written);
        }
        self.world.count(match (call, &end) {
            (_, End::Unknown) => "requests in groups without a reply",
            (_, End::Refused) => "requests in groups refused",
            (Call::Exec { .. }, End::Replied(_, Reply::Done(_))) => "watched transactions run",
            (Call::Lock(_), End::Replied(_, Reply::Done(_))) => "locks taken",
            (_, End::Replied(..)) => "other requests in groups answered",
        });
        let Round { requests, tokens, .. } = &mut self.rounds[round];
        requests[position].end = end;
        let request = requests[position].clone();
        tokens.extend(ended.token.filter(|_| request.reply().is_some()).map(|it| (position, it)));
        self.world.trace.line(now_us, format_args!("round {round} #{position} {request}"));
        request
    }
}
