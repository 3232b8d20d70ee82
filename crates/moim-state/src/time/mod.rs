//! Decides which time a node uses. One wrong clock must change no deadline, value or reply.
//!
//! A node asks a few other machines for their clocks (`node_state/time`), and finds a *reference*:
//!
//! 1. If most machines agree, the reference is the median of their clocks.
//! 2. Otherwise it is the time of the nodes with the best evidence ([`Trust`]). So a node that has
//!    kept running wins against a node that has restarted, or whose clock has jumped.
//! 3. If only restarted nodes answer and they disagree, the node waits briefly for another
//!    machine. It then takes the earlier time, because a later one could expire live values.
//!
//! The node uses its machine's clock while that is within `clock_error_ms_max` of the reference.
//! Otherwise it uses the reference.
//!
//! The time is *in question* after a start, after a jump of the clock, and after the node has lost
//! all other machines, as a frozen virtual machine does. The node keeps its former time until a
//! peer answers, and holds its work meanwhile (`node/time` in `moim-node`). A cluster of one
//! machine trusts its clock.
//!
//! All steps, groups and front ends use this time. See `docs/internals/time.md`.

#[cfg(test)]
mod tests;

use moim_core::maps::VecMap;
use moim_core::{MachineId, NodeId};
use moim_protocol::api::{Correction, Now};
use moim_protocol::message::clock::{ClockQuestion, ClockReport, Trust};
use moim_protocol::options::Options;
use moim_protocol::rule::Safeguard;
use smallvec::SmallVec;

/// The number of other machines that a node asks. Their majority outvotes two wrong clocks.
pub(crate) const SOURCES_MAX: usize = 4;

/// The interval between two questions to a machine, in milliseconds.
pub(crate) const POLL_MS: u64 = 2_000;

/// A reading is dropped at this age, in milliseconds.
const READING_MS_MAX: u64 = 3 * POLL_MS + POLL_MS / 2;

/// How long restarted nodes that disagree wait for another machine, in milliseconds.
const DISPUTE_MS: u64 = 3_000;

/// The most that one wrong clock may move an expiry, in milliseconds.
pub const SHIFT_MS_MAX: u64 = 250;

/// A node asks again at once if its wall clock has gained or lost this many milliseconds on the
/// monotonic one. Otherwise many small steps could add up between two questions.
const DRIFT_MS_MAX: u64 = 50;

/// The lowest value of [`tolerance_ms`], in milliseconds.
const TOLERANCE_MS_MIN: u64 = 1_000;

/// The node's time, and the readings from which it follows.
#[derive(Debug)]
pub struct NodeTime {
    correction: Correction,
    /// The latest timestamp that an earlier run may have issued, in Unix milliseconds.
    stored_ms: u64,
    /// Whether the node has found a reference since its start.
    is_known: bool,
    is_in_question: bool,
    jumps: u64,
    /// The value of `jumps` when the node last found a reference.
    settled_jumps: u64,
    /// The difference between the machine's two clocks when it last drifted, in milliseconds.
    clocks_apart_ms: u64,
    readings: VecMap<MachineId, Reading>,
    disputed_mono_ms: Option<u64>,
}

/// A peer's answer.
#[derive(Clone, Copy, Debug)]
struct Reading {
    node: NodeId,
    report: ClockReport,
    asked_mono_ms: u64,
    heard_mono_ms: u64,
}

impl Reading {
    /// The peer's clocks at `now`. The peer has read them at an unknown moment of the round trip.
    /// The result is the possible time nearest to this node's, so a delay never looks like an error.
    fn at(self, now: Now) -> ClockReport {
        let nearest = |reported_ms: u64| {
            let least_ms = reported_ms.saturating_add(now.mono_ms - self.heard_mono_ms);
            let most_ms = reported_ms.saturating_add(now.mono_ms - self.asked_mono_ms);
            now.wall_ms.clamp(least_ms, most_ms)
        };
        let ClockReport { machine_ms, node_ms, trust } = self.report;
        ClockReport { machine_ms: nearest(machine_ms), node_ms: nearest(node_ms), trust }
    }
}

/// The result of comparing the clocks.
enum Reference {
    Found(u64),
    /// Restarted nodes disagree, and this is the earlier time.
    Disputed(u64),
}

