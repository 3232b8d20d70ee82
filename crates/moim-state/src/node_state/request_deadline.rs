//! The rules that give a request more time. The caller decides whether a rule applies.
//!
//! A *timeout* here is the node's default request timeout. The rules that repeat while a request
//! waits stop at a *limit*: [`PATIENCE_MS_MAX`] after its start for locks, and four timeouts after
//! it for a ring change. On a node that does not stall, the longest wait is this much beyond the
//! later of that limit and the request's first deadline:
//!
//! | request | timeouts | reason |
//! |---|---|---|
//! | a plain write | 2 | a slow owner |
//! | an update in a consistent group | 3 | grace |
//! | an update in a fenced group | 6.5 | grace, time for the next owner, and grace again |
//! | a request across groups | 9 | three coordinators that decline it at the last moment |
//!
//! Two waits come on top. A wide step keeps its requests while it commits, and a large one also
//! while its calls succeed. A plain request that meets a lock waits with a new request, and then
//! starts again.

use moim_protocol::api::Request;
use moim_protocol::program::Program;

use super::NodeState;
use crate::admitted::AdmittedRequest;

/// A wait for locks moves no deadline beyond this many milliseconds after the request's start.
const PATIENCE_MS_MAX: u64 = 60_000;

/// A ring change moves no deadline beyond this many timeouts after the request's start.
const RING_TIMEOUTS_MAX: u64 = 4;

/// A request gets this many more timeouts if it needs several steps in a row, or a slow owner.
const EXTRA_TIMEOUTS: u64 = 2;

/// The deadline of a request. Each rule returns the new deadline in monotonic milliseconds, which
/// is never earlier.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_field_names, reason = "the names state their unit")]
pub struct Deadline {
    started_ms: u64,
    at_ms: u64,
    now_ms: u64,
    timeout_ms: u64,
}

impl AdmittedRequest {
    #[inline]
    pub fn deadline(&self, state: &NodeState) -> Deadline {
        Deadline::new(self.started_mono_ms, self.deadline_mono_ms, state)
    }
}

impl Deadline {
    /// A write that may have run gets this many more timeouts to learn its outcome. A timeout would
    /// lose the job that a pop has removed.
    pub const GRACE_TIMEOUTS_MAX: u8 = 3;

    #[inline]
    pub fn new(started_ms: u64, at_ms: u64, state: &NodeState) -> Self {
        let timeout_ms = state.options.request_timeout_ms.into();
        Self { started_ms, at_ms, now_ms: state.now.mono_ms, timeout_ms }
    }

    /// The end of the wait for a write's outcome. `is_open` says that its leader may still answer.
    #[inline]
    pub fn with_grace(self, is_open: bool) -> u64 {
        let timeouts = if is_open { Self::GRACE_TIMEOUTS_MAX.into() } else { 1 };
        self.at_ms + timeouts * self.timeout_ms
    }

    /// The part of the grace in which owners may still vote for a step. The rest is for storing the
    /// step and for the answer.
    #[inline]
    pub fn overtime_ms(request: &Request, state: &NodeState) -> u32 {
        if request.has_grace() { state.options.request_timeout_ms / 4 * 3 } else { 0 }
    }

    /// For a write whose first owner has used up its time and then declined it.
    pub fn for_next_owner(self) -> u64 {
        self.leave(self.timeout_ms / 2, u64::MAX)
    }

    /// For a write in doubt, or a request that another transaction coordinator has declined.
    pub fn for_retry(self) -> u64 {
        self.leave(self.timeout_ms, u64::MAX)
    }

    /// For a superseded write that waits for its last owner.
    pub fn for_slow_owner(self) -> u64 {
        self.at_ms + EXTRA_TIMEOUTS * self.timeout_ms
    }

    /// For a request that a ring change or the load of a large collection has delayed.
    pub(super) fn for_ring_change(self) -> u64 {
        if self.has_stalled() {
            return self.at_ms;
        }
        self.leave(self.timeout_ms, self.started_ms + RING_TIMEOUTS_MAX * self.timeout_ms)
    }

    /// For a request that must wait for the step that unlocks its key before it gets its own.
    pub(super) fn for_lock(self, request: &Request) -> u64 {
        if self.has_stalled() {
            return self.at_ms;
        }
        let programs = request.action.programs().iter();
        let extra_ms: u64 = programs.map(Program::extra_time_ms).map(u64::from).sum();
        self.leave(EXTRA_TIMEOUTS * self.timeout_ms + extra_ms, self.started_ms + PATIENCE_MS_MAX)
    }

    /// For a plain read that starts again after a lock. It gets half of its own timeout.
    pub fn for_second_read(self) -> u64 {
        self.leave(self.at_ms.saturating_sub(self.started_ms) / 2, u64::MAX)
    }

    /// For a request that needs a wide step, unless its client has set the timeout.
    pub fn for_wide_step(self, request: &Request) -> u64 {
        let timeouts = if request.timeout_ms.is_none() { EXTRA_TIMEOUTS } else { 0 };
        self.at_ms + timeouts * self.timeout_ms
    }

    /// For such a request while nothing fails, at most until `limit_mono_ms`.
    pub fn with_patience(self, limit_mono_ms: u64) -> u64 {
        if self.now_ms >= self.at_ms {
            return self.at_ms;
        }
        let limit_ms = limit_mono_ms.min(self.started_ms + PATIENCE_MS_MAX);
        self.leave(EXTRA_TIMEOUTS * self.timeout_ms, limit_ms)
    }

    /// After a stall of this node, the client may have given up.
    fn has_stalled(self) -> bool {
        self.now_ms >= self.at_ms + self.timeout_ms
    }

    fn leave(self, left_ms: u64, limit_ms: u64) -> u64 {
        self.at_ms.max((self.now_ms + left_ms).min(limit_ms))
    }
}
