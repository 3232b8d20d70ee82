//! Checks a binary request and executes it. The statuses, and the order of the checks, are those of memcached.

use std::rc::Rc;

use moim_commands::Expiry;
use moim_commands::memcached::{Kind, Operation};
use moim_runtime::buffer_pool;

use super::response::{self, ItemResponse, Status};
use super::{HEADER_BYTES, Header};
use crate::command::{self, Decided, Route};
use crate::connection::{Closing, Connection};
use crate::encode::Reply;
use crate::memcached::execute::{decide, item};
use crate::memcached::reply::Style;
use crate::memcached::request::{self, Data, ItemRequest, Request, StatsGroup, Verb};
use crate::memcached::{MEMCACHED_VERSION, login, stats, text};

const SASL_LIST_MECHANISMS: u8 = 0x20;
const SASL_AUTHENTICATE: u8 = 0x21;

/// The only SASL mechanism. The others need the password itself, and the cluster stores only its hash.
const PLAIN: &[u8] = b"PLAIN";

/// With this expiry, an increment or decrement does not create a missing item.
const DO_NOT_CREATE: u32 = u32::MAX;

/// A request whose parts have the lengths that its opcode needs.
struct Packet<'a> {
    header: Header,
    extras: &'a [u8],
    key: &'a [u8],
    data: Data<'a>,
}

/// Decides what the connection does for a request. `head` has its header, its extras and its key.
pub(crate) fn execute(
    connection: &Rc<Connection>,
    header: Header,
    head: &[u8],
    data: Data<'_>,
) -> Route {
    let reject = |status: Status| {
        connection.close(Closing::AfterReplies);
        Route::Done(status.error())
    };
    let verb = header.frame.verb();
    if !connection.session.borrow().admitted && !matches!(verb, Verb::Sasl | Verb::Version) {
        return reject(Status::AuthenticationError);
    }
    let (extras, key) = head[HEADER_BYTES..].split_at(header.extras_bytes);
    if request::key(key).is_err() || !has_valid_lengths(&header) {
        return reject(Status::InvalidArguments);
    }
    Packet { header, extras, key, data }.run(connection).unwrap_or_else(Route::Done)
}

fn has_valid_lengths(header: &Header) -> bool {
    let (has_key, has_value) = (header.key_bytes > 0, header.value_bytes > 0);
    let lengths = (header.extras_bytes, has_key, has_value);
    match header.frame.verb() {
        Verb::Get | Verb::Delete => lengths == (0, true, false),
        Verb::Set | Verb::Add | Verb::Replace => matches!(lengths, (8, true, _)),
        Verb::Incr | Verb::Decr => lengths == (20, true, false),
        Verb::Touch | Verb::Gat => lengths == (4, true, false),
        Verb::FlushAll => matches!(lengths, (0 | 4, false, false)),
        Verb::Stats => matches!(lengths, (0, _, false)),
        Verb::Sasl if header.frame.opcode == SASL_LIST_MECHANISMS => lengths == (0, false, false),
        Verb::Append | Verb::Prepend | Verb::Sasl => matches!(lengths, (0, true, _)),
        Verb::Unknown => true,
        _ => lengths == (0, false, false),
    }
}

