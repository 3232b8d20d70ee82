//! Commands as typed updates, for as long as a member of the cluster runs release 1.
//!
//! Release 1 runs no programs. If this node sent `INCR` as a program, another owner would run it while the first owner
//! still runs the updates of its own clients, and increments would be lost.

use moim_commands::expiry::{ExpiryCondition, parse_expire};
use moim_commands::strings::{Condition, Options};
use moim_commands::{Arguments, Reply, number};
use moim_node::Request;
use moim_node::api::{Action, Expiry};
use moim_node::update::{self, Update};

use crate::answer::Shape;
use crate::table::Command;
use crate::{Connection, Job, LocalNode, Role, route};

/// Whether a member of the cluster runs release 1.
pub(crate) fn is_member(node: &LocalNode) -> bool {
    !node.do_all_run_programs()
}

/// The job that deletes the key of a request.
pub(crate) fn deletion(request: Request) -> Job {
    let request = Request { action: Action::Update(Update::Delete), ..request };
    let count = |reply| Reply::count(matches!(reply, update::Reply::Value(Some(_))));
    Job { request, shape: Shape::Updated(count), role: Role::Release }
}

/// The job for a command, if an update does the same. Commands with invalid arguments may have none.
pub(crate) fn job(
    connection: &Connection,
    template: &Request,
    command: &Command,
    arguments: Arguments<'_>,
) -> Result<Option<Job>, Reply> {
    let now_ms = connection.router.node.now().wall_ms;
    let set = |expiry, condition| Update::Set { value: arguments.bytes(2), expiry, condition };
    let mut answer: fn(update::Reply) -> Reply = plain;
    let update = match command.name {
        "set" => {
            let options = Options::of_set(arguments)?;
            if !options.get {
                answer = |reply| if is_applied(&reply) { Reply::OK } else { Reply::Null };
            }
            set(options.expiry(arguments, now_ms)?, options.condition)
        }
        "setnx" => {
            answer = |reply| Reply::count(is_applied(&reply));
            set(Some(Expiry::Default), Condition::IfMissing)
        }
        "getset" => set(Some(Expiry::Default), Condition::Always),
        "getdel" => Update::Take,
        "getex" => match Options::of_getex(arguments)?.expiry(arguments, now_ms)? {
            Some(Expiry::Default) | None => {
                return Ok(Some(Job::plain(template.clone(), Shape::Value)));
            }
            Some(expiry) => Update::GetAndExpire(expiry),
        },
        "append" => Update::Append(arguments.bytes(2)),
        "setrange" => match u32::try_from(arguments.integer(2)?) {
            Ok(offset) => Update::SetRange { offset, patch: arguments.bytes(3) },
            Err(_) => return Ok(None),
        },
        "incr" => Update::Add(1),
        "decr" => Update::Add(-1),
        "incrby" => Update::Add(arguments.integer(2)?),
        "decrby" if arguments.integer(2)? != i64::MIN => Update::Add(-arguments.integer(2)?),
        "incrbyfloat" => match number::float(arguments.get(2)) {
            Some(amount) => Update::AddFloat(amount.to_bits()),
            None => return Ok(None),
        },
        "persist" => Update::Expire { expiry: Expiry::Never, condition: ExpiryCondition::Always },
        "expire" | "pexpire" | "expireat" | "pexpireat" => match parse_expire(arguments, now_ms)? {
            (expiry, conditions) if conditions.len() < 2 => {
                let condition = conditions.first().copied().unwrap_or(ExpiryCondition::Always);
                Update::Expire { expiry, condition }
            }
            _ => return Ok(None),
        },
        _ => return Ok(None),
    };
    let request = Request { action: Action::Update(update), ..template.clone() };
    Ok(Some(Job {
        request,
        shape: Shape::Updated(answer),
        role: route::role_of(command, arguments),
    }))
}

fn is_applied(reply: &update::Reply) -> bool {
    matches!(reply, update::Reply::Set { applied: true, .. })
}

fn plain(reply: update::Reply) -> Reply {
    match reply {
        update::Reply::Integer(number) => Reply::Integer(number),
        update::Reply::Value(value) | update::Reply::Set { previous: value, .. } => {
            Reply::value(value)
        }
    }
}
