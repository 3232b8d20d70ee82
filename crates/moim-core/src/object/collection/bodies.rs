//! Finds the bytes of an encoded hash that stay the same when other elements are written.
//!
//! An element begins with its tag, its writer and its age. The age changes with every write of that
//! writer. The remaining bytes are the element's *body*.

use std::ops::Range;

use super::element::Body;
use super::encoding::{TAG_REFRESHED, element};
use super::{Collection, Kind, Storage};
use crate::codec::Reader;

impl Collection {
    /// Returns the places of the fields' bodies in `encoded`, from which this hash was decoded.
    /// Returns `None` for other types, and if the average element is shorter than `bytes_min`.
    pub fn bodies_in(&self, encoded: &[u8], bytes_min: usize) -> Option<Vec<Range<usize>>> {
        self.parts_in(encoded, bytes_min, |_, _, body| Some(body))
    }

    /// Like [`Self::bodies_in`], but returns only the place of each field's value.
    pub fn values_in(&self, encoded: &[u8], bytes_min: usize) -> Option<Vec<Range<usize>>> {
        self.parts_in(encoded, bytes_min, |tag, mut body, _| {
            if tag & TAG_REFRESHED != 0 {
                body.varint("time of the last change").ok()?;
                body.varint("node of the last change").ok()?;
            }
            body.slice("field name").ok()?;
            let bytes = body.slice("field value").ok()?.len();
            let end = encoded.len() - body.remaining();
            Some(end - bytes..end)
        })
    }

    /// `part` gets each field's tag, a reader at its body, and the place of that body.
    fn parts_in(
        &self,
        encoded: &[u8],
        bytes_min: usize,
        part: impl Fn(u8, Reader, Range<usize>) -> Option<Range<usize>>,
    ) -> Option<Vec<Range<usize>>> {
        let (Some(Kind::Hash), Storage::Encoded(elements)) = (self.kind(), &self.0.storage) else {
            return None;
        };
        let count: usize = self.0.head.writers.iter().map(|writer| writer.elements).sum();
        if !(count * bytes_min..encoded.len()).contains(&elements.len()) {
            return None;
        }
        let mut parts = Vec::with_capacity(count);
        let mut reader = Reader::new(elements.clone());
        while reader.remaining() > 0 {
            let mut body = reader.clone();
            let tag = body.u8("element tag").ok()?;
            body.varint("element writer").ok()?;
            body.varint("element time").ok()?;
            let (_, element) = element(&mut reader, &self.0.head).ok()?;
            if matches!(element.body, Body::Field { .. }) {
                let place = encoded.len() - body.remaining()..encoded.len() - reader.remaining();
                parts.push(part(tag, body, place)?);
            }
        }
        Some(parts)
    }
}
