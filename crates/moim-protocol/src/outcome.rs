//! The outcomes of requests.

use bytes::Bytes;
use moim_commands::program::{ProgramResult, StepLimit};
use moim_commands::{EncodedReply, Protocol, Refusal, Value};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Slice;
use moim_core::object::{Collection, Context, Version};
use moim_core::ring::Partition;
use smallvec::SmallVec;

use crate::consistent::Changes;
use crate::failure::{Failure, ReplicaError};
use crate::found::Found;
use crate::listing::KeysPage;
use crate::objects::Objects;
use crate::status::heat::HeatAnswer;

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The result of an [`Action::Get`](crate::request::Action::Get).
    Found(Found),
    /// The value of each key of an [`Action::GetEach`](crate::request::Action::GetEach). The list is empty if the client must
    /// read the keys separately.
    Strings(Vec<Option<Value>>),
    /// W replicas have stored a put or delete.
    Written {
        /// The context to pass with the next write, so that it replaces exactly this version.
        context: Context,
        /// The write's timestamp, which users see as the version number.
        version: Hlc,
    },
    /// The reply to an [`Action::Update`](crate::request::Action::Update).
    Updated(Reply),
    /// The result of an [`Action::Run`](crate::request::Action::Run).
    Ran(ProgramResult),
    /// The outcomes of the first programs of an [`Action::Pipeline`](crate::request::Action::Pipeline), at least one. The others were not run.
    Pipeline(Vec<Self>),
    /// No client has read the key for at least this long.
    Idle {
        /// The idle time.
        seconds: u32,
    },
    /// Each owner's copy.
    Inspected(Inspection),
    /// A page of the keys of a partition.
    Keys(KeysPage),
    /// The number of values in each partition.
    Counts(CountsPage),
    /// A chunk or a survey for a backup.
    Objects(Box<Objects>),
    /// Each member's load report, or the reason why it is missing.
    Heat(Vec<(NodeId, HeatAnswer)>),
    /// A member's answer about the moment of a listing.
    Moment(Box<crate::moment::Answer>),
    /// The writes that a watcher has asked for.
    Changes(Changes),
    /// The result of an [`Input::ConfirmRecord`](crate::Input::ConfirmRecord).
    Confirmed,
    /// The request failed, or its outcome is unknown.
    Failed(Failure),
}

impl Outcome {
    /// The reply of a program, if this outcome has one.
    pub fn reply(&self) -> Option<&EncodedReply> {
        if let Self::Ran(result) = self { result.reply() } else { None }
    }

    /// Whether the client's node must send the program again with something that it lacked.
    pub fn needs_more(&self) -> bool {
        matches!(self, Self::Ran(ProgramResult::Needs(_)))
    }

    /// Whether the reply reports a limit of one step. The client's node may then do the work in several steps.
    #[inline]
    pub fn exceeds_step(&self) -> bool {
        let error = self.reply().and_then(|it| it.error_text());
        error.and_then(StepLimit::of).is_some()
    }

    /// Whether the program was rejected for the size of its reply. The client's node may send it again with a higher limit.
    #[inline]
    pub fn exceeds_reply_limit(&self) -> bool {
        let error = self.reply().and_then(|it| it.error_text());
        error.is_some_and(moim_commands::program::is_reply_too_large)
    }
}

/// A page of counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CountsPage {
    /// The partitions that are not empty, in order. The others have no live key.
    pub partitions: Vec<PartitionValues>,
    /// The first partition of the next page, or `None` after the last page.
    pub next: Option<Partition>,
}

/// The number of values of one namespace in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionValues {
    /// The partition.
    pub partition: Partition,
    /// Whether all replicas that answered hold the same data. Otherwise the counts are approximate.
    pub agreed: bool,
    /// The number of values in each expiry slice. Expired values count until their whole slice has
    /// passed. In a `siblings` namespace, each version counts as a value.
    pub slices: SmallVec<(Slice, u64), 1>,
}

/// The copies of a key on all its owners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The key's hash slot.
    pub slot: u16,
    /// The key's partition.
    pub partition: u16,
    /// The owners in preference order, each with its copy.
    pub copies: Vec<(NodeId, ReplicaCopy)>,
}

/// One owner's copy of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaCopy {
    /// The owner has no object for the key.
    Missing,
    /// The owner's context, its versions, and the collection if the key holds one. As in [`Found`], a
    /// collection has one version with an empty value, and a counter appears as its string.
    Held(Context, Vec<Version>, Option<Collection>),
    /// The owner gave no result, for this reason.
    Unknown(ReplicaError),
}

/// The result of an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A number.
    Integer(i64),
    /// A value, or none.
    Value(Option<Bytes>),
    /// The result of an `Update::Set`.
    Set {
        /// Whether the condition held.
        applied: bool,
        /// The previous value.
        previous: Option<Bytes>,
    },
}

/// Visits the results of the programs in an outcome, in order.
pub fn each_result(outcome: &mut Outcome, visit: &mut impl FnMut(&mut ProgramResult)) {
    match outcome {
        Outcome::Ran(result) => visit(result),
        Outcome::Pipeline(outcomes) => {
            for outcome in outcomes {
                each_result(outcome, visit);
            }
        }
        _ => {}
    }
}

/// The outcome of a program that was rejected.
pub fn outcome_of(refusal: Refusal) -> Outcome {
    let error = match refusal {
        Refusal::TooLarge { pair_bytes, limit_bytes } => {
            return Outcome::Failed(Failure::TooLarge { pair_bytes, limit_bytes });
        }
        Refusal::Conflict { siblings } => return Outcome::Failed(Failure::Conflict { siblings }),
        Refusal::Full(fullness) => return Outcome::Failed(Failure::NamespaceFull(fullness)),
        Refusal::Needs(need) => return Outcome::Ran(ProgramResult::Needs(need)),
        Refusal::Omitted => moim_commands::Reply::error(format!(
            "{} take more than 128 MiB together, or more than half of \
             node.memory_bytes; nothing was changed. Read fewer keys at once",
            StepLimit::Values
        )),
        Refusal::Other(error) => error,
    };
    // An error has the same bytes in both protocols.
    Outcome::Ran(ProgramResult::of(EncodedReply::of(&error, Protocol::Resp2)))
}
