//! Detects two live processes with the same node id, which happens when a data directory is copied. The two need not
//! connect to each other, because each hears gossip about its own id that it did not publish.
//!
//! Such a state, with a generation at least as high as the node's own, may also be left over from an earlier run whose
//! clock was ahead. The node therefore raises its own generation above it. A leftover state does not react, but a live
//! process raises its generation in turn. After [`ANSWERS`] such reactions, the process that started later gives way.

use moim_protocol::membership::Duplicate;
use moim_protocol::message::gossip::{GossipEntry, Heartbeat};

use super::{Gossip, News};

/// The number of reactions from another run that prove that it is alive. One is not enough, because several generations
/// of a dead run may still be circulating.
const ANSWERS: u32 = 3;

/// Another run that has published states under this node's id.
#[derive(Clone, Copy, Debug)]
pub(super) struct OtherRun {
    run: u32,
    answers: u32,
}

impl Gossip {
    /// Notes the last durable batch that a peer remembers of this node, if the entry is about this node.
    pub fn hear_own_durable(&mut self, entry: &GossipEntry) {
        if entry.member == self.info.member.node && entry.durable > self.durable {
            self.heard_durable = self.heard_durable.max(Some(entry.durable));
        }
    }

    /// Handles gossip about this node's own id, published either by this process or by another one.
    pub(super) fn hear_of_self(&mut self, entry: &GossipEntry, news: &mut News) {
        self.hear_own_durable(entry);
        let theirs = entry.published.heartbeat.generation;
        if entry.published.run == self.published.run || theirs < self.published.heartbeat.generation
        {
            return;
        }
        // The largest generation cannot be exceeded, so ignore it.
        let Some(generation) = theirs.checked_add(1) else { return };
        let answers = match self.other_run {
            Some(other) if other.run == entry.published.run => other.answers + 1,
            _ => 0,
        };
        self.other_run = Some(OtherRun { run: entry.published.run, answers });
        let before = self.published.heartbeat.generation;
        debug_assert!(generation > before, "the generation did not increase");
        self.published.heartbeat = Heartbeat { generation, counter: 0 };
        self.published.raised = generation - self.first_generation;
        self.profile_news = self.news_rounds();
        news.raised = true;
        let their_start = (theirs.saturating_sub(entry.published.raised), entry.published.run);
        if answers >= ANSWERS && their_start < (self.first_generation, self.published.run) {
            let peer_address = entry.profile.as_ref().map(|info| info.peer_address.clone());
            // A relaying member may have attached this process's profile to the other's state.
            let peer_address = peer_address.filter(|address| *address != self.info.peer_address);
            news.duplicate = Some(Duplicate { node: self.info.member.node, peer_address });
        }
    }

    /// Whether another live process has been detected with this node's id.
    pub fn has_duplicate(&self) -> bool {
        self.other_run.is_some_and(|other| other.answers >= ANSWERS)
    }
}
