//! Encodes and decodes the questions and answers with which a backup reads a namespace.

use bytes::BufMut;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::Cell;
use moim_core::ring::SLOTS;

use super::{PAGE_KEYS_MAX, exchange, outcome};
use crate::api::ReplicaError;
use crate::objects::{Answer, Listed, Listing, Part, Question, Span};

pub(super) fn put_question(out: &mut Vec<u8>, question: &Question) {
    out.put_u32(question.namespace.0);
    out.put_u16(question.first.get());
    out.put_u16(question.last.get());
    out.put_u32(question.budget_ms);
    let (part, span) = match &question.part {
        Part::Hints(span) => (0, Some(span)),
        Part::Objects(span) => (1, Some(span)),
        Part::Digests(span) => (2, Some(span)),
        Part::HintedPartitions => (3, None),
        Part::Roots => (4, None),
    };
    out.put_u8(part);
    if let Some(span) = span {
        out.put_u32(span.from_hash);
        out.put_u16(span.limit);
        out.put_varint(span.only.len() as u64);
        for hash in &span.only {
            out.put_u32(*hash);
        }
    }
}

pub(super) fn question(reader: &mut Reader) -> Result<Question, DecodeError> {
    let namespace = NamespaceId(reader.u32("namespace")?);
    let (first, last) = (exchange::partition(reader)?, exchange::partition(reader)?);
    let budget_ms = reader.u32("budget")?;
    let part = match reader.u8("part")? {
        0 => Part::Hints(span(reader)?),
        1 => Part::Objects(span(reader)?),
        2 => Part::Digests(span(reader)?),
        3 => Part::HintedPartitions,
        4 => Part::Roots,
        _ => return Err(DecodeError::Invalid("part")),
    };
    Ok(Question { namespace, first, last, part, budget_ms })
}

fn span(reader: &mut Reader) -> Result<Span, DecodeError> {
    let (from_hash, limit) = (reader.u32("hash")?, reader.u16("limit")?);
    let count = reader.count("number of hashes", PAGE_KEYS_MAX)?;
    let only: Vec<u32> = (0..count).map(|_| reader.u32("hash")).collect::<Result<_, _>>()?;
    if !only.is_sorted() || only.first().is_some_and(|first| *first < from_hash) {
        return Err(DecodeError::Invalid("hashes"));
    }
    Ok(Span { from_hash, limit, only })
}

pub(super) fn put_result(out: &mut Vec<u8>, result: &Result<Answer, ReplicaError>) {
    match result {
        Err(why) => {
            out.put_u8(0);
            outcome::put_why(out, why);
        }
        Ok(Answer::Listing(listing)) => {
            out.put_u8(1);
            put_listing(out, listing);
        }
        Ok(Answer::Partitions(partitions)) => {
            out.put_u8(2);
            out.put_varint(partitions.len() as u64);
            for (partition, cell) in partitions {
                out.put_u16(partition.get());
                out.put_u64(cell.sum);
                out.put_varint(cell.count);
            }
        }
    }
}

fn put_listing(out: &mut Vec<u8>, listing: &Listing) {
    out.put_u8(u8::from(listing.complete_below.is_some()));
    out.put_u32(listing.complete_below.unwrap_or(0));
    out.put_u64(listing.complete_until.as_u64());
    out.put_varint(listing.entries.len() as u64);
    for (key, listed) in &listing.entries {
        out.put_length_prefixed(key);
        match listed {
            Listed::Digest(digest) => {
                out.put_u8(0);
                out.put_u128(*digest);
            }
            Listed::Object(object) => {
                out.put_u8(1);
                out.put_length_prefixed(object);
            }
        }
    }
}

pub(super) fn result(reader: &mut Reader) -> Result<Result<Answer, ReplicaError>, DecodeError> {
    Ok(match reader.u8("answer")? {
        0 => Err(outcome::why(reader)?),
        1 => Ok(Answer::Listing(listing(reader)?)),
        2 => {
            let count = reader.count("number of partitions", usize::from(SLOTS))?;
            let root = |_| {
                let (partition, sum) = (exchange::partition(reader)?, reader.u64("sum")?);
                Ok((partition, Cell { sum, count: reader.varint("values")? }))
            };
            Ok(Answer::Partitions((0..count).map(root).collect::<Result<_, DecodeError>>()?))
        }
        _ => return Err(DecodeError::Invalid("answer")),
    })
}

fn listing(reader: &mut Reader) -> Result<Listing, DecodeError> {
    let has_more = reader.u8("end of keys")? != 0;
    let complete_below = Some(reader.u32("hash")?).filter(|_| has_more);
    let complete_until = Hlc::from_u64(reader.u64("time")?);
    let count = reader.count("number of keys", PAGE_KEYS_MAX)?;
    let entry = |_| {
        let key = reader.slice("key")?;
        match reader.u8("copy")? {
            0 => Ok((key, Listed::Digest(reader.u128("digest")?))),
            1 => Ok((key, Listed::Object(reader.slice("object")?))),
            _ => Err(DecodeError::Invalid("copy")),
        }
    };
    let entries = (0..count).map(entry).collect::<Result<_, DecodeError>>()?;
    Ok(Listing { entries, complete_below, complete_until })
}
