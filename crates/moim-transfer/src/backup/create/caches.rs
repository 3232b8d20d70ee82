//! Decides whether a backup has the keys of an evicting namespace.

use moim_api::document::Namespace;

/// The evicting namespaces whose keys a backup has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Caches {
    /// Those that a client's `CONFIG SET` may have made evict without the operator's knowledge.
    #[default]
    Implicit,
    /// All of them.
    All,
    /// None of them.
    None,
}

impl Caches {
    pub(super) fn excludes(self, policy: &Namespace) -> bool {
        match self {
            Self::Implicit => policy.is_operators_cache(),
            Self::All => false,
            Self::None => policy.evicts(),
        }
    }
}

/// Whether the namespace's clients expect keys to vanish.
pub(super) fn is_limited_cache(policy: &Namespace) -> bool {
    policy.evicts() && policy.max_bytes.is_some()
}
