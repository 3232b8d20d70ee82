//! An empty crate that gives each dependency one set of features.
//!
//! Cargo chooses the features of a dependency again for each selection of packages. A different
//! choice compiles the dependency again, and every crate above it too. Moim's large libraries
//! depend on this crate, whose `Cargo.toml` turns on the features that would otherwise vary.
//! `cargo xtask tidy` names any feature that is missing there.
