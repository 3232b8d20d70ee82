//! The sparse layout: runs of registers that have the same rank. Each length and rank is stored minus one.
//!
//! | bits | run |
//! |---|---|
//! | `00llllll` | up to 64 zeros |
//! | `01llllll llllllll` | up to 16,384 zeros |
//! | `1rrrrrll` | up to 4 registers with a rank of up to 32 |
//!
//! The same registers can be written in several ways. [`observe`] splits and joins runs exactly where Redis does, so
//! that the same commands give the same bytes.

use super::Corrupt;
use super::estimate::{Observation, Registers};

/// One run of zeros that covers all registers.
pub(super) const EMPTY: [u8; 2] = [0x7f, 0xff];

const RANK_MAX: u8 = 32;
const SHORT_ZEROS_MAX: usize = 64;
const RANKED_LENGTH_MAX: usize = 4;

/// How many steps Redis takes when it looks for runs to join after a change.
const JOIN_STEPS: usize = 5;

#[derive(Clone, Copy, Debug)]
struct Run {
    rank: u8,
    length: usize,
}

impl Run {
    /// The run at this position and the position after it; `None` if the bytes end first.
    fn decode(body: &[u8], at: usize) -> Option<(Self, usize)> {
        let byte = *body.get(at)?;
        let (rank, stored_length, bytes) = match byte >> 6 {
            0 => (0, usize::from(byte), 1),
            1 => (0, usize::from(u16::from_be_bytes([byte & 0x3f, *body.get(at + 1)?])), 2),
            _ => ((byte >> 2 & 0x1f) + 1, usize::from(byte & 3), 1),
        };
        Some((Self { rank, length: stored_length + 1 }, at + bytes))
    }

    /// The bytes of the run. An empty run has none.
    fn encode(self) -> impl Iterator<Item = u8> {
        let [low, high, ..] = self.length.saturating_sub(1).to_le_bytes();
        let (bytes, count) = match self {
            Self { length: 0, .. } => ([0, 0], 0),
            Self { rank: 0, length: ..=SHORT_ZEROS_MAX } => ([low, 0], 1),
            Self { rank: 0, .. } => ([0x40 | high, low], 2),
            Self { rank, .. } => ([0x80 | (rank - 1) << 2 | low, 0], 1),
        };
        bytes.into_iter().take(count)
    }
}

pub(super) fn merge_into(body: &[u8], registers: &mut Registers) -> Result<(), Corrupt> {
    let (mut at, mut rest) = (0, registers.as_mut_slice());
    while at < body.len() {
        let (run, next) = Run::decode(body, at).ok_or(Corrupt)?;
        let covered = rest.split_off_mut(..run.length).ok_or(Corrupt)?;
        if run.rank > 0 {
            for register in covered {
                *register = run.rank.max(*register);
            }
        }
        at = next;
    }
    if rest.is_empty() { Ok(()) } else { Err(Corrupt) }
}

/// The result of [`observe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Observed {
    Unchanged,
    Raised,
    /// Nothing was changed, because the rank is too high for this layout or the string would be too long.
    NeedsDense,
}

/// Records an observation in the runs that begin at `start`. The whole string may grow to `bytes_max`.
pub(super) fn observe(
    string: &mut Vec<u8>,
    start: usize,
    bytes_max: usize,
    Observation { index, rank }: Observation,
) -> Result<Observed, Corrupt> {
    if rank > RANK_MAX {
        return Ok(Observed::NeedsDense);
    }
    let (mut previous, mut at, mut before) = (start, start, index);
    let (run, end) = loop {
        let (run, end) = Run::decode(string, at).ok_or(Corrupt)?;
        if before < run.length {
            break (run, end);
        }
        (previous, at, before) = (at, end, before - run.length);
    };
    if run.rank >= rank {
        return Ok(Observed::Unchanged);
    }
    let after = run.length - before - 1;
    let parts =
        [Run { length: before, ..run }, Run { rank, length: 1 }, Run { length: after, ..run }];
    let replacement: Vec<u8> = parts.into_iter().flat_map(Run::encode).collect();
    let growth = replacement.len().saturating_sub(end - at);
    if growth > 0 && string.len() + growth > bytes_max {
        return Ok(Observed::NeedsDense);
    }
    string.splice(at..end, replacement);
    join_runs(string, previous);
    Ok(Observed::Raised)
}

/// Joins neighbouring runs of the same rank, for a few steps from this position on.
fn join_runs(string: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOIN_STEPS {
        let Some((run, next)) = Run::decode(string, at) else { return };
        match Run::decode(string, next) {
            Some((Run { rank, length }, end))
                if rank > 0 && rank == run.rank && run.length + length <= RANKED_LENGTH_MAX =>
            {
                string.splice(at..end, Run { rank, length: run.length + length }.encode());
            }
            _ => at = next,
        }
    }
}
