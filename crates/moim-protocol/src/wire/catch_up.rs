//! Encodes and decodes the messages about the elements of large collections.

use bytes::BufMut;
use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put, Reader};

use crate::message::{CatchUpMessage, ChunkRequest, ElementChunk, LoadRequest, OpId};

const REQUEST: u8 = 0;
const CHUNK: u8 = 1;
const NO_CHUNK: u8 = 2;
const LOAD: u8 = 3;
const RELEASE: u8 = 4;
const SPANS: u8 = 5;

pub(super) fn put(out: &mut Vec<u8>, message: &CatchUpMessage) {
    out.put_u8(super::kind::CATCH_UP);
    let (CatchUpMessage::Request(op, _)
    | CatchUpMessage::Chunk(op, _)
    | CatchUpMessage::Load(op, _)
    | CatchUpMessage::Release(op, ..)) = message;
    out.put_u64(op.0);
    match message {
        CatchUpMessage::Request(_, request) => {
            out.put_u8(if request.spans.is_some() { SPANS } else { REQUEST });
            out.put_u32(request.namespace.0);
            out.put_length_prefixed(&request.key);
            out.put_length_prefixed(&request.wanted);
            out.put_length_prefixed(request.known.as_deref().unwrap_or_default());
            out.put_varint(request.from);
            if let Some(spans) = &request.spans {
                out.put_length_prefixed(spans);
            }
        }
        CatchUpMessage::Chunk(_, Some(chunk)) => {
            out.put_u8(CHUNK);
            out.put_length_prefixed(&chunk.stub);
            out.put_length_prefixed(&chunk.elements);
        }
        CatchUpMessage::Chunk(_, None) => out.put_u8(NO_CHUNK),
        CatchUpMessage::Load(_, request) => {
            out.put_u8(LOAD);
            out.put_u32(request.namespace.0);
            out.put_length_prefixed(&request.key);
            out.put_length_prefixed(&request.wanted);
            out.put_u32(request.budget_ms);
        }
        CatchUpMessage::Release(_, namespace, key) => {
            out.put_u8(RELEASE);
            out.put_u32(namespace.0);
            out.put_length_prefixed(key);
        }
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<CatchUpMessage, DecodeError> {
    let op = OpId(reader.u64("operation")?);
    Ok(match reader.u8("step of a catch-up")? {
        step @ (REQUEST | SPANS) => {
            let request = ChunkRequest {
                namespace: NamespaceId(reader.u32("namespace")?),
                key: reader.slice("key")?,
                wanted: reader.slice("wanted state")?,
                known: Some(reader.slice("known state")?).filter(|known| !known.is_empty()),
                from: reader.varint("rank")?,
                spans: (step == SPANS).then(|| reader.slice("spans")).transpose()?,
            };
            CatchUpMessage::Request(op, request)
        }
        CHUNK => {
            let (stub, elements) = (reader.slice("stub")?, reader.slice("elements")?);
            CatchUpMessage::Chunk(op, Some(ElementChunk { stub, elements }))
        }
        LOAD => {
            let request = LoadRequest {
                namespace: NamespaceId(reader.u32("namespace")?),
                key: reader.slice("key")?,
                wanted: reader.slice("wanted state")?,
                budget_ms: reader.u32("budget")?,
            };
            CatchUpMessage::Load(op, request)
        }
        RELEASE => {
            CatchUpMessage::Release(op, NamespaceId(reader.u32("namespace")?), reader.slice("key")?)
        }
        _ => CatchUpMessage::Chunk(op, None),
    })
}
