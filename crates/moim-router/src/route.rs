//! Routes the commands of [`moim_commands`].
//!
//! | command | path |
//! |---|---|
//! | `GET`, plain `SET`, `SETEX`, `PSETEX` | one quorum read or write from this node |
//! | any other read of one key | a quorum read, and then the command's function on the result |
//! | any other command | one program, whose route the node chooses |
//! | a divided `MGET`, `MSET`, `DEL` or `EXISTS` | each key by itself (`many`) |
//! | any other divided command | several requests in turn (`divided`) |
//!
//! [`moim_protocol::route::choose`] decides whether a command is divided. Its size never does.
//!
//! In a consistent namespace only `GET` and `SET` without options keep their paths. `consistent` routes the rest.

use moim_commands::behaviour::{Lock, Together};
use moim_commands::events::Class;
use moim_commands::expiry::Unit;
use moim_commands::strings::Options;
use moim_commands::table::Group;
use moim_commands::{
    Arguments, Flag, MoreKeys, OwnedArguments, Reply, SizeLimits, sort, wrong_arity,
};
use moim_protocol::Request;
use moim_protocol::api::{Action, Expiry, Failure};
use moim_protocol::pubsub::Publication;

use crate::answer::Shape;
use crate::divided::moves;
use crate::table::Command;
use crate::{
    Call, Connection, Decided, Job, Plan, Role, Route, Routing, consistent, divided, failure, many,
    table, wide,
};

pub(crate) fn get(call: &Call<'_>) -> Decided {
    let request = call.connection.request(call.get(1), Action::Get);
    if reports_misses(call.connection, &request) {
        return Ok(Route::One(get_as_program(call.connection, &request, Shape::Value)));
    }
    Ok(Route::One(Job::plain(request, Shape::Value)))
}

/// Whether reads cause the event `keymiss`. They then run as programs, which report it.
pub fn reports_misses(connection: &Routing, request: &Request) -> bool {
    let classes = connection.router.node.events_of(request.namespace);
    classes.has(Class::Miss) && classes.is_active()
}

fn get_as_program(connection: &Connection, request: &Request, shape: Shape) -> Job {
    let command = OwnedArguments::of(&[b"get", &*request.key]);
    Job { shape, ..Plan::command(connection, request, command).into_job(Role::Plain) }
}

pub(crate) fn set(call: &Call<'_>) -> Decided {
    if call.len() == 3 {
        return Ok(put(call, 2, Expiry::Default));
    }
    if call.is_consistent() {
        return run(call);
    }
    let options = Options::of_set(call.arguments)?;
    match options.expiry(call.arguments, call.router().node.now().wall_ms)? {
        Some(expiry) if options.is_plain() => Ok(put(call, 2, expiry)),
        _ => run(call),
    }
}

/// `SETEX` and `PSETEX`.
pub(crate) fn set_with_ttl(call: &Call<'_>) -> Decided {
    if call.is_consistent() {
        return run(call);
    }
    let unit = if call.command.name == "setex" { Unit::SECONDS } else { Unit::MILLISECONDS };
    Ok(put(call, 3, unit.positive(call.arguments, 2, call.router().node.now().wall_ms)?))
}

fn put(call: &Call<'_>, value_at: usize, expiry: Expiry) -> Route {
    let action =
        Action::Put { value: call.router().node.draft(call.get(value_at)), expiry, context: None };
    Route::One(Job::plain(call.connection.request(call.get(1), action), Shape::Ok))
}

