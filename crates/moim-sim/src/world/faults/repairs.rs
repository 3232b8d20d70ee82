//! Starts repairs on demand, as an operator does with `moim repair`.

use moim_node::Node;
use moim_protocol::Input;
use moim_protocol::exchange::Repair;

use crate::world::World;
use crate::world::clients::namespace;

impl World {
    /// Asks a node to compare all its data, or one partition, with the other owners now.
    pub(super) fn ask_for_repair(&mut self, node: usize) {
        let Some(record) = self.servers[node].node.as_ref().and_then(Node::record) else { return };
        let last = self.history.last().filter(|_| self.chance.faults.chance(300));
        let partition =
            last.map(|last| record.partition_of(namespace(&last.key), last.key.name.as_bytes()));
        self.count_fault("repairs asked for");
        self.hand(node, Input::Repair(Repair { partition, namespace: None }));
    }

    /// Describes an unfinished repair, if there is one.
    pub(crate) fn unended_repair(&self) -> Option<String> {
        self.servers.iter().enumerate().find_map(|(at, server)| {
            let (_, repairs) = server.node.as_ref()?.repairs();
            let unended = repairs.into_iter().find(|repair| repair.ended_mono_ms.is_none())?;
            Some(format!("n{at} has not finished {unended:?}"))
        })
    }
}
