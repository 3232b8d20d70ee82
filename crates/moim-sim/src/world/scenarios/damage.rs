//! Tests in which every owner loses other records. A forced recovery must keep the data that any owner still has.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::object::paged::{NAME_BYTES, Shape};
use moim_protocol::recovery::RecoveryRequest;
use moim_protocol::status::{STALLED_MS, TransferReason};
use moim_protocol::{Input, keyspace};
use moim_storage::salvage::{LostRange, Report};
use moim_storage::{Batch, Family, Write};

use super::loads::{AVAILABLE, ITEMS, Stage, item};
use super::{SECOND_US, poll, wait};
use crate::world::{World, consistent};

fn namespaces() -> [NamespaceId; 2] {
    [AVAILABLE, consistent::namespace()]
}

/// Reports the damage as lost blocks of tables. The loss of the hints takes the node's votes too.
fn report_of_tables(losses: &Batch) -> Report {
    let ranges = losses.iter().map(|loss| match loss {
        Write::Put { family, key, .. } | Write::Delete { family, key } => {
            LostRange { family: *family, first: key.clone(), last: Some(key.clone()) }
        }
        other => panic!("{other:?} has no single key"),
    });
    let hints = LostRange { family: Family::Hints, first: Bytes::new(), last: None };
    Report { lost_ranges: ranges.chain([hints]).collect(), ..Report::default() }
}

impl Stage {
    /// Returns the record of a node whose value contains this item.
    fn record(&mut self, node: usize, number: u64) -> (Bytes, Bytes) {
        wait(&mut self.world, SECOND_US / 4);
        let (text, mut all) = (item(number), self.world.servers[node].disk.all(Family::Data));
        all.find(|(_, value)| value.windows(text.len()).any(|it| it == text.as_bytes())).unwrap()
    }

    /// Returns the damage that removes the record with this item.
    fn lose(&mut self, node: usize, number: u64) -> Write {
        Write::Delete { family: Family::Data, key: self.record(node, number).0 }
    }

    /// Returns the damage that undoes the later changes of the record with this item.
    fn revive(&mut self, node: usize, number: u64) -> Write {
        let (key, value) = self.record(node, number);
        Write::Put { family: Family::Data, key, value }
    }

    /// Damages the disks of all three owners at once, and starts them again.
    fn damage(&mut self, losses: [Batch; 3]) {
        self.damage_with(losses, report_of_tables);
    }

    fn damage_with(&mut self, losses: [Batch; 3], report: fn(&Batch) -> Report) {
        wait(&mut self.world, SECOND_US);
        for (node, losses) in self.nodes.into_iter().zip(losses) {
            if self.world.servers[node].is_up() {
                self.world.crash_now(node, true);
            }
            let report = report(&losses);
            self.world.salvage_disk(node, losses, &report);
        }
        self.nodes.into_iter().for_each(|node| self.world.start(node));
        wait(&mut self.world, 4 * SECOND_US);
    }

    fn begin_recovery(&mut self) {
        assert!(self.call(0, "exists {t}list").is_err(), "damaged data is served");
        self.world
            .hand(0, Input::Recover(RecoveryRequest { id: 1, is_dry_run: false, lost: None }));
    }

    fn await_recovery(&mut self) {
        assert!(poll(&mut self.world, 120, World::is_ready), "{}", self.world.unready());
        assert!(
            self.world.nodes().all(|node| node.groups().diverged == 0),
            "the salvage merge raised an alarm"
        );
    }

    /// Asserts that the list has these items, whichever owner is down.
    fn assert_list(&mut self, expected: &[u64]) {
        for down in 0..3 {
            self.world.crash_now(down, true);
            assert_eq!(self.items((down + 1) % 3, "{t}list"), expected);
            self.world.start(down);
            self.await_recovery();
        }
        assert_eq!(self.world.orphaned_rows(), None);
    }
}

#[test]
fn a_list_keeps_its_items_and_its_pops_if_each_owner_has_lost_other_rows() {
    for namespace in namespaces() {
        let mut stage = Stage::new(namespace, |_| {});
        let [a, b, c] = stage.nodes;
        stage.fill(a, "{t}list");
        let lost_pop = stage.revive(a, ITEMS - 1);
        stage.retry(a, "rpop {t}list");
        let losses =
            [vec![lost_pop, stage.lose(a, 11)], vec![stage.lose(b, 22)], vec![stage.lose(c, 33)]];
        stage.damage(losses);
        // A second salvage must keep the copies that the first has set aside.
        stage.damage([Vec::new(), Vec::new(), Vec::new()]);
        stage.begin_recovery();
        stage.await_recovery();
        stage.retry(a, &format!("rpush {{t}}list {}", item(777)));
        stage.assert_list(&(0..ITEMS - 1).chain([777]).collect::<Vec<_>>());
    }
}

