//! Profiles: the kinds of runs. A profile sets the faults, the number of nodes, and the read and
//! write levels.
//!
//! Each profile concentrates on one kind of trouble. A run in which everything fails all the time
//! acknowledges few requests, so it has few guarantees to check.

use std::fmt;
use std::str::FromStr;

use crate::check::Property;
use crate::nemesis::{AWAY, CROWDED, Fault, Pace, QUICK, ROLLING, STEADY};
use crate::random::Random;

/// A kind of run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Profile {
    /// Nothing fails.
    Calm,
    /// Messages are lost, duplicated and reordered, while connections stay open.
    Lossy,
    /// Links are cut, both ways or one.
    Partitions,
    /// Nodes are stopped properly and started again, one after the other.
    Restarts,
    /// Nodes crash, one at a time or a few, and disks are slow.
    Crashes,
    /// All nodes crash at once.
    Blackouts,
    /// Nodes pause and resume, messages are lost, and links are slow.
    Hanging,
    /// Clocks are seconds apart and jump, sometimes beyond the tolerated skew.
    Clocks,
    /// Disks are lost or replaced by old copies, one at a time, and little else fails.
    LostDisks,
    /// Several owners of a key are unreachable together for seconds, and fallbacks replace them.
    StandIns,
    /// A bit of everything.
    Mixed,
    /// Each run draws some of all kinds of fault, and their pace.
    Nemesis,
    /// Five nodes and copies, W=3 and R=3.
    N5W3R3,
    /// Five nodes and copies, W=2 and R=4.
    N5W2R4,
    /// Five nodes and copies, W=1 and R=5.
    N5W1R5,
    /// Five nodes and copies, W=5 and R=1.
    N5W5R1,
    /// Five nodes and copies, W=1 and R=1.
    N5W1R1,
    /// Three copies, W=1 and R=1: eventual consistency.
    Weak,
    /// Clients change the same keys at once, with slow links and skewed clocks. The node that
    /// serialises a key never changes.
    Contention,
    /// Two nodes of five or more are away at a time, and little else fails.
    TwoAway,
    /// Three copies in each of two or three data centres, which are cut apart.
    Centres,
    /// One copy of everything.
    OneCopy,
    /// Members and disks are lost permanently, and operators repair the remaining copies.
    LostMembers,
    /// Changes of the ring are cancelled, while nodes crash, links fail and disks are lost.
    Cancellations,
    /// Namespaces are created, deleted and given new levels while clients write.
    Namespaces,
    /// One clock is far ahead or behind.
    HourOff,
    /// Disks are low on space for a long time, or full, while the ring changes.
    FullDisks,
    /// Several disks at once lose some of their records.
    DamagedDisks,
    /// Large collections take seconds to load, and turns outlast `silence_ms`.
    SlowLoads,
}

/// Every profile.
pub const PROFILES: [Profile; 29] = [
    Profile::Calm,
    Profile::Lossy,
    Profile::Partitions,
    Profile::Restarts,
    Profile::Crashes,
    Profile::Blackouts,
    Profile::Hanging,
    Profile::Clocks,
    Profile::LostDisks,
    Profile::StandIns,
    Profile::Mixed,
    Profile::Nemesis,
    Profile::N5W3R3,
    Profile::N5W2R4,
    Profile::N5W1R5,
    Profile::N5W5R1,
    Profile::N5W1R1,
    Profile::Weak,
    Profile::Contention,
    Profile::TwoAway,
    Profile::Centres,
    Profile::OneCopy,
    Profile::LostMembers,
    Profile::Cancellations,
    Profile::Namespaces,
    Profile::HourOff,
    Profile::FullDisks,
    Profile::DamagedDisks,
    Profile::SlowLoads,
];

/// The parameters of a profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// How many nodes there may be.
    pub nodes: &'static [usize],
    /// Copies.
    pub n: u8,
    /// Replicas that a read needs.
    pub r: u8,
    /// Replicas that a write needs.
    pub w: u8,
    /// The faults with their weights. The list is empty if the run is calm or chooses its faults at random.
    pub faults: &'static [(u32, Fault)],
    /// How fast clients and faults follow each other, where that is not drawn.
    pub pace: Pace,
    /// The messages per thousand that are lost, duplicated and reordered.
    pub manners: [u32; 3],
    /// The maximum offset of a clock from true time, in milliseconds.
    pub clock_reach_ms: i64,
    /// The disk reads per thousand that fail.
    pub read_errors: u32,
    /// The requests per thousand that set their own consistency level.
    pub own_levels: u32,
    /// The maximum delay of a message on a slow link, in microseconds.
    pub slow_link_us: u64,
}

