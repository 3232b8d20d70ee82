use super::*;

const TRUE_MS: u64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;

/// A node whose monotonic clock shows the true time since the test's start.
struct Rig {
    time: NodeTime,
    mono_ms: u64,
    error_ms: i64,
    machines: usize,
}

impl Rig {
    fn start(machines: usize, error_ms: i64) -> Self {
        let machine = Now { mono_ms: 0, wall_ms: TRUE_MS.saturating_add_signed(error_ms) };
        Self { time: NodeTime::new(machine, 0), mono_ms: 0, error_ms, machines }
    }

    /// A node that has found its right clock confirmed.
    fn running(machines: usize) -> Self {
        let mut rig = Self::start(machines, 0);
        rig.hear(2, 0, Trust::Confirmed);
        rig
    }

    fn shown_ms(&self, error_ms: i64) -> u64 {
        (TRUE_MS + self.mono_ms).saturating_add_signed(error_ms)
    }

    fn pass(&mut self, ms: u64) {
        self.mono_ms += ms;
        self.time.pass(Now { mono_ms: self.mono_ms, wall_ms: self.shown_ms(self.error_ms) });
        self.time.decide(self.machines, &Options::default());
    }

    fn jump_to(&mut self, error_ms: i64) {
        self.error_ms = error_ms;
        self.pass(1);
    }

    /// Takes a peer's answer, which is `delay_ms` on its way. A corrected peer uses the true time.
    fn hear_late(&mut self, peer: u64, error_ms: i64, trust: Trust, delay_ms: u64) {
        let question = self.time.question();
        let machine_ms = self.shown_ms(error_ms);
        let node_ms = if trust == Trust::Corrected { self.shown_ms(0) } else { machine_ms };
        self.pass(delay_ms);
        let report = ClockReport { machine_ms, node_ms, trust };
        self.time.hear((NodeId(peer), MachineId(peer)), question, report, &Options::default());
        self.pass(0);
    }

    fn hear(&mut self, peer: u64, error_ms: i64, trust: Trust) {
        self.hear_late(peer, error_ms, trust, 0);
    }

    /// The error of the node's time, unless that time is in question.
    fn error(&self) -> Option<i64> {
        let error_ms = self.time.now().wall_ms.cast_signed() - self.shown_ms(0).cast_signed();
        (!self.time.is_in_question()).then_some(error_ms)
    }
}

#[test]
fn a_node_uses_its_own_clock_only_near_the_median() {
    for (own_ms, others, error_ms) in [
        (100, [0, 0], 100),
        (-100, [0, HOUR_MS], -100),
        (300, [0, 0], 0),
        (-4_000, [0, 0], 0),
        (HOUR_MS, [100, 200], 200),
        (-HOUR_MS, [100, 200], 100),
        (-HOUR_MS, [0, HOUR_MS], 0),
        (0, [HOUR_MS, HOUR_MS], HOUR_MS),
    ] {
        let mut rig = Rig::start(3, own_ms);
        rig.hear(2, others[0], Trust::Unconfirmed);
        rig.hear(3, others[1], Trust::Unconfirmed);
        assert_eq!(rig.error(), Some(error_ms), "{own_ms} {others:?}");
    }
}

#[test]
fn a_running_node_wins_against_a_restarted_one() {
    for error_ms in [-HOUR_MS, -4_000, -300, 300, 4_000, HOUR_MS] {
        let mut running = Rig::running(3);
        running.hear(2, error_ms, Trust::Unconfirmed);
        assert_eq!(running.error(), Some(0));
        let mut restarted = Rig::start(3, error_ms);
        restarted.hear(2, 0, Trust::Confirmed);
        assert_eq!(restarted.error(), Some(0));
        let mut restarted = Rig::start(3, 0);
        restarted.hear(2, error_ms, Trust::Corrected);
        assert_eq!(restarted.error(), Some(0), "the peer remembers the right time");
    }
}

#[test]
fn a_node_keeps_its_time_after_a_jump_until_a_peer_confirms_the_new_one() {
    let mut rig = Rig::running(3);
    rig.jump_to(HOUR_MS);
    assert_eq!((rig.error(), rig.time.now().wall_ms), (None, rig.shown_ms(0)));
    rig.hear(2, 0, Trust::Confirmed);
    assert_eq!(rig.error(), Some(0));
    rig.hear(3, HOUR_MS, Trust::Corrected);
    assert_eq!(rig.error(), Some(HOUR_MS));
    assert_eq!(rig.time.correction().offset_ms, 0);
}

