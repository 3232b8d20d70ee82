//! Encodes and decodes the messages about the elements of large collections.

use moim_core::codec::{DecodeError, Put, Reader};

use super::codec::Field;
use super::layout::structs;
use crate::message::{CatchUpMessage, ChunkRequest, ElementChunk, LoadRequest};

const REQUEST: u8 = 0;
const CHUNK: u8 = 1;
const NO_CHUNK: u8 = 2;
const LOAD: u8 = 3;
const RELEASE: u8 = 4;
const SPANS: u8 = 5;

structs! {
    ElementChunk { stub, elements };
    LoadRequest { namespace, key, wanted, budget_ms };
}

pub(super) fn put(out: &mut Vec<u8>, message: &CatchUpMessage) {
    out.push(super::kind::CATCH_UP);
    let (CatchUpMessage::Request(op, _)
    | CatchUpMessage::Chunk(op, _)
    | CatchUpMessage::Load(op, _)
    | CatchUpMessage::Release(op, ..)) = message;
    op.put(out);
    match message {
        CatchUpMessage::Request(_, request) => {
            out.push(if request.spans.is_some() { SPANS } else { REQUEST });
            request.namespace.put(out);
            out.put_length_prefixed(&request.key);
            out.put_length_prefixed(&request.wanted);
            out.put_length_prefixed(request.known.as_deref().unwrap_or_default());
            out.put_varint(request.from);
            if let Some(spans) = &request.spans {
                out.put_length_prefixed(spans);
            }
        }
        CatchUpMessage::Chunk(_, Some(chunk)) => {
            out.push(CHUNK);
            chunk.put(out);
        }
        CatchUpMessage::Chunk(_, None) => out.push(NO_CHUNK),
        CatchUpMessage::Load(_, request) => {
            out.push(LOAD);
            request.put(out);
        }
        CatchUpMessage::Release(_, namespace, key) => {
            out.push(RELEASE);
            namespace.put(out);
            out.put_length_prefixed(key);
        }
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<CatchUpMessage, DecodeError> {
    let op = Field::take(reader, "operation")?;
    Ok(match reader.u8("step of a catch-up")? {
        step @ (REQUEST | SPANS) => {
            let request = ChunkRequest {
                namespace: Field::take(reader, "namespace")?,
                key: reader.slice("key")?,
                wanted: reader.slice("wanted state")?,
                known: Some(reader.slice("known state")?).filter(|known| !known.is_empty()),
                from: reader.varint("rank")?,
                spans: (step == SPANS).then(|| reader.slice("spans")).transpose()?,
            };
            CatchUpMessage::Request(op, request)
        }
        CHUNK => CatchUpMessage::Chunk(op, Some(Field::take(reader, "chunk")?)),
        LOAD => CatchUpMessage::Load(op, Field::take(reader, "request")?),
        RELEASE => {
            CatchUpMessage::Release(op, Field::take(reader, "namespace")?, reader.slice("key")?)
        }
        _ => CatchUpMessage::Chunk(op, None),
    })
}