const LEVEL_FAULTS: &[(u32, Fault)] = &[
    (3, Fault::Split),
    (2, Fault::OneWay),
    (3, Fault::Crash),
    (2, Fault::Pause),
    (3, Fault::SlowLink),
];

const MIXED_FAULTS: &[(u32, Fault)] = &[
    (3, Fault::Split),
    (3, Fault::OneWay),
    (4, Fault::Crash),
    (1, Fault::Blackout),
    (1, Fault::PowerCut),
    (3, Fault::Pause),
    (2, Fault::SlowLink),
    (2, Fault::SlowDisk),
    (1, Fault::DiskFailure),
    (1, Fault::ClockSet),
];

const CRASH_FAULTS: &[(u32, Fault)] = &[
    (6, Fault::Crash),
    (2, Fault::PowerCut),
    (2, Fault::Restart),
    (2, Fault::SlowDisk),
    (1, Fault::DiskFailure),
];

const LOST_DISK_FAULTS: &[(u32, Fault)] = &[
    (4, Fault::LostDisk),
    (2, Fault::OldDisk),
    (2, Fault::Crash),
    (1, Fault::Split),
    (1, Fault::Pause),
];

const STAND_IN_FAULTS: &[(u32, Fault)] = &[
    (4, Fault::Split),
    (2, Fault::Bridge),
    (2, Fault::OneWay),
    (5, Fault::Crash),
    (4, Fault::Pause),
    (1, Fault::FullDisk),
    (1, Fault::Blackout),
];

const ONE_COPY_FAULTS: &[(u32, Fault)] = &[
    (4, Fault::Crash),
    (2, Fault::Restart),
    (2, Fault::Pause),
    (2, Fault::Split),
    (1, Fault::SlowDisk),
    (1, Fault::Repair),
];

const LOST_MEMBER_FAULTS: &[(u32, Fault)] =
    &[(2, Fault::LostDisk), (3, Fault::Repair), (1, Fault::Crash), (1, Fault::Pause)];

const NAMESPACE_FAULTS: &[(u32, Fault)] = &[
    (8, Fault::Namespace),
    (1, Fault::Crash),
    (1, Fault::Restart),
    (1, Fault::Pause),
    (1, Fault::Split),
];

const CENTRE_FAULTS: &[(u32, Fault)] =
    &[(6, Fault::CentresApart), (1, Fault::Crash), (1, Fault::Pause), (1, Fault::SlowLink)];

const USUAL: Shape = Shape {
    nodes: &[3, 3, 4, 5],
    n: 3,
    r: 2,
    w: 2,
    faults: &[],
    pace: QUICK,
    manners: [0, 0, 0],
    clock_reach_ms: 2_000,
    read_errors: 0,
    own_levels: 40,
    slow_link_us: 400_000,
};

const FIVE: Shape =
    Shape { nodes: &[5], n: 5, r: 3, w: 3, faults: LEVEL_FAULTS, own_levels: 0, ..USUAL };

const CONTENTION: Shape = Shape {
    faults: &[(2, Fault::SlowLink), (1, Fault::SlowDisk), (2, Fault::ClockSet)],
    pace: CROWDED,
    manners: [2, 10, 20],
    own_levels: 0,
    // No peer counts as silent, so all nodes agree on the node that serialises a key.
    slow_link_us: 80_000,
    ..USUAL
};

const STAND_INS: Shape =
    Shape { nodes: &[5, 5, 6, 7], faults: STAND_IN_FAULTS, pace: STEADY, own_levels: 300, ..USUAL };

const TWO_AWAY: Shape =
    Shape { nodes: &[5, 5, 6, 7], faults: &[(1, Fault::TwoAway)], pace: AWAY, ..FIVE };

const CENTRES: Shape = Shape {
    nodes: &[6, 6, 7, 8],
    n: 6,
    r: 4,
    w: 4,
    faults: CENTRE_FAULTS,
    pace: AWAY,
    own_levels: 0,
    ..USUAL
};

const ONE_COPY: Shape = Shape { n: 1, r: 1, w: 1, faults: ONE_COPY_FAULTS, pace: STEADY, ..USUAL };

const LOST_MEMBERS: Shape =
    Shape { faults: LOST_MEMBER_FAULTS, pace: STEADY, own_levels: 0, ..USUAL };

const CANCELLATIONS: Shape = Shape {
    faults: &[
        (5, Fault::Cancel),
        (2, Fault::Crash),
        (1, Fault::Split),
        (1, Fault::Pause),
        (1, Fault::Noise),
        (1, Fault::LostDisk),
    ],
    pace: STEADY,
    own_levels: 0,
    ..USUAL
};

