//! The version of Redis that clients are told.

use moim_node::membership::FeatureLevel;

use super::super::node::ServerNode;
use super::conversation::REDIS_VERSION;

/// The version of Redis that release 3 reports.
const BEFORE_LEVEL_3: &str = "7.0.15";

/// The version for `INFO` and `HELLO`. Libraries choose their commands by it, so it rises only with the feature level.
pub(super) fn reported(node: &ServerNode) -> &'static str {
    if node.feature_level() < FeatureLevel::LEVEL_3 { BEFORE_LEVEL_3 } else { REDIS_VERSION }
}
