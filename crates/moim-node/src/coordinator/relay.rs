//! Writes to other data centres for which nobody waits: the object goes to one owner there, which passes it on to the others. All of
//! them answer the coordinator. One that it is not passed on to, because the two cannot reach each other, gets it as a write retry.
//!
//! Where a level counts owners there, each is sent the object: one that hangs would hold it up for all of them.

use moim_core::NodeId;
use smallvec::SmallVec;

use super::Coordinator;
use crate::admitted::Admitted;
use crate::membership::RELAYS_SINCE;
use crate::turn::Turn;

/// Who passes a write on, and to whom.
pub(super) type Relays = SmallVec<[(NodeId, Vec<NodeId>); 1]>;

impl Coordinator {
    /// One for each data centre whose owners do not count, if several of them can be reached.
    pub(super) fn relays(admitted: &Admitted, turn: &Turn) -> Relays {
        if admitted.centres.is_empty() || admitted.group.is_some() {
            return Relays::new();
        }
        let groups = admitted.sets.voters_for(admitted.w, &admitted.centres);
        let counted = groups.iter().fold(0, |all, group| all | group.in_force | group.next);
        let owners = admitted.owners.iter().enumerate();
        let can_relay = |node| turn.can_ask(node) && turn.peers.speaks(node, RELAYS_SINCE);
        let of_centre = |&centre: &u32| {
            let of_centre = owners.clone().filter(move |(at, _)| centre >> at & 1 == 1);
            let mut able = of_centre.map(|(_, &node)| node).filter(|&node| can_relay(node));
            let first = able.next()?;
            let others: Vec<_> = able.collect();
            (!others.is_empty()).then_some((first, others))
        };
        admitted
            .centres
            .iter()
            .filter(|&centre| centre & counted == 0)
            .filter_map(of_centre)
            .collect()
    }
}
