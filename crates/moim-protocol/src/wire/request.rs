//! Encodes and decodes a client's request that is forwarded to the node that serialises its key.
//! Requests to list or inspect keys are never forwarded.

use bytes::{BufMut, Bytes};
use moim_commands::SMALL_KEYS_MAX;
use moim_commands::program::Code;
use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::object::{Context, Draft, ItemMeta};
use moim_core::quorum::{COPIES_MAX, Level};

use crate::api::{Action, Expiry, Request};
use crate::fields::{dot, put_dot};
use crate::program::{Program, Watched};
use crate::update::{Condition, Update};

/// A context sent between nodes is not bound to a key. That binding was checked when the client
/// sent it.
pub(super) const NO_KEY_TAG: u32 = 0;

pub(super) fn put(out: &mut Vec<u8>, request: &Request) {
    out.put_u32(request.namespace.0);
    put_level(out, request.r);
    put_level(out, request.w);
    out.put_u32(request.timeout_ms.unwrap_or(0));
    out.put_length_prefixed(&request.key);
    match &request.action {
        Action::Put { value, expiry, context } => {
            let item = value.item();
            if item == ItemMeta::NONE {
                out.put_u8(1);
            } else {
                out.put_u8(9);
                out.put_u32(item.flags());
                out.put_u32(item.nonce());
            }
            put_expiry(out, *expiry);
            put_context(out, context.as_ref());
            out.put_length_prefixed(value.value());
        }
        Action::Delete { context } => {
            out.put_u8(2);
            put_context(out, context.as_ref());
        }
        Action::Update(update) => {
            out.put_u8(3);
            put_update(out, update);
        }
        Action::Run(program) => {
            out.put_u8(4);
            put_program(out, program);
        }
        Action::Pipeline(programs) => {
            out.put_u8(5);
            out.put_varint(programs.len() as u64);
            for program in programs {
                put_program(out, program);
            }
        }
        Action::Get
        | Action::Peek
        | Action::Fetch
        | Action::GetEach(..)
        | Action::Idle
        | Action::Inspect
        | Action::Keys(_)
        | Action::Count { .. }
        | Action::Objects { .. }
        | Action::Consistent(_)
        | Action::Moment(_)
        | Action::Heat => {
            unreachable!("reads are coordinated where they arrive")
        }
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<Request, DecodeError> {
    let namespace = NamespaceId(reader.u32("namespace")?);
    let (r, w) = (level(reader)?, level(reader)?);
    let timeout_ms = Some(reader.u32("timeout")?).filter(|&ms| ms != 0);
    let key = take_key(reader)?;
    let action = match reader.u8("action")? {
        1 => take_put(reader, ItemMeta::NONE)?,
        9 => {
            let item = ItemMeta::new(reader.u32("flags")?, reader.u32("nonce")?);
            take_put(reader, item)?
        }
        2 => Action::Delete { context: context(reader)? },
        3 => Action::Update(update(reader)?),
        4 => Action::Run(Box::new(program(reader)?)),
        5 => {
            let count = reader.count("number of programs", reader.remaining())?;
            let programs = (0..count.max(1)).map(|_| program(reader));
            Action::Pipeline(programs.collect::<Result<_, _>>()?)
        }
        _ => return Err(DecodeError::Invalid("action")),
    };
    Ok(Request { namespace, key, action, r, w, timeout_ms })
}

fn take_put(reader: &mut Reader, item: ItemMeta) -> Result<Action, DecodeError> {
    let (expiry, context) = (expiry(reader)?, context(reader)?);
    Ok(Action::Put { value: Draft::with_item(&reader.slice("value")?, item), expiry, context })
}

fn put_program(out: &mut Vec<u8>, program: &Program) {
    debug_assert!(
        program.keys.len() <= SMALL_KEYS_MAX,
        "list exceeds the length that peers accept"
    );
    out.put_varint(program.keys.len() as u64);
    program.keys.iter().for_each(|key| out.put_length_prefixed(key));
    let mut code = Vec::with_capacity(program.code.weight() + 32);
    program.code.encode(&mut code);
    // The last fields must not double the buffer of a large program.
    out.reserve(code.len() + 64);
    out.put_length_prefixed(&code);
    out.put_varint(program.watched.len() as u64);
    for watched in &program.watched {
        out.put_varint(watched.key as u64);
        put_context(out, watched.context.as_ref());
        out.put_u8(u8::from(watched.live.is_some()));
        if let Some(dot) = watched.live {
            put_dot(out, dot);
        }
        out.put_u64(watched.since_ms);
    }
}

/// Reads a key. It is copied if it would keep a large frame in memory.
fn take_key(reader: &mut Reader) -> Result<Bytes, DecodeError> {
    let key = reader.slice("key")?;
    Ok(if reader.remaining() < crate::fields::LARGE_BYTES {
        key
    } else {
        Bytes::copy_from_slice(&key)
    })
}

fn program(reader: &mut Reader) -> Result<Program, DecodeError> {
    let count = reader.count("number of keys", SMALL_KEYS_MAX)?;
    let keys: Vec<Bytes> = (0..count).map(|_| take_key(reader)).collect::<Result<_, _>>()?;
    if keys.is_empty() {
        return Err(DecodeError::Invalid("keys of a program"));
    }
    let code = Code::decode(reader.slice("program")?).or(Err(DecodeError::Invalid("program")))?;
    let watched = reader.count("watched keys", SMALL_KEYS_MAX)?;
    let watched = (0..watched).map(|_| watched_key(reader, count)).collect::<Result<_, _>>()?;
    Ok(Program::new(keys, code, watched))
}

fn watched_key(reader: &mut Reader, keys: usize) -> Result<Watched, DecodeError> {
    let key = reader.count("watched key", keys - 1)?;
    let context = context(reader)?;
    let live = match reader.u8("watched version")? {
        0 => None,
        _ => Some(dot(reader)?),
    };
    Ok(Watched { key, context, live, since_ms: reader.u64("time of the watch")? })
}

fn put_level(out: &mut Vec<u8>, level: Option<Level>) {
    out.put_u8(match level {
        None => 0,
        Some(level) => level_code(level),
    });
}

const _: () = assert!(COPIES_MAX < 0x81, "a count must not collide with a named level");

pub(super) fn level_code(level: Level) -> u8 {
    match level {
        Level::Count(count) => count,
        Level::Quorum => 0x81,
        Level::All => 0x82,
        Level::LocalOne => 0x83,
        Level::LocalQuorum => 0x84,
        Level::EachQuorum => 0x85,
    }
}

pub(super) fn level(reader: &mut Reader) -> Result<Option<Level>, DecodeError> {
    Ok(Some(match reader.u8("level")? {
        0 => return Ok(None),
        0x81 => Level::Quorum,
        0x82 => Level::All,
        0x83 => Level::LocalOne,
        0x84 => Level::LocalQuorum,
        0x85 => Level::EachQuorum,
        count if count <= COPIES_MAX => Level::Count(count),
        _ => return Err(DecodeError::Invalid("level")),
    }))
}

pub(super) fn put_expiry(out: &mut Vec<u8>, expiry: Expiry) {
    let (code, at_ms) = match expiry {
        Expiry::Default => (0, 0),
        Expiry::Never => (1, 0),
        Expiry::At(at_ms) => (2, at_ms),
    };
    out.put_u8(code);
    out.put_u64(at_ms);
}

pub(super) fn expiry(reader: &mut Reader) -> Result<Expiry, DecodeError> {
    let code = reader.u8("expiry")?;
    let at_ms = reader.u64("expiry")?;
    match code {
        0 => Ok(Expiry::Default),
        1 => Ok(Expiry::Never),
        2 => Ok(Expiry::At(at_ms)),
        _ => Err(DecodeError::Invalid("expiry")),
    }
}

pub(super) fn put_context(out: &mut Vec<u8>, context: Option<&Context>) {
    let bytes = context.map_or_else(Bytes::new, |context| context.encode(NO_KEY_TAG));
    out.put_length_prefixed(&bytes);
}

pub(super) fn context(reader: &mut Reader) -> Result<Option<Context>, DecodeError> {
    let bytes = reader.slice("context")?;
    if bytes.is_empty() { Ok(None) } else { Context::decode(bytes, NO_KEY_TAG).map(Some) }
}

fn put_update(out: &mut Vec<u8>, Update::Set { value, expiry, condition }: &Update) {
    out.put_u8(1);
    out.put_u8(match condition {
        Condition::Always => 0,
        Condition::IfMissing => 1,
        Condition::IfPresent => 2,
    });
    out.put_u8(u8::from(expiry.is_some()));
    put_expiry(out, expiry.unwrap_or(Expiry::Never));
    out.put_length_prefixed(value);
}

fn update(reader: &mut Reader) -> Result<Update, DecodeError> {
    match reader.u8("update")? {
        1 => {
            let condition = match reader.u8("condition")? {
                0 => Condition::Always,
                1 => Condition::IfMissing,
                2 => Condition::IfPresent,
                _ => return Err(DecodeError::Invalid("condition")),
            };
            let changes_expiry = reader.u8("expiry")? != 0;
            let expiry = changes_expiry.then_some(expiry(reader)?);
            Ok(Update::Set { value: reader.slice("value")?, expiry, condition })
        }
        _ => Err(DecodeError::Invalid("update")),
    }
}
