//! The values of `--for`.

use clap::ValueEnum;

/// The purpose of a namespace.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Preset {
    /// In a split, each side with at least two servers keeps writing, and the writes merge later. It also suits carts.
    Sessions,
    /// Evicts old keys above 1 GiB, or above `max_bytes`.
    Cache,
    /// A consistent namespace with one slot, so that any script or blocking pop runs in one step.
    Queue,
    /// The same settings as `queue`.
    Locks,
    /// Keeps all concurrent values, for programs that merge them with MOIM.GET and MOIM.PUT.
    Siblings,
}

impl Preset {
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("no preset is hidden").get_name().to_owned()
    }
}
