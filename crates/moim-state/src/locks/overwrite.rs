//! The base of a value that a wide step has written without reading the old one, as `MSET` does.
//!
//! Such a value ranks at the time of its step. A plain write that arrives during the delivery must win, but a slow clock can
//! give it a lower timestamp. The base therefore records which write it has replaced. The coordinator of a plain write
//! can then tell that the step has not seen that write, and repeats it.

use moim_core::clock::{Actor, Dot, Epoch, Hlc};
use moim_core::object::Stamp;

/// Marks such a base. Its epoch has the time of the replaced write in place of a run.
const SERIAL: u32 = u32::MAX - 1;

/// Returns the base for a write that ranks at `time`, and replaces a value with the base `replaced`.
pub fn base(time: Hlc, replaced: Option<Stamp>, dot: Dot) -> Stamp {
    let epoch = Epoch { run: replaced.map_or(0, |it| it.written.as_u64()), serial: SERIAL };
    let base = Stamp { written: time, dot: Dot { actor: Actor { epoch, ..dot.actor }, ..dot } };
    replaced.map_or(base, |it| it.max(base))
}

/// Whether `base` belongs to a wide step that outranks this plain write without having seen it.
pub fn hides(base: Stamp, write: Stamp) -> bool {
    let Epoch { run, serial } = base.dot.actor.epoch;
    serial == SERIAL && run < write.written.as_u64() && write < base
}
