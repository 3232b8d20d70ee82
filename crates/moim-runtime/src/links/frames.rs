//! Splits the bytes received from a peer into frames, and decodes them.

use std::fmt;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use moim_core::NodeId;
use moim_core::codec::DecodeError;
use moim_protocol::Input;
use moim_protocol::message::Message;
use moim_protocol::wire::{self, FRAME_FRONT_BYTES, LENGTH_BYTES, bundle, report};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::buffer_pool;

/// The buffer size for one read.
const READ_BYTES: usize = 128 << 10;

/// Once this many bytes of a frame have arrived, it gets a buffer of its exact size. Its message then keeps that buffer.
const LARGE_BYTES: usize = 1 << 20;

/// The size of an allocation that short-lived frames share.
const PASSING_BYTES: usize = 16 << 10;

/// Bytes that have arrived and are not yet taken.
///
/// A large object gets its own allocation, and a small one keeps its frame alive. Neither may keep
/// a whole read buffer alive. Short-lived frames share an allocation, as do the keys of writes.
///
/// The objects of all frames are copied last, one after the other. Their destinations are rarely in
/// the CPU cache, and consecutive copies overlap those misses. A change of a reference count in
/// between would wait for each one.
#[derive(Debug)]
pub(super) struct FrameBuffer {
    bytes: Vec<u8>,
    taken: usize,
    frame_bytes_max: usize,
    /// The shared allocation for frames that do not outlive a turn.
    passing: BytesMut,
    copies: Vec<ObjectCopy>,
    /// The frames that are for the server instead of the node. The caller removes them.
    pub(super) reports: Vec<report::Frame>,
}

/// An object that is about to be copied.
#[derive(Debug)]
struct ObjectCopy {
    /// The index of the input that receives the object.
    input: usize,
    /// The object's position in [`FrameBuffer::bytes`].
    from: Range<usize>,
    room: BytesMut,
}

/// A frame that no correct peer sends.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BadFrame {
    /// The declared length exceeds the limit. The body was not awaited.
    TooLong {
        bytes: usize,
        bytes_max: usize,
    },
    Malformed(DecodeError),
}

impl fmt::Display for BadFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLong { bytes, bytes_max } => {
                write!(f, "it announced a frame of {bytes} bytes, the limit is {bytes_max}")
            }
            Self::Malformed(error) => write!(f, "it sent a malformed frame: {error}"),
        }
    }
}

impl FrameBuffer {
    pub(super) fn new(frame_bytes_max: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(READ_BYTES),
            taken: 0,
            frame_bytes_max,
            passing: BytesMut::new(),
            copies: Vec::new(),
            reports: Vec::new(),
        }
    }

    /// Reads once; 0 at the end of the stream.
    pub(super) async fn fill(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
    ) -> std::io::Result<usize> {
        self.make_room();
        reader.read_buf(&mut self.bytes).await
    }

    /// Decodes the messages of all complete frames, up to the first bad one.
    pub(super) fn take(&mut self, peer: NodeId, inputs: &mut Vec<Input>) -> Result<(), BadFrame> {
        let outcome = loop {
            match self.take_frame(peer, inputs) {
                Ok(true) => {}
                Ok(false) => break Ok(()),
                Err(bad) => break Err(bad),
            }
        };
        for copy in &mut self.copies {
            copy.room.extend_from_slice(&self.bytes[copy.from.clone()]);
        }
        for ObjectCopy { input, room, .. } in self.copies.drain(..) {
            if let Input::Peer(_, Message::Write { object, .. }) = &mut inputs[input] {
                *object = room.freeze();
            }
        }
        outcome
    }

    /// Decodes the next complete frame without its large objects. Returns whether there was one.
    fn take_frame(&mut self, peer: NodeId, inputs: &mut Vec<Input>) -> Result<bool, BadFrame> {
        let Some(said) = said(&self.bytes[self.taken..], self.frame_bytes_max)? else {
            return Ok(false);
        };
        let end = self.taken + FRAME_FRONT_BYTES + said.len();
        if let Some(messages) = bundle::messages(said) {
            if said.len() > bundle::BYTES_MAX {
                let (bytes, bytes_max) = (said.len(), bundle::BYTES_MAX);
                return Err(BadFrame::TooLong { bytes, bytes_max });
            }
            for said in messages {
                let message = said.and_then(|said| message(said, &mut self.passing));
                inputs.push(Input::Peer(peer, message.map_err(BadFrame::Malformed)?));
            }
        } else if let Some(write) = wire::arrived_write(said) {
            let key = passing(&mut self.passing, write.key);
            let room = buffer_pool::buffer(write.object.len());
            let from = end - write.object.len()..end;
            self.copies.push(ObjectCopy { input: inputs.len(), from, room });
            inputs.push(Input::Peer(peer, write.message(key, Bytes::new())));
        } else if report::is_report(said) {
            self.reports.push(report::decode(said).map_err(BadFrame::Malformed)?);
        } else if self.taken == 0 && end > LARGE_BYTES && end == self.bytes.capacity() {
            let said = Bytes::from(std::mem::take(&mut self.bytes)).slice(FRAME_FRONT_BYTES..);
            inputs.push(Input::Peer(peer, wire::decode_said(said).map_err(BadFrame::Malformed)?));
            return Ok(true);
        } else {
            let message = message(said, &mut self.passing).map_err(BadFrame::Malformed)?;
            inputs.push(Input::Peer(peer, message));
        }
        self.taken = end;
        Ok(true)
    }

    /// Moves an incomplete frame to the front. Up to [`LARGE_BYTES`] the buffer at most doubles, so it grows with the
    /// received bytes and not with the declared length.
    fn make_room(&mut self) {
        self.bytes.drain(..self.taken);
        self.taken = 0;
        if self.bytes.is_empty() {
            self.bytes.shrink_to(READ_BYTES);
        }
        if self.bytes.len() >= LARGE_BYTES
            && let Some(length) = self.bytes.first_chunk()
        {
            let end = LENGTH_BYTES + self.frame_bytes_max.min(u32::from_be_bytes(*length) as usize);
            self.bytes.reserve_exact(end.saturating_sub(self.bytes.len()).max(1));
        } else if self.bytes.capacity() - self.bytes.len() < READ_BYTES / 2 {
            self.bytes.reserve_exact(READ_BYTES.max(self.bytes.len()));
        }
    }
}

