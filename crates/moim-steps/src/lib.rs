//! The parts of a node that run read-modify-write commands: steps within a slot and across slots, and consistent groups.
//!
//! This crate uses no clock, randomness, thread or socket (INV-1). A module imports only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `coordinator` | owns the three parts below and the quorums, and has the calls that concern several of them |
//! | `wide` | programs across slots |
//! | `delivery` | taking a request to the node and the part that serve it |
//! | `executor` | the queues of groups and slots, and their steps |
//! | `fence` | deciding the steps of available namespaces by a majority |
//! | `consensus` | the groups of consistent namespaces |
//! | `route_facts` | the node's facts for the choice of a request's route |
//! | `read_limits` | limiting the values that a step reads |
//! | `preview` | finding the further keys of a script on this node's disk |
//! | `runner` | running a request's programs on the keys of a step |

#![allow(missing_docs, unnameable_types, reason = "only the node's own crates use this one")]

pub mod consensus;
pub mod coordinator;
mod delivery;
mod executor;
pub mod fence;
mod preview;
mod read_limits;
mod route_facts;
mod runner;
mod wide;
