//! Tests of a consistent group whose paged list is far larger than its log.
//!
//! A, B and C are the owners, in order of preference.

use std::ops::Range;

use bytes::Bytes;
use moim_core::object::paged::{Shape, attempt};
use moim_core::object::{Collection, Object};
use moim_protocol::api::Action;
use moim_protocol::mutations::{Mutation, PageMutation};
use moim_protocol::objects::{Objects, Query};
use moim_protocol::options::Options;
use moim_protocol::{Outcome, keyspace};
use moim_storage::Family;

use super::loads::{Stage, item};
use super::{SECOND_US, poll, wait};
use crate::world::disk::Disk;
use crate::world::{World, consistent};

const KEY: &str = "{t}list";
const MS: u64 = 1_000;

struct Backlog {
    stage: Stage,
    /// The items that the list must have.
    items: Range<u64>,
}

fn rows(world: &World, node: usize) -> Vec<(Bytes, Bytes)> {
    world.servers[node]
        .disk
        .all(Family::Data)
        .filter(|(key, _)| keyspace::place_of_row(key).is_some())
        .collect()
}

/// Returns the length of a version, if all its pages can be read.
fn readable_length(version: &Collection) -> Option<usize> {
    attempt(|| version.unloaded().resident().contents().len()).ok()
}

impl Backlog {
    fn new(items: u64, configure: impl FnOnce(&mut Options)) -> Self {
        let stage = Stage::new(consistent::namespace(), |it| {
            (it.pages, it.log_bytes_max) = (Shape::TINY, Some(8_000));
            (it.cache_bytes, it.collection_bytes_max) = (100_000, 80_000);
            configure(it);
        });
        let mut backlog = Self { stage, items: 0..0 };
        for _ in 0..items / 100 {
            backlog.push(100);
        }
        backlog
    }

    fn with_mutation(items: u64, mutation: Option<PageMutation>) -> Self {
        Self::new(items, |it| it.mutation = mutation.map(Mutation::Pages))
    }

    /// Runs a command through B, which must succeed at the first try.
    fn call(&mut self, line: &str) -> Bytes {
        self.stage.call(self.stage.nodes[1], line).expect("the group serves")
    }

    fn push(&mut self, count: u64) {
        let items: Vec<_> = (self.items.end..self.items.end + count).map(item).collect();
        self.items.end += count;
        let length = self.call(&format!("rpush {KEY} {}", items.join(" ")));
        assert_eq!(length, format!(":{}\r\n", self.items.end - self.items.start));
    }

    fn keep_last(&mut self, count: u64) {
        self.call(&format!("ltrim {KEY} -{count} -1"));
        self.items.start = self.items.end - count;
    }

    fn wait(&mut self, ms: u64) {
        wait(&mut self.stage.world, ms * MS);
    }

    fn lose_disk(&mut self, node: usize) {
        self.stage.world.crash_now(node, false);
        self.stage.world.servers[node].disk.replace(Disk::default());
        self.stage.world.start(node);
    }

    fn copies(&self, node: usize) -> u64 {
        self.stage.node(node).stats().groups_copied
    }

