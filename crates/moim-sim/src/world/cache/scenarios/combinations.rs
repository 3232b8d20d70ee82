//! Scenarios for eviction together with a change of the policy, and with the locks of wide steps.

use moim_node::api::Expiry;
use moim_node::namespace::{Namespace, Slots, WhenFull};

use super::{LIMIT, check};
use crate::check::cached::Call::{Delete, Read, Revise, Set};
use crate::world::cache::clients::{Type, put, transaction};
use crate::world::cache::{Act, MS, Verdict};
use crate::world::kinds::Kind;

/// Stops eviction while the owner with the latest eviction time is down, and creates keys before it returns.
fn create_after_switch(act: &mut Act<'_>, [a, b, c]: [usize; 3], restarts: bool) -> Verdict {
    let [old, deleted] = [(); 2].map(|()| act.new_key(Type::Text));
    act.evict_at(&[a], old, 0);
    act.ask(a, deleted, Delete)?;
    act.lose(Kind::Limits);
    act.evict_at(&[c], old, 0);
    act.stop(c);
    act.world.network.calm();
    act.policy.when_full = WhenFull::Reject;
    act.define()?;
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
    check(&[], |act, [a, b, _]| {
        act.create(Namespace { slots: Slots::ByKey, ..act.policy.clone() })?;
        act.wait(1_000 * MS);
        let [locked, other] = [Type::WideCounter, Type::Plain].map(|kind| act.new_key(kind));
        act.ask(a, locked, Revise)?;
        act.world.network.delay_by(|it| if Kind::Accept.has(it) { 100 * MS } else { 0 });
        let (id, name) = (act.policy.id(), act.keys[locked].name.clone());
        act.send(
            a,
            id,
            name.clone(),
            transaction(&["set other0 1".to_owned(), format!("del {name}")]),
        );
        act.wait(150 * MS);
        // A plain write is stored although its key is locked.
        let value = vec![b'.'; 2 * usize::try_from(LIMIT).unwrap()];
        act.send(b, id, name, put(&value, Expiry::Never));
        act.wait(30 * MS);
        assert!(act.usage(b).stored_bytes > 2 * LIMIT, "the key was not locked");
        act.wait(3_000 * MS);
        act.ask(b, other, Set)?;
        act.ask(b, locked, Read).map(drop)
    });
}
