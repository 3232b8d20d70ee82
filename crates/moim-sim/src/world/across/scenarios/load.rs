//! Large steps, and clients that compete for keys.

use moim_core::object::Draft;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::rule::WideRule;
use moim_protocol::status::NodeStats;

use super::{BOTH, Cut, MOMENT_US, MS, NOTICE_US, Scenario, Scene, check, check_available, ensure};

/// Returns a command with these arguments for each number below `count`. `#` stands for the number.
fn many(name: &str, arguments: &str, count: usize) -> String {
    let all: Vec<_> = (0..count).map(|it| arguments.replace('#', &it.to_string())).collect();
    format!("{name} {}", all.join(" "))
}

impl Scene<'_> {
    fn total(&self, counter: fn(&NodeStats) -> u64) -> u64 {
        self.act.world.nodes().map(|it| counter(&it.stats())).sum()
    }

    fn cut_link(&mut self, one: usize, other: usize) {
        self.act.world.network.cut((one, other), Cut::Lose);
        self.act.world.network.cut((other, one), Cut::Lose);
    }

    fn slow_disks(&mut self, us: u64) {
        self.act.world.servers.iter_mut().for_each(|it| it.disk_slow_us = us);
    }

    /// Lets each client repeat its commands on its node for some time.
    fn repeat(&mut self, clients: &[(usize, String)], us: u64) -> super::Verdict {
        let (end_us, mut open) = (self.act.world.now_us + us, Vec::new());
        for client in clients {
            open.push((self.begin(client.0, &client.1), client));
            self.wait(MS);
        }
        while !open.is_empty() {
            self.wait(MS / 4);
            let (looked, now_us) = (&self.act.world.looked, self.act.world.now_us);
            let ended: Vec<_> = open.extract_if(.., |it| looked.contains_key(&it.0)).collect();
            for (look, client) in ended {
                self.ends_well(look)?;

                if now_us < end_us {
                    open.push((self.begin(client.0, &client.1), client));
                }
            }
        }
        Ok(())
    }
}

#[test]
fn a_later_step_does_not_lock_another_key_of_a_waiting_command() {
    let scenario: Scenario = |it, [a, b, .., e]| {
        let (_, filter) = it.stall(BOTH, a, "HOME");
        let waiting = it.begin(b, "incr SECOND;incr SECONDy");
        it.wait(MOMENT_US);
        let later = it.begin(e, "incr SECONDy;incr other");
        it.expect(b, "incr SECONDfree;incr another", "1;1")?;
        it.restore(filter);
        it.ends_as(waiting, "2;1")?;
        it.ends_as(later, "2;1")
    };
    check(scenario, &[WideRule::Claims]);
}

#[test]
fn no_request_times_out_behind_a_long_step() {
    let scenario: Scenario = |it, [a, b, c, d, _]| {
        // The script finds one more key in each round of locks.
        let chain: Vec<_> = (0..24).map(|it| format!("k{it} k{}", it + 1)).collect();
        it.succeed(a, &format!("mset {}", chain.join(" ")))?;
        it.wait(2 * MOMENT_US);
        it.cut_link(c, d);
        it.wait(NOTICE_US);
        it.slow_disks(110 * MS);
        let commands = it.named(&format!("incr SECOND;get k0{}", ";get $".repeat(24)));
        let step = it.act.send_code(c, super::script(&commands, ["k0", &it.named("SECOND")]), None);
        it.wait(600 * MS);
        let reads = [
            it.plain(a, "SECOND", Action::Get),
            it.begin(b, "incrby SECOND 0"),
            it.begin(b, "exists HOME SECOND"),
        ];
        let writes = it.nodes.map(|node| it.begin(node, "incr HOMEn;get SECOND"));
        it.wait(2_200 * MS);
        ensure(it.act.world.looked.is_empty())?;
        it.ends_well(step)?;
        ensure(it.total(|it| it.wide_recoveries) == 0)?;
        reads.into_iter().try_for_each(|look| it.ends_as(look, "1"))?;
        writes.into_iter().try_for_each(|look| it.ends_well(look))?;
        it.expect(a, "get HOMEn", "5")
    };
    check(scenario, &[WideRule::Patience]);
}

#[test]
#[ignore = "slow"]
fn large_commands_on_the_same_keys_all_succeed() {
    let scenario: Scenario = |it, nodes| {
        it.slow_disks(50 * MS);
        let commands =
            [many("mset", "k# v", 160), many("del", "k#", 160), many("exists", "k#", 160)];
        let looks: Vec<_> = (0..6).map(|at| it.begin(nodes[at % 5], &commands[at % 3])).collect();
        for look in looks {
            let reply = it.reply(look);
            if !["OK", "0", "160"].contains(&&*reply) {
                return Err(reply);
            }
        }
        Ok(())
    };
    check(scenario, &[]);
}

