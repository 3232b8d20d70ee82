//! Single commands through the stall of a server.

use bytes::Bytes;
use moim_commands::OwnedArguments;
use moim_commands::program::Code;
use moim_core::NamespaceId;
use moim_protocol::api::Action;
use moim_protocol::program::Program;
use moim_protocol::{Input, Outcome, Request, RequestId};

use super::{costs, founded, layout};
use crate::large::cluster::{Cluster, index_of};
use crate::large::{Failure, MS, SECOND};
use crate::random::Random;

fn send(cluster: &mut Cluster, node: usize, words: &[&str]) {
    let code = Code { may_span: true, ..Code::single(OwnedArguments::of(words)) };
    let action = match words[0] {
        "get" => Action::Get,
        _ => Action::Run(Box::new(Program::of(code, []))),
    };
    let (namespace, key) = (NamespaceId(0), Bytes::copy_from_slice(words[1].as_bytes()));
    let request = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
    cluster.deliver(node, cluster.now_us, Input::Request(RequestId(cluster.now_us), request));
}

/// Runs a command, and returns the milliseconds that it took.
fn call_ms(cluster: &mut Cluster, node: usize, words: &[&str]) -> u64 {
    let sent_us = cluster.now_us;
    send(cluster, node, words);
    loop {
        cluster.run_for(MS);
        if let Some((at_us, _, outcome)) = cluster.replies.drain(..).find(|it| it.1.0 == sent_us) {
            assert!(!matches!(outcome, Outcome::Failed(_)), "{words:?}: {outcome:?}");
            return (at_us - sent_us) / MS;
        }
    }
}

fn owners_of(cluster: &Cluster, key: &str) -> Vec<usize> {
    let leaders = cluster.shards[0].node.leaders_of(NamespaceId(0), key.as_bytes());
    leaders.into_iter().map(index_of).collect()
}

/// A key whose list of owners meets a condition.
fn key_with(cluster: &Cluster, prefix: &str, fits: impl Fn(&[usize]) -> bool) -> String {
    (0..10_000)
        .map(|number| format!("{prefix}{number}"))
        .find(|key| fits(&owners_of(cluster, key)))
        .unwrap()
}

#[test]
fn a_read_of_a_key_that_a_stalled_leader_was_writing_does_not_wait_for_its_silence() {
    let mut cluster = founded(3, 1);
    let key = key_with(&cluster, "k", |owners| owners[0] == 0);
    send(&mut cluster, 0, &["incr", &key]);
    while cluster.total(|stats| stats.open_votes) < 2 {
        assert!(cluster.replies.is_empty(), "the command has ended");
        cluster.run_for(20);
    }
    Failure::Pause.begin(&mut cluster);
    let took_ms = call_ms(&mut cluster, 1, &["get", &key]);
    assert!((10..80).contains(&took_ms), "{took_ms} ms");
}

#[test]
fn a_short_stall_moves_no_leader_to_another_data_centre() {
    let mut has_far_successor = false;
    for far in 0..4 {
        let mut cluster = Cluster::found_with(layout(4, 1), costs(), 1, |boot| {
            if index_of(boot.info.member.node) == far {
                "far".clone_into(&mut boot.info.member.dc);
            }
        });
        cluster.far_us = 75 * MS;
        let key = key_with(&cluster, "k", |owners| owners[0] != far && owners.contains(&far));
        let owners = owners_of(&cluster, &key);
        has_far_successor |= owners[1] == far;
        let client = (0..4).find(|node| !owners.contains(node)).unwrap();
        call_ms(&mut cluster, client, &["incr", &key]);
        cluster.shards[owners[0]].busy_until_us = cluster.now_us + 40 * MS;
        let took_ms = call_ms(&mut cluster, client, &["incr", &key]);
        assert!(took_ms < 60, "{took_ms} ms");
    }
    assert!(has_far_successor);
}

#[test]
fn the_keys_that_a_paused_coordinator_has_locked_are_free_within_a_timeout() {
    let mut cluster = founded(6, 4);
    let is_elsewhere = |owners: &[usize]| owners.iter().all(|&it| it >= 4);
    let a = key_with(&cluster, "a", is_elsewhere);
    let b =
        key_with(&cluster, "b", |owners| is_elsewhere(owners) && owners != owners_of(&cluster, &a));
    send(&mut cluster, 0, &["msetnx", &a, "1", &b, "1"]);
    let owners = owners_of(&cluster, &b);
    let locks_b =
        |cluster: &Cluster| owners.iter().any(|&it| cluster.shards[it].node.stats().open_votes > 0);
    while !locks_b(&cluster) {
        assert!(cluster.replies.is_empty(), "the command has ended");
        cluster.run_for(20);
    }
    Failure::Pause.begin(&mut cluster);
    cluster.run_for(10 * MS);
    let took_ms = call_ms(&mut cluster, 10, &["incr", &b]);
    assert!((300..800).contains(&took_ms), "{took_ms} ms");
}

#[test]
fn each_increment_runs_once_while_the_servers_stall_in_turn() {
    for (servers, shards) in [(3, 1), (5, 2)] {
        let (mut cluster, mut random) = (founded(servers, shards), Random::new(1));
        let key = key_with(&cluster, "k", |owners| owners[0] == 0);
        for number in 0..600 {
            if number % 20 == 10 {
                // The leader stalls first, so that the later stalls overlap with its bypass.
                let server = if number % 100 == 10 { 0 } else { random.index(servers) };
                let until_us = cluster.now_us + random.between(15 * MS, 90 * MS);
                for shard in &mut cluster.shards[cluster.layout.nodes_of(server)] {
                    shard.busy_until_us = until_us;
                }
            }
            send(&mut cluster, random.index(servers * shards), &["incr", &key]);
            cluster.run_for(if number % 100 == 99 {
                6 * SECOND
            } else {
                random.between(1, 4 * MS)
            });
        }
        let mut counts: Vec<_> = cluster.replies.iter().map(|it| it.2.reply()?.integer()).collect();
        counts.sort_unstable();
        assert_eq!(counts, (1..=600).map(Some).collect::<Vec<_>>());
        assert!(cluster.total(|stats| stats.leaders_bypassed) >= 3);
        assert_eq!(cluster.total(|stats| stats.unfenced_requests), 0);
    }
}
