//! Measures how much memory a node needs for the other members of its cluster, and fails if that
//! exceeds the stated limit. Run it with `cargo run --release -p moim-node --example ring_memory`.
#![expect(clippy::print_stdout, reason = "the result")]

use moim_core::ring::{Member, PartitionCount, Ring};
use moim_core::{MachineId, NodeId};
use moim_node::Node;
use moim_protocol::membership::{ClusterRecord, MemberInfo};
use moim_protocol::namespace::{Namespace, Namespaces};
use moim_protocol::{Boot, Now, wire};

/// The number of nodes started for each cluster size, to average out noise.
const BOOTED: u64 = 20;

/// The memory limits: a base amount for the node's partition tables, and an amount per member for
/// its name, addresses and placement.
const OWN_KIB_MAX: u64 = 512;
const MEMBER_KIB_MAX: u64 = 4;

fn info(node: u64) -> MemberInfo {
    let member = Member {
        node: NodeId(node),
        machine: MachineId(node),
        zone: format!("zone-{}", node % 3),
        dc: "dc".to_owned(),
        weight: 100,
    };
    let address = |port: u64| format!("node-{node}.moim.svc.cluster.local:{port}");
    MemberInfo {
        member,
        peer_address: address(8_379),
        redis_address: address(6_379),
        cluster_address: address(7_379),
        http_address: address(8_080),
    }
}

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("the status has VmRSS");
    line.split_whitespace().next().and_then(|kib| kib.parse().ok()).expect("a number")
}

fn main() {
    let now = Now { mono_ms: 1_000, wall_ms: 1_700_000_000_000 };
    println!("| members | memory of a node for them | record on disk |");
    println!("|---|---|---|");
    let (mut kept, mut excesses) = (Vec::new(), Vec::new());
    for members in [3, 30, 100, 1_000] {
        let infos: Vec<_> = (1..=members).map(info).collect();
        let placed = infos.iter().map(|info| info.member.clone()).collect();
        let ring = Ring::found(PartitionCount::DEFAULT, placed, 3).expect("a ring");
        let record = wire::encode_record(&ClusterRecord::new(7, ring, infos.clone()));
        let boot = || {
            let boot = Boot {
                run: 1,
                seed: 1,
                stored_record: Some(record.clone()),
                namespaces: Namespaces::new(&Namespace::new("0"), Vec::new()).expect("one"),
                ..Boot::on_empty_disk(infos[0].clone())
            };
            Node::new(now, boot).expect("boots")
        };
        // The first node also allocates memory that the others reuse.
        kept.push(boot());
        let before = resident_kib();
        kept.extend((0..BOOTED).map(|_| boot()));
        let each = (resident_kib() - before) / BOOTED;
        println!("| {members} | {each} KiB | {} KiB |", record.len() / 1_024);
        let most = OWN_KIB_MAX + MEMBER_KIB_MAX * members;
        if each > most {
            excesses.push(format!("{members} members take {each} KiB, but {most} are allowed"));
        }
    }
    assert!(excesses.is_empty(), "{}", excesses.join("; "));
}