#[test]
fn readers_take_no_locks_because_of_one_write() {
    let scenario: Scenario = |it, nodes| {
        let before = it.total(|it| it.wide_steps);
        it.begin(nodes[0], BOTH);
        it.repeat(&nodes.map(|node| (node, "mget HOME SECOND".to_owned())), MOMENT_US)?;
        ensure(it.total(|it| it.wide_steps) == before + 1)
    };
    check(scenario, &[]);
}

#[test]
fn a_reader_takes_no_locks_because_of_one_hot_key() {
    let scenario: Scenario = |it, [a, .., e]| {
        let read = it.begin(e, "exists HOME SECOND");
        for _ in 0..100 {
            it.plain(
                a,
                "HOME",
                Action::Put { value: Draft::new(b"7"), expiry: Expiry::Never, context: None },
            );
            it.wait(MS / 4);
        }
        it.ends_as(read, "1")?;
        ensure(it.total(|it| it.wide_reads) == 1)
    };
    check(scenario, &[]);
}

#[test]
fn a_coordinator_gets_large_collections_although_its_link_to_their_leader_is_cut() {
    let scenario: Scenario = |it, [a, b, .., e]| {
        it.succeed(
            a,
            &format!(
                "{};{}",
                many("rpush HOMErows", "a-rather-long-item-#", 25),
                many("rpush HOMEpages", "#", 200)
            ),
        )?;
        it.cut_link(a, b);
        it.cut_link(a, e);
        it.wait(NOTICE_US);
        for node in [b, e] {
            // A stays the leader while it has requests.
            it.succeed(a, "rpush HOMErows x;rpush HOMEpages y")?;
            let began_us = it.act.world.now_us;
            it.expect(node, "rpoplpush HOMErows SECOND;rpoplpush HOMEpages SECOND", "x;y")?;
            ensure(it.act.world.now_us < began_us + 200 * MS)?;
        }
        Ok(())
    };
    check(scenario, &[]);
}

#[test]
fn no_request_fails_while_the_ring_changes_on_slow_disks() {
    let scenario: Scenario = |it, nodes @ [a, ..]| {
        let commands = [BOTH, "incr SECOND", "mget HOME SECOND"];
        let clients: Vec<_> =
            (0..9).map(|at| (nodes[at % 5], commands[at % 3].to_owned())).collect();
        it.slow_disks(110 * MS);
        let change = moim_protocol::membership::Change::Weight(it.act.world.servers[a].id(), 20);
        let version = |it: &Scene<'_>| it.act.world.latest_record().unwrap().ring.version();
        let before = version(it);
        it.act.world.hand(a, moim_protocol::Input::ChangeRing(change));
        for _ in 0..20 {
            it.repeat(&clients, NOTICE_US)?;
            if version(it) > before {
                return Ok(());
            }
        }
        Err("the ring has not changed".to_owned())
    };
    check(scenario, &[]);
    let impatient = super::play(scenario, true, Some(WideRule::Patience));
    assert!(impatient.as_ref().is_err_and(|it| it.contains("Timeout")), "{impatient:?}");
}

#[test]
fn the_removal_of_a_record_shares_a_step_with_the_next_lock() {
    let scenario: Scenario = |it, [_, _, c, ..]| {
        let before = it.act.world.tally["messages sent"];
        (0..20).try_for_each(|_| it.succeed(c, BOTH))?;
        let across = it.act.world.tally["messages sent"] - before;
        (0..20).try_for_each(|_| it.succeed(c, "incr HOME;incr HOMEx"))?;
        let within = it.act.world.tally["messages sent"] - before - across;
        ensure(3 * across < 16 * within)
    };
    check_available(scenario, &[]);
}

#[test]
fn a_leader_with_a_slow_disk_and_a_cut_link_does_not_depose_itself() {
    let scenario: Scenario = |it, [a, b, ..]| {
        it.cut_link(a, b);
        it.wait(NOTICE_US);
        it.expect(a, BOTH, "1;1")?;
        let before = it.total(|it| it.fence_takeovers);
        it.slow_disks(160 * MS);
        it.expect(a, BOTH, "2;2")?;
        ensure(it.total(|it| it.fence_takeovers) == before)
    };
    check_available(scenario, &[]);
}