impl Packet<'_> {
    fn run(&self, connection: &Rc<Connection>) -> Decided {
        let frame = self.header.frame;
        if let Some(operation) = self.operation() {
            // A user who may only change the expiry must not learn the item's flags or CAS token.
            let is_hidden =
                frame.verb() == Verb::Touch && connection.session.borrow().user.is_restricted;
            let operation = Operation { wants_cas: !is_hidden, ..operation };
            let key = frame.returns_key().then(|| buffer_pool::key(self.key));
            let style = Style::Binary(ItemResponse { frame, key, is_hidden });
            return item(
                connection,
                ItemRequest { key: self.key.into(), operation, style },
                self.data,
            );
        }
        match frame.verb() {
            Verb::FlushAll if self.extras.iter().any(|byte| *byte != 0) => {
                Err(Reply::error(text::DELAYED_FLUSH))
            }
            Verb::FlushAll => decide(connection, Request::Flush, self.data),
            Verb::Stats => self.stats(connection),
            Verb::Version => Ok(Route::Done(frame.success(MEMCACHED_VERSION.as_bytes()))),
            Verb::MetaNoop => Ok(Route::Done(Reply::OK)),
            Verb::Quit => {
                connection.close(Closing::AfterReplies);
                Ok(Route::Done(Reply::OK))
            }
            Verb::Sasl => self.sasl(connection),
            _ => Err(Status::UnknownCommand.error()),
        }
    }

    /// The operation of a request that has an item's key.
    fn operation(&self) -> Option<Operation> {
        let verb = self.header.frame.verb();
        let cas = Some(self.header.cas).filter(|cas| *cas != 0);
        let comparing = |kind| Operation { cas, ..Operation::new(kind) };
        Some(match verb {
            Verb::Get => Operation { wants_value: true, ..Operation::new(Kind::Get) },
            Verb::Touch | Verb::Gat => Operation {
                expiry: self.expiry(0),
                wants_value: verb == Verb::Gat,
                ..Operation::new(Kind::Get)
            },
            Verb::Set | Verb::Add | Verb::Replace => {
                let kind = match (verb, cas) {
                    (Verb::Add, None) => Kind::Add,
                    (Verb::Replace, None) => Kind::Replace,
                    _ => Kind::Set,
                };
                Operation {
                    flags: u32::from_be_bytes(self.extra(0)),
                    expiry: self.expiry(4),
                    ..comparing(kind)
                }
            }
            Verb::Append => comparing(Kind::Append),
            Verb::Prepend => comparing(Kind::Prepend),
            Verb::Delete => comparing(Kind::Delete),
            Verb::Incr | Verb::Decr => Operation {
                delta: u64::from_be_bytes(self.extra(0)),
                initial: u64::from_be_bytes(self.extra(8)),
                create: self
                    .expiry(16)
                    .filter(|_| u32::from_be_bytes(self.extra(16)) != DO_NOT_CREATE),
                wants_value: true,
                ..comparing(if verb == Verb::Incr { Kind::Increment } else { Kind::Decrement })
            },
            _ => return None,
        })
    }

    /// The bytes of the extras at this offset.
    fn extra<const BYTES: usize>(&self, offset: usize) -> [u8; BYTES] {
        *self.extras[offset..].first_chunk().expect("the length of the extras has been checked")
    }

    fn expiry(&self, offset: usize) -> Option<Expiry> {
        request::expiry_of(u32::from_be_bytes(self.extra(offset)).into())
    }

    fn stats(&self, connection: &Rc<Connection>) -> Decided {
        let frame = self.header.frame;
        match text::stats_group(self.key) {
            Ok(group @ StatsGroup::Reset) => decide(connection, Request::Stats(group), self.data),
            Ok(group) => {
                command::check_for_memcached(connection, &[b"info"])?;
                Ok(Route::Done(response::figures(
                    frame,
                    &stats::figures(&connection.server, group),
                )))
            }
            Err(_unknown) => Err(Status::NotFound.error()),
        }
    }

    fn sasl(&self, connection: &Connection) -> Decided {
        let frame = self.header.frame;
        let credentials = match (frame.opcode, self.key, self.data) {
            (SASL_LIST_MECHANISMS, ..) => return Ok(Route::Done(frame.success(PLAIN))),
            (SASL_AUTHENTICATE, PLAIN, Data::Block(message)) => plain_credentials(message),
            _ => None,
        };
        let failure = Status::AuthenticationError.error();
        let Some((name, password)) = credentials else { return Err(failure) };
        let name = login::sasl_user(&connection.server, name);
        Ok(login::attempt(connection, name, password, frame.success(b"Authenticated"), failure))
    }
}

/// The user's name and password in a message of SASL PLAIN (RFC 4616). A client cannot act as another user.
fn plain_credentials(message: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = message.splitn(3, |byte| *byte == 0);
    let (acts_as, name, password) = (parts.next()?, parts.next()?, parts.next()?);
    (acts_as.is_empty() || acts_as == name).then_some((name, password))
}

#[cfg(test)]
mod tests {
    use super::super::Frame;
    use super::*;

    #[test]
    fn no_opcode_reads_beyond_its_extras() {
        let extras = [0xff; 32];
        for opcode in 0..=u8::MAX {
            for extras_bytes in 0..extras.len() {
                let frame = Frame { opcode, ..Frame::default() };
                let header = Header { frame, extras_bytes, key_bytes: 1, value_bytes: 0, cas: 0 };
                let packet = Packet {
                    header,
                    extras: &extras[..extras_bytes],
                    key: b"k",
                    data: Data::Block(b""),
                };
                if has_valid_lengths(&header) {
                    let has_item =
                        !matches!(frame.verb(), Verb::Stats | Verb::Sasl | Verb::Unknown);
                    assert_eq!(packet.operation().is_some(), has_item, "{opcode:#x}");
                }
            }
        }
    }

    #[test]
    fn a_client_cannot_act_as_another_user() {
        let expected = Some((&b"app"[..], &b"pass word"[..]));
        assert_eq!(plain_credentials(b"\0app\0pass word"), expected);
        assert_eq!(plain_credentials(b"app\0app\0pass word"), expected);
        assert_eq!(plain_credentials(b"admin\0app\0pass word"), None);
        assert_eq!(plain_credentials(b"app\0pass word"), None);
    }
}
