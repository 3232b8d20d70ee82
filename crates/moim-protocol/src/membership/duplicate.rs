//! The error that stops a process whose data directory is a copy of a running node's.

use moim_core::NodeId;

/// The error that another process is running with this node's id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duplicate {
    /// The duplicated id.
    pub node: NodeId,
    /// The other process's peer address, if known.
    pub peer_address: Option<String>,
}

impl std::fmt::Display for Duplicate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "another process is already running as node {}", self.node)?;
        if let Some(address) = &self.peer_address {
            write!(f, " at {address}")?;
        }
        f.write_str(": a data directory was copied")
    }
}
