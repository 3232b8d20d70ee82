//! A *cut* is a view of the cluster at one moment. Each member keeps its part of it as a *pin*, which is a snapshot of its disk.
//! `moim-node/src/node/cut` has the protocol.

use moim_core::{NamespaceId, NodeId};

use crate::ids::OpId;
use crate::moment;
use crate::objects::Question;

/// How long a pin lasts unless it is renewed, in milliseconds.
pub const PIN_MS: u32 = 30_000;

/// A message about the cut whose id goes with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutMessage {
    /// Hold the clients' requests, and answer when the running updates have ended.
    Hold {
        /// The origin of the only namespace in the cut, or `None` for all namespaces.
        only: Option<NamespaceId>,
        /// The hold ends by itself after this many milliseconds.
        limit_ms: u32,
    },
    /// Pin the disk as soon as no step is half stored, and acknowledge no later write until the release.
    Pin {
        /// The time of the cut, in Unix milliseconds.
        wall_ms: u64,
        /// The version of the cluster record that all members must have.
        record: u64,
    },
    /// End the hold. These members keep their pins, and answer when the pins can be read.
    Release(Vec<NodeId>),
    /// The member has done what the message of this stage has asked.
    Done(Stage),
    /// The member cannot take part in this attempt.
    Busy,
    /// The member cannot take part in any attempt for now.
    Abstains,
    /// Keep the pin for this many milliseconds.
    Keep(u32),
    /// Answer from the pin, with an `ObjectsReply`.
    Ask(OpId, Question),
    /// A question about the moment of a listing. The id of the message is that of the router's request.
    Moment(moment::Ends, moment::Question),
    /// The answer to it, with the same id.
    MomentAnswer(moment::Ends, moment::Answer),
}

/// The steps of taking a cut, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// See [`CutMessage::Hold`].
    Hold,
    /// See [`CutMessage::Pin`].
    Pin,
    /// See [`CutMessage::Release`].
    Release,
}
