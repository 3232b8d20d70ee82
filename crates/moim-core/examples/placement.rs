//! Prints a Markdown table that shows how evenly the ring places three copies, compared with random tokens, and how
//! much data moves when a node joins.
//!
//! Run it with `cargo run --release -p moim-core --example placement`.

#![expect(clippy::print_stdout, reason = "a table is all that this is for")]
#![expect(clippy::cast_precision_loss, reason = "two digits are shown")]

use std::collections::{BTreeMap, BTreeSet};

use moim_core::ring::{Layout, Member, PartitionCount, Ring};
use moim_core::{MachineId, NodeId, fingerprint};

const COPIES: u8 = 3;
const WEIGHT: u32 = 100;
/// Random tokens for a node of normal weight. This was Cassandra's default for many years.
const TOKENS: u32 = 256;

/// Maps a node's index and the number of nodes to a zone.
type Zones = fn(u64, u64) -> &'static str;
const ZONES: [(&str, Zones); 3] = [
    ("one", |_, _| "a"),
    ("three", |node, _| ["a", "b", "c"][usize::try_from(node % 3).unwrap_or(0)]),
    ("half, quarter, quarter", |node, nodes| match node * 4 / nodes {
        0 | 1 => "a",
        2 => "b",
        _ => "c",
    }),
];

fn main() {
    println!("| nodes | zones | weights | hottest node | moved when one joins | random tokens |");
    println!("|---|---|---|---|---|---|");
    for nodes in [3, 4, 6, 12, 30, 100] {
        for (zones, zone) in ZONES {
            for unequal in [false, true] {
                let all: Vec<Member> =
                    (0..=nodes).map(|node| member(node, zone(node, nodes), unequal)).collect();
                let weights = if unequal { "1 and 2" } else { "equal" };
                println!("| {nodes} | {zones} | {weights} | {} |", row(&all).join(" | "));
            }
        }
    }
}

fn member(node: u64, zone: &str, unequal: bool) -> Member {
    let weight = if unequal && node % 2 == 1 { 2 * WEIGHT } else { WEIGHT };
    let (node, machine) = (NodeId(node + 1), MachineId(node + 1));
    Member { node, machine, zone: zone.to_owned(), dc: String::new(), weight }
}

/// Returns the figures for one row of the table, in which the last member of `all` joins a ring of the others.
fn row(all: &[Member]) -> [String; 3] {
    let before = &all[..all.len() - 1];
    let ring = Ring::found_in(Layout::Teams, PartitionCount::DEFAULT, before.to_vec(), COPIES)
        .expect("a ring");
    let next = ring.with_members_in(Layout::Teams, 2, all.to_vec(), COPIES).expect("a ring");
    let owned = |ring: &Ring| {
        let partitions = ring.partitions().all();
        let copies =
            partitions.flat_map(|at| ring.owners_of(at, COPIES).map(move |owner| (at, owner)));
        copies.collect::<BTreeSet<_>>()
    };
    let (held, wanted) = (owned(&ring), owned(&next));
    let mut shares = BTreeMap::new();
    for (_, owner) in &held {
        *shares.entry(*owner).or_default() += 1.0;
    }
    let moved = wanted.difference(&held).count() as f64;
    let joiner = all.last().map(|member| member.node);
    let least = wanted.iter().filter(|(_, owner)| Some(*owner) == joiner).count() as f64;
    [
        format!("{:.2}", hottest(&shares, before)),
        format!("{:.2} of the least", moved / least),
        format!("{:.2}", hottest(&random_tokens(before), before)),
    ]
}

/// Returns the highest ratio of a node's copies to its fair share. The fair share is capped at one copy of every key.
fn hottest(shares: &BTreeMap<NodeId, f64>, members: &[Member]) -> f64 {
    let total: f64 = shares.values().sum();
    let weights: f64 = members.iter().map(|member| f64::from(member.weight)).sum();
    let of = |member: &Member| {
        let fair = (f64::from(member.weight) / weights).min(1.0 / f64::from(COPIES));
        shares.get(&member.node).copied().unwrap_or(0.0) / total / fair
    };
    members.iter().map(of).fold(0.0, f64::max)
}

/// Returns each node's share of the data when nodes have random tokens and a key belongs to the next three nodes.
fn random_tokens(members: &[Member]) -> BTreeMap<NodeId, f64> {
    let tokens = members.iter().flat_map(|member| {
        let count = TOKENS * member.weight / WEIGHT;
        (0..count).map(|at| (fingerprint(format!("{} {at}", member.node).as_bytes()), member.node))
    });
    let ring: Vec<(u64, NodeId)> = tokens.collect::<BTreeMap<_, _>>().into_iter().collect();
    let mut shares = BTreeMap::new();
    for (at, &(token, _)) in ring.iter().enumerate() {
        let before = ring[(at + ring.len() - 1) % ring.len()].0;
        let mut owners = Vec::new();
        for (_, node) in ring[at..].iter().chain(&ring[..at]) {
            if owners.len() < usize::from(COPIES) && !owners.contains(node) {
                owners.push(*node);
            }
        }
        for owner in owners {
            *shares.entry(owner).or_default() += token.wrapping_sub(before) as f64;
        }
    }
    shares
}
