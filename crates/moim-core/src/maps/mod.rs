//! Ordered maps that compile to less code than `BTreeMap`.
//!
//! The compiler generates the rebalancing code of a B-tree again for each pair of key and value
//! types, and the node has over a hundred such pairs. The types here avoid that. They have the
//! methods of the standard types that the node needs, iterate in key order, and print alike.
//!
//! | type | use it if | cost |
//! |---|---|---|
//! | [`VecMap`], [`VecSet`] | a small limit bounds the size, as for members or namespaces | inserting and removing take linear time |
//! | [`SlabMap`] | the map can grow, and other maps have the same key type | one more allocation, and one more step in a lookup |
//! | `BTreeMap` | most requests use the map, or no other map has its key type | the code of one B-tree |
//!
//! Never use a vector for a map that grows with keys, clients or requests.

mod slab;
pub mod slab_map;
pub mod vec_map;
mod vec_set;

#[cfg(test)]
mod tests;

pub use slab_map::SlabMap;
pub use vec_map::VecMap;
pub use vec_set::VecSet;
