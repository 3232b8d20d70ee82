//! Redis's command tips. They tell cluster clients which nodes to send a command to, and how to combine the replies.
//! They apply to the cluster port, where a keyspace command covers only the slots that the node leads.

#![expect(missing_docs, reason = "each constant is named after its text")]

pub const ALL_NODES: &str = "request_policy:all_nodes";
pub const ALL_SHARDS: &str = "request_policy:all_shards";
pub const MULTI_SHARD: &str = "request_policy:multi_shard";
pub const SPECIAL_REQUEST: &str = "request_policy:special";

pub const ALL_SUCCEEDED: &str = "response_policy:all_succeeded";
pub const ONE_SUCCEEDED: &str = "response_policy:one_succeeded";
pub const AGG_LOGICAL_AND: &str = "response_policy:agg_logical_and";
pub const AGG_MIN: &str = "response_policy:agg_min";
pub const AGG_SUM: &str = "response_policy:agg_sum";
pub const SPECIAL_RESPONSE: &str = "response_policy:special";

/// The reply may differ between calls.
pub const VARIES: &str = "nondeterministic_output";
/// Only the order of the reply's elements may differ between calls.
pub const ANY_ORDER: &str = "nondeterministic_output_order";
