//! `SUBSCRIBE`, `PUBLISH`, `PUBSUB` and their relatives.

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use moim_commands::publish::check_name;
use moim_core::maps::SlabMap;
use moim_protocol::pubsub::{
    Kind, Limit, PATTERN_UNITS_MAX, SURVEY_BYTES_MAX, SURVEY_ENTRY_BYTES, Selection, SubscriberId,
    Subscriptions, Survey,
};

use super::super::connection::Connection;
use super::super::encode::{Protocol, Reply};
use super::{Call, Command, Decided, Flag, Route, reply_too_large};

/// The bytes of a confirmation apart from its name, at most.
const CONFIRMATION_BYTES: usize = 48;

/// Whether the command is one of the six that change subscriptions.
pub(super) fn changes_subscriptions(command: &Command) -> bool {
    command.has(Flag::PUBSUB) && command.has(Flag::NOSCRIPT)
}

/// Whether the connection speaks RESP2 and has a subscription. Its client cannot tell a reply from a message then, so it
/// may send only a few commands.
pub(super) fn is_in_subscriber_mode(connection: &Connection) -> bool {
    connection.is_subscriber() && connection.protocol() == Protocol::Resp2
}

/// The error for a command that is not allowed in subscriber mode.
pub(super) fn check_mode(connection: &Connection, command: &Command) -> Result<(), Reply> {
    if !is_in_subscriber_mode(connection)
        || changes_subscriptions(command)
        || matches!(command.name, "ping" | "quit" | "reset")
    {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        command.name
    )))
}

fn kind_of(command: &Command) -> Kind {
    match command.name {
        "psubscribe" | "punsubscribe" => Kind::Pattern,
        "ssubscribe" | "sunsubscribe" | "pubsub|shardchannels" | "pubsub|shardnumsub" => {
            Kind::Shard
        }
        _ => Kind::Channel,
    }
}

/// `SUBSCRIBE`, `PSUBSCRIBE` and `SSUBSCRIBE`. A command that exceeds a limit subscribes to nothing.
pub(super) fn subscribe(call: &Call<'_>) -> Decided {
    let (kind, names) = (kind_of(call.command), call.arguments.skip(1));
    if kind == Kind::Shard && call.connection.routing.is_executing_transaction() {
        return Err(Reply::error("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"));
    }
    names.clone().try_for_each(check_name)?;
    let confirmations = Confirmations::for_arguments(call)?;
    if !call.server().node.subscriptions(Subscriptions::is_muted) {
        return add_subscriptions(call.connection, names, confirmations).map(Route::Done);
    }
    let command = moim_commands::OwnedArguments::of(&call.arguments.skip(0).collect::<Vec<_>>());
    let connection = Rc::clone(call.connection);
    Ok(Route::Task(Box::pin(async move {
        let listening = connection.server.listen().await;
        if let Some(denial) = connection.recheck_blocked(command.borrow()) {
            return denial;
        }
        let names = command.borrow().skip(1);
        let added = listening.and_then(|()| add_subscriptions(&connection, names, confirmations));
        added.unwrap_or_else(|error| error)
    })))
}

fn add_subscriptions<'a>(
    connection: &Connection,
    names: impl Iterator<Item = &'a [u8]> + Clone,
    mut confirmations: Confirmations,
) -> Result<Reply, Reply> {
    let (kind, bytes_max) =
        (kind_of(confirmations.command), connection.server.subscription_bytes_max());
    connection.change_subscriptions(|subscriptions, id| {
        subscriptions.check_room((id, kind), names.clone(), bytes_max).map_err(exceeded)?;
        for name in names {
            subscriptions.subscribe(id, kind, name);
            confirmations.add(Reply::copy(name), subscriptions, id);
        }
        Ok(confirmations.into_reply())
    })
}

fn exceeded(limit: Limit) -> Reply {
    let cause = match limit {
        Limit::SubscriberBytes(bytes) => format!(
            "the subscriptions of this connection would take more than {bytes} bytes; spread them over more \
             connections, or raise node.memory_bytes"
        ),
        Limit::NodeBytes(bytes) => format!(
            "the subscriptions on this node would take more than {bytes} bytes; spread the subscribers over more \
             nodes, or raise node.memory_bytes"
        ),
        Limit::Patterns => format!(
            "this node would have more than {PATTERN_UNITS_MAX} distinct patterns, where a pattern counts once more for \
             every 64 bytes; use fewer patterns, or subscribe to channels by name"
        ),
    };
    Reply::error(format!("TOOLARGE nothing was subscribed, because {cause}"))
}