#[test]
fn a_paged_list_is_merged_into_pages_although_a_root_is_lost_and_owners_crash() {
    for (namespace, crashes) in namespaces().into_iter().flat_map(|it| [(it, 0), (it, 3)]) {
        let mut stage = Stage::new(namespace, |it| it.pages = Shape::TINY);
        let [a, b, c] = stage.nodes;
        stage.fill(a, "{t}list");
        stage.retry(a, "rpop {t}list");
        let mut losses = [(a, 22), (b, 22), (c, 33)].map(|(node, it)| vec![stage.lose(node, it)]);
        let page = stage.record(c, 11).0;
        let root = [&page[..page.len() - NAME_BYTES], &[0; NAME_BYTES]].concat().into();
        losses[2].push(Write::Delete { family: Family::Data, key: root });
        stage.damage(losses);
        stage.begin_recovery();
        for node in stage.nodes.into_iter().take(crashes) {
            wait(&mut stage.world, 2 * SECOND_US);
            stage.restart_now(node);
        }
        stage.await_recovery();
        assert_eq!(stage.retry(a, "llen {t}list"), ":99\r\n");
        assert!(keyspace::is_row_of_volume(&stage.record(a, 22).0), "the list is no longer paged");
        stage.retry(a, &format!("rpush {{t}}list {}", item(777)));
        stage.assert_list(&(0..ITEMS - 1).chain([777]).collect::<Vec<_>>());
        assert_eq!(stage.world.damaged_pages(), None);
    }
}

#[test]
fn a_list_lacks_only_the_item_that_all_owners_have_lost_despite_crashes() {
    for namespace in namespaces() {
        let mut stage = Stage::new(namespace, |_| {});
        let [a, b, c] = stage.nodes;
        stage.fill(a, "{t}list");
        let losses = [(a, 22), (b, 22), (c, 33)]
            .map(|(node, other)| vec![stage.lose(node, 11), stage.lose(node, other)]);
        stage.damage(losses);
        stage.world.servers.iter_mut().for_each(|server| server.page_slow_us = 20_000);
        stage.begin_recovery();
        for node in [a, b, c] {
            wait(&mut stage.world, 2 * SECOND_US);
            stage.world.crash_now(node, true);
            stage.world.start(node);
        }
        stage.world.servers.iter_mut().for_each(|server| server.page_slow_us = 0);
        stage.await_recovery();
        stage.assert_list(&(0..ITEMS).filter(|&number| number != 11).collect::<Vec<_>>());
    }
}

#[test]
fn a_hash_keeps_its_deadline_and_an_overwrite_that_only_one_owner_has() {
    for namespace in namespaces() {
        let mut stage = Stage::new(namespace, |_| {});
        let [a, b, _] = stage.nodes;
        for field in 1..=9 {
            stage.retry(a, &format!("hset {{t}}hash {field} {}", item(field)));
        }
        stage.retry(a, "expire {t}hash 1000");
        let mut losses = [vec![stage.revive(a, 4)], vec![stage.revive(b, 4)], Vec::new()];
        stage.retry(a, &format!("hset {{t}}hash 4 {}", item(44)));
        losses[0].push(stage.lose(a, 44));
        losses[1].push(stage.lose(b, 44));
        // Only the rows of the deadline are shorter than an item.
        for (node, losses) in stage.nodes.into_iter().zip(&mut losses) {
            let all = stage.world.servers[node].disk.all(Family::Data);
            let short =
                all.filter(|(key, row)| keyspace::place_of_row(key).is_some() && row.len() < 100);
            losses.extend(short.map(|(key, _)| Write::Delete { family: Family::Data, key }));
        }
        assert!(!losses[2].is_empty(), "the deadline has no row");
        stage.damage(losses);
        stage.begin_recovery();
        stage.await_recovery();
        assert_eq!(stage.retry(b, "hlen {t}hash"), ":9\r\n");
        assert_eq!(stage.retry(b, "hget {t}hash 4"), format!("$100\r\n{}\r\n", item(44)));
        assert!(stage.retry(b, "ttl {t}hash").starts_with(b":9"));
    }
}

#[test]
fn a_group_gets_its_lost_keys_from_the_other_damaged_copies() {
    let mut stage = Stage::new(consistent::namespace(), |_| {});
    let [a, b, c] = stage.nodes;
    let set = |key: u64, value: u64| format!("set {{t}}{key} {}", item(value));
    for key in 1..=9 {
        stage.retry(a, &set(key, key));
    }
    let of_a = vec![stage.lose(a, 1), stage.revive(a, 4), stage.revive(a, 5)];
    stage.retry(a, &set(4, 44));
    stage.retry(a, "del {t}5");
    let losses = [of_a, vec![stage.lose(b, 2), stage.lose(b, 44)], vec![stage.lose(c, 3)]];
    wait(&mut stage.world, SECOND_US);
    stage.world.crash_now(c, true);
    stage.retry(a, &set(6, 66));
    stage.damage(losses);
    stage.begin_recovery();
    stage.await_recovery();
    stage.retry(a, &set(9, 99));
    stage.world.crash_now(a, true);
    for (key, value) in [(1, 1), (2, 2), (3, 3), (4, 44), (6, 66), (7, 7), (8, 8), (9, 99)] {
        assert_eq!(
            stage.retry(b, &format!("get {{t}}{key}")),
            format!("$100\r\n{}\r\n", item(value))
        );
    }
    assert_eq!(stage.retry(b, "exists {t}5"), ":0\r\n");
}

