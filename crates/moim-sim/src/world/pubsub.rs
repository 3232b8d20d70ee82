//! The last act of some runs: clients subscribe and publish, directly and from scripts, while nodes
//! crash and the network fails. [`delivery`] judges what each subscriber has received.
//!
//! After healing, every message must reach all subscribers that are left, and `PUBLISH` must count
//! them. No subscriber may be disconnected any more.

use moim_commands::OwnedArguments;
use moim_commands::program::{Code, ProgramResult};
use moim_protocol::api::Action;
use moim_protocol::membership::ClusterRecord;
use moim_protocol::program::Program;
use moim_protocol::pubsub::{ChannelEvent, ChannelRequest, Kind, Publication, SubscriberId};
use moim_protocol::{Input, Outcome, RequestId};

use super::World;
use super::clients::is_definite;
use crate::check::Property;
use crate::check::delivery::{self, Fate, Run, Sent, Subscriber};
use crate::history::{Key, Use};
use crate::nemesis::Fault;
use crate::random::Random;
use crate::run::SETTLING_US_MAX;

/// The things that clients do while faults occur.
const STEPS: usize = 200;

/// Long enough for every reply and every report of a gap, once nothing fails. In microseconds.
const QUIET_US: u64 = 5_000_000;

pub(super) const FAULTS: [(u32, Fault); 6] = [
    (2, Fault::Crash),
    (1, Fault::Restart),
    (2, Fault::Pause),
    (3, Fault::Split),
    (2, Fault::OneWay),
    (2, Fault::Noise),
];

/// Each channel: whether it is a shard channel, and its name.
const CHANNELS: [(bool, &str); 4] = [(false, "a1"), (false, "a2"), (false, "b"), (true, "a1")];

/// Each subscription, with the positions in [`CHANNELS`] that it covers.
const SUBSCRIPTIONS: [(Kind, &str, &[usize]); 4] = [
    (Kind::Channel, "a1", &[0]),
    (Kind::Channel, "b", &[2]),
    (Kind::Pattern, "a*", &[0, 1]),
    (Kind::Shard, "a1", &[3]),
];

struct Act<'world> {
    world: &'world mut World,
    random: Random,
    members: Vec<usize>,
    sent: Vec<Sent>,
    /// The number and the count of the last message that was confirmed.
    counted: Option<(usize, u64)>,
    subscribers: Vec<(Run, Subscriber)>,
}

impl World {
    /// Waits until a node may take a subscription, as its server does. Returns false if the node is not running.
    pub(super) fn await_listening(&mut self, node: usize) -> bool {
        let listens = |world: &Self| {
            world.servers[node].node.as_ref().is_some_and(|it| !it.subscriptions().is_muted())
        };
        if self.servers[node].is_up() && !listens(self) {
            self.hand(node, Input::Channels(Box::new(ChannelRequest::Listen(RequestId(0)))));
            self.run_until(QUIET_US, listens);
        }
        listens(self)
    }

    /// Plays the act on a cluster that is at rest.
    pub(crate) fn play_pubsub(&mut self, mut random: Random) -> Result<(), (Property, String)> {
        self.plan.nemesis.faults = FAULTS.into_iter().filter(|_| random.chance(600)).collect();
        let (members, sent, subscribers) = (self.members(), Vec::new(), Vec::new());
        let mut act = Act { world: self, random, members, sent, counted: None, subscribers };
        act.work_during_faults();
        if !act.world.run_until(SETTLING_US_MAX, Self::is_ready) {
            return Err((Property::NodesRun, format!("not ready: {}", act.world.unready())));
        }
        act.wait(QUIET_US);
        let judged = act.judge().and_then(|()| act.work_after_healing()).and_then(|()| act.judge());
        let judged = judged.and_then(|()| act.world.check_message_order(&mut act.random));
        judged.map_err(|what| (Property::MessagesArriveInOrder, what))
    }
}

