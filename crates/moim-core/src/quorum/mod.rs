//! Quorum sizes (N, R and W), consistency levels, and the counting of replies.
//!
//! A vote has three outcomes: pending, reached or impossible. A boolean would not distinguish "not yet" from "never",
//! and a caller that knows that a quorum is impossible can fail at once instead of waiting for a timeout.

mod level;
mod verdict;

pub use level::{Level, LevelError};
pub use verdict::Verdict;

/// The largest N. More copies would bring no benefit, and the limit bounds the length of lists in messages.
pub const COPIES_MAX: u8 = 16;

/// The number of copies (N), and how many of them must reply to a read (R) or a write (W).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    n: u8,
    r: u8,
    w: u8,
}

/// The reason that N, R and W do not form a valid quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuorumError {
    /// N is zero or above [`COPIES_MAX`].
    #[error("n = {0} must be between 1 and {COPIES_MAX}")]
    Copies(u8),
    /// R is zero or above N.
    #[error("r = {r} must be between 1 and n = {n}")]
    Reads {
        /// The requested R.
        r: u8,
        /// The number of copies.
        n: u8,
    },
    /// W is zero or above N.
    #[error("w = {w} must be between 1 and n = {n}")]
    Writes {
        /// The requested W.
        w: u8,
        /// The number of copies.
        n: u8,
    },
}

impl Quorum {
    /// Validates the three numbers, so that users of a `Quorum` do not have to.
    pub fn new(n: u8, r: u8, w: u8) -> Result<Self, QuorumError> {
        match () {
            () if n == 0 || n > COPIES_MAX => Err(QuorumError::Copies(n)),
            () if r == 0 || r > n => Err(QuorumError::Reads { r, n }),
            () if w == 0 || w > n => Err(QuorumError::Writes { w, n }),
            () => Ok(Self { n, r, w }),
        }
    }

    /// Returns the number of copies.
    pub fn n(self) -> u8 {
        self.n
    }

    /// Returns the number of replies that a read needs.
    pub fn r(self) -> u8 {
        self.r
    }

    /// Returns the number of acknowledgements that a write needs.
    pub fn w(self) -> u8 {
        self.w
    }

    /// Whether every read quorum overlaps every write quorum (R + W > N).
    pub fn overlaps(self) -> bool {
        self.r + self.w > self.n
    }

    /// Whether any two write quorums overlap (2W > N), so that a write finds out about earlier acknowledged writes.
    pub fn writes_overlap(self) -> bool {
        2 * self.w > self.n
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorums_outside_n_are_rejected_with_a_clear_error() {
        assert_eq!(Quorum::new(0, 1, 1), Err(QuorumError::Copies(0)));
        assert_eq!(
            Quorum::new(3, 4, 1).unwrap_err().to_string(),
            "r = 4 must be between 1 and n = 3"
        );
        assert_eq!(
            Quorum::new(3, 2, 0).unwrap_err().to_string(),
            "w = 0 must be between 1 and n = 3"
        );
    }

    #[test]
    fn overlap_follows_the_pigeonhole_principle() {
        assert!(Quorum::new(3, 2, 2).unwrap().overlaps());
        assert!(!Quorum::new(3, 1, 2).unwrap().overlaps());
        assert!(Quorum::new(3, 1, 3).unwrap().overlaps());
        assert!(!Quorum::new(4, 3, 2).unwrap().writes_overlap());
    }
}
