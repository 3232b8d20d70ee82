//! Tests of the engines through their public interface. They form one binary, so that the generic
//! engine is compiled only once.

#![expect(clippy::unwrap_used, reason = "a step that fails fails its test")]

mod budgets;
mod conformance;
mod crash;
mod disk;
mod earlier_files;
mod flips;
mod full_disk;
mod listing;
mod lsm;
mod mirror;
mod salvage;
mod subject;
