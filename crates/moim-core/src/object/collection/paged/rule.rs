//! Rules of collections that this crate's tests switch off, to prove that they notice. Other builds always keep them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A page must match the checksum in its parent.
    PageChecksum,
    /// Concurrent elements with the same key are in one leaf.
    KeyInOneLeaf,
    /// An index loses the entries of removed elements.
    IndexFollowsRemovals,
    /// A trim lists the pages below an unread branch as garbage too.
    SubtreeIsGarbage,
    /// A mirror is complete only if its sum equals that of the source.
    MirrorSum,
    /// A merge keeps the elements that the other side has not seen.
    MergeKeepsUnseen,
    /// A merge with a concurrent deletion filters every page.
    DeletionFilters,
    /// A tail lists the pages that it has replaced before its trees get new cells.
    TailListsReplacedPages,
    /// The batch of a new root deletes the tail.
    RootDeletesTail,
    /// When the pages of a tail are written, the old version no longer counts as stored, although its digest is the same.
    RewriteEndsVersion,
    /// A salvage applies the rows of a tail.
    SalvageReadsTail,
    /// A copy that has lost a row of its tail may have lost any element that is later than its pages.
    LostTailIsNoRemoval,
    /// A change of a key that has several elements is no edit.
    EditsHaveOwnKeys,
    /// A rename gives its write to the elements of edits too.
    LabelCoversEdits,
    /// The rows that a write drops follow from the pages, and not from their views.
    GarbageIgnoresViews,
    /// A salvage applies the edits in the branches below a lost page.
    SalvageReadsEdits,
    /// A salvage treats a field or member as removed if the index for scans lacks it.
    SalvageReadsIndex,
    /// A period does not cover the writes of its node before its first time.
    PeriodHasStart,
}

#[cfg(test)]
thread_local! {
    static BROKEN: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

impl Rule {
    #[inline]
    pub(crate) fn holds(self) -> bool {
        #[cfg(test)]
        let broken = BROKEN.get();
        #[cfg(not(test))]
        let broken = None;
        broken != Some(self)
    }

    /// Asserts that a scenario passes with this rule, and fails without it.
    #[cfg(test)]
    pub(crate) fn check(self, scenario: impl Fn() + std::panic::UnwindSafe) {
        scenario();
        BROKEN.set(Some(self));
        let result = std::panic::catch_unwind(scenario);
        BROKEN.set(None);
        assert!(result.is_err(), "the absence of {self:?} is not noticed");
    }
}
