//! Read leases, with which an owner answers a quorum read without a message.
//!
//! A *holder* asks another owner, the *grantor*, for a *promise*: the hash of the grantor's copy of one key. The promise
//! stands for the grantor's reply to every later read. Before the grantor lets a change of that key count in any quorum, it
//! *recalls* the promise, and waits until the holder has acknowledged that. One *lease* covers all promises between the two
//! nodes, and limits the wait.
//!
//! Invariant: a read under leases returns what a quorum read of the holder and its grantors could return at that moment.
//! Coordinators, repair and ring changes therefore need not know about leases. [`LeaseRule`] lists the rules.
//!
//! | file | contents |
//! |---|---|
//! | `holder` | asking for promises, renewing leases, and comparing a copy with the promises |
//! | `grantor` | giving and recalling promises |
//! | `recalls` | the recalls that are not acknowledged yet, and the replies that wait for them |

mod grantor;
mod holder;
mod recalls;

use std::collections::BTreeMap;

use foldhash::fast::FixedState;
use moim_core::maps::VecMap;
use moim_core::object::Header;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::BatchId;
use moim_protocol::lease::{GRANT_MS, LeaseMessage};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::message::Message;
use moim_protocol::rule::LeaseRule;
use moim_protocol::target::Target;
use moim_state::node_state::{NodeState, QuorumReply, Timer};

use self::grantor::Granted;
use self::holder::Lease;
use self::recalls::Recalls;

/// Both nodes forget a lease that was not used for this many milliseconds.
const UNUSED_MS_MAX: u64 = 60_000;

/// A node holds at most one promise for this many bytes of its cache.
const CACHE_BYTES_PER_PROMISE: u64 = 256;

/// A node never holds more promises than this, so that growing a table takes little time.
const PROMISES_MAX: u64 = 1_800_000;

/// Longer persisted keys get no promises. In bytes.
const KEY_BYTES_MAX: usize = 1_024;

/// The key hash of a recall that covers all keys.
const ALL_KEYS: u64 = 0;

/// The most keys of one lease that wait for a promise.
const WANTED_MAX: usize = 1_024;

#[expect(
    clippy::disallowed_types,
    reason = "the hasher is seeded by an argument and the map is never iterated"
)]
type ByKeyHash<T> = std::collections::HashMap<u64, T, FixedState>;

/// The leases that this node holds and has granted.
#[derive(Debug, Default)]
pub struct Leases {
    /// By grantor.
    held: VecMap<NodeId, Lease>,
    /// By holder and id. A late message can start a second lease, which must not replace the first.
    granted: BTreeMap<(NodeId, u64), Granted>,
    recalls: Recalls,
    /// The hashes of the latest keys whose promises were expected with a read, and have not arrived.
    expected: Vec<u64>,
    /// The cluster records that wait until the granted leases have ended, by version.
    records: BTreeMap<u64, ClusterRecord>,
    /// The time of the earliest timer that is set.
    timer_mono_ms: u64,
}

