//! Runs a transaction with `PUBLISH` or `FLUSHDB` as one step, if it fits into one.
//!
//! Its messages then have the order of its writes, and no client sees the empty database. The subscribers are counted and the keys
//! are listed just before the step. A transaction that begins by flushing a large database runs in a new generation instead.

use moim_commands::program::{Channel, reply_too_large};
use moim_commands::{Flag, Reply, check_flush};
use moim_protocol::Request;
use moim_protocol::namespace::{Conflict, Namespace};
use moim_protocol::program::GROUP_KEYS_MAX;
use moim_protocol::pubsub::Publication;

use super::atomic::uses_keys;
use super::steps::{Item, Kind, elements};
use crate::keyspace::Walk;
use crate::keyspace::lister::LISTED_BYTES_MAX;
use crate::session::Watched;
use crate::{Connection, Fill, Plan, consistent, failure, program, script};

/// The most pairs of a message and a pattern that are matched to count the subscribers.
const MATCHES_MAX: usize = 20_000;

fn publishes(item: &Item) -> bool {
    matches!(item.row.name, "publish" | "spublish")
}

fn flushes(item: &Item) -> bool {
    item.row.name == "flushdb" && check_flush(item.command.borrow()).is_ok()
}

/// Returns the replies of the step's commands with their positions, or the reply to `EXEC` if the step has failed. Returns
/// `None` if nothing has run, and the transaction needs several steps.
pub(super) async fn run(
    connection: &Connection,
    items: &[Item],
    watched: &[Watched],
) -> Option<Result<Vec<(usize, Reply)>, Reply>> {
    let (positions, template) = members(connection, items, watched)?;
    let members: Vec<&Item> = positions.iter().map(|&at| &items[at]).collect();
    if watched.is_empty()
        && let Some(reply) = run_in_new_generation(connection, &members).await
    {
        let replies = elements(&reply).ok_or(reply);
        return Some(replies.map(|rest| {
            let all = std::iter::once(Reply::OK).chain(rest.into_iter().map(Reply::Encoded));
            positions.into_iter().zip(all).collect()
        }));
    }
    let counts = count_deliveries(connection, &members).await?;
    let mut texts = Vec::new();
    for text in members.iter().filter_map(|it| it.text.clone()) {
        script::add_text(&mut texts, text);
    }
    let commands = members.iter().map(|it| it.command.clone()).collect();
    let watched = watched.iter().map(|it| (it.key.clone(), it.seen.clone())).collect();
    let mut plan = Plan::transaction(connection, template, commands, watched).with_texts(texts);
    let has_flush = members.iter().copied().any(flushes);
    if has_flush {
        if !can_flush(connection, template) {
            return None;
        }
        // The flush makes room in a full namespace.
        plan = plan.ignoring_limit();
    }
    let reply = plan.run(connection).await;
    let replies = elements(&reply);
    if has_flush && (replies.is_some() || failure::is_in_doubt(&reply)) {
        connection.client.note_flushed(template.namespace);
    }
    let Some(replies) = replies else {
        return (!is_too_large(connection, &reply)).then_some(Err(reply));
    };
    let replies = replies
        .into_iter()
        .zip(counts)
        .map(|(reply, count)| count.map_or(Reply::Encoded(reply), Reply::count));
    Some(Ok(positions.into_iter().zip(replies).collect()))
}

/// Returns the replies to the commands after a leading `FLUSHDB`, or `None` if nothing has run.
async fn run_in_new_generation(connection: &Connection, members: &[&Item]) -> Option<Reply> {
    let (first, rest) = members.split_first().filter(|(first, _)| flushes(first))?;
    let template = &first.template;
    // Messages and notifications would arrive before the keys.
    let may_publish = rest.iter().any(|it| publishes(it) || it.text.is_some())
        || connection.router.node.events_of(template.namespace).is_active();
    if may_publish {
        return None;
    }
    let fill: Fill<'_> = Box::new(move |namespace| {
        let commands = rest.iter().map(|it| it.command.clone()).collect();
        let template = Request { namespace, ..template.clone() };
        let plan = Plan::transaction(connection, &template, commands, Vec::new());
        Box::pin(plan.ignoring_limit().run(connection))
    });
    let walk = Walk::everywhere(&connection.router, template.clone()).ok()?;
    // A step is preferred, because it takes effect on all servers at the same moment.
    let few_keys = GROUP_KEYS_MAX as u64;
    connection
        .client
        .replace_keys(walk, few_keys, fill)
        .await
        .filter(|it| !is_too_large(connection, it))
}

fn is_too_large(connection: &Connection, reply: &Reply) -> bool {
    let too_long = reply_too_large(connection.router.settings.output_bytes_max);
    program::limit_of(reply).is_some()
        || [too_long, reply_too_large(LISTED_BYTES_MAX)]
            .iter()
            .any(|it| reply.error_text() == it.error_text())
}

/// The positions of the step's commands, and the template for its request.
fn members<'a>(
    connection: &Connection,
    items: &'a [Item],
    watched: &[Watched],
) -> Option<(Vec<usize>, &'a Request)> {
    let open = || items.iter().enumerate().filter(|(_, it)| it.reply.is_none());
    open().find(|(_, it)| publishes(it) || flushes(it))?;
    let (_, first) = open().find(|(_, it)| matches!(it.kind, Kind::Slot(_)) || flushes(it))?;
    let kind = if flushes(first) {
        Kind::Slot(connection.scope_of(first.template.namespace, b""))
    } else {
        first.kind
    };
    let terms = |it: &Item| (it.template.namespace, it.template.r, it.template.w);
    let mut positions = Vec::new();
    for (at, item) in open() {
        let fits = item.kind == kind || item.kind == Kind::Keyless || flushes(item);
        if publishes(item) || (fits && terms(item) == terms(first)) {
            positions.push(at);
        } else if uses_keys(item) || item.row.has(Flag::PUBSUB) {
            return None;
        }
    }
    let is_inside = |it: &Watched| Kind::Slot(connection.scope_of(it.namespace, &it.key)) == kind;
    watched.iter().all(is_inside).then_some((positions, &first.template))
}

/// For each command, the number of its deliveries if it publishes a message.
async fn count_deliveries(connection: &Connection, members: &[&Item]) -> Option<Vec<Option<u64>>> {
    let channel_of = |item: &&Item| {
        let message = publishes(item).then(|| Publication::parse(item.command.borrow()))?.ok()?;
        Some(Channel { is_sharded: message.is_sharded, name: message.channel })
    };
    let channels: Vec<_> = members.iter().map(channel_of).collect();
    let messages = channels.iter().flatten().count();
    if messages == 0 {
        return Some(vec![None; members.len()]);
    }
    let counts =
        connection.client.count_subscribers(channels.iter().flatten().cloned().collect()).await?;
    (messages * counts.patterns.len() <= MATCHES_MAX)
        .then(|| channels.iter().map(|it| counts.deliveries(it.as_ref()?)).collect())
}

/// Whether one step may use all keys of a namespace.
fn can_flush(connection: &Connection, template: &Request) -> bool {
    let has_one_slot = |it: &Namespace| it.only_slot().is_some() && it.conflict == Conflict::Lww;
    let node = &connection.router.node;
    let is_one_scope = connection.may_span(template.namespace)
        || node.namespaces(|all| all.get(template.namespace).is_some_and(has_one_slot));
    is_one_scope && consistent::allows_listings(template.namespace, node)
}
