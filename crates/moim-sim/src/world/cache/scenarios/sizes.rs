//! Scenarios for the size of a namespace: floods, changes of the settings, `reject`, and recounts.

use moim_protocol::Outcome;
use moim_protocol::api::Failure;
use moim_protocol::namespace::{Conflict, Namespace, Slots, WhenFull};

use super::{LIMIT, check};
use crate::check::cached::Call;
use crate::world::cache::clients::{Flood, Type, transaction};
use crate::world::cache::{Act, MS, Variant};

impl Act<'_> {
    /// Runs a command on one key. Returns false if the namespace is full.
    fn is_accepted(&mut self, node: usize, command: &str) -> bool {
        let key = command.split(' ').nth(1).unwrap().to_owned();
        let look = self.send(node, self.policy.id(), key, transaction(&[command.to_owned()]));
        assert!(self.world.run_until(5_000 * MS, |it| it.looked.contains_key(&look)));
        match self.world.looked.remove(&look).unwrap() {
            Outcome::Ran(_) => true,
            Outcome::Failed(Failure::NamespaceFull(_)) => false,
            other => panic!("{command}: {other:?}"),
        }
    }

    fn wait_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let until_us = self.world.now_us + 120_000 * MS;
        while !is_done(self) {
            assert!(self.world.now_us < until_us, "{:?}", self.usage(0));
            self.wait(500 * MS);
        }
    }

    fn restart_all(&mut self) {
        for node in 0..3 {
            self.stop(node);
            self.start_and_wait(node);
        }
    }
}

#[test]
fn floods_stay_bounded_and_succeed_while_a_member_is_down() {
    check(&[], |act, [a, b, c]| {
        act.create(Namespace { slots: Slots::ByKey, ..act.policy.clone() })?;
        act.stop(a);
        for flood in Flood::ALL {
            for _ in 0..400 {
                act.flood(b, flood);
                act.wait(5 * MS);
                assert!(
                    act.usage(b).stored_bytes.max(act.usage(c).stored_bytes) < LIMIT * 3 / 2,
                    "{flood:?}"
                );
            }
        }
        assert_eq!(act.failed_floods, 0);
        act.audit()
    });
}

#[test]
fn a_lower_limit_shrinks_a_cache_while_it_serves() {
    check(&[], |act, [a, b, _]| {
        act.flood_values(a, 60);
        act.policy.max_bytes = Some(LIMIT / 4);
        act.define()?;
        act.flood_values(b, 30);
        act.wait(1_000 * MS);
        assert_eq!(act.failed_floods, 0);
        assert!((LIMIT / 5..=LIMIT / 4).contains(&act.usage(b).bytes), "{:?}", act.usage(b));
        Ok(())
    });
}

#[test]
fn a_cache_accepts_writes_after_a_restart_in_the_middle_of_shrinking() {
    check(&[], |act, owners @ [a, b, _]| {
        act.policy.max_bytes = Some(10 * LIMIT);
        act.define()?;
        act.flood_values(a, 400);
        act.policy.max_bytes = Some(LIMIT);
        act.define()?;
        act.world.common.options.sweep_page_keys = 1;
        for node in owners {
            act.world.crash_now(node, false);
            act.world.servers[node].disk_slow_us = 50 * MS;
        }
        act.wait(3_000 * MS);
        for node in owners {
            act.world.start(node);
        }
        act.wait(1_500 * MS);
        let key = act.new_key(Type::Plain);
        act.ask(b, key, Call::Set)?;
        assert!(
            owners.iter().all(|&it| act.usage(it).stored_bytes > 2 * LIMIT),
            "it has shrunk too soon"
        );
        act.audit()
    });
}

#[test]
fn garbage_goes_below_the_limit_and_eviction_times_go_after_a_switch_to_reject() {
    check(&[], |act, [a, b, _]| {
        act.variant = Variant::NeverFull;
        let key = act.new_key(Type::Plain);
        act.ask(a, key, Call::Set)?;
        let bytes = act.usage(a).stored_bytes;
        act.flood(b, Flood::Deletions);
        act.flood(b, Flood::ShortLives);
        act.wait(100 * MS);
        act.wait_until(|act| (0..3).all(|it| act.usage(it).stored_bytes == bytes));
        assert!(act.world.nodes().all(|it| it.eviction_times().len() == 1));
        act.policy.when_full = WhenFull::Reject;
        act.define()?;
        act.wait_until(|act| act.world.nodes().all(|it| it.eviction_times().is_empty()));
        Ok(())
    });
}

#[test]
fn every_kind_of_namespace_rejects_new_data_until_keys_are_deleted() {
    check(&[], |act, [a, b, _]| {
        let lww =
            Namespace { when_full: WhenFull::Reject, max_bytes: Some(1_000), ..act.policy.clone() };
        let siblings =
            Namespace { conflict: Conflict::Siblings, slots: Slots::ByKey, ..lww.clone() };
        for policy in [lww.clone(), siblings, lww.consistent()] {
            act.create(policy)?;
            assert!(
                act.is_accepted(a, "set small value")
                    && act.is_accepted(a, &format!("set large {}", ".".repeat(900)))
            );
            // The owners of a consistent group then delete a key that they have not cached.
            act.restart_all();
            act.wait(1_000 * MS);
            assert_eq!((act.usage(b).keys, act.usage(b).bytes), (2, 74 + 969));
            assert!(!act.is_accepted(b, "append small more") && act.is_accepted(b, "get small"));
            act.flood_values(b, 1);
            assert_eq!(act.usage(b).own.rejections, 2);
            assert!(act.is_accepted(b, "del large"));
            act.wait(2_000 * MS);
            assert_eq!((act.usage(b).keys, act.usage(b).bytes), (1, 74));
            assert!(act.is_accepted(b, "append small more"));
        }
        Ok(())
    });
}

#[test]
fn existing_keys_are_counted_while_they_are_written() {
    check(&[], |act, [a, b, _]| {
        act.create(Namespace { slots: Slots::ByKey, max_bytes: None, ..act.policy.clone() })?;
        let write = |act: &mut Act<'_>| {
            let (key, length) = (act.random.index(150), act.random.index(50));
            assert!(
                act.is_accepted(b, &format!("set {{{}}}{key} .{}", key % 4, ".".repeat(length)))
            );
        };
        (0..200).for_each(|_| write(act));
        act.stop(a);
        // Without these rows, the disk is like one of feature level 2.
        let disk = &mut act.world.servers[a].disk;
        let rows = disk
            .all(moim_storage::Family::Trees)
            .filter(|(key, _)| key.len() == 15 || key == "counted" || key.starts_with(b"j"));
        let mut batch: Vec<_> = rows
            .map(|(key, _)| moim_storage::Write::Delete {
                family: moim_storage::Family::Trees,
                key,
            })
            .collect();
        let trees = disk.trees().into_trees();
        for partition in (0..moim_core::ring::SLOTS).filter_map(moim_protocol::keyspace::partition)
        {
            batch.extend(moim_protocol::keyspace::cell_writes(trees.cells_of(partition)));
        }
        disk.commit(moim_protocol::api::BatchId(0), batch);
        assert!(disk.begin_sync() && disk.end_sync().is_some());
        act.world.common.options.sweep_page_keys = 1;
        for _ in 0..2 {
            act.start_and_wait(a);
            (0..100).for_each(|_| write(act));
            act.stop(a);
        }
        act.audit()?;
        assert_eq!(act.usage(a).stored_bytes, act.usage(b).stored_bytes);
        Ok(())
    });
}
