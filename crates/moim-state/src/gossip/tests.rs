use std::collections::BTreeSet;

use moim_core::ring::Member as Placed;
use moim_core::{MachineId, NodeId};
use moim_protocol::message::gossip::{GossipEntry, Heartbeat, PublishedState, Suspicion};
use moim_protocol::status::MemberState;
use proptest::prelude::*;

use super::*;

const START_MS: u64 = 1_000_000;

/// Node n runs on machine n % 10, so nodes 1 and 11 share a machine.
fn info(node: u64) -> MemberInfo {
    let member = Placed {
        node: NodeId(node),
        machine: MachineId(node % 10),
        zone: "z".to_owned(),
        dc: "dc".to_owned(),
        weight: 1,
    };
    let address = |port: u64| format!("10.0.0.{node}:{port}");
    MemberInfo {
        member,
        peer_address: address(1),
        redis_address: address(2),
        cluster_address: address(3),
        http_address: address(4),
    }
}

fn gossip(own: u64, members: &[u64]) -> Gossip {
    let mut gossip = Gossip::new(info(own), 5, own, own, &Options::default());
    let members: Vec<_> = members.iter().map(|&node| info(node)).collect();
    gossip.set_members(&members, START_MS);
    gossip
}

fn entry(node: u64, counter: u64, suspects: &[(u64, u64)]) -> GossipEntry {
    let suspicion = |&(node, counter): &(u64, u64)| Suspicion {
        member: NodeId(node),
        heartbeat: Heartbeat { generation: 5, counter },
    };
    let published = PublishedState {
        heartbeat: Heartbeat { generation: 5, counter },
        suspects: suspects.iter().map(suspicion).collect(),
        ..PublishedState::default()
    };
    GossipEntry { member: NodeId(node), published, durable: BatchId(counter), profile: None }
}

fn talking(_node: NodeId) -> Reach {
    Reach::Talking
}

/// Delivers a heartbeat from each of `nodes` for every second in `seconds`.
fn beat(gossip: &mut Gossip, nodes: &[u64], seconds: std::ops::Range<u64>) {
    for second in seconds {
        let entries: Vec<_> = nodes.iter().map(|&node| entry(node, second, &[])).collect();
        let now_ms = START_MS + second * 1_000;
        gossip.hear(&entries, now_ms);
        gossip.judge(now_ms, []);
    }
}

fn states(gossip: &Gossip, nodes: &[u64]) -> Vec<MemberState> {
    nodes.iter().map(|&node| gossip.state(NodeId(node))).collect()
}

#[test]
fn one_reporter_makes_suspect_and_two_make_down() {
    use MemberState::{Alive, Down, Suspect};
    let mut gossip = gossip(1, &[1, 2, 3, 4]);
    beat(&mut gossip, &[2, 3, 4], 0..20);
    assert_eq!(states(&gossip, &[1, 2, 3, 4]), [Alive; 4]);
    beat(&mut gossip, &[2, 3], 20..24);
    assert_eq!(states(&gossip, &[2, 3, 4]), [Alive, Alive, Suspect], "only this node suspects it");
    gossip.hear(&[entry(2, 24, &[(4, 18)])], START_MS + 24_000);
    assert_eq!(gossip.state(NodeId(4)), Suspect, "the suspicions refer to different heartbeats");
    gossip.hear(&[entry(2, 25, &[(4, 19)])], START_MS + 25_000);
    assert_eq!(gossip.state(NodeId(4)), Down);
    let reporters = gossip.views(START_MS + 25_000).remove(3).reporters;
    assert_eq!(reporters, [NodeId(1), NodeId(2)]);
    gossip.hear(&[entry(2, 26, &[])], START_MS + 26_000);
    assert_eq!(gossip.state(NodeId(4)), Down, "down until a newer heartbeat arrives");
    gossip.hear(&[entry(4, 20, &[])], START_MS + 26_000);
    assert_eq!(gossip.state(NodeId(4)), Alive, "the next heartbeat cancels the verdict");
}

#[test]
fn two_nodes_of_a_machine_are_one_reporter() {
    let mut gossip = gossip(1, &[1, 2, 3, 11]);
    beat(&mut gossip, &[2, 3, 11], 0..20);
    beat(&mut gossip, &[2, 11], 20..24);
    gossip.hear(&[entry(11, 24, &[(3, 19)])], START_MS + 24_000);
    assert_eq!(gossip.state(NodeId(3)), MemberState::Suspect);
    gossip.hear(&[entry(2, 24, &[(3, 19)])], START_MS + 24_000);
    assert_eq!(gossip.state(NodeId(3)), MemberState::Down);
}

