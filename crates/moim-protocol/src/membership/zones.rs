//! Gives a zone to each new member whose configuration names none.
//!
//! The members choose it, because a joiner sends its hello before it knows the other members.

use moim_core::NamespaceId;
use moim_core::ring::{Copies, UNNAMED_ZONE, host_of, host_zone};

use super::MemberInfo;
use crate::namespace::Namespaces;

/// Sets the unnamed zones of the new members, which follow the first `old` of `members`.
///
/// A new member takes the zone of a member on its machine or host. Otherwise its host becomes its zone, except in two cases:
///
/// - An old member of its data centre has an unnamed zone. The first server of a second zone would receive a copy of every key.
/// - Namespace 0 places its copies anywhere in several data centres. One zone for each data centre spreads the copies over them.
pub fn assign_zones(members: &mut [MemberInfo], old: usize, namespaces: &Namespaces) {
    let policy = namespaces.by_origin(NamespaceId(0));
    let is_anywhere = policy.is_none_or(|it| matches!(it.wanted().n, Copies::Anywhere(_)));
    let spans_centres = members.windows(2).any(|pair| pair[0].member.dc != pair[1].member.dc);
    let is_unnamed = |info: &MemberInfo| info.member.zone == UNNAMED_ZONE;
    for at in old..members.len() {
        let new = &members[at];
        if !is_unnamed(new) {
            continue;
        }
        let host = host_of(&new.peer_address);
        let placed = members.iter().enumerate().filter(|&(at, it)| at < old || !is_unnamed(it));
        let mut placed = placed.map(|(_, it)| it).filter(|it| it.member.dc == new.member.dc);
        let on_machine = placed.clone().find(|it| it.member.machine == new.member.machine);
        let on_host = placed.clone().find(|it| host.is_some() && host_of(&it.peer_address) == host);
        let stays_unnamed = placed.any(is_unnamed) || (is_anywhere && spans_centres);
        let zone = match (on_machine.or(on_host), host) {
            (Some(neighbour), _) => neighbour.member.zone.clone(),
            (None, Some(host)) if !stays_unnamed => host_zone(host),
            _ => continue,
        };
        members[at].member.zone = zone;
    }
}

#[cfg(test)]
mod tests {
    use moim_core::ring::Member;
    use moim_core::{MachineId, NodeId};

    use super::*;
    use crate::namespace::Namespace;

    /// Each server is a host, a zone and a data centre, separated by spaces. Returns their zones.
    fn assign(old: usize, n: Copies, servers: &[&str]) -> String {
        let info = |(number, server): (u64, &&str)| {
            let mut words = server.split(' ');
            let peer_address = format!("{}:{number}", words.next().unwrap());
            let mut next = || words.next().unwrap_or(UNNAMED_ZONE).to_owned();
            let (node, machine) = (NodeId(number), MachineId(number));
            MemberInfo {
                member: Member { node, machine, zone: next(), dc: next(), weight: 1 },
                peer_address,
                redis_address: String::new(),
                cluster_address: String::new(),
                http_address: String::new(),
            }
        };
        let mut members: Vec<_> = (1..).zip(servers).map(info).collect();
        let namespaces = Namespaces::new(&Namespace { n, ..Namespace::new("0") }, Vec::new());
        assign_zones(&mut members, old, &namespaces.unwrap());
        members.iter().map(|it| it.member.zone.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_founder_gets_the_zone_of_its_host() {
        let found = |servers| assign(0, 3.into(), servers);
        assert_eq!(found(&["a", "[fd00::1]", "a"]), "host:a host:[fd00::1] host:a");
        assert_eq!(found(&["a", "b", "a rack"]), "rack host:b rack");
        assert_eq!(found(&["127.0.0.2", "[::1]", "localhost"]), "default default default");
    }

    #[test]
    fn a_joiner_gets_the_zone_of_its_host() {
        assert_eq!(assign(1, 3.into(), &["a host:a", "b"]), "host:a host:b");
        assert_eq!(assign(1, 3.into(), &["moved host:a", "moved"]), "host:a host:a");
    }

    #[test]
    fn a_joiner_opens_no_second_zone_beside_members_without_one() {
        assert_eq!(assign(2, 3.into(), &["a", "b", "c"]), "default default default");
        assert_eq!(assign(2, 3.into(), &["a", "b rack", "b"]), "default rack rack");
    }

    #[test]
    fn data_centres_stay_the_zones_of_copies_that_are_placed_anywhere() {
        let servers = ["a default x", "b default x", "c default y"];
        assert_eq!(assign(0, 3.into(), &servers), "default default default");
        assert_eq!(assign(0, "x:3,y:3".parse().unwrap(), &servers), "host:a host:b host:c");
    }
}
