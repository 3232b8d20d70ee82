//! Packs many short messages into one frame, called a *bundle*. These are the write
//! acknowledgements, read requests, digests and votes of a turn, for which a separate frame with
//! its length and checksum would cost more than the message.
//!
//! A bundle is `kind (u8)` followed, for each message, by its length (u16) and its body, starting
//! with its kind.

use super::{CHECKSUM_BYTES, DecodeError, LENGTH_BYTES, kind, put_message};
use crate::consensus::{self, ConsensusMessage};
use crate::message::fence::{self, FenceMessage};
use crate::message::{Message, ReadResult};

/// The maximum size of a bundle. It is limited because the decoded messages take more memory than
/// the frame.
pub const BYTES_MAX: usize = 64 << 10;

/// A bundle of this size takes no further messages.
const FULL_BYTES: usize = 32 << 10;

/// The longest key that a bundled read may have. An entry has the same limit.
const KEY_BYTES_MAX: usize = 1 << 10;

const SIZE_BYTES: usize = 2;

const _: () =
    assert!(FULL_BYTES + 2 * KEY_BYTES_MAX < BYTES_MAX, "one more message must always fit");

/// Tracks the unfinished bundle at the end of a buffer of frames.
#[derive(Debug, Default)]
pub struct Bundling {
    /// The offset of the unfinished bundle.
    open: Option<usize>,
}

impl Bundling {
    /// Appends a message to the bundle at the end of `frames`, starting one if necessary. Returns
    /// `false` if the message cannot be bundled. The caller must then call [`Self::finish`] and
    /// append the message itself.
    pub fn push(&mut self, message: &Message, frames: &mut Vec<u8>) -> bool {
        if !is_short(message) {
            return false;
        }
        if self.open.is_some_and(|start| frames.len() - start >= FULL_BYTES) {
            self.finish(frames);
        }
        if self.open.is_none() {
            self.open = Some(frames.len());
            frames.extend_from_slice(&[0; LENGTH_BYTES + CHECKSUM_BYTES]);
            frames.push(kind::BUNDLE);
        }
        let start = frames.len() + SIZE_BYTES;
        frames.extend_from_slice(&[0; SIZE_BYTES]);
        put_message(frames, message);
        let size = u16::try_from(frames.len() - start).expect("bundled messages are short");
        frames[start - SIZE_BYTES..start].copy_from_slice(&size.to_be_bytes());
        true
    }

    /// Ends the bundle at the end of `frames`, if there is one. The frames must not be sent before
    /// this.
    pub fn finish(&mut self, frames: &mut [u8]) {
        if let Some(start) = self.open.take() {
            debug_assert!(
                frames.len() - start <= BYTES_MAX,
                "bundle exceeds the length that peers accept"
            );
            super::finish(frames, start, super::checksum);
        }
    }
}

/// Whether a message is short enough to be bundled.
fn is_short(message: &Message) -> bool {
    match message {
        Message::WriteReply { .. } => true,
        Message::Read { key, .. } => key.len() <= KEY_BYTES_MAX,
        Message::ReadReply { result, .. } => matches!(result, ReadResult::Digest(_)),
        Message::Fence(message) => is_short_in_fenced_group(message),
        Message::Consensus(message) => {
            use consensus::GroupMessage::{Accept, Accepted, Chosen};
            matches!(
                **message,
                ConsensusMessage::Group(_, Accept(.., None) | Accepted(..) | Chosen(..))
            )
        }
        _ => false,
    }
}

fn is_short_in_fenced_group(message: &FenceMessage) -> bool {
    use fence::GroupMessage::{
        Accept, Accepted, Chosen, Commit, Compare, Confirm, Prepare, Release, Stored,
    };
    match message {
        FenceMessage::Group(group, ..) if group.scope.is_some() => false,
        FenceMessage::Group(
            ..,
            Prepare | Confirm | Accepted | Commit | Stored | Chosen(None) | Release,
        ) => true,
        FenceMessage::Group(.., Accept(accept)) => {
            let entry_bytes = accept.entry.as_deref().map_or(0, fence::Entry::bytes_at_most);
            entry_bytes + accept.check.as_deref().map_or(0, fence::Check::bytes_at_most)
                <= KEY_BYTES_MAX
        }
        FenceMessage::Group(.., Compare(_, check)) => check.bytes_at_most() <= KEY_BYTES_MAX,
        FenceMessage::Passing(_, request) => is_short(request),
        _ => false,
    }
}

