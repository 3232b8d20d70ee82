//! The processor time and the memory that all steps of a node share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use moim_protocol::read_window::ReadWindow;
use moim_state::node_state::NodeState;

/// The work that steps may do in one millisecond of the node's clock, in nanoseconds. Steps beyond it wait for the next
/// turn, so that the node keeps answering its peers and other clients.
const TURN_WORK_NS_MAX: u64 = 5_000_000;

/// The work that steps have done in one millisecond. Scripts count separately, so that they cannot starve commands.
#[derive(Debug, Default)]
pub(super) struct Budget {
    pub(super) mono_ms: u64,
    pub(super) command_ns: u64,
    pub(super) script_ns: u64,
    /// Whether a step has found no memory for its collections. Paused steps run first, so later ones must not take any.
    pub(super) is_memory_awaited: bool,
}

impl Budget {
    pub(super) fn spent_ns(&mut self, is_script: bool) -> &mut u64 {
        if is_script { &mut self.script_ns } else { &mut self.command_ns }
    }

    pub(super) fn is_spent(&mut self, is_script: bool) -> bool {
        *self.spent_ns(is_script) >= TURN_WORK_NS_MAX
    }
}

/// A part of the memory that all steps have reserved. Dropping it frees that part.
#[derive(Debug, Default)]
pub(super) struct Share {
    total_bytes: Arc<AtomicU64>,
    pub(super) bytes: u64,
}

impl Share {
    /// Returns an empty share of the same total.
    pub(super) fn another(&self) -> Self {
        Self { total_bytes: Arc::clone(&self.total_bytes), bytes: 0 }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The memory that one step holds.
#[derive(Debug)]
pub(super) struct Memory {
    /// The memory of its large collections.
    pub(super) share: Share,
    /// The memory of its other values.
    pub(super) kept_bytes: u64,
    pub(super) window: ReadWindow,
    /// Whether it runs a single request, and keeps only the collections that this request has asked for.
    pub(super) is_exclusive: bool,
    /// Whether it has taken several requests.
    pub(super) has_several: bool,
    /// The keys that it must read again with their elements.
    pub(super) rereads: Vec<usize>,
}

impl Memory {
    pub(super) fn new(share: Share) -> Self {
        Self {
            share,
            kept_bytes: 0,
            window: ReadWindow::default(),
            is_exclusive: false,
            has_several: false,
            rereads: Vec::new(),
        }
    }

    /// Reserves memory if it fits. The first reservation of the node always does.
    pub(super) fn reserve(&mut self, bytes: u64, budget: &Budget, state: &NodeState) -> bool {
        let total_bytes = self.share.total_bytes.load(Ordering::Relaxed);
        let needed_bytes = bytes.saturating_add(total_bytes + self.kept_bytes);
        let fits = !budget.is_memory_awaited
            && (total_bytes == 0 || needed_bytes <= state.options.step_bytes_max);
        if fits {
            self.share.bytes += bytes;
            self.share.total_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        fits
    }
}
