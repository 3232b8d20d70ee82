//! A full scan returns every key that exists throughout, and no key that was deleted before it began. Each page comes
//! from another node.

use std::collections::BTreeSet;

use moim_commands::Reply;
use moim_core::NamespaceId;
use moim_protocol::message::{Message, OverviewMessage};
use moim_protocol::rule::Safeguard;

use super::lifetimes::{calm, founded_plainly};
use super::{SECOND_US, poll, wait};
use crate::plan::Settings;
use crate::world::World;
use crate::world::kinds::Kind;
use crate::world::routers::is_failure;

/// The scans list the keys with the prefix `key:`, which are a half of all keys.
const KEYS: usize = 200;

struct Stage {
    world: World,
    /// The live keys with the prefix.
    live: BTreeSet<String>,
}

/// A scan in progress.
struct Scan {
    /// The command. `@` stands for the cursor.
    command: &'static str,
    cursor: u64,
    pages: usize,
    found: BTreeSet<String>,
}

impl Scan {
    fn new(command: &'static str) -> Self {
        Self { command, cursor: 0, pages: 0, found: BTreeSet::new() }
    }

    fn of_connection() -> Self {
        Self::new("scan @ match key:* count 20")
    }

    fn of_script() -> Self {
        Self::new("eval 'scan @ match key:* count 20' 0")
    }

    fn is_done(&self) -> bool {
        self.pages > 0 && self.cursor == 0
    }

    /// Reads one page through a node. Returns false if the node is down, or cannot serve it.
    fn read_page(&mut self, world: &mut World, node: usize) -> bool {
        let Some(connection) = world.connect(node, NamespaceId(0)) else { return false };
        let line = self.command.replace('@', &self.cursor.to_string());
        let reply = world.call(&connection, &[line]).remove(0);
        world.hang_up(&connection);
        if is_failure(&reply) {
            return false;
        }
        let mut bytes = Vec::new();
        reply.encode(moim_commands::Protocol::Resp2, &mut bytes);
        let text = String::from_utf8(bytes).unwrap();
        let mut strings = text.lines().filter(|it| !it.starts_with(['*', '$']));
        self.cursor = strings.next().and_then(|it| it.parse().ok()).expect(&text);
        self.found.extend(strings.map(str::to_owned));
        self.pages += 1;
        true
    }
}

impl Stage {
    fn new(settings: &Settings, nodes: usize, spares: usize) -> Self {
        Self { world: founded_plainly(settings, nodes, spares), live: BTreeSet::new() }
    }

    fn call_all(&mut self, lines: &[String]) {
        let connection = self.world.connect(0, NamespaceId(0)).unwrap();
        let replies = self.world.call(&connection, lines);
        assert!(
            replies.len() == lines.len() && !replies.iter().any(Reply::is_error),
            "{replies:?}"
        );
        wait(&mut self.world, SECOND_US / 4);
    }

    fn write(&mut self, numbers: std::ops::Range<usize>) {
        self.live.extend(numbers.clone().map(|it| format!("key:{it}")));
        let lines = numbers.flat_map(|it| [format!("set key:{it} v"), format!("set other:{it} v")]);
        self.call_all(&lines.collect::<Vec<_>>());
    }

    fn delete_every_third(&mut self) {
        let deleted: Vec<_> = self.live.iter().step_by(3).cloned().collect();
        self.live.retain(|key| !deleted.contains(key));
        self.call_all(&deleted.iter().map(|key| format!("del {key}")).collect::<Vec<_>>());
    }

    /// Loses all messages of a kind to and from a node.
    fn lose(&mut self, node: usize, kind: Kind) -> u64 {
        let mut links = self.world.all_links();
        links.retain(|&(from, to)| from == node || to == node);
        self.world.network.filter(links, kind)
    }

    /// Lets a node miss some writes and deletions for good.
    fn outdate(&mut self, node: usize) {
        self.write(0..KEYS / 2);
        self.world.crash_now(node, false);
        wait(&mut self.world, SECOND_US);
        self.delete_every_third();
        self.write(KEYS / 2..KEYS);
        self.lose(node, Kind::Exchange);
        self.lose(node, Kind::Write);
        self.world.start(node);
        wait(&mut self.world, 3 * SECOND_US);
    }

    /// Runs a scan through all nodes in turn, and calls `between` after each attempt. Returns whether the scan has found
    /// exactly the live keys.
    fn is_exact(&mut self, mut scan: Scan, mut between: impl FnMut(&mut World, &Scan)) -> bool {
        for node in (0..self.world.servers.len()).cycle().take(2_000) {
            scan.read_page(&mut self.world, node);
            if scan.is_done() {
                return scan.found == self.live;
            }
            between(&mut self.world, &scan);
        }
        panic!("the scan does not end");
    }
}

/// Plays a scenario, which must fail without each of the safeguards.
#[track_caller]
fn check(scenario: fn(&Settings) -> bool, safeguards: &[Safeguard]) {
    assert!(scenario(&calm(1, None)));
    for &safeguard in safeguards {
        assert!(!scenario(&calm(1, Some(safeguard))), "{safeguard:?}");
    }
}