#[test]
fn an_answer_from_before_a_jump_is_ignored() {
    let mut rig = Rig::running(3);
    let question = rig.time.question();
    let report = rig.time.report(&Options::default());
    rig.jump_to(HOUR_MS);
    assert!(!rig.time.hear((NodeId(2), MachineId(2)), question, report, &Options::default()));
    rig.time.give_up();
    assert!(rig.time.has_jumped() && rig.error() == Some(0));
}

#[test]
fn restarted_nodes_that_disagree_wait_for_a_third_and_then_take_the_earlier_time() {
    let mut rig = Rig::start(3, HOUR_MS);
    rig.hear(2, 0, Trust::Unconfirmed);
    rig.pass(DISPUTE_MS - 1);
    assert_eq!(rig.error(), None);
    rig.pass(1);
    assert_eq!(rig.error(), Some(0));

    let mut of_two = Rig::start(2, HOUR_MS);
    of_two.hear(2, 0, Trust::Unconfirmed);
    assert_eq!(of_two.error(), Some(0), "no third machine exists");
}

#[test]
fn a_clock_that_is_behind_its_disk_loses_a_dispute() {
    let mut wrong = Rig::start(2, -HOUR_MS);
    wrong.time.stored_ms = TRUE_MS - 60_000;
    assert_eq!(wrong.time.report(&Options::default()).trust, Trust::Doubtful);
    wrong.hear(2, 0, Trust::Unconfirmed);
    let mut right = Rig::start(2, 0);
    right.hear(2, -HOUR_MS, Trust::Doubtful);
    assert_eq!((wrong.error(), right.error()), (Some(0), Some(0)));
}

#[test]
fn two_wrong_clocks_of_five_are_no_majority_even_if_they_answer_first() {
    let mut rig = Rig::start(5, 0);
    rig.hear(2, HOUR_MS, Trust::Corrected);
    rig.hear(3, HOUR_MS, Trust::Corrected);
    assert_eq!(rig.error(), Some(0));
}

#[test]
fn a_machine_that_has_stood_still_follows_its_peer() {
    let mut frozen = Rig::running(2);
    frozen.time.lose(NodeId(2));
    assert_eq!(frozen.error(), None);
    frozen.hear(2, HOUR_MS, Trust::Confirmed);
    let mut peer = Rig::running(2);
    peer.hear(2, -HOUR_MS, Trust::Confirmed);
    assert_eq!((frozen.error(), peer.error()), (Some(HOUR_MS), Some(0)));
}

#[test]
fn a_delay_does_not_look_like_a_wrong_clock() {
    for delay_ms in [2_000, 60_000] {
        let mut rig = Rig::start(3, 90);
        rig.hear(2, 0, Trust::Confirmed);
        rig.hear_late(2, 0, Trust::Confirmed, delay_ms);
        rig.hear_late(3, 0, Trust::Confirmed, delay_ms);
        assert_eq!(rig.error(), Some(90), "{delay_ms}");
    }
}

#[test]
fn a_clock_near_the_limit_stays_corrected() {
    let mut rig = Rig::start(3, 110);
    for peer_ms in [0, 20, 0, 20] {
        rig.hear(2, peer_ms, Trust::Confirmed);
        rig.hear(3, peer_ms, Trust::Confirmed);
        assert_eq!(rig.error(), Some(peer_ms));
    }
}

#[test]
fn a_small_jump_is_ignored_and_smaller_steps_cause_a_question() {
    let mut rig = Rig::running(3);
    rig.jump_to(300);
    assert_eq!((rig.error(), rig.time.now().wall_ms), (None, rig.shown_ms(0)));

    let mut rig = Rig::running(3);
    let mut step = |error_ms| rig.time.pass(Now { mono_ms: 0, wall_ms: TRUE_MS + error_ms });
    assert_eq!([20, 40, 60, 80].map(&mut step), [false, false, true, false]);
}

#[test]
fn a_lone_machine_follows_every_jump() {
    let mut rig = Rig::start(1, 0);
    rig.time.trust_machine();
    rig.jump_to(-HOUR_MS);
    assert_eq!(rig.error(), Some(-HOUR_MS));
}
