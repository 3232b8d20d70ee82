//! The replica holds this node's copies of keys. It joins the writes that coordinators send,
//! answers their reads, and delivers missed writes to other owners.
//!
//! A coordinator's own node is a replica like any other. Its messages take the same path and pass
//! the same gate.
//!
//! | file | contents |
//! |---|---|
//! | `checks` | whether this replica may serve a key or store an object |
//! | `work` | running work on one key, once the key is in memory |
//! | `join` | joining an incoming object into the local copy |
//! | `atomic_write` | storing the writes of one step together |
//! | `entries` | checking and storing the entries of fenced steps |
//! | `comparisons` | comparing a step's reads with the local copies |
//! | `early_writes` | writes that began before this owner had recovered from its restart |
//! | `latched` | work that is waiting for a step's read latches to end |
//! | `orphans` | the last keys that each peer has written |
//! | `refusal` | rejecting versions that were deleted and forgotten |
//! | `forget` | removing tombstones and pruning vector clocks |
//! | `shrink` | dropping the elements of expired collections while a member is absent |
//! | `candidates` | the keys that the sweep should pass to `forget` |
//! | `evicted` | implied tombstones, and removing evicted keys |
//! | `sibling` | creating a new version of a `siblings` object |
//! | `recent` | recently accepted versions, and the ones that they replaced |
//! | `loads` | work that is waiting for a disk read |
//! | `collections` | work that is waiting for the elements of a large collection |
//! | `listing` | listing keys and counting values |
//! | `objects` | listing objects and hints for a backup |
//! | `leftovers` | removing the data of partitions that have moved away |
//! | `removal` | handing over the data of a node that was removed while it was away |
//! | `handoff` | hints and write retries for owners that missed writes |
//! | `passing_on` | passing repairs from another region to the local owners |
//! | `region_queues` | the writes for the owners in other data centres |

mod atomic_write;
mod candidates;
mod checks;
mod collections;
mod comparisons;
mod early_writes;
mod entries;
mod evicted;
mod forget;
mod handoff;
mod join;
mod latched;
mod leftovers;
mod listing;
mod loads;
mod objects;
mod orphans;
mod passing_on;
mod pinned;
mod recent;
mod refusal;
mod region_queues;
mod removal;
mod shrink;
mod sibling;
mod work;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::maps::{SlabMap, VecMap};
use moim_core::object::Header;
use moim_core::{NamespaceId, NodeId};

pub use handoff::HintRequest;
pub use work::{LoadResult, Work};

use moim_protocol::api::{BatchId, DiskRoom, ReadId, ReplicaError};
use moim_protocol::exchange::Answer;
use moim_protocol::message::{Message, OpId, ReadPart, ReadResult, WriteBack, WriteResult};
use moim_protocol::stored::StoredObject;
use moim_protocol::target::{Asker, Target};
use moim_state::admitted::OwnWrite;
use moim_state::node_state::{NOTHING, NodeState, Purpose};

use atomic_write::AtomicWrites;
use collections::CollectionTransfers;
use comparisons::Comparisons;
use early_writes::EarlyWrites;
use handoff::{Delivery, Ledger, WriteRetries};
use latched::Latched;
use leftovers::Leftovers;
use loads::Loads;
use objects::ObjectListing;
use orphans::LastWrites;
use recent::RecentVersions;
use region_queues::{AbridgedItems, RegionQueues};
use removal::Removal;

/// The state of this node's replica, including its hints and write retries.
#[derive(Debug)]
pub struct Replica {
    loads: Loads,
    atomic_writes: AtomicWrites,
    comparisons: Comparisons,
    latched: Latched,
    early_writes: EarlyWrites,
    collection_transfers: CollectionTransfers,
    recent: RecentVersions,
    last_writes: LastWrites,
    hints: Ledger,
    /// The windows of the owners in other data centres that have been sent hints.
    hint_windows: VecMap<NodeId, crate::link_window::Window>,
    write_retries: WriteRetries,
    region_queues: RegionQueues,
    abridged_items: AbridgedItems,
    leftovers: Leftovers,
    /// The hand-over, if this node was removed while it may have held the only copy of some data.
    removal: Option<Box<Removal>>,
    /// The hints and write retries that are in flight.
    sent: SlabMap<OpId, Delivery>,
    /// The key listings that are being read.
    listings: SlabMap<ReadId, listing::KeyListing>,
    /// The listings for backups that are being read.
    object_listings: SlabMap<ReadId, ObjectListing>,
}

