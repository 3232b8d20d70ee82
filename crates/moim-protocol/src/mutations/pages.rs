//! Deliberate bugs in a node's use of pages. Each fails a scenario in `pages/tests.rs`, a script in `tests/scripts`, or the
//! simulator's `large_groups`.

/// A rule of volumes that is switched off. Random runs rarely depend on these rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PageMutation {
    /// A node deletes the pages that its versions have dropped, although an earlier version is in use.
    GarbageReadersIgnored,
    /// A node deletes the volume of a deleted key while it is in use.
    DroppedReadersIgnored,
    /// A node deletes expired staged versions while they are in use.
    StagedReadersIgnored,
    /// A volume that has only staged versions gets no marker, so a crash leaks it.
    StagedVolumeUnmarked,
    /// The volume of a deleted key gets no marker, so a crash leaks it.
    DroppedVolumeUnmarked,
    /// A node reads pages only from its disk, which may not have the latest batches yet.
    UnsyncedPagesUnread,
    /// An owner lets its group delete the pages of a version that is in use.
    GroupReadersIgnored,
    /// An owner postpones a deletion of its group without a marker, so a crash leaks the rows.
    PostponedRowsUnmarked,
    /// The copy of a group includes the rows whose deletion the source has postponed.
    PostponedRowsCopied,
    /// A leader keeps the pages of a conversion that an earlier leader has left unfinished.
    UnfinishedConversionKept,
    /// A renamed collection takes over a volume although the old key still has it.
    RenamedVolumeShared,
    /// The deletion of the old key drops a volume that the new key has taken over.
    RenamedVolumeDropped,
    /// A renamed collection takes over a volume that has staged versions.
    RenameIgnoresStagedPages,
    /// The cache never evicts a page.
    NeverEvicted,
    /// A program may load any number of pages.
    ProgramsUnlimited,
    /// A conversion of rows to pages ignores the writes since its start.
    ConversionMissesWrites,
    /// A fallback takes a paged collection of any size.
    HintsUnlimited,
    /// A write does not wait for a build whose staged pages it would delete.
    BuildsUnprotected,
}
