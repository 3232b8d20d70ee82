//! The encoding of the questions and answers with which a backup reads a namespace.

use moim_core::codec::{DecodeError, Reader};
use moim_core::ring::SLOTS;

use super::codec::{AtMost, Field, Padded, Variants};
use super::layout::{enums, structs};
use super::{PAGE_KEYS_MAX, outcome};
use crate::api::ReplicaError;
use crate::objects::{Answer, Listed, Listing, Part, Question, Span};

const PARTITIONS_MAX: usize = SLOTS as usize;

/// The tag of a refusal. It takes the place of an answer's tag.
const REFUSED: u8 = 0;

structs! {
    Question { namespace, first, last, budget_ms, part };
    Span { from_hash, limit, only: AtMost<PAGE_KEYS_MAX> }
        where |span| span.only.is_sorted() && span.only.first().is_none_or(|it| *it >= span.from_hash);
    Listing { complete_below: Padded, complete_until, entries: AtMost<PAGE_KEYS_MAX> };
}

enums! {
    Part {
        0 => Hints(span),
        1 => Objects(span),
        2 => Digests(span),
        3 => HintedPartitions,
        4 => Roots,
        5 => Elements(key, from),
    }
    Answer {
        1 => Listing(listing),
        2 => Partitions(roots: AtMost<PARTITIONS_MAX>),
        3 => Elements(part, next),
    }
    Listed {
        0 => Digest(digest),
        1 => Object(object),
        2 => Whole(digest, object),
    }
}

pub(super) fn put_result(out: &mut Vec<u8>, result: &Result<Answer, ReplicaError>) {
    match result {
        Ok(answer) => answer.put(out),
        Err(why) => {
            out.push(REFUSED);
            outcome::put_why(out, why);
        }
    }
}

pub(super) fn result(reader: &mut Reader) -> Result<Result<Answer, ReplicaError>, DecodeError> {
    match reader.u8("answer")? {
        REFUSED => outcome::why(reader).map(Err),
        tag => Answer::take_variant(tag, reader)?.map(Ok).ok_or(DecodeError::Invalid("answer")),
    }
}