impl Leases {
    /// Whether [`Self::advance`] has nothing to do.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.held.is_empty()
            && self.granted.is_empty()
            && self.records.is_empty()
            && self.recalls.is_idle()
    }

    /// Whether a record waits for the end of the leases.
    pub fn defers_records(&self) -> bool {
        !self.records.is_empty()
    }

    /// Handles a peer's message. Returns the keys that the replica must load before they can be promised.
    pub fn on_message(
        &mut self,
        lease: (NodeId, u64),
        message: LeaseMessage,
        may_lease: bool,
        state: &mut NodeState,
    ) -> Vec<Target> {
        match message {
            LeaseMessage::Ask(ask) => return self.on_ask(lease, &ask, may_lease, state),
            LeaseMessage::Grant(grant) => self.on_grant(lease, grant, state),
            LeaseMessage::Revoke => self.release(lease, state),
            LeaseMessage::Release => self.on_release(lease),
        }
        self.update_store(state);
        Vec::new()
    }

    /// Sends a reply once the recalls that are now open in its partition have ended.
    pub fn send_reply(&mut self, reply: QuorumReply, state: &mut NodeState) {
        self.recall_changes(state);
        self.recalls.send(reply, state);
    }

    /// Whether this node could send its copy of a key to a quorum read at once. `batch` has written the copy.
    #[inline]
    pub fn may_reveal(&mut self, target: &Target, batch: BatchId, state: &mut NodeState) -> bool {
        self.recall_changes(state);
        self.recalls.may_reveal(target, batch, state)
    }

    /// Returns a later record if the node may store it now. Otherwise [`Self::take_records`] returns it later.
    pub fn admit_record(
        &mut self,
        record: ClusterRecord,
        state: &NodeState,
    ) -> Option<ClusterRecord> {
        if self.records.is_empty() && !self.has_holders(state) {
            return Some(record);
        }
        self.records.insert(record.version, record);
        None
    }

    /// Returns the records that have waited, if all granted leases have ended.
    pub fn take_records(&mut self, state: &NodeState) -> BTreeMap<u64, ClusterRecord> {
        if self.records.is_empty() || self.has_holders(state) {
            return BTreeMap::new();
        }
        std::mem::take(&mut self.records)
    }

    /// Whether a peer may still rely on a lease from this run or an earlier one.
    fn has_holders(&self, state: &NodeState) -> bool {
        let has_leases = || state.placement.namespaces().every().any(|id| state.has_leases(id));
        (!self.granted.is_empty() || (has_just_started(state) && has_leases()))
            && state.keeps(LeaseRule::RecordWaits)
    }

    /// Ends the recalls and leases that have run out, and sends the replies that no longer wait.
    pub fn expire(&mut self, may_lease: bool, state: &mut NodeState) {
        self.expire_granted(may_lease, state);
        self.recalls.send_due(state);
        self.update_store(state);
    }

    /// Sends the turn's messages. `is_reserved` says whether a read of a key must wait for a step.
    pub fn advance(
        &mut self,
        may_lease: bool,
        is_reserved: impl Fn(&Target) -> bool,
        state: &mut NodeState,
    ) {
        debug_assert!(
            state.store.leased.is_on || self.granted.values().all(|it| it.promised.is_empty()),
            "the store reports its changes while any key is promised"
        );
        self.recall_changes(state);
        let due = [
            self.send_grants(is_reserved, state),
            self.send_asks(may_lease, state),
            has_just_started(state).then(|| state.now.mono_ms + GRANT_MS - state.uptime_ms()),
        ];
        if let Some(due_ms) = due.into_iter().flatten().min()
            && (due_ms < self.timer_mono_ms || self.timer_mono_ms <= state.now.mono_ms)
        {
            self.timer_mono_ms = due_ms;
            state.timers.set(due_ms, Timer::Leases);
        }
        self.update_store(state);
    }

    fn update_store(&self, state: &mut NodeState) {
        let held = self.held.values().map(|lease| table_bytes(&lease.promises));
        let granted = self.granted.values().map(|lease| table_bytes(&lease.promised));
        state.store.leased.bytes = held.chain(granted).sum();
        state.store.leased.is_on = !self.granted.is_empty();
    }
}

/// Whether a lease from this node's previous run may still be in use.
fn has_just_started(state: &NodeState) -> bool {
    state.uptime_ms() < GRANT_MS && state.keeps(LeaseRule::Restart)
}

fn promises_max(state: &NodeState) -> usize {
    let count = (state.options.cache_bytes / CACHE_BYTES_PER_PROMISE).min(PROMISES_MAX);
    usize::try_from(count).unwrap_or(usize::MAX)
}

fn table_bytes<T>(table: &ByKeyHash<T>) -> u64 {
    (table.capacity() * 8 / 7 * (size_of::<(u64, T)>() + 1)) as u64
}

fn key_hash(target: &Target) -> u64 {
    hash_in(target.namespace, moim_core::fingerprint(target.key()))
}

fn hash_in(namespace: NamespaceId, fingerprint: u64) -> u64 {
    fingerprint ^ u64::from(namespace.0)
}

/// Identifies a copy. It includes a second hash of the key, so that a promise cannot match another missing key.
fn copy_hash(target: &Target, copy: Option<&Header>) -> u64 {
    let digest = copy.map_or(0, |copy| moim_core::fingerprint(&copy.digest().to_be_bytes()));
    digest ^ moim_core::fingerprint(&target.data_key)
}

fn send((peer, id): (NodeId, u64), message: LeaseMessage, state: &mut NodeState) {
    state.send_plain(peer, Message::Lease(id, Box::new(message)));
}
