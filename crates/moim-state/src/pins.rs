//! This node's parts of cuts (see [`moim_protocol::cut`]).

use std::collections::{BTreeMap, BTreeSet};

use moim_core::clock::Hlc;
use moim_core::merkle::{Cell, Place};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::DiskRoom;
use moim_protocol::api::pin::View;

/// A snapshot of this node's disk, and what the node had only in memory at that moment.
#[derive(Debug)]
pub struct Pin {
    pub view: View,
    /// The time of the cut, in Unix milliseconds.
    pub wall_ms: u64,
    /// The version of the cluster record.
    pub record: u64,
    /// The members that have a pin of this cut.
    pub members: Vec<NodeId>,
    /// The generation that each namespace had, and whether it was consistent, by its origin.
    pub namespaces: BTreeMap<NamespaceId, (NamespaceId, bool)>,
    /// The roots of the trees that are not empty. A consistent group has its position as the sum, or `None` if this node lacks it.
    pub roots: BTreeMap<Place, Option<Cell>>,
    /// The places with hints.
    pub hinted: BTreeSet<Place>,
    /// How far this node was complete in each partition.
    pub complete_until: Vec<Hlc>,
    /// The pin ends if the disk has less room than this.
    pub disk_room: DiskRoom,
    pub until_mono_ms: u64,
    /// The node that waits until the view is readable.
    pub awaited_by: Option<NodeId>,
}

/// The pins by the ids of their cuts.
#[derive(Debug, Default)]
pub struct Pins {
    pub by_id: BTreeMap<u64, Pin>,
    /// This node takes no part in cuts until then, because it could not read a pin.
    pub abstains_until_mono_ms: u64,
}
