//! Tests with large collections whose loads and transfers outlast the timeouts, in available and consistent namespaces.
//!
//! A, B and C are the owners of the keys, in order of preference.

use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{OwnedArguments, split_array};
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_node::Node;
use moim_protocol::api::Action;
use moim_protocol::membership::{Change, FeatureLevel};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Namespace;
use moim_protocol::options::Options;
use moim_protocol::program::Program;
use moim_protocol::rule::Safeguard;
use moim_protocol::status::{NodeStats, STALLED_MS, TransferReason};
use moim_protocol::{Input, Outcome, Request};

use super::{SECOND_US, wait};
use crate::plan::{Settings, Workload};
use crate::profile::Profile;
use crate::step::text_of;
use crate::world::clients::is_definite;
use crate::world::clock::Clock;
use crate::world::disk::Disk;
use crate::world::kinds::Kind;
use crate::world::network::Cut;
use crate::world::server::LongTurn;
use crate::world::{World, consistent};

const MS: u64 = 1_000;
pub(super) const AVAILABLE: NamespaceId = NamespaceId(0);

/// The items of a list. They take ten pages of rows.
pub(super) const ITEMS: u64 = 100;

/// Three quick nodes, and the namespace that a scenario uses.
pub(super) struct Stage {
    pub(super) world: World,
    namespace: NamespaceId,
    /// The timeout of the next requests.
    timeout_ms: Option<u32>,
    /// The level of the next requests, for reads and writes.
    level: Option<Level>,
    /// The owners of the keys with the tag `{t}`.
    pub(super) nodes: [usize; 3],
}

/// The reply to a command, or whether its failure says that nothing was changed.
type Reply = Result<Bytes, bool>;

pub(super) fn item(number: u64) -> String {
    format!("{number:0100}")
}

fn number(reply: &Bytes) -> u64 {
    let text = text_of(reply).unwrap_or_else(|| panic!("{reply:?} has no text"));
    str::from_utf8(&text).unwrap().parse().unwrap()
}

impl Stage {
    pub(super) fn new(namespace: NamespaceId, configure: impl FnOnce(&mut Options)) -> Self {
        let (profile, workload) = (Some(Profile::Calm), Some(Workload::Consistent));
        let settings = |seed| Settings {
            profile,
            workload,
            ring_changes: Some(false),
            ..Settings::of_seed(seed)
        };
        let is_plain = |world: &World| {
            let plan = &world.plan;
            plan.nodes == 3 && plan.latency_us.1 <= 10 * MS && plan.sync_us.1 <= 10 * MS
        };
        let mut world = (1..1_000).map(|seed| World::new(&settings(seed))).find(is_plain).unwrap();
        world.servers.iter_mut().for_each(|server| server.clock = Clock::new(0, 0));
        world.plan.large_collection_bytes = None;
        let options = &mut world.common.options;
        *options = Options {
            large_collection_bytes: 500,
            catch_up_chunk_bytes: 640,
            keeps_rows: true,
            ..Options::default()
        };
        configure(options);
        assert!(world.run_until(20 * SECOND_US, World::is_ready));
        wait(&mut world, 2 * SECOND_US);
        let nodes = world.leaders_of(namespace, b"{t}");
        Self { world, namespace, timeout_ms: None, level: None, nodes: nodes.try_into().unwrap() }
    }

    /// Gives the namespace a default of W=1, so that its steps are not fenced. The requests still ask for a majority.
    fn let_steps_merge(&mut self) {
        let usual = self.node(0).namespaces().get(self.namespace).unwrap().wanted();
        let policy = Namespace { w: Level::Count(1), ..usual };
        self.world.hand(0, Input::ChangeRing(Change::Define(Box::new(policy))));
        wait(&mut self.world, 2 * SECOND_US);
        self.level = Some(Level::Quorum);
    }

    pub(super) fn send(&mut self, node: usize, key: Bytes, action: Action) -> u64 {
        let (namespace, r, w, timeout_ms) =
            (self.namespace, self.level, self.level, self.timeout_ms);
        self.world.begin_request(node, Request { namespace, key, action, r, w, timeout_ms })
    }

