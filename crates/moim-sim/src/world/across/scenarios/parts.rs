//! Steps that commit in parts. The leader of `HOME` is A, and that of `SECOND` is D.

use moim_core::object::Draft;
use moim_protocol::api::{Action, DiskRoom, Expiry};
use moim_protocol::membership::Change;
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::WideRule;
use moim_protocol::{Input, Outcome, keyspace};
use moim_storage::Family;

use super::{
    BOTH, Cut, Kind, LOCKS_FIRST, MOMENT_US, MS, NOTICE_US, Scenario, Scene, Verdict, World,
    ensure, play_with,
};

#[track_caller]
pub(super) fn check(scenario: Scenario, rules: &[WideRule]) {
    let play = |without| play_with(None, scenario, false, without);
    assert_eq!(play(None), Ok(()));
    for &rule in rules {
        assert!(play(Some(rule)).is_err(), "{rule:?} went unnoticed");
    }
}

fn has_part(world: &World, node: usize) -> bool {
    world.servers[node].node.as_ref().is_some_and(|it| it.stats().locked_slots > 0)
}

impl Scene<'_> {
    /// Starts a step whose part does not reach D. Returns the client's request and the filter.
    fn prepare_home(&mut self, commands: &str) -> (u64, u64) {
        let [_, _, c, d, _] = self.nodes;
        let (filter, look) = (self.lose(Kind::Submit, &[(c, d)]), self.begin(c, commands));
        self.wait(MOMENT_US);
        (look, filter)
    }

    /// Commits a step whose part D does not finish. Returns the filter.
    fn commit(&mut self, commands: &str) -> Result<u64, String> {
        let [_, _, c, d, _] = self.nodes;
        let look = self.begin(c, commands);
        ensure(self.act.world.run_until(NOTICE_US, |world| has_part(world, d)))?;
        let filter = self.lose(Kind::Submit, &[(c, d)]);
        self.ends_well(look)?;
        Ok(filter)
    }

    fn set_room(&mut self, room: DiskRoom) {
        for node in self.nodes {
            self.act.world.hand(node, Input::DiskRoom(room));
        }
        self.wait(MOMENT_US);
    }

    /// Sends a request while D has not finished its part, and checks the reply.
    fn expect_after_commit(&mut self, send: fn(&mut Self) -> u64, expected: &str) -> Verdict {
        let filter = self.commit(BOTH)?;
        let look = send(self);
        self.wait(MOMENT_US);
        self.restore(filter);
        self.ends_as(look, expected)
    }
}

#[test]
fn requests_after_the_reply_wait_for_the_writes() {
    let get: Scenario =
        |it, _| it.expect_after_commit(|it| it.plain(it.nodes[0], "SECOND", Action::Get), "1");
    check(get, &[WideRule::GetWaits]);
    let step: Scenario =
        |it, _| it.expect_after_commit(|it| it.begin(it.nodes[0], "incr SECOND"), "2");
    check(step, &[WideRule::StepsWait]);
    check(|it, _| it.expect_after_commit(|it| it.begin(it.nodes[0], BOTH), "2;2"), &[]);
    check(
        |it, _| it.expect_after_commit(|it| it.begin(it.nodes[0], "mget HOME SECOND"), "1 1"),
        &[],
    );
}

#[test]
fn a_read_does_not_miss_a_part_that_full_disks_keep_open() {
    let scenario: Scenario = |it, [a, ..]| {
        let filter = it.commit(BOTH)?;
        it.set_room(DiskRoom::Exhausted);
        let look = it.plain(a, "SECOND", Action::Get);
        let reply = it.reply(look);
        it.set_room(DiskRoom::Enough);
        it.restore(filter);
        if reply == "1" || reply.contains("Failed") { Ok(()) } else { Err(format!("got {reply}")) }
    };
    check(scenario, &[WideRule::GetWaits]);
}

#[test]
fn a_listing_and_a_count_fail_beside_a_part_that_full_disks_keep_open() {
    let scenario: Scenario = |it, [a, ..]| {
        let filter = it.commit(BOTH)?;
        it.set_room(DiskRoom::Exhausted);
        // The part is overdue by then.
        it.wait(12_000 * MS);
        let partition =
            it.act.world.latest_record().unwrap().ring.partition_of(it.second.as_bytes());
        let range = it.act.world.range_around(partition, 99);
        let count = Action::Count { from: range.from.0 };
        let looks = [Action::Keys(Box::new(range)), count].map(|action| it.plain(a, "", action));
        let failures = looks.map(|look| matches!(it.act.outcome(look), Some(Outcome::Failed(_))));
        it.set_room(DiskRoom::Enough);
        it.restore(filter);
        ensure(failures == [true, true])?;
        it.wait(12_000 * MS);
        it.ends_with("1;1")
    };
    check(scenario, &[WideRule::ListingsWait]);
}

