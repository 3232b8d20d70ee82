//! Tests of the coordinator alone, without a node or a replica.

use bytes::Bytes;
use moim_core::object::Draft;
use moim_core::quorum::Level;
use moim_core::ring::{Member, PartitionCount, Ring};
use moim_core::{MachineId, NamespaceId};
use moim_protocol::api::{Action, Effect, Now, Outcome, Request, RequestId};
use moim_protocol::boot::Boot;
use moim_protocol::membership::{ClusterRecord, Hello, MemberInfo, PROTOCOL};
use moim_protocol::message::{Message, WriteResult};
use moim_protocol::namespace::{Conflict, Namespace, Namespaces};
use moim_protocol::wire;
use moim_replication::quorums::READERS_MAX;
use moim_state::node_state::Task;

use super::*;

/// Nodes from number 4 on are in another data centre.
fn info(number: u64) -> MemberInfo {
    let (zone, dc) = ("z".to_owned(), if number > 3 { "far" } else { "near" }.to_owned());
    let (node, machine) = (NodeId(number), MachineId(number));
    let member = Member { node, machine, zone, dc, weight: 1 };
    let address = format!("10.0.0.{number}:1");
    MemberInfo {
        member,
        peer_address: address.clone(),
        redis_address: address.clone(),
        cluster_address: address.clone(),
        http_address: address,
    }
}

/// The state of the first of three members, connected to the other two.
fn node_state() -> NodeState {
    turn_of(3, Namespaces::default())
}

fn turn_of(count: u64, namespaces: Namespaces) -> NodeState {
    let members: Vec<_> = (1..=count).map(info).collect();
    let placed = members.iter().map(|info| info.member.clone()).collect();
    let ring = Ring::found(PartitionCount::DEFAULT, placed, 3).expect("a few members");
    let record = ClusterRecord::new(7, ring, members.clone());
    let now = Now { mono_ms: 5_000, wall_ms: 1_700_000_000_000 };
    let boot = Boot {
        stored_record: Some(wire::encode_record(&record)),
        founding_members: members.len(),
        namespaces,
        ..Boot::on_empty_disk(members[0].clone())
    };
    let mut state = NodeState::new(now, boot).expect("the node starts");
    for info in members.into_iter().skip(1) {
        let hello = Hello {
            protocol: PROTOCOL,
            cluster: Some(7),
            settings: 0,
            agreed: None,
            run: 2,
            info,
            record: 1,
            joins: false,
            challenge: None,
            seen: moim_protocol::membership::SeenRuns::default(),
            one_slot: [].into(),
        };
        state.peers.up(&hello, now.mono_ms, &state.options);
    }
    state
}

fn put(key: &'static str) -> Request {
    let value = Draft::new(b"v");
    let action = Action::Put { value, expiry: moim_protocol::api::Expiry::Never, context: None };
    let key = Bytes::from_static(key.as_bytes());
    Request { namespace: NamespaceId(0), key, action, r: None, w: None, timeout_ms: None }
}

fn get(key: &'static str) -> Request {
    Request { action: Action::Get, ..put(key) }
}

/// The id of the write that was sent to this node's own replica.
fn asked(state: &mut NodeState) -> OpId {
    match state.local.pop_front() {
        Some(Message::Write { op, .. }) => op,
        other => panic!("expected a write to the local replica, got {other:?}"),
    }
}

#[test]
fn a_put_is_acknowledged_at_w_and_retried_for_the_missing_owner() {
    let (mut coordinator, mut state) = (Coordinator::new(1), node_state());
    coordinator.delivery_mut().on_request(RequestId(9), put("k"), &mut state);
    // The clock bound is not durable yet, so the timestamp must not leave the node.
    assert!(state.local.is_empty() && state.effects.is_empty());
    state.end_batch();
    state.on_durable(state.store.last_batch());
    let sent = state.effects.drain(..).filter_map(|effect| match effect {
        Effect::Send(_, Message::Write { op, .. }) => Some(op),
        _ => None,
    });
    let [op, _] = sent.collect::<Vec<_>>()[..] else { panic!("both peers must get the write") };
    assert!(state.local.is_empty(), "this node stores the write only after a peer has");
    for owner in [2, 1] {
        if owner == 1 {
            assert_eq!(asked(&mut state), op);
        }
        assert!(state.effects.is_empty(), "only one replica has answered");
        let unknown = coordinator.quorums_mut().on_write_reply(
            NodeId(owner),
            op,
            WriteResult::Stored,
            &mut state,
        );
        assert_eq!(unknown, None);
    }
    assert!(matches!(state.effects[..], [Effect::Reply(RequestId(9), Outcome::Written { .. })]));
    assert!(state.tasks.is_empty(), "the third may still answer");
    state.now.mono_ms += u64::from(state.options.request_timeout_ms);
    assert!(coordinator.delivery_mut().on_deadline(op, &mut state));
    assert!(matches!(state.tasks.pop_front(), Some(Task::RetryWrite(NodeId(3), _))));
    assert_eq!(
        (coordinator.load(), coordinator.delivery_mut().on_deadline(op, &mut state)),
        (0, false)
    );
}

