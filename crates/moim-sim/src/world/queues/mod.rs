//! The last act of most runs on collections: clients use a stream with consumer groups, a list with
//! blocking pops and a counter, while nodes crash and the network fails. After healing they read what
//! is left, and a [`Ledger`] judges the result.
//!
//! A waiting client behaves as the server does. It tries again when its node gets a wake-up, and once
//! a second. At the end, pushes race with clients that rely on wake-ups alone.

mod requests;

use moim_commands::program::ProgramResult;
use moim_core::object::{Collection, Object};
use moim_core::quorum::Level;
use moim_node::Outcome;
use moim_node::membership::FeatureLevel;

use self::requests::{COUNTER, GROUPS, LIST, Request, STREAM};
use super::World;
use crate::check::Property;
use crate::check::queues::Ledger;
use crate::history::{CENTRES, Key, Use};
use crate::nemesis::Fault;
use crate::random::Random;
use crate::run::SETTLING_US_MAX;

/// How often the clients get a chance to act while faults occur.
const STEPS: usize = 200;

/// The rounds in which pushes race with waiting clients.
const RACES: usize = 8;

/// The clients that add and consume, and the clients that wait in blocking pops.
const WORKERS: usize = 3;
const WAITERS: usize = 3;

/// Each increment adds another power of two, and a counter has 63 bits.
const INCREMENTS_MAX: u64 = 62;

/// A waiting client tries again after this many microseconds, if it may.
const PROBE_US: u64 = 1_000_000;

/// A client gives up a request after this many microseconds. By then its messages have arrived or are lost.
const PATIENCE_US: u64 = 3_000_000;

/// How often a request is sent after healing, before it counts as failed.
const ATTEMPTS_MAX: usize = 10;

const FAULTS: [(u32, Fault); 6] = [
    (2, Fault::Crash),
    (1, Fault::Restart),
    (1, Fault::Pause),
    (5, Fault::Split),
    (2, Fault::OneWay),
    (1, Fault::Noise),
];

type Verdict<T = ()> = Result<T, (Property, String)>;

#[derive(Debug, Default)]
struct Client {
    node: usize,
    /// The request in progress, with the number of its answer.
    pending: Option<(u64, Request)>,
    /// When the client sent its last request.
    sent_us: u64,
    /// Whether it is in a blocking pop.
    waits: bool,
    /// Whether its node got a wake-up since its last attempt began.
    is_woken: bool,
    /// The request that acknowledges its last delivery.
    acknowledgement: Option<Request>,
}

struct Act<'world> {
    world: &'world mut World,
    random: Random,
    members: Vec<usize>,
    sloppy: bool,
    /// The workers come first.
    clients: Vec<Client>,
    ledger: Ledger,
    failures: usize,
}

impl World {
    /// Plays the act on a cluster that is at rest, if its feature level has collections.
    pub(crate) fn play_queues(&mut self, mut random: Random) -> Verdict {
        if self.nodes().any(|node| node.feature_level() < FeatureLevel::STEPS) {
            return Ok(());
        }
        self.plan.nemesis.faults = FAULTS.into_iter().filter(|_| random.chance(600)).collect();
        let (members, sloppy) = (self.members(), *random.pick(self.plan.spaces));
        let clients = std::iter::repeat_with(Client::default).take(WORKERS + WAITERS).collect();
        let ledger = Ledger::default();
        let mut act = Act { world: self, random, members, sloppy, clients, ledger, failures: 0 };
        act.work_during_faults();
        act.converge()?;
        act.read_what_is_left()?;
        act.ledger.judge()?;
        act.race()
    }
}

