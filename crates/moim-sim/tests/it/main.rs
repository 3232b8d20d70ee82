//! Tests that run whole simulations. They form one binary, so that they are linked only once.

mod consensus;
mod damage;
mod freshness;
mod promises;
