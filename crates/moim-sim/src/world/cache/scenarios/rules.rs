//! For each rule of eviction, a history that goes wrong without it.

use moim_core::quorum::Level;
use moim_protocol::Input;
use moim_protocol::exchange::{Answer, Repair};
use moim_protocol::membership::Change;
use moim_protocol::message::Message;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::{EvictionRule as Rule, Safeguard};

use super::{check, check_safeguard};
use crate::check::Property;
use crate::check::cached::Call::{Delete, Read, Revise, Set};
use crate::world::World;
use crate::world::cache::clients::Type;
use crate::world::cache::{Act, MS, Variant, Verdict};
use crate::world::disk::Disk;
use crate::world::kinds::Kind;

impl Act<'_> {
    /// Writes a new key to all owners. Afterwards no owner hears of another's evictions, and no repair runs.
    fn write_and_freeze(&mut self, node: usize, kind: Type) -> Result<usize, (Property, String)> {
        let key = self.new_key(kind);
        self.ask(node, key, if kind == Type::Hash { Revise } else { Set })?;
        self.wait(100 * MS);
        self.lose(Kind::Limits);
        self.lose(Kind::Exchange);
        Ok(key)
    }

    /// Leaves an old value on `c`. The others get its successor, and evict it if it is `age_ms` old.
    fn evict_successor(
        &mut self,
        [a, b, c]: [usize; 3],
        age_ms: u32,
    ) -> Result<usize, (Property, String)> {
        let key = self.write_and_freeze(a, Type::Plain)?;
        self.ask_without(a, &[c], key, Set)?;
        self.evict_at(&[a, b], key, age_ms);
        Ok(key)
    }

    fn replace_disk(&mut self, node: usize) {
        self.stop(node);
        self.world.servers[node].disk.replace(Disk::default());
        self.world.start(node);
    }

    fn set_clock_ahead(&mut self, node: usize) {
        let now_us = self.world.now_us;
        self.world.servers[node].clock.set(now_us, 2_000);
    }
}

fn slow_votes(message: &Message) -> u64 {
    if Kind::Accept.has(message) { 150 * MS } else { 0 }
}

#[test]
fn a_read_does_not_return_the_predecessor_of_an_evicted_value_after_restarts() {
    check(&[Rule::Read, Rule::SameBatch], |act, [a, b, c]| {
        let key = act.evict_successor([a, b, c], 0)?;
        let filter = act.lose(Kind::Plain);
        for node in [a, b] {
            act.stop(node);
            act.start_and_wait(node);
        }
        act.world.network.unfilter(filter);
        act.ask_without(a, &[b], key, Read).map(drop)
    });
}

#[test]
fn repair_removes_the_predecessor_of_an_evicted_value() {
    check(&[Rule::Join, Rule::Repair], |act, owners| {
        act.evict_successor(owners, 0)?;
        act.world.network.calm();
        act.wait(8_000 * MS);
        act.world.tree_difference().map_or(Ok(()), |what| Err((Property::TreesAgree, what)))
    });
}

#[test]
fn a_value_that_is_newer_than_the_eviction_time_stays() {
    check(&[Rule::Covered], |act, [a, b, c]| {
        let key = act.evict_successor([a, b, c], 1_000)?;
        act.ask_without(a, &[b], key, Read).map(drop)
    });
}

/// Replaces and evicts a text while an append to that text is on its way to the other owners.
fn revise_late(act: &mut Act<'_>, [a, b, c]: [usize; 3], delay: fn(&Message) -> u64) -> Verdict {
    let key = act.write_and_freeze(a, Type::Text)?;
    act.ask(a, key, Revise)?;
    act.wait(20 * MS);
    act.world.network.delay_by(delay);
    act.set_clock_ahead(a);
    act.begin(a, key, Revise);
    act.wait(20 * MS);
    act.world.network.delay_by(|_| 0);
    act.ask(b, key, Set)?;
    act.wait(20 * MS);
    act.evict_at(&[b, c], key, 0);
    act.wait(500 * MS);
    act.ask_without(b, &[a], key, Read).map(drop)
}

#[test]
fn a_late_revision_does_not_bring_back_its_replaced_base() {
    check(&[], |act, owners| revise_late(act, owners, slow_votes));
}

/// The owners do not vote on a merging step, so only the eviction time can reject its write.
#[test]
fn a_late_merging_revision_does_not_bring_back_its_replaced_base() {
    check(&[Rule::ByBase], |act, _| {
        let owners = act.let_steps_merge()?;
        revise_late(act, owners, |message| {
            let is_write = Kind::Write.has(message) || matches!(message, Message::AtomicWrite(_));
            if is_write { 150 * MS } else { 0 }
        })
    });
}