impl NodeTime {
    pub(crate) fn new(machine: Now, stored_ms: u64) -> Self {
        Self {
            correction: Correction { last: machine, ..Correction::NONE },
            stored_ms,
            is_known: false,
            is_in_question: true,
            jumps: 0,
            settled_jumps: 0,
            clocks_apart_ms: machine.wall_ms.wrapping_sub(machine.mono_ms),
            readings: VecMap::new(),
            disputed_mono_ms: None,
        }
    }

    /// The node's time in the current turn.
    #[inline]
    pub(crate) fn now(&self) -> Now {
        self.correction.apply(self.correction.last)
    }

    #[inline]
    pub fn correction(&self) -> Correction {
        self.correction
    }

    /// Whether the node has found a reference since its start.
    #[inline]
    pub(crate) fn is_known(&self) -> bool {
        self.is_known
    }

    #[inline]
    pub fn is_in_question(&self) -> bool {
        self.is_in_question
    }

    /// Whether the clock has jumped since the node last found a reference. The machine may have
    /// been suspended, so the node's time may be far behind.
    #[inline]
    pub fn has_jumped(&self) -> bool {
        self.jumps != self.settled_jumps
    }

    /// Begins a turn at this reading of the machine's clocks. Returns whether the clock has jumped or
    /// drifted, so that the node must ask its peers now.
    #[inline]
    pub(crate) fn pass(&mut self, machine: Now) -> bool {
        let is_jump = self.correction.ignored_jump_ms(machine) != 0;
        if is_jump {
            self.correction.offset_ms = self.correction.offset_ms_at(machine);
            self.jumps += 1;
            self.is_in_question = true;
            // The monotonic clock has not advanced the readings if the machine was suspended.
            self.readings.clear();
        }
        self.correction.last = machine;
        let apart_ms = machine.wall_ms.wrapping_sub(machine.mono_ms);
        let has_drifted = apart_ms.abs_diff(self.clocks_apart_ms) > DRIFT_MS_MAX;
        if has_drifted {
            self.clocks_apart_ms = apart_ms;
        }
        is_jump || has_drifted
    }

    /// Follows the machine's clock, because the cluster has no other machine.
    pub(crate) fn trust_machine(&mut self) {
        let last = self.correction.last;
        *self = Self { is_known: true, is_in_question: false, ..Self::new(last, self.stored_ms) };
    }

    /// Goes on with the former time, because no peer has answered.
    pub(crate) fn give_up(&mut self) {
        self.is_in_question = !self.is_known;
    }

    pub(crate) fn question(&self) -> ClockQuestion {
        ClockQuestion { mono_ms: self.correction.last.mono_ms, jumps: self.jumps }
    }

    pub(crate) fn report(&self, options: &Options) -> ClockReport {
        let machine_ms = self.correction.last.wall_ms;
        let is_behind_disk = machine_ms.saturating_add(tolerance_ms(options)) < self.stored_ms;
        let trust = match self.is_known {
            true if self.correction.offset_ms == 0 => Trust::Confirmed,
            true => Trust::Corrected,
            false if is_behind_disk => Trust::Doubtful,
            false => Trust::Unconfirmed,
        };
        ClockReport { machine_ms, node_ms: self.now().wall_ms, trust }
    }

    /// Records an answer. Returns false if the answer is too old to be useful.
    pub(crate) fn hear(
        &mut self,
        (node, machine): (NodeId, MachineId),
        question: ClockQuestion,
        report: ClockReport,
        options: &Options,
    ) -> bool {
        let heard_mono_ms = self.correction.last.mono_ms;
        let Some(trip_ms) = heard_mono_ms.checked_sub(question.mono_ms) else { return false };
        let mut trip_ms_max = tolerance_ms(options) / 2;
        if self.is_in_question {
            trip_ms_max = trip_ms_max.max(options.request_timeout_ms.into());
        }
        if question.jumps != self.jumps || trip_ms > trip_ms_max {
            return false;
        }
        let reading = Reading { node, report, asked_mono_ms: question.mono_ms, heard_mono_ms };
        self.readings.insert(machine, reading);
        true
    }

    /// Drops the reading of a peer that has disconnected.
    pub(crate) fn lose(&mut self, node: NodeId) {
        let had_readings = !self.readings.is_empty();
        self.readings.retain(|_, reading| reading.node != node);
        self.is_in_question |= had_readings && self.readings.is_empty();
    }

    /// Drops the reading of a machine whose clock has jumped.
    pub(crate) fn forget(&mut self, machine: MachineId) {
        self.readings.remove(&machine);
    }

