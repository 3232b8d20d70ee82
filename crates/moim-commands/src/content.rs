//! [`Content`]: the value of a key as a client sees it, without the history that merging needs.

use bytes::Bytes;

/// A value of any type. A collection has at least one element.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// A string.
    String(Bytes),
    /// The items of a list, from its left end to its right end.
    List(Vec<Bytes>),
    /// The members of a set.
    Set(Vec<Bytes>),
    /// The members of a sorted set, each with its score.
    SortedSet(Vec<(Bytes, f64)>),
    /// The fields of a hash, each with its value.
    Hash(Vec<(Bytes, Bytes)>),
}

impl Content {
    /// The number of elements. A string counts as one.
    pub fn elements(&self) -> usize {
        match self {
            Self::String(_) => 1,
            Self::List(items) | Self::Set(items) => items.len(),
            Self::SortedSet(members) => members.len(),
            Self::Hash(fields) => fields.len(),
        }
    }

    /// The bytes of the string or of all elements.
    pub fn bytes(&self) -> usize {
        match self {
            Self::String(string) => string.len(),
            Self::List(items) | Self::Set(items) => items.iter().map(Bytes::len).sum(),
            Self::SortedSet(members) => {
                members.iter().map(|(member, _)| member.len() + size_of::<f64>()).sum()
            }
            Self::Hash(fields) => {
                fields.iter().map(|(field, value)| field.len() + value.len()).sum()
            }
        }
    }
}
