//! What one part of a node wants of another. Done as soon as the part that wants it has returned, before anything else that
//! the turn has.

use moim_core::NodeId;
use moim_core::clock::{Hlc, VersionVector};
use moim_core::object::Context;

use crate::admitted::{Admitted, NewVersion};
use crate::api::{BatchId, Outcome};
use crate::membership::Record;
use crate::stored::Stored;
use crate::target::Target;

/// See the module's documentation.
#[derive(Debug)]
pub(crate) enum Task {
    /// The replica is to make a version of siblings.
    MakeSibling(Box<NewSibling>),
    /// The replica is to make the versions of one step, all of them or none.
    MakeSiblings(Vec<NewSibling>),
    /// The coordinator's version of siblings, by its number: made and kept here, or why not.
    SiblingMade(u64, Result<Box<SiblingMade>, Outcome>),
    /// An owner lacks an object, of a request that began at this time.
    RetryWrite(NodeId, Box<(Target, Stored, Hlc)>),
    /// A later cluster record is durable: all parts are to act by it.
    Adopt(Box<Record>),
    /// The first one is: peers that had it earlier have asked things meanwhile.
    TakeEarly,
}

/// A version that replaces what its writer has seen, to be made of the object at hand.
#[derive(Debug)]
pub(crate) struct NewSibling {
    /// The coordinator's number for it.
    pub(crate) number: u64,
    pub(crate) admitted: Admitted,
    pub(crate) new: NewVersion,
    pub(crate) seen: VersionVector,
}

/// An object with a new version, as it is kept here now.
#[derive(Debug)]
pub(crate) struct SiblingMade {
    pub(crate) admitted: Admitted,
    pub(crate) stored: Stored,
    /// What the client gets back to replace just this.
    pub(crate) context: Context,
    pub(crate) batch: BatchId,
}
