//! Injects clock faults: clocks that jump or run at the wrong speed.

use moim_state::time::SHIFT_MS_MAX;

use super::Sequel;
use crate::nemesis::Fault;
use crate::world::World;
use crate::world::clock::Corrected;

const HOUR_MS: i64 = 3_600_000;

/// The errors of a wrong clock, from a third of a second to a year.
const ERRORS_MS: [i64; 6] = [300, 1_000, 4_000, 60_000, HOUR_MS, 365 * 24 * HOUR_MS];

/// The runs per thousand, of those with a wrong clock, whose cluster is founded with it.
const WRONG_FROM_START: u32 = 300;

/// A node's time has jumped if it moves by more milliseconds in one turn. The node's own limit is
/// [`SHIFT_MS_MAX`], and the margin is for rounding and drift.
const TIME_JUMP_MS: u64 = SHIFT_MS_MAX - 10;

impl World {
    pub(super) fn set_clock(&mut self, node: usize, reach_ms: i64) {
        self.count_fault("clocks set");
        let offset_ms = self.chance.faults.around_zero(reach_ms);
        self.servers[node].clock.set(self.now_us, offset_ms);
    }

    pub(super) fn set_clock_far_off(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("clocks set far off");
        let beyond_ms = i64::try_from(self.common.options.max_clock_skew_ms).unwrap_or(0) + 3_000;
        let offset_ms = *self.chance.faults.pick(&[-beyond_ms, beyond_ms]);
        self.servers[node].clock.set(self.now_us, offset_ms);
        self.plan_sequel(lasts_us, Sequel::ClockRight(node));
    }

    /// Whether one wrong clock is a single fault that the nodes must hide.
    pub(in crate::world) fn corrects_clocks(&self) -> bool {
        self.plan.servers() >= 3
    }

    /// Sometimes makes a clock wrong before the first start.
    pub(in crate::world) fn draw_wrong_clock(&mut self) {
        if self.corrects_clocks()
            && self.plan.nemesis.has_any(&[Fault::ClockHourOff])
            && self.chance.faults.chance(WRONG_FROM_START)
        {
            let node = self.chance.faults.index(self.plan.nodes);
            self.make_clock_wrong(self.shards_of(node).start);
            self.share_clocks();
        }
    }

    /// Makes a clock wrong, and returns its node. It is always the same machine.
    fn make_clock_wrong(&mut self, node: usize) -> usize {
        let node = *self.wrong_clock.get_or_insert(node);
        self.count_fault("clocks an hour off");
        let sign = *self.chance.faults.pick(&[-1, 1]);
        self.servers[node].clock.error_ms = sign * *self.chance.faults.pick(&ERRORS_MS);
        node
    }

    /// Records a jump of a node's time, and the time of a node whose clock is wrong or corrected.
    /// While one clock is wrong, only a time near the right clocks counts. The checkers then report
    /// the effects of any other.
    pub(in crate::world) fn watch_time(&mut self, node: usize) {
        let server = &mut self.servers[node];
        let Some(correction) = server.node.as_ref().map(moim_node::Node::correction) else {
            return;
        };
        let used_ms = correction.apply(server.now(self.now_us)).wall_ms.cast_signed();
        let offset_ms = used_ms - server.clock.true_ms(self.now_us);
        let former_ms = server.time_offset_ms.replace(offset_ms);
        if former_ms.is_some_and(|it| it.abs_diff(offset_ms) > TIME_JUMP_MS) {
            server.time_moved_us = Some(self.now_us);
            // Restarted nodes that disagree serve only from now on. `docs/internals/time.md` says:
            // "After three seconds without a further machine, the earlier time."
            self.stirred_us = self.now_us;
        }
        if correction.offset_ms == 0 && server.clock.error_ms == 0 {
            return;
        }
        let is_right =
            offset_ms.abs() <= self.plan.shape.clock_reach_ms + SHIFT_MS_MAX.cast_signed();
        if is_right || self.wrong_clock.is_none() {
            let (least_ms, most_ms) =
                server.corrected.map_or((offset_ms, offset_ms), |it| it.offsets_ms);
            let offsets_ms = (least_ms.min(offset_ms), most_ms.max(offset_ms));
            server.corrected = Some(Corrected { offsets_ms, until_us: self.now_us });
        }
    }

    /// The least and the most that a node may have taken for the time from `from_us` to `to_us`.
    pub(in crate::world) fn time_range_ms(
        &self,
        node: usize,
        from_us: u64,
        to_us: u64,
    ) -> (u64, u64) {
        let server = &self.servers[node];
        let (least_ms, most_ms) = server.clock.wall_range_ms(from_us, to_us);
        let is_corrected = server.clock.error_ms != 0
            || server.node.as_ref().is_some_and(|it| it.correction().offset_ms != 0);
        let Some(corrected) = server.corrected.filter(|it| is_corrected || it.until_us >= from_us)
        else {
            return (least_ms, most_ms);
        };
        // The margin is for the drift and the rounding between two turns.
        let earliest_ms = server.clock.true_ms(from_us) + corrected.offsets_ms.0 - 2;
        let latest_ms = server.clock.true_ms(to_us) + corrected.offsets_ms.1 + 2;
        (least_ms.min(earliest_ms.cast_unsigned()), most_ms.max(latest_ms.cast_unsigned()))
    }

    /// Gives one machine a wrong clock. Where the nodes cannot correct it, it is an hour
    /// off, and the checkers allow for that.
    pub(super) fn set_clock_hour_off(&mut self, node: usize, lasts_us: u64) {
        if self.corrects_clocks() {
            let node = self.make_clock_wrong(node);
            return self.plan_sequel(lasts_us, Sequel::ClockCorrected(node));
        }
        let node = *self.hour_off.get_or_insert(node);
        self.count_fault("clocks an hour off");
        let offset_ms = *self.chance.faults.pick(&[-HOUR_MS, HOUR_MS]);
        self.servers[node].clock.set(self.now_us, offset_ms);
        self.plan_sequel(lasts_us, Sequel::ClockRight(node));
    }

    /// Whether a node's clock is currently about an hour off.
    pub(in crate::world) fn is_hour_off(&self, node: usize) -> bool {
        self.servers[node].clock.offset_ms(self.now_us).abs() > HOUR_MS / 2
    }

    /// Skips an idle hour, so that the wrong clock's timestamps are in the past.
    pub(crate) fn pass_an_hour(&mut self) {
        for server in &mut self.servers {
            server.clock.pass(self.now_us, HOUR_MS);
        }
    }

    /// The drift is brief and at most 5 %, which is a hundred times that of a cheap quartz.
    pub(super) fn let_clock_drift(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("clocks drifting");
        let drift_ppm = self.chance.faults.around_zero(50_000);
        self.servers[node].clock.drift(self.now_us, drift_ppm);
        self.plan_sequel(lasts_us, Sequel::ClockSteady(node));
    }

    pub(super) fn steady_clock(&mut self, node: usize) {
        let (_, drift_ppm) = self.plan.clocks[node];
        self.servers[node].clock.drift(self.now_us, drift_ppm);
    }

    pub(super) fn set_clock_near(&mut self, node: usize) {
        self.servers[node].clock.error_ms = 0;
        let reach_ms = self.plan.shape.clock_reach_ms;
        if self.servers[node].clock.offset_ms(self.now_us).abs() > reach_ms {
            self.set_clock(node, reach_ms);
        }
    }
}
