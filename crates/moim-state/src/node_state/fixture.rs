//! The shared state for tests of a single part.

#![allow(clippy::unwrap_used, reason = "only tests use this code")]

use moim_core::ring::{Member, PartitionCount, Ring};
use moim_core::{MachineId, NodeId};
use moim_protocol::api::Now;
use moim_protocol::boot::Boot;
use moim_protocol::membership::{ClusterRecord, Hello, MemberInfo, PROTOCOL};

use super::NodeState;

fn info(number: u64) -> MemberInfo {
    let (zone, dc) = ("z".to_owned(), "dc".to_owned());
    MemberInfo {
        member: Member { node: NodeId(number), machine: MachineId(number), zone, dc, weight: 1 },
        peer_address: format!("10.0.0.{number}:1"),
        redis_address: String::new(),
        cluster_address: String::new(),
        http_address: String::new(),
    }
}

impl NodeState {
    /// The state of node 1, which is connected to nodes 2 and 3.
    pub fn first_of_three() -> Self {
        let members: Vec<_> = (1..=3).map(info).collect();
        let placed = members.iter().map(|info| info.member.clone()).collect();
        let ring = Ring::found(PartitionCount::DEFAULT, placed, 3).unwrap();
        let stored_record =
            Some(moim_protocol::wire::encode_record(&ClusterRecord::new(7, ring, members)));
        let boot = Boot { stored_record, founding_members: 3, ..Boot::on_empty_disk(info(1)) };
        let mut state = Self::new(Now { mono_ms: 5_000, wall_ms: 1 << 40 }, boot).unwrap();
        for number in [2, 3] {
            let hello = Hello {
                protocol: PROTOCOL,
                cluster: Some(7),
                settings: 0,
                agreed: None,
                run: 1,
                info: info(number),
                record: 1,
                joins: false,
                challenge: None,
                seen: moim_protocol::membership::SeenRuns::default(),
                one_slot: [].into(),
            };
            state.peers.up(&hello, 5_000, &state.options);
        }
        state
    }
}
