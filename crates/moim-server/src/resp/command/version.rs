//! The version of Redis that clients are told, and the check that the whole cluster knows a command.

use moim_commands::Arguments;
use moim_core::NamespaceId;
use moim_node::membership::FeatureLevel;

use super::super::encode::Reply;
use super::super::failure;
use super::super::store::Store;
use super::conversation::REDIS_VERSION;
use super::{Command, Flag};

/// The version of Redis that release 3 reports.
const BEFORE_LEVEL_3: &str = "7.0.15";

/// The version for `INFO` and `HELLO`. Libraries choose their commands by it, so it rises only with the feature level.
pub(super) fn reported(store: &Store) -> &'static str {
    if store.feature_level() < FeatureLevel::LEVEL_3 { BEFORE_LEVEL_3 } else { REDIS_VERSION }
}

/// Rejects a command that a member with an older release would not understand.
pub(super) fn check_level(
    store: &Store,
    namespace: NamespaceId,
    command: &Command,
    arguments: Arguments<'_>,
) -> Result<(), Reply> {
    let (needed, subject) = if command.needs_level_3(arguments) {
        (FeatureLevel::LEVEL_3, "this use of ")
    } else if command.has(Flag::SINCE_STEPS) {
        (FeatureLevel::STEPS, "")
    } else {
        return Ok(());
    };
    if store.feature_level() >= needed {
        return Ok(());
    }
    // A node that has no cluster yet does not know the level.
    store.admission().map_err(|why| failure::reply(&why, namespace, store))?;
    Err(Reply::error(format!(
        "ERR {subject}{} needs a higher feature level of the cluster; run `moim upgrade finish` once every node runs this version",
        command.name.to_ascii_uppercase()
    )))
}
