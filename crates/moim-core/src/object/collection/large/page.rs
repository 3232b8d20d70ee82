//! The pages in which one node sends a large collection to another, in storage order.
//!
//! The receiver starts from a state that it has. For an element that this state has seen, a page has only a hash. The
//! last element of a page is always sent whole, because it tells the receiver where the page ends. The receiver drops
//! its elements that a page does not list. If it lacks an element whose hash is listed, it keeps the part of the page
//! before that element, and must ask for the rest with all elements.

use bytes::{BufMut, Bytes};

use super::super::Collection;
use super::Assembly;
use super::assembly::{decode_list, put_list};
use super::rows::RowCodec;
use crate::codec::{DecodeError, Put, Reader};

const HASH_BYTES: usize = 8;

/// The next step of a replica that has received a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageResult {
    /// The replica asks for the next page.
    More,
    /// The replica asks for the next page with all elements.
    Unaccounted,
    /// The replica has all elements.
    Complete,
}

impl Collection {
    /// Encodes the elements from rank `from` on, until the page has `bytes_max`. The receiver has the state `known`,
    /// of which only the head is used.
    pub fn page(&self, from: usize, known: Option<&Self>, bytes_max: usize) -> Bytes {
        let (elements, mut codec) = (self.elements(), RowCodec::new());
        let seen = known.map(|known| known.0.head.seen());
        let (mut hashes, mut whole, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut rest = elements.range(from..usize::MAX);
        while let Some(element) = rest.next() {
            let is_seen = seen.as_ref().is_some_and(|seen| seen(element.id));
            bytes += if is_seen { HASH_BYTES as u64 } else { element.bytes() };
            let is_last = bytes >= bytes_max as u64 || rest.len() == 0;
            if is_seen && !is_last {
                hashes.put_u64(codec.hash(element));
            } else {
                whole.push(element);
            }
            if is_last {
                break;
            }
        }
        let mut page = Vec::new();
        page.put_length_prefixed(&hashes);
        put_list(&mut page, &self.0.head, whole);
        page.into()
    }
}

impl Assembly {
    /// Returns the rank at which the next page starts.
    pub fn next_rank(&self) -> usize {
        self.confirmed
    }

    /// Adds the page that starts at [`Self::next_rank`].
    pub fn add_page(&mut self, page: Bytes) -> Result<PageResult, DecodeError> {
        let invalid = DecodeError::Invalid("page of a large collection");
        let mut reader = Reader::new(page);
        let hashes = reader.slice("hashes of a page")?;
        let (hashes, []) = hashes.as_chunks::<HASH_BYTES>() else { return Err(invalid) };
        let mut whole = decode_list(reader, &self.head)?;
        let (last, end) =
            (whole.last().ok_or(invalid)?, self.confirmed + hashes.len() + whole.len());
        let is_complete = end as u64 >= self.stub.size().elements;
        let covered =
            self.elements.partition_point(|it| is_complete || it.storage_order(last).is_le());
        let (mut hashes, mut codec) = (hashes.iter().peekable(), RowCodec::new());
        let (mut dropped, mut matched, mut last_match) = (Vec::new(), 0, None);
        for (rank, element) in (self.confirmed..).zip(self.elements.range(self.confirmed..covered))
        {
            if hashes.next_if(|&&hash| u64::from_be_bytes(hash) == codec.hash(element)).is_none() {
                dropped.push(rank);
            } else {
                (matched, last_match) = (matched + 1, Some((rank, element)));
            }
        }
        let is_accounted = hashes.peek().is_none();
        if !is_accounted {
            dropped.retain(|&rank| last_match.is_some_and(|(last, _)| rank < last));
            whole.retain(|it| last_match.is_some_and(|(_, last)| it.storage_order(last).is_lt()));
        }
        self.confirmed += matched + whole.len();
        self.remove(&dropped);
        whole.into_iter().try_for_each(|element| self.insert(element))?;
        Ok(match (is_accounted, is_complete) {
            (false, _) => PageResult::Unaccounted,
            (true, false) => PageResult::More,
            (true, true) => PageResult::Complete,
        })
    }
}
