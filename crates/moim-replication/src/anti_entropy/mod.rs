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
//! | `descent` | the asking side: from the root to the leaves that differ |
//! | `entries` | the asking side: comparing entries and transferring objects |
//! | `skipped` | the asking side: objects that a replica rejects |
//! | `retry` | the asking side: steps that failed |
//! | `reached` | the asking side: telling progress from repeated work |
//! | `answer` | the answering side |
//! | `refill` | which partitions a refilling node fetches next, and from which peer |
//! | `bulk` | the transfer that a refilling node needs before it compares |
//! | `eviction_times` | the step between that transfer and the comparison |
//!
//! [`moim_protocol::exchange`] defines the questions and answers. `stability` decides what can be forgotten once all owners are
//! equal, and `rate_limiter` paces the work.

mod answer;
mod bulk;
mod demands;
mod descent;
mod entries;
mod eviction_times;
mod reached;
mod refill;
mod retry;
mod schedule;
mod skipped;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;

pub use answer::{check_terms, tree_roots};

use moim_protocol::api::{ListedPage, ReadId};
use moim_protocol::exchange::{BulkChunk, ChunkOfEntries, QuestionKind, Terms};
use moim_protocol::message::OpId;
use moim_protocol::target::Asker;
use moim_state::node_state::{NodeState, Timer};

use demands::Demands;
use descent::Exchange;
use entries::ObjectTransfer;
use reached::Reached;
use schedule::Exchanges;

/// The state of this node's comparisons with other owners.
#[derive(Debug, Default)]
pub struct AntiEntropy {
    exchanges: Exchanges,
    demands: Demands,
    reached: Reached,
    /// Questions that are waiting for an answer.
    questions: SlabMap<OpId, Question>,
    /// Outstanding disk reads, and the purpose of each.
    chunks: SlabMap<ReadId, ChunkRead>,
}

/// The purpose of reading a chunk of data.
#[derive(Debug)]
enum ChunkRead {
    /// This node is comparing with a peer, in the exchange with this id.
    Own(NodeId, u64),
    /// A peer is comparing with this node.
    Asked(Asker, Box<(Terms, ChunkOfEntries)>),
    /// A peer is refilling from this node.
    Bulk(Asker, Box<(Terms, BulkChunk)>),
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

/// The limit on the object bytes in one chunk, which a single large object may exceed. The receiver joins a chunk in one
/// or two turns, during which its clients wait.
const CHUNK_BYTES_MAX: usize = 128 << 10;

/// A local tree with at most this many entries is compared as one range, without comparing leaves. Listing that many
/// entries costs no more than sending the sums of 256 leaves.
const SMALL_TREE_ENTRIES: u64 = 256;

const _: () =
    assert!(SMALL_TREE_ENTRIES < CHUNK_ENTRIES_MAX as u64, "a small tree must fit in one chunk");

/// The most objects in flight in one exchange. The next constant is the limit for a refill.
const OBJECTS_IN_FLIGHT_MAX: usize = 64;
const OBJECTS_IN_FLIGHT_FILL_MAX: usize = 256;

/// The most concurrent refill exchanges, each with a different peer.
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
pub(crate) struct Question {
    pub(crate) peer: NodeId,
    /// The id of the exchange that asked, so that late answers to an earlier exchange are ignored.
    exchange: u64,
    /// When the object that it carries was read from disk.
    pub(crate) begun: Option<Hlc>,
    step: QuestionKind,
    /// The object being transferred, or `None` for a step of the descent.
    transfer: Option<ObjectTransfer>,
}

impl Question {
    /// Whether the answer is expected from `from`. For an object sent to the local replica, that is this node.
    fn is_put_to(&self, from: NodeId, own: NodeId) -> bool {
        match &self.transfer {
            Some(transfer) if transfer.is_here => from == own,
            _ => from == self.peer,
        }
    }
}

impl AntiEntropy {
    /// Returns the number of unanswered questions.
    pub fn load(&self) -> usize {
        self.questions.len()
    }
}

impl AntiEntropy {
    /// Registers a question and starts its timeout.
    fn register(&mut self, question: Question, state: &mut NodeState) -> OpId {
        let id = state.next_op();
        let replaced = self.questions.insert(id, question);
        assert!(replaced.is_none(), "an operation id was used twice");
        let deadline_mono_ms = state.now.mono_ms + u64::from(state.options.exchange_answer_ms);
        state.timers.set(deadline_mono_ms, Timer::Deadline(id));
        id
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
        if self.is_asked(&question) {
            self.retry(question.peer, question.step, "no answer", state);
        }
        true
    }

    /// Ends the exchange with `node`, which will send no more answers.
    pub fn give_up_on(&mut self, node: NodeId, state: &mut NodeState) {
        self.questions.retain(|_, question| question.peer != node);
        self.end_exchange(node, Some("no answer"), state);
    }

    /// Handles a chunk read from disk, if anti-entropy requested it.
    pub fn on_listed(
        &mut self,
        id: ReadId,
        chunk: Result<ListedPage, String>,
        state: &mut NodeState,
    ) {
        match self.chunks.remove(&id) {
            Some(ChunkRead::Own(peer, exchange)) => self.on_own_chunk(peer, exchange, chunk, state),
            Some(ChunkRead::Asked(asker, question)) => {
                Self::on_asked_chunk(asker, &question, chunk, state);
            }
            Some(ChunkRead::Bulk(asker, question)) => {
                self.on_asked_bulk(asker, &question, chunk, state);
            }
            None => {}
        }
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