    fn begin(&mut self, node: usize, line: &str) -> u64 {
        let words = OwnedArguments::gather(line.split(' ').map(str::as_bytes));
        let program = Program::of(Code::single(words), []);
        self.send(node, program.keys[0].clone(), Action::Run(Box::new(program)))
    }

    fn end(&mut self, look: u64) -> Reply {
        assert!(self.world.run_until(10 * SECOND_US, |world| world.looked.contains_key(&look)));
        match self.world.looked.remove(&look) {
            Some(Outcome::Ran(ProgramResult::Done { reply, .. })) => Ok(reply.as_bytes().clone()),
            Some(Outcome::Failed(failure)) => Err(is_definite(&failure)),
            other => panic!("a command has returned {other:?}"),
        }
    }

    pub(super) fn call(&mut self, node: usize, line: &str) -> Reply {
        let look = self.begin(node, line);
        self.end(look)
    }

    /// Repeats a command until it succeeds.
    pub(super) fn retry(&mut self, node: usize, line: &str) -> Bytes {
        let attempt =
            |_| self.call(node, line).inspect_err(|_| wait(&mut self.world, 50 * MS)).ok();
        (0..100).find_map(attempt).unwrap_or_else(|| panic!("{line} keeps failing"))
    }

    pub(super) fn fill(&mut self, node: usize, key: &str) {
        let items: Vec<_> = (0..ITEMS).map(item).collect();
        self.retry(node, &format!("rpush {key} {}", items.join(" ")));
    }

    pub(super) fn items(&mut self, node: usize, key: &str) -> Vec<u64> {
        split_array(&self.retry(node, &format!("lrange {key} 0 -1")))
            .unwrap()
            .iter()
            .map(number)
            .collect()
    }

    pub(super) fn slow_pages(&mut self, page_ms: u64) {
        self.world.servers.iter_mut().for_each(|server| server.page_slow_us = page_ms * MS);
    }

    fn restart(&mut self, nodes: &[usize]) {
        wait(&mut self.world, SECOND_US);
        for &node in nodes {
            self.restart_now(node);
        }
        assert!(self.world.run_until(60 * SECOND_US, World::is_ready));
        wait(&mut self.world, SECOND_US);
    }

    pub(super) fn restart_now(&mut self, node: usize) {
        self.world.crash_now(node, false);
        self.world.start(node);
    }

    pub(super) fn node(&self, node: usize) -> &Node {
        self.world.servers[node].node.as_ref().unwrap()
    }

    fn total(&self, field: fn(&NodeStats) -> u64) -> u64 {
        self.world.nodes().map(|node| field(&node.stats())).sum()
    }

    pub(super) fn tally(&self, what: &str) -> u64 {
        self.world.tally.get(what).copied().unwrap_or(0)
    }

    pub(super) fn is_stalled(&self, node: usize, reason: TransferReason) -> bool {
        let now_ms = self.world.servers[node].now(self.world.now_us()).mono_ms;
        self.node(node).transfers().iter().any(|it| it.reason == reason && it.is_stalled(now_ms))
    }
}

/// Two consumers pop from two lists, of which the cache holds one. Returns the number of jobs that they have received, and
/// the number that have left the lists.
fn consume_two_backlogs(
    (namespace, merges): (NamespaceId, bool),
    page_ms: u64,
    mutation: Option<Mutation>,
) -> (u64, u64) {
    let mut stage = Stage::new(namespace, |it| {
        (it.cache_bytes, it.mutation) = (50_000, mutation);
    });
    if merges {
        stage.let_steps_merge();
    }
    let ([_, b, c], lists) = (stage.nodes, ["{t}one", "other"]);
    for list in lists {
        stage.fill(b, list);
    }
    stage.slow_pages(page_ms);
    let mut received = 0;
    for round in 0..24 {
        // The consumers take turns at first, and then pop at the same time.
        let pops = [(b, lists[0]), (c, lists[1])].into_iter().enumerate();
        let pops = pops.filter(|(at, _)| round >= 12 || round % 2 == *at);
        let looks: Vec<_> =
            pops.map(|(_, (node, list))| stage.begin(node, &format!("lpop {list}"))).collect();
        received += looks.into_iter().filter_map(|look| stage.end(look).ok()).count() as u64;
    }
    stage.slow_pages(0);
    wait(&mut stage.world, 30 * SECOND_US);
    let left: usize = lists.map(|list| stage.items(b, list).len()).iter().sum();
    (received, 2 * ITEMS - left as u64)
}

