//! Scenarios for eviction together with a change of the policy, and with the locks of wide steps.

use moim_core::hidden::Hidden;
use moim_core::quorum::Level;
use moim_core::ring::Slot;
use moim_protocol::api::Expiry;
use moim_protocol::membership::Change;
use moim_protocol::namespace::{Namespace, Slots, WhenFull};
use moim_protocol::{Input, keyspace};

use super::{LIMIT, check};
use crate::check::cached::Call::{Delete, Read, Revise, Set};
use crate::world::World;
use crate::world::cache::clients::{Type, put, transaction};
use crate::world::cache::{Act, MS, Verdict};
use crate::world::kinds::Kind;

impl Act<'_> {
    /// Asks for `reject`, and waits until all running nodes have stopped evicting.
    fn begin_switch(&mut self, node: usize) {
        self.policy.when_full = WhenFull::Reject;
        self.world.hand(node, Input::ChangeRing(Change::Define(Box::new(self.policy.clone()))));
        assert!(self.await_policy(|it| !it.evicts()));
    }

    /// Returns whether the policy passes a test on all running nodes within ten seconds.
    fn await_policy(&mut self, test: fn(&Namespace) -> bool) -> bool {
        let id = self.policy.id();
        self.world.run_until_nodes(10_000 * MS, |world| {
            world.nodes().all(|it| it.namespaces().get(id).is_some_and(test))
        })
    }
}

#[test]
fn an_earlier_eviction_removes_no_change_after_a_switch_to_reject() {
    check(&[], |act, [a, b, c]| {
        let keys = [Type::Text, Type::Counter, Type::Hash, Type::Hash].map(|it| act.new_key(it));
        keys.iter().try_for_each(|&key| act.ask(a, key, Revise).map(drop))?;
        act.wait(100 * MS);
        act.lose(Kind::Limits);
        let exchanges = act.lose(Kind::Exchange);
        // Only `c` evicts, and its eviction time is ahead of the other clocks.
        let now_us = act.world.now_us;
        act.world.servers[c].clock.set(now_us, 2_000);
        for &key in &keys[..3] {
            act.evict_at(&[c], key, 0);
        }
        act.begin_switch(a);
        assert!(!act.await_policy(|it| !it.is_cache()), "the owners have not compared");
        act.world.network.unfilter(exchanges);
        assert!(act.await_policy(|it| !it.is_cache()));
        act.stop(c);
        let changed = keys.map(|key| act.ask(a, key, Revise));
        assert_eq!(changed, [0b10, 0b10, 0b10, 0b11].map(Ok));
        act.start_and_wait(c);
        act.converge()?;
        assert_eq!(keys.map(|key| act.ask(b, key, Read)), changed);
        Ok(())
    });
}

#[test]
fn a_switch_to_reject_waits_for_a_missing_owner_until_it_is_cancelled_or_the_owner_is_removed() {
    check(&[], |act, [a, _, c]| {
        let missing = act.world.servers[c].node.as_ref().unwrap().info().member.node;
        act.stop(c);
        act.begin_switch(a);
        assert!(!act.await_policy(|it| !it.is_cache()));
        let version = act.world.latest_record().unwrap().version;
        act.world.hand(a, Input::ChangeRing(Change::Cancel(version)));
        assert!(act.await_policy(Namespace::evicts));
        assert!(act.world.latest_record().unwrap().next.is_none());
        act.begin_switch(a);
        act.world.hand(a, Input::ChangeRing(Change::Remove(missing)));
        assert!(act.await_policy(|it| !it.is_cache()));
        Ok(())
    });
}

/// Stops eviction while the owner with the latest eviction time is down, and creates keys before it returns.
fn create_after_switch(act: &mut Act<'_>, [a, b, c]: [usize; 3], restarts: bool) -> Verdict {
    let [old, deleted] = [(); 2].map(|()| act.new_key(Type::Text));
    act.evict_at(&[a], old, 0);
    act.ask(a, deleted, Delete)?;
    act.lose(Kind::Limits);
    act.evict_at(&[c], old, 0);
    act.stop(c);
    act.world.network.calm();
    act.begin_switch(a);
    if restarts {
        act.stop(a);
        act.world.start(a);
    }
    act.wait(4_000 * MS);
    let new = [Type::Text, Type::Counter, Type::Hash].map(|kind| act.new_key(kind));
    for key in new.into_iter().chain([deleted]) {
        act.ask(a, key, Revise)?;
    }
    act.start_and_wait(c);
    act.converge()?;
    new.into_iter().chain([deleted]).try_for_each(|key| act.expect_hit(b, key))
}

#[test]
fn a_returning_owner_evicts_no_key_that_was_created_after_a_switch_to_reject() {
    check(&[], |act, owners| create_after_switch(act, owners, false));
    check(&[], |act, owners| create_after_switch(act, owners, true));
}

#[test]
fn a_wide_step_releases_a_key_that_keeps_the_cache_above_its_ceiling() {
    let scenario: super::Scenario = |act, [a, b, _]| {
        // With fenced steps, three nodes would form one group and take no locks.
        act.create(Namespace { slots: Slots::ByKey, w: Level::Count(1), ..act.policy.clone() })?;
        act.wait(1_000 * MS);
        let [locked, other] = [Type::WideCounter, Type::Plain].map(|kind| act.new_key(kind));
        act.ask(a, locked, Revise)?;
        act.world.network.delay_by(|it| if Kind::Plain.has(it) { 100 * MS } else { 0 });
        let (id, name) = (act.policy.id(), act.keys[locked].name.clone());
        act.send(
            a,
            id,
            name.clone(),
            transaction(&["set other0 1".to_owned(), format!("del {name}")]),
        );
        let table = Hidden::Locks.key(Slot::of_key(name.as_bytes()), &[]);
        let partition = act.world.latest_record().unwrap().partition_of(id, &table);
        let table = keyspace::data_key(partition, id, &table);
        let is_locked = |world: &World| {
            world.servers[b].disk.object(&table).is_some_and(|it| it.created_ms(0).is_some())
        };
        assert!(act.world.run_until(2_000 * MS, is_locked), "the step has taken no lock");
        // A plain write is stored although its key is locked.
        let value = vec![b'.'; 2 * usize::try_from(LIMIT).unwrap()];
        act.send(b, id, name, put(&value, Expiry::Never));
        act.wait(30 * MS);
        assert!(act.usage(b).stored_bytes > 2 * LIMIT, "the key was not locked");
        act.world.network.delay_by(|_| 0);
        act.wait(3_000 * MS);
        act.ask(b, other, Set)?;
        act.ask(b, locked, Read).map(drop)
    };
    check(&[], scenario);
}
