//! The function libraries in the cluster record. The node only stores them; the server decodes and runs them.

use bytes::Bytes;

/// The most bytes of all libraries together. Every vote on the record carries them.
pub const LIBRARIES_BYTES_MAX: usize = 1 << 20;

/// All libraries that `FUNCTION LOAD` has stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Libraries {
    /// The number of changes so far.
    pub revision: u64,
    /// The libraries in the server's encoding. It is empty if there are none.
    pub encoded: Bytes,
}

impl Libraries {
    /// Returns the next revision, with other libraries.
    #[must_use]
    pub fn followed_by(&self, encoded: Bytes) -> Self {
        Self { revision: self.revision + 1, encoded }
    }

    /// Whether `next` was computed from this revision. Of two concurrent changes, only the first passes this test.
    pub fn awaits(&self, next: &Self) -> bool {
        next.revision.checked_sub(1) == Some(self.revision)
    }

    /// Returns the reason if the libraries exceed the limit.
    pub fn check(&self) -> Result<(), String> {
        let bytes = self.encoded.len();
        if bytes <= LIBRARIES_BYTES_MAX {
            return Ok(());
        }
        Err(format!(
            "the function libraries would take {bytes} bytes, and the limit is {LIBRARIES_BYTES_MAX}: remove one with \
             FUNCTION DELETE"
        ))
    }
}