const NAMESPACES: Shape = Shape { faults: NAMESPACE_FAULTS, pace: STEADY, ..USUAL };

const HOUR_OFF: Shape = Shape {
    faults: &[(4, Fault::ClockHourOff), (1, Fault::Crash), (1, Fault::Pause)],
    pace: STEADY,
    own_levels: 0,
    // The checkers allow for the differences between the right clocks, which would hide a small error.
    clock_reach_ms: 20,
    ..USUAL
};

const FULL_DISKS: Shape = Shape {
    faults: &[(5, Fault::LowDisk), (2, Fault::FullDisk), (2, Fault::Crash), (1, Fault::Split)],
    pace: STEADY,
    ..USUAL
};

const SLOW_LOADS: Shape = Shape {
    faults: &[(4, Fault::SlowLoads), (4, Fault::LongTurn), (3, Fault::Crash), (1, Fault::Split)],
    pace: STEADY,
    ..USUAL
};

const DAMAGED_DISKS: Shape = Shape {
    nodes: &[5, 5, 6],
    faults: &[(5, Fault::DamagedDisks), (2, Fault::Crash), (1, Fault::Split), (1, Fault::Pause)],
    pace: STEADY,
    ..FIVE
};

impl Shape {
    /// Sometimes raises R, W or both to 3, if the shape has N=3 and R=W=2.
    #[must_use]
    pub fn at_other_levels(self, random: &mut Random) -> Self {
        let (r, w) = *random.pick(&[(2, 2), (2, 2), (2, 2), (2, 3), (3, 2), (3, 3)]);
        if (self.n, self.r, self.w) == (3, 2, 2) { Self { r, w, ..self } } else { self }
    }

    /// Returns each property that depends on levels, and whether these levels promise it.
    pub fn promises(&self) -> [(Property, bool); 3] {
        let Self { n, r, w, .. } = *self;
        let left = if r + w > n { r.min(n - r + 1) } else { 1 };
        [
            (Property::ReadsSeeWrites, r + w > n),
            (Property::ReadsNeverGoBack, left + r > n),
            (Property::LaterWritesWin, 2 * w > n),
        ]
    }
}

impl Profile {
    /// Chooses a profile. Profiles that find more bugs have higher weights.
    pub fn draw(random: &mut Random) -> Self {
        random.weighted(&[
            (6, Self::Calm),
            (10, Self::Lossy),
            (10, Self::Partitions),
            (4, Self::Restarts),
            (8, Self::Crashes),
            (8, Self::Blackouts),
            (8, Self::Hanging),
            (8, Self::Clocks),
            (10, Self::LostDisks),
            (10, Self::StandIns),
            (12, Self::Mixed),
            (30, Self::Nemesis),
            (4, Self::N5W3R3),
            (3, Self::N5W2R4),
            (3, Self::N5W1R5),
            (3, Self::N5W5R1),
            (1, Self::N5W1R1),
            (3, Self::Weak),
            (10, Self::Contention),
            (8, Self::TwoAway),
            (8, Self::Centres),
            (6, Self::OneCopy),
            (6, Self::LostMembers),
            (8, Self::Namespaces),
            (6, Self::HourOff),
            (8, Self::FullDisks),
            (10, Self::Cancellations),
            (10, Self::DamagedDisks),
            (6, Self::SlowLoads),
        ])
    }

    /// Chooses which namespaces a run uses.
    pub fn draw_spaces(self, random: &mut Random) -> &'static [bool] {
        const STRICT: &[bool] = &[false];
        const SLOPPY: &[bool] = &[true];
        const BOTH: &[bool] = &[false, true];
        let all: [&'static [bool]; 3] =
            [if self == Self::StandIns { SLOPPY } else { STRICT }, SLOPPY, BOTH];
        random.pick::<&'static [bool]>(&all)
    }

