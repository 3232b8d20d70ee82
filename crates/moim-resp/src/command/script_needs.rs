//! Collects the [`Answers`] that a script or transaction has asked the client's node for.
//!
//! A script that calls a command about the server, such as `CLIENT LIST`, is undone. The client's
//! node runs that command, and sends the script again with the reply.

use std::collections::BTreeMap;
use std::rc::Rc;

use moim_commands::EncodedReply;
use moim_commands::program::{Answers, Channel, SubscriberCounts};
use moim_core::NamespaceId;
use moim_protocol::pubsub::{Kind, Selection, Survey};

use super::super::arguments::OwnedArguments;
use super::super::connection::Connection;
use super::super::encode::{Protocol, Reply};
use super::super::redis_server::RedisServer;
use super::{Call, Command, Flag, table};

/// The number of channels that are counted one by one. After those, a script gets the counts of all channels, because it
/// may use many channels or choose a new one in each run.
const SINGLE_CHANNELS_MAX: usize = 3;

/// The most bytes of replies, and of the names of channels, that are sent with a script.
const BYTES_MAX: usize = 8 << 20;

/// Whether the client's node may run a command for a script. It does so outside the script's step, so the command must
/// not read or write values.
pub(super) fn is_answerable(command: &Command) -> bool {
    !command.has(Flag::WRITE)
        && !command.has(Flag::NOSCRIPT)
        && !matches!(command.name, "moim.get" | "moim.level")
}

/// The error for a command that cannot be part of a script's step.
pub(super) fn not_in_step(command: &Command) -> String {
    format!(
        "ERR This Redis command is not allowed from script: {} cannot be part of a script, which runs as one step in \
         one database; nothing was changed. Send it as a command of its own",
        command.name.to_ascii_uppercase().replace('|', " ")
    )
}

/// Runs a command for a script of this namespace. The script's node has checked the user's rights.
pub(crate) async fn add_reply(
    connection: &Rc<Connection>,
    namespace: NamespaceId,
    question: OwnedArguments,
    answers: &mut Answers,
) -> Result<(), Reply> {
    let (_, command) = table::find(question.borrow())?;
    if !is_answerable(command) || !command.takes(question.borrow().len()) {
        return Err(Reply::error(not_in_step(command)));
    }
    // As in Redis, these two do not wait in a script.
    let to_run = match command.name {
        "wait" => OwnedArguments::of(&["wait", "0", "0"]),
        "waitaof" => OwnedArguments::of(&["waitaof", "0", "0", "0"]),
        _ => question.clone(),
    };
    let call = Call { command, arguments: to_run.borrow(), connection };
    // A later command of the pipeline may have selected another namespace.
    let selected =
        std::mem::replace(&mut connection.routing.session.borrow_mut().namespace, namespace);
    // Some commands return encoded replies, and a script reads them as RESP3.
    let protocol =
        std::mem::replace(&mut connection.routing.session.borrow_mut().protocol, Protocol::Resp3);
    let route = call.run();
    connection.routing.session.borrow_mut().protocol = protocol;
    connection.routing.session.borrow_mut().namespace = selected;
    let reply = moim_router::finish(&connection.routed(), route).await;
    answers.replies.push((question, EncodedReply::of(&reply, Protocol::Resp3)));
    let bytes =
        answers.replies.iter().map(|(command, reply)| command.weight() + reply.as_bytes().len());
    if bytes.sum::<usize>() > BYTES_MAX {
        return Err(Reply::error(format!(
            "TOOLARGE the commands about the server in a script may take {BYTES_MAX} bytes with their replies; nothing \
             was changed. Send them as commands of their own"
        )));
    }
    Ok(())
}

/// Counts the subscribers of a channel on all nodes.
pub(crate) async fn add_subscribers(
    server: &RedisServer,
    channel: Channel,
    counts: &mut SubscriberCounts,
) -> Result<(), Reply> {
    let survey = async |kind, selection| {
        server.survey(Survey { kind, selection }, false).await?.ok_or_else(too_many_channels)
    };
    let kind = |is_sharded| if is_sharded { Kind::Shard } else { Kind::Channel };
    if counts.channels.is_empty() {
        counts.patterns = survey(Kind::Pattern, Selection::All).await?;
    }
    if counts.channels.len() < SINGLE_CHANNELS_MAX {
        let found =
            survey(kind(channel.is_sharded), Selection::Named(vec![channel.name.clone()])).await?;
        counts.channels.insert(channel, found.first().map_or(0, |(_, count)| *count));
    } else {
        for is_sharded in [false, true] {
            let found = survey(kind(is_sharded), Selection::All).await?.into_iter();
            counts
                .channels
                .extend(found.map(|(name, count)| (Channel { is_sharded, name }, count)));
        }
        counts.is_complete = true;
    }
    let patterns = counts.patterns.iter().map(|(pattern, _)| pattern.len());
    let bytes: usize =
        counts.channels.keys().map(|channel| channel.name.len()).chain(patterns).sum();
    if bytes > BYTES_MAX { Err(too_many_channels()) } else { Ok(()) }
}

/// Counts the subscribers of these channels and of all patterns, on all nodes.
pub(crate) async fn count_subscribers(
    server: &RedisServer,
    channels: Vec<Channel>,
) -> Option<SubscriberCounts> {
    let survey = async |kind, selection| {
        server.survey(Survey { kind, selection }, false).await.ok().flatten()
    };
    let count = async |is_sharded: bool, kind: Kind| {
        let of_kind = channels.iter().filter(|it| it.is_sharded == is_sharded);
        let mut counts: BTreeMap<Channel, u64> = of_kind.map(|it| (it.clone(), 0)).collect();
        if !counts.is_empty() {
            let names = counts.keys().map(|it| it.name.clone()).collect();
            for (name, count) in survey(kind, Selection::Named(names)).await? {
                counts.insert(Channel { is_sharded, name }, count);
            }
        }
        Some(counts)
    };
    let (patterns, plain, sharded) = tokio::join!(
        survey(Kind::Pattern, Selection::All),
        count(false, Kind::Channel),
        count(true, Kind::Shard)
    );
    Some(SubscriberCounts {
        channels: plain?.into_iter().chain(sharded?).collect(),
        patterns: patterns?,
        is_complete: false,
    })
}

fn too_many_channels() -> Reply {
    Reply::error(format!(
        "TOOLARGE the cluster has too many subscriptions to count them all for a script; nothing was changed. Publish \
         to at most {SINGLE_CHANNELS_MAX} channels, or do not use the reply of PUBLISH"
    ))
}