/// Copies bytes that do not outlive a turn.
fn passing(room: &mut BytesMut, bytes: &[u8]) -> Bytes {
    if room.capacity() < bytes.len() {
        *room = BytesMut::with_capacity(PASSING_BYTES.max(bytes.len()));
    }
    room.extend_from_slice(bytes);
    room.split().freeze()
}

/// Decodes a message.
fn message(said: &[u8], passing_room: &mut BytesMut) -> Result<Message, DecodeError> {
    if let Some(answer) = wire::plain_answer(said) {
        Ok(answer)
    } else if wire::is_passing(said) {
        wire::decode_said(passing(passing_room, said))
    } else {
        wire::decode_said(buffer_pool::copy(said))
    }
}

/// Returns the body of the first frame if it is complete, after verifying its checksum.
fn said(waiting: &[u8], frame_bytes_max: usize) -> Result<Option<&[u8]>, BadFrame> {
    let Some((length, rest)) = waiting.split_first_chunk::<LENGTH_BYTES>() else {
        return Ok(None);
    };
    let bytes = u32::from_be_bytes(*length) as usize;
    if bytes > frame_bytes_max {
        return Err(BadFrame::TooLong { bytes, bytes_max: frame_bytes_max });
    }
    let Some(body) = rest.get(..bytes) else { return Ok(None) };
    // Verify the checksum here, where the bytes are in the CPU cache, and not in the copy.
    wire::checked(body).map(Some).map_err(BadFrame::Malformed)
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_core::clock::Hlc;
    use moim_protocol::message::{OpId, ReadResult};

    use super::*;

    fn message(bytes: usize) -> Message {
        Message::Write {
            op: OpId(1),
            namespace: NamespaceId(0),
            key: Bytes::from_static(b"key"),
            object: vec![2; bytes].into(),
            budget_ms: 0,
        }
    }

    const PEER: NodeId = NodeId(2);

    fn said(input: Input) -> Message {
        let Input::Peer(PEER, message) = input else { panic!("{input:?}") };
        message
    }

    fn fill(buffer: &mut FrameBuffer, mut stream: &[u8]) -> usize {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(buffer.fill(&mut stream)).unwrap()
    }

    #[test]
    fn frames_come_out_whole_however_they_arrive() {
        let result = ReadResult::Object(Some(vec![3; 3 << 20].into()));
        let reply =
            Message::ReadReply { op: OpId(1), result, from_disk: false, complete: Hlc::ZERO };
        let messages =
            [message(3), reply, Message::Ping, message(3 << 20), message(300_000), message(70_000)];
        let mut stream = Vec::new();
        for message in &messages {
            wire::encode(message, &mut stream);
        }
        for piece in [1_000, 65_536, 200_000, stream.len()] {
            let mut buffer = FrameBuffer::new(4 << 20);
            let mut inputs = Vec::new();
            for mut chunk in stream.chunks(piece) {
                while !chunk.is_empty() {
                    chunk = &chunk[fill(&mut buffer, chunk)..];
                    buffer.take(PEER, &mut inputs).unwrap();
                }
            }
            let out: Vec<_> = inputs.into_iter().map(said).collect();
            assert_eq!(out, messages);
            buffer.make_room();
            assert_eq!(buffer.bytes.capacity(), READ_BYTES, "a large frame leaves no large buffer");
        }
    }

    #[test]
    fn the_frames_before_a_bad_one_are_delivered() {
        let messages = [message(70_000), Message::Ping, message(2_000)];
        let mut stream = Vec::new();
        for message in &messages {
            wire::encode(message, &mut stream);
        }
        stream.extend_from_slice(&[0, 0, 0, 5, 1, 2, 3, 4, 5]);
        let mut buffer = FrameBuffer::new(1 << 20);
        let mut rest = &stream[..];
        while !rest.is_empty() {
            rest = &rest[fill(&mut buffer, rest)..];
        }
        let mut inputs = Vec::new();
        assert!(matches!(buffer.take(PEER, &mut inputs), Err(BadFrame::Malformed(_))));
        assert_eq!(inputs.into_iter().map(said).collect::<Vec<_>>(), messages);
    }

    #[test]
    fn a_frame_beyond_the_limit_is_refused_before_it_arrives() {
        let mut buffer = FrameBuffer::new(10);
        fill(&mut buffer, &[0, 0, 0, 11, 1]);
        let outcome = buffer.take(PEER, &mut Vec::new());
        assert_eq!(outcome, Err(BadFrame::TooLong { bytes: 11, bytes_max: 10 }));
    }

    #[test]
    fn a_frame_with_a_flipped_bit_is_refused() {
        let mut stream = Vec::new();
        wire::encode(&message(3), &mut stream);
        for at in LENGTH_BYTES..stream.len() {
            let mut flipped = stream.clone();
            flipped[at] ^= 1;
            let mut buffer = FrameBuffer::new(1 << 20);
            fill(&mut buffer, &flipped);
            let mut inputs = Vec::new();
            let outcome = buffer.take(PEER, &mut inputs);
            assert!(matches!(outcome, Err(BadFrame::Malformed(_))) && inputs.is_empty(), "{at}");
        }
    }
}
