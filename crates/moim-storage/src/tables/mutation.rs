//! Deliberate bugs that mutation tests (`crate::mutations`) switch on inside the engine, because they cannot be
//! injected at the file layer. They exist only in test builds.

/// One way to get it wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// What was compacted is removed although somebody reads it.
    RemovedUnderReaders,
    /// A compaction brings back what was deleted while it ran.
    ErasedForgotten,
    /// Deletions are dropped although there is something to delete below.
    DeletionsDropped,
    /// A new run counts as the oldest.
    RunsReversed,
    /// Blocks are taken as they are read.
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

    /// Runs something with this fault on this thread.
    #[cfg(test)]
    pub(crate) fn during<O>(self, deed: impl FnOnce() -> O) -> O {
        CURRENT.set(Some(self));
        let outcome = deed();
        CURRENT.set(None);
        outcome
    }
}
