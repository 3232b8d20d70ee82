//! Checks a Memcached command, and turns it into requests to the node.
//!
//! | operation | path |
//! |---|---|
//! | a read that changes no expiry | one quorum read from this node |
//! | `get` or `gets` of many keys | one request for all keys, or else a quorum read for each |
//! | `set` without a CAS token | one quorum write from this node |
//! | any other | a program in the queue of the key's slot |
//!
//! In a consistent namespace every `set` is a program too, so that its expiry starts from the leader's clock.

use std::rc::Rc;

use moim_commands::acl::Rights;
use moim_commands::behaviour::Together;
use moim_commands::memcached::{Kind, Operation};
use moim_commands::program::Access;
use moim_commands::{Arguments, Expiry, OwnedArguments};
use moim_core::object::ItemMeta;
use moim_protocol::api::Action;
use moim_protocol::namespace::{Conflict, Namespaces};
use moim_protocol::program::Program;
use moim_router::answer::Shape;
use moim_router::{Job, Role, code_of, failure, many, route};
use moim_runtime::buffer_pool;

use super::reply::{ItemShape, Style, TOO_LARGE, all_listed};
use super::request::{Data, ItemRequest, Request, StatsGroup, Verb};
use super::{MEMCACHED_VERSION, login, stats, text};
use crate::command::{self, Decided, Route};
use crate::connection::{Closing, Connection};
use crate::encode::Reply;
use crate::flow::CommandNumber;

/// Decides what the connection does for a command.
pub(crate) fn execute(
    connection: &Rc<Connection>,
    number: CommandNumber,
    verb: Verb,
    line: Arguments<'_>,
    data: Data<'_>,
) -> Route {
    if !connection.session.borrow().admitted {
        return login::log_in(connection, verb, line, data);
    }
    if text::is_noreply(verb, line) {
        connection.flow.borrow_mut().mute(number);
    }
    let request = verb.parse(line).map_err(Reply::error);
    request.and_then(|request| decide(connection, request, data)).unwrap_or_else(Route::Done)
}

pub(super) fn decide(connection: &Rc<Connection>, request: Request<'_>, data: Data<'_>) -> Decided {
    let line = |text: String| Ok(Route::Done(Reply::Simple(text.into())));
    match request {
        Request::Item(request) => item(connection, request, data),
        Request::Retrieve(operation, keys) => retrieve(connection, operation, keys),
        Request::Flush => {
            select_namespace(connection)?;
            command::run_for_memcached(connection, &["flushdb"])
        }
        Request::Stats(StatsGroup::Reset) => {
            command::run_for_memcached(connection, &["config", "resetstat"])?;
            line("RESET".to_owned())
        }
        Request::Stats(group) => {
            command::check_for_memcached(connection, &[b"info"])?;
            Ok(Route::Done(stats::reply(&connection.server, group)))
        }
        Request::Version => line(format!("VERSION {MEMCACHED_VERSION}")),
        Request::Constant(text) => line(text.to_owned()),
        Request::Quit => {
            connection.close(Closing::AfterReplies);
            Ok(Route::Done(Reply::Silence))
        }
    }
}

/// Gives the connection the port's namespace, and returns that namespace's limit for a key with its value. The name is
/// looked up for each command, because the namespace can be created or deleted at any time.
fn select_namespace(connection: &Connection) -> Result<u64, Reply> {
    connection.routing.follow_generations();
    let (node, name) = (&connection.server.node, &connection.server.settings.memcached_namespace);
    let look_up = |all: &Namespaces| {
        let policy = all.by_name(name)?;
        let mut id = policy.id();
        // The session may not have followed the latest replacement yet.
        if id != connection.namespace() {
            id = connection.routing.generation_of(policy.origin());
        }
        Some((id, policy.conflict, policy.pair_bytes_max()))
    };
    let error = match node.namespaces(look_up) {
        Some((id, Conflict::Lww, pair_bytes_max)) => {
            let before =
                std::mem::replace(&mut connection.routing.session.borrow_mut().namespace, id);
            if before != id {
                connection.expect_replies();
            }
            return Ok(pair_bytes_max);
        }
        Some(_) => format!(
            "the namespace '{name}' keeps siblings, which Memcached clients cannot read; set node.memcached_namespace \
             to a namespace with conflict = lww"
        ),
        None => format!(
            "the namespace '{name}' does not exist; create it with `moim namespace create`, or change \
             node.memcached_namespace"
        ),
    };
    // A node that has no cluster yet knows neither the level nor the namespaces.
    let namespace = connection.namespace();
    node.admission().map_err(|why| failure::reply(&why, namespace, node))?;
    Err(Reply::error(format!("SERVER_ERROR {error}")))
}

fn check_access(connection: &Connection, redis_name: &str, key: &[u8]) -> Result<(), Reply> {
    command::check_for_memcached(connection, &[redis_name.as_bytes(), key])
}

