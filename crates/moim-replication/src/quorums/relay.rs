//! Relays a write to a data centre whose owners do not count towards the write's level. The
//! coordinator sends the object to one owner there, which passes it on to the others. All of them
//! reply to the coordinator. An owner that the relay cannot reach gets a write retry later.
//!
//! If the level does count the owners of that data centre, each gets the object directly, because a
//! stuck relay would delay all of them.

use moim_core::NodeId;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;
use smallvec::SmallVec;

use super::Quorums;

/// Each relay, with the owners that it passes the write on to.
pub(super) type Relays = SmallVec<[(NodeId, Vec<NodeId>); 1]>;

impl Quorums {
    /// Chooses one relay for each data centre that does not count towards the level and has several
    /// reachable owners.
    pub(super) fn relays(admitted: &AdmittedRequest, state: &NodeState) -> Relays {
        if admitted.centres.is_empty() || admitted.atomic.is_some() {
            return Relays::new();
        }
        let groups = admitted.sets.voters_for(admitted.w, &admitted.centres);
        let counted = groups.iter().fold(0, |all, atomic| all | atomic.in_force | atomic.next);
        let owners = admitted.owners.iter().enumerate();
        let of_centre = |&centre: &u32| {
            let of_centre = owners.clone().filter(move |(at, _)| centre >> at & 1 == 1);
            let mut able = of_centre.map(|(_, &node)| node).filter(|&node| state.can_ask(node));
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