#[test]
fn a_step_that_locks_first_waits_for_a_part() {
    let scenario: Scenario = |it, _| {
        let send = |it: &mut Scene<'_>| {
            it.act.w = LOCKS_FIRST;
            it.begin(it.nodes[0], BOTH)
        };
        it.expect_after_commit(send, "2;2")
    };
    check(scenario, &[WideRule::LocksWait]);
}

#[test]
fn a_read_waits_for_a_part_that_is_only_a_vote() {
    let scenario: Scenario = |it, nodes @ [.., d, e]| {
        it.lose(Kind::Chosen, &nodes.map(|node| (d, node)));
        it.lose(Kind::Plain, &[(e, d)]);
        let filter = it.commit(BOTH)?;
        let look = it.plain(e, "SECOND", Action::Get);
        it.wait(3 * MOMENT_US);
        it.restore(filter);
        it.act.world.heal_all();
        it.ends_as(look, "1")
    };
    check(scenario, &[WideRule::VotesGuard]);
}

/// The next leader of `SECOND` stores the part only after a slow read. Its first step has an update and then the finish.
#[test]
fn a_step_that_finishes_a_part_does_not_run_an_earlier_request_on_its_keys() {
    let scenario: Scenario = |it, [.., d, _]| {
        let next = it.owners(&it.second)[1];
        let reads = |world: &World| world.tally.get("disk reads").copied();
        (0..8).try_for_each(|round| {
            it.succeed(next, BOTH)?;
            it.wait(NOTICE_US);
            let (before, both) = (reads(it.act.world), it.begin(next, BOTH));
            // The first read is for the part of `HOME`, which must not be late.
            ensure(it.act.world.run_until(NOTICE_US, |world| reads(world) != before))?;
            it.act.world.servers[next].read_slow_us = 70 * MS;
            ensure(it.act.world.run_until(NOTICE_US, |world| has_part(world, d)))?;
            let (filter, lone) =
                (it.lose(Kind::Submit, &[(next, d)]), it.begin(next, "incr SECOND"));
            let both = it.reply(both);
            it.act.world.restart(d, 200 * MS);
            let lone = it.reply(lone);
            it.restore(filter);
            it.act.world.servers[next].read_slow_us = 0;
            ensure(!both.ends_with(&format!(";{lone}")))?;
            it.wait(4 * NOTICE_US);
            it.expect(next, "get SECOND", &(3 * round + 3).to_string())
        })
    };
    check(scenario, &[WideRule::LateParts]);
}

#[test]
fn a_listing_after_the_reply_has_the_new_key() {
    let scenario: Scenario = |it, [a, ..]| {
        let filter = it.commit(BOTH)?;
        let partition =
            it.act.world.latest_record().unwrap().ring.partition_of(it.second.as_bytes());
        // The key is not in the first partition of the page.
        let range = it.act.world.range_around(partition, 99);
        ensure(range.from.0 < partition)?;
        let look = it.plain(a, "", Action::Keys(Box::new(range)));
        it.wait(MOMENT_US);
        it.restore(filter);
        ensure(matches!(it.act.outcome(look), Some(Outcome::Keys(page)) if page.keys.len() == 1))
    };
    check(scenario, &[WideRule::ListingsWait]);
}

#[test]
fn a_plain_write_after_the_reply_wins() {
    let scenario: Scenario = |it, [a, ..]| {
        let filter = it.commit("mset HOME 1 SECOND 1")?;
        let put = Action::Put { value: Draft::new(b"7"), expiry: Expiry::Never, context: None };
        it.plain(a, "SECOND", put);
        it.wait(MOMENT_US);
        it.restore(filter);
        it.ends_with("1;7")
    };
    check(scenario, &[WideRule::Merge]);
}

#[test]
fn a_step_runs_again_if_a_key_changes_before_its_part_arrives() {
    let scenario: Scenario = |it, [.., d, _]| {
        let (look, filter) = it.prepare_home(BOTH);
        it.expect(d, "incr SECOND", "1")?;
        it.restore(filter);
        it.ends_as(look, "1;2")?;
        it.ends_with("1;2")
    };
    check(scenario, &[WideRule::Unchanged, WideRule::AllParts]);
}

