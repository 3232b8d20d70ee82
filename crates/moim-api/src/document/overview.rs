//! Documents that sum up the whole cluster.

use serde::{Deserialize, Serialize};

use super::{Finding, History, Local, Node, Status};

/// The state of all servers, gathered by the answering server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Overview {
    /// When the overview was gathered, in Unix milliseconds.
    pub time_ms: u64,
    /// How long the server returns this overview before it gathers a new one, in milliseconds.
    pub interval_ms: u64,
    /// The status of the answering server.
    pub status: Status,
    /// All members.
    pub members: Vec<Member>,
    /// The sums over the members that reported their figures.
    pub totals: Totals,
    /// The findings of `moim doctor`, most urgent first. Client ports are not tested.
    pub findings: Vec<Finding>,
    /// The measurements and events of the last minute.
    pub recent: History,
}

/// A member, as the answering node sees it and as it describes itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Member {
    /// The answering node's view of the member.
    pub seen: Node,
    /// Whether the member's server answered, even if only with a refusal.
    pub answers: bool,
    /// The member's own report, if there is one.
    pub report: Option<MemberReport>,
}

/// A member's report about itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemberReport {
    /// The version of its program.
    pub version: String,
    /// The commit of its program.
    pub commit: Option<String>,
    /// The members that it does not reach. Of the nodes of one server, only the first has this list.
    pub unreachable: Option<Vec<String>>,
    /// Milliseconds since its process started.
    pub uptime_ms: u64,
    /// Whether it serves requests.
    pub ready: bool,
    /// The reason why it does not.
    pub reason: Option<String>,
    /// How long `ready` has had its value. Versions before 0.8.0 omit it.
    pub readiness_for_ms: Option<u64>,
    /// Its data and traffic.
    pub local: Local,
}

/// The sums of the members' figures.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Totals {
    /// The number of members that are included.
    pub nodes: usize,
    /// Reads per second, over the last ten seconds.
    pub reads_per_second: f64,
    /// Writes per second, over the last ten seconds.
    pub writes_per_second: f64,
    /// Failed requests per second, over the last ten seconds.
    pub failures_per_second: f64,
    /// Hints kept for owners that are away.
    pub hints: u64,
    /// Pending write retries.
    pub write_retries: u64,
}

/// The amount of data in a namespace. Each key counts once, however many copies it has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Usage {
    /// The approximate number of keys. Each sibling counts as a key.
    pub keys: u64,
    /// The approximate number of keys that have a time to live.
    pub expiring_keys: u64,
    /// The size before compression, estimated from a sample of the answering node's copies. It is
    /// null if that node holds none of the keys.
    pub bytes: Option<u64>,
}
