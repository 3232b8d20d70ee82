//! Commands that set up a connection: logging in, and choosing the protocol version.

use std::time::{Duration, Instant};

use moim_commands::before_nul;
use moim_core::NamespaceId;
use moim_router::failure;
use moim_runtime::identity::{DEFAULT_USER, LoginError};

use super::super::connection::Closing;
use super::super::encode::{Protocol, Reply};
use super::super::number;
use super::super::session::{Replies, Session};
use super::{Call, Decided, Route, syntax_error, wrong_arity};

/// The latest version of Redis whose core commands Moim has.
pub(crate) const REDIS_VERSION: &str = "8.4.0";

/// The longest name of a client, or of its library, in bytes.
const CLIENT_NAME_BYTES_MAX: usize = 1_024;

const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

pub(super) fn ping(call: &Call<'_>) -> Decided {
    match call.len() {
        1 | 2 if super::pubsub::is_in_subscriber_mode(call.connection) => {
            Ok(Route::Done(Reply::Array(vec![Reply::word("pong"), Reply::copy(call.get(1))])))
        }
        1 => Ok(Route::Done(Reply::Simple("PONG".into()))),
        2 => echo(call),
        _ => Err(wrong_arity(call.command.name)),
    }
}

pub(super) fn echo(call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::copy(call.get(1))))
}

pub(super) fn auth(call: &Call<'_>) -> Decided {
    let (user, password) = match call.len() {
        2 if call.server().settings.password.is_none() => {
            return Err(Reply::error(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?",
            ));
        }
        2 => (DEFAULT_USER.as_bytes(), call.get(1)),
        3 => (call.get(1), call.get(2)),
        _ => return Err(syntax_error()),
    };
    let login = call.connection.log_in(user, password);
    Ok(login.map_or_else(|error| failed_login(call, &error), |()| Route::Done(Reply::OK)))
}

/// Answers after a delay, which makes guessing slow and does not hold up other clients.
fn failed_login(call: &Call<'_>, error: &LoginError) -> Route {
    let (server, node) = (call.server(), &call.server().node);
    // Clients give up after `WRONGPASS`, but retry while a node starts.
    let reply = match (error, node.admission()) {
        (LoginError::NoRecord, Err(why)) => failure::reply(&why, NamespaceId(0), node),
        _ => Reply::error(WRONG_PASSWORD),
    };
    let delay = Duration::from_millis(server.settings.login_delay_ms);
    Route::Task(Box::pin(async move {
        tokio::time::sleep(delay).await;
        reply
    }))
}

pub(super) fn hello(call: &Call<'_>) -> Decided {
    let protocol = match call.len() {
        1 => None,
        _ => Some(match number::integer(call.get(1)) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(Reply::error("NOPROTO unsupported protocol version")),
            None => {
                let text = "ERR Protocol version is not an integer or out of range";
                return Err(Reply::error(text));
            }
        }),
    };
    let options = HelloOptions::parse(call)?;
    if let Some((user, password)) = options.login
        && let Err(error) = call.connection.log_in(user, password)
    {
        return Ok(failed_login(call, &error));
    }
    let mut session = call.connection.session.borrow_mut();
    if !session.admitted {
        return Err(Reply::error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
             same time",
        ));
    }
    if let Some(name) = options.name {
        session.name = name;
    }
    if let Some(protocol) = protocol {
        call.connection.routing.session.borrow_mut().protocol = protocol;
    }
    Ok(Route::Done(greeting(call)))
}

/// The arguments of `HELLO` after the version.
#[derive(Default)]
struct HelloOptions<'a> {
    login: Option<(&'a [u8], &'a [u8])>,
    name: Option<String>,
}

impl<'a> HelloOptions<'a> {
    fn parse(call: &Call<'a>) -> Result<Self, Reply> {
        let mut options = Self::default();
        let mut at = 2;
        while at < call.len() {
            let more = call.len() - at - 1;
            if call.is(at, "AUTH") && more >= 2 {
                options.login = Some((call.get(at + 1), call.get(at + 2)));
                at += 3;
            } else if call.is(at, "SETNAME") && more >= 1 {
                options.name = Some(client_name(call.get(at + 1))?);
                at += 2;
            } else {
                let prefix = b"ERR Syntax error in HELLO option '";
                return Err(Reply::error([prefix, before_nul(call.get(at)), b"'"].concat()));
            }
        }
        Ok(options)
    }
}

fn greeting(call: &Call<'_>) -> Reply {
    Reply::map([
        ("server", Reply::word("redis")),
        ("version", Reply::word(REDIS_VERSION)),
        ("proto", Reply::Integer(call.connection.protocol().number())),
        ("id", Reply::count(call.connection.id)),
        ("mode", Reply::word(call.connection.port.mode())),
        ("role", Reply::word("master")),
        ("modules", Reply::Array(Vec::new())),
    ])
}

/// Validates a client name. It must not break the lines of `CLIENT LIST`. Its size is limited,
/// because the connection keeps it.
pub(super) fn client_name(name: &[u8]) -> Result<String, Reply> {
    if name.len() > CLIENT_NAME_BYTES_MAX {
        let text = format!(
            "ERR the client name has {} bytes, the limit is {CLIENT_NAME_BYTES_MAX}",
            name.len()
        );
        return Err(Reply::error(text));
    }
    let fits = name.iter().all(u8::is_ascii_graphic);
    let text = "ERR Client names cannot contain spaces, newlines or special characters.";
    if !fits {
        return Err(Reply::error(text));
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

pub(super) fn quit(call: &Call<'_>) -> Decided {
    call.connection.close(Closing::AfterReplies);
    Ok(Route::Done(Reply::OK))
}

pub(super) fn reset(call: &Call<'_>) -> Decided {
    call.connection.unsubscribe_all();
    call.connection.stop_tracking();
    let mut session = call.connection.session.borrow_mut();
    if session.admitted {
        // An unauthenticated client must not extend its login timeout by resetting.
        call.connection.stranger_since.set(Instant::now());
    }
    let mut fresh = Session::new(call.server().default_user());
    // As in Redis, a preceding `CLIENT REPLY SKIP` still suppresses this command's reply.
    if session.replies == Replies::SkipThis {
        fresh.replies = Replies::SkipThis;
    }
    *session = fresh;
    call.connection.routing.session.take();
    Ok(Route::Done(Reply::Simple("RESET".into())))
}
