//! Tests that run whole simulations.

mod consensus;
mod damage;
mod excuses;
mod freshness;
mod promises;