/// The requests sent to other nodes, with one letter for each message.
fn sent(state: &mut NodeState) -> String {
    state.local.clear();
    let letter = |effect: Effect| match effect {
        Effect::Send(_, Message::Read { .. }) => Some('r'),
        Effect::Send(_, Message::Write { .. }) => Some('w'),
        _ => None,
    };
    state.effects.drain(..).filter_map(letter).collect()
}

/// Begins a turn in which each read is an operation of its own, as it is after the turn's batches have left.
fn begin_turn_without_batches(coordinator: &mut Coordinator, state: &mut NodeState) {
    coordinator.begin_turn(state);
    assert!(!coordinator.quorums_mut().send_read_batches(|_, _| None, state));
}

#[test]
fn waiting_reads_are_sent_before_a_later_write() {
    let (mut coordinator, mut state) = (Coordinator::new(1), node_state());
    coordinator.delivery_mut().on_request(RequestId(1), put("k"), &mut state);
    state.end_batch();
    state.on_durable(state.store.last_batch());
    assert_eq!(sent(&mut state), "ww");
    for (id, asked) in [(2, "r"), (3, ""), (4, "")] {
        begin_turn_without_batches(&mut coordinator, &mut state);
        coordinator.delivery_mut().on_request(RequestId(id), get("k"), &mut state);
        assert_eq!(sent(&mut state), asked, "read {id}");
    }
    coordinator.delivery_mut().on_request(RequestId(5), get("another"), &mut state);
    assert_eq!(sent(&mut state), "r");
    coordinator.delivery_mut().on_request(RequestId(6), put("k"), &mut state);
    assert_eq!(sent(&mut state), "rww");
    assert_eq!((state.stats.reads, state.stats.reads_shared), (4, 1));
}

#[test]
fn the_number_of_reads_sharing_a_quorum_read_is_limited() {
    let (mut coordinator, mut state) = (Coordinator::new(1), node_state());
    begin_turn_without_batches(&mut coordinator, &mut state);
    for id in 0..=2 * READERS_MAX as u64 {
        coordinator.delivery_mut().on_request(RequestId(id), get("k"), &mut state);
    }
    assert_eq!(sent(&mut state), "rr");
    assert_eq!(state.stats.reads_shared, 2 * (READERS_MAX as u64 - 1));
}

#[test]
fn a_write_leaves_a_data_centre_outside_its_level_to_the_queue() {
    let numbered = Namespace {
        n: "near:3,far:3".parse().expect("copies"),
        w: Level::LocalQuorum,
        ..Namespace::new("0")
    };
    let namespaces = Namespaces::new(&numbered, Vec::new()).expect("the numbered ones");
    for (w, sent) in [(None, 2), (Some(Level::Quorum), 5), (Some(Level::EachQuorum), 5)] {
        let (mut coordinator, mut state) = (Coordinator::new(1), turn_of(6, namespaces.clone()));
        coordinator.delivery_mut().on_request(RequestId(9), Request { w, ..put("k") }, &mut state);
        state.end_batch();
        state.on_durable(state.store.last_batch());
        let writes = state.effects.iter().filter(|effect| {
            matches!(effect, Effect::Send(_, Message::Write { .. } | Message::Relay { .. }))
        });
        assert_eq!(writes.count(), sent, "{w:?}");
    }
}

/// A coordinator in another data centre would count its own owners, and the client would not see
/// its write.
#[test]
fn local_levels_are_coordinated_in_the_local_data_centre() {
    let carts = Namespace {
        n: "near:1,far:1".parse().expect("copies"),
        conflict: Conflict::Siblings,
        sloppy: false,
        ..Namespace::new("carts")
    };
    let namespace = carts.id();
    let namespaces = Namespaces::new(&Namespace::new("0"), vec![carts]).expect("two kinds");
    let coordinators = |w, near_is_up: bool| {
        let (mut coordinator, mut state) = (Coordinator::new(1), turn_of(6, namespaces.clone()));
        if !near_is_up {
            for node in [2, 3] {
                state.peers.down(NodeId(node), state.now.mono_ms, &state.options);
            }
        }
        for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            let request = Request { namespace, w: Some(w), ..put(key) };
            coordinator.delivery_mut().on_request(RequestId(9), request, &mut state);
        }
        let forwarded = state.effects.iter().filter_map(|effect| match effect {
            Effect::Send(node, Message::Forward { .. }) => Some(node.0 > 3),
            _ => None,
        });
        forwarded.collect::<std::collections::BTreeSet<bool>>()
    };
    assert_eq!(coordinators(Level::LocalOne, true), [false].into(), "near");
    assert_eq!(coordinators(Level::LocalOne, false), [].into(), "nowhere");
    assert_eq!(coordinators(Level::ONE, false), [true].into(), "far away");
}