impl Act<'_> {
    fn key(&self, name: &str) -> Key {
        self.world.key_now(&Key { sloppy: self.sloppy, ..Key::strict(Use::Register, name) })
    }

    fn work_during_faults(&mut self) {
        self.world.begin_faults();
        for _ in 0..STEPS {
            for client in 0..self.clients.len() {
                if self.clients[client].pending.is_some() || !self.random.chance(500) {
                    continue;
                }
                if client < WORKERS {
                    let request = self.draw(client);
                    self.send_anywhere(client, request);
                } else if !self.clients[client].waits {
                    self.send_anywhere(client, Request::Pop);
                } else if self.clients[client].sent_us + PROBE_US <= self.world.now_us {
                    self.send(client, Request::Pop);
                }
            }
            let pause_us = self.random.delay(30_000, 300_000);
            self.wait(pause_us);
        }
        self.world.heal_all();
        self.clients.iter_mut().for_each(|client| client.waits = false);
        self.wait(PATIENCE_US);
    }

    fn draw(&mut self, client: usize) -> Request {
        if let Some(acknowledgement) = self.clients[client].acknowledgement.take() {
            return acknowledgement;
        }
        let (group, ledger) = (*self.random.pick(&GROUPS), &mut self.ledger);
        match self.random.index(30) {
            0 => Request::CreateGroup(group),
            1..7 if ledger.increments.sent < INCREMENTS_MAX => {
                Request::Increment(ledger.increments.issue())
            }
            7..11 => Request::Push(ledger.items.issue()),
            11..17 => Request::AddEntry(ledger.entries.issue()),
            _ => Request::ReadGroup(group),
        }
    }

    fn send_anywhere(&mut self, client: usize, request: Request) {
        self.clients[client].node = *self.random.pick(&self.members);
        self.send(client, request);
    }

    fn send(&mut self, at: usize, request: Request) {
        let (node, (name, action)) = (self.clients[at].node, request.action());
        if !self.world.servers[node].is_up() {
            self.clients[at].waits = false;
            return;
        }
        let look = self.world.begin_look(node, &self.key(name), action, (None, None));
        let (waits, sent_us) = (request == Request::Pop, self.world.now_us);
        let pending = Some((look, request));
        self.clients[at] = Client { node, pending, sent_us, waits, ..Client::default() };
    }

    /// Lets time pass. Clients take their replies and wake-ups as they arrive.
    fn wait(&mut self, duration_us: u64) {
        let end_us = self.world.now_us + duration_us;
        loop {
            let has_news = |world: &World| !world.looked.is_empty() || !world.wake_ups.is_empty();
            let has_news = self.world.run_until(end_us - self.world.now_us, has_news);
            for (node, _) in std::mem::take(&mut self.world.wake_ups) {
                self.world.count("wake-ups");
                let on_node = self.clients.iter_mut().filter(|client| client.node == node);
                on_node.for_each(|client| client.is_woken = true);
            }
            for client in 0..self.clients.len() {
                self.take_reply(client);
                if let Client { pending: None, waits: true, is_woken: true, .. } =
                    self.clients[client]
                {
                    self.send(client, Request::Pop);
                }
            }
            self.world.looked.clear();
            if !has_news {
                return;
            }
        }
    }

    fn take_reply(&mut self, client: usize) {
        let client = &mut self.clients[client];
        let is_late = client.sent_us + PATIENCE_US <= self.world.now_us;
        let has_ended = |(look, _): &mut (u64, _)| is_late || self.world.looked.contains_key(look);
        let Some((look, request)) = client.pending.take_if(has_ended) else { return };
        let Some(Outcome::Ran(ProgramResult::Done { reply, .. })) = self.world.looked.remove(&look)
        else {
            self.failures += 1;
            self.ledger.unanswered_pops += usize::from(request == Request::Pop);
            client.waits = false;
            return;
        };
        let delivered = request.note(reply.as_bytes(), &mut self.ledger);
        match request {
            _ if delivered.is_empty() => {}
            Request::ReadGroup(group) => {
                self.world.count("deliveries to groups");
                client.acknowledgement = Some(Request::Acknowledge(group, delivered));
            }
            _ => client.waits = false,
        }
    }

    /// Waits until nothing is left to hand over, and all owners hold the same.
    fn converge(&mut self) -> Verdict {
        let keys = [STREAM, LIST, COUNTER].map(|name| self.key(name));
        let are_equal = |world: &World, key: &Key| {
            let copies = world.copies_of(key, &key.name);
            let digest =
                |held: &Option<Object>| held.as_ref()?.collection(0).map(Collection::digest);
            copies.windows(2).all(|pair| digest(&pair[0].1) == digest(&pair[1].1))
        };
        for _ in 0..SETTLING_US_MAX / PROBE_US {
            let world = &*self.world;
            if world.is_ready() && world.owed() == 0 && keys.iter().all(|key| are_equal(world, key))
            {
                return Ok(());
            }
            self.wait(PROBE_US);
        }
        let what = format!("the queues differ after healing: {}", self.world.unready());
        Err((Property::CopiesConverge, what))
    }

    /// Sends a request for all copies until it succeeds. Returns what it has delivered.
    fn must_succeed(&mut self, request: &Request) -> Verdict<Vec<String>> {
        let mut outcome = None;
        for _ in 0..ATTEMPTS_MAX {
            let (node, (name, action)) = (*self.random.pick(&self.members), request.action());
            let all = Some(Level::Count(self.world.plan.shape.n));
            outcome = self.world.look_at(node, &self.key(name), action, (all, all));
            if let Some(Outcome::Ran(ProgramResult::Done { reply, .. })) = &outcome {
                return Ok(request.note(reply.as_bytes(), &mut self.ledger));
            }
            self.ledger.unanswered_pops += usize::from(*request == Request::Pop);
            self.wait(PROBE_US);
        }
        Err((Property::RequestsSucceed, format!("{request:?} failed after healing: {outcome:?}")))
    }

    fn read_what_is_left(&mut self) -> Verdict {
        for group in GROUPS {
            self.must_succeed(&Request::CreateGroup(group))?;
            self.ledger.delivered.entry(group).or_default();
            // Each delivery has at least one entry.
            for _ in 0..self.ledger.entries.sent {
                if self.must_succeed(&Request::ReadGroup(group))?.is_empty() {
                    break;
                }
            }
            self.must_succeed(&Request::ReadPending(group))?;
        }
        [Request::ReadStream, Request::ReadList, Request::ReadCounter]
            .iter()
            .try_for_each(|request| self.must_succeed(request).map(drop))
    }

    /// Lets pushes race with blocking pops. Waiting clients try again only after a wake-up.
    fn race(&mut self) -> Verdict {
        // At local levels each data centre has its own queue for the slot, and wake-ups stay within it.
        if self.world.plan.levels().1.is_local() {
            let centre = self.members[0] % CENTRES;
            self.members.retain(|node| node % CENTRES == centre);
        }
        while !self.must_succeed(&Request::Pop)?.is_empty() {}
        self.failures = 0;
        for _ in 0..RACES {
            for _ in 0..WORKERS + WAITERS {
                let client = self.random.index(self.clients.len());
                if let Client { pending: None, waits: false, .. } = self.clients[client] {
                    let push = || Request::Push(self.ledger.items.issue());
                    let request = (client < WORKERS).then(push).unwrap_or(Request::Pop);
                    self.send_anywhere(client, request);
                }
                let pause_us = self.random.delay(1_000, 20_000);
                self.wait(pause_us);
            }
            self.wait_for_replies();
            // A failed push can arrive through repair, which sends no wake-up.
            if self.failures > 0 {
                break;
            }
            self.check_waiters()?;
        }
        Ok(())
    }

    /// Waits until no client has sent a request for a while, and all have their replies.
    fn wait_for_replies(&mut self) {
        let is_busy = |client: &Client, now_us| {
            client.pending.is_some() || client.sent_us + PROBE_US / 2 > now_us
        };
        while self.clients.iter().any(|client| is_busy(client, self.world.now_us)) {
            self.wait(PROBE_US / 4);
        }
    }

    fn check_waiters(&mut self) -> Verdict {
        let waiting = self.clients.iter().find(|client| client.waits);
        let Some(node) = waiting.map(|client| client.node) else { return Ok(()) };
        match &self.must_succeed(&Request::ReadList)?[..] {
            [] => Ok(()),
            items => {
                let what = format!("a client of n{node} waits, although the list has {items:?}");
                Err((Property::WaitersAreWoken, what))
            }
        }
    }
}
