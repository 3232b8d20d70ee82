//! Compares pub/sub with Redis. A few clients on different nodes subscribe, publish and ask
//! `PUBSUB`, one command at a time. Each must get the same replies and messages from both servers.
//!
//! Two orders are not compared, because Redis does not define them either: that of the deliveries of
//! one message for several patterns, and that of the names in a listing or in `UNSUBSCRIBE` without
//! arguments.

use std::net::SocketAddr;

use anyhow::Result;
use fastrand::Rng;

use crate::resp::{Connection, Reply, show, words};

const CLIENTS: usize = 4;
const COMMANDS: usize = 80;

const CHANNELS: [&str; 7] = ["a", "b", "news.1", "news.22", "", "*", "{x}\r\n"];
const PATTERNS: [&str; 8] = ["*", "a", "news.*", "news.?", "[ab]", "[^a]*", "\\*", "[a"];

/// `$c` stands for a channel, `$p` for a pattern and `$m` for a new message.
const TEMPLATES: [&str; 39] = [
    "SUBSCRIBE $c",
    "SUBSCRIBE $c $c $c",
    "PSUBSCRIBE $p",
    "PSUBSCRIBE $p $p",
    "SSUBSCRIBE $c $c",
    "UNSUBSCRIBE $c $c",
    "PUNSUBSCRIBE $p",
    "SUNSUBSCRIBE $c",
    "UNSUBSCRIBE",
    "PUNSUBSCRIBE",
    "SUNSUBSCRIBE",
    "SUBSCRIBE",
    "RESET",
    "HELLO 3",
    "HELLO 3",
    "HELLO 2",
    "PING",
    "PING $c",
    "ECHO $c",
    "CLIENT GETNAME",
    // Without an argument, the error depends on the version of Redis.
    "NOSUCH x",
    // The commands above are for subscribers, and those below for the first client.
    "PUBLISH $c $m",
    "PUBLISH $c $m",
    "PUBLISH $c $m",
    "PUBLISH $c $m",
    "PUBLISH $c $m",
    "PUBLISH $c $m",
    "SPUBLISH $c $m",
    "SPUBLISH $c $m",
    "PUBLISH $c",
    "PUBSUB CHANNELS",
    "PUBSUB CHANNELS $p",
    "PUBSUB SHARDCHANNELS $p",
    "PUBSUB channels $p $p",
    "PUBSUB NUMSUB",
    "PUBSUB NUMSUB $c $c $c",
    "PUBSUB SHARDNUMSUB $c $c",
    "PUBSUB NUMPAT",
    "PUBSUB NOSUCH",
];

/// The position of the first command that the first client sends.
const FIRST_OF_PUBLISHER: usize = 21;

/// The argument of the `PING` that marks the end of a client's input.
const MARK: &str = "end-of-input";

/// The result of one seed.
pub(crate) struct Round {
    pub(crate) replies: usize,
    /// A signature and a description.
    pub(crate) difference: Option<(String, String)>,
}

pub(crate) fn run_round(reference: SocketAddr, nodes: &[SocketAddr], seed: u64) -> Result<Round> {
    let mut random = Rng::with_seed(seed);
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let node = nodes[random.usize(..nodes.len())];
        clients.push([Connection::open(reference)?, Connection::open(node)?]);
    }
    let (mut round, mut history) = (Round { replies: 0, difference: None }, Vec::new());
    for number in 0..COMMANDS {
        let (sender, command) = draw(number, &mut random);
        history.push(format!("client {sender}: {}", show(&words(&command))));
        for client in std::iter::once(sender).chain((0..CLIENTS).filter(|it| *it != sender)) {
            let command = (client == sender).then_some(command.as_str());
            let [expected, got] = clients[client].each_mut().map(|it| exchange(it, command));
            round.replies += expected.len();
            if expected != got && round.difference.is_none() {
                let list = |replies| Reply::Aggregate(b'*', replies);
                let (history, expected, got) = (history.join("\n"), list(expected), list(got));
                let name = command.map_or("messages", |it| it.split(' ').next().unwrap_or(it));
                let text =
                    format!("{history}\nclient {client}\n  Redis: {expected}\n  Moim: {got}");
                round.difference = Some((format!("pub/sub: {name}"), text));
            }
        }
    }
    // A server notices a closed connection only later, and the next round would count it.
    for connection in clients.iter_mut().flatten() {
        exchange(connection, Some("RESET"));
    }
    Ok(round)
}

/// Returns a client and its command. One in five commands goes to any client.
fn draw(number: usize, random: &mut Rng) -> (usize, String) {
    let position = random.usize(..TEMPLATES.len());
    let client = match position {
        ..FIRST_OF_PUBLISHER => random.usize(1..CLIENTS),
        _ if random.usize(..5) == 0 => random.usize(..CLIENTS),
        _ => 0,
    };
    let fill = |word| match word {
        "$c" => CHANNELS[random.usize(..CHANNELS.len())].to_owned(),
        "$p" => PATTERNS[random.usize(..PATTERNS.len())].to_owned(),
        "$m" => number.to_string().repeat([0, 1, 1, 700, 40_000][random.usize(..5)]),
        word => word.to_owned(),
    };
    (client, TEMPLATES[position].split(' ').map(fill).collect::<Vec<_>>().join(" "))
}

/// Sends a command if there is one, and returns everything that the client has received since the
/// last call, in a form that can be compared.
fn exchange(connection: &mut Connection, command: Option<&str>) -> Vec<Reply> {
    let mut replies: Vec<Reply> =
        command.map(|it| connection.call(words(it))).into_iter().collect();
    let mark = Reply::bulk(Some(MARK.into()));
    let mut next = connection.call(words(&format!("PING {MARK}")));
    while next != mark && next.as_items().is_none_or(|items| items.last() != Some(&mark)) {
        replies.push(next);
        if matches!(replies.last(), Some(Reply::Missing(_))) {
            break;
        }
        next = connection.receive();
    }
    let command = command.unwrap_or_default();
    if command.ends_with("UNSUBSCRIBE") {
        sort_names(&mut replies);
    }
    if let Some(Reply::Aggregate(_, items)) = replies.first_mut() {
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["PUBSUB", "CHANNELS" | "SHARDCHANNELS", ..] => items.sort(),
            // The greeting contains the id of the connection.
            ["HELLO", ..] => items.clear(),
            _ => {}
        }
    }
    if !command.contains("SUBSCRIBE") {
        replies.sort();
    }
    replies
}

/// Sorts the names in confirmations, and leaves their counts in place.
fn sort_names(replies: &mut [Reply]) {
    let mut places: Vec<&mut Reply> = replies
        .iter_mut()
        .filter_map(|it| if let Reply::Aggregate(_, items) = it { items.get_mut(1) } else { None })
        .collect();
    let mut names: Vec<Reply> = places.iter().map(|name| (**name).clone()).collect();
    names.sort();
    for (place, name) in places.iter_mut().zip(names) {
        **place = name;
    }
}
