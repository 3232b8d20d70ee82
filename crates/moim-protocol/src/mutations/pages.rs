//! Deliberate bugs in a node's use of pages. Each fails a fixed scenario or a script.

use crate::rule::rules;

rules! {
    /// A rule of volumes that is switched off. Random runs rarely depend on these rules.
    PageMutation:
    /// A node deletes the pages that its versions have dropped, although an earlier version is in use.
    GarbageReadersIgnored "volume-garbage-readers-ignored",
    /// A node deletes the volume of a deleted key while it is in use.
    DroppedReadersIgnored "volume-dropped-readers-ignored",
    /// A node deletes expired staged versions while they are in use.
    StagedReadersIgnored "volume-staged-readers-ignored",
    /// A volume that has only staged versions gets no marker, so a crash leaks it.
    StagedVolumeUnmarked "volume-staged-volume-unmarked",
    /// The volume of a deleted key gets no marker, so a crash leaks it.
    DroppedVolumeUnmarked "volume-dropped-volume-unmarked",
    /// A node reads pages only from its disk, which may not have the latest batches yet.
    UnsyncedPagesUnread "volume-unsynced-pages-unread",
    /// An owner lets its group delete the pages of a version that is in use.
    GroupReadersIgnored "volume-group-readers-ignored",
    /// An owner postpones a deletion of its group without a marker, so a crash leaks the rows.
    PostponedRowsUnmarked "volume-postponed-rows-unmarked",
    /// The copy of a group includes the rows whose deletion the source has postponed.
    PostponedRowsCopied "volume-postponed-rows-copied",
    /// A leader keeps the pages of a conversion that an earlier leader has left unfinished.
    UnfinishedConversionKept "volume-unfinished-conversion-kept",
    /// A renamed collection takes over a volume although the old key still has it.
    RenamedVolumeShared "volume-renamed-volume-shared",
    /// The deletion of the old key drops a volume that the new key has taken over.
    RenamedVolumeDropped "volume-renamed-volume-dropped",
    /// A renamed collection takes over a volume that has staged versions.
    RenameIgnoresStagedPages "volume-rename-ignores-staged-pages",
    /// The cache never evicts a page.
    NeverEvicted "volume-never-evicted",
    /// A program may load any number of pages.
    ProgramsUnlimited "volume-programs-unlimited",
    /// A conversion of rows to pages ignores the writes since its start.
    ConversionMissesWrites "volume-conversion-misses-writes",
    /// A fallback takes a paged collection of any size.
    HintsUnlimited "volume-hints-unlimited",
    /// A write does not wait for a build whose staged pages it would delete.
    BuildsUnprotected "volume-builds-unprotected",
    /// A node writes the pages of a tail although their ids belong to staged pages.
    TailIgnoresStagedPages "volume-tail-ignores-staged-pages",
    /// A node writes the pages of an evicted tail although a later write has extended that tail.
    OutdatedTailWritten "volume-outdated-tail-written",
}
