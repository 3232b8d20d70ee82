//! The last act of some runs: keys and fields of hashes expire while keyspace notifications are on.
//!
//! Each key has a short story: it expires, or is refreshed, made permanent or deleted in time, or is overwritten at its
//! deadline. The act has three rounds: one without faults, one in which nodes restart before the deadlines, and one with
//! faults throughout. No event may come before its deadline has passed on some clock. In the first two rounds each node
//! must also deliver each event exactly once, within a second after the deadline has passed on all clocks.
//! In the third round, some node must deliver the expiry of each key at least once.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::OwnedArguments;
use moim_commands::events::Classes;
use moim_commands::program::{Code, ProgramResult};
use moim_node::Node;
use moim_protocol::api::{Action, Expiry, Failure};
use moim_protocol::membership::Change;
use moim_protocol::program::Program;
use moim_protocol::pubsub::{ChannelEvent, Kind, SubscriberId};
use moim_protocol::{Input, Outcome};

use super::World;
use super::clients::namespace;
use super::pubsub::FAULTS;
use crate::check::Property;
use crate::history::{Key, Use};
use crate::nemesis::Fault;
use crate::profile::Profile;
use crate::random::Random;
use crate::run::{NOTICE_US, SETTLING_US_MAX};

/// The stories of one round.
const STORIES: usize = 12;

/// The pause before a request that an overloaded node has rejected is sent again, in microseconds.
const RETRY_US: u64 = 50_000;

/// How long after a deadline its event may arrive, in milliseconds.
const LATENESS_MS_MAX: u64 = 1_000;

/// The same for an event that a fault has delayed, from the end of the faults.
const FAILOVER_MS_MAX: u64 = 30_000;

/// A first deadline is at least this far away, so that a story has time for its second request. In milliseconds.
const LEAD_MS: u64 = 2_000;

/// The same for keys that are written before nodes restart.
const RESTART_LEAD_MS: u64 = 20_000;

/// The notifications that subscribers expect for a key.
#[derive(Debug)]
struct Story {
    key: Key,
    /// The deadlines of the events, in order.
    deadlines_ms: Vec<u64>,
    /// The reply to `HKEYS` at the end, if the key is a hash and all its requests were answered in time.
    fields: Option<&'static str>,
    /// Whether the key certainly expires as a whole, because all its requests were answered in time.
    is_certain: bool,
}

/// When an event arrived at a node, by the slowest and the fastest clock.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    node: u64,
    slowest_ms: u64,
    fastest_ms: u64,
}

struct Act<'world> {
    world: &'world mut World,
    random: Random,
    members: Vec<usize>,
    stories: Vec<Story>,
    keys: usize,
    arrivals: BTreeMap<Bytes, Vec<Arrival>>,
    has_faults: bool,
}

impl World {
    /// Whether the levels promise that a read sees the latest write, and settings can change.
    pub(super) fn suits_expiry(&self) -> bool {
        let shape = self.plan.shape;
        let is_strong = shape.r + shape.w > shape.n
            && 2 * shape.w > shape.n
            && self.plan.by_centre.iter().all(|&it| it == 0);
        // The founders' disks stay full until the end of such a run.
        let has_room = self.plan.profile != Profile::FullDisks;
        // A new setting needs a majority, and a node that has lost its disk has no vote.
        let voters = self.nodes().filter(|it| !it.has_left() && it.has_vote()).count();
        is_strong && has_room && 2 * voters > self.members().len()
    }

    /// Plays the act on a cluster that is at rest.
    pub(crate) fn play_expiry(&mut self, mut random: Random) -> Result<(), (Property, String)> {
        if !self.suits_expiry() {
            return Ok(());
        }
        let faults = FAULTS.into_iter().chain([(1, Fault::Blackout), (1, Fault::SlowDisk)]);
        self.plan.nemesis.faults = faults.filter(|_| random.chance(600)).collect();
        let (members, stories, arrivals) = (self.members(), Vec::new(), BTreeMap::new());
        let mut act =
            Act { world: self, random, members, stories, keys: 0, arrivals, has_faults: false };
        act.play().map_err(|what| (Property::ExpiriesAreAnnounced, what))
    }

