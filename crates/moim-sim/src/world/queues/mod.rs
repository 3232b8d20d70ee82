//! The last act of most runs on collections: clients use a stream with consumer groups, a list with
//! blocking pops and a counter, while nodes crash and the network fails. After healing they read what
//! is left, and a [`Ledger`] judges the result.
//!
//! The clients send their commands to real routers. At the end the routers' timers stop, and pushes race
//! with blocked clients that rely on wake-ups alone.

mod requests;

use std::rc::Rc;

use moim_core::object::{Collection, Object};

use self::requests::{COUNTER, GROUPS, LIST, Request, STREAM};
use super::World;
use super::clients::namespace;
use super::routers::{REPLY_US_MAX, Received, RedisConnection, is_failure};
use crate::check::Property;
use crate::check::queues::Ledger;
use crate::history::{Key, Use};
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

/// The pause between two attempts or checks, in microseconds.
const PAUSE_US: u64 = 1_000_000;

/// How often a request is sent after healing, before it counts as failed.
const ATTEMPTS_MAX: usize = 10;

pub(super) const FAULTS: [(u32, Fault); 6] = [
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
    /// The request in progress, and its connection.
    pending: Option<(Rc<RedisConnection>, Request)>,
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
}

impl World {
    /// Plays the act on a cluster that is at rest.
    pub(crate) fn play_queues(&mut self, mut random: Random) -> Verdict {
        self.plan.nemesis.faults = FAULTS.into_iter().filter(|_| random.chance(600)).collect();
        let (members, sloppy) = (self.members(), *random.pick(self.plan.spaces));
        let clients = std::iter::repeat_with(Client::default).take(WORKERS + WAITERS).collect();
        let ledger = Ledger::default();
        let mut act = Act { world: self, random, members, sloppy, clients, ledger };
        act.work_during_faults()?;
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

    fn work_during_faults(&mut self) -> Verdict {
        self.world.begin_faults();
        for _ in 0..STEPS {
            for client in 0..self.clients.len() {
                if self.clients[client].pending.is_some() || !self.random.chance(500) {
                    continue;
                }
                let request =
                    if client < WORKERS { self.draw(client) } else { Request::BlockingPop };
                self.send(client, request);
            }
            let pause_us = self.random.delay(30_000, 300_000);
            self.wait(pause_us);
        }
        self.world.heal_all();
        for (connection, _) in self.clients.iter().filter_map(|client| client.pending.as_ref()) {
            self.world.hang_up(connection);
        }
        self.wait_until_idle()?;
        match self.clients.iter().find_map(|client| client.pending.as_ref()) {
            Some((_, request)) => {
                Err((Property::RequestsSucceed, format!("{request:?} got no reply")))
            }
            None => Ok(()),
        }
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

    /// Connects to a random member, unless that member is down.
    fn connect(&mut self) -> Option<Rc<RedisConnection>> {
        let node = *self.random.pick(&self.members);
        self.world.connect(node, namespace(&self.key(LIST)))
    }

    fn send(&mut self, client: usize, request: Request) {
        let Some(connection) = self.connect() else { return };
        self.world.send_commands(&connection, &[request.line()]);
        self.clients[client].pending = Some((connection, request));
    }

    /// Lets time pass, and then lets the clients take their replies.
    fn wait(&mut self, duration_us: u64) {
        self.world.run_until(duration_us, |_| false);
        for client in &mut self.clients {
            let Some((connection, request)) = client.pending.take_if(|it| it.0.is_readable())
            else {
                continue;
            };
            self.world.hang_up(&connection);
            match connection.receive() {
                Some(Received::Reply(reply)) if !is_failure(&reply) => {
                    let delivered = request.note(&reply, &mut self.ledger);
                    if let (Request::ReadGroup(group), false) = (request, delivered.is_empty()) {
                        self.world.count("deliveries to groups");
                        client.acknowledgement = Some(Request::Acknowledge(group, delivered));
                    }
                }
                Some(Received::Closed { is_in_doubt: false }) => {}
                _ => self.ledger.unanswered_pops += usize::from(request == Request::BlockingPop),
            }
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
        for _ in 0..SETTLING_US_MAX / PAUSE_US {
            let world = &*self.world;
            if world.is_ready() && world.owed() == 0 && keys.iter().all(|key| are_equal(world, key))
            {
                return Ok(());
            }
            self.wait(PAUSE_US);
        }
        let what = format!("the queues differ after healing: {}", self.world.unready());
        Err((Property::CopiesConverge, what))
    }

    /// Sends a request for all copies until it succeeds. Returns what it has delivered.
    fn must_succeed(&mut self, request: &Request) -> Verdict<Vec<String>> {
        let mut outcome = None;
        for _ in 0..ATTEMPTS_MAX {
            if let Some(connection) = self.connect() {
                connection.set_level(self.world.plan.all_copies());
                outcome = self.world.call(&connection, &[request.line()]).pop();
                self.world.hang_up(&connection);
            }
            if let Some(reply) = outcome.as_ref().filter(|reply| !is_failure(reply)) {
                return Ok(request.note(reply, &mut self.ledger));
            }
            self.wait(PAUSE_US);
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
            let centre = self.world.plan.region_of(self.members[0]);
            self.members.retain(|&node| self.world.plan.region_of(node) == centre);
        }
        while !self.must_succeed(&Request::Pop)?.is_empty() {}
        (self.world.routers.failures, self.world.routers.has_timers) = (0, false);
        for _ in 0..RACES {
            for _ in 0..WORKERS + WAITERS {
                let client = self.random.index(self.clients.len());
                if self.clients[client].pending.is_none() {
                    let push = || Request::Push(self.ledger.items.issue());
                    let request = (client < WORKERS).then(push).unwrap_or(Request::BlockingPop);
                    self.send(client, request);
                }
                let pause_us = self.random.delay(1_000, 20_000);
                self.wait(pause_us);
            }
            self.wait_until_idle()?;
            // A failed push can arrive through repair, which sends no wake-up.
            // `docs/collections.md` says: "It may then get its element up to a second late."
            if self.world.routers.failures > 0 {
                break;
            }
            self.check_waiters()?;
        }
        Ok(())
    }

    /// Waits until no router has had a request in progress for a while.
    fn wait_until_idle(&mut self) -> Verdict {
        for _ in 0..REPLY_US_MAX / (PAUSE_US / 4) {
            self.wait(PAUSE_US / 4);
            let idle_since_us = self.world.routers.idle_since_us();
            if idle_since_us.is_some_and(|since_us| since_us + PAUSE_US / 2 <= self.world.now_us) {
                return Ok(());
            }
        }
        Err((Property::RequestsSucceed, "the routers stay busy after healing".to_owned()))
    }

    fn check_waiters(&mut self) -> Verdict {
        let waiting = self.clients.iter().find_map(|client| client.pending.as_ref());
        let Some(node) = waiting.map(|(connection, _)| connection.node) else { return Ok(()) };
        match &self.must_succeed(&Request::ReadList)?[..] {
            [] => Ok(()),
            items => {
                let what = format!("a client of n{node} waits, although the list has {items:?}");
                Err((Property::WaitersAreWoken, what))
            }
        }
    }
}