impl Act<'_> {
    fn work_during_faults(&mut self) {
        self.world.begin_faults();
        for _ in 0..STEPS {
            let node = *self.random.pick(&self.members);
            let channel = self.random.index(CHANNELS.len());
            match self.random.index(10) {
                _ if !self.world.servers[node].is_up() => {}
                0 | 1 => self.subscribe(node),
                2 => self.publish_from_script(node, channel),
                _ => (0..=self.random.index(3)).for_each(|_| self.publish(node, channel)),
            }
            let pause_us = self.random.delay(5_000, 300_000);
            self.wait(pause_us);
        }
        self.world.heal_all();
    }

    fn work_after_healing(&mut self) -> Result<(), String> {
        for node in self.members.clone() {
            self.subscribe(node);
        }
        let open = self.open_subscribers().count();
        // A subscription counts in another data centre once its census has arrived there.
        if self.world.nodes().any(|it| it.record().is_some_and(ClusterRecord::spans_data_centres)) {
            self.wait(QUIET_US / 2);
        }
        for (channel, node) in (0..CHANNELS.len()).cycle().zip(self.members.clone()) {
            let hears = |subscriber: &&Subscriber| subscriber.channels.contains(&channel);
            let expected = (self.sent.len(), self.open_subscribers().filter(hears).count() as u64);
            self.publish(node, channel);
            self.world.run_until(QUIET_US, |world| {
                world.channel_events.iter().any(|it| matches!(it, ChannelEvent::Published(..)))
            });
            self.wait(0);
            if self.counted != Some(expected) {
                return Err(format!("counted {:?} instead of {expected:?}", self.counted));
            }
        }
        self.wait(QUIET_US / 5);
        if self.open_subscribers().count() < open {
            return Err("a subscriber was disconnected although nothing failed".to_owned());
        }
        Ok(())
    }

    fn run_of(&self, node: usize) -> Run {
        (node, self.world.servers[node].starts)
    }

    fn is_running(&self, run: Run) -> bool {
        self.world.servers[run.0].is_up() && self.run_of(run.0) == run
    }

    fn open_subscribers(&self) -> impl Iterator<Item = &Subscriber> {
        self.subscribers.iter().map(|(_, subscriber)| subscriber).filter(|it| it.is_open)
    }

    fn subscribe(&mut self, node: usize) {
        let (kind, name, channels) = *self.random.pick(&SUBSCRIPTIONS);
        if !self.world.await_listening(node) {
            return;
        }
        let id = SubscriberId(self.subscribers.len() as u64);
        let Some(running) = &mut self.world.servers[node].node else { return };
        running.subscriptions_mut().subscribe(id, kind, name.as_bytes());
        let (channels, first) = (channels.to_vec(), self.sent.len());
        let subscriber = Subscriber { channels, first, received: Vec::new(), is_open: true };
        self.subscribers.push((self.run_of(node), subscriber));
    }

    /// Records a new message, and returns its number, which is also its payload.
    fn number(&mut self, node: usize, channel: usize) -> usize {
        self.sent.push(Sent { through: self.run_of(node), channel, fate: Fate::Unknown });
        self.sent.len() - 1
    }

    fn publish(&mut self, node: usize, channel: usize) {
        let (number, (is_sharded, name)) = (self.number(node, channel), CHANNELS[channel]);
        let publication =
            Publication { is_sharded, channel: name.into(), payload: number.to_string().into() };
        let request = ChannelRequest::Publish { id: Some(RequestId(number as u64)), publication };
        self.world.hand(node, Input::Channels(Box::new(request)));
    }

    /// The script also uses a key that it does not declare, so it runs twice.
    fn publish_from_script(&mut self, node: usize, channel: usize) {
        let (number, (is_sharded, name)) = (self.number(node, channel), CHANNELS[channel]);
        let key = Key::strict(Use::Register, format!("{{p{}}}", number % 8));
        let verb = if is_sharded { "spublish" } else { "publish" };
        let script = format!("{verb} {name} {number};incr {}:n", key.name);
        let code = Code::single(OwnedArguments::of(&["eval", &script, "1", &key.name]));
        let action = Action::Run(Box::new(Program::of(code, [])));
        self.sent[number].fate = match self.world.look_at(node, &key, action, (None, None)) {
            Some(Outcome::Ran(ProgramResult::Done { reply, .. }))
                if reply.as_bytes().starts_with(b"*2\r\n:0\r\n") =>
            {
                Fate::Published
            }
            // The script may have taken effect, and its leader has then published the message.
            Some(Outcome::Failed(failure)) if !is_definite(&failure) => Fate::Unknown,
            Some(_) => Fate::Rejected,
            None => Fate::Unknown,
        };
    }

    /// Lets time pass, and then gives the clients their events.
    fn wait(&mut self, duration_us: u64) {
        self.world.run_until(duration_us, |_| false);
        let index = |number: u64| usize::try_from(number).expect("an id is a position in a list");
        for event in std::mem::take(&mut self.world.channel_events) {
            match event {
                ChannelEvent::Deliver(publication, audiences) => {
                    let number = String::from_utf8_lossy(&publication.payload).parse();
                    let number: usize = number.expect("a payload is a number");
                    for id in audiences.into_iter().flat_map(|audience| audience.subscribers) {
                        self.world.count("messages delivered");
                        self.subscribers[index(id.0)].1.received.push(number);
                    }
                }
                ChannelEvent::Lost(ids) => {
                    for id in ids {
                        self.world.count("subscribers disconnected");
                        self.subscribers[index(id.0)].1.is_open = false;
                    }
                }
                ChannelEvent::Published(id, count) => {
                    self.sent[index(id.0)].fate = Fate::Published;
                    self.counted = Some((index(id.0), count));
                }
                ChannelEvent::Rejected(id, _) => self.sent[index(id.0)].fate = Fate::Rejected,
                ChannelEvent::Listening(_) => {}
                other => unreachable!("no client has asked for {other:?}"),
            }
        }
        for at in 0..self.subscribers.len() {
            self.subscribers[at].1.is_open &= self.is_running(self.subscribers[at].0);
        }
    }

    fn judge(&self) -> Result<(), String> {
        self.subscribers.iter().enumerate().try_for_each(|(id, ((node, _), subscriber))| {
            delivery::judge(&self.sent, subscriber, |run| self.is_running(run))
                .map_err(|what| format!("subscriber {id} on n{node} {what}"))
        })
    }
}
