//! Tests of whole servers in one process, with real sockets and clocks and a thread for each node. They form one
//! binary, so that they are linked only once.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod cluster;
mod damage;
mod http;
mod limits;
mod memory;
mod serving;
mod shards;
mod stopping;
mod upgrade;