#[test]
#[ignore = "slow"]
fn every_job_that_leaves_a_backlog_reaches_its_consumer() {
    for namespace in [(AVAILABLE, false), (AVAILABLE, true), (consistent::namespace(), false)] {
        for page_ms in [20, 50, 55, 60, 70, 90, 140, 300] {
            let (received, popped) = consume_two_backlogs(namespace, page_ms, None);
            assert_eq!(received, popped, "{namespace:?}, pages of {page_ms} ms");
            assert!(received > 0, "{namespace:?}, pages of {page_ms} ms: no pop succeeded");
        }
    }
    // One load fits into the timeout, and two in a row do not.
    let loses_jobs = |page_ms| {
        let (received, popped) =
            consume_two_backlogs((AVAILABLE, true), page_ms, Some(Mutation::OwnersLoadLate));
        received < popped
    };
    assert!([55, 50, 60].into_iter().any(loses_jobs), "the scenario loses no job without the rule");
}

/// Returns a stage with a paged list, which all owners have open.
fn with_paged_list(mutation: Option<Mutation>) -> Stage {
    let mut stage = Stage::new(AVAILABLE, |it| (it.keeps_rows, it.mutation) = (false, mutation));
    let a = stage.nodes[0];
    assert_eq!(stage.node(a).feature_level(), FeatureLevel::LATEST);
    stage.fill(a, "{t}list");
    assert_eq!(number(&stage.retry(a, "lpop {t}list")), 0);
    wait(&mut stage.world, SECOND_US);
    stage
}

#[test]
fn a_pop_from_an_open_list_needs_no_majority_read() {
    let mut stage = with_paged_list(None);
    let checked = stage.total(|it| it.checked_steps);
    for (job, node) in (1..).zip(stage.nodes) {
        assert_eq!(stage.call(node, "lpop {t}list").map(|it| number(&it)), Ok(job));
    }
    assert_eq!(stage.total(|it| it.checked_steps), checked + 3);
}

#[test]
fn a_pop_fails_without_effect_while_only_the_leader_can_open_its_list() {
    let fails_without_effect = |mutation| {
        let mut stage = with_paged_list(mutation);
        let [a, b, c] = stage.nodes;
        let stall = |stage: &Stage, is_stalled| {
            for node in [b, c] {
                stage.world.servers[node].disk.pages.as_ref().unwrap().stall(is_stalled);
            }
        };
        for node in [b, c] {
            stage.restart(&[node]);
        }
        stall(&stage, true);
        stage.retry(a, "incr {t}count");
        let reply = stage.call(a, "lpop {t}list");
        stall(&stage, false);
        wait(&mut stage.world, 5 * SECOND_US);
        reply == Err(true) && stage.items(b, "{t}list").into_iter().eq(1..ITEMS)
    };
    assert!(fails_without_effect(None));
    assert!(!fails_without_effect(Some(Mutation::OwnersLoadLate)));
}

