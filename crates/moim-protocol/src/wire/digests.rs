//! Encodes and decodes the messages of batched reads, snapshot reads and joint reads.

use bytes::BufMut;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};

use super::codec::{AtMost, Varint};
use super::kind;
use super::layout::{enums, structs};
use crate::copies::{Content, CopiesMessage, FreeCopy, Report};
use crate::digests::{DigestReply, DigestRequest, READS_MAX, SnapshotDigest, SnapshotKeys};
use crate::fields::{flag, option, put_option};
use crate::message::{Message, OpId};

structs! {
    Report { era, loads: Varint, batch: Varint };
    FreeCopy { content, complete, is_old };
}

enums! {
    CopiesMessage {
        0 => Ask(report, keys: AtMost<READS_MAX>),
        1 => Answer(report, copies: AtMost<READS_MAX>),
    }
    Content {
        0 => Missing,
        1 => Digest(digest),
        2 => Object(object),
    }
}

pub(super) fn put_requests(out: &mut Vec<u8>, batch: OpId, requests: &[DigestRequest]) {
    put_start(out, kind::READ_DIGESTS, batch, requests.len());
    for request in requests {
        out.put_u64(request.op.0);
        out.put_length_prefixed(&request.data_key);
        out.put_u8(request.is_use.into());
        out.put_u32(request.budget_ms);
    }
}

pub(super) fn put_replies(out: &mut Vec<u8>, batch: OpId, replies: &[DigestReply]) {
    put_start(out, kind::DIGESTS, batch, replies.len());
    for reply in replies {
        out.put_u64(reply.op.0);
        put_option(out, reply.digest, BufMut::put_u128);
        out.put_u64(reply.complete.as_u64());
    }
}

fn put_start(out: &mut Vec<u8>, kind: u8, batch: OpId, count: usize) {
    out.put_u8(kind);
    out.put_u64(batch.0);
    out.put_varint(count as u64);
}

pub(super) fn requests(reader: &mut Reader) -> Result<Message, DecodeError> {
    batch(reader, Message::ReadDigests, |reader| {
        Ok(DigestRequest {
            op: OpId(reader.u64("operation")?),
            data_key: reader.slice("key")?,
            is_use: flag(reader)?,
            budget_ms: reader.u32("budget")?,
        })
    })
}

pub(super) fn replies(reader: &mut Reader) -> Result<Message, DecodeError> {
    batch(reader, Message::Digests, |reader| {
        Ok(DigestReply {
            op: OpId(reader.u64("operation")?),
            digest: option(reader, |reader| reader.u128("digest"))?,
            complete: Hlc::from_u64(reader.u64("complete time")?),
        })
    })
}

fn batch<T>(
    reader: &mut Reader,
    message: fn(OpId, Vec<T>) -> Message,
    take: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Message, DecodeError> {
    let (id, count) = (OpId(reader.u64("batch")?), reader.count("number of reads", READS_MAX)?);
    let mut all = Vec::with_capacity(count);
    for _ in 0..count {
        all.push(take(reader)?);
    }
    Ok(message(id, all))
}

pub(super) fn put_snapshot_request(out: &mut Vec<u8>, id: OpId, keys: &SnapshotKeys) {
    put_start(out, kind::READ_SNAPSHOT, id, keys.bytes());
    out.put_slice(&keys.0);
}

pub(super) fn snapshot_request(reader: &mut Reader) -> Result<Message, DecodeError> {
    let id = OpId(reader.u64("operation")?);
    let bytes = reader.count("length of the keys", SnapshotKeys::BYTES_MAX)?;
    Ok(Message::ReadSnapshot(id, SnapshotKeys(reader.take("keys", bytes)?)))
}

pub(super) fn put_snapshot(out: &mut Vec<u8>, id: OpId, digest: Option<SnapshotDigest>) {
    out.put_u8(kind::SNAPSHOT);
    out.put_u64(id.0);
    put_option(out, digest.map(|it| it.0), BufMut::put_u128);
}

pub(super) fn snapshot(reader: &mut Reader) -> Result<Message, DecodeError> {
    let id = OpId(reader.u64("operation")?);
    Ok(Message::Snapshot(id, option(reader, |it| it.u128("digest").map(SnapshotDigest))?))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::{decode_said, put_message};
    use super::*;

    #[test]
    fn a_list_of_keys_is_rejected_if_it_is_truncated_or_too_long() {
        let list = |key: &[u8]| {
            let keys = std::iter::once(key);
            SnapshotKeys::new(moim_core::NamespaceId(1), keys, |_| crate::keyspace::partition(2))
        };
        let keys = list(b"key").unwrap();
        assert_eq!(keys.targets().unwrap()[0].key(), b"key");
        assert!((1..keys.bytes()).all(|end| SnapshotKeys(keys.0.slice(..end)).targets().is_none()));
        assert_eq!(list(&vec![0; SnapshotKeys::BYTES_MAX]), None);
    }

    #[test]
    fn messages_round_trip_unless_they_are_truncated_or_too_long() {
        let request =
            DigestRequest { op: OpId(2), data_key: "key".into(), is_use: true, budget_ms: 3 };
        let reply = |digest| DigestReply { op: OpId(2), digest, complete: Hlc::from_millis(4) };
        for (message, is_valid) in [
            (Message::ReadDigests(OpId(1), vec![request; 2]), true),
            (Message::Digests(OpId(1), vec![reply(Some(5)), reply(None)]), true),
            (Message::Digests(OpId(1), vec![reply(None); READS_MAX + 1]), false),
        ] {
            let mut out = Vec::new();
            put_message(&mut out, &message);
            let decode = |end| decode_said(Bytes::copy_from_slice(&out[..end])).ok();
            assert_eq!(decode(out.len()), is_valid.then_some(message));
            assert!((0..out.len()).all(|end| decode(end).is_none()));
        }
    }
}
