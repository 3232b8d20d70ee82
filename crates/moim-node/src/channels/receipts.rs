//! Repeats the receipts that a mute has withheld.
//!
//! A takeover publishes the messages of the last entries again. A peer without their receipts would
//! take them for new ones, and deliver them after later messages of the same client.

use std::collections::BTreeMap;

use moim_protocol::pubsub::Item;
use moim_state::node_state::NodeState;

/// A receipt is repeated for this many milliseconds, which outlasts a takeover.
const KEPT_MS: u64 = 5_000;

/// The most receipts that are repeated.
const RECEIPTS_MAX: usize = 1_024;

/// The serial numbers of this node's last finished tickets, each with the time at which it finished.
#[derive(Debug, Default)]
pub(super) struct Receipts(BTreeMap<u64, u64>);

impl Receipts {
    pub(super) fn note(&mut self, items: &[Item], state: &NodeState) {
        for item in items {
            let serial = match item {
                Item::Receipt(serial) => *serial,
                Item::Program(it, _) if it.publisher == (state.own(), state.run) => it.serial,
                Item::Program(..) | Item::Plain(_) => continue,
            };
            self.0.entry(serial).or_insert(state.now.mono_ms);
            if self.0.len() > RECEIPTS_MAX {
                self.0.pop_first();
            }
        }
    }

    pub(super) fn repeat(&self, state: &mut NodeState) {
        for (&serial, &finished_ms) in &self.0 {
            if state.now.mono_ms < finished_ms + KEPT_MS {
                state.outbox.publish_receipt(serial);
            }
        }
    }
}
