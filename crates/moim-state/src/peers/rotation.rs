//! Goes through the peers a few at a time, for messages that all of them need but none needs at once.

use moim_core::NodeId;

/// A position in the list of peers.
#[derive(Clone, Debug, Default)]
pub struct Rotation {
    last: Option<NodeId>,
}

impl Rotation {
    /// Returns the next `count` of the sorted `peers`. Each node starts after its `own` id, which spreads the messages.
    pub fn next(&mut self, peers: &[NodeId], count: usize, own: NodeId) -> Vec<NodeId> {
        let last = self.last.unwrap_or(own);
        let (before, after) = peers.split_at(peers.partition_point(|&peer| peer <= last));
        let next: Vec<NodeId> = after.iter().chain(before).copied().take(count).collect();
        self.last = next.last().copied().or(self.last);
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_peer_is_skipped_when_the_list_changes() {
        let mut rotation = Rotation::default();
        assert_eq!(rotation.next(&[1, 2, 4, 5, 6].map(NodeId), 2, NodeId(3)), [4, 5].map(NodeId));
        assert_eq!(rotation.next(&[1, 2, 6].map(NodeId), 2, NodeId(3)), [6, 1].map(NodeId));
        assert_eq!(rotation.next(&[NodeId(2)], 2, NodeId(3)), [NodeId(2)]);
    }
}
