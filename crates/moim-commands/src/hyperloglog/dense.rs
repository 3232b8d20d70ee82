//! The dense layout: six bits for each register, least significant bit first. Four registers fill three bytes.

use super::estimate::{Observation, REGISTERS, Registers};

/// The length of the layout.
pub(super) const BYTES: usize = REGISTERS / 4 * 3;

fn unpack([low, middle, high]: [u8; 3]) -> [u8; 4] {
    [low, low >> 6 | middle << 2, middle >> 4 | high << 4, high >> 2].map(|bits| bits & 0x3f)
}

fn pack([first, second, third, fourth]: [u8; 4]) -> [u8; 3] {
    [first | second << 6, second >> 2 | third << 4, third >> 4 | fourth << 2]
}

pub(super) fn encode(registers: &Registers) -> impl Iterator<Item = u8> {
    registers.as_chunks().0.iter().flat_map(|ranks| pack(*ranks))
}

/// Whether the observation would raise its register.
pub(super) fn is_new(body: &[u8], Observation { index, rank }: Observation) -> bool {
    unpack(body.as_chunks().0[index / 4])[index % 4] < rank
}

/// Records an observation and returns whether it raised its register.
pub(super) fn observe(body: &mut [u8], Observation { index, rank }: Observation) -> bool {
    let group = &mut body.as_chunks_mut().0[index / 4];
    let mut ranks = unpack(*group);
    let is_raised = ranks[index % 4] < rank;
    if is_raised {
        ranks[index % 4] = rank;
        *group = pack(ranks);
    }
    is_raised
}

pub(super) fn merge_into(body: &[u8], registers: &mut Registers) {
    for (four, group) in registers.as_chunks_mut::<4>().0.iter_mut().zip(body.as_chunks().0) {
        for (register, rank) in four.iter_mut().zip(unpack(*group)) {
            *register = rank.max(*register);
        }
    }
}
