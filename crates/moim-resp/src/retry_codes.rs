//! The error codes that make Redis clients retry a command.

use moim_protocol::api::{Failure, NotReady};
use moim_router::failure::lacks_majority;

use super::node::ServerNode;
use super::settings::Port;

/// The Redis error code that makes clients retry, to be put in front of Moim's own code. There is
/// one only if the command was not executed. `docs/errors.md` lists which clients retry.
pub(crate) fn known_word(text: &[u8], port: Port, node: &ServerNode) -> Option<&'static str> {
    let starts = || {
        matches!(
            node.readiness(),
            Err(Failure::NotReady(
                NotReady::Founding { .. }
                    | NotReady::Joining
                    | NotReady::ClusterExists
                    | NotReady::OtherCluster
                    | NotReady::Rejoining { .. }
                    | NotReady::Refilling { .. }
            ))
        )
    };
    match (port, text.split(|byte| *byte == b' ').next()?) {
        (Port::Plain, _) if lacks_majority(text) => Some("LOADING"),
        (Port::Cluster, code) if code == b"NOTREADY" || lacks_majority(text) => Some("CLUSTERDOWN"),
        (Port::Cluster, b"OVERLOADED") => Some("TRYAGAIN"),
        (Port::Plain, b"NOTREADY") if starts() => Some("LOADING"),
        _ => None,
    }
}
