//! The encodings of the ids, times and other small types that many messages contain.

use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Reader};
use moim_core::merkle::{Cell, Place, Slice};
use moim_core::ring::Partition;
use moim_core::{MachineId, NamespaceId, NodeId};

use super::codec::{Field, Varint};
use super::layout::{hand_written, structs};
use super::{outcome, request};
use crate::api::{Expiry, Failure, ReplicaError, Request};
use crate::keyspace;
use crate::message::OpId;
use crate::pubsub::WaitedKeyHash;
use crate::tracking::VersionHash;

structs! {
    Place { partition, namespace };
    Cell { sum, count: Varint };
}

hand_written! {
    Expiry: |out, expiry| request::put_expiry(out, *expiry), request::expiry;
    Failure: outcome::put_failure, outcome::failure;
    Request: request::put, request::take;
}

/// An id is encoded as its number.
macro_rules! ids {
    ($($type:ty),*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }

            fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
                Field::take(reader, name).map(Self)
            }
        }
    )*};
}

ids!(MachineId, NamespaceId, NodeId, OpId, VersionHash, WaitedKeyHash);

impl Field for Hlc {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_u64().put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        reader.u64(name).map(Self::from_u64)
    }
}

/// The decoder accepts every partition of the largest cluster. The node checks the number against its own ring.
impl Field for Partition {
    fn put(&self, out: &mut Vec<u8>) {
        self.get().put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        keyspace::partition(reader.u16(name)?).ok_or(DecodeError::Invalid(name))
    }
}

impl Field for Slice {
    fn put(&self, out: &mut Vec<u8>) {
        self.end_ms().put(out);
        self.class().put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        Self::from_parts(reader.u64(name)?, reader.u8(name)?).ok_or(DecodeError::Invalid(name))
    }
}

/// A replica's reply: 0 and the reason for its refusal, or 1 and its answer.
impl<T: Field> Field for Result<T, ReplicaError> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_ok().put(out);
        match self {
            Ok(answer) => answer.put(out),
            Err(why) => outcome::put_why(out, why),
        }
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        match reader.u8(name)? {
            0 => outcome::why(reader).map(Err),
            _ => T::take(reader, name).map(Ok),
        }
    }
}
