//! Documents about keys and values.

use serde::{Deserialize, Serialize};

use super::{Collection, Problem};

/// Several versions of one key (status 300).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Siblings {
    /// A context that covers all siblings. Send it with the write that resolves them.
    pub context: String,
    /// The siblings, in the order of their dots.
    pub siblings: Vec<Sibling>,
}

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Sibling {
    /// The value in base64.
    pub value: String,
    /// Identifies the write.
    pub dot: String,
    /// A 64-bit hybrid timestamp, in decimal.
    pub version: String,
    /// When the key was created, in Unix milliseconds.
    pub created_ms: u64,
    /// When this version was written, in Unix milliseconds.
    pub written_ms: u64,
    /// When it expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

/// A page of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeysPage {
    /// The keys that are UTF-8.
    pub keys: Vec<String>,
    /// The other keys, in base64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys_base64: Vec<String>,
    /// The cursor of the next page; absent on the last page. With a prefix, a page can be short or
    /// empty and still have a next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Many operations in one request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Batch {
    /// The namespace of operations that name none. The default is `0`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// At most 1,000 operations. They run independently and in any order.
    #[cfg_attr(test, schemars(length(max = 1_000)))]
    pub operations: Vec<Operation>,
}

/// One operation of a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Operation {
    /// The kind of operation.
    pub op: Verb,
    /// The key's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The value of a put in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value of a put, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_text: Option<String>,
    /// The context of the versions that a put or delete replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// The time to live of a put's value, such as `30m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// The read level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub r: Option<String>,
    /// The write level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub w: Option<String>,
}

/// The kind of an operation in a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    /// Reads the key.
    #[default]
    Get,
    /// Writes a value.
    Put,
    /// Deletes the key.
    Delete,
}

/// The response to a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BatchResults {
    /// One result for each operation, in the same order.
    pub results: Vec<OperationResult>,
}

/// The result of one operation of a batch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, Eq)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OperationResult {
    /// The status that the operation would have had as a request of its own.
    pub status: u16,
    /// The context, as in `X-Moim-Context`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// The version written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The versions of a string that a get found: one with status 200, several with 300.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub siblings: Vec<Sibling>,
    /// The hash, list, set, sorted set or stream that a get found. There are no siblings then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<Collection>,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}
