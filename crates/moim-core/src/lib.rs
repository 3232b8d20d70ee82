//! Moim's core data types and algorithms. This crate does no IO, reads no clock, uses no randomness and sends no
//! messages (INV-1).
//!
//! | module | contents | source of the idea |
//! |---|---|---|
//! | [`clock`] | hybrid clock, dots, version vectors | Kulkarni et al. 2014; Preguiça et al. 2012 |
//! | [`object`] | a replica's state for one key, and `join` | Riak's siblings and causal context |
//! | [`ring`] | which nodes store which keys | Dynamo 2007, section 6.2 |
//! | [`merkle`] | hash sums of a replica's data, by expiry slice | Dynamo 2007, section 4.7; `AdHash`, 1997 |
//! | [`quorum`] | N, R, W, consistency levels and vote counting | Gifford 1979; etcd's `quorum` package |
//! | [`register`] | a value that a majority decides once | Paxos, Lamport 2001 |
//! | [`hidden`] | the keys in which nodes store locks and commit records | Percolator, 2010 |
//! | [`codec`] | binary encoding of these types | – |
//! | [`maps`] | ordered maps that compile to little code | – |
//! | [`sort`] | a sort that compiles to little code | – |
//!
//! Start reading at [`object::Object::join`]. The rest of the design exists so that this one function is enough to
//! reconcile replicas.

pub mod clock;
pub mod codec;
pub mod hidden;
mod id;
pub mod maps;
pub mod merkle;
pub mod object;
pub mod quorum;
pub mod register;
pub mod ring;
pub mod sort;

/// Returns a 64-bit hash that is the same on every machine and in every version of Moim. It is not cryptographic.
pub fn fingerprint(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes)
}

pub use id::{MachineId, NamespaceId, NodeId};
