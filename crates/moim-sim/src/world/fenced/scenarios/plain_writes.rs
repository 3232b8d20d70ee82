//! When a plain write may use fallbacks, and when its coordinator stores it.

use moim_core::object::Draft;
use moim_core::quorum::Level;
use moim_core::ring::Copies;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::membership::Change;
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::{FenceRule, Safeguard};
use moim_protocol::{Input, Outcome, Request, keyspace};

use super::{
    Act, Cut, Kind, MOMENT_US, MS, NOTICE_US, PATIENCE_US, Scenario, between, check,
    check_safeguard,
};

impl Act<'_> {
    /// Starts a plain `SET` of a new key. Returns the request and the key.
    fn begin_set(&mut self, node: usize, w: Level) -> (u64, String) {
        let key = Self::key(0, &self.world.now_us.to_string());
        let put = Action::Put { value: Draft::new(b"1"), expiry: Expiry::Never, context: None };
        let request = Request { w: Some(w), ..self.request(key.clone().into(), put) };
        (self.world.begin_request(node, request), key)
    }

    /// Returns how many owners have a write when it is acknowledged, or `None` if it fails.
    fn copies_at_reply(&mut self, (look, key): (u64, String)) -> Option<usize> {
        self.world.run_until(PATIENCE_US, |world| world.looked.contains_key(&look));
        let Outcome::Written { .. } = self.world.looked.remove(&look)? else { return None };
        Some(self.owners().into_iter().filter(|&owner| self.has_copy(owner, &key)).count())
    }

    /// Whether a node's disk has any version of a key.
    pub(super) fn has_copy(&self, node: usize, key: &str) -> bool {
        let record = self.world.latest_record().unwrap();
        let partition = record.partition_of(self.namespace, key.as_bytes());
        let key = keyspace::data_key(partition, self.namespace, key.as_bytes());
        self.world.servers[node].disk.object(&key).is_some()
    }

    /// Whether a write is acknowledged within this time.
    fn sets_within(&mut self, node: usize, w: Level, limit_us: u64) -> bool {
        let (start_us, set) = (self.world.now_us, self.begin_set(node, w));
        self.copies_at_reply(set).is_some() && self.world.now_us <= start_us + limit_us
    }
}

#[test]
fn a_write_that_begins_during_a_short_cut_reaches_a_majority() {
    let scenario: Scenario = |act, [a, _, _, d, _]| {
        let cases = [
            (a, Level::Quorum, 250),
            (d, Level::Quorum, 250),
            (a, Level::All, 250),
            (a, Level::Quorum, 350),
            (d, Level::Quorum, 550),
        ];
        cases.into_iter().all(|(node, w, cut_ms)| {
            let mut links = act.world.all_links();
            links.retain(|&(from, to)| from == node || to == node);
            act.cut(&links, Cut::Lose);
            let set = act.begin_set(node, w);
            act.wait(cut_ms * MS);
            act.heal(&links);
            let copies = act.copies_at_reply(set);
            act.wait(NOTICE_US);
            copies >= Some(2)
        })
    };
    check(scenario, &[FenceRule::OwnersFirst]);
}

#[test]
fn a_node_that_finds_the_fallbacks_first_waits_for_the_owners() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        act.cut(&between(&[a], &[b, c, d, e]), Cut::Lose);
        act.wait(PATIENCE_US);
        act.heal(&between(&[a], &[d, e]));
        act.wait(NOTICE_US);
        let set = act.begin_set(a, Level::Quorum);
        act.wait(MOMENT_US);
        let has_waited = !act.world.looked.contains_key(&set.0);
        act.heal(&between(&[a], &[b, c]));
        has_waited && act.copies_at_reply(set) >= Some(2)
    };
    check(scenario, &[FenceRule::OwnersFirst]);
}

#[test]
fn a_fallback_does_not_overtake_a_slow_owner_while_another_is_down() {
    let scenario: Scenario = |act, [a, b, c, ..]| {
        act.world.crash_now(b, true);
        act.wait(NOTICE_US);
        act.world.network.slow((a, c), 400 * MS);
        // The delay of each message is random, so one write may be too quick for a fallback.
        (0..4).all(|_| {
            let set = act.begin_set(a, Level::Quorum);
            act.copies_at_reply(set) == Some(2)
        })
    };
    check(scenario, &[FenceRule::OwnersFirst]);
}