    fn ask(&mut self, node: usize, action: Action) -> Objects {
        let look = self.stage.send(node, KEY.into(), action);
        self.stage.world.run_until(10 * SECOND_US, |world| world.looked.contains_key(&look));
        match self.stage.world.looked.remove(&look) {
            Some(Outcome::Objects(objects)) => *objects,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the list as the page of a backup does.
    fn open(&mut self, node: usize) -> Collection {
        let record = self.stage.world.latest_record().unwrap();
        let partition = record.partition_of(consistent::namespace(), KEY.as_bytes());
        let query = Query::Chunk { partition, from_hash: 0, limit: 10 };
        let Objects::Chunk(page) =
            self.ask(node, Action::Objects { query, cut: None, allow_incomplete: false })
        else {
            panic!("the answer is not a page")
        };
        page.entries[0].1.collection.clone().filter(Collection::is_paged).unwrap().unloaded()
    }

    fn is_paged(&self) -> bool {
        let mut stored = self.stage.world.servers[self.stage.nodes[1]].disk.all(Family::Data);
        let stub = stored
            .find(|(key, _)| key.ends_with(KEY.as_bytes()))
            .map(|it| Object::decode(it.1).unwrap());
        stub.and_then(|it| it.stub()?.location()).is_some_and(|it| it.is_paged)
    }

    /// Checks the items. Returns whether all owners end up with the same valid rows, and with no others.
    fn settles(&mut self) -> bool {
        let [a, b, c] = self.stage.nodes;
        assert!(
            self.stage.items(b, KEY).into_iter().eq(self.items.clone()),
            "the list has other items"
        );
        let is_tidy = |world: &World| {
            let has_marker = |node: usize| {
                world.servers[node]
                    .disk
                    .all(Family::Meta)
                    .any(|it| keyspace::marked_group_rows(&it.0).is_some())
            };
            ![a, b, c].into_iter().any(has_marker)
                && [b, c].into_iter().all(|node| rows(world, node) == rows(world, a))
                && world.orphaned_rows().is_none()
        };
        poll(&mut self.stage.world, 20, is_tidy) && self.stage.world.damaged_pages().is_none()
    }
}

#[track_caller]
fn check(mutation: PageMutation, scenario: impl Fn(Option<PageMutation>) -> bool) {
    assert!(scenario(None), "the scenario fails without a mutation");
    assert!(!scenario(Some(mutation)), "{mutation:?} is not noticed");
}

#[test]
fn the_space_of_a_trim_is_freed_without_a_further_write_and_after_a_failover() {
    let mut backlog = Backlog::with_mutation(5_000, None);
    let [a, b, _] = backlog.stage.nodes;
    backlog.keep_last(10);
    backlog.wait(100);
    backlog.stage.world.crash_now(a, false);
    assert!(rows(&backlog.stage.world, b).len() > 2_048, "one entry can delete all pages");
    assert!(poll(&mut backlog.stage.world, 20, |world| rows(world, b).len() < 40));
    backlog.stage.world.start(a);
    assert!(backlog.settles());
}

/// Opens the list on A and B, and then trims it or deletes it.
fn remove_under_readers(backlog: &mut Backlog, deletes: bool) -> [Collection; 2] {
    let readers = [0, 1].map(|at| backlog.open(backlog.stage.nodes[at]));
    backlog.keep_last(50);
    backlog.push(5);
    if deletes {
        backlog.call(&format!("del {KEY}"));
        backlog.items = 0..0;
        backlog.push(20);
    }
    backlog.wait(3_000);
    readers
}

#[test]
fn a_version_stays_readable_while_the_group_deletes_its_pages() {
    for deletes in [false, true] {
        check(PageMutation::GroupReadersIgnored, |mutation| {
            let mut backlog = Backlog::with_mutation(200, mutation);
            let lengths =
                remove_under_readers(&mut backlog, deletes).map(|it| readable_length(&it));
            lengths == [Some(200); 2] && backlog.settles()
        });
    }
}

#[test]
fn pages_that_wait_for_a_reader_leak_neither_in_a_crash_nor_into_a_copy() {
    for deletes in [false, true] {
        check(PageMutation::PostponedRowsUnmarked, |mutation| {
            let mut backlog = Backlog::with_mutation(200, mutation);
            let readers = remove_under_readers(&mut backlog, deletes);
            backlog.stage.restart_now(backlog.stage.nodes[0]);
            drop(readers);
            backlog.settles()
        });
        check(PageMutation::PostponedRowsCopied, |mutation| {
            let mut backlog = Backlog::with_mutation(200, mutation);
            let (readers, c) =
                (remove_under_readers(&mut backlog, deletes), backlog.stage.nodes[2]);
            backlog.lose_disk(c);
            backlog.wait(15_000);
            assert_eq!(backlog.copies(c), 1);
            drop(readers);
            backlog.settles()
        });
    }
}

#[test]
fn an_owner_that_returns_takes_a_copy_only_if_it_has_missed_half_of_the_group() {
    for (absent, writes, copies) in [(0, 20, 0), (2, 20, 0), (2, 150, 1)] {
        let mut backlog = Backlog::with_mutation(1_500, None);
        let absent = backlog.stage.nodes[absent];
        backlog.wait(3_000);
        let copies_before = backlog.stage.tally("pages of groups");
        backlog.stage.world.crash_now(absent, false);
        backlog.wait(1_000);
        for _ in 0..writes {
            backlog.push(1);
        }
        backlog.wait(1_000);
        // The archive answers later than the other owner, and later than a fetch waits.
        backlog.stage.slow_pages(700);
        backlog.stage.world.start(absent);
        for _ in 0..5 {
            backlog.wait(500);
            backlog.push(1);
        }
        backlog.stage.slow_pages(0);
        assert!(backlog.settles());
        assert_eq!(backlog.copies(absent), copies);
        assert_eq!(backlog.stage.tally("pages of groups") > copies_before, copies > 0);
    }
}

#[test]
fn a_copy_ends_although_a_client_appends_at_full_speed_and_either_side_is_killed() {
    for killed in [None, Some(0), Some(1), Some(2)] {
        let mut backlog = Backlog::with_mutation(1_500, None);
        let (nodes, start) = (backlog.stage.nodes, backlog.stage.tally("pages of groups"));
        let mut victim = killed.map(|at| nodes[at]);
        backlog.lose_disk(nodes[2]);
        assert!(
            backlog
                .stage
                .world
                .run_until(20 * SECOND_US, |it| it.tally.get("pages of groups") > Some(&start))
        );
        let has_ended = (0..1_000).any(|_| {
            backlog.push(20);
            let pages = backlog.stage.tally("pages of groups") - start;
            if let Some(victim) = victim.take_if(|_| pages > 15) {
                assert_eq!(backlog.copies(nodes[2]), 0, "the copy has ended before the kill");
                backlog.stage.restart_now(victim);
                backlog.stage.retry(nodes[1], &format!("llen {KEY}"));
                // The archive is lost with the leader. The copy then waits before it starts again.
                for _ in 0..if victim == nodes[0] { 70 } else { 3 } {
                    backlog.wait(100);
                    backlog.push(1);
                }
            }
            backlog.copies(nodes[2]) > 0
        });
        assert!(has_ended && victim.is_none(), "{killed:?}: {:?}", backlog.items);
        assert!(backlog.settles());
    }
}

#[test]
fn the_writes_of_an_owner_with_a_slow_disk_do_not_pile_up() {
    const UNSYNCED_BYTES_MAX: u64 = 20_000;
    for slow in [0, 2] {
        let mut backlog = Backlog::new(1_000, |it| it.unsynced_bytes_max = UNSYNCED_BYTES_MAX);
        let slow = backlog.stage.nodes[slow];
        backlog.wait(3_000);
        backlog.stage.world.servers[slow].disk_slow_us = 10 * SECOND_US;
        for _ in 0..60 {
            backlog.push(5);
        }
        let bytes = backlog.stage.node(slow).stats().unsynced_bytes;
        assert!((UNSYNCED_BYTES_MAX..2 * UNSYNCED_BYTES_MAX).contains(&bytes), "{bytes}");
        backlog.stage.world.servers[slow].disk_slow_us = 0;
        backlog.wait(20_000);
        assert!(backlog.settles());
    }
}

/// Writes a list as rows, and restarts the nodes with pages. Returns when the conversion has written some of them.
fn begin_conversion(mutation: Option<PageMutation>) -> Backlog {
    let mut backlog = Backlog::new(200, |it| {
        (it.pages.paged_bytes, it.mutation) = (u64::MAX, mutation.map(Mutation::Pages));
        it.log_bytes_max = Some(1 << 20);
    });
    backlog.stage.world.common.options.pages = Shape::TINY;
    backlog.wait(1_000);
    for node in backlog.stage.nodes {
        backlog.stage.restart_now(node);
    }
    backlog.wait(5_000);
    backlog.push(1);
    backlog.wait(1_000);
    let stored = rows(&backlog.stage.world, backlog.stage.nodes[1]);
    assert!(
        !backlog.is_paged()
            && stored.iter().filter(|it| keyspace::is_row_of_volume(&it.0)).count() > 10
    );
    backlog
}

#[test]
fn rows_become_pages_while_the_key_is_written_and_its_leader_fails() {
    check(PageMutation::UnfinishedConversionKept, |mutation| {
        let mut backlog = begin_conversion(mutation);
        backlog.stage.restart_now(backlog.stage.nodes[0]);
        backlog.wait(2_000);
        let is_paged = (0..100).any(|_| {
            backlog.push(2);
            backlog.keep_last(200);
            backlog.is_paged()
        });
        assert!(is_paged);
        // The list may now exceed the memory limit of rows.
        backlog.push(100);
        backlog.settles()
    });
}

#[test]
fn a_conversion_ends_without_writes_and_leaves_nothing_if_its_key_is_replaced() {
    for command in ["llen K", "del K", "rename K {t}other", "ltrim K -1 -1", "ltrim K -9 -1"] {
        let mut backlog = begin_conversion(None);
        backlog.call(&command.replace('K', KEY));
        let left = match command {
            "llen K" => 201,
            "ltrim K -1 -1" => 1,
            "ltrim K -9 -1" => 9,
            _ => 0,
        };
        backlog.items.start = backlog.items.end - left;
        assert!(backlog.settles(), "{command}");
        assert_eq!(backlog.is_paged(), left > 1, "{command}");
    }
}
