//! Writes that arrive late, and locks or records that are lost.

use moim_core::object::Draft;
use moim_protocol::Input;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::message::Message;
use moim_protocol::recovery::RecoveryRequest;
use moim_protocol::rule::WideRule;

use super::{
    BOTH, Cut, Kind, MOMENT_US, MS, NOTICE_US, Scenario, Scene, Verdict, check, check_available,
    ensure,
};

/// Commits `late`, and splits the network before the slot of `SECOND` has its writes. That side then runs `meanwhile`.
fn deliver_late(it: &mut Scene<'_>, [before, late, meanwhile]: [&str; 3]) -> Verdict {
    let [a, b, c, d, last] = it.nodes;
    it.succeed(last, before)?;
    it.stall(&format!("{BOTH};{late}"), d, "SECOND");
    it.expect(a, "get HOME", "1")?;
    it.split(&[a, b, c], Cut::Lose);
    it.act.world.crash_now(c, true);
    it.wait(NOTICE_US);
    it.succeed(last, meanwhile)?;
    it.ends_with("1;1")
}

#[test]
fn a_consumer_group_gets_an_entry_that_arrives_late() {
    let scenario: Scenario = |it, [a, ..]| {
        deliver_late(
            it,
            [
                "xgroup create SECONDx old 0 mkstream;xgroup create SECONDx gone 0",
                "xadd SECONDx 1-1 f late",
                "xadd SECONDx 2-1 f v;xgroup create SECONDx new 0;xgroup destroy SECONDx gone;\
             xreadgroup group old c streams SECONDx >;xreadgroup group new c streams SECONDx >",
            ],
        )?;
        for group in ["old", "new"] {
            let read = format!("xreadgroup group {group} c count 1 streams SECONDx >");
            it.expect(a, &read, &it.named("SECONDx 1-1 f late"))?;
        }
        it.expect(a, "xgroup destroy SECONDx gone;xadd SECONDx 2-* f v", "0;2-2")
    };
    check_available(scenario, &[]);
}

#[test]
fn late_changes_and_deletions_merge_with_newer_changes() {
    let scenario: Scenario = |it, [a, ..]| {
        deliver_late(
            it,
            [
                "incrby SECONDn 10;incrby SECONDz 10;incrby SECONDt 10;incr SECONDe;rpush SECONDl old",
                "getdel SECONDn;getset SECONDz 0;getdel SECONDt;expire SECONDe 9000;setbit SECONDb 1 1;\
             pfadd SECONDp x;rename SECONDl HOMEl",
                "incrby SECONDn 5;incrby SECONDz 5;getdel SECONDt;incrby SECONDt 5;incr SECONDe;\
             setbit SECONDb 2 1;pfadd SECONDp y;rpush SECONDl new",
            ],
        )?;
        it.expect(a, "mget SECONDn SECONDz SECONDt SECONDe;persist SECONDe", "5 5 5 2;1")?;
        it.expect(a, "bitcount SECONDb;pfcount SECONDp", "2;2")?;
        it.expect(a, "lrange HOMEl 0 -1;lrange SECONDl 0 -1", "old;new")
    };
    check_available(scenario, &[]);
}

/// Fills a collection of each type, renames it in a step that arrives late, and adds an element under the old name.
fn rename_late(it: &mut Scene<'_>, length: usize) -> Verdict {
    let [a, .., last] = it.nodes;
    let add = |number: usize| {
        let name = format!("{number:0100}");
        format!(
            "rpush SECONDl {name};sadd SECONDs {name};zadd SECONDz {number} {name};hset SECONDh {name} v;\
             hexpire SECONDh 9000 fields 1 {name};hset SECONDe {name} v;xadd SECONDx 1-{} f {name}",
            number + number % 2 * 1_000
        )
    };
    it.succeed(last, &(1..length).map(|it| add(2 * it)).collect::<Vec<_>>().join(";"))?;
    it.succeed(last, &add(2 * length))?;
    let renames = ["l", "s", "z", "h", "e", "x"].map(|it| format!("rename SECOND{it} HOME{it}"));
    let new = format!("{:0100}", length + 1);
    let meanwhile = format!("{};hdel SECONDe {new}", add(length + 1));
    deliver_late(it, ["xgroup create SECONDx g 0", &renames.join(";"), &meanwhile])?;
    let lengths = "llen @l;scard @s;zcard @z;hlen @h;xlen @x;hlen @e";
    it.expect(a, &lengths.replace('@', "HOME"), &vec![length.to_string(); 6].join(";"))?;
    it.expect(a, &lengths.replace('@', "SECOND"), "1;1;1;1;1;0")?;
    it.expect(
        a,
        "lrange SECONDl 0 -1;sscan SECONDs 0;zrange SECONDz 0 -1;hscan SECONDh 0;exists SECONDe",
        &format!("{new};0 {new};{new};0 {new} v;0"),
    )?;
    let entry = it.named(&format!("SECONDx 1-{} f {new}", length + 1_001));
    it.expect(a, "xreadgroup group g c streams SECONDx >", &entry)?;
    it.expect(a, &format!("hpersist SECONDh fields 1 {new};zrem SECONDz {new}"), "1;1")?;
    it.act.world.damaged_pages().map_or(Ok(()), Err)
}

#[test]
fn a_late_rename_leaves_only_newer_elements() {
    check_available(|it, _| rename_late(it, 2), &[]);
}

