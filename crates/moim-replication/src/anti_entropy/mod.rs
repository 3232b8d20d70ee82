//! Anti-entropy: every pair of owners compares the Merkle trees of their shared data ([`moim_core::merkle`]) and
//! transfers only the differences (Dynamo, section 4.7). Read repair fixes the keys that clients read. Anti-entropy
//! fixes the rest, and refills a node that has lost its disk.
//!
//! In an *exchange*, one node asks and the other answers. The answering node keeps no state, because every question
//! carries its [`Terms`] and can safely be repeated. The asking node narrows down the differences in these steps:
//!
//! 1. Compare sums over ranges of partitions, and split each range that differs into sixteen parts.
//! 2. In a partition that differs, compare the slices and their groups.
//! 3. Compare the leaves of the groups that differ.
//! 4. Compare the entries of the leaves that differ, chunk by chunk.
//! 5. Transfer the objects, which both sides join like any other write.
//!
//! The traffic is therefore proportional to the differences. A step without an answer is retried. If the exchange
//! fails, the next one finds the differences that remain.
//!
//! Steps 2 to 5 run for many partitions and ranges at once, within a *window* of bytes.
//!
//! Between regions, all pairs of owners share one link. Each pair repairs the partitions in another order, and
//! the receiver passes each object to the owners in its region. A pair compares a partition's sum again just
//! before its repair, because another pair has often repaired it by then.
//!
//! Invariants:
//!
//! - A node runs at most one exchange with each peer, and the size of every chunk, list and set of outstanding questions
//!   is limited.
//! - A message that reveals data is sent only once the latest batch is durable, so a result of "equal" survives a
//!   crash.
//! - Slices that may have passed on either node are excluded by the *horizon*, a time in the terms.
//! - If a partition is recorded as equal since T, both nodes held its data during a comparison that began at T
//!   ([`moim_state::completeness`]).
//!
//! | file | contents |
//! |---|---|
//! | `schedule` | when to compare with which peer |
//! | `demands` | repairs on demand |
//! | `exchange`, `asking` | the asking side: its state, and starting and ending its steps |
//! | `window` | the asking side: the sizes of chunks and tasks |
//! | `descent` | the asking side: from the root to the leaves that differ |
//! | `entries` | the asking side: comparing entries |
//! | `objects` | the asking side: transferring objects |
//! | `skipped` | the asking side: objects that a replica rejects |
//! | `retry` | the asking side: steps that failed |
//! | `reached` | the asking side: telling progress from repeated work |
//! | `answer` | the answering side |
//! | `reads` | the disk reads of both sides |
//! | `refill` | which partitions a refilling node fetches next, and from which peer |
//! | `bulk`, `bulk_source` | the transfer that a refilling node needs before it compares |
//! | `eviction_times` | the step between that transfer and the comparison |
//!
//! [`moim_protocol::exchange`] defines the questions and answers. `stability` decides what can be forgotten once all owners are
//! equal, and `rate_limiter` paces the work.

mod answer;
mod asking;
mod bulk;
mod bulk_source;
mod demands;
mod descent;
mod entries;
mod eviction_times;
mod exchange;
mod objects;
mod reached;
mod reads;
mod refill;
mod retry;
mod schedule;
mod skipped;
mod window;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;

pub use answer::{check_terms, tree_roots};

use moim_protocol::exchange::{QuestionKind, Terms};
use moim_protocol::message::OpId;
use moim_protocol::target::Asker;
use moim_state::node_state::NodeState;

use demands::Demands;
use exchange::Exchange;
use objects::ObjectTransfer;
use reached::Reached;
use reads::Reads;
use schedule::Exchanges;

/// The state of this node's comparisons with other owners.
#[derive(Debug, Default)]
pub struct AntiEntropy {
    exchanges: Exchanges,
    demands: Demands,
    reached: Reached,
    /// Questions that are waiting for an answer.
    questions: SlabMap<OpId, Question>,
    reads: Reads,
}

/// Identifies a task, so that late answers to an earlier task or exchange are ignored.
#[derive(Clone, Copy, Debug)]
struct TaskId {
    peer: NodeId,
    exchange: u64,
    number: u64,
}

/// The most spans in one question.
const SPANS_MAX: usize = 256;

const _: () = assert!(SPANS_MAX <= u16::MAX as usize, "a span's index must fit in 16 bits");

