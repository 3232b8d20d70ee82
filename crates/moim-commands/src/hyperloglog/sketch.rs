//! [`Sketch`]: a string that holds a header and the registers.
//!
//! | bytes | contents |
//! |---|---|
//! | 0 to 3 | `HYLL` |
//! | 4 | the layout: 0 for dense, 1 for sparse |
//! | 5 to 7 | unused |
//! | 8 to 15 | a cached cardinality, little-endian; the highest bit is set if it is out of date |
//! | from 16 | the registers |

use super::estimate::{Observation, REGISTERS, Registers};
use super::sparse::Observed;
use super::{Corrupt, dense, sparse};

const MAGIC: &[u8] = b"HYLL";
const LAYOUT_AT: usize = 4;
const CACHE_AT: usize = 8;
const HEADER_BYTES: usize = 16;

const DENSE: u8 = 0;
const SPARSE: u8 = 1;

/// A sparse string becomes dense instead of growing beyond this. It is the default of Redis's `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3_000;

/// A string with a valid header and, if it is dense, the right length. Sparse registers are checked when they are read.
#[derive(Debug)]
pub(super) struct Sketch<B>(B);

impl<B: AsRef<[u8]>> Sketch<B> {
    pub(super) fn parse(string: B) -> Option<Self> {
        let (header, body) = string.as_ref().split_at_checked(HEADER_BYTES)?;
        let fits = match header[LAYOUT_AT] {
            DENSE => body.len() == dense::BYTES,
            layout => layout == SPARSE,
        };
        (header.starts_with(MAGIC) && fits).then_some(Self(string))
    }

    pub(super) fn copy(&self) -> Sketch<Vec<u8>> {
        Sketch(self.0.as_ref().to_vec())
    }

    pub(super) fn len(&self) -> usize {
        self.0.as_ref().len()
    }

    pub(super) fn is_dense(&self) -> bool {
        self.0.as_ref()[LAYOUT_AT] == DENSE
    }

    /// The bytes after the header.
    pub(super) fn body(&self) -> &[u8] {
        &self.0.as_ref()[HEADER_BYTES..]
    }

    /// The cardinality in the header, unless it is out of date.
    pub(super) fn cached_cardinality(&self) -> Option<i64> {
        let cache = self.0.as_ref()[CACHE_AT..].first_chunk()?;
        Some(i64::from_le_bytes(*cache)).filter(|cardinality| *cardinality >= 0)
    }

    /// Raises each of these registers to its rank in this sketch.
    pub(super) fn merge_into(&self, registers: &mut Registers) -> Result<(), Corrupt> {
        if self.is_dense() {
            dense::merge_into(self.body(), registers);
            return Ok(());
        }
        sparse::merge_into(self.body(), registers)
    }
}

impl Sketch<Vec<u8>> {
    pub(super) fn empty() -> Self {
        let mut string = MAGIC.to_vec();
        string.push(SPARSE);
        string.resize(HEADER_BYTES, 0);
        string.extend(sparse::EMPTY);
        Self(string)
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// Records an observation and returns whether it raised its register. The cache is left as it is.
    pub(super) fn observe(&mut self, observation: Observation) -> Result<bool, Corrupt> {
        if !self.is_dense() {
            match sparse::observe(&mut self.0, HEADER_BYTES, SPARSE_BYTES_MAX, observation)? {
                Observed::Unchanged => return Ok(false),
                Observed::Raised => return Ok(true),
                Observed::NeedsDense => self.make_dense()?,
            }
        }
        Ok(dense::observe(&mut self.0[HEADER_BYTES..], observation))
    }

    pub(super) fn make_dense(&mut self) -> Result<(), Corrupt> {
        if self.is_dense() {
            return Ok(());
        }
        let mut registers = [0; REGISTERS];
        self.merge_into(&mut registers)?;
        self.0.truncate(HEADER_BYTES);
        self.0[LAYOUT_AT] = DENSE;
        self.0.reserve_exact(dense::BYTES);
        self.0.extend(dense::encode(&registers));
        Ok(())
    }
}

/// Marks the cached cardinality in the string of a sketch as out of date.
pub(super) fn invalidate_cache(string: &mut [u8]) {
    string[HEADER_BYTES - 1] |= 0x80;
}

/// Records observations in the string of a dense sketch, in place, and marks its cache as out of date.
pub(super) fn observe_in_dense(string: &mut [u8], observations: &[Observation]) {
    for observation in observations {
        dense::observe(&mut string[HEADER_BYTES..], *observation);
    }
    invalidate_cache(string);
}
