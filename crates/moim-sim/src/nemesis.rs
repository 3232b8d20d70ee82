//! Chooses the faults of a run: their kinds, their frequency and their duration.
//!
//! Most profiles list their faults. The *nemesis* profile instead gives each seed a random subset
//! of all kinds, with its own weights and pace (swarm testing; Groce et al., 2012). A run in which
//! everything fails all the time acknowledges few requests and finds few bugs. Runs that each leave
//! some faults out reach states that no fixed mix does.
//!
//! The pace matters as much as the kinds. Nodes notice silence within a second, agree within about
//! ten seconds that a member is down, and repair on a schedule. A fault of a hundred milliseconds
//! tests the first mechanism, and a fault of half a minute tests the others.

use crate::profile::{Profile, Shape};
use crate::random::Random;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Some nodes are cut off from the others.
    Split,
    /// Two sides are cut off from each other, but one node reaches both.
    Bridge,
    /// One direction between two nodes is cut.
    OneWay,
    /// Data centres are cut off from each other.
    CentresApart,
    /// Two nodes are unavailable. Each one crashes, pauses or is cut off.
    TwoAway,
    /// Messages are lost, repeated and overtaken.
    Noise,
    /// Two nodes are cut apart, and both still reach all others.
    Duel,
    /// Some links lose one kind of message of the consensus protocol.
    PickyLinks,
    /// A node crashes and starts again.
    Crash,
    /// All nodes crash and start again.
    Blackout,
    /// Disks get different speeds. Many nodes then crash together as soon as a client receives an acknowledgement.
    PowerCut,
    /// A node pauses and later resumes.
    Pause,
    /// A link is slow.
    SlowLink,
    /// A disk is slow.
    SlowDisk,
    /// One disk or all read the rows of large collections so slowly that a load outlasts its request.
    SlowLoads,
    /// One turn of a node takes longer than `silence_ms`. The node's clock stands still for it, and its effects come late.
    LongTurn,
    /// A disk is full: nothing becomes durable on it for a while.
    FullDisk,
    /// A disk becomes low on space and stays so, or has room again if it was.
    LowDisk,
    /// A disk fails some reads for a while.
    ReadErrors,
    /// A disk fails, and the node with it, which starts again on the same disk later.
    DiskFailure,
    /// A disk is lost. Its node restarts with an empty disk and the same id.
    LostDisk,
    /// A server gets an earlier copy of its disks, usually after all servers have stopped.
    OldDisk,
    /// Several disks lose some of their records at the same moment.
    DamagedDisks,
    /// A clock is set.
    ClockSet,
    /// A clock is set further off than nodes tolerate.
    ClockFarOff,
    /// A clock is off by a minute, an hour or a year, and no other is.
    ClockHourOff,
    /// A clock goes too fast or too slow for a while.
    ClockDrift,
    /// A node is stopped properly and starts again.
    Restart,
    /// A node joins.
    Join,
    /// A node that has joined is asked to leave.
    Leave,
    /// A node that has joined is gone for good, and the others fill its place.
    Remove,
    /// A member's weight changes.
    Weight,
    /// An operator cancels the running change of the ring and all queued ones.
    Cancel,
    /// A namespace is to have another number of copies.
    Copies,
    /// A namespace is deleted, made anew, given other levels, or switched to one slot.
    Namespace,
    /// An operator asks a node to compare its data with the other owners now.
    Repair,
}

/// The faults that the profile `Nemesis` draws from, with their weights.
const EVERYTHING: &[(u32, Fault)] = &[
    (4, Fault::Split),
    (3, Fault::Bridge),
    (4, Fault::OneWay),
    (2, Fault::Noise),
    (2, Fault::SlowLink),
    (5, Fault::Crash),
    (2, Fault::Restart),
    (1, Fault::Blackout),
    (2, Fault::PowerCut),
    (4, Fault::Pause),
    (2, Fault::SlowDisk),
    (2, Fault::FullDisk),
    (2, Fault::ReadErrors),
    (1, Fault::DiskFailure),
    (2, Fault::LostDisk),
    (1, Fault::OldDisk),
    (2, Fault::ClockSet),
    (1, Fault::ClockFarOff),
    (2, Fault::ClockDrift),
];

