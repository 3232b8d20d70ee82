//! The binary encoding of peer messages. No other module builds or parses frames.
//! `docs/internals/peer-protocol.md` describes the format.
//!
//! A frame is `length (u32) | checksum (u32) | kind (u8) | fields`. The length counts the bytes
//! after it. The checksum is the CRC-32 of the bytes after the checksum. TCP's own checksum is too
//! weak for a store to rely on, and CPUs compute this one in hardware.
//!
//! A kind below `NO_OPERATION` is followed by an operation id. A node that does not know such a
//! kind can still reply that this operation is unsupported, instead of closing the connection. That
//! lets mixed versions run side by side during an upgrade.
//!
//! Values are sliced out of the frame without copying. New fields go at the end, where older nodes
//! ignore them.
//!
//! Most messages have one declaration, from which `layout` produces the encoder and the decoder.
//! Reads, writes, requests and outcomes are written by hand because they are hot, and so are
//! irregular parts such as flag bits. A test compares the samples with `recorded.txt`, so that no
//! released byte changes.

mod atomic_write;
pub mod bundle;
mod catch_up;
mod channels;
mod clock;
mod cluster;
mod codec;
mod common;
pub mod consensus;
#[cfg(test)]
mod consensus_samples;
mod cut;
mod digests;
mod exchange;
#[cfg(test)]
mod feature_samples;
pub mod fence;
#[cfg(test)]
mod fence_samples;
mod gossip;
mod greeting;
mod heat;
mod layout;
mod lease;
mod legacy;
mod limits;
mod membership;
mod message;
mod namespace;
mod objects;
mod outcome;
mod overview;
mod recovery;
mod regions;
mod relay;
pub mod report;
mod request;
mod runs;
#[cfg(test)]
mod samples;
pub mod submission;
mod tracking;
mod vote;
pub mod wide;

#[cfg(test)]
mod tests;

use bytes::{BufMut, Bytes};
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Reader};
use moim_core::object::OBJECT_BYTES_MAX;

pub use vote::StoredVotes;

use codec::{Codec, Field, Variants};
use message::{operation, put_head, put_message, put_target};

pub use self::greeting::{
    Greeting, ShardCount, Throwaway, TlsOffer, decode_greeting, encode_greeting,
};
use crate::membership::{Hello, Proof};
use crate::message::{MembershipMessage, Message, OpId, ReadResult, WriteResult};
use crate::pubsub::ChannelMessage;

/// The maximum size of a frame, in bytes. It fits an object with many siblings. A frame that
/// declares a larger size is rejected without being read.
pub const FRAME_BYTES_MAX: usize = 80 * 1024 * 1024;

const _: () = assert!(OBJECT_BYTES_MAX < FRAME_BYTES_MAX, "the largest object must fit in a frame");

/// The maximum size of a connection's first frame, in bytes. The sender is still unknown at that
/// point.
pub const HELLO_BYTES_MAX: usize = 16 * 1024;

/// The size of the length field that begins every frame. The length counts the bytes after it.
pub const LENGTH_BYTES: usize = 4;

const CHECKSUM_BYTES: usize = 4;

/// The size of a frame's length and checksum, which precede its body.
pub const FRAME_FRONT_BYTES: usize = LENGTH_BYTES + CHECKSUM_BYTES;

/// A value of at least this size is written to the socket without copying, and gets its own
/// allocation on the receiver. A smaller value is cheaper to copy than to reference.
pub const SHARED_BYTES_MIN: usize = 1 << 10;

/// A read reply up to this size carries a digest, an error, or a value so small that copying it
/// again is free.
const PASSING_REPLY_BYTES_MAX: usize = 48;

const _: () =
    assert!(PASSING_REPLY_BYTES_MAX > 1 + 8 + 1 + 8 + 16, "a digest reply must count as small");

/// The maximum number of keys in a page from a peer.
const PAGE_KEYS_MAX: usize = 1 << 17;

/// Kinds from this value on have no operation id.
const NO_OPERATION: u8 = 0x80;