#[test]
fn one_reporter_suffices_without_another_live_witness() {
    let mut gossip = gossip(1, &[1, 2]);
    beat(&mut gossip, &[2], 0..20);
    beat(&mut gossip, &[], 20..24);
    assert_eq!(gossip.state(NodeId(2)), MemberState::Down);
    let mut three = self::gossip(1, &[1, 2, 3]);
    beat(&mut three, &[2, 3], 0..20);
    beat(&mut three, &[], 20..24);
    assert_eq!(states(&three, &[2, 3]), [MemberState::Down; 2], "no other witness is alive");
}

#[test]
fn reports_from_suspected_members_do_not_count() {
    let mut gossip = gossip(1, &[1, 2, 3, 4]);
    beat(&mut gossip, &[2, 3, 4], 0..19);
    gossip
        .hear(&[entry(2, 19, &[(4, 19)]), entry(3, 19, &[]), entry(4, 19, &[])], START_MS + 19_000);
    assert_eq!(gossip.state(NodeId(4)), MemberState::Suspect);
    beat(&mut gossip, &[3, 4], 20..24);
    gossip.hear(&[entry(4, 24, &[])], START_MS + 24_000);
    assert_eq!(states(&gossip, &[2, 4]), [MemberState::Suspect, MemberState::Alive]);
}

#[test]
fn a_local_pause_does_not_count_as_silence() {
    let mut gossip = gossip(1, &[1, 2]);
    beat(&mut gossip, &[2], 0..20);
    let resumed_ms = START_MS + 100_000;
    gossip.pause(80_000, resumed_ms);
    assert_eq!(gossip.judge(resumed_ms, []), 0);
    assert_eq!(gossip.judge(resumed_ms + 1_200, []), 0, "the pause is excluded");
    assert_eq!(gossip.judge(resumed_ms + 3_000, []), 1, "silence after it counts");
    assert_eq!(gossip.state(NodeId(2)), MemberState::Down);
}

#[test]
fn a_node_that_pauses_all_the_time_still_declares_a_member_down() {
    let mut gossip = gossip(1, &[1, 2]);
    beat(&mut gossip, &[2], 0..20);
    let is_down = |&round: &u64| {
        let now_ms = START_MS + 19_000 + 500 * round;
        gossip.pause(400, now_ms);
        gossip.judge(now_ms, []);
        gossip.state(NodeId(2)) == MemberState::Down
    };
    assert_eq!((1..1_000).find(is_down), Some(31), "three seconds of running time");
}

#[test]
fn a_lost_connection_speeds_up_suspicion_but_does_not_cause_it() {
    let mut gossip = gossip(1, &[1, 2, 3]);
    beat(&mut gossip, &[2, 3], 0..20);
    let lost = [NodeId(2)];
    let last_ms = START_MS + 19_000;
    assert_eq!(gossip.judge(last_ms + 1_100, lost), 0, "its heartbeat may still come");
    assert_eq!(gossip.judge(last_ms + 1_500, lost), 1);
    assert_eq!(gossip.state(NodeId(2)), MemberState::Suspect);
}

#[test]
fn a_member_that_announces_its_shutdown_is_stopping() {
    let mut gossip = gossip(1, &[1, 2]);
    let mut stopping = entry(2, 1, &[]);
    stopping.published.stopping = true;
    gossip.hear(&[stopping], START_MS);
    assert_eq!(gossip.state(NodeId(2)), MemberState::Stopping);
}

#[test]
fn the_low_watermark_is_the_lowest_and_unknown_members_make_it_zero() {
    let members = || [1, 2, 3].map(NodeId);
    let mut gossip = gossip(1, &[1, 2, 3]);
    let own = OwnState { low_watermark: Hlc::from_millis(70), ..OwnState::default() };
    gossip.beat(own, START_MS, talking, &Options::default());
    let published = |node: u64, low_watermark_ms: u64| {
        let mut entry = entry(node, 1, &[]);
        entry.published.low_watermark = Hlc::from_millis(low_watermark_ms);
        entry
    };
    gossip.hear(&[published(2, 50)], START_MS);
    assert_eq!(gossip.low_watermark(members()), Hlc::default());
    gossip.hear(&[published(3, 60)], START_MS);
    assert_eq!(gossip.low_watermark(members()), Hlc::from_millis(50));
    assert_eq!(gossip.low_watermark([NodeId(1)]), Hlc::from_millis(70));
}