/// The most partitions whose trees are summed in one step. Clients of both nodes wait while that runs.
const PARTITIONS_AT_ONCE: u16 = 512;

/// The number of parts into which a differing span is split.
const SPAN_PARTS: u16 = 16;

/// The most differing slices of one partition in an answer. The rest are left to the next exchange.
const SLICES_MAX: usize = 512;

/// The most local entries that a node reads for one chunk.
const CHUNK_ENTRIES_MAX: usize = 1_024;

/// The limit on the object bytes in one chunk, which a single large object may exceed.
const CHUNK_BYTES: u64 = 128 << 10;

/// The size down to which chunks shrink on a narrow link between regions.
const SMALL_CHUNK_BYTES: u64 = 2 << 10;

/// The size up to which the chunks of a bulk transfer grow with the window.
const LARGE_CHUNK_BYTES: u64 = 2 << 20;

/// A local tree with at most this many entries is compared as one range, without comparing leaves. Listing that many
/// entries costs no more than sending the sums of 256 leaves.
const SMALL_TREE_ENTRIES: u64 = 256;

const _: () =
    assert!(SMALL_TREE_ENTRIES < CHUNK_ENTRIES_MAX as u64, "a small tree must fit in one chunk");

/// The most concurrent refill exchanges, each with a different peer. This limit and the next
/// apply once to the local peers, and once to the remote ones.
const FILLS_MAX: usize = 2;

/// The most concurrent exchanges that a node starts, not counting refills.
const EXCHANGES_MAX: usize = 2;

/// The peer with which a partition was found or made equal, and the terms of the comparison.
#[derive(Clone, Copy, Debug)]
struct Comparison {
    peer: NodeId,
    /// Whether the peer has the data of all its partitions.
    is_filled: bool,
    terms: Terms,
}

/// A question that is waiting for its answer.
#[derive(Debug)]
struct Question {
    task: TaskId,
    /// When the object that it carries was read from disk.
    begun: Option<Hlc>,
    sent_mono_ms: u64,
    kind: QuestionKind,
    /// The object being transferred, or `None` for a step of the descent.
    transfer: Option<ObjectTransfer>,
}

impl Question {
    /// Whether the answer is expected from `from`. For an object sent to the local replica, that is this node.
    fn is_put_to(&self, from: NodeId, own: NodeId) -> bool {
        match &self.transfer {
            Some(transfer) if transfer.is_here => from == own,
            _ => from == self.task.peer,
        }
    }
}

impl AntiEntropy {
    /// Returns the number of unanswered questions.
    pub fn load(&self) -> usize {
        self.questions.len()
    }

    /// Whether the object in a question comes from an exchange with another region.
    pub fn crosses_regions(&self, asker: Asker, state: &NodeState) -> bool {
        let peer = match self.questions.get(&asker.op) {
            Some(question) if asker.node == state.own() => question.task.peer,
            _ => asker.node,
        };
        schedule::is_remote(peer, state)
    }

    /// Removes and returns a question if `from` is the node that should answer it.
    fn take_question(&mut self, from: NodeId, id: OpId, state: &mut NodeState) -> Option<Question> {
        let own = state.own();
        let is_put = |question: &Question| question.is_put_to(from, own);
        if self.questions.get(&id).is_some_and(is_put) { self.questions.remove(&id) } else { None }
    }

    /// Fails a question that will get no answer. Returns whether `id` belonged to anti-entropy.
    pub fn question_failed(&mut self, id: OpId, state: &mut NodeState) -> bool {
        let Some(question) = self.questions.remove(&id) else { return false };
        self.advance_task(question.task, state, |it| it.on_timeout(question.task.number));
        true
    }

    /// Ends the exchange with `node`, which will send no more answers.
    pub fn give_up_on(&mut self, node: NodeId, state: &mut NodeState) {
        self.questions.retain(|_, question| question.task.peer != node);
        self.end_exchange(node, Some("no answer"), state);
    }

    /// Ends all exchanges after a disk failure.
    pub fn end_all(&mut self, state: &mut NodeState) {
        self.questions.clear();
        for view in self.exchanges.views() {
            self.end_exchange(view.peer, Some("no answer"), state);
        }
    }

    /// Returns the read time of the oldest object that a comparison may still send.
    pub fn oldest(&self) -> Option<Hlc> {
        let asked = self.questions.values().filter_map(|question| question.begun).min();
        [asked, self.exchanges.oldest()].into_iter().flatten().min()
    }
}
