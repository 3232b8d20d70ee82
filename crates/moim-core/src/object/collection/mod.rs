//! Collections: hashes, sets, sorted sets and lists that merge by element.

mod contents;
mod element;
mod place;
mod sum;
mod tree;

pub use contents::Contents;
pub use element::{Element, Kind};
pub use sum::Amount;