#[test]
fn a_node_learns_that_it_lost_durable_batches() {
    let mut wiped = gossip(2, &[1, 2]);
    let mut other = gossip(1, &[1, 2]);
    other.hear(&[entry(2, 40, &[])], START_MS);
    let own = OwnState { durable: BatchId(3), ..OwnState::default() };
    for message in wiped.beat(own, START_MS, talking, &Options::default()) {
        other.hear(&message.entries, START_MS);
    }
    assert_eq!(wiped.heard_durable(NodeId(2)), None);
    for message in other.greet(NodeId(2), &Options::default()) {
        wiped.hear(&message.entries, START_MS);
    }
    assert_eq!(wiped.heard_durable(NodeId(2)), Some(BatchId(40)));
    assert_eq!(other.heard_durable(NodeId(2)), Some(BatchId(40)));
}

#[test]
fn a_node_raises_its_generation_above_an_earlier_run() {
    let mut gossip = gossip(1, &[1, 2]);
    let mut old = entry(1, 77, &[]);
    old.published.heartbeat.generation = 900;
    old.published.run = 0xdead;
    assert!(gossip.hear(&[old.clone()], START_MS).raised);
    assert_eq!(gossip.heartbeat(), Heartbeat { generation: 901, counter: 0 });
    assert!(!gossip.hear(&[old], START_MS).raised);
    assert!(!gossip.has_duplicate());
}

#[test]
fn the_later_of_two_processes_with_one_id_halts_without_a_connection() {
    let mut third = gossip(2, &[1, 2]);
    let process = |run: u64, generation: u64| {
        let mut gossip = Gossip::new(info(1), generation, run << 32, run, &Options::default());
        gossip.set_members(&[info(1), info(2)], START_MS);
        gossip
    };
    let (mut original, mut copy) = (process(7, 1_000), process(9, 2_000));
    let mut gave_way = None;
    for round in 0..20 {
        let now_ms = START_MS + round * 1_000;
        for (name, process) in [("original", &mut original), ("copy", &mut copy)] {
            for message in process.beat(OwnState::default(), now_ms, talking, &Options::default()) {
                third.hear(&message.entries, now_ms);
            }
            for message in third.beat(OwnState::default(), now_ms, talking, &Options::default()) {
                let news = process.hear(&message.entries, now_ms);
                if let Some(duplicate) = news.duplicate {
                    gave_way.get_or_insert((name, duplicate));
                }
            }
        }
        if gave_way.is_some() {
            break;
        }
    }
    let (name, duplicate) = gave_way.expect("one of them gives way");
    assert_eq!(name, "copy");
    assert!(duplicate.to_string().contains("a data directory was copied"), "{duplicate}");
}

#[test]
fn a_member_that_moved_is_found_through_others() {
    let mut gossip = gossip(1, &[1, 2, 3]);
    let moved = |generation: u64, address: &str| {
        let mut entry = entry(3, 1, &[]);
        entry.published.heartbeat.generation = generation;
        entry.profile = Some(Box::new(MemberInfo { peer_address: address.to_owned(), ..info(3) }));
        entry
    };
    let news = gossip.hear(&[moved(5, "10.9.9.9:1")], START_MS);
    assert_eq!(news.moved[0].peer_address, "10.9.9.9:1");
    let news = gossip.hear(&[moved(4, "10.8.8.8:1"), moved(5, "10.7.7.7:1")], START_MS);
    assert_eq!(news, News::default(), "an earlier generation and a repetition change nothing");
    let news = gossip.hear(&[moved(6, "10.9.9.9:1")], START_MS);
    assert_eq!(news, News::default(), "at the same address as before");
}

#[test]
fn lists_are_sent_in_messages_of_bounded_size() {
    let nodes: Vec<u64> = (100..400).collect();
    let mut gossip = gossip(100, &nodes);
    let entries: Vec<_> = nodes.iter().map(|&node| entry(node, 1, &[(101, 1), (102, 1)])).collect();
    gossip.hear(&entries, START_MS);
    let options = Options { gossip_message_bytes_max: 4_096, ..Options::default() };
    let messages = gossip.beat(OwnState::default(), START_MS, talking, &options);
    let targets: BTreeSet<_> = messages.iter().map(|message| message.to).collect();
    assert!((3..=4).contains(&targets.len()), "{targets:?}");
    let mut told = 0;
    for message in messages {
        told += usize::from(message.to == *targets.first().expect("some")) * message.entries.len();
        let mut frame = Vec::new();
        moim_protocol::wire::encode(
            &moim_protocol::message::Message::Gossip(message.entries),
            &mut frame,
        );
        assert!(frame.len() <= 4_096 + 64, "{} bytes", frame.len());
    }
    assert!(told >= nodes.len(), "{told} entries");
}