mod kind {
    pub(super) const WRITE: u8 = 0x01;
    pub(super) const WRITE_REPLY: u8 = 0x02;
    pub(super) const READ: u8 = 0x03;
    pub(super) const READ_REPLY: u8 = 0x04;
    pub(super) const FORWARD: u8 = 0x05;
    pub(super) const FORWARD_REPLY: u8 = 0x06;
    pub(super) const KEYS: u8 = 0x07;
    pub(super) const KEYS_REPLY: u8 = 0x08;
    pub(super) const UNSUPPORTED: u8 = 0x09;
    pub(super) const HINT: u8 = 0x0a;
    pub(super) const HANDOVER: u8 = 0x0b;
    pub(super) const HANDED_OVER: u8 = 0x0c;
    pub(super) const COUNT: u8 = 0x0d;
    pub(super) const COUNT_REPLY: u8 = 0x0e;
    pub(super) const RELAY: u8 = 0x0f;
    pub(super) const EXCHANGE: u8 = 0x10;
    pub(super) const EXCHANGE_REPLY: u8 = 0x11;
    pub(super) const HEAT: u8 = 0x12;
    pub(super) const HEAT_REPLY: u8 = 0x13;
    pub(super) const OBJECTS: u8 = 0x18;
    pub(super) const OBJECTS_REPLY: u8 = 0x19;
    pub(super) const KEY_RANGE: u8 = 0x1a;
    pub(super) const KEY_RANGE_REPLY: u8 = 0x1b;
    pub(super) const WRITE_BACK: u8 = 0x20;
    pub(super) const HELLO: u8 = 0x80;
    pub(super) const SHARDS: u8 = 0xe6;
    pub(super) const TLS_REQUIRED: u8 = 0xe7;
    pub(super) const REPORT: u8 = 0xe8;
    pub(super) const PING: u8 = 0x81;
    pub(super) const PONG: u8 = 0x82;
    pub(super) const FOUNDING: u8 = 0x83;
    pub(super) const RECORD: u8 = 0x84;
    pub(super) const GOSSIP: u8 = 0x85;
    pub(super) const DRAINING: u8 = 0x86;
    pub(super) const DRAIN_HEARD: u8 = 0x87;
    pub(super) const COMPLETE: u8 = 0x90;
    pub(super) const BUNDLE: u8 = 0x91;
    pub(super) const ADOPTED: u8 = 0x92;
    pub(super) const MOVING: u8 = 0x93;
    pub(super) const VOTE: u8 = 0x94;
    pub(super) const JOIN: u8 = 0x95;
    pub(super) const PROOF: u8 = 0x96;
    pub(super) const CHECKED: u8 = 0x97;
    pub(super) const SHRUNK: u8 = 0x98;
    pub(super) const LIFETIMES: u8 = 0x9b;
    pub(super) const WITHDRAW: u8 = 0x9c;
    pub(super) const SETTINGS: u8 = 0xa8;
    pub(super) const DUPLICATE: u8 = 0xa9;
    pub(super) const ATOMIC_WRITE: u8 = 0xa0;
    pub(super) const ATOMIC_WRITE_REPLY: u8 = 0xa1;
    pub(super) const CATCH_UP: u8 = 0xa2;
    pub(super) const CONSENSUS: u8 = 0xa4;
    pub(super) const FENCE: u8 = 0xa5;
    pub(super) const RECOVERY: u8 = 0xb0;
    pub(super) const CLOCK: u8 = 0xb7;
    pub(super) const RELAY_STEP: u8 = 0xb8;
    pub(super) const LAG: u8 = 0xb9;
    pub(super) const DISK_FULL: u8 = 0xc0;
    pub(super) const CHANNELS: u8 = 0xd0;
    pub(super) const TRACKING: u8 = 0xd4;
    pub(super) const LIMITS: u8 = 0xd8;
    pub(super) const CUT: u8 = 0xd9;
    pub(super) const LEASE: u8 = 0xdc;
    pub(super) const READ_DIGESTS: u8 = 0xdd;
    pub(super) const DIGESTS: u8 = 0xde;
    pub(super) const READ_SNAPSHOT: u8 = 0xda;
    pub(super) const SNAPSHOT: u8 = 0xdb;
    pub(super) const COPIES: u8 = 0xdf;
}

/// Appends a whole frame, or nothing if it would be longer than peers accept. The limits on a
/// message's contents make that impossible, except for lists in which every item has its maximum
/// size. Senders already cope with lost messages.
pub fn encode(message: &Message, frame: &mut Vec<u8>) {
    let start = frame.len();
    frame.resize(start + FRAME_FRONT_BYTES, 0);
    put_message(frame, message);
    if frame.len() - start > LENGTH_BYTES + FRAME_BYTES_MAX {
        return frame.truncate(start);
    }
    finish(frame, start, checksum);
}