impl Replica {
    /// Creates a replica. `none_left` is the last record version for which no leftover data remained.
    pub fn new(seed: u64, none_left: u64) -> Self {
        Self {
            loads: Loads::new(seed),
            atomic_writes: AtomicWrites::default(),
            comparisons: Comparisons::default(),
            latched: Latched::default(),
            early_writes: EarlyWrites::default(),
            collection_transfers: CollectionTransfers::default(),
            recent: RecentVersions::default(),
            last_writes: LastWrites::default(),
            hints: Ledger::new(),
            hint_windows: VecMap::new(),
            write_retries: WriteRetries::default(),
            region_queues: RegionQueues::default(),
            abridged_items: AbridgedItems::default(),
            leftovers: Leftovers::stored(none_left),
            removal: None,
            sent: SlabMap::new(),
            listings: SlabMap::new(),
            object_listings: SlabMap::new(),
        }
    }

    /// The earliest start time of anything that this replica may still send: write retries, hints,
    /// and incoming objects that are waiting for a disk read.
    pub fn oldest(&self) -> Option<Hlc> {
        let sources = [
            self.write_retries.oldest(),
            self.region_queues.oldest(),
            self.hints.oldest(),
            self.oldest_load(),
        ];
        sources.into_iter().flatten().min()
    }

    /// The start time of the oldest disk read, transfer or latch that work is waiting for.
    pub fn oldest_load(&self) -> Option<Hlc> {
        [
            self.loads.oldest(),
            self.atomic_writes.oldest(),
            self.collection_transfers.oldest(),
            self.latched.oldest(),
        ]
        .into_iter()
        .flatten()
        .min()
    }
}

impl Replica {
    /// Handles a write from a coordinator.
    #[inline]
    pub fn on_write(
        &mut self,
        asker: Asker,
        at: (NamespaceId, &[u8]),
        object: Bytes,
        state: &mut NodeState,
    ) {
        self.write(asker, at, object, Purpose::Ordinary, state);
    }

    /// Handles a write that a read waits for.
    pub fn on_write_back(&mut self, asker: Asker, write: WriteBack, state: &mut NodeState) {
        state.stats.replica_requests += 1;
        self.write(asker, (write.namespace, &write.key), write.object, Purpose::WriteBack, state);
    }

    fn write(
        &mut self,
        asker: Asker,
        at: (NamespaceId, &[u8]),
        object: Bytes,
        purpose: Purpose,
        state: &mut NodeState,
    ) {
        let kept = (state.disk_room != DiskRoom::Enough).then(|| object.clone());
        match Self::admit(asker, at, object, purpose, state) {
            Ok((target, incoming)) => {
                self.last_writes.note(asker.node, &target, state);
                self.work(Work::Join { asker, target, incoming, fallback_for: None }, state);
            }
            Err(ReplicaError::DiskFull)
                if let Some(Ok(incoming)) = kept.clone().map(StoredObject::decode)
                    && let Ok(target) = Self::local_target(at.0, at.1, state) =>
            {
                self.confirm(asker, target, &incoming.header, state);
            }
            Err(why) => Self::refuse_write(asker, why, state),
        }
    }

    /// Handles a write that the disk has no room for. A read's write-back often carries a version
    /// that this replica already has, and acknowledging that needs no room.
    fn confirm(&mut self, asker: Asker, target: Target, incoming: &Header, state: &mut NodeState) {
        if state.completeness.serves(target.partition, target.namespace) {
            self.work(Work::Confirm { asker, target, digest: incoming.digest() }, state);
        } else {
            Self::refuse_write(asker, ReplicaError::DiskFull, state);
        }
    }

