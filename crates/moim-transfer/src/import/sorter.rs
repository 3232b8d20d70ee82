//! Sorts more byte strings than fit into memory. Sorted runs go to a temporary file, and are merged at the end.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek as _, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::state;
use crate::Result;

/// The memory of one run.
const RUN_BYTES: usize = if cfg!(test) { 1 << 10 } else { 4 << 20 };

/// The memory that an item takes beside its bytes.
const ITEM_OVERHEAD_BYTES: usize = 48;

/// The buffer of each run during the merge.
const MERGE_BUFFER_BYTES: usize = 4 << 10;

pub(crate) struct Sorter {
    directory: PathBuf,
    items: Vec<Vec<u8>>,
    bytes: usize,
    file: Option<Arc<File>>,
    runs: Vec<Range<u64>>,
}

impl Sorter {
    /// A sorter whose temporary file is in this directory.
    pub(crate) fn new(directory: &Path) -> Self {
        let directory = directory.to_owned();
        Self { directory, items: Vec::new(), bytes: 0, file: None, runs: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty() && self.runs.is_empty()
    }

    pub(crate) fn push(&mut self, item: Vec<u8>) -> Result<()> {
        self.bytes += item.capacity() + ITEM_OVERHEAD_BYTES;
        self.items.push(item);
        if self.bytes < RUN_BYTES {
            return Ok(());
        }
        let file = match self.file.take() {
            Some(file) => file,
            None => Arc::new(state::temporary_file(&self.directory)?),
        };
        self.file = Some(Arc::clone(&file));
        self.spill(&file).map_err(state::failed(&self.directory))
    }

    fn spill(&mut self, mut file: &File) -> io::Result<()> {
        self.items.sort_unstable();
        self.items.dedup();
        let start = file.stream_position()?;
        let mut out = BufWriter::new(file);
        self.items.drain(..).try_for_each(|item| write_item(&mut out, &item))?;
        out.flush()?;
        self.runs.push(start..file.stream_position()?);
        self.bytes = 0;
        Ok(())
    }

    /// Passes each distinct item to `visit`, in ascending order.
    pub(crate) fn drain(mut self, mut visit: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let failed = state::failed(&self.directory);
        let mut runs = Vec::new();
        for range in self.runs {
            let file = Arc::clone(self.file.as_ref().expect("runs are in the file"));
            runs.push(BufReader::with_capacity(MERGE_BUFFER_BYTES, Run { file, range }));
        }
        self.items.sort_unstable();
        let (count, mut in_memory) = (runs.len() + 1, self.items.into_iter());
        let mut next_of = |run: usize| {
            let item = runs.get_mut(run).map_or_else(|| Ok(in_memory.next()), read_item);
            item.map(|item| item.map(|item| Reverse((item, run)))).map_err(&failed)
        };
        let mut heads = BinaryHeap::new();
        for run in 0..count {
            heads.extend(next_of(run)?);
        }
        let mut last = None;
        while let Some(Reverse((item, run))) = heads.pop() {
            heads.extend(next_of(run)?);
            if last.as_ref() != Some(&item) {
                visit(&item)?;
                last = Some(item);
            }
        }
        Ok(())
    }
}

/// Writes an item with its length.
pub(super) fn write_item(out: &mut impl Write, item: &[u8]) -> io::Result<()> {
    out.write_all(&u32::try_from(item.len()).map_err(io::Error::other)?.to_le_bytes())?;
    out.write_all(item)
}

/// Reads an item. Returns `None` at the end of the input, also if the last item is incomplete.
pub(super) fn read_item(input: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut length = [0; 4];
    match input.read_exact(&mut length) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        result => result?,
    }
    let length = u32::from_le_bytes(length);
    let mut item = Vec::with_capacity((length as usize).min(MERGE_BUFFER_BYTES));
    input.by_ref().take(length.into()).read_to_end(&mut item)?;
    Ok((item.len() == length as usize).then_some(item))
}

/// The unread part of a run.
struct Run {
    file: Arc<File>,
    range: Range<u64>,
}

impl Read for Run {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.range.end - self.range.start).unwrap_or(usize::MAX);
        let wanted = left.min(buffer.len());
        let read = self.file.read_at(&mut buffer[..wanted], self.range.start)?;
        self.range.start += read as u64;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn items_come_out_sorted_and_distinct(items in vec(vec(0_u8..4, 0..5), 0..150)) {
            let directory = tempfile::tempdir().unwrap();
            let (mut sorter, mut sorted) = (Sorter::new(directory.path()), Vec::new());
            for item in &items {
                sorter.push(item.clone()).unwrap();
            }
            let collect = |item: &[u8]| {
                sorted.push(item.to_vec());
                Ok(())
            };
            sorter.drain(collect).unwrap();
            prop_assert_eq!(sorted, Vec::from_iter(BTreeSet::from_iter(items)));
        }
    }
}