/// `UNSUBSCRIBE`, `PUNSUBSCRIBE` and `SUNSUBSCRIBE`. Without names they end all subscriptions of their kind.
pub(super) fn unsubscribe(call: &Call<'_>) -> Decided {
    let kind = kind_of(call.command);
    let mut confirmations = Confirmations::for_arguments(call)?;
    call.connection.change_subscriptions(|subscriptions, id| {
        let all = if call.len() == 1 { subscriptions.names_of(id, kind) } else { Vec::new() };
        if call.len() == 1 && all.is_empty() {
            confirmations.add(Reply::Null, subscriptions, id);
        }
        for name in call.arguments.skip(1).chain(all.iter().map(|name| &**name)) {
            subscriptions.unsubscribe(id, kind, name);
            confirmations.add(Reply::copy(name), subscriptions, id);
        }
    });
    Ok(Route::Done(confirmations.into_reply()))
}

/// The reply to a command that changes subscriptions: one confirmation for each name.
struct Confirmations {
    command: &'static Command,
    protocol: Protocol,
    encoded: Vec<u8>,
}

impl Confirmations {
    /// Fails if the confirmations of the call's names would exceed the output limit.
    fn for_arguments(call: &Call<'_>) -> Result<Self, Reply> {
        let bytes: usize = call.arguments.skip(1).map(|it| it.len() + CONFIRMATION_BYTES).sum();
        let bytes_max = call.server().settings.output_bytes_max;
        if bytes > bytes_max {
            return Err(reply_too_large(bytes_max));
        }
        let protocol = call.connection.protocol();
        Ok(Self { command: call.command, protocol, encoded: Vec::new() })
    }

    fn add(&mut self, name: Reply, subscriptions: &Subscriptions, id: SubscriberId) {
        let count = match kind_of(self.command) {
            Kind::Shard => subscriptions.count_of(id, Kind::Shard),
            Kind::Channel | Kind::Pattern => {
                subscriptions.count_of(id, Kind::Channel)
                    + subscriptions.count_of(id, Kind::Pattern)
            }
        };
        Reply::Push(vec![Reply::word(self.command.name), name, Reply::count(count)])
            .encode(self.protocol, &mut self.encoded);
    }

    fn into_reply(self) -> Reply {
        Reply::Encoded(self.encoded.into())
    }
}

/// `PUBSUB CHANNELS` and `PUBSUB SHARDCHANNELS`.
pub(super) fn channels(call: &Call<'_>) -> Decided {
    let selection = match call.len() {
        2 => Selection::All,
        3 => check_name(call.get(2)).map(|()| Selection::Matching(call.arguments.bytes(2)))?,
        _ => {
            return Err(Reply::error(format!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try PUBSUB HELP.",
                call.text(1)
            )));
        }
    };
    Ok(survey(call, Survey { kind: kind_of(call.command), selection }, |counts| {
        Reply::Array(counts.into_iter().map(|(name, _)| Reply::Bulk(name)).collect())
    }))
}

/// `PUBSUB NUMPAT`: the number of distinct patterns.
pub(super) fn numpat(call: &Call<'_>) -> Decided {
    let question = Survey { kind: Kind::Pattern, selection: Selection::All };
    Ok(survey(call, question, |counts| Reply::count(counts.len())))
}

/// `PUBSUB NUMSUB` and `PUBSUB SHARDNUMSUB`.
pub(super) fn numsub(call: &Call<'_>) -> Decided {
    let bytes: usize = call.arguments.skip(2).map(|name| name.len() + SURVEY_ENTRY_BYTES).sum();
    if bytes > SURVEY_BYTES_MAX {
        return Err(survey_too_large());
    }
    let names: Vec<Bytes> = call.arguments.skip(2).map(Bytes::copy_from_slice).collect();
    let distinct: BTreeSet<Bytes> = names.iter().cloned().collect();
    let selection = Selection::Named(distinct.into_iter().collect());
    Ok(survey(call, Survey { kind: kind_of(call.command), selection }, |counts| {
        let counts: SlabMap<Bytes, u64> = counts.into_iter().collect();
        let pair = |name: Bytes| {
            let count = Reply::count(counts.get(&name).copied().unwrap_or(0));
            [Reply::Bulk(name), count]
        };
        Reply::Array(names.into_iter().flat_map(pair).collect())
    }))
}

/// Asks all nodes on the plain port. Cluster clients ask each node themselves, so the cluster port asks only this one.
fn survey(
    call: &Call<'_>,
    survey: Survey,
    answer: impl FnOnce(Vec<(Bytes, u64)>) -> Reply + 'static,
) -> Route {
    let (server, is_local) = (Rc::clone(call.server()), call.on_cluster_port());
    Route::Task(Box::pin(async move {
        match server.survey(survey, is_local).await {
            Ok(result) => result.map_or_else(survey_too_large, answer),
            Err(error) => error,
        }
    }))
}

fn survey_too_large() -> Reply {
    Reply::error(format!(
        "TOOLARGE the names would take more than {SURVEY_BYTES_MAX} bytes, or a node would need too long to find \
         them; ask about fewer channels, or use a shorter and more specific pattern"
    ))
}
