//! Decides which user a Memcached client is.
//!
//! The text protocol has no command to log in. As in memcached, a client that must log in first sends a `set` of any key
//! whose value is the user's name, a space and the password. The binary protocol uses SASL PLAIN.

use std::rc::Rc;
use std::time::Duration;

use moim_commands::Arguments;
use moim_core::NamespaceId;
use moim_router::failure;
use moim_runtime::identity::{DEFAULT_USER, LoginError, User};

use super::request::{Data, Verb};
use crate::command::Route;
use crate::connection::Connection;
use crate::encode::Reply;
use crate::redis_server::RedisServer;

/// The user that `node.memcached_user` names, if it is set. The error is the reason to reject a new connection.
pub(crate) fn assumed_user(server: &RedisServer) -> Result<Option<Rc<User>>, String> {
    let name = &server.settings.memcached_user;
    if name.is_empty() {
        return Ok(None);
    }
    match server.node.record(|record| server.identity.find(record, name.as_bytes())) {
        Some(user) if user.is_enabled => Ok(Some(user)),
        _ => Err(format!(
            "SERVER_ERROR the user '{name}' of node.memcached_user does not exist or is off; see `moim user list`"
        )),
    }
}

/// The user as which a SASL client logs in. A cluster without a password and without users ignores the name, so that an
/// application with credentials works as it does with a memcached without SASL.
pub(super) fn sasl_user<'a>(server: &RedisServer, name: &'a [u8]) -> &'a [u8] {
    let lacks_users =
        server.node.record(|record| record.is_some_and(|it| it.users.all().next().is_none()));
    if lacks_users && server.settings.password.is_none() { DEFAULT_USER.as_bytes() } else { name }
}

/// Handles a command of a client that has not logged in.
pub(super) fn log_in(
    connection: &Connection,
    verb: Verb,
    line: Arguments<'_>,
    data: Data<'_>,
) -> Route {
    let reject = |text: &'static str| Route::Done(Reply::error(text));
    if verb != Verb::Set || verb.data_bytes(line).is_none() {
        return reject("CLIENT_ERROR unauthenticated");
    }
    let Data::Block(credentials) = data else {
        return reject("CLIENT_ERROR bad command line termination");
    };
    let Some(space) = credentials.iter().position(|byte| *byte == b' ') else {
        return reject("CLIENT_ERROR bad authentication token format");
    };
    let (name, password) = (&credentials[..space], &credentials[space + 1..]);
    let failure = Reply::error("CLIENT_ERROR authentication failure");
    attempt(connection, name, password, Reply::Simple("STORED".into()), failure)
}

/// Checks a password, and replies with `success` or `failure`.
pub(super) fn attempt(
    connection: &Connection,
    name: &[u8],
    password: &[u8],
    success: Reply,
    failure: Reply,
) -> Route {
    let Err(error) = connection.log_in(name, password) else { return Route::Done(success) };
    let server = &connection.server;
    let reply = match (error, server.node.admission()) {
        (LoginError::NoRecord, Err(why)) => failure::reply(&why, NamespaceId(0), &server.node),
        _ => failure,
    };
    // The delay makes guessing slow, and does not hold up other clients.
    let delay = Duration::from_millis(server.settings.login_delay_ms);
    Route::Task(Box::pin(async move {
        tokio::time::sleep(delay).await;
        reply
    }))
}
