//! Limits the values that a step has in flight, and ends an oversized `MGET` before it has read all its keys.

use bytes::Bytes;
use moim_commands::program::reply_too_large;
use moim_commands::{Held, Refusal};
use moim_protocol::api::Outcome;
use moim_protocol::outcome::outcome_of;
use moim_protocol::program::Program;
use moim_protocol::read_window::ReadWindow;
use moim_state::node_state::NodeState;

/// The values in flight may take this part of a step's memory, and at least [`ROOM_BYTES_MIN`].
const ROOM_PART: u64 = 12;
const ROOM_BYTES_MIN: u64 = 4 << 20;

/// The number of keys that a step may read at once, if this many steps share the room.
pub(crate) fn keys_at_once(window: &ReadWindow, steps: usize, state: &NodeState) -> usize {
    let room_bytes = ROOM_BYTES_MIN.max(state.options.step_bytes_max / ROOM_PART);
    window.keys(room_bytes / steps as u64, state.store.recent_object_bytes)
}

/// Returns the error for a single `MGET` whose loaded strings already exceed the limit of its reply.
pub(crate) fn early_rejection<'a>(
    programs: &[Program],
    kept_bytes: u64,
    held: impl Fn(&Bytes) -> Option<&'a Held>,
    state: &NodeState,
) -> Option<Outcome> {
    let [Program { keys, code, .. }] = programs else { return None };
    if kept_bytes <= code.reply_bytes_max as u64
        || code.is_transaction
        || !code.commands.first()?.borrow().is(0, "mget")
    {
        return None;
    }
    let is_string = |it: &&Held| matches!(it, Held::Value(_)) && it.is_live(state.now.wall_ms);
    let bytes: u64 = keys.iter().filter_map(held).filter(is_string).map(Held::bytes).sum();
    (bytes > code.reply_bytes_max as u64)
        .then(|| outcome_of(Refusal::Other(reply_too_large(code.reply_bytes_max))))
}
