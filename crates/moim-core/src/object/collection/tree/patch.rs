//! Stores a changed page as a *patch*: its difference from an earlier page, the *base*.
//!
//! A base is always stored whole, so reading a page takes at most two rows. Each patch therefore repeats the changes of the
//! previous one. The page is stored whole again when that lowers the average cost of its writes.

use std::ops::Range;

use bytes::{BufMut, Bytes};

use super::super::large::ROW_FORMAT;
use crate::codec::{DecodeError, Put, Reader};

/// The first bytes of a patch. The second byte of a whole page is lower.
const HEADER: [u8; 2] = [ROW_FORMAT, 2];

/// The bytes of a page before its first item.
pub(super) const PAGE_HEADER_BYTES: usize = 3;

/// Items are compared in words of this many bytes, from their ends.
const WORD_BYTES: usize = 8;

/// A page that is stored whole, with the number and the total size of its patches so far.
#[derive(Debug)]
pub(super) struct Base {
    pub(super) id: u64,
    pub(super) page: Bytes,
    patches: u64,
    patch_bytes: u64,
}

/// Memory that all patches of one write reuse.
#[derive(Default)]
pub(super) struct PatchBuffers {
    places: Vec<Range<usize>>,
    last_words: Vec<u64>,
    copies: Vec<Copied>,
    patch: Vec<u8>,
}

/// Returns the id of a row's base, if the row is a patch.
pub(crate) fn base_of(row: &Bytes) -> Option<u64> {
    Reader::new(row.slice_ref(row.strip_prefix(&HEADER)?)).varint("base of a patch").ok()
}

impl Base {
    pub(super) fn new(id: u64, page: Bytes) -> Self {
        Self { id, page, patches: 0, patch_bytes: 0 }
    }

    fn after(&self, patch: &[u8]) -> Self {
        Self {
            id: self.id,
            page: self.page.clone(),
            patches: self.patches.saturating_add(1),
            patch_bytes: self.patch_bytes.saturating_add(patch.len() as u64),
        }
    }

    /// Returns the patch for a page and the base for the next patch, or `None` if the page should be stored whole.
    pub(super) fn patch(&self, page: &[u8], buffers: &mut PatchBuffers) -> Option<(Bytes, Self)> {
        let PatchBuffers { places, last_words, copies, patch } = buffers;
        find_copies(&Items::of(&self.page, places, last_words), page, copies);
        let copied_bytes: usize = copies.iter().map(|copy| copy.target.len()).sum();
        // A base of which less than half is used would waste disk space.
        if copied_bytes <= self.page.len() / 2 || copied_bytes > 2 * self.page.len() {
            return None;
        }
        let mut end = 0;
        patch.clear();
        patch.reserve(page.len());
        patch.put_slice(&HEADER);
        for number in [self.id, self.patches, self.patch_bytes, copies.len() as u64] {
            patch.put_varint(number);
        }
        for Copied { source, target } in copies.drain(..) {
            patch.put_length_prefixed(&page[end..target.start]);
            patch.put_varint(source as u64);
            patch.put_varint(target.len() as u64);
            end = target.end;
        }
        patch.put_slice(&page[end..]);
        let next = self.after(patch);
        let average_bytes = self.patch_bytes.saturating_add(page.len() as u64) / next.patches;
        ((patch.len() as u64) < average_bytes).then(|| (Bytes::copy_from_slice(patch), next))
    }

    /// Returns the page that a patch stands for, and the base for the next patch.
    pub(super) fn apply(patch: &Bytes, base: Bytes) -> Result<(Bytes, Self), DecodeError> {
        let mut reader = Reader::new(patch.clone());
        reader.take("header of a patch", HEADER.len())?;
        let (id, patches) = (reader.varint("base of a patch")?, reader.varint("earlier patches")?);
        let patch_bytes = reader.varint("bytes of earlier patches")?;
        let mut page = Vec::with_capacity(base.len() + patch.len());
        let mut left_bytes = 2 * base.len();
        for _ in 0..reader.varint("copies of a patch")? {
            page.put_slice(&reader.slice("new bytes of a patch")?);
            let source = &base[reader.count("start of a copy", base.len())?..];
            let length = reader.count("length of a copy", source.len().min(left_bytes))?;
            page.put_slice(&source[..length]);
            left_bytes -= length;
        }
        page.put_slice(&reader.rest());
        Ok((page.into(), Self { id, page: base, patches, patch_bytes }.after(patch)))
    }
}

