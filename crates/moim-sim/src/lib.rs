//! A deterministic simulator that runs a whole cluster of real nodes in one thread, from one seed.
//!
//! [`run::run`] founds a cluster, injects faults while clients send requests, heals all faults, and
//! checks the replies that the clients got. The nodes are the real [`moim_node::Node`]. Time,
//! randomness, the network and the disks are simulated. A run depends only on its
//! [`plan::Settings`], so every failure can be reproduced: two runs of one seed produce the same
//! [`trace`], byte for byte.
//!
//! | module | contents |
//! |---|---|
//! | [`profile`], [`plan`], [`nemesis`] | the kinds of runs, the parameters of one run, and its faults |
//! | `settings` | the seed and the options that name a run |
//! | [`layout`] | the servers and shards of a run |
//! | [`regions`] | the regions of a run, and their distance |
//! | [`regional`] | the parameters of a run in which one region must behave like one Redis |
//! | [`groups`] | the parameters of a run on a consistent namespace |
//! | `world` | machines, network, clients and faults, driven by one event queue |
//! | `workload` | the requests that clients send |
//! | [`edit`] | commands that change one string |
//! | [`step`] | programs on several keys of one slot |
//! | [`collection`] | requests on hashes, sets, sorted sets and lists |
//! | [`history`] | the requests and replies of a run |
//! | [`check`] | the guarantees and their checkers |
//! | [`freshness`] | measuring how often reads find siblings |
//! | [`run`], `audit` | the phases of a run, and the final checks after healing |
//! | `rescue` | a node joins a cluster whose disks are full |
//! | [`sessions`] | simulating hours of expiring sessions |
//! | [`gossip`] | simulating gossip alone, with up to a thousand members |
//! | [`large`] | simulating hundreds of nodes under full load, with CPU time |
//! | [`cli`] | the `moim-sim` command |
//! | [`random`] | seeded random numbers |
//!
//! Invariants:
//!
//! - Checkers look only at the history, and never ask a node what it meant to do. Two of them also
//!   look at the disks: `world/holders.rs` and `world/bundles.rs`.
//! - Every guarantee is judged by the levels of the requests involved.
//! - An excuse for an error or a wrong result quotes the manual (`tests/excuses.rs`).
//! - Every checker has a test in which it reports a violation.

mod audit;
pub mod check;
pub mod cli;
pub mod collection;
pub mod edit;
pub mod freshness;
pub mod gossip;
pub mod groups;
pub mod history;
pub mod large;
pub mod layout;
pub mod nemesis;
pub mod plan;
pub mod profile;
pub mod random;
pub mod regional;
pub mod regions;
mod rescue;
pub mod run;
pub mod sessions;
mod settings;
pub mod step;
#[cfg(test)]
mod tests;
pub mod trace;
mod workload;
mod world;