/// Any command that has no path of its own.
pub(crate) fn run(call: &Call<'_>) -> Decided {
    let Call { command, arguments, connection } = *call;
    if command.keys.2 == 2 && call.len().is_multiple_of(2) {
        return Err(wrong_arity(command.name));
    }
    let keys = || command.key_places(arguments).map(|at| call.get(at));
    let (first, count) = (keys().next().unwrap_or_default(), keys().len());
    let template = connection.request(first, Action::Get);
    let pattern_keys: Vec<_> = match command.more_keys {
        MoreKeys::Patterns | MoreKeys::SortStore => sort::sample_keys(arguments).collect(),
        _ => Vec::new(),
    };
    let is_consistent = call.is_consistent();
    let is_plain_read =
        !is_consistent && !command.has(Flag::WRITE) && !reports_misses(connection, &template);
    if count == 1 && pattern_keys.is_empty() && is_plain_read && !returns_values(command) {
        let request = Request { action: read_of(command), ..template };
        return Ok(Route::One(Job::plain(request, Shape::Read(OwnedArguments::copy(arguments)))));
    }
    if is_plain_read
        && returns_values(command)
        && let Some(reply) = crate::local_reads::values(call, &template)
    {
        return Ok(Route::Done(reply));
    }
    let lane = connection.lane_of(template.namespace, first);
    let is_one_slot = keys()
        .skip(1)
        .chain(pattern_keys.iter().map(Vec::as_slice))
        .all(|key| connection.lane_of(template.namespace, key) == lane);
    let has_several_keys = count > 1 || !is_one_slot;
    let division =
        if has_several_keys { wide::division_of(call, &template, is_one_slot) } else { None };
    let is_per_key = command.has(Flag::PER_KEY);
    if !is_per_key || division.is_none() {
        connection.check_key_count(count, || {
            !is_one_slot || (connection.may_span(template.namespace) && !is_consistent)
        })?;
        check_elements(connection, added_elements(command, arguments))?;
    }
    // Every port accepts several slots for `MGET`, `MSET` and their relatives.
    if !is_one_slot
        && count > 0
        && division.is_none()
        && (is_per_key || connection.may_span(template.namespace))
    {
        let plan = Plan::command(connection, &template, OwnedArguments::copy(arguments));
        // The order of the connection knows only the slots of named keys.
        let role =
            if pattern_keys.is_empty() { role_of(command, arguments) } else { Role::Ordered };
        return Ok(Route::One(plan.spanning().into_job(role)));
    }
    if let Some(reason) = division {
        connection.count_divided(reason);
    }
    if is_consistent && count > 0 {
        return consistent::route(call, template, is_one_slot);
    }
    if is_per_key && (count == 1 || division.is_some()) {
        return per_key(call, template);
    }
    // A command whose number of keys is invalid has no keys, so this node answers it.
    if count == 0 || !is_one_slot || division.is_some() {
        return divided::route(call);
    }
    Ok(Route::One(program_job(connection, &template, command, OwnedArguments::copy(arguments))))
}

/// Estimates from its arguments how many elements a command adds to a collection.
pub(crate) fn added_elements(command: &Command, arguments: Arguments<'_>) -> u64 {
    let words = arguments.len().saturating_sub(2) as u64;
    match command.group {
        _ if !command.has(Flag::DENYOOM)
            || command.keys.1 != 1
            || command.has(Flag::MOVABLEKEYS) =>
        {
            0
        }
        Group::List | Group::Set => words,
        Group::Hash | Group::SortedSet => words / 2,
        Group::Geo => words / 3,
        Group::Stream => 1,
        _ => 0,
    }
}

/// Rejects a write of too many elements before any server works on it.
#[inline]
pub(crate) fn check_elements(connection: &Connection, elements: u64) -> Result<(), Reply> {
    if elements <= SizeLimits::SMALL.elements {
        return Ok(());
    }
    connection.size_limits().check_elements(elements)
}

/// The read for a command.
fn read_of(command: &Command) -> Action {
    if command.behaviour.peeks { Action::Peek } else { Action::Get }
}

/// The job that runs a command as a program. Its keys must share a slot.
pub(crate) fn program_job(
    connection: &Connection,
    template: &Request,
    command: &Command,
    arguments: OwnedArguments,
) -> Job {
    let role = role_of(command, arguments.borrow());
    let job = Plan::command(connection, template, arguments).into_job(role);
    if returns_values(command) { Job { shape: Shape::Values, ..job } } else { job }
}

/// Whether the reply is a list with the value of each key.
fn returns_values(command: &Command) -> bool {
    command.behaviour.together == Together::List
}

