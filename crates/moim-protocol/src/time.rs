//! The time that a node is given for each turn, and the correction that the node applies to it.

/// A reading of the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds on a monotonic clock with an arbitrary zero. Used for deadlines.
    pub mono_ms: u64,
    /// Unix milliseconds. A node is given the machine's clock, which may jump. It uses the
    /// corrected time for timestamps and expiry.
    pub wall_ms: u64,
}

/// Turns a reading of the machine's clocks into the node's time. The front ends keep a copy, so
/// that they use the node's time between its turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Correction {
    /// The machine's clocks at the node's last turn.
    pub last: Now,
    /// The milliseconds that the node adds to the machine's wall clock.
    pub offset_ms: i64,
    /// The node does not follow a jump of the wall clock that is larger than this.
    pub jump_ms_max: u64,
}

impl Correction {
    /// The correction of a node that follows its machine's clock.
    pub const NONE: Self =
        Self { last: Now { mono_ms: 0, wall_ms: 0 }, offset_ms: 0, jump_ms_max: u64::MAX };

    /// The jump since the last turn that the node does not follow, in milliseconds, or 0.
    #[inline]
    pub fn ignored_jump_ms(self, machine: Now) -> i64 {
        let wall_ms = machine.wall_ms.wrapping_sub(self.last.wall_ms);
        let mono_ms = machine.mono_ms.wrapping_sub(self.last.mono_ms);
        let jump_ms = wall_ms.wrapping_sub(mono_ms).cast_signed();
        if jump_ms.unsigned_abs() > self.jump_ms_max { jump_ms } else { 0 }
    }

    /// The milliseconds to add to this reading of the machine's wall clock.
    #[inline]
    pub fn offset_ms_at(self, machine: Now) -> i64 {
        self.offset_ms.saturating_sub(self.ignored_jump_ms(machine))
    }

    /// The node's time at this reading of the machine's clocks.
    #[inline]
    pub fn apply(self, machine: Now) -> Now {
        let wall_ms = machine.wall_ms.saturating_add_signed(self.offset_ms_at(machine));
        Now { wall_ms, ..machine }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_correction_follows_small_jumps_and_ignores_large_ones() {
        let last = Now { mono_ms: 100, wall_ms: 1_000_000 };
        let correction = Correction { last, offset_ms: -500, jump_ms_max: 5_000 };
        let time = |wall_ms| correction.apply(Now { mono_ms: 200, wall_ms }).wall_ms;
        assert_eq!(time(1_000_100), 999_600);
        assert_eq!(time(1_004_100), 1_003_600);
        assert_eq!([0, 990_000, 1_010_000, 1 << 50].map(time), [999_600; 4]);
        assert_eq!(Correction::NONE.apply(last), last);
    }
}
