//! The commands that change one string depending on its value, and their replies.

use bytes::Bytes;
use moim_protocol::api::Expiry;
use moim_protocol::update::Condition;

/// A command that depends on the current value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// `SET` with `GET`.
    Set {
        /// The new value.
        value: Bytes,
        /// The new expiry, or `None` to keep the current one.
        expiry: Option<Expiry>,
        /// The condition for setting the value.
        condition: Condition,
    },
    /// `DEL`.
    Delete,
    /// `GETDEL`.
    Take,
    /// `APPEND`.
    Append(Bytes),
    /// `SETRANGE`.
    SetRange {
        /// The offset, in bytes.
        offset: u32,
        /// The bytes to write.
        patch: Bytes,
    },
    /// `INCRBY`.
    Add(i64),
    /// `PEXPIREAT` or `PERSIST`.
    Expire(Expiry),
    /// `GETEX`.
    GetAndExpire(Expiry),
}

/// The reply to an [`Edit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A number.
    Integer(i64),
    /// A value, or none.
    Value(Option<Bytes>),
    /// The reply to [`Edit::Set`].
    Set {
        /// Whether the condition held.
        applied: bool,
        /// The previous value.
        previous: Option<Bytes>,
    },
}

/// The reason why an [`Edit`] does not apply to the current value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditError {
    /// The value is not a 64-bit integer.
    NotAnInteger,
    /// The sum overflows.
    Overflow,
}