#[test]
fn a_scan_corrects_an_owner_that_has_missed_writes_and_deletions() {
    let scenario = |settings: &Settings| {
        let mut stage = Stage::new(settings, 3, 0);
        stage.outdate(2);
        [Scan::of_connection(), Scan::of_script()]
            .into_iter()
            .all(|it| stage.is_exact(it, |_, _| {}))
    };
    check(scenario, &[Safeguard::PrefixTombstones]);
}

#[test]
fn a_page_over_many_owners_misses_no_key() {
    let scenario = |settings: &Settings| {
        let mut stage = Stage::new(settings, 7, 0);
        stage.write(0..KEYS);
        stage.is_exact(Scan::of_connection(), |_, _| {})
    };
    check(scenario, &[Safeguard::PageQuorums]);
}

#[test]
fn a_page_ends_where_its_shortest_part_ends() {
    let scenario = |settings: &Settings| {
        let mut stage = Stage::new(settings, 5, 0);
        stage.write(0..KEYS);
        // The owners of these keys fill their pages long before the others.
        let tagged: Vec<_> = (0..KEYS).map(|it| format!("key:{{{}}}{it}", it % 4)).collect();
        stage.call_all(&tagged.iter().map(|key| format!("set {key} v")).collect::<Vec<_>>());
        stage.live.extend(tagged);
        stage.is_exact(Scan::of_connection(), |_, _| {})
    };
    check(scenario, &[Safeguard::ShortestPage]);
}

#[test]
fn an_owner_that_is_being_refilled_does_not_count() {
    let scenario = |settings: &Settings| {
        let mut stage = Stage::new(settings, 3, 0);
        stage.outdate(2);
        stage.lose(1, Kind::Exchange);
        stage.world.crash_now(1, false);
        stage.world.servers[1].disk = crate::world::disk::Disk::default();
        stage.world.start(1);
        wait(&mut stage.world, 3 * SECOND_US);
        // Only node 0 has all keys, and its answers come last.
        stage.world.servers[0].list_slow_us = 50_000;
        let mut scan = Scan::new("scan @ match key:* count 10000");
        scan.read_page(&mut stage.world, 2) && scan.is_done() && scan.found == stage.live
    };
    check(scenario, &[Safeguard::UnfilledPartitions]);
}

/// Lets the requests of a listing arrive after later records.
fn late_requests(message: &Message) -> u64 {
    if matches!(message, Message::Overview(OverviewMessage::Keys { .. })) { 100_000 } else { 0 }
}

#[test]
fn scans_are_exact_through_a_join_and_a_crash() {
    for seed in 1..=3 {
        let mut stage = Stage::new(&calm(seed, None), 3, 2);
        stage.write(0..KEYS);
        stage.delete_every_third();
        stage.world.network.delay_by(late_requests);
        stage.world.join();
        stage.world.join();
        let end_us = stage.world.now_us() + 120 * SECOND_US;
        while stage.world.members().len() < 5 || !stage.world.is_ready() {
            assert!(stage.world.now_us() < end_us, "{}", stage.world.unready());
            assert!(stage.is_exact(Scan::of_connection(), |_, _| {}), "seed {seed}");
        }
        let crash = |world: &mut World, scan: &Scan| {
            if scan.pages == 3 && world.servers[1].is_up() {
                world.crash_now(1, true);
            }
        };
        assert!(stage.is_exact(Scan::of_connection(), crash), "seed {seed}");
        assert!(!stage.world.servers[1].is_up());
    }
}

#[test]
fn scripts_and_connections_continue_each_others_scans() {
    let mut stage = Stage::new(&calm(1, None), 3, 0);
    assert!(poll(&mut stage.world, 60, World::is_ready));
    // A script gets pages only if over 6,000 keys match.
    let keys: Vec<_> = (0..6_100).map(|it| format!("key:{it}")).collect();
    let lines = keys.chunks(100).map(|it| format!("mset {} v", it.join(" v ")));
    stage.call_all(&lines.collect::<Vec<_>>());
    stage.live.extend(keys);
    let mut scan = Scan::of_script();
    let commands = [scan.command, "scan @ match key:* count 20", scan.command];
    let mut listed = 0;
    for (node, command) in commands.into_iter().cycle().take(3).enumerate() {
        scan.command = command;
        assert!(scan.read_page(&mut stage.world, node));
        let page = std::mem::take(&mut scan.found);
        listed += page.len();
        stage.live.retain(|key| !page.contains(key));
        assert_eq!(listed + stage.live.len(), 6_100);
    }
    assert!(scan.is_done() || stage.is_exact(scan, |_, _| {}));
}

#[test]
fn a_hundred_listings_wait_for_their_turn() {
    let mut stage = Stage::new(&calm(1, None), 3, 0);
    stage.write(0..KEYS);
    let world = &mut stage.world;
    world.servers.iter_mut().for_each(|it| it.list_slow_us = 20_000);
    let connect = |at: usize| world.connect(at % 3, NamespaceId(0)).unwrap();
    let connections: Vec<_> = (0..100).map(connect).collect();
    for connection in &connections {
        world.send_commands(connection, &["keys key:199"]);
    }
    for connection in connections {
        assert!(world.run_until(60 * SECOND_US, |_| connection.is_readable()));
        let reply = Reply::Array(vec![Reply::word("key:199")]);
        assert_eq!(connection.receive(), Some(crate::world::routers::Received::Reply(reply)));
    }
}