/// Bytes of a page that equal those of its base from the offset `source` on.
struct Copied {
    source: usize,
    target: Range<usize>,
}

/// Returns the place of the element or entry that begins at `start`, with its length prefix.
#[inline]
fn item_at(page: &[u8], start: usize) -> Option<Range<usize>> {
    let mut end = start;
    if let length @ ..0x80 = *page.get(start)? {
        end += 1 + usize::from(length);
    } else {
        let prefix_bytes = page[start..].iter().take(4).position(|byte| *byte < 0x80)? + 1;
        let prefix = page[start..][..prefix_bytes].iter().rev();
        end += prefix_bytes + prefix.fold(0, |high, byte| high << 7 | usize::from(byte & 0x7f));
    }
    (end <= page.len()).then_some(start..end)
}

/// Returns the length of the common prefix.
fn equal_bytes(old: &[u8], new: &[u8]) -> usize {
    const CHUNK_BYTES: usize = 16;
    let chunks = old.as_chunks::<CHUNK_BYTES>().0.iter().zip(new.as_chunks::<CHUNK_BYTES>().0);
    let whole = CHUNK_BYTES * chunks.take_while(|(old, new)| old == new).count();
    whole + old[whole..].iter().zip(&new[whole..]).take_while(|(old, new)| old == new).count()
}

/// The items of a base.
struct Items<'a> {
    page: &'a [u8],
    places: &'a [Range<usize>],
    last_words: &'a [u64],
}

fn last_word(item: &[u8]) -> u64 {
    item.last_chunk().map_or(0, |word| u64::from_le_bytes(*word))
}

impl<'a> Items<'a> {
    fn of(page: &'a [u8], places: &'a mut Vec<Range<usize>>, last_words: &'a mut Vec<u64>) -> Self {
        places.clear();
        places.reserve(2 * super::WIDTH_MAX);
        let mut start = PAGE_HEADER_BYTES;
        while let Some(place) = item_at(page, start) {
            start = place.end;
            places.push(place);
        }
        last_words.clear();
        last_words.extend(places.iter().map(|place| last_word(&page[place.clone()])));
        Self { page, places, last_words }
    }

    fn bytes(&self, at: usize) -> &[u8] {
        &self.page[self.places[at].clone()]
    }

    /// Returns the number of items from `next` on with which `rest` begins.
    fn unchanged(&self, rest: &[u8], next: usize) -> usize {
        let Some(first) = self.places.get(next) else { return 0 };
        let end = first.start + equal_bytes(&self.page[first.start..], rest);
        self.places[next..].iter().take_while(|place| place.end <= end).count()
    }

    /// Returns the position of an equal item, or else of the one with the longest equal end. The search starts at `next`,
    /// and compares only the items with the same last word.
    fn closest(&self, item: &[u8], next: usize) -> Option<usize> {
        let word = last_word(item);
        let (mut best, mut best_words) = (next.checked_rem(self.places.len())?, 0);
        if !self.last_words.contains(&word) {
            return Some(best);
        }
        for mut range in [next..self.places.len(), 0..next] {
            while let Some(offset) =
                self.last_words[range.clone()].iter().position(|&it| it == word)
            {
                let at = range.start + offset;
                let words = equal_words(self.bytes(at), item).take_while(|it| *it).count();
                if words == item.len() / WORD_BYTES && self.bytes(at) == item {
                    return Some(at);
                }
                if words > best_words {
                    (best, best_words) = (at, words);
                }
                range.start = at + 1;
            }
        }
        Some(best)
    }
}