#[test]
fn a_write_from_a_slow_clock_survives_an_earlier_eviction() {
    check(&[Rule::Restamp], |act, [a, b, c]| {
        let key = act.write_and_freeze(a, Type::Plain)?;
        act.set_clock_ahead(a);
        act.set_clock_ahead(b);
        act.evict_at(&[a, b], key, 0);
        act.ask(c, key, Set)?;
        act.expect_hit(a, key)
    });
}

/// The silent owner may have served the value, and may have a later change. With a later timestamp the value would replace it.
#[test]
fn a_write_that_meets_an_eviction_and_a_silent_owner_becomes_a_deletion() {
    check_safeguard(Safeguard::EvictedRestamp, |act, [a, b, c]| {
        let key = act.write_and_freeze(a, Type::Plain)?;
        act.set_clock_ahead(b);
        act.evict_at(&[b], key, 0);
        act.stop(c);
        act.ask(a, key, Set)?;
        let is_hit = act.expect_hit(a, key).is_ok();
        act.start_and_wait(c);
        if is_hit {
            return Err((Property::EvictionsOnlyDelete, "the value was restamped".to_owned()));
        }
        Ok(())
    });
}

#[test]
fn a_cache_keeps_its_keys_if_its_owners_restart_during_a_ring_change() {
    check_safeguard(Safeguard::RejoinFirst, |act, [a, b, c]| {
        act.policy.n = 2.into();
        act.define()?;
        act.wait(5_000 * MS);
        let key = act.write_and_freeze(a, Type::Plain)?;
        act.policy.n = 3.into();
        act.world.hand(a, Input::ChangeRing(Change::Define(Box::new(act.policy.clone()))));
        act.wait(1_000 * MS);
        act.stop(a);
        act.stop(b);
        act.world.network.calm();
        act.wait(6_000 * MS);
        // Each owner waits for the other to confirm that its disk is current.
        act.world.walled_off.insert(b);
        act.world.start(a);
        act.wait(600 * MS);
        act.world.walled_off.insert(c);
        act.world.start(b);
        act.wait(600 * MS);
        act.world.walled_off.clear();
        assert!(act.world.run_until(60_000 * MS, World::is_ready), "{}", act.world.unready());
        act.wait(5_000 * MS);
        act.expect_hit(c, key)
    });
}

#[test]
fn a_key_stays_absent_after_a_miss() {
    check(&[Rule::WriteBack], |act, [a, b, c]| {
        let key = act.write_and_freeze(a, Type::Plain)?;
        act.evict_at(&[a], key, 0);
        act.world
            .network
            .delay_by(|it| if matches!(it, Message::Write { .. }) { 200 * MS } else { 0 });
        act.ask(a, key, Read)?;
        act.ask_without(b, &[a], key, Read)?;
        act.ask(c, key, Read).map(drop)
    });
}

/// Evicts a hash and creates it again while `c` is down with the old one.
fn create_hash_again(act: &mut Act<'_>, [a, b, c]: [usize; 3]) -> Verdict {
    let key = act.write_and_freeze(a, Type::Hash)?;
    act.stop(c);
    act.evict_at(&[a, b], key, 0);
    act.ask(a, key, Revise)?;
    act.start_and_wait(c);
    act.ask_without(a, &[b], key, Read).map(drop)
}

#[test]
fn a_new_hash_does_not_merge_with_the_evicted_one() {
    check(&[], create_hash_again);
}

/// A merging step joins the copies that it reads, so it meets the evicted hash.
#[test]
fn a_new_hash_of_a_merging_step_does_not_merge_with_the_evicted_one() {
    check(&[Rule::Mark], |act, _| {
        let owners = act.let_steps_merge()?;
        create_hash_again(act, owners)
    });
}

#[test]
fn a_tombstone_that_only_looks_stable_is_kept() {
    check(&[Rule::Forget], |act, [a, b, c]| {
        let key = act.new_key(Type::Plain);
        act.ask(a, key, Set)?;
        let written_ms = act.world.wall_ms(a);
        while act.world.nodes().any(|it| it.stability_view().until_ms < Some(written_ms + 100)) {
            act.wait(1_000 * MS);
        }
        act.write_and_freeze(a, Type::Plain)?;
        act.evict_at(&[a], key, u32::try_from(act.world.wall_ms(a) - written_ms).unwrap());
        act.ask_without(a, &[c], key, Read)?;
        // Without the tombstone, only the detection of leftovers would hide the value on `c`.
        let stored_bytes = act.usage(b).stored_bytes;
        act.wait(4_000 * MS);
        if act.usage(b).stored_bytes < stored_bytes {
            return Err((Property::EvictionsOnlyDelete, "the tombstone was forgotten".to_owned()));
        }
        act.ask_without(b, &[a], key, Read).map(drop)
    });
}

#[test]
fn a_slow_read_does_not_undo_a_deletion() {
    check(&[Rule::NoRewrite], |act, [a, b, _]| {
        let key = act.write_and_freeze(a, Type::Plain)?;
        act.world
            .network
            .delay_by(|it| if matches!(it, Message::ReadReply { .. }) { 100 * MS } else { 0 });
        act.begin(a, key, Read);
        act.wait(5 * MS);
        act.ask(b, key, Delete)?;
        act.wait(500 * MS);
        Ok(())
    });
}

