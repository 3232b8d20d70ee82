//! The values of `--for`.

use clap::ValueEnum;
use moim_api::document::Copies;
use moim_runtime::config::expand_preset;
use serde_json::Value;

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

/// Replaces a new namespace's `preset` with its settings, because version 0.5.0 lacks that key.
pub(super) fn expanded(settings: Value, model: &Copies) -> Result<Value, String> {
    let model = model.to_string().parse().map_err(|error| format!("n of namespace 0: {error}"))?;
    let mut table = serde_json::from_value(settings).map_err(|error| error.to_string())?;
    expand_preset(&mut table, &model, None)?;
    serde_json::to_value(table).map_err(|error| error.to_string())
}