/// The bodies of the messages in a frame, if the frame is a bundle.
pub fn messages(said: &[u8]) -> Option<Messages<'_>> {
    match said.split_first() {
        Some((&kind::BUNDLE, rest)) => Some(Messages(rest)),
        _ => None,
    }
}

/// The iterator that [`messages`] returns. It ends after an error.
#[derive(Clone, Debug)]
pub struct Messages<'said>(&'said [u8]);

impl<'said> Iterator for Messages<'said> {
    type Item = Result<&'said [u8], DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = std::mem::take(&mut self.0);
        if rest.is_empty() {
            return None;
        }
        let Some((size, rest)) = rest.split_first_chunk::<SIZE_BYTES>() else {
            return Some(Err(DecodeError::Truncated("length of a message")));
        };
        let Some((said, rest)) = rest.split_at_checked(u16::from_be_bytes(*size).into()) else {
            return Some(Err(DecodeError::Truncated("message")));
        };
        self.0 = rest;
        Some(Ok(said))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::wire::samples::messages as all_messages;
    use crate::wire::{checked, decode, decode_said, encode};

    /// Decodes these frames. Returns their messages and the number of frames.
    fn taken(mut frames: &[u8]) -> (Vec<Message>, usize) {
        let (mut taken, mut count) = (Vec::new(), 0);
        while let Some((length, rest)) = frames.split_first_chunk::<LENGTH_BYTES>() {
            let (body, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
            let said = checked(body).unwrap();
            match messages(said) {
                Some(messages) => {
                    assert!(said.len() <= BYTES_MAX);
                    taken.extend(
                        messages.map(|said| {
                            decode_said(Bytes::copy_from_slice(said.unwrap())).unwrap()
                        }),
                    );
                }
                None => taken.push(decode(&Bytes::copy_from_slice(body)).unwrap()),
            }
            (frames, count) = (rest, count + 1);
        }
        (taken, count)
    }

    fn sent(messages: &[Message]) -> Vec<u8> {
        let (mut bundling, mut frames) = (Bundling::default(), Vec::new());
        for message in messages {
            if !bundling.push(message, &mut frames) {
                bundling.finish(&mut frames);
                encode(message, &mut frames);
            }
        }
        bundling.finish(&mut frames);
        frames
    }

    #[test]
    fn bundling_keeps_the_order_and_saves_frames() {
        let long_key = Message::Read {
            op: crate::message::OpId(1),
            namespace: moim_core::NamespaceId(2),
            key: vec![b'k'; KEY_BYTES_MAX + 1].into(),
            want: crate::message::ReadPart::Digest,
            is_use: true,
            budget_ms: 3,
        };
        let mut all = all_messages();
        all.push(long_key);
        let short: Vec<_> = all.iter().filter(|message| is_short(message)).cloned().collect();
        assert!(short.len() >= 3, "{short:?}");
        for _ in 0..6 {
            all = [&all[..], &short, &short, &all].concat();
        }
        let (came, count) = taken(&sent(&all));
        assert!(came == all, "in their order");
        let long = all.iter().filter(|message| !is_short(message)).count();
        assert!(count > long && count < all.len(), "{count} frames, {long} long messages");
        let many: Vec<_> = short.iter().cycle().take(20_000).cloned().collect();
        let (came, count) = taken(&sent(&many));
        assert!(came == many && count < 50, "{count} frames");
    }

    proptest! {
        /// A malformed bundle from a peer causes at most an error.
        #[test]
        fn arbitrary_bundles_never_panic(bytes in prop::collection::vec(0_u8..4, 0..60)) {
            let said = [&[kind::BUNDLE], &bytes[..]].concat();
            let all: Vec<_> = messages(&said).unwrap().collect();
            let errors = all.iter().filter(|said| said.is_err()).count();
            prop_assert!(errors == 0 || errors == 1 && all.last().unwrap().is_err());
            let sizes = all.iter().flatten().map(|said| said.len() + SIZE_BYTES).sum::<usize>();
            prop_assert!(sizes <= bytes.len() && (errors == 1 || sizes == bytes.len()));
        }
    }
}