/// Refills `a` from `b` and then from `c`. If `is_pushed`, the old value arrives while `a` waits for the times of `b`.
fn refill(act: &mut Act<'_>, [a, b, c]: [usize; 3], is_pushed: bool) -> Verdict {
    let key = act.evict_successor([a, b, c], 0)?;
    act.stop(c);
    act.world.network.calm();
    act.lose(Kind::Limits);
    act.world.network.filter(vec![(b, a), (b, c), (c, b)], Kind::Exchange);
    act.world.network.delay_by(|it| {
        if matches!(it, Message::ExchangeReply { result: Ok(Answer::EvictionTimes(times)), .. } if !times.is_empty()) { 4_500 * MS } else { 0 }
    });
    act.replace_disk(a);
    act.wait(if is_pushed { 1_500 * MS } else { 12_000 * MS });
    act.world.start(c);
    if is_pushed {
        act.wait(1_500 * MS);
        act.world.hand(c, Input::Repair(Repair::default()));
    }
    assert!(act.world.run_until(60_000 * MS, World::is_ready), "{}", act.world.unready());
    act.lose(Kind::Exchange);
    act.ask_without(a, &[b], key, Read).map(drop)
}

#[test]
fn a_refilled_owner_knows_the_evictions_of_its_source() {
    check(&[Rule::Inherit], |act, owners| refill(act, owners, false));
    check(&[Rule::InheritFirst], |act, owners| refill(act, owners, true));
}

#[test]
fn the_predecessor_of_a_lost_write_does_not_stay() {
    check(&[Rule::Empty], |act, [a, b, c]| {
        (act.variant, act.policy.r, act.policy.w) =
            (Variant::Weak, Level::Count(1), Level::Count(1));
        act.define()?;
        let key = act.write_and_freeze(a, Type::Plain)?;
        act.ask_without(a, &[b, c], key, Set)?;
        act.replace_disk(a);
        act.world.network.calm();
        act.converge()
    });
}

/// Keys are written while `away` is down, and are then read while the cache turns over.
fn come_back(act: &mut Act<'_>, away: usize, client: usize) -> Verdict {
    act.flood_values(client, 60);
    act.stop(away);
    let hot = [(); 3].map(|()| act.new_key(Type::Plain));
    for round in 0..15 {
        if round == 13 {
            act.lose(Kind::Exchange);
            act.start_and_wait(away);
        }
        for key in hot {
            act.ask_without(client, &[away], key, if round == 0 { Set } else { Read })?;
        }
        act.wait(110 * MS);
        act.flood_values(client, if round < 14 { 7 } else { 0 });
    }
    act.world.network.calm();
    act.converge()?;
    hot.into_iter().try_for_each(|key| act.expect_hit(away, key))
}

/// The eviction order is approximate, so this tiny cache keeps all three keys with about half of
/// the seeds. Without the rule it keeps them with none.
#[test]
fn keys_that_are_read_survive_the_return_of_an_owner() {
    let survives = |scenario: super::Scenario, mutation| {
        (1..=6).any(|seed| super::play_seed(seed, scenario, mutation).is_ok())
    };
    assert!(survives(|act, [a, b, _]| come_back(act, a, b), None));
    let last_returns: super::Scenario = |act, [a, _, c]| come_back(act, c, a);
    assert!(survives(last_returns, None));
    assert!(!survives(last_returns, Some(Mutation::Evicting(Rule::Behind))));
}

/// Fills the cache beyond its limit while the votes on a step that creates a key are slow.
fn evict_during_step(act: &mut Act<'_>, [a, ..]: [usize; 3]) -> Verdict {
    let [first, second] = [(); 2].map(|()| act.new_key(Type::Counter));
    act.ask(a, first, Revise)?;
    while act.usage(a).stored_bytes + 300 < super::LIMIT {
        act.flood_values(a, 1);
    }
    act.world.network.delay_by(slow_votes);
    act.begin(a, second, Revise);
    act.wait(30 * MS);
    act.flood_values(a, 2);
    act.wait(1_000 * MS);
    assert!(act.usage(a).own.evictions > 0);
    act.expect_hit(a, second)
}

#[test]
fn the_hand_waits_for_a_step_that_creates_a_key() {
    check(&[], evict_during_step);
}

/// The owners do not compare the reads of such a step when they vote, so they miss the eviction.
#[test]
fn the_hand_waits_for_a_step_that_reads_all_copies() {
    check(&[Rule::Steps], |act, _| {
        act.create(Namespace { r: Level::All, ..act.policy.clone() })?;
        act.wait(2_500 * MS);
        let owners = act.owners();
        evict_during_step(act, owners)
    });
}