#[test]
fn a_late_rename_of_paged_collections_leaves_only_newer_elements() {
    check_available(|it, _| rename_late(it, 100), &[]);
}

/// A client sees the step's write of `HOME`. It then sets `SECOND`, whose leader has already read that key for the step.
fn set_during_delivery(it: &mut Scene<'_>, commands: &str) -> Verdict {
    let [a, b, c, d, last] = it.nodes;
    let advance_clock = |it: &mut Scene<'_>, node: usize| {
        it.act.world.servers[node].clock.set(it.act.world.now_us, 2_000);
    };
    advance_clock(it, c);
    let (_, requests) = it.stall(commands, d, "SECOND");
    it.expect(b, "get HOME", "1")?;
    advance_clock(it, d);
    let votes = it.lose(Kind::Accept, &[(d, a), (d, b), (d, c), (d, last)]);
    it.restore(requests);
    it.wait(300 * MS);
    let put = Action::Put { value: Draft::new(b"7"), expiry: Expiry::Never, context: None };
    let set = it.plain(b, "SECOND", put);
    it.wait(MOMENT_US);
    it.restore(votes);
    it.ends_as(set, "")?;
    it.ends_with("1;7")
}

#[test]
fn a_plain_write_from_a_slow_clock_replaces_a_committed_write() {
    check_available(|it, _| set_during_delivery(it, "mset HOME 1 SECOND 1"), &[]);
    check_available(|it, _| set_during_delivery(it, "incr HOME;del SECOND;sadd SECOND x"), &[]);
}

/// A merging step sets no latches, so the plain write does not wait for the delivery.
#[test]
fn a_plain_write_from_a_slow_clock_replaces_a_committed_write_of_a_merging_step() {
    let scenario: Scenario = |it, [a, _, c, d, e]| {
        it.let_steps_merge();
        for node in [c, d] {
            it.act.world.servers[node].clock.set(it.act.world.now_us, 2_000);
        }
        it.begin(c, "mset HOME 1 SECOND 1");
        it.await_lock(d, "SECOND");
        it.act.world.network.delay_by(|message| {
            let delivers = matches!(message, Message::AtomicWrite(_)) && {
                let text = format!("{message:?}");
                text.contains("{s") && !text.contains("{h}")
            };
            if delivers { 300 * MS } else { 0 }
        });
        it.wait(MOMENT_US);
        it.expect(a, "get HOME", "1")?;
        // E does not own `HOME`, so it has not seen the step's timestamp.
        let filter = it.lose(Kind::Write, &[(e, d)]);
        let put = Action::Put { value: Draft::new(b"7"), expiry: Expiry::Never, context: None };
        let set = it.plain(e, "SECOND", put);
        it.wait(5 * MOMENT_US);
        it.restore(filter);
        it.ends_as(set, "")?;
        it.act.world.network.delay_by(|_| 0);
        it.ends_with("1;7")
    };
    check_available(scenario, &[WideRule::SetAgain]);
}

#[test]
fn a_merging_step_arrives_whole_although_its_coordinator_and_a_lock_are_lost() {
    let scenario: Scenario = |it, [a, b, c, d, e]| {
        it.act.w = None;
        it.let_steps_merge();
        it.expect(a, "mset HOME 5 SECOND 5", "OK")?;
        it.wait(NOTICE_US);
        // Only D gets the lock.
        it.lose(Kind::Write, &[(d, a), (d, b), (d, c), (d, e)]);
        it.begin(c, BOTH);
        it.await_lock(d, "SECOND");
        it.lose(Kind::Forward, &[(c, d)]);
        it.wait(MOMENT_US);
        it.expect(a, "get HOME", "6")?;
        it.act.world.crash_now(c, true);
        it.act.world.crash_now(d, true);
        it.act.world.servers[d].disk.replace(crate::world::disk::Disk::default());
        it.ends_with("6;6")
    };
    check_available(scenario, &[WideRule::Redeliver]);
}

#[test]
fn a_forced_recovery_lists_the_keys_of_a_step_whose_record_is_lost() {
    let scenario: Scenario = |it, [a, b, c, d, _]| {
        it.stall("incr HOME;incr SECONDx;incr SECONDy", d, "SECOND");
        for node in [a, b, c] {
            it.act.world.crash_now(node, true);
        }
        it.wait(20 * NOTICE_US);
        ensure(it.act.world.warnings.is_empty())?;
        it.act
            .world
            .hand(d, Input::Recover(RecoveryRequest { id: 1, is_dry_run: false, lost: None }));
        ensure(it.act.world.run_until(60_000 * MS, |world| !world.warnings.is_empty()))?;
        ensure(it.act.world.warnings[0].ends_with(&it.named(": SECONDx SECONDy")))?;
        it.expect(d, "incr SECONDx", "1")
    };
    check(scenario, &[]);
}

#[test]
fn the_owners_deliver_and_remove_a_large_record() {
    let scenario: Scenario = |it, [a, _, c, d, _]| {
        let value = "x".repeat(2_000);
        it.expect(a, &format!("mset HOME 0 SECONDx {value}"), "OK")?;
        it.wait(NOTICE_US);
        it.stall(&format!("mset HOME 1 SECOND {value}"), d, "SECOND");
        it.act.world.crash_now(c, true);
        it.ends_with(&format!("1;{value}"))
    };
    check_available(scenario, &[]);
}
