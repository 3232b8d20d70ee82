//! The processor time that commands on hashes, sets and lists report to [`Keys::spend`].

use crate::{Keys, Reply};

/// The work of removing one element, in nanoseconds.
const REMOVAL_NS: u64 = 800;

/// A removal visits at most about this many elements. A longer one drops whole pages.
const VISITED_MAX: u64 = 1 << 21;

/// One operation on one element of a collection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// Stepping to the element, and comparing it or putting it into a reply.
    Visit,
    /// Finding the element by its name or rank.
    Lookup,
    /// Adding or replacing the element.
    Change,
}

impl Work {
    /// Charges for this operation on the given number of elements.
    pub(crate) fn charge(self, keys: &mut Keys, elements: usize) -> Result<(), Reply> {
        let element_ns = match self {
            Self::Visit => 30,
            Self::Lookup => 200,
            Self::Change => 800,
        };
        keys.spend((elements as u64).saturating_mul(element_ns))
    }
}

/// Charges for removing the given number of elements. Unlike other work, this never refuses the program.
pub(crate) fn charge_removal(keys: &mut Keys, elements: usize) {
    keys.spend_on_removal((elements as u64).min(VISITED_MAX) * REMOVAL_NS);
}

/// Charges for comparing or copying the given number of bytes.
pub(crate) fn charge_bytes(keys: &mut Keys, bytes: u64) -> Result<(), Reply> {
    keys.spend(bytes / 8)
}

/// Whether a union or difference should change its destination, which is one of its operands, instead of replacing it. The
/// arguments are the members of the destination and of all operands.
pub(crate) fn changes_in_place(own: usize, all: usize) -> bool {
    own > 1_024 && all - own < own
}
