//! Encodes and decodes the messages of client-side caching.

use bytes::BufMut;
use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put, Reader};

use crate::tracking::{Caller, Notice, Redirection, TrackingMessage, VersionHash};

pub(super) fn put(out: &mut Vec<u8>, message: &TrackingMessage) {
    out.put_u8(super::kind::TRACKING);
    match message {
        TrackingMessage::Subscribe => put_head(out, 0, &[]),
        TrackingMessage::Unsubscribe => put_head(out, 1, &[]),
        TrackingMessage::Notices { stream, number, notices } => {
            put_head(out, 2, &[*stream, *number]);
            out.put_varint(notices.len() as u64);
            for notice in notices {
                put_notice(out, notice);
            }
        }
        TrackingMessage::Redirection(message) => match *message {
            Redirection::Attach { request, target } => put_head(out, 3, &[request, target]),
            Redirection::Attached(request) => put_head(out, 4, &[request]),
            Redirection::NotFound(request) => put_head(out, 5, &[request]),
            Redirection::Detach(target) => put_head(out, 6, &[target]),
            Redirection::Closed(target) => put_head(out, 7, &[target]),
        },
    }
}

fn put_head(out: &mut Vec<u8>, tag: u8, numbers: &[u64]) {
    out.put_u8(tag);
    for number in numbers {
        out.put_u64(*number);
    }
}

fn put_notice(out: &mut Vec<u8>, notice: &Notice) {
    match notice {
        Notice::Changed(namespace, key, version) => {
            out.put_u8(0);
            out.put_u32(namespace.0);
            out.put_length_prefixed(key);
            out.put_u64(version.0);
        }
        Notice::Wrote(caller, version) => {
            out.put_u8(1);
            caller.encode(out);
            out.put_u64(version.0);
        }
        Notice::Read(caller, key) => {
            out.put_u8(2);
            caller.encode(out);
            out.put_length_prefixed(key);
        }
        Notice::Redirected(target, Some(key)) => {
            put_head(out, 3, &[*target]);
            out.put_length_prefixed(key);
        }
        Notice::Redirected(target, None) => put_head(out, 4, &[*target]),
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<TrackingMessage, DecodeError> {
    let redirection = TrackingMessage::Redirection;
    Ok(match reader.u8("kind")? {
        0 => TrackingMessage::Subscribe,
        1 => TrackingMessage::Unsubscribe,
        2 => {
            let (stream, number) = (reader.u64("stream")?, reader.u64("number")?);
            let notices = (0..reader.count("notices", reader.remaining())?).map(|_| notice(reader));
            TrackingMessage::Notices { stream, number, notices: notices.collect::<Result<_, _>>()? }
        }
        3 => redirection(Redirection::Attach {
            request: reader.u64("request")?,
            target: reader.u64("target")?,
        }),
        4 => redirection(Redirection::Attached(reader.u64("request")?)),
        5 => redirection(Redirection::NotFound(reader.u64("request")?)),
        6 => redirection(Redirection::Detach(reader.u64("target")?)),
        7 => redirection(Redirection::Closed(reader.u64("target")?)),
        _ => return Err(DecodeError::Invalid("kind")),
    })
}

fn notice(reader: &mut Reader) -> Result<Notice, DecodeError> {
    Ok(match reader.u8("notice")? {
        0 => Notice::Changed(
            NamespaceId(reader.u32("namespace")?),
            reader.slice("key")?,
            VersionHash(reader.u64("version")?),
        ),
        1 => Notice::Wrote(Caller::decode(reader)?, VersionHash(reader.u64("version")?)),
        2 => Notice::Read(Caller::decode(reader)?, reader.slice("key")?),
        3 => Notice::Redirected(reader.u64("target")?, Some(reader.slice("key")?)),
        4 => Notice::Redirected(reader.u64("target")?, None),
        _ => return Err(DecodeError::Invalid("notice")),
    })
}