pub(super) fn item(
    connection: &Rc<Connection>,
    request: ItemRequest<'_>,
    data: Data<'_>,
) -> Decided {
    let ItemRequest { key, mut operation, style } = request;
    let pair_bytes_max = select_namespace(connection)?;
    // `EXPIRE` needs no right to read the key, so its reply must not describe the item.
    let redis_name = match operation.redis_name() {
        "expire" if style.describes_item() => "getex",
        name => name,
    };
    check_access(connection, redis_name, &key)?;
    // `APPEND` needs no right to read the key either, and the CAS token is a hash of the whole value.
    if matches!(operation.kind, Kind::Append | Kind::Prepend) {
        let session = connection.session.borrow();
        let append = crate::command_named(redis_name.as_bytes());
        operation.wants_cas &= session.user.permissions.rule_sets().any(|set| {
            append.is_some_and(|it| set.check_command(it, &key).is_ok())
                && set.check_key(&key, Rights::READ).is_ok()
        });
    }
    match data {
        Data::Block(data) if (key.len() + data.len()) as u64 <= pair_bytes_max => {
            Ok(Route::One(job(connection, &key, data, operation, style)))
        }
        Data::Unterminated => Err(Reply::error("CLIENT_ERROR bad data chunk")),
        // As in memcached, the old value must not outlive a failed attempt to overwrite it. Django relies on that.
        Data::Block(_) | Data::Skipped if operation.access() == Access::Overwrite => {
            let delete = Operation::new(Kind::Delete);
            Ok(Route::One(job(connection, &key, b"", delete, Style::TooLarge)))
        }
        Data::Block(_) | Data::Skipped => Err(Reply::error(TOO_LARGE)),
    }
}

fn retrieve(connection: &Rc<Connection>, operation: Operation, keys: Arguments<'_>) -> Decided {
    select_namespace(connection)?;
    keys.skip(0).try_for_each(|key| check_access(connection, operation.redis_name(), key))?;
    let routed = connection.routed();
    let read = (operation.access() == Access::Read).then(|| routed.read_strings(keys)).flatten();
    let Some(read) = read else { return Ok(key_by_key(connection, operation, keys)) };
    let (connection, keys) = (Rc::clone(connection), OwnedArguments::copy(keys));
    Ok(Route::Task(Box::pin(async move {
        match read.await {
            Some(values) => {
                all_listed(&connection.server, keys.borrow(), &values, operation.wants_cas)
            }
            None => {
                moim_router::finish(&routed, key_by_key(&connection, operation, keys.borrow()))
                    .await
            }
        }
    })))
}

fn key_by_key(connection: &Rc<Connection>, operation: Operation, keys: Arguments<'_>) -> Route {
    let job_at = move |connection: &Rc<Connection>, keys: Arguments<'_>, at: usize| {
        let key = keys.get(at);
        let (is_last, has_others) = (at + 1 == keys.len(), keys.len() > 1);
        let style = Style::Listed { key: buffer_pool::key(key), is_last, has_others };
        job(connection, key, b"", operation, style)
    };
    match keys.len() {
        0 => Route::Done(Reply::Simple("END".into())),
        1 => Route::One(job_at(connection, keys, 0)),
        count => {
            let shared = Rc::clone(connection);
            let make = move |keys: Arguments<'_>, at| job_at(&shared, keys, at);
            many::job_for_each(&connection.routed(), keys, 0..count, make, Together::List)
        }
    }
}

fn job(
    connection: &Rc<Connection>,
    key: &[u8],
    data: &[u8],
    operation: Operation,
    style: Style,
) -> Job {
    let mut request = connection.routing.request(key, Action::Get);
    let is_consistent = connection.server.node.is_consistent(request.namespace);
    let mut operation = Operation { has_durations: true, ..operation };
    if !is_consistent {
        operation = operation.starting_at(connection.server.node.now().wall_ms);
    }
    let server = Rc::clone(&connection.server);
    let mut shape =
        ItemShape { server, operation, style, cas_of_put: 0, data_bytes: data.len() as u64 };
    match operation.access() {
        Access::Read if !route::reports_misses(&connection.routing, &request) => {}
        Access::Overwrite if !is_consistent => {
            let mut item = ItemMeta::of_flags(operation.flags);
            if operation.wants_cas {
                item =
                    ItemMeta::with_random_nonce(operation.flags, connection.server.router.draw());
                shape.cas_of_put = item.cas_token(data);
            }
            let value = buffer_pool::draft_with_item(data, item);
            let expiry = operation.expiry.unwrap_or(Expiry::Default);
            request.action = Action::Put { value, expiry, context: None };
        }
        Access::Read | Access::Overwrite | Access::Update => {
            let command = operation.command(key, data);
            let code = code_of(&connection.routed(), request.namespace, vec![command], false);
            let program = Program::new(vec![request.key.clone()], code, Vec::new());
            request.action = Action::Run(Box::new(program));
        }
    }
    let role = match operation.kind {
        Kind::Add => Role::Acquire,
        Kind::Delete => Role::Release,
        _ => Role::Plain,
    };
    Job { request, shape: Shape::Custom(Box::new(shape)), role }
}
