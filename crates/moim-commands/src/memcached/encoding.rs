//! The bytes of operations and answers between nodes. `docs/internals/peer-protocol.md` describes them.

use bytes::{BufMut as _, Bytes};
use moim_core::codec::{DecodeError, Put as _, Reader};

use super::{Answer, Item, Kind, NAME, Operation};
use crate::{Arguments, Expiry, OwnedArguments};

/// A kind is encoded as its position in this list.
const KINDS: [Kind; 9] = [
    Kind::Get,
    Kind::Set,
    Kind::Add,
    Kind::Replace,
    Kind::Append,
    Kind::Prepend,
    Kind::Increment,
    Kind::Decrement,
    Kind::Delete,
];

const WANTS_VALUE: u8 = 1;
const WANTS_CAS: u8 = 2;
/// Only operations in consistent namespaces have this mark, so earlier releases never see it.
const HAS_DURATIONS: u8 = 4;

impl Operation {
    /// The command of a program that runs this operation.
    pub fn command(&self, key: &[u8], data: &[u8]) -> OwnedArguments {
        let mut out = Vec::with_capacity(32);
        let numbered = (0..).zip(KINDS).find(|&(_, kind)| kind == self.kind);
        out.put_u8(numbered.expect("every kind is listed").0);
        let mark = |mark: u8, is_set: bool| if is_set { mark } else { 0 };
        let wants = mark(WANTS_VALUE, self.wants_value) | mark(WANTS_CAS, self.wants_cas);
        out.put_u8(wants | mark(HAS_DURATIONS, self.has_durations));
        out.put_u32(self.flags);
        put_expiry(&mut out, self.expiry);
        put_optional(&mut out, self.cas);
        out.put_varint(self.delta);
        put_expiry(&mut out, self.create);
        out.put_varint(self.initial);
        OwnedArguments::of(&[NAME, key, &out, data])
    }

    /// Decodes the output of [`Self::command`].
    pub(crate) fn of(arguments: Arguments<'_>) -> Option<Self> {
        Self::decode(Reader::new(arguments.bytes(2))).ok()
    }

    fn decode(mut reader: Reader) -> Result<Self, DecodeError> {
        let kind =
            KINDS.get(usize::from(reader.u8("kind")?)).ok_or(DecodeError::Invalid("kind"))?;
        let marks = reader.u8("marks")?;
        let operation = Self {
            kind: *kind,
            wants_value: marks & WANTS_VALUE != 0,
            wants_cas: marks & WANTS_CAS != 0,
            has_durations: marks & HAS_DURATIONS != 0,
            flags: reader.u32("flags")?,
            expiry: expiry(&mut reader)?,
            cas: optional(&mut reader)?,
            delta: reader.varint("delta")?,
            create: expiry(&mut reader)?,
            initial: reader.varint("initial number")?,
        };
        reader.finish().map(|()| operation)
    }
}

impl Answer {
    pub(super) fn encode(&self) -> Bytes {
        let item = match self {
            Self::Done(item) => item,
            Self::NotFound => return Bytes::from_static(&[1]),
            Self::NotStored => return Bytes::from_static(&[2]),
            Self::Exists => return Bytes::from_static(&[3]),
            Self::NotANumber => return Bytes::from_static(&[4]),
        };
        let mut out = Vec::with_capacity(48 + item.value.len());
        out.put_u8(0);
        out.put_varint(item.length);
        out.put_u32(item.flags);
        out.put_varint(item.cas);
        out.put_varint(item.expires_ms);
        put_optional(&mut out, item.earlier_expires_ms);
        out.put_slice(&item.value);
        out.into()
    }

    /// Decodes the reply of a program with one operation. Returns `None` for an error reply.
    pub fn of_reply(reply: &Bytes) -> Option<Self> {
        let start = reply.iter().position(|byte| *byte == b'\n')? + 1;
        let end = reply.len().checked_sub(2).filter(|&end| end >= start && reply[0] == b'$')?;
        Self::decode(Reader::new(reply.slice(start..end))).ok()
    }

    fn decode(mut reader: Reader) -> Result<Self, DecodeError> {
        Ok(match reader.u8("answer")? {
            0 => Self::Done(Item {
                length: reader.varint("length")?,
                flags: reader.u32("flags")?,
                cas: reader.varint("token")?,
                expires_ms: reader.varint("deadline")?,
                earlier_expires_ms: optional(&mut reader)?,
                value: reader.rest(),
            }),
            1 => Self::NotFound,
            2 => Self::NotStored,
            3 => Self::Exists,
            4 => Self::NotANumber,
            _ => return Err(DecodeError::Invalid("answer")),
        })
    }
}

fn put_optional(out: &mut Vec<u8>, number: Option<u64>) {
    out.put_u8(number.is_some().into());
    if let Some(number) = number {
        out.put_varint(number);
    }
}

fn optional(reader: &mut Reader) -> Result<Option<u64>, DecodeError> {
    (reader.u8("presence")? != 0).then(|| reader.varint("number")).transpose()
}

fn put_expiry(out: &mut Vec<u8>, expiry: Option<Expiry>) {
    match expiry {
        None => out.put_u8(0),
        Some(Expiry::Default) => out.put_u8(1),
        Some(Expiry::Never) => out.put_u8(2),
        Some(Expiry::At(at_ms)) => {
            out.put_u8(3);
            out.put_varint(at_ms);
        }
    }
}

fn expiry(reader: &mut Reader) -> Result<Option<Expiry>, DecodeError> {
    Ok(match reader.u8("expiry")? {
        0 => None,
        1 => Some(Expiry::Default),
        2 => Some(Expiry::Never),
        3 => Some(Expiry::At(reader.varint("deadline")?)),
        _ => return Err(DecodeError::Invalid("expiry")),
    })
}
