//! Time and causality. An [`Hlc`] timestamp orders writes made on different nodes, a [`Dot`] identifies one write
//! permanently, and a [`VersionVector`] records which writes a replica or client has seen.
//!
//! Invariants:
//!
//! - A dot is issued only once (INV-3).
//! - A version vector only grows, unless it is deliberately pruned by [`crate::object::Siblings::prune`].
//! - An [`HlcClock`] never issues the same timestamp twice.
//!
//! This module does not read the wall clock, which callers pass in. The node is responsible for persisting the clock's
//! upper bound.

mod dot;
mod hlc;
mod version_vector;

pub use dot::{Actor, Dot, Epoch};
pub use hlc::{Hlc, HlcClock};
pub use version_vector::{Causality, VersionVector};