    /// Handles a write from this node's own coordinator, which has already located the key and
    /// decoded the object.
    pub fn on_own_write(&mut self, asker: Asker, own: OwnWrite, state: &mut NodeState) {
        match Self::check_own(asker.until_mono_ms, &own, state) {
            Ok(()) => {}
            Err(ReplicaError::DiskFull) => {
                return self.confirm(asker, own.target, &own.stored.header, state);
            }
            Err(why) => return Self::refuse_write(asker, why, state),
        }
        let OwnWrite { target, stored: incoming, may_wait, .. } = own;
        let start = state.store.batch_len();
        self.work(Work::Join { asker, target, incoming, fallback_for: None }, state);
        if may_wait && state.store.batch_len() > start {
            state.delay_writes_from(start);
        }
    }

    /// Handles an object that a peer sent during anti-entropy. With `passes_on`, the other owners
    /// in this region get it too.
    pub fn on_exchanged(
        &mut self,
        asker: Asker,
        at: (NamespaceId, &[u8]),
        object: Bytes,
        passes_on: bool,
        state: &mut NodeState,
    ) {
        let moving =
            state.completeness.moving.as_ref().zip(state.placement.partition_of(at.0, at.1));
        let is_rescue = moving.is_some_and(|(moving, partition)| moving.is_rescue(partition));
        let purpose = if is_rescue { Purpose::Rescue } else { Purpose::Ordinary };
        match Self::admit(asker, at, object, purpose, state) {
            Ok((target, incoming)) => {
                self.work(Work::Merge { asker, target, incoming, passes_on }, state);
            }
            Err(why) => Self::answer_exchange(asker, Err(why), NOTHING, state),
        }
    }

    /// Handles a read from a coordinator.
    pub fn on_read(
        &mut self,
        asker: Asker,
        (namespace, key): (NamespaceId, &[u8]),
        want: (ReadPart, bool),
        state: &mut NodeState,
    ) {
        let target = match want.0 {
            ReadPart::Hinted => Self::hinted_target(namespace, key, state),
            ReadPart::Object | ReadPart::Digest | ReadPart::Idle => {
                Self::local_target(namespace, key, state)
            }
        };
        self.read(asker, target, want, state);
    }

    /// Handles a read from this node's own coordinator.
    pub fn on_own_read(
        &mut self,
        asker: Asker,
        target: Target,
        want: (ReadPart, bool),
        state: &mut NodeState,
    ) {
        let target = Self::check_served(&target, state).map(|()| target);
        self.read(asker, target, want, state);
    }

    fn read(
        &mut self,
        asker: Asker,
        target: Result<Target, ReplicaError>,
        (want, is_use): (ReadPart, bool),
        state: &mut NodeState,
    ) {
        match target {
            Ok(target) if !state.completeness.serves(target.partition, target.namespace) => {
                if state.completeness.is_regional(target.place(), &state.placement) {
                    let want = ReadPart::Object;
                    self.work(Work::Read { asker, target, want, is_use, from_disk: false }, state);
                } else {
                    Self::refuse_read(asker, ReplicaError::NotReady, state);
                }
            }
            Ok(target) if want == ReadPart::Idle => {
                let seconds = state.store.unread_s(&target.data_key, state.uptime_ms());
                Self::reply_read(asker, ReadResult::Idle { seconds }, state);
            }
            Ok(target) => {
                self.work(Work::Read { asker, target, want, is_use, from_disk: false }, state);
            }
            Err(why) => Self::refuse_read(asker, why, state),
        }
    }

    fn answer_exchange(
        asker: Asker,
        result: Result<Answer, ReplicaError>,
        reveals: BatchId,
        state: &mut NodeState,
    ) {
        state.send(asker.node, reveals, Message::ExchangeReply { op: asker.op, result });
    }

    /// Sends a reply that says nothing about the copy.
    fn reply_read(asker: Asker, result: ReadResult, state: &mut NodeState) {
        let reply =
            Message::ReadReply { op: asker.op, result, from_disk: false, complete: Hlc::ZERO };
        state.send(asker.node, NOTHING, reply);
    }

    fn refuse_write(asker: Asker, why: ReplicaError, state: &mut NodeState) {
        let result = WriteResult::Refused(why);
        state.send(asker.node, NOTHING, Message::WriteReply { op: asker.op, result });
    }

    fn refuse_read(asker: Asker, why: ReplicaError, state: &mut NodeState) {
        Self::reply_read(asker, ReadResult::Refused(why), state);
    }
}