/// Pops from a list that takes about six seconds to load, through every running node. Meanwhile it increments another key
/// of the slot, which must always succeed.
fn assert_serves_other_keys(stage: &mut Stage, nodes: &[usize]) {
    let (mut count, mut received) = (number(&stage.retry(nodes[0], "incr {t}count")), Vec::new());
    stage.slow_pages(600);
    let until_us = stage.world.now_us() + 12 * SECOND_US;
    while stage.world.now_us() < until_us && received.len() < 10 {
        let pops: Vec<_> = nodes.iter().map(|&node| stage.begin(node, "lpop {t}list")).collect();
        while !pops.iter().all(|pop| stage.world.looked.contains_key(pop)) {
            for &node in nodes {
                count += 1;
                assert_eq!(stage.call(node, "incr {t}count").map(|it| number(&it)), Ok(count));
            }
            wait(&mut stage.world, 40 * MS);
        }
        for pop in pops {
            match stage.end(pop) {
                Ok(job) => received.push(number(&job)),
                Err(is_definite) => assert!(is_definite, "a pop may have taken effect"),
            }
        }
    }
    assert!(received.len() >= 10, "the list is not served after its load");
    received.sort_unstable();
    received.extend(stage.items(nodes[0], "{t}list"));
    assert!(received.into_iter().eq(0..ITEMS), "a job was lost or repeated");
}

#[test]
fn a_slot_serves_its_other_keys_while_a_collection_loads() {
    let mut stage = Stage::new(AVAILABLE, |_| {});
    let nodes = stage.nodes;
    stage.fill(nodes[0], "{t}list");
    stage.restart(&nodes);
    assert_serves_other_keys(&mut stage, &nodes);
    assert_eq!(stage.total(|it| it.collections_loaded), 3);
}

#[test]
fn a_request_waits_for_a_slow_load_beside_a_failed_link_or_owner() {
    let pop = |is_crash, mutation| {
        let mut stage = Stage::new(AVAILABLE, |it| it.mutation = mutation);
        let nodes @ [a, b, _] = stage.nodes;
        stage.fill(a, "{t}list");
        stage.restart(&nodes);
        if is_crash {
            stage.world.crash_now(a, false);
        } else {
            stage.world.network.cut((a, b), Cut::Lose);
            stage.world.network.cut((b, a), Cut::Lose);
        }
        wait(&mut stage.world, 6 * SECOND_US);
        // The load outlasts one timeout.
        stage.slow_pages(110);
        stage.call(b, "lpop {t}list").map(|job| number(&job))
    };
    for is_crash in [false, true] {
        assert_eq!(pop(is_crash, None), Ok(0));
        assert_eq!(pop(is_crash, Some(Mutation::Unguarded(Safeguard::RingRetries))), Err(true));
    }
}

#[test]
fn a_request_that_waits_for_a_load_is_answered_within_its_own_timeout() {
    let mut stage = Stage::new(AVAILABLE, |_| {});
    let nodes = stage.nodes;
    stage.fill(nodes[0], "{t}list");
    stage.restart(&nodes);
    stage.slow_pages(600);
    stage.timeout_ms = Some(20_000);
    let patient = stage.begin(nodes[0], "lpop {t}list");
    stage.timeout_ms = Some(500);
    for line in ["lpop {t}list", "lindex {t}list 0"] {
        for node in nodes {
            let began_us = stage.world.now_us();
            assert_eq!(stage.call(node, line), Err(true), "{line}");
            assert!(stage.world.now_us() - began_us <= 500 * MS, "{line}");
        }
    }
    assert_eq!(stage.end(patient).map(|job| number(&job)), Ok(0));
}

#[test]
fn a_leader_that_is_loading_keeps_its_ballot_and_serves_the_other_keys() {
    let mut stage = Stage::new(consistent::namespace(), |_| {});
    let [a, b, c] = stage.nodes;
    stage.fill(a, "{t}list");
    stage.world.crash_now(a, false);
    wait(&mut stage.world, 4 * SECOND_US);
    assert_serves_other_keys(&mut stage, &[b, c]);
    assert_eq!([stage.total(|it| it.takeovers), stage.total(|it| it.collections_loaded)], [1, 1]);
}