    /// Corrects the time by the readings, in a cluster of so many machines.
    pub(crate) fn decide(&mut self, machines: usize, options: &Options) {
        let now = self.now();
        self.readings.retain(|_, reading| now.mono_ms - reading.heard_mono_ms < READING_MS_MAX);
        if self.readings.is_empty() {
            self.disputed_mono_ms = None;
            return;
        }
        let mut reports: SmallVec<_, 8> = self.readings.values().map(|it| it.at(now)).collect();
        reports.push(self.report(options));
        let voters = machines.min(SOURCES_MAX + 1).max(reports.len());
        // A node that has just started must not take a peer's reading as support for a wrong clock.
        let tolerance_ms =
            if self.is_known { tolerance_ms(options) } else { shift_ms_max(options) };
        let reference = match agreed_ms(&reports, voters, now.wall_ms, tolerance_ms) {
            Some(agreed_ms) => Reference::Found(agreed_ms),
            None => most_trusted(&reports, tolerance_ms),
        };
        let reference_ms = match reference {
            Reference::Found(reference_ms) => reference_ms,
            Reference::Disputed(earlier_ms) => {
                let since_ms = *self.disputed_mono_ms.get_or_insert(now.mono_ms);
                let may_be_decided = reports.len() < voters && now.mono_ms < since_ms + DISPUTE_MS;
                if may_be_decided && options.keeps(Safeguard::ThirdClock) {
                    return;
                }
                earlier_ms
            }
        };
        self.follow(reference_ms, options);
    }

    fn follow(&mut self, reference_ms: u64, options: &Options) {
        let error_ms = reference_ms.wrapping_sub(self.correction.last.wall_ms).cast_signed();
        // Without this margin, a clock near the limit would be corrected at every second reading.
        let margin_ms =
            if self.correction.offset_ms == 0 { 0 } else { options.clock_error_ms_max / 2 };
        let is_wrong = error_ms.unsigned_abs() > options.clock_error_ms_max - margin_ms;
        let corrects = is_wrong && options.keeps(Safeguard::MajorityTime);
        self.correction.offset_ms = if corrects { error_ms } else { 0 };
        if options.keeps(Safeguard::FormerTime) {
            self.correction.jump_ms_max = options.clock_error_ms_max;
        }
        self.is_known = true;
        self.is_in_question = false;
        self.settled_jumps = self.jumps;
        self.disputed_mono_ms = None;
    }
}

/// The largest step of a node's time that does not show a wrong clock, in milliseconds.
pub fn shift_ms_max(options: &Options) -> u64 {
    SHIFT_MS_MAX.max(options.clock_error_ms_max)
}

/// The largest difference at which two clocks still agree, in milliseconds.
fn tolerance_ms(options: &Options) -> u64 {
    options.max_clock_skew_ms.max(TOLERANCE_MS_MIN)
}

/// The median of the machines' clocks, if a majority of `voters` agrees with it. Of two middle
/// clocks, the one nearer to `own_ms` counts.
fn agreed_ms(
    reports: &[ClockReport],
    voters: usize,
    own_ms: u64,
    tolerance_ms: u64,
) -> Option<u64> {
    let clocks = reports.iter().map(|report| report.machine_ms);
    let has_majority = |median_ms: &u64| {
        let near = clocks.clone().filter(|clock_ms| clock_ms.abs_diff(*median_ms) <= tolerance_ms);
        2 * near.count() > voters
    };
    middle(clocks.clone()).into_iter().filter(has_majority).min_by_key(|it| it.abs_diff(own_ms))
}

/// The time of the nodes with the best evidence.
fn most_trusted(reports: &[ClockReport], tolerance_ms: u64) -> Reference {
    let best = reports.iter().map(|report| report.trust).max().expect("the own report is there");
    let trusted = reports.iter().filter(|report| report.trust == best);
    let [earlier_ms, later_ms] = middle(trusted.map(|report| report.node_ms));
    if best >= Trust::Corrected {
        // Two running nodes disagree without a jump only if one machine has stood still.
        Reference::Found(later_ms)
    } else if later_ms - earlier_ms <= tolerance_ms {
        Reference::Found(earlier_ms)
    } else {
        Reference::Disputed(earlier_ms)
    }
}

/// The two middle times, in order. They are equal if the number of times is odd.
fn middle(times: impl Iterator<Item = u64>) -> [u64; 2] {
    let mut times: SmallVec<u64, 8> = times.collect();
    times.sort_unstable();
    [times[(times.len() - 1) / 2], times[times.len() / 2]]
}