#[test]
fn suspicions_without_a_verdict_are_published_first() {
    let nodes: Vec<u64> = (1..=9).collect();
    let mut gossip = gossip(1, &nodes);
    beat(&mut gossip, &nodes[1..], 0..20);
    beat(&mut gossip, &[2, 3, 4], 20..24);
    let report = [(5, 19), (6, 19), (7, 19)];
    gossip.hear(&[entry(2, 24, &report), entry(3, 24, &[]), entry(4, 24, &[])], START_MS + 24_000);
    let options = Options { gossip_suspects_max: 3, ..Options::default() };
    for second in 24..30 {
        gossip.beat(OwnState::default(), START_MS + second * 1_000, talking, &options);
        let named: Vec<_> =
            gossip.published.suspects.iter().map(|suspicion| suspicion.member.0).collect();
        assert_eq!(named.len(), 3);
        assert!(named.contains(&8) && named.contains(&9), "{named:?}");
    }
}

fn any_entry() -> impl Strategy<Value = GossipEntry> {
    let heartbeat = (4_u64..7, 0_u64..4);
    let suspects = prop::collection::vec((2_u64..6, 0_u64..3), 0..3);
    (2_u64..6, heartbeat, 0_u32..2, 0_u64..9, suspects).prop_map(
        |(node, (generation, counter), run, durable, suspects)| {
            let mut entry = entry(node, counter, &suspects);
            entry.published.heartbeat.generation = generation;
            entry.published.run = run;
            entry.durable = BatchId(durable);
            entry
        },
    )
}

/// Returns a node's entries after it has received these lists, without their arrival times.
fn known(lists: &[&[GossipEntry]]) -> Vec<GossipEntry> {
    let mut gossip = gossip(1, &[1, 2, 3, 4, 5]);
    for list in lists {
        gossip.hear(list, START_MS);
    }
    gossip.members.values().map(|member| member.entry(false)).collect()
}

proptest! {
    #[test]
    fn lists_join_in_any_order(a in prop::collection::vec(any_entry(), 0..12),
                  b in prop::collection::vec(any_entry(), 0..12),
                  c in prop::collection::vec(any_entry(), 0..12)) {
        let all = known(&[&a, &b, &c]);
        prop_assert_eq!(&known(&[&c, &a, &b]), &all, "commutative");
        prop_assert_eq!(&known(&[&a, &b, &c, &b, &a]), &all, "idempotent");
        let joined = known(&[&b, &c]);
        prop_assert_eq!(&known(&[&a, &joined]), &all, "associative");
    }

    #[test]
    fn skipping_assessments_does_not_change_any_state(
        lists in prop::collection::vec((prop::collection::vec(any_entry(), 0..4), 0_u64..4_000), 1..30),
    ) {
        let mut gossip = gossip(1, &[1, 2, 3, 4, 5]);
        let mut now_ms = START_MS;
        for (list, after_ms) in lists {
            now_ms += after_ms;
            gossip.hear(&list, now_ms);
            let doubtful = gossip.members.iter().filter(|(_, member)| member.is_doubtful());
            let doubtful: VecSet<_> = doubtful.map(|(&node, _)| node).collect();
            prop_assert_eq!(&gossip.doubts, &doubtful);
            if doubtful.is_empty() {
                let heard = states(&gossip, &[2, 3, 4, 5]);
                gossip.assess(now_ms);
                prop_assert_eq!(states(&gossip, &[2, 3, 4, 5]), heard, "as if all had been assessed");
            }
            gossip.judge(now_ms, []);
            let is_silent = |member: &Member| member.is_suspicious(now_ms, false);
            prop_assert!(gossip.members.values().all(|member| member.suspected == is_silent(member)));
        }
    }

    #[test]
    fn arbitrary_lists_do_no_harm(entries in prop::collection::vec(any_entry(), 0..20),
                                generation: u64, counter: u64, at_ms in 0_u64..100_000) {
        let mut gossip = gossip(1, &[1, 2, 3]);
        let mut entries = entries;
        for entry in &mut entries {
            entry.published.heartbeat = Heartbeat { generation, counter };
            entry.member = NodeId(entry.member.0 - 1);
        }
        gossip.hear(&entries, START_MS + at_ms);
        gossip.judge(START_MS + at_ms, []);
        gossip.beat(OwnState::default(), START_MS + at_ms, talking, &Options::default());
        gossip.report(OwnState::default(), talking, &Options::default());
        prop_assert_eq!(gossip.views(START_MS + at_ms).len(), 3);
    }
}