#[test]
fn a_step_does_not_bring_back_a_key_that_expires_before_its_part_arrives() {
    let scenario: Scenario = |it, [.., d, _]| {
        it.expect(d, "set SECOND 5 px 30", "OK")?;
        let (look, filter) = it.prepare_home("incr HOME;persist SECOND");
        it.expect(d, "get SECOND", "")?;
        it.restore(filter);
        it.ends_as(look, "1;0")
    };
    check(scenario, &[WideRule::Unexpired]);
}

#[test]
fn the_owners_finish_the_last_part_of_a_coordinator_that_has_crashed() {
    let scenario: Scenario = |it, [_, _, c, _, e]| {
        it.commit(BOTH)?;
        it.wait(MOMENT_US);
        it.act.world.crash_now(c, true);
        it.expect(e, "get SECOND", "1")?;
        it.ends_with("1;1")
    };
    check(scenario, &[WideRule::Remember, WideRule::Resolve]);
}

#[test]
fn a_recovery_does_not_abort_a_step_because_a_group_is_silent() {
    let scenario: Scenario = |it, [a, b, c, ..]| {
        it.commit(BOTH)?;
        it.wait(MOMENT_US);
        it.split(&[a, b, c], Cut::Lose);
        it.act.world.crash_now(c, true);
        it.wait(4 * NOTICE_US);
        it.ends_with("1;1")
    };
    check(scenario, &[WideRule::NoTimeout]);
}

#[test]
fn a_part_is_not_prepared_after_its_step_was_aborted() {
    let scenario: Scenario = |it, [a, _, c, ..]| {
        let (look, filter) = it.prepare_home(BOTH);
        it.pause(c, true);
        ensure(it.act.world.run_until(900 * MS, |world| !has_part(world, a)))?;
        it.restore(filter);
        it.pause(c, false);
        it.ends_as(look, "1;1")?;
        it.ends_with("1;1")
    };
    check(scenario, &[WideRule::AbortRecord]);
}

#[test]
fn a_split_does_not_keep_the_keys_of_a_part_locked() {
    let scenario: Scenario = |it, [a, b, c, _, e]| {
        it.commit(BOTH)?;
        it.split(&[a, b, c], Cut::Lose);
        it.act.world.crash_now(c, true);
        it.wait(NOTICE_US);
        it.expect(e, "incrby SECOND 10", "10")?;
        it.ends_with("1;11")
    };
    check(scenario, &[WideRule::Suspend]);
}

#[test]
fn a_part_delivers_its_writes_once_although_its_group_is_divided() {
    let scenario: Scenario = |it, [_, b, c, d, e]| {
        let owners = it.owners(&it.second);
        let keys = (0..9_999).map(|at| format!("k{at}")).filter(|key| it.owners(key) == owners);
        let keys: Vec<String> = keys.take(24).collect();
        let each = |name: &str| keys.iter().map(|key| format!("{name} {key}")).collect::<Vec<_>>();
        // The coordinator keeps trying, so no owner recovers the step.
        it.act.timeout_ms = Some(60_000);
        it.commit(&format!("incr HOME;{}", each("incr").join(";")))?;
        it.act.timeout_ms = None;
        it.lose(Kind::Submit, &it.nodes.map(|node| (c, node)));
        for node in [d, e] {
            let id = it.act.world.servers[node].id();
            it.act.world.hand(b, Input::ChangeRing(Change::Leave(id)));
        }
        it.wait(20 * NOTICE_US);
        ensure(it.act.world.latest_record().is_some_and(|record| record.next.is_some()))?;
        it.ends_with("1;")?;
        it.expect(b, &each("get").join(";"), &vec!["1"; keys.len()].join(";"))
    };
    check(scenario, &[WideRule::MovesWait]);
}

#[test]
fn the_tombstone_of_a_part_outlives_the_longest_lifetime_while_an_owner_is_down() {
    let scenario: Scenario = |it, [_, _, c, d, e]| {
        // Only the limit of a new namespace bounds its tombstones at once.
        let made = it.act.world.latest_record().unwrap().version + 1;
        it.define(Namespace {
            max_ttl_ms: Some(1_000),
            made,
            sloppy: true,
            ..Namespace::new("brief")
        });
        it.act.world.crash_now(e, true);
        it.wait(NOTICE_US);
        it.expect(c, "set HOME 1 px 900;set SECOND 1 px 900", "OK;OK")?;
        it.wait(80 * NOTICE_US);
        let keys = it.act.world.servers[d].disk.all(Family::Data).map(|(key, _)| key);
        let is_ours = |key: &[u8]| keyspace::place_of(key).unwrap().0.namespace == it.act.namespace;
        ensure(keys.filter(|key| is_ours(key)).map(|key| keyspace::is_hidden(&key)).eq([true]))
    };
    check(scenario, &[]);
}
