//! The records by which a node finds out that its disk is an old copy.
//!
//! A *run* lasts from one start of a node to its next stop. Each disk lists its own runs, and the
//! latest run of each co-owner. Both lists are stored.

use moim_core::NodeId;

/// The most runs that a disk lists.
pub const RUNS_MAX: usize = 256;

/// The most co-owners whose runs a node remembers. The list must fit in a hello.
pub const SEEN_RUNS_MAX: usize = 256;

/// A state of a node's disk: a run, and a batch that was durable in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunMark {
    /// The generation with which the run started. It exceeds those of all runs on the same disk.
    pub generation: u64,
    /// The random number of the run, as gossip publishes it.
    pub run: u32,
    /// The number of the batch.
    pub batch: u64,
}

impl RunMark {
    /// Whether both marks belong to one run.
    pub fn is_same_run(self, other: Self) -> bool {
        self.generation == other.generation && self.run == other.run
    }
}

/// The latest state of each co-owner's disk that a node has heard of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeenRuns {
    /// One mark for each node.
    pub marks: Vec<(NodeId, RunMark)>,
}

impl SeenRuns {
    /// Returns the mark of a node.
    pub fn of(&self, node: NodeId) -> Option<RunMark> {
        self.marks.iter().find(|(known, _)| *known == node).map(|&(_, mark)| mark)
    }
}

/// The runs that have written a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredRuns {
    /// Runs up to this generation need not be listed.
    pub unlisted_generation: u64,
    /// The highest batch that an unlisted run may have reported.
    pub unlisted_batch: u64,
    /// Whether the disk is an old copy whose node has not got back all its data and votes.
    pub is_restored: bool,
    /// The latest version of the cluster record that a peer has named in its hello.
    pub heard_record: u64,
    /// The recent runs, oldest first.
    pub runs: Vec<StoredRun>,
}

/// One run in [`StoredRuns`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredRun {
    /// The run and its last batch. The next start fills in that batch.
    pub mark: RunMark,
    /// Whether the node may have counted towards a quorum with a peer.
    pub has_served: bool,
}