#[test]
fn a_leader_that_only_loads_is_not_deposed() {
    let mut stage = Stage::new(consistent::namespace(), |_| {});
    let [a, b, c] = stage.nodes;
    stage.fill(a, "{t}list");
    stage.restart(&[a]);
    stage.slow_pages(600);
    assert_eq!(number(&stage.retry(c, "lpop {t}list")), 0);
    assert_eq!([a, b, c].map(|node| stage.node(node).stats().takeovers), [1, 0, 0]);
}

#[test]
fn a_group_serves_again_after_turns_that_outlast_the_silence_limit() {
    let mut stage = Stage::new(consistent::namespace(), |_| {});
    let [a, b, c] = stage.nodes;
    stage.fill(a, "{t}list");
    stage.slow_pages(300);
    for turn_ms in [450, 900, 2_500] {
        stage.world.servers[a].long_turn = LongTurn::Next(turn_ms * MS);
        assert!(
            stage
                .world
                .run_until(SECOND_US, |world| world.servers[a].long_turn == LongTurn::Running)
        );
        stage.retry(c, "incr {t}count");
        stage.retry(b, "lindex {t}list 0");
    }
    assert!(
        stage.total(|it| it.takeovers) <= 7,
        "leadership changes more than twice for each turn"
    );
    assert!(stage.items(c, "{t}list").into_iter().eq(0..ITEMS));
}

#[test]
fn a_pop_with_a_large_reply_delivers_its_items_although_it_is_repeated() {
    let mut stage = Stage::new(consistent::namespace(), |_| {});
    let [a, b, _] = stage.nodes;
    for _ in 0..24 {
        stage.retry(a, &format!("rpush {{t}}list {}", "j".repeat(50_000)));
    }
    // The coordinator repeats the request while the owners sync their votes.
    stage.world.servers.iter_mut().for_each(|server| server.disk_slow_us = 600 * MS);
    stage.timeout_ms = Some(8_000);
    let reply = stage.call(b, "lpop {t}list 24").expect("the popped items are lost");
    assert_eq!(split_array(&reply).unwrap().len(), 24);
}

#[test]
fn a_load_applies_the_entries_that_are_chosen_meanwhile() {
    let mut stage = Stage::new(consistent::namespace(), |_| {});
    let [a, b, _] = stage.nodes;
    stage.fill(a, "{t}list");
    stage.slow_pages(500);
    stage.send(b, "{t}list".into(), Action::Fetch);
    // B has read some of the rows that are deleted, and is reading or has yet to read others.
    let mut expected: Vec<u64> = (0..ITEMS).collect();
    for round in 0..40 {
        let removed = expected.remove(round * 37 % expected.len());
        stage.retry(a, &format!("lrem {{t}}list 1 {}", item(removed)));
        expected.push(ITEMS + round as u64);
        stage.retry(a, &format!("rpush {{t}}list {}", item(ITEMS + round as u64)));
        wait(&mut stage.world, 80 * MS);
    }
    assert_eq!(stage.node(b).stats().collections_loaded, 0, "the load has ended before the writes");
    // A load that had started again would need five more seconds.
    wait(&mut stage.world, 3 * SECOND_US);
    assert_eq!(stage.node(b).stats().collections_loaded, 1);
    stage.world.crash_now(a, false);
    assert_eq!(stage.items(b, "{t}list"), expected);
    assert_eq!(
        stage.node(b).stats().collections_loaded,
        1,
        "B has not used the state that it loaded"
    );
}

/// Writes a group of about 40 pages, and starts C with an empty disk.
fn begin_copy(page_ms: u64) -> Stage {
    let mut stage = Stage::new(consistent::namespace(), |it| it.log_keep_ms = 20_000);
    let [a, _, c] = stage.nodes;
    for key in 0..200 {
        stage.retry(a, &format!("set {{t}}{key} {key}"));
    }
    wait(&mut stage.world, 21 * SECOND_US);
    stage.slow_pages(page_ms);
    stage.world.crash_now(c, false);
    stage.world.servers[c].disk.replace(Disk::default());
    stage.world.start(c);
    stage
}

