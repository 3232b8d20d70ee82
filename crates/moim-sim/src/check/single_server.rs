//! **The only excuse for a single server.** In all other checks it must answer as three servers do.
//!
//! A key with one copy runs its updates in merging steps, which do not mark the keys that they
//! read. A plain `SET` can therefore fall between a step's read and its write. For example, `DEL`
//! returns 0 for a missing key, a concurrent `SET` returns `OK`, and the key is gone.
//!
//! In such a run, the count of `DEL` may miss a concurrent `SET`, and the `SET`s of a race run in
//! steps. Delete this module when one server has fenced steps.

use crate::plan::Plan;

/// Whether a run's steps need not be ordered with plain writes and expiry.
pub(crate) fn excuses_plain_writes(plan: &Plan) -> bool {
    plan.servers() == 1
}
