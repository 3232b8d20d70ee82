//! Compares keyspace notifications with those of Redis. The commands of a generated case are sent one at a time, and a
//! subscriber on another node must get the same events for each.
//!
//! The order of the events of different keys is compared only in the database whose keys share a slot. A case ends as
//! soon as the replies suggest that the data differ, because the mode `replies` judges that.

use std::net::SocketAddr;

use anyhow::{Result, bail};
use fastrand::Rng;

use crate::generate::{self, Features};
use crate::pubsub::Round;
use crate::reference::Reference;
use crate::replies::{self, Case, Command, OTHER_DUMP};
use crate::resp::{Bytes, Connection, Reply, words};

/// Values of `notify-keyspace-events`.
const CLASSES: [&str; 6] = ["KEA", "EAn", "KAnm", "KEAnm", "Eg$x", "Klshzt"];

/// The most commands of a case that are sent.
const COMMANDS_MAX: usize = 200;

/// The channel of the message that marks the end of a command's events.
const MARK: &str = "__key-end";

/// The last key of each round, which really expires.
const EXPIRING: &str = "expiring";

/// A message, as its database and key, its event, and the kind of its channel.
type Event = (String, String, &'static str);

/// One of the two systems.
struct Side {
    /// The connections of the case, and one more that publishes the marks. They use one node, which keeps the order.
    connections: Vec<Connection>,
    subscriber: Connection,
    dump: Bytes,
}

impl Side {
    fn open(nodes: &[SocketAddr], case: &Case, classes: &str) -> Result<Self> {
        let node = |offset: usize| nodes[(case.node + offset) % nodes.len()];
        replies::reset(node(0))?;
        let mut connections = Vec::new();
        for _ in 0..3 {
            let mut connection = Connection::open(node(0))?;
            connection.require(&format!("SELECT {}", case.database))?;
            connections.push(connection);
        }
        connections[0].require(&format!("CONFIG SET notify-keyspace-events {classes}"))?;
        let mut subscriber = Connection::open(node(1))?;
        subscriber.require("PSUBSCRIBE __key*")?;
        Ok(Self { connections, subscriber, dump: Bytes::new() })
    }

    /// Sends a command, and returns its reply and its events.
    fn send(&mut self, connection: usize, command: &Command) -> Result<(Reply, Vec<Event>)> {
        let resolve =
            |it: &Bytes| if it == OTHER_DUMP.as_bytes() { self.dump.clone() } else { it.clone() };
        let reply =
            self.connections[connection].call(command.arguments.iter().map(resolve).collect());
        if let Some(payload) = reply.as_blob().filter(|_| command.is("DUMP")) {
            self.dump = payload.to_vec();
        }
        self.connections[2].require(&format!("PUBLISH {MARK} x"))?;
        let mut events = Vec::new();
        while let Some(event) = self.receive()? {
            events.push(event);
        }
        Ok((reply, events))
    }

    /// Returns the next event, or `None` for a mark.
    fn receive(&mut self) -> Result<Option<Event>> {
        let message = self.subscriber.receive();
        let text = |item: &Reply| item.as_blob().unwrap_or_default().escape_ascii().to_string();
        let Some([_, _, channel, payload]) = message.as_items() else {
            bail!("a subscriber got {message} instead of a message");
        };
        let (channel, payload) = (text(channel), text(payload));
        let parts =
            channel.split_once('@').and_then(|(kind, rest)| Some((kind, rest.split_once("__:")?)));
        Ok(parts.map(|(kind, (database, subject))| match kind {
            "__keyspace" => (format!("{database}:{subject}"), payload, "keyspace"),
            _ => (format!("{database}:{payload}"), subject.to_owned(), "keyevent"),
        }))
    }

    /// Lets a key expire, and with a newer Redis a field too. Returns their events.
    fn await_expiry(&mut self, command: &str, last_event: &str) -> Result<Vec<Event>> {
        self.connections[2].require("FLUSHALL")?;
        self.connections[2].require("CONFIG SET notify-keyspace-events Eghx")?;
        let (_, mut events) = self.send(2, &Command::parse(command))?;
        events.retain(|event| event.0.ends_with(EXPIRING));
        while events.last().is_none_or(|event| event.1 != last_event) {
            events.extend(self.receive()?.filter(|event| event.0.ends_with(EXPIRING)));
        }
        Ok(events)
    }

    fn close(mut self) {
        self.connections[2].call(vec![
            "CONFIG".into(),
            "SET".into(),
            "notify-keyspace-events".into(),
            Bytes::new(),
        ]);
        // A server notices a closed connection only later, and the next round would count it.
        self.subscriber.call(words("RESET"));
    }
}

pub(crate) fn run_round(
    reference: SocketAddr,
    nodes: &[SocketAddr],
    seed: u64,
    features: &Features,
) -> Result<Round> {
    let (case, classes) =
        (generate::case(seed, features), CLASSES[Rng::with_seed(seed).usize(..CLASSES.len())]);
    let mut sides = [Side::open(&[reference], &case, classes)?, Side::open(nodes, &case, classes)?];
    let (mut round, mut history) =
        (Round { replies: 0, difference: None }, format!("classes {classes}"));
    for step in case.steps.iter().take(COMMANDS_MAX) {
        // Redis 8 announces a `SET` with a past deadline as a deletion, and Moim as an expiry.
        if features.reference == Reference::Redis8 && step.command.sets_past_deadline() {
            continue;
        }
        let [redis, moim] = sides.each_mut().map(|side| side.send(step.connection, &step.command));
        let ((expected_reply, expected), (reply, got)) = (redis?, moim?);
        history = format!("{history}\n  {}> {}", ["A", "B"][step.connection], step.command);
        let may_write =
            !expected.is_empty() || !got.is_empty() || reply.kind() != expected_reply.kind();
        if reply != expected_reply
            && (may_write || step.command.is("EXEC") || step.command.name().starts_with("EVAL"))
        {
            break;
        }
        let [expected, got] =
            [expected, got].map(|events| comparable(events, &case, &step.command, &reply));
        round.replies += expected.len();
        if expected != got {
            let text = format!("{history}\n  Redis: {expected:?}\n  Moim:  {got:?}");
            round.difference = Some((format!("events of {}", step.command.name()), text));
            break;
        }
    }
    let (command, last_event) = if features.has(generate::FIELD_EXPIRY) {
        (format!("HSETEX {EXPIRING} PX 20 FIELDS 1 f v"), "del")
    } else {
        (format!("PSETEX {EXPIRING} 20 v"), "expired")
    };
    let [expected, got] = sides.each_mut().map(|side| side.await_expiry(&command, last_event));
    let (expected, got) = (expected?, got?);
    if expected != got && round.difference.is_none() {
        let text = format!("  {command}\n  Redis: {expected:?}\n  Moim:  {got:?}");
        round.difference = Some(("events of an expiry".to_owned(), text));
    }
    sides.into_iter().for_each(Side::close);
    Ok(round)
}

/// Removes the events that may differ from those of Redis (see `docs/messaging.md`).
fn comparable(mut events: Vec<Event>, case: &Case, command: &Command, reply: &Reply) -> Vec<Event> {
    // Redis announces a value that was written with a past deadline only when it next meets the key.
    events.retain(|event| event.1 != "expired");
    // Whether a command that fails reports a miss depends on the order of its checks.
    let is_compound = command.is("EXEC") || command.name().starts_with("EVAL");
    let mut missed = Vec::new();
    events.retain(|event| {
        let is_repeated = missed.contains(event);
        missed.push(event.clone());
        // Across slots, `MSET` is a series of plain `SET`s that run at the same time.
        if event.1 == "new" && command.is("MSET") {
            return !is_repeated;
        }
        event.1 != "keymiss" || !(is_repeated || is_compound || reply.as_error().is_some())
    });
    if case.database != generate::ONE_SLOT_DATABASE {
        events.sort_by(|one, other| one.0.cmp(&other.0));
    }
    events
}