/// Appends the part of a frame that precedes the message's object, so that the object need not be
/// copied. This part and the object together equal the output of [`encode`]. If the message has no
/// large object, appends nothing and returns `false`.
pub fn encode_front(message: &Message, head: &mut Vec<u8>) -> bool {
    let Message::Write { op, namespace, key, object, budget_ms } = message else { return false };
    if object.len() < SHARED_BYTES_MIN {
        return false;
    }
    let start = head.len();
    let body_at = start + LENGTH_BYTES + CHECKSUM_BYTES;
    head.resize(body_at, 0);
    put_head(head, kind::WRITE, *op);
    put_target(head, *namespace, key, *budget_ms);
    if head.len() - start + object.len() > LENGTH_BYTES + FRAME_BYTES_MAX {
        head.truncate(start);
        return false;
    }
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&head[body_at..]);
    checksum.update(object);
    let checksum = checksum.finalize();
    let body_bytes = head.len() - body_at + object.len();
    seal(head, start, body_bytes, checksum);
    true
}

/// Returns the frame of a large proposal in parts that share its objects. Together they equal the output of [`encode`].
pub fn encode_in_parts(message: &Message) -> Option<Vec<Bytes>> {
    let Message::Fence(message) = message else { return None };
    let mut parts = fence::parts_of_large(message)?;
    let body_bytes: usize = parts.iter().map(Bytes::len).sum();
    if CHECKSUM_BYTES + body_bytes > FRAME_BYTES_MAX {
        return None;
    }
    let mut checksum = crc32fast::Hasher::new();
    for part in &parts {
        checksum.update(part);
    }
    let mut front = vec![0; FRAME_FRONT_BYTES];
    seal(&mut front, 0, body_bytes, checksum.finalize());
    parts.insert(0, front.into());
    Some(parts)
}

/// Whether nothing refers to this frame body after its message has been handled. Such frames may
/// share an allocation, which a stored value would keep alive as a whole.
pub fn is_passing(said: &[u8]) -> bool {
    match said.first() {
        Some(&(kind::READ | kind::WRITE_REPLY)) => true,
        Some(&kind::READ_REPLY) => said.len() <= PASSING_REPLY_BYTES_MAX,
        _ => false,
    }
}

/// Verifies the checksum in the bytes after a frame's length, and returns the body, starting with
/// its kind. Call it just before copying the body, while the bytes are in the CPU cache.
pub fn checked(body: &[u8]) -> Result<&[u8], DecodeError> {
    checked_with(body, checksum)
}

/// The fast path for the replies that a busy node receives most: a stored write and a digest. They
/// do not refer to the frame, so it need not be copied. The result equals that of [`decode_said`].
pub fn plain_answer(said: &[u8]) -> Option<Message> {
    let (&kind, rest) = said.split_first()?;
    let (op, result) = rest.split_first_chunk()?;
    let op = OpId(u64::from_be_bytes(*op));
    let answer = match (kind, result) {
        (kind::WRITE_REPLY, [0]) => Some(Message::WriteReply { op, result: WriteResult::Stored }),
        (kind::READ_REPLY, [3, digest @ ..]) => {
            let digest = u128::from_be_bytes(digest.try_into().ok()?);
            let result = ReadResult::Digest(Some(digest));
            Some(Message::ReadReply { op, result, from_disk: false, complete: Hlc::ZERO })
        }
        _ => None,
    };
    let is_same = |it: &Message| decode_said(Bytes::copy_from_slice(said)).as_ref() == Ok(it);
    debug_assert!(answer.as_ref().is_none_or(is_same), "the fast path disagrees with the decoder");
    answer
}

/// A write of a large object whose key and object still point into the receive buffer.
#[derive(Debug, PartialEq, Eq)]
pub struct ArrivedWrite<'a> {
    op: OpId,
    namespace: NamespaceId,
    budget_ms: u32,
    /// The key.
    pub key: &'a [u8],
    /// The object, at least [`SHARED_BYTES_MIN`] bytes.
    pub object: &'a [u8],
}

impl ArrivedWrite<'_> {
    /// Builds the message from copies of the key and the object.
    pub fn message(&self, key: Bytes, object: Bytes) -> Message {
        let Self { op, namespace, budget_ms, .. } = *self;
        Message::Write { op, namespace, key, object, budget_ms }
    }
}

