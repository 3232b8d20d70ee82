//! The commit that the program was built from. The program sets it when it starts, so that a new commit does not
//! rebuild this crate.

use std::sync::OnceLock;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit. Only the first call has an effect.
pub fn set(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// Returns the commit, or `unknown` if it was not set.
pub fn get() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}
