//! Findings about memory budgets and stalled clients.

use super::*;

const MIB: u64 = 1 << 20;

/// Gives server 1 a second shard, and returns the figures of both.
fn two_shards(survey: &mut Survey) -> [&mut Local; 2] {
    let shards = &mut answer(survey, 1).status.shards;
    shards.resize(2, shards[0].clone());
    shards.get_disjoint_mut([0, 1]).unwrap().map(|shard| &mut shard.local)
}

#[test]
fn indexes_get_a_warning_at_half_of_the_memory_budget() {
    let mut survey = healthy(3);
    local(&mut survey, 1).memory_budget_bytes = Some(GIB);
    local(&mut survey, 1).index_bytes = Some(511 * MIB);
    assert_findings(&survey, &[]);
    local(&mut survey, 1).index_bytes = Some(512 * MIB);
    assert_findings(&survey, &[(Warning, Check::Memory, "indexes")]);
    local(&mut survey, 1).memory_bytes = 2 * GIB;
    assert_findings(&survey, &[(Warning, Check::Memory, "budget of 1.0 GiB. A node's indexes")]);
}

#[test]
fn a_server_far_above_its_budget_is_reported_with_its_largest_part() {
    let with = |resident_mib: u64, parts: &[(&str, u64)]| {
        let mut survey = healthy(3);
        for local in two_shards(&mut survey) {
            (local.memory_bytes, local.memory_budget_bytes) = (resident_mib * MIB, Some(64 * MIB));
            local.memory_parts =
                parts.iter().map(|&(it, mib)| (it.to_owned(), mib * MIB)).collect();
        }
        survey
    };
    let parts = [("objects", 3), ("engine", 15), ("trees", 30), ("program", 40)];
    assert_findings(&with(192, &parts), &[]);
    let mut survey = with(207, &parts);
    let text = "of 128.0 MiB. The largest measured part is the Merkle trees, with 60.0 MiB.";
    assert_findings(&survey, &[(Warning, Check::Memory, text)]);
    assert!(check(&survey)[0].remedy.contains("similar lifetimes"));
    local(&mut survey, 1).disk_size_bytes = 0;
    assert_findings(&survey, &[]);
    assert_findings(&with(207, &[("clients", 70)]), &[(Warning, Check::Memory, "of clients")]);
    // Version 0.7.0 reports no parts.
    assert_findings(&with(207, &[]), &[(Warning, Check::Memory, "takes 207.0 MiB")]);
}

#[test]
fn the_last_stalled_client_of_all_shards_is_named_for_ten_minutes() {
    let stalled = |closed_ago_ms, name: Option<&str>| document::StalledClients {
        count: 2,
        closed_ago_ms,
        held_bytes: 8 * MIB,
        name: name.map(str::to_owned),
        address: name.map(|_| "10.0.0.9:4000".to_owned()),
    };
    let with_last = |last| {
        let mut survey = healthy(3);
        let [first, second] = two_shards(&mut survey);
        first.stalled_clients = Some(stalled(700_000, Some("earlier")));
        second.stalled_clients = Some(last);
        survey
    };
    for (name, text) in [
        (Some("worker"), "the name worker and the address 10.0.0.9:4000."),
        (Some("worker"), "1:7379\n  The server has disconnected 4 clients"),
        (Some(""), "no name, and the address 10.0.0.9:4000."),
        (None, "8.0 MiB, and was disconnected 9m 59s ago. `moim doctor` names it"),
    ] {
        assert_findings(&with_last(stalled(599_000, name)), &[(Warning, Check::Memory, text)]);
    }
    assert_findings(&with_last(stalled(600_000, Some("worker"))), &[]);
}
