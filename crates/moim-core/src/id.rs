//! Identifiers of nodes, machines and namespaces.
//!
//! All are opaque numbers that are stored with the data. Node and machine ids are drawn at random once and never
//! reused. A namespace's id is derived from its name.

use std::fmt;

/// Identifies a member of the ring: one event loop with its own share of the partitions. The id is drawn at random when
/// the node's data directory is created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// Identifies a physical failure domain. The copies of a partition are placed on different machines. All nodes of one
/// server process share a machine id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MachineId(pub u64);

/// Identifies a namespace in stored keys. Ids `0` to `15` are the Redis databases. Other ids are hashes of the
/// namespace's name (see [`NamespaceId::of_name`]), so all nodes compute the same id without coordination.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NamespaceId(pub u32);

impl NamespaceId {
    /// The number of namespaces that are named by a number, like Redis databases.
    pub const NUMBERED: u32 = 16;

    /// Returns the id for a name. The names `0` to `15` map to their number. Any other name maps to 32 bits of its
    /// hash, outside that range. Code that creates namespaces must reject a name whose id is already in use.
    pub fn of_name(name: &str) -> Self {
        match name.parse::<u32>() {
            Ok(number) if number < Self::NUMBERED && name == number.to_string() => Self(number),
            _ => {
                let hash = xxhash_rust::xxh3::xxh3_64(name.as_bytes()).to_be_bytes();
                let folded = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
                Self(folded.max(Self::NUMBERED))
            }
        }
    }
}

macro_rules! hex_identity {
    ($type:ident) => {
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($type), "({:x})"), self.0)
            }
        }
    };
}

hex_identity!(NodeId);
hex_identity!(MachineId);

impl fmt::Debug for NamespaceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NamespaceId({})", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_namespaces_keep_their_number() {
        assert_eq!(NamespaceId::of_name("0"), NamespaceId(0));
        assert_eq!(NamespaceId::of_name("15"), NamespaceId(15));
        assert!(NamespaceId::of_name("16").0 >= NamespaceId::NUMBERED);
        assert!(
            NamespaceId::of_name("07").0 >= NamespaceId::NUMBERED,
            "not the canonical spelling of 7"
        );
        assert!(NamespaceId::of_name("carts").0 >= NamespaceId::NUMBERED);
    }
}
