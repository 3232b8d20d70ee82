//! A slot of an available namespace behaves like one Redis while one node or link fails.
//!
//! | Module | Purpose |
//! |---|---|
//! | `aimed` | short scenarios that aim one fault at one request |
//! | `suite` | scenarios that run all workloads during faults and upgrades, in the style of Jepsen |
//! | `setup` | starts a cluster, and finds slots with the same owners |
//! | `faults` | the faults of the suite |
//! | `load`, `history` | run the clients, and record their operations |
//! | `workloads` | the commands and the checker of each workload |
//! | `report` | lists the anomalies, the unexpected errors and the faults of a run |
//!
//! All scenarios need root. Three variables help to investigate a failure:
//!
//! - `FENCED_POLICY` replaces the namespace's policy, as in `sloppy=true` or `mode=consistent`.
//! - `FENCED_TIMEOUT_MS` replaces the servers' request timeout.
//! - `FENCED_OUTPUT` names a directory, in which the suite saves each history and the servers' logs.

mod aimed;
mod faults;
mod history;
mod load;
mod report;
mod setup;
mod suite;
mod workloads;
