//! The document of an error.

use serde::{Deserialize, Serialize};

/// An error (RFC 9457).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Problem {
    /// The stable identifier of the problem type, such as `urn:moim:problem:unavailable`.
    #[serde(rename = "type")]
    pub kind: String,
    /// A short description of the problem type.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// The cause of this problem, and a remedy.
    pub detail: String,
    /// For writes: whether the write may have been applied despite the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maybe_applied: Option<bool>,
    /// The requested level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<String>,
    /// The number of replicas that the level needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed: Option<u8>,
    /// The number of replicas that answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub got: Option<u8>,
    /// The replicas that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
    /// The number of siblings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub siblings: Option<u32>,
    /// The limit that was exceeded, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_bytes: Option<u64>,
    /// Seconds to wait before a retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u32>,
    /// For a batch of records: the records at its start that are done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<super::BatchProgress>,
}

/// A replica that failed to answer a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Missing {
    /// Its node id.
    pub node: String,
    /// Its peer address, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The reason.
    pub why: String,
}