/// The timing of faults and client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The pause between faults, in milliseconds.
    pub gap_ms: (u64, u64),
    /// How long a fault lasts, in milliseconds.
    pub lasts_ms: (u64, u64),
    /// A client's usual pause between requests, in milliseconds.
    pub think_ms: (u64, u64),
}

/// Brief faults, which requests and connections notice.
pub const QUICK: Pace = Pace { gap_ms: (200, 1_500), lasts_ms: (50, 2_500), think_ms: (20, 80) };

/// Faults last for seconds, so nodes are skipped and replaced by fallbacks before they return.
pub const STEADY: Pace = Pace { gap_ms: (500, 4_000), lasts_ms: (500, 8_000), think_ms: (50, 200) };

/// Each fault lasts until all nodes have noticed it, and the next one begins only after that.
pub const AWAY: Pace =
    Pace { gap_ms: (4_000, 9_000), lasts_ms: (3_000, 8_000), think_ms: (100, 300) };

/// Faults last up to half a minute, so members are declared down and scheduled repairs run.
pub const SLOW: Pace =
    Pace { gap_ms: (1_500, 9_000), lasts_ms: (3_000, 30_000), think_ms: (150, 500) };

/// Rolling restarts, in which a stopping node has time to finish its requests. Clients hardly
/// pause, so some request is always running.
pub const ROLLING: Pace =
    Pace { gap_ms: (100, 1_000), lasts_ms: (1_200, 2_000), think_ms: (5, 20) };

/// Clients contend for keys, and each fault lasts for a few of their requests.
pub const CROWDED: Pace = Pace { gap_ms: (100, 1_000), lasts_ms: (50, 500), think_ms: (1, 20) };

/// The faults of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nemesis {
    /// Kinds and their weights; none for a calm run.
    pub faults: Vec<(u32, Fault)>,
    /// The timing of faults and requests.
    pub pace: Pace,
}

impl Nemesis {
    /// Chooses the faults of a run.
    pub fn draw(profile: Profile, shape: &Shape, random: &mut Random) -> Self {
        if profile != Profile::Nemesis {
            return Self { faults: shape.faults.to_vec(), pace: shape.pace };
        }
        let share = *random.pick(&[250, 400, 600, 1_000]);
        let kept: Vec<_> = EVERYTHING.iter().copied().filter(|_| random.chance(share)).collect();
        let spread = |&(weight, fault): &(u32, Fault)| {
            (weight * u32::from(*random.pick(&[1_u8, 1, 2, 4])), fault)
        };
        let faults: Vec<_> = kept.iter().map(spread).collect();
        // If no fault was chosen, use only crashes.
        let faults = if faults.is_empty() { vec![(1, Fault::Crash)] } else { faults };
        Self { faults, pace: *random.pick(&[QUICK, QUICK, STEADY, STEADY, SLOW]) }
    }

    /// Adds ring changes, at about half the rate of the existing faults.
    pub fn add_changes(&mut self, changes: &[(u32, Fault)]) {
        let total = |of: &[(u32, Fault)]| of.iter().map(|(weight, _)| weight).sum::<u32>();
        let (faults, part) = (total(&self.faults), 2 * total(changes));
        for (weight, _) in &mut self.faults {
            *weight *= part;
        }
        let share = faults.max(1);
        self.faults.extend(changes.iter().map(|&(weight, fault)| (weight * share, fault)));
    }

    /// Whether one of these may happen.
    pub fn has_any(&self, of: &[Fault]) -> bool {
        self.faults.iter().any(|(_, fault)| of.contains(fault))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_drawn_and_every_kind_is_left_out() {
        let shape = Profile::Nemesis.shape();
        let drawn: Vec<Nemesis> = (0..200)
            .map(|seed| Nemesis::draw(Profile::Nemesis, &shape, &mut Random::new(seed)))
            .collect();
        for &(_, fault) in EVERYTHING {
            let with = drawn.iter().filter(|nemesis| nemesis.has_any(&[fault])).count();
            assert!((20..180).contains(&with), "{fault:?} in {with} of 200");
        }
    }
}
