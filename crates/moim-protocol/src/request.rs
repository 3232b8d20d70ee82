//! The requests of clients.

use bytes::Bytes;
use moim_commands::program::Access;
use moim_commands::{Expiry, OwnedArguments};
use moim_core::NamespaceId;
use moim_core::object::{Context, Draft};
use moim_core::quorum::Level;
use moim_core::ring::Partition;

use crate::consistent::{Operation, Watch};
use crate::listing::KeyRange;
use crate::objects::Query;
use crate::options::Options;
use crate::program::Program;
use crate::update::Update;

/// A client's request for one key. Any node accepts any request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key. Empty keys are allowed, as in Redis. Ignored by [`Action::Keys`].
    pub key: Bytes,
    /// The operation to perform.
    pub action: Action,
    /// The read level, or `None` for the namespace's default.
    pub r: Option<Level>,
    /// The write level, or `None` for the namespace's default.
    pub w: Option<Level>,
    /// The timeout in milliseconds, or `None` for the default in [`crate::options::Options`].
    pub timeout_ms: Option<u32>,
}

/// The operation that a request performs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Reads all live versions and the context. Returns [`Outcome::Found`](crate::outcome::Outcome::Found).
    Get,
    /// Like [`Self::Get`], but does not count as a use of the key.
    Peek,
    /// Like [`Self::Get`], which returns only the stub of a large collection. This also brings its elements to this
    /// node, unless they take more than [`COPIED_BYTES_MAX`](crate::found::COPIED_BYTES_MAX).
    Fetch,
    /// Tries to do a [`Self::Get`] of each of these keys in one snapshot read. The first is the request's key. Returns
    /// [`Outcome::Strings`](crate::outcome::Outcome::Strings). The flag asks for the values of one moment.
    GetEach(OwnedArguments, bool),
    /// Asks how long ago a client last read the key. Returns [`Outcome::Idle`](crate::outcome::Outcome::Idle).
    Idle,
    /// Writes a value unconditionally. In a `siblings` namespace, it replaces only the versions
    /// that `context` covers. Returns [`Outcome::Written`](crate::outcome::Outcome::Written).
    Put {
        /// The value, which is opaque to the node.
        value: Draft,
        /// When the value expires.
        expiry: Expiry,
        /// The context that the client got from an earlier read.
        context: Option<Context>,
    },
    /// Deletes the key unconditionally. In a `siblings` namespace, it deletes the versions that
    /// `context` covers or, without a context, those that a read at R sees. Returns
    /// [`Outcome::Written`](crate::outcome::Outcome::Written).
    Delete {
        /// The context that the client got from an earlier read.
        context: Option<Context>,
    },
    /// Changes one key in a step of its slot's queue. Returns [`Outcome::Updated`](crate::outcome::Outcome::Updated).
    Update(Update),
    /// Runs commands on keys of one slot in a step of that slot's queue. Returns [`Outcome::Ran`](crate::outcome::Outcome::Ran).
    Run(Box<Program>),
    /// Runs one or more programs in order, each as [`Self::Run`] would. Returns
    /// [`Outcome::Pipeline`](crate::outcome::Outcome::Pipeline).
    Pipeline(Vec<Program>),
    /// Reads each owner's copy, for diagnostics. Returns [`Outcome::Inspected`](crate::outcome::Outcome::Inspected).
    Inspect,
    /// Lists a page of keys. Returns [`Outcome::Keys`](crate::outcome::Outcome::Keys).
    Keys(Box<KeyRange>),
    /// Counts the values in a range of partitions without reading them. Returns
    /// [`Outcome::Counts`](crate::outcome::Outcome::Counts).
    Count {
        /// The first partition to count.
        from: Partition,
    },
    /// Reads objects for a backup, including the writes that only fallbacks hold. The request's write level says which
    /// writes the result must contain. Returns [`Outcome::Objects`](crate::outcome::Outcome::Objects).
    Objects {
        /// What to read.
        query: Query,
        /// The cut to read, or `None` for the current data.
        cut: Option<u64>,
        /// Whether to return a result even if too few nodes answer.
        allow_incomplete: bool,
    },
    /// Asks every member for its load and its hottest keys. The request's key is ignored. Returns
    /// [`Outcome::Heat`](crate::outcome::Outcome::Heat).
    Heat,
    /// Asks one member about the moment of a listing. Returns [`Outcome::Moment`](crate::outcome::Outcome::Moment).
    Moment(Box<(moim_core::NodeId, crate::moment::Question)>),
    /// Performs an operation that only consistent namespaces have.
    Consistent(Box<Operation>),
}

impl Action {
    /// Whether the action is routed by the request's key. An action on several keys is routed by
    /// the first.
    #[inline]
    pub fn is_of_key(&self) -> bool {
        !matches!(
            self,
            Self::Inspect
                | Self::Keys(_)
                | Self::Count { .. }
                | Self::Objects { .. }
                | Self::Heat
                | Self::Moment(_)
        )
    }

    /// Whether the action changes nothing.
    #[inline]
    pub fn is_read(&self) -> bool {
        match self {
            Self::Put { .. } | Self::Delete { .. } | Self::Update(_) => false,
            Self::Consistent(operation) => {
                matches!(**operation, Operation::Changes(_) | Operation::Delta(_))
            }
            _ => self.programs().iter().all(|program| program.access() == Access::Read),
        }
    }

    /// The watch, if the action is one.
    #[inline]
    pub fn watch(&self) -> Option<Watch> {
        let Self::Consistent(operation) = self else { return None };
        if let Operation::Changes(watch) = **operation { Some(watch) } else { None }
    }

    /// Whether the action goes to the leader of its group in a consistent namespace.
    pub fn needs_leader(&self) -> bool {
        match self {
            Self::Keys(_) | Self::Objects { query: Query::Chunk { .. }, cut: None, .. } => true,
            Self::Idle => false,
            _ => self.is_of_key(),
        }
    }

    /// Whether the action goes through the queue of its slot.
    #[inline]
    pub fn is_serialised(&self) -> bool {
        matches!(self, Self::Update(_) | Self::Run(_) | Self::Pipeline(_))
    }

    /// The programs that the action runs.
    #[inline]
    pub fn programs(&self) -> &[Program] {
        match self {
            Self::Run(program) => std::slice::from_ref(program),
            Self::Pipeline(programs) => programs,
            _ => &[],
        }
    }

    /// Whether a program carries listed keys or their count.
    pub fn has_listings(&self) -> bool {
        self.programs().iter().flat_map(|it| &it.code.listings).any(|it| !it.is_empty())
    }
}

impl Request {
    /// Whether the client's node waits for the outcome of this request for at least one timeout beyond its deadline.
    pub fn has_grace(&self) -> bool {
        self.timeout_ms.is_none() && !self.action.is_read()
    }

    /// Whether the deadline may move. A timeout that the client has set is exact. A plain read or write waits in a lock
    /// request with twice its own timeout.
    pub fn is_patient(&self, options: &Options) -> bool {
        self.timeout_ms.is_none_or(|it| {
            it / 2 == options.request_timeout_ms
                && self.action.programs().iter().any(Program::is_lock_request)
        })
    }
}