/// The fast path for a well-formed write of a large object. [`decode_said`] gives the same result,
/// and reports the errors in other frames.
pub fn arrived_write(said: &[u8]) -> Option<ArrivedWrite<'_>> {
    let (&kind, rest) = said.split_first()?;
    let (op, rest) = rest.split_first_chunk()?;
    let (namespace, rest) = rest.split_first_chunk()?;
    let (budget_ms, rest) = rest.split_first_chunk()?;
    // A key of 128 bytes or more has a longer length prefix.
    let (&length, rest) = rest.split_first().filter(|(length, _)| **length < 0x80)?;
    let (key, object) = rest.split_at_checked(usize::from(length))?;
    let is_large_write = kind == kind::WRITE && object.len() >= SHARED_BYTES_MIN;
    is_large_write.then_some(ArrivedWrite {
        op: OpId(u64::from_be_bytes(*op)),
        namespace: NamespaceId(u32::from_be_bytes(*namespace)),
        budget_ms: u32::from_be_bytes(*budget_ms),
        key,
        object,
    })
}

/// Decodes a frame body, starting with its kind. The values share the body's allocation.
pub fn decode_said(said: Bytes) -> Result<Message, DecodeError> {
    let mut reader = Reader::new(said);
    let kind = reader.u8("kind")?;
    if kind < NO_OPERATION {
        let op = OpId(reader.u64("operation")?);
        return operation(kind, op, reader);
    }
    match kind {
        kind::PING => Ok(Message::Ping),
        kind::PONG => Ok(Message::Pong),
        kind::CLOCK => Ok(Message::Clock(Field::take(&mut reader, "clock")?)),
        kind::RELAY_STEP => Ok(Message::RelayStep(Field::take(&mut reader, "relayed step")?)),
        kind::LAG => Ok(Message::Lag(Field::take(&mut reader, "lag message")?)),
        kind::DISK_FULL => Ok(Message::DiskFull(reader.u8("is full")? == 1)),
        kind::GOSSIP => Ok(Message::Gossip(gossip::Entries::take(&mut reader, "gossip")?)),
        kind::COMPLETE => Ok(Message::Complete { until: Hlc::from_u64(reader.u64("time")?) }),
        kind::SHRUNK => Ok(Message::Shrunk(Field::take(&mut reader, "shrunk collection")?)),
        kind::ATOMIC_WRITE => Ok(Message::AtomicWrite(Box::new(atomic_write::take(&mut reader)?))),
        kind::ATOMIC_WRITE_REPLY => {
            Ok(Message::AtomicWriteReply(atomic_write::results(&mut reader)?))
        }
        kind::CONSENSUS => Ok(Message::Consensus(Field::take(&mut reader, "consensus message")?)),
        kind::FENCE => Ok(Message::Fence(Box::new(fence::take(&mut reader)?))),
        kind::CATCH_UP => Ok(Message::CatchUp(Box::new(catch_up::take(&mut reader)?))),
        kind::CHANNELS => {
            Ok(ChannelMessage::take_variant(reader.u8("pub/sub message")?, &mut reader)?
                .map_or(Message::Unknown { op: None }, |it| Message::Channels(Box::new(it))))
        }
        kind::TRACKING => Ok(Message::Tracking(Field::take(&mut reader, "tracking message")?)),
        kind::LIMITS => Ok(Message::Limits(Field::take(&mut reader, "limit message")?)),
        kind::READ_DIGESTS => digests::requests(&mut reader),
        kind::DIGESTS => digests::replies(&mut reader),
        kind::READ_SNAPSHOT => digests::snapshot_request(&mut reader),
        kind::SNAPSHOT => digests::snapshot(&mut reader),
        kind::COPIES => Ok(Message::Copies(
            Field::take(&mut reader, "round")?,
            Field::take(&mut reader, "copies")?,
        )),
        kind::CUT => Ok(Message::Cut(reader.u64("cut")?, Field::take(&mut reader, "cut message")?)),
        kind::LEASE => {
            Ok(Message::Lease(reader.u64("lease")?, Field::take(&mut reader, "lease message")?))
        }
        _ => Ok(MembershipMessage::take_variant(kind, &mut reader)?
            .map_or(Message::Unknown { op: None }, Message::Membership)),
    }
}

/// Verifies and decodes the bytes after a frame's length.
pub fn decode(body: &Bytes) -> Result<Message, DecodeError> {
    checked(body)?;
    decode_said(body.slice(CHECKSUM_BYTES..))
}