/// Compares each item of a page with the item of the base that has the longest equal end. The end of an entry is its
/// separator, which rarely changes.
fn find_copies(old: &Items<'_>, page: &[u8], copies: &mut Vec<Copied>) {
    copies.clear();
    copies.reserve(old.places.len());
    let mut next = 0;
    let mut add = |source: usize, target: Range<usize>| match copies.last_mut() {
        Some(last)
            if (last.source + last.target.len(), last.target.end) == (source, target.start) =>
        {
            last.target.end = target.end;
        }
        _ => copies.push(Copied { source, target }),
    };
    let mut start = PAGE_HEADER_BYTES;
    while start < page.len() {
        if let count @ 1.. = old.unchanged(&page[start..], next) {
            let source = old.places[next].start..old.places[next + count - 1].end;
            add(source.start, start..start + source.len());
            start += source.len();
            next += count;
        }
        let Some(item) = item_at(page, start) else { break };
        start = item.end;
        let bytes = &page[item.clone()];
        let Some(at) = old.closest(bytes, next) else { break };
        let source = &old.places[at];
        if old.bytes(at) == bytes {
            add(source.start, item);
            next = at + 1;
            continue;
        }
        for (word, _) in equal_words(old.bytes(at), bytes).enumerate().rev().filter(|it| it.1) {
            let distance = (word + 1) * WORD_BYTES;
            add(source.end - distance, item.end - distance..item.end - distance + WORD_BYTES);
            next = at + 1;
        }
    }
}

/// Tells for each word, from the last to the first, whether it is equal in both items.
fn equal_words(
    old: &[u8],
    new: &[u8],
) -> impl DoubleEndedIterator<Item = bool> + ExactSizeIterator {
    let (old, new) = (old.as_rchunks::<WORD_BYTES>().1, new.as_rchunks::<WORD_BYTES>().1);
    old.iter().rev().zip(new.iter().rev()).map(|(old, new)| old == new)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn page(items: &[Vec<u8>]) -> Bytes {
        let mut page = vec![0; PAGE_HEADER_BYTES];
        for item in items {
            page.put_length_prefixed(item);
        }
        page.into()
    }

    proptest! {
        #[test]
        fn a_small_change_gives_a_small_patch(
            mut items in vec(vec(any::<u8>(), 100..200), 8..20),
            [removed, changed, byte]: [prop::sample::Index; 3],
        ) {
            let base = Base::new(7, page(&items));
            items.remove(removed.index(items.len()));
            *byte.get_mut(&mut changed.get_mut(&mut items)[..90]) ^= 1;
            let (patch, _) = base.patch(&page(&items), &mut PatchBuffers::default()).unwrap();
            prop_assert!(patch.len() < 60, "{} bytes", patch.len());
            prop_assert_eq!(base_of(&patch), Some(7));
            prop_assert_eq!(Base::apply(&patch, base.page).unwrap().0, page(&items));
        }

        #[test]
        fn a_patch_does_not_depend_on_earlier_uses_of_its_buffers(
            cuts in vec((vec(vec(any::<u8>(), 20..40), 8..20), 0_usize..8), 2..5),
        ) {
            let mut reused = PatchBuffers::default();
            for (items, start) in cuts {
                let base = Base::new(7, page(&items));
                let new = page(&items[start..]);
                let expected = base.patch(&new, &mut PatchBuffers::default()).map(|it| it.0);
                prop_assert_eq!(base.patch(&new, &mut reused).map(|it| it.0), expected);
            }
        }

        #[test]
        fn a_corrupt_patch_gives_an_error_or_a_bounded_page(patch in vec(0_u8..9, 0..60), base: Vec<u8>) {
            let bytes_max = patch.len() + 2 * base.len();
            let page = Base::apply(&patch.into(), base.into());
            prop_assert!(page.ok().is_none_or(|(page, _)| page.len() <= bytes_max));
        }
    }
}