#[test]
fn a_second_recovery_counts_and_keeps_the_copies_that_are_being_merged() {
    let mut stage = Stage::new(consistent::namespace(), |_| {});
    let [a, b, c] = stage.nodes;
    stage.fill(a, "{t}list");
    let losses = [(a, 11), (b, 22), (c, 33)].map(|(node, number)| vec![stage.lose(node, number)]);
    stage.damage(losses);
    stage.world.servers.iter_mut().for_each(|server| server.page_slow_us = 100_000);
    stage.begin_recovery();
    wait(&mut stage.world, 2 * SECOND_US);
    stage.world.hand(1, Input::Recover(RecoveryRequest { id: 2, is_dry_run: false, lost: None }));
    wait(&mut stage.world, SECOND_US);
    let plan = stage.node(1).recovery_outcome(2).unwrap().as_ref().unwrap();
    assert!(plan.namespaces.iter().all(|it| it.without_copy == 0), "{plan:?}");
    assert!(plan.namespaces.iter().any(|it| it.is_consistent && it.may_lack_writes > 0));
    stage.world.servers.iter_mut().for_each(|server| server.page_slow_us = 0);
    stage.await_recovery();
    stage.assert_list(&(0..ITEMS).collect::<Vec<_>>());
}

#[test]
fn a_push_and_a_pop_that_only_one_owner_has_are_kept() {
    for namespace in namespaces() {
        let mut stage = Stage::new(namespace, |_| {});
        let [a, b, c] = stage.nodes;
        stage.fill(a, "{t}list");
        let mut losses = [
            vec![stage.revive(a, ITEMS - 1)],
            vec![stage.revive(b, ITEMS - 1)],
            vec![stage.lose(c, 33)],
        ];
        stage.retry(a, "rpop {t}list");
        stage.retry(a, &format!("rpush {{t}}list {}", item(777)));
        losses[0].push(stage.lose(a, 777));
        losses[1].push(stage.lose(b, 777));
        stage.damage(losses);
        stage.begin_recovery();
        stage.await_recovery();
        stage.assert_list(&(0..ITEMS - 1).chain([777]).collect::<Vec<_>>());
        let mut meta = stage.world.servers.iter().flat_map(|it| it.disk.all(Family::Meta));
        assert_eq!(meta.find(|(key, _)| key.starts_with(b"lost/")), None);
    }
}

#[test]
fn a_renamed_key_is_kept_even_if_no_owner_can_locate_its_damage() {
    let mut stage = Stage::new(consistent::namespace(), |_| {});
    let [a, b, _] = stage.nodes;
    stage.retry(a, &format!("set {{t}}old {}", item(1)));
    let mut losses = [vec![stage.revive(a, 1)], vec![stage.revive(b, 1)], Vec::new()];
    stage.retry(a, "rename {t}old {t}new");
    losses[0].push(stage.lose(a, 1));
    losses[1].push(stage.lose(b, 1));
    stage.damage_with(losses, |_| Report { has_unknown_loss: true, ..Report::default() });
    stage.begin_recovery();
    stage.await_recovery();
    assert_eq!(stage.retry(b, "exists {t}new"), ":1\r\n");
}

#[test]
fn a_slow_salvage_merge_resumes_after_restarts_and_is_not_reported_as_stalled() {
    let mut stage = Stage::new(consistent::namespace(), |_| {});
    let [a, b, c] = stage.nodes;
    let keys: Vec<_> = (1..=450).map(|number| format!("{{t}}{number}")).collect();
    for (key, number) in keys.iter().zip(1..) {
        stage.retry(a, &format!("set {key} {}", item(number)));
    }
    let losses =
        [(a, 111), (b, 222), (c, 333)].map(|(node, number)| vec![stage.lose(node, number)]);
    stage.damage(losses);
    // A page has three keys, so the salvage merge takes over a minute.
    stage.world.servers[a].page_slow_us = 450_000;
    stage.begin_recovery();
    let mut seconds = 0;
    while stage.node(a).groups().copying > 0 {
        wait(&mut stage.world, 20 * SECOND_US);
        seconds += 20;
        assert!(seconds < 400, "the salvage merge starts again after each restart");
        assert!(!stage.is_stalled(b, TransferReason::Groups), "after {seconds} s");
        stage.restart_now(a);
        wait(&mut stage.world, 2 * SECOND_US);
    }
    assert!(seconds * 1_000 > STALLED_MS, "the salvage merge took only {seconds} s");
    stage.world.servers[a].page_slow_us = 0;
    stage.await_recovery();
    assert_eq!(stage.retry(b, &format!("exists {}", keys.join(" "))), ":450\r\n");
}