/// The role of a command in the order of its connection.
pub(crate) fn role_of(command: &Command, arguments: Arguments<'_>) -> Role {
    fn role(lock: Lock, arguments: Arguments<'_>) -> Role {
        match lock {
            Lock::Unrelated => Role::Plain,
            Lock::Acquires => Role::Acquire,
            Lock::Releases | Lock::Deletes => Role::Release,
            Lock::Either => Role::Script(0),
            Lock::Of(choose) => role(choose(arguments), arguments),
        }
    }
    role(command.behaviour.lock, arguments)
}

/// Whether this is the name of a command that deletes keys, in any case.
pub fn is_deletion(name: &[u8]) -> bool {
    table::named(name, None).is_some_and(|command| matches!(command.behaviour.lock, Lock::Deletes))
}

/// Runs a command that treats its keys independently as one job for each key.
fn per_key(call: &Call<'_>, template: Request) -> Decided {
    let (command, connection) = (call.command, call.connection.clone());
    let together = together_of(call)?;
    let reports_misses = reports_misses(&connection, &template);
    let make = move |arguments: Arguments<'_>, at| {
        let key = arguments.get(at);
        let request = |action| Request {
            key: connection.router.node.copy_key(key),
            action,
            ..template.clone()
        };
        let alone = || OwnedArguments::of(&[arguments.get(0), key]);
        match together {
            Together::List if reports_misses => {
                get_as_program(&connection, &request(Action::Get), Shape::StringOrNull)
            }
            Together::List => Job::plain(request(Action::Get), Shape::StringOrNull),
            Together::Ok => {
                let value = connection.router.node.draft(arguments.get(at + 1));
                Job::plain(
                    request(Action::Put { value, expiry: Expiry::Default, context: None }),
                    Shape::Ok,
                )
            }
            Together::Sum if !command.has(Flag::WRITE) && !reports_misses => {
                Job::plain(request(read_of(command)), Shape::Read(alone()))
            }
            Together::Sum => program_job(&connection, &template, command, alone()),
        }
    };
    Ok(many::route(call, make, together))
}

/// How the replies to the parts of a divided command are combined. Refuses an `MSET` that would fail in part.
pub(crate) fn together_of(call: &Call<'_>) -> Result<Together, Reply> {
    let together = call.command.behaviour.together;
    if together == Together::Ok {
        check_pairs(call)?;
    }
    Ok(together)
}

/// Refuses `MSET` or `MSETNX` before anything is written if one of its pairs is too large.
pub(crate) fn check_pairs(call: &Call<'_>) -> Result<(), Reply> {
    let Some(limit_bytes) = call.policy(moim_protocol::namespace::Namespace::pair_bytes_max) else {
        return Ok(());
    };
    let mut sizes =
        (1..call.len()).step_by(2).map(|at| (call.get(at).len() + call.get(at + 1).len()) as u64);
    let Some(pair_bytes) = sizes.find(|&bytes| bytes > limit_bytes) else { return Ok(()) };
    let namespace = call.connection.session.borrow().namespace;
    Err(failure::reply(
        &Failure::TooLarge { pair_bytes, limit_bytes },
        namespace,
        &call.router().node,
    ))
}

/// `PUBLISH` and `SPUBLISH`.
pub(crate) fn publish(call: &Call<'_>) -> Decided {
    Publication::parse(call.arguments).map(Route::Publish)
}

pub(crate) fn copy(call: &Call<'_>) -> Decided {
    match without_own_database(call.connection, call.arguments) {
        Some(command) => run(&Call { arguments: command.borrow(), ..*call }),
        None => moves::copy_across(call),
    }
}

/// The arguments of `COPY` in their shortest form, if they are valid and name no other database than the connection's.
pub(crate) fn without_own_database(
    connection: &Connection,
    arguments: Arguments<'_>,
) -> Option<OwnedArguments> {
    let own = connection.session.borrow().namespace;
    let is_own = |name: &[u8]| connection.namespace_named(name).is_ok_and(|it| it == own);
    let (mut words, mut at) = (vec![arguments.get(0), arguments.get(1), arguments.get(2)], 3);
    while at < arguments.len() {
        if arguments.is(at, "REPLACE") {
            words.resize(4, arguments.get(at));
        } else if arguments.is(at, "DB") && is_own(arguments.get(at + 1)) {
            at += 1;
        } else {
            return None;
        }
        at += 1;
    }
    Some(OwnedArguments::of(&words))
}
