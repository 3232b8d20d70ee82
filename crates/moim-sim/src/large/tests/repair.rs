//! Repairs and moves take few round trips, and send each value once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use moim_core::NamespaceId;
use moim_core::ring::PartitionCount;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::exchange::{Answer, ExchangeQuestion, Repair};
use moim_protocol::message::Message;
use moim_protocol::{Boot, Input, Outcome, Request, RequestId};

use super::{costs, layout};
use crate::large::cluster::{Cluster, index_of};
use crate::large::{Layout, MS, SECOND};

/// The node in the other data centre.
const FAR: usize = 2;
const TRIP_US: u64 = 100 * MS;
const PARTITIONS: usize = 4_096;

fn two_centres(exchange_interval_ms: u32) -> Cluster {
    let layout = Layout { partitions: PartitionCount::DEFAULT, ..layout(3, 1) };
    let mut cluster = Cluster::found_with(layout, costs(), 1, |boot| {
        boot.options.exchange_interval_ms = exchange_interval_ms;
        if index_of(boot.info.member.node) == FAR {
            "far".clone_into(&mut boot.info.member.dc);
        }
    });
    cluster.far_us = TRIP_US / 2;
    cluster
}

/// Writes one session into each partition. Returns the keys.
fn fill(cluster: &mut Cluster) -> Vec<String> {
    let ring = &cluster.shards[0].node.record().unwrap().ring;
    let names = (0..20 * PARTITIONS).map(|number| format!("session:{number}"));
    let keys: BTreeMap<_, _> = names.map(|key| (ring.partition_of(key.as_bytes()), key)).collect();
    for (id, key) in (0..).zip(keys.values()) {
        let value = bytes::Bytes::from_static(&[b's'; 2_048]).into();
        let action = Action::Put { value, expiry: Expiry::Never, context: None };
        let key = key.clone().into();
        let namespace = NamespaceId(0);
        let request = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
        cluster.deliver(
            0,
            cluster.now_us + id / 64 * 10 * MS,
            Input::Request(RequestId(id), request),
        );
    }
    cluster.run_for(8 * SECOND);
    let written = cluster.replies.iter().filter(|it| matches!(it.2, Outcome::Written { .. }));
    assert_eq!(written.count(), PARTITIONS);
    keys.into_values().collect()
}

/// Counts the objects that each node sends in exchanges. Loses all writes to the far node.
fn count_objects(cluster: &mut Cluster) -> Rc<RefCell<[usize; 6]>> {
    let counts = Rc::new(RefCell::new([0; 6]));
    let counted = Rc::clone(&counts);
    cluster.filter = Some(Box::new(move |from, to, message| {
        counted.borrow_mut()[from] += match message {
            Message::Write { .. } | Message::Relay { .. } => return to != FAR,
            Message::Exchange { ask, .. } => {
                matches!(**ask, ExchangeQuestion::Object { .. }).into()
            }
            Message::ExchangeReply { result: Ok(answer), .. } => match answer {
                Answer::Entries { objects, .. } | Answer::Bulk { objects, .. } => objects.len(),
                other => matches!(other, Answer::Object(Some(_))).into(),
            },
            _ => 0,
        };
        true
    }));
    counts
}

#[test]
#[ignore = "slow"]
fn a_repair_of_all_partitions_takes_few_round_trips_in_either_direction() {
    for asker in [0, FAR] {
        let mut cluster = two_centres(u32::MAX);
        let counts = count_objects(&mut cluster);
        fill(&mut cluster);
        cluster.deliver(asker, cluster.now_us, Input::Repair(Repair::default()));
        let trips = (1..1_000).find(|_| {
            cluster.run_for(TRIP_US);
            cluster.shards[asker].node.repairs().1[0].ended_mono_ms.is_some()
        });
        let sent: usize = counts.borrow().iter().sum();
        assert!(trips.is_some_and(|trips| trips <= 150), "{trips:?} trips");
        assert!((PARTITIONS..PARTITIONS * 5 / 4).contains(&sent), "{sent} objects");
        let roots = |at: usize| cluster.shards[at].node.tree_roots(0);
        assert!(roots(0) == roots(FAR), "the trees differ");
    }
}

#[test]
#[ignore = "slow"]
fn joining_nodes_get_each_value_once_and_from_their_own_data_centre() {
    // The move lasts for several periodic exchanges.
    let mut cluster = two_centres(2_000);
    let keys = fill(&mut cluster);
    let counts = count_objects(&mut cluster);
    cluster.layout.servers = 6;
    cluster.start_nodes(|boot: &mut Boot| {
        boot.options.exchange_interval_ms = 2_000;
        boot.options.background_bytes_per_second_max = 1 << 20;
    });
    let has_joined = (0..100).any(|_| {
        cluster.run_for(SECOND);
        cluster.shards[0].node.record().unwrap().ring.members().len() == 6
    });
    assert!(has_joined);
    let ring = &cluster.shards[0].node.record().unwrap().ring;
    let owners = keys.iter().flat_map(|key| ring.owners_of(ring.partition_of(key.as_bytes()), 3));
    let moved = owners.filter(|&owner| index_of(owner) > FAR).count();
    let counts = counts.borrow();
    assert_eq!((counts.iter().sum::<usize>(), counts[FAR]), (moved, 0), "{counts:?}");
}
