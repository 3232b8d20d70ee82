//! The arguments that `LMPOP`, `ZMPOP` and their blocking forms share.

use std::ops::Range;

use crate::{Arguments, Reply, range, syntax_error};

/// The error of a number of keys that is not above zero.
pub(crate) const NO_KEYS: &str = "ERR numkeys should be greater than 0";

/// `numkeys key… end [COUNT count]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MultiPop<E> {
    /// The positions of the keys among the arguments.
    pub(crate) keys: Range<usize>,
    /// The end to pop from.
    pub(crate) end: E,
    /// The most elements to pop; at least 1.
    pub(crate) count: usize,
}

impl<E: Copy> MultiPop<E> {
    /// Parses the arguments from `numkeys_at` on. `ends` has the two words that name an end. The blocking commands check
    /// their timeout after this.
    pub(crate) fn parse(
        arguments: Arguments<'_>,
        numkeys_at: usize,
        ends: [(&str, E); 2],
    ) -> Result<Self, Reply> {
        let first = numkeys_at + 1;
        let end_at = first.saturating_add(range::count(arguments, numkeys_at, 1, NO_KEYS)?);
        let end = ends.iter().find(|(word, _)| arguments.is(end_at, word));
        let (_, end) = *end.ok_or_else(syntax_error)?;
        let (mut count, mut at) = (1, end_at + 1);
        if arguments.is(at, "COUNT") && at + 1 < arguments.len() {
            count = range::count(arguments, at + 1, 1, "ERR count should be greater than 0")?;
            at += 2;
        }
        if at < arguments.len() {
            return Err(syntax_error());
        }
        Ok(Self { keys: first..end_at, end, count })
    }
}
