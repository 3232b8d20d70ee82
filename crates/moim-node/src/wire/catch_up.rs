//! Encodes and decodes the requests for pages of a large collection, and the pages.

use bytes::BufMut;
use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put, Reader};

use crate::message::{CatchUpMessage, ElementPage, OpId, PageRequest};

const REQUEST: u8 = 0;
const PAGE: u8 = 1;
const NO_PAGE: u8 = 2;

pub(super) fn put(out: &mut Vec<u8>, message: &CatchUpMessage) {
    out.put_u8(super::kind::CATCH_UP);
    let (CatchUpMessage::Request(op, _) | CatchUpMessage::Page(op, _)) = message;
    out.put_u64(op.0);
    match message {
        CatchUpMessage::Request(_, request) => {
            out.put_u8(REQUEST);
            out.put_u32(request.namespace.0);
            out.put_length_prefixed(&request.key);
            out.put_length_prefixed(&request.wanted);
            out.put_length_prefixed(request.known.as_deref().unwrap_or_default());
            out.put_varint(request.from);
        }
        CatchUpMessage::Page(_, Some(page)) => {
            out.put_u8(PAGE);
            out.put_length_prefixed(&page.stub);
            out.put_length_prefixed(&page.elements);
        }
        CatchUpMessage::Page(_, None) => out.put_u8(NO_PAGE),
    }
}

pub(super) fn take(reader: &mut Reader) -> Result<CatchUpMessage, DecodeError> {
    let op = OpId(reader.u64("operation")?);
    Ok(match reader.u8("step of a catch-up")? {
        REQUEST => {
            let request = PageRequest {
                namespace: NamespaceId(reader.u32("namespace")?),
                key: reader.slice("key")?,
                wanted: reader.slice("wanted state")?,
                known: Some(reader.slice("known state")?).filter(|known| !known.is_empty()),
                from: reader.varint("rank")?,
            };
            CatchUpMessage::Request(op, request)
        }
        PAGE => {
            let (stub, elements) = (reader.slice("stub")?, reader.slice("elements")?);
            CatchUpMessage::Page(op, Some(ElementPage { stub, elements }))
        }
        _ => CatchUpMessage::Page(op, None),
    })
}