/// Appends a whole hello frame.
pub fn encode_hello(hello: &Hello, frame: &mut Vec<u8>) {
    framed(frame, hello_checksum, |out| {
        out.put_u8(kind::HELLO);
        cluster::put_hello(out, hello);
        if !hello.seen.marks.is_empty() {
            out.put_slice(&[0; greeting::OFFER_BYTES]);
        }
        runs::put_seen(out, &hello.seen);
    });
}

/// Decodes the bytes after the length of a hello frame.
pub fn decode_hello(body: &Bytes) -> Result<Hello, DecodeError> {
    checked_with(body, hello_checksum)?;
    let mut reader = Reader::new(body.slice(CHECKSUM_BYTES..));
    match reader.u8("kind")? {
        kind::HELLO => {
            let hello = cluster::hello(&mut reader)?;
            reader.take("TLS", reader.remaining().min(greeting::OFFER_BYTES))?;
            Ok(Hello { seen: runs::seen(&mut reader)?, ..hello })
        }
        _ => Err(DecodeError::Invalid("first frame (not a hello)")),
    }
}

/// Appends a whole proof frame. A proof follows the hello and is never passed to the node.
pub fn encode_proof(proof: &Proof, frame: &mut Vec<u8>) {
    framed(frame, checksum, |out| {
        out.put_u8(kind::PROOF);
        proof.put(out);
    });
}

/// Decodes the bytes after the length of a proof frame.
pub fn decode_proof(body: &Bytes) -> Result<Proof, DecodeError> {
    let mut reader = Reader::new(Bytes::copy_from_slice(checked(body)?));
    match reader.u8("kind")? {
        kind::PROOF => Proof::take(&mut reader, "proof"),
        _ => Err(DecodeError::Invalid("second frame (not a proof)")),
    }
}

/// Encodes a cluster record as it is stored on disk.
pub fn encode_record(record: &crate::membership::ClusterRecord) -> Bytes {
    let mut bytes = Vec::new();
    cluster::put_record(&mut bytes, record);
    bytes.into()
}

/// The counterpart of [`encode_record`].
pub fn decode_record(bytes: Bytes) -> Result<crate::membership::ClusterRecord, DecodeError> {
    cluster::record(&mut Reader::new(bytes))
}

fn framed(frame: &mut Vec<u8>, checksum: fn(&[u8]) -> u32, put_body: impl FnOnce(&mut Vec<u8>)) {
    let start = frame.len();
    let body_at = start + LENGTH_BYTES + CHECKSUM_BYTES;
    frame.resize(body_at, 0);
    put_body(frame);
    finish(frame, start, checksum);
}

/// Fills in the header of the frame that extends from `start` to the end of the buffer.
fn finish(frame: &mut [u8], start: usize, checksum: fn(&[u8]) -> u32) {
    let body_at = start + LENGTH_BYTES + CHECKSUM_BYTES;
    let checksum = checksum(&frame[body_at..]);
    let body_bytes = frame.len() - body_at;
    seal(frame, start, body_bytes, checksum);
}

/// Fills in the length and the checksum of a frame that begins at `start`.
fn seal(frame: &mut [u8], start: usize, body_bytes: usize, checksum: u32) {
    let length = CHECKSUM_BYTES + body_bytes;
    assert!(
        length <= FRAME_BYTES_MAX,
        "a message exceeds the frame size although its contents are within their limits"
    );
    let length = u32::try_from(length).expect("FRAME_BYTES_MAX fits into 32 bits");
    let (length_at, checksum_at) = (start, start + LENGTH_BYTES);
    frame[length_at..checksum_at].copy_from_slice(&length.to_be_bytes());
    frame[checksum_at..checksum_at + CHECKSUM_BYTES].copy_from_slice(&checksum.to_be_bytes());
}

fn checked_with(body: &[u8], checksum: fn(&[u8]) -> u32) -> Result<&[u8], DecodeError> {
    body.split_first_chunk::<CHECKSUM_BYTES>()
        .filter(|(expected, said)| u32::from_be_bytes(**expected) == checksum(said))
        .map(|(_, said)| said)
        .ok_or(DecodeError::Invalid("checksum"))
}

fn checksum(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes)
}

/// Hellos keep the checksum of release 1, the upper half of XXH3, so that nodes of any two versions
/// can tell each other why they are incompatible.
fn hello_checksum(bytes: &[u8]) -> u32 {
    let [a, b, c, d, ..] = moim_core::fingerprint(bytes).to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}
