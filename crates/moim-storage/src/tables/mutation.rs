//! Deliberate bugs that mutation tests (`crate::mutations`) switch on inside the engine, because they cannot be
//! injected at the file layer. They exist only in test builds.

/// A deliberate bug that the tests must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// Compacted tables are removed while they have readers.
    RemovedUnderReaders,
    /// A compaction restores ranges that were deleted while it ran.
    ErasedForgotten,
    /// Deletions are dropped although there is something to delete below.
    DeletionsDropped,
    /// A new run counts as the oldest.
    RunsReversed,
    /// The checksums of blocks are not verified.
    BlockUnchecked,
}

#[cfg(test)]
thread_local! {
    static CURRENT: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) };
}

impl Mutation {
    #[cfg(test)]
    pub(crate) fn is_on(self) -> bool {
        CURRENT.get() == Some(self)
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "only tests have one")]
    pub(crate) const fn is_on(self) -> bool {
        false
    }

    /// Runs `deed` with this mutation active on the current thread.
    #[cfg(test)]
    pub(crate) fn during<O>(self, deed: impl FnOnce() -> O) -> O {
        CURRENT.set(Some(self));
        let outcome = deed();
        CURRENT.set(None);
        outcome
    }
}