/// Increments a key of the group until `is_done`. Returns whether that came within five minutes.
fn write_until(stage: &mut Stage, is_done: impl Fn(&Stage) -> bool) -> bool {
    (0..1_200).any(|_| {
        _ = stage.call(stage.nodes[0], "incr {t}count");
        wait(&mut stage.world, 250 * MS);
        is_done(stage)
    })
}

fn assert_copied(stage: &mut Stage) {
    let [a, b, c] = stage.nodes;
    assert!(
        write_until(stage, |stage| stage.node(c).stats().groups_copied == 1),
        "the copy does not end"
    );
    wait(&mut stage.world, SECOND_US);
    let keys = |node: usize| {
        stage.world.servers[node].disk.all(moim_storage::Family::Data).collect::<Vec<_>>()
    };
    assert!(keys(c) == keys(a) && keys(c) == keys(b) && keys(c).len() == 201, "the owners differ");
}

#[test]
fn a_copy_continues_after_a_cut_a_restart_and_the_loss_of_its_source() {
    let pages = {
        let mut stage = begin_copy(300);
        assert_copied(&mut stage);
        stage.tally("pages of groups")
    };
    for fault in ["a cut", "a restart", "a restart of A", "a restart of B"] {
        let mut stage = begin_copy(300);
        let [a, b, c] = stage.nodes;
        assert!(write_until(&mut stage, |stage| stage.tally("pages of groups") >= pages / 2));
        match fault {
            "a cut" => stage.world.cut_off(c, 6 * SECOND_US),
            "a restart" => stage.restart_now(c),
            "a restart of A" => stage.restart_now(a),
            _ => stage.restart_now(b),
        }
        assert_copied(&mut stage);
        let sent = stage.tally("pages of groups");
        assert!(sent <= pages + 3, "{sent} pages were sent for a group of {pages} after {fault}");
    }
}

#[test]
fn a_copy_ends_although_each_page_outlasts_its_first_timeout() {
    assert_copied(&mut begin_copy(2_500));
}

#[test]
fn a_copy_without_progress_is_reported_as_stalled() {
    let mut stage = begin_copy(300);
    let c = stage.nodes[2];
    assert!(write_until(&mut stage, |stage| stage.tally("pages of groups") >= 10));
    let filter = stage.world.network.filter(stage.world.all_links(), Kind::Page);
    wait(&mut stage.world, STALLED_MS * MS - 2 * SECOND_US);
    assert!(!stage.is_stalled(c, TransferReason::Groups));
    wait(&mut stage.world, 4 * SECOND_US);
    assert!(stage.is_stalled(c, TransferReason::Groups));
    stage.world.network.unfilter(filter);
    assert_copied(&mut stage);
    assert!(!stage.is_stalled(c, TransferReason::Groups));
}

#[test]
fn a_fetch_that_is_interrupted_keeps_the_elements_that_have_arrived() {
    const BYTES: &str = "bytes of fetched collections";
    for is_changed in [false, true] {
        let mut stage = Stage::new(AVAILABLE, |_| {});
        let [a, b, c] = stage.nodes;
        stage.world.crash_now(c, false);
        wait(&mut stage.world, 4 * SECOND_US);
        stage.fill(a, "{t}list");
        stage.retry(a, "lpop {t}list");
        stage.restart_now(a);
        stage.world.start(c);
        assert!(
            stage.world.run_until(60 * SECOND_US, |world| world.tally.get(BYTES) > Some(&8_000))
        );
        stage.world.cut_off(c, 8 * SECOND_US);
        wait(&mut stage.world, 4 * SECOND_US);
        assert_eq!(stage.node(c).stats().collections_fetched, 0);
        if is_changed {
            stage.retry(b, "lpop {t}list");
        }
        wait(&mut stage.world, 40 * SECOND_US);
        assert_eq!(stage.node(c).stats().collections_fetched, 1);
        assert!(stage.tally(BYTES) < 14_000, "{} bytes were sent for 11,000", stage.tally(BYTES));
    }
}
