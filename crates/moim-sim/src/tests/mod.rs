//! Tests that run whole simulations.

mod consensus;
mod damage;
mod freshness;
mod promises;
