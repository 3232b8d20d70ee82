//! The operations of the Memcached protocol, as pure functions of their key.
//!
//! An *item* is a string with its flags. A counter is an item too. A key of another type is not an item: reads miss it,
//! and only an unconditional `set` or `delete` changes it.
//!
//! An [`Operation`] travels in a program as one command with the name `NAME`. That name is in no table, so Redis
//! clients and scripts cannot call it.
//!
//! | file | contents |
//! |---|---|
//! | `apply` | runs an operation on its key |
//! | `encoding` | operations and answers between nodes |

mod apply;
mod encoding;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use moim_core::object::ItemMeta;

pub(crate) use apply::run;

use crate::program::Access;
use crate::{Arguments, Expiry, OwnedArguments, Value};

/// The first argument of an encoded operation. The key, the operation and the data follow.
const NAME: &[u8] = b"memcached";

/// An expiry of more seconds than this is a Unix time.
pub const RELATIVE_SECONDS_MAX: u64 = 30 * 24 * 60 * 60;

/// The type of a Memcached operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Returns the item. With an expiry, it also changes the item's deadline.
    Get,
    /// Stores the data.
    Set,
    /// Stores the data if the key is missing.
    Add,
    /// Stores the data if the item exists.
    Replace,
    /// Adds the data to the end of the item.
    Append,
    /// Adds the data to the start of the item.
    Prepend,
    /// Adds to an unsigned 64-bit number, and wraps around.
    Increment,
    /// Subtracts from an unsigned 64-bit number, and stops at zero.
    Decrement,
    /// Deletes the key.
    Delete,
}

/// One operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The type of the operation.
    pub kind: Kind,
    /// The flags of an item that it stores.
    pub flags: u32,
    /// The item's new expiry. Without one, an existing item keeps its deadline, and a stored one gets the default.
    pub expiry: Option<Expiry>,
    /// The CAS token that the item must have.
    pub cas: Option<u64>,
    /// The amount to add or subtract.
    pub delta: u64,
    /// If set, appending and counting create a missing item with this expiry.
    pub create: Option<Expiry>,
    /// The number with which counting creates an item.
    pub initial: u64,
    /// Whether the answer includes the value.
    pub wants_value: bool,
    /// Whether the answer includes the CAS token.
    pub wants_cas: bool,
    /// Whether its expiries from one second to [`RELATIVE_SECONDS_MAX`] are still durations. See [`Self::starting_at`].
    pub has_durations: bool,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The operation succeeded. After a deletion, the item is empty.
    Done(Item),
    /// There is no such item.
    NotFound,
    /// The condition of `add`, `replace`, `append` or `prepend` does not hold.
    NotStored,
    /// The item has another CAS token.
    Exists,
    /// The item is not an unsigned 64-bit number.
    NotANumber,
}

/// An item after an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Item {
    /// Its value, if the operation asked for it.
    pub value: Bytes,
    /// The length of its value.
    pub length: u64,
    /// Its flags.
    pub flags: u32,
    /// Its CAS token, if the operation asked for it.
    pub cas: u64,
    /// Its deadline in Unix milliseconds, or 0 for none.
    pub expires_ms: u64,
    /// Its deadline before the operation, or `None` if the operation did not read an item.
    pub earlier_expires_ms: Option<u64>,
}

impl Operation {
    /// An operation without options.
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            flags: 0,
            expiry: None,
            cas: None,
            delta: 1,
            create: None,
            initial: 0,
            wants_value: false,
            wants_cas: false,
            has_durations: false,
        }
    }

    /// Turns its durations into deadlines, counted from this time.
    #[must_use]
    pub fn starting_at(self, now_ms: u64) -> Self {
        let durations = 1_000..=RELATIVE_SECONDS_MAX * 1_000;
        let start = |expiry| match expiry {
            Expiry::At(ms) if self.has_durations && durations.contains(&ms) => {
                Expiry::At(now_ms + ms)
            }
            other => other,
        };
        let (expiry, create) = (self.expiry.map(start), self.create.map(start));
        Self { expiry, create, has_durations: false, ..self }
    }

    /// How it uses its key.
    pub fn access(&self) -> Access {
        match self.kind {
            Kind::Get if self.expiry.is_none() => Access::Read,
            Kind::Set if self.cas.is_none() => Access::Overwrite,
            _ => Access::Update,
        }
    }

    /// The Redis command that it counts as, for a user's rules.
    pub fn redis_name(&self) -> &'static str {
        match self.kind {
            Kind::Get if self.expiry.is_none() => "get",
            Kind::Get if self.wants_value => "getex",
            Kind::Get => "expire",
            Kind::Set | Kind::Add | Kind::Replace => "set",
            Kind::Append | Kind::Prepend => "append",
            Kind::Increment => "incrby",
            Kind::Decrement => "decrby",
            Kind::Delete => "del",
        }
    }

    /// The answer that describes a value which this operation has read or written.
    pub fn answer_with(&self, value: &Value, earlier_expires_ms: Option<u64>) -> Answer {
        Answer::Done(Item {
            value: if self.wants_value { value.bytes.clone() } else { Bytes::new() },
            length: value.bytes.len() as u64,
            flags: value.item.flags(),
            cas: if self.wants_cas { value.cas_token() } else { 0 },
            expires_ms: value.expires_ms,
            earlier_expires_ms,
        })
    }
}

/// The command that stores a string with its flags. Its reply is an encoded [`Answer`].
pub fn set_command(
    key: &[u8],
    value: &[u8],
    item: ItemMeta,
    expiry: Expiry,
    only_if_missing: bool,
) -> OwnedArguments {
    let kind = if only_if_missing { Kind::Add } else { Kind::Set };
    let operation = Operation { flags: item.flags(), expiry: Some(expiry), ..Operation::new(kind) };
    operation.command(key, value)
}

/// Whether a command of a program is an encoded operation.
pub(crate) fn is_operation(arguments: Arguments<'_>) -> bool {
    arguments.get(0) == NAME && arguments.len() == 4
}

/// White space may precede the number, and anything may follow further white space.
fn signed(text: &[u8]) -> Option<i128> {
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let text = &text[text.iter().take_while(|byte| is_space(byte)).count()..];
    let (sign, text) = match text {
        [b'-', rest @ ..] => (-1, rest),
        [b'+', rest @ ..] => (1, rest),
        _ => (1, text),
    };
    let (digits, rest) = text.split_at(text.iter().take_while(|it| it.is_ascii_digit()).count());
    if digits.is_empty() || rest.first().is_some_and(|byte| *byte != 0 && !is_space(byte)) {
        return None;
    }
    let push = |number: u64, digit: &u8| number.checked_mul(10)?.checked_add((digit - b'0').into());
    Some(sign * i128::from(digits.iter().try_fold(0, push)?))
}

/// Parses a decimal number as memcached does. Returns `None` if it does not fit into `T`.
pub fn number<T: TryFrom<i128>>(text: &[u8]) -> Option<T> {
    T::try_from(signed(text)?).ok()
}