    /// Gives a running node its subscriber for expiries, if the run uses them. A disconnected
    /// subscriber returns at once, because it would miss the next events.
    pub(super) fn subscribe_to_expiries(&mut self, node: usize) {
        if self.has_expiry_subscribers
            && let Some(running) = &mut self.servers[node].node
        {
            let id = SubscriberId(node as u64);
            running.subscriptions_mut().subscribe(id, Kind::Pattern, b"__keyevent@*expired");
        }
    }

    /// A node's time after its correction.
    fn node_time_ms(&self, node: usize) -> u64 {
        let server = &self.servers[node];
        let machine = server.now(self.now_us);
        server.node.as_ref().map_or(machine, |it| it.correction().apply(machine)).wall_ms
    }

    fn wall_ms_range(&self, members: &[usize]) -> (u64, u64) {
        let clocks = members.iter().map(|&node| self.wall_ms(node));
        (clocks.clone().min().unwrap_or(0), clocks.max().unwrap_or(0))
    }
}

impl Act<'_> {
    fn play(&mut self) -> Result<(), String> {
        self.world.has_expiry_subscribers = true;
        self.subscribe();
        // This value is stored before the notifications are switched on.
        self.write_string(RESTART_LEAD_MS / 2)?;
        self.switch_on()?;
        for _ in 0..STORIES {
            self.tell_story(LEAD_MS)?;
        }
        self.overwrite_at_deadline()?;
        self.judge()?;

        for _ in 0..STORIES / 2 {
            self.tell_story(RESTART_LEAD_MS)?;
        }
        self.restart()?;
        self.judge()?;

        self.has_faults = true;
        self.world.begin_faults();
        for _ in 0..STORIES {
            self.subscribe();
            self.tell_story(LEAD_MS)?;
            let pause_us = self.random.delay(100_000, 1_500_000);
            self.wait(pause_us);
        }
        self.world.heal_all();
        self.await_ready()?;
        self.judge()
    }

    /// Gives each node a subscriber, unless it has one.
    fn subscribe(&mut self) {
        for &node in &self.members {
            if self.world.await_listening(node) {
                self.world.subscribe_to_expiries(node);
            }
        }
    }

    fn switch_on(&mut self) -> Result<(), String> {
        let classes = Classes::parse("Ehx").expect("these are classes");
        let keys = [(Use::Register, false), (Use::Register, true), (Use::Cart, false)];
        let ids = keys.map(|(usage, sloppy)| {
            namespace(&self.world.key_now(&Key { sloppy, ..Key::strict(usage, "") }))
        });
        for id in ids {
            self.world.hand(self.members[0], Input::ChangeRing(Change::Events(id, classes)));
        }
        let has_all =
            |node: &Node| node.has_left() || ids.iter().all(|&id| node.notifier(id).is_some());
        let is_on = self.world.run_until(SETTLING_US_MAX, |world| world.nodes().all(has_all));
        is_on.then_some(()).ok_or_else(|| "the notifications were not switched on".to_owned())
    }

    /// Crashes one node or all, and starts them again.
    fn restart(&mut self) -> Result<(), String> {
        self.wait(1_000_000);
        let one = [*self.random.pick(&self.members)];
        let crashed = if self.random.chance(500) { one.to_vec() } else { self.members.clone() };
        for &node in &crashed {
            self.world.crash_now(node, false);
        }
        self.wait(300_000);
        for node in crashed {
            self.world.start(node);
        }
        self.await_ready()
    }

    fn await_ready(&mut self) -> Result<(), String> {
        if !self.world.run_until(SETTLING_US_MAX, World::is_ready) {
            return Err(format!("not ready: {}", self.world.unready()));
        }
        self.wait(NOTICE_US);
        self.subscribe();
        Ok(())
    }

    fn new_key(&mut self, usage: Use) -> Key {
        self.keys += 1;
        // On its side of a split, a sloppy namespace may not see that a key was refreshed.
        let sloppy = usage == Use::Register && !self.has_faults && self.random.chance(300);
        Key { sloppy, ..Key::strict(usage, format!("expiring-{}", self.keys)) }
    }

    fn new_deadline_ms(&mut self, lead_ms: u64) -> u64 {
        self.world.wall_ms_range(&self.members).1 + lead_ms + self.random.between(0, 2_000)
    }

    /// Sends a request to a node. Returns whether it has succeeded, which it must while nothing fails.
    fn send(&mut self, node: usize, key: &Key, action: Action) -> Result<bool, String> {
        let send = |world: &mut World, action| {
            world.servers[node].is_up().then(|| world.look_at(node, key, action, (None, None)))?
        };
        let mut outcome = send(self.world, action.clone());
        // A tight run allows so few unsynced bytes that writing the cluster record overloads a node for
        // a moment. `docs/errors.md` says: "A queue is full."
        let is_overloaded = matches!(outcome, Some(Outcome::Failed(Failure::Overloaded { .. })));
        if is_overloaded && self.world.plan.tight && !self.has_faults {
            self.wait(RETRY_US);
            outcome = send(self.world, action);
        }
        self.wait(0);
        let is_done = match &outcome {
            Some(Outcome::Ran(ProgramResult::Done { reply, .. })) => {
                let reply = reply.as_bytes();
                !reply.contains(&b'-') && !reply.ends_with(b":0\r\n")
            }
            outcome => matches!(outcome, Some(Outcome::Written { .. })),
        };
        if is_done || self.has_faults {
            return Ok(is_done);
        }
        Err(format!("a request for {} ended with {outcome:?}", key.name))
    }

    /// Runs commands that are separated by `;` as a transaction, on any node. `@` stands for the key.
    fn run(&mut self, key: &Key, commands: &str) -> Result<bool, String> {
        let node = *self.random.pick(&self.members);
        self.send(node, key, program_of(key, commands))
    }

    /// Changes a key whose first deadline is given. Returns whether that has certainly happened before the deadline.
    fn change(&mut self, key: &Key, deadline_ms: u64, command: &str) -> Result<bool, String> {
        Ok(self.run(key, command)? && self.world.wall_ms_range(&self.members).1 < deadline_ms)
    }

    /// Begins the story of a string that expires. Returns whether its write was acknowledged.
    fn write_string(&mut self, lead_ms: u64) -> Result<bool, String> {
        let usage = *self.random.pick(&[Use::Register, Use::Register, Use::Cart]);
        let (key, deadline_ms) = (self.new_key(usage), self.new_deadline_ms(lead_ms));
        self.stories.push(Story {
            key: key.clone(),
            deadlines_ms: vec![deadline_ms],
            fields: None,
            is_certain: false,
        });
        if self.random.chance(500) {
            return self.run(&key, &format!("set @ v pxat {deadline_ms}"));
        }
        let (value, expiry) = (Bytes::from("v").into(), Expiry::At(deadline_ms));
        let node = *self.random.pick(&self.members);
        self.send(node, &key, Action::Put { value, expiry, context: None })
    }

    fn tell_story(&mut self, lead_ms: u64) -> Result<(), String> {
        let is_written = match self.random.index(4) {
            0 => return self.tell_story_of_fields(lead_ms),
            1 => {
                let (key, deadline_ms) =
                    (self.new_key(Use::Register), self.new_deadline_ms(lead_ms));
                let deadlines_ms = vec![deadline_ms];
                self.stories.push(Story {
                    key: key.clone(),
                    deadlines_ms,
                    fields: None,
                    is_certain: false,
                });
                self.run(&key, &format!("sadd @ m;pexpireat @ {deadline_ms}"))?
            }
            _ => self.write_string(lead_ms)?,
        };
        let Some(mut story) = self.stories.pop() else { return Ok(()) };
        let (first_ms, later_ms) = (story.deadlines_ms[0], story.deadlines_ms[0] + LEAD_MS);
        let (command, deadlines_ms) = match self.random.index(6) {
            0 | 1 => (Some(format!("pexpireat @ {later_ms}")), vec![later_ms]),
            2 => (Some("persist @".to_owned()), Vec::new()),
            3 => (Some("del @".to_owned()), Vec::new()),
            _ => (None, Vec::new()),
        };
        story.is_certain = is_written && self.world.wall_ms_range(&self.members).1 < first_ms;
        if is_written && let Some(command) = command {
            story.is_certain = self.change(&story.key, first_ms, &command)?;
            if story.is_certain {
                story.deadlines_ms = deadlines_ms;
            }
        }
        self.stories.push(story);
        Ok(())
    }

    /// The field `a` of a hash expires or is made permanent, and the field `b` expires later or never.
    fn tell_story_of_fields(&mut self, lead_ms: u64) -> Result<(), String> {
        let (key, first_ms) = (self.new_key(Use::Register), self.new_deadline_ms(lead_ms));
        let later_ms = first_ms + LEAD_MS;
        let is_written =
            self.run(&key, &format!("hset @ b 1;hsetex @ pxat {first_ms} fields 1 a 1"))?;
        let (command, deadlines_ms, fields) = match self.random.index(3) {
            0 => (format!("hpexpireat @ {later_ms} fields 1 b"), vec![first_ms, later_ms], ""),
            1 => ("hpersist @ fields 1 a".to_owned(), Vec::new(), "b a"),
            _ => ("hincrby @ a 1".to_owned(), vec![first_ms], "b"),
        };
        let is_changed = is_written && self.change(&key, first_ms, &command)?;
        self.stories.push(if is_changed {
            Story { key, deadlines_ms, fields: Some(fields), is_certain: false }
        } else {
            Story { key, deadlines_ms: vec![first_ms], fields: None, is_certain: false }
        });
        Ok(())
    }

    /// Sets a key at the moment when it expires on its leader's clock.
    fn overwrite_at_deadline(&mut self) -> Result<(), String> {
        self.write_string(LEAD_MS)?;
        let Some(story) = self.stories.last() else { return Ok(()) };
        let (key, deadline_ms) = (self.world.key_now(&story.key), story.deadlines_ms[0]);
        let first = self.world.leaders_of(namespace(&key), key.name.as_bytes())[0];
        self.wait_until(|world| world.node_time_ms(first) >= deadline_ms);
        let put =
            Action::Put { value: Bytes::from("w").into(), expiry: Expiry::Default, context: None };
        let action = if self.random.chance(500) { put } else { program_of(&key, "set @ w") };
        self.send(first, &key, action).map(drop)
    }

    fn wait(&mut self, duration_us: u64) {
        let end_us = self.world.now_us() + duration_us;
        self.wait_until(|world| world.now_us() >= end_us);
    }

    /// Lets time pass, and records the events as they arrive.
    fn wait_until(&mut self, is_over: impl Fn(&World) -> bool) {
        loop {
            let (slowest_ms, fastest_ms) = self.world.wall_ms_range(&self.members);
            for event in std::mem::take(&mut self.world.channel_events) {
                let ChannelEvent::Deliver(message, audiences) = event else { continue };
                for id in audiences.into_iter().flat_map(|audience| audience.subscribers) {
                    self.world.count("expiries announced");
                    let arrival = Arrival { node: id.0, slowest_ms, fastest_ms };
                    self.arrivals.entry(message.payload.clone()).or_default().push(arrival);
                }
            }
            if is_over(self.world) || self.world.broken.is_some() {
                return;
            }
            self.world
                .run_until(100_000, |world| is_over(world) || !world.channel_events.is_empty());
        }
    }

    /// Waits until every deadline of the round has long passed, and judges its stories.
    fn judge(&mut self) -> Result<(), String> {
        let last_ms = self.stories.iter().flat_map(|story| &story.deadlines_ms).max().copied();
        let last_ms = last_ms.unwrap_or(0).max(self.new_deadline_ms(LEAD_MS));
        let members = self.members.clone();
        self.wait_until(|world| world.wall_ms_range(&members).0 > last_ms + 2 * LATENESS_MS_MAX);
        self.await_certain_expiries()?;
        for story in std::mem::take(&mut self.stories) {
            let arrivals = self.arrivals.remove(story.key.name.as_bytes()).unwrap_or_default();
            for &node in &members {
                let of_node: Vec<_> = arrivals.iter().filter(|it| it.node == node as u64).collect();
                if !self.is_right(&story.deadlines_ms, &of_node) {
                    return Err(format!("n{node} got {of_node:?} for {story:?}"));
                }
            }
            self.judge_fields(&story)?;
        }
        let unexpected = self.arrivals.keys().find(|key| key.starts_with(b"expiring-"));
        unexpected.map_or(Ok(()), |key| Err(format!("{key:?} of an earlier round was announced")))
    }

    /// Waits until some node has delivered the expiry of each key that has certainly expired.
    fn await_certain_expiries(&mut self) -> Result<(), String> {
        let end_us = self.world.now_us() + FAILOVER_MS_MAX * 1_000;
        loop {
            let is_missing = |story: &&Story| {
                let expires = story.is_certain && !story.deadlines_ms.is_empty();
                expires && !self.arrivals.contains_key(story.key.name.as_bytes())
            };
            match self.stories.iter().find(is_missing) {
                None => return Ok(()),
                Some(story) if self.world.now_us() >= end_us || self.world.broken.is_some() => {
                    return Err(format!("no node has announced {story:?}"));
                }
                Some(_) => self.wait(RETRY_US),
            }
        }
    }

    fn is_right(&self, deadlines_ms: &[u64], arrivals: &[&Arrival]) -> bool {
        // `docs/messaging.md` says: "It normally comes once and within a second, but a failure can
        // lose, repeat or reorder events."
        if self.has_faults {
            let is_due =
                |it: &&Arrival| deadlines_ms.first().is_some_and(|&ms| ms <= it.fastest_ms);
            return arrivals.iter().all(is_due);
        }
        let is_on_time = |(&deadline_ms, it): (&u64, &&Arrival)| {
            deadline_ms <= it.fastest_ms && it.slowest_ms <= deadline_ms + LATENESS_MS_MAX
        };
        deadlines_ms.len() == arrivals.len() && deadlines_ms.iter().zip(arrivals).all(is_on_time)
    }

    fn judge_fields(&mut self, story: &Story) -> Result<(), String> {
        let Some(fields) = story.fields else { return Ok(()) };
        let (node, read) = (*self.random.pick(&self.members), program_of(&story.key, "hkeys @"));
        let outcome = self.world.look_at(node, &story.key, read, (None, None));
        let Some(Outcome::Ran(ProgramResult::Done { reply, .. })) = outcome else {
            return Err(format!("reading {story:?} ended with {outcome:?}"));
        };
        let reply = String::from_utf8_lossy(reply.as_bytes());
        let found: Vec<_> = reply.lines().filter(|line| !line.starts_with(['*', '$'])).collect();
        if found.join(" ") == fields {
            return Ok(());
        }
        Err(format!("the hash of {story:?} has the fields {found:?}"))
    }
}

fn program_of(key: &Key, commands: &str) -> Action {
    let command = |line: &str| {
        let words = line.split(' ').map(|word| if word == "@" { key.name.as_str() } else { word });
        OwnedArguments::of(&words.collect::<Vec<_>>())
    };
    let code = Code::transaction(commands.split(';').map(command).collect());
    Action::Run(Box::new(Program::of(code, [])))
}
