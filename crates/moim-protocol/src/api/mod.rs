//! The node's interface: the inputs that it takes, the effects that it returns, and the client
//! requests and outcomes that they carry.

mod node_api;
pub mod pin;

use std::collections::BTreeSet;

use bytes::Bytes;
pub use moim_commands::Expiry;
use moim_core::{NamespaceId, NodeId};
use moim_storage::{Batch, Family};

pub use self::node_api::NodeApi;
use crate::consistent::Token;
pub use crate::disk::{DiskRoom, ListedPage};
pub use crate::failure::{Failure, Intent, NotReady, Queue, ReplicaError};
pub use crate::found::Found;
pub use crate::ids::{BatchId, ReadId, RequestId};
use crate::membership::{Change, ClusterRecord, Definition, Hello, Settings};
use crate::message::Message;
pub use crate::outcome::{CountsPage, Inspection, Outcome, PartitionValues, ReplicaCopy};
pub use crate::request::{Action, Request};
pub use crate::status::heat::HeatAnswer;
use crate::status::heat::Usage;
use crate::summary::SummaryRead;
pub use crate::time::{Correction, Now};

/// An event that has happened since the last turn.
#[derive(Debug)]
pub enum Input {
    /// The oldest input of this turn has waited this many milliseconds, which are deducted from the
    /// timeouts of requests. May be omitted if it is zero.
    Queued(u32),
    /// A client sent a request.
    Request(RequestId, Request),
    /// Like [`Self::Request`], but causes no keyspace notifications. It is a part of a command that takes several
    /// requests, and the server announces that command as a whole.
    SilentRequest(RequestId, Box<Request>),
    /// Like [`Self::SilentRequest`], but also accepted while the namespace is being restored.
    TransferRequest(RequestId, Box<Request>),
    /// Like [`Self::Request`]. If it only reads, any owner that has reached the token may answer it, even without a
    /// majority. The token is ignored in a write, and if it belongs to another group or the namespace is not consistent.
    RequestAfter(RequestId, Box<Request>, Token),
    /// The clients of these requests have left during a stall. The node ends those that it could still retry.
    Abandon(BTreeSet<RequestId>),
    /// A client publishes a message, or asks about subscriptions.
    Channels(Box<crate::pubsub::ChannelRequest>),
    /// The server has a request about client-side caching.
    Tracking(Box<crate::tracking::TrackingRequest>),
    /// A peer sent a message.
    Peer(NodeId, Message),
    /// A connection to a peer is open and its hello has been read. It replaces any earlier
    /// connection to the same peer.
    PeerUp(Box<Hello>),
    /// The connection to a peer has closed.
    PeerDown(NodeId),
    /// Every batch up to this one is as durable as configured.
    Durable(BatchId),
    /// This read of one key could not be served from memory and is waiting for the disk. Optional.
    Reading(ReadId),
    /// A disk read has finished.
    Loaded(ReadId, Result<Option<Bytes>, String>),
    /// A page of keys has been read from disk.
    Listed(ReadId, Result<ListedPage, String>),
    /// A pin has been read. The result goes to this node and operation.
    PinRead(
        ReadId,
        Box<((NodeId, crate::message::OpId), Result<crate::objects::Answer, ReplicaError>)>,
    ),
    /// The disk failed: nothing after this is durable.
    DiskFailed(String),
    /// Starts a repair on demand: an anti-entropy exchange with every other owner.
    Repair(crate::exchange::Repair),
    /// Requests a ring change. The caller has validated it with [`NodeApi::check_change`].
    ChangeRing(Change),
    /// Requests a validated policy. The node drops it if the namespace gets another policy first.
    Define(Box<Definition>),
    /// Asks whether this node's cluster record is the latest one. The node replies
    /// `Outcome::Confirmed` once it has a record that was the latest after this input.
    ConfirmRecord(RequestId),
    /// Requests a forced recovery. [`NodeApi::recovery_outcome`] returns the result.
    Recover(crate::recovery::RecoveryRequest),
    /// The free space on the disk has changed.
    DiskRoom(DiskRoom),
    /// The indexes of the storage engine exceed its memory budget by this many bytes, so the cache must shrink. Optional.
    EngineExcess(u64),
    /// The operator has reloaded the settings. The node takes only the rates of background work. Optional.
    Reloaded(Box<crate::options::Options>),
    /// This node's resource usage, which it reports to other nodes. Optional.
    Usage(Usage),
    /// The server no longer accepts client connections and will stop soon. Peers remove this node
    /// from their slot tables, but it still serves requests.
    ClosedToClients,
    /// Whether this lone server is meant to be in another cluster. If it is, the node rejects requests.
    OtherCluster(bool),
    /// Evicts a key of an evicting namespace, unless it was written in this many last milliseconds. Only the simulator
    /// chooses victims in this way.
    Evict(NamespaceId, Bytes, u32),
    /// The server is stopping. The node rejects new requests and finishes those in progress.
    Stop,
}

/// Inputs, effects and messages are moved between lists several times, and on a busy node most of
/// them are small. Variants that are large and rare are therefore boxed.
const _: () = {
    assert!(size_of::<Message>() <= 96);
    assert!(size_of::<Input>() <= 128);
    assert!(size_of::<Effect>() <= 112);
};

/// An action that the server must perform after a turn. Effects are performed in order.
#[derive(Debug)]
pub enum Effect {
    /// Apply this batch after all earlier ones, then report [`Input::Durable`]. Several batches may
    /// be made durable at once.
    Commit(BatchId, Batch),
    /// Read one key, then report [`Input::Loaded`]. The read must see every write to that key in
    /// the batches of earlier effects.
    Load(ReadId, Family, Bytes),
    /// Read a page of keys from `from` up to but not including `to`, then report [`Input::Listed`].
    List {
        /// Identifies the read.
        id: ReadId,
        /// The family to read.
        family: Family,
        /// The first persisted key.
        from: Bytes,
        /// The end of the range, exclusive.
        to: Bytes,
        /// The maximum number of entries.
        limit: usize,
    },
    /// Like [`Self::List`], but read the summaries of objects instead of their values.
    ListSummaries(ReadId, Box<SummaryRead>),
    /// Take, read or drop the pin of a cut.
    Pin(Box<pin::PinWork>),
    /// Send a message to a peer, in order. Without an open connection, drop it; the node learns of
    /// the closed connection separately.
    Send(NodeId, Message),
    /// Note the token of a request in a consistent namespace. The reply to the request follows in the same turn.
    Token(RequestId, Token),
    /// Send a reply to a client.
    Reply(RequestId, Outcome),
    /// Tell clients of pub/sub about an event.
    Channels(Box<crate::pubsub::ChannelEvent>),
    /// Close the connection to a peer and do not dial it again for a while. The text is the reason
    /// to log.
    Disconnect(NodeId, String),
    /// Connect to the members of this record, which describes the cluster that this node is
    /// joining.
    Introduced(Box<ClusterRecord>),
    /// This joining node has adopted the settings of its cluster. Store them durably before the
    /// next commit, and start the node with them in future.
    Learned(Box<Settings>),
    /// This cluster record has been adopted and is durable. It lists the peers and their addresses.
    Adopted(Box<ClusterRecord>),
    /// Log this warning for the operator.
    Warning(String),
    /// The node can no longer serve, because its disk failed or another process has its identity.
    /// It answers requests with [`Failure::Stopped`]. Close the connections to peers, since it must
    /// send them nothing more.
    Halted(String),
}
