//! The processor time that commands on hashes, sets and lists report to [`Keys::spend`].

use crate::{Keys, Reply};

/// One operation on one element of a collection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// Stepping to the element, and comparing it or putting it into a reply.
    Visit,
    /// Finding the element by its name or rank.
    Lookup,
    /// Adding, replacing or removing the element.
    Change,
}

impl Work {
    /// Charges for this operation on so many elements.
    pub(crate) fn charge(self, keys: &mut Keys, elements: usize) -> Result<(), Reply> {
        let element_ns = match self {
            Self::Visit => 30,
            Self::Lookup => 200,
            Self::Change => 800,
        };
        keys.spend((elements as u64).saturating_mul(element_ns))
    }
}

/// Charges for comparing or copying so many bytes.
pub(crate) fn charge_bytes(keys: &mut Keys, bytes: u64) -> Result<(), Reply> {
    keys.spend(bytes / 8)
}