    /// Returns the profile's parameters.
    pub fn shape(self) -> Shape {
        match self {
            Self::Calm => USUAL,
            Self::Lossy => Shape { manners: [20, 20, 20], ..USUAL },
            Self::Partitions => Shape {
                faults: &[(3, Fault::Split), (2, Fault::OneWay), (1, Fault::SlowLink)],
                ..USUAL
            },
            Self::Restarts => Shape { faults: &[(1, Fault::Restart)], pace: ROLLING, ..USUAL },
            Self::Crashes => Shape { faults: CRASH_FAULTS, ..USUAL },
            Self::Blackouts => Shape {
                faults: &[
                    (2, Fault::Blackout),
                    (4, Fault::PowerCut),
                    (1, Fault::Crash),
                    (1, Fault::SlowDisk),
                ],
                pace: Pace { gap_ms: (500, 3_000), ..QUICK },
                ..USUAL
            },
            Self::Hanging => Shape {
                faults: &[(4, Fault::Pause), (2, Fault::SlowLink), (1, Fault::OneWay)],
                ..USUAL
            },
            Self::Clocks => Shape {
                faults: &[
                    (4, Fault::ClockSet),
                    (1, Fault::ClockFarOff),
                    (2, Fault::Crash),
                    (2, Fault::SlowLink),
                ],
                clock_reach_ms: 2_400,
                ..USUAL
            },
            // A write with one copy may be lost with its disk. That breaks no promise.
            Self::LostDisks => Shape {
                nodes: &[3, 3, 4, 5],
                faults: LOST_DISK_FAULTS,
                pace: STEADY,
                own_levels: 0,
                ..USUAL
            },
            Self::StandIns => STAND_INS,
            Self::Mixed => {
                Shape { faults: MIXED_FAULTS, manners: [2, 2, 2], read_errors: 2, ..USUAL }
            }
            // Its faults are drawn (`nemesis`).
            Self::Nemesis => Shape { nodes: &[3, 3, 5, 5, 7], ..USUAL },
            Self::N5W3R3 => FIVE,
            Self::N5W2R4 => Shape { w: 2, r: 4, ..FIVE },
            Self::N5W1R5 => Shape { w: 1, r: 5, ..FIVE },
            Self::N5W5R1 => Shape { w: 5, r: 1, ..FIVE },
            Self::N5W1R1 => Shape { w: 1, r: 1, ..FIVE },
            Self::Weak => Shape { w: 1, r: 1, faults: LEVEL_FAULTS, ..USUAL },
            Self::Contention => CONTENTION,
            Self::TwoAway => TWO_AWAY,
            Self::Centres => CENTRES,
            Self::OneCopy => ONE_COPY,
            Self::LostMembers => LOST_MEMBERS,
            Self::Cancellations => CANCELLATIONS,
            Self::Namespaces => NAMESPACES,
            Self::HourOff => HOUR_OFF,
            Self::FullDisks => FULL_DISKS,
            Self::DamagedDisks => DAMAGED_DISKS,
            Self::SlowLoads => SLOW_LOADS,
        }
    }

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Calm => "calm",
            Self::Lossy => "lossy",
            Self::Partitions => "partitions",
            Self::Restarts => "restarts",
            Self::Crashes => "crashes",
            Self::Blackouts => "blackouts",
            Self::Hanging => "hanging",
            Self::Clocks => "clocks",
            Self::LostDisks => "lost-disks",
            Self::StandIns => "stand-ins",
            Self::Mixed => "mixed",
            Self::Nemesis => "nemesis",
            Self::N5W3R3 => "n5-w3-r3",
            Self::N5W2R4 => "n5-w2-r4",
            Self::N5W1R5 => "n5-w1-r5",
            Self::N5W5R1 => "n5-w5-r1",
            Self::N5W1R1 => "n5-w1-r1",
            Self::Weak => "weak",
            Self::Contention => "contention",
            Self::TwoAway => "two-away",
            Self::Centres => "centres",
            Self::OneCopy => "one-copy",
            Self::LostMembers => "lost-members",
            Self::Cancellations => "cancellations",
            Self::Namespaces => "namespaces",
            Self::HourOff => "hour-off",
            Self::FullDisks => "full-disks",
            Self::DamagedDisks => "damaged-disks",
            Self::SlowLoads => "slow-loads",
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        PROFILES.into_iter().find(|profile| profile.name() == name).ok_or_else(|| {
            let names = PROFILES.map(Self::name).join(", ");
            format!("unknown profile '{name}': use one of {names}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_copies_promise_what_their_quorums_allow() {
        for (profile, reads_see_writes, later_writes_win) in [
            (Profile::N5W3R3, true, true),
            (Profile::N5W2R4, true, false),
            (Profile::N5W1R5, true, false),
            (Profile::N5W5R1, true, true),
            (Profile::N5W1R1, false, false),
        ] {
            let promises = profile.shape().promises();
            assert!(promises.contains(&(Property::ReadsSeeWrites, reads_see_writes)), "{profile}");
            assert!(promises.contains(&(Property::LaterWritesWin, later_writes_win)), "{profile}");
        }
    }

    #[test]
    fn names_lead_back_to_their_profile_and_each_is_drawn() {
        let mut random = Random::new(5);
        let drawn: Vec<_> = (0..2_000).map(|_| Profile::draw(&mut random)).collect();
        for profile in PROFILES {
            assert_eq!(profile.name().parse(), Ok(profile));
            assert!(drawn.contains(&profile), "{profile}");
        }
    }
}
