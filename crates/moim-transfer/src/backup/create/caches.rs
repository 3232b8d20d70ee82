//! Decides whether a backup has the keys of an evicting namespace.

use moim_api::document::Namespace;

/// The evicting namespaces whose keys a backup has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Caches {
    /// The namespaces 0 to 15, and those without a size limit. Redis clients make such caches with `CONFIG SET`, so the
    /// operator may not know that they evict.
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
            Self::Implicit => is_limited_cache(policy) && policy.name.parse::<u8>().is_err(),
            Self::All => false,
            Self::None => policy.evicts(),
        }
    }
}

/// Whether the namespace's clients expect keys to vanish.
pub(super) fn is_limited_cache(policy: &Namespace) -> bool {
    policy.evicts() && policy.max_bytes.is_some()
}