/// The owners would drop a write whose deadline the coordinator has derived from an old clock
/// report.
#[test]
fn a_node_that_resumes_does_not_date_its_writes_by_delayed_clock_reports() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        let links = between(&[d], &[a, b, c, e]);
        act.world.servers[d].paused = true;
        act.wait(NOTICE_US);
        let filter = act.lose(Kind::Pulse, links);
        act.wait(3_000 * MS);
        act.world.servers[d].paused = false;
        act.world.plan_turn(d);
        act.wait(MOMENT_US);
        let is_quick = act.sets_within(d, Level::Quorum, MOMENT_US);
        act.world.network.unfilter(filter);
        is_quick
    };
    check_safeguard(scenario, Safeguard::CrediblePulses);
}

#[test]
fn a_write_does_not_wait_for_failed_owners() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        act.world.servers[a].paused = true;
        assert!(act.sets_within(d, Level::Quorum, MOMENT_US));
        act.wait(NOTICE_US);
        assert!(act.sets_within(d, Level::All, MOMENT_US));
        act.world.crash_now(b, true);
        act.wait(NOTICE_US);
        [c, d].into_iter().all(|node| act.sets_within(node, Level::Quorum, MOMENT_US))
    };
    check(scenario, &[]);
}

#[test]
fn the_minority_of_a_split_accepts_writes_from_the_start() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        act.cut(&between(&[a, d], &[b, c, e]), Cut::Lose);
        let noticed_us = act.world.now_us + NOTICE_US;
        let is_first_in_time = act.sets_within(a, Level::Quorum, NOTICE_US);
        // The first write can end before A has noticed that E is gone too.
        act.wait(noticed_us.saturating_sub(act.world.now_us));
        is_first_in_time && act.sets_within(a, Level::Quorum, MOMENT_US)
    };
    check(scenario, &[]);
}

#[test]
fn fallbacks_replace_owners_behind_two_failed_links() {
    let scenario: Scenario = |act, [a, b, c, ..]| {
        act.cut(&between(&[a], &[b, c]), Cut::Lose);
        act.wait(PATIENCE_US);
        act.sets_within(a, Level::Quorum, MOMENT_US)
    };
    check(scenario, &[]);
}

#[test]
fn fallbacks_replace_two_owners_with_stalled_disks() {
    let scenario: Scenario = |act, [a, b, c, ..]| {
        act.wait(2 * NOTICE_US);
        for owner in [b, c] {
            act.world.servers[owner].disk_slow_us = 10_000 * MS;
        }
        act.sets_within(a, Level::Quorum, 800 * MS)
    };
    check(scenario, &[]);
}

#[test]
#[ignore = "slow"]
fn no_write_fails_while_its_coordinator_becomes_the_only_owner() {
    let scenario: Scenario = |act, [a, ..]| {
        let policy = |act: &Act<'_>| {
            let node = act.world.servers[a].node.as_ref().unwrap();
            node.namespaces().get(act.namespace).unwrap().clone()
        };
        let (original, mut writes) = (policy(act), Vec::new());
        let single = Namespace { n: Copies::from(1), ..original.wanted() };
        act.world.hand(a, Input::ChangeRing(Change::Define(Box::new(single))));
        // The writes overlap, so one of them has no answer yet when the change ends.
        while policy(act).n.total() > 1 {
            assert!(writes.len() < 40_000, "the change does not end");
            writes.push(act.begin_set(a, Level::Quorum).0);
            act.world.run_until(MS / 2, |_| false);
        }
        let have_succeeded =
            writes.into_iter().all(|it| matches!(act.outcome(it), Some(Outcome::Written { .. })));
        act.world.hand(a, Input::ChangeRing(Change::Define(Box::new(original))));
        have_succeeded
    };
    check(scenario, &[]);
}

/// A stores the write of D, B has a later write of E, and only C can break the tie.
#[test]
fn racing_writes_do_not_fail_while_the_third_owner_has_a_slow_disk() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        // A namespace without fallbacks behaves like a cluster of three.
        let usual = std::mem::replace(&mut act.namespace, moim_core::NamespaceId(0));
        let set = act.begin_set(d, Level::All);
        let key = set.1.clone();
        act.copies_at_reply(set);
        act.wait(NOTICE_US);
        act.world.servers[c].disk_slow_us = 1_100 * MS;
        act.world.network.filter(vec![(e, a)], Kind::Write);
        let put = Action::Put { value: Draft::new(b"2"), expiry: Expiry::Never, context: None };
        let request = act.request(key.clone().into(), put);
        act.cut(&[(d, b)], Cut::Hold);
        let look = act.world.begin_request(d, request.clone());
        act.wait(MOMENT_US / 2);
        act.world.begin_request(e, request);
        act.wait(MOMENT_US / 2);
        act.heal(&[(d, b)]);
        let copies = act.copies_at_reply((look, key));
        act.namespace = usual;
        copies.is_some()
    };
    check_safeguard(scenario, Safeguard::SlowTieBreaker);
}
