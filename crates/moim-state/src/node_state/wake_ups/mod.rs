//! Tells other nodes when a key that their clients wait for has received something.
//!
//! A blocking command is a program that does not block and asks for a wake-up. If it finds nothing,
//! the slot's owner notes its keys and the node that sent it. The next step that leaves a value in
//! such a key sends that node one wake-up and drops the note. The node then tries again.
//!
//! Wake-ups only save time. Notes are lost when they are old or the owner changes, so the waiting
//! node also asks about each key once a second, which renews the note.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::EncodedReply;
use moim_commands::program::keys_of;
use moim_core::maps::VecMap;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::Outcome;
use moim_protocol::message::Message;
use moim_protocol::mutations::Mutation;
use moim_protocol::program::Program;
use moim_protocol::pubsub::{ChannelMessage, WaitedKeyHash};
use moim_protocol::pushes;
use moim_protocol::rule::Safeguard;

use super::NodeState;

/// The most notes in one generation. Two generations take about 5 MB.
const GENERATION_NOTES_MAX: usize = 100_000;

/// A new generation begins after this many milliseconds.
pub(crate) const GENERATION_MS: u64 = 60_000;

/// The nodes that wait for each key. When a generation begins, the notes of the last but one are
/// dropped.
#[derive(Debug, Default)]
pub struct WakeUps {
    current: BTreeSet<(WaitedKeyHash, NodeId)>,
    previous: BTreeSet<(WaitedKeyHash, NodeId)>,
    began_mono_ms: u64,
}

impl WakeUps {
    /// Notes the keys of a program that has run for a client of `node`, if it wants a wake-up and has returned no elements.
    pub fn note(
        &mut self,
        client: (NodeId, NamespaceId),
        program: &Program,
        outcome: &Outcome,
        state: &NodeState,
    ) {
        if program.code.wants_wake_up && !has_elements(outcome) {
            self.note_ahead(client, program, state);
        }
    }

    /// The same for a program that has yet to run.
    pub fn note_ahead(
        &mut self,
        (node, namespace): (NodeId, NamespaceId),
        program: &Program,
        state: &NodeState,
    ) {
        let is_dropped = state.has_bug(Mutation::WakeUpsDropped);
        if !program.code.wants_wake_up || is_dropped {
            return;
        }
        // A pop of several slots names only its first key until it meets another group.
        let commands = program.code.commands.iter().filter(|_| program.code.may_span);
        let named = program.keys.iter().map(|key| &key[..]);
        for key in named.chain(commands.flat_map(|command| keys_of(command.borrow()))) {
            self.age(state.now.mono_ms);
            self.current.insert((WaitedKeyHash::of(namespace, key), node));
        }
    }

    /// Notes the keys in which the blocking commands of a wide step have found nothing.
    pub fn note_keys(
        &mut self,
        namespace: NamespaceId,
        keys: &[(Bytes, NodeId)],
        state: &NodeState,
    ) {
        for (key, node) in keys {
            self.age(state.now.mono_ms);
            self.current.insert((WaitedKeyHash::of(namespace, key), *node));
        }
    }

    /// How many programs of a pipeline may run before blocked clients must get a turn.
    pub fn runnable(
        &self,
        namespace: NamespaceId,
        programs: &[Program],
        state: &NodeState,
    ) -> usize {
        if (self.current.is_empty() && self.previous.is_empty())
            || !state.keeps(Safeguard::WaitersFirst)
        {
            return programs.len();
        }
        let is_awaited = |key: &[u8]| {
            let hash = WaitedKeyHash::of(namespace, key);
            let of_key = || (hash, NodeId(0))..=(hash, NodeId(u64::MAX));
            self.current.range(of_key()).chain(self.previous.range(of_key())).next().is_some()
        };
        let removal = pushes::removals(programs.iter(), is_awaited).first().copied();
        removal.or_else(|| pushes::first_use(programs, is_awaited)).unwrap_or(programs.len())
    }

    fn age(&mut self, mono_ms: u64) {
        let is_old = mono_ms >= self.began_mono_ms + GENERATION_MS;
        if is_old || self.current.len() >= GENERATION_NOTES_MAX {
            self.previous = std::mem::take(&mut self.current);
            self.began_mono_ms = mono_ms;
        }
    }

    /// Wakes the nodes that wait for these keys. A step calls this when it starts to write, because
    /// a program that comes back at once waits in the slot's queue until the step has ended.
    pub fn wake<'a>(
        &mut self,
        namespace: NamespaceId,
        keys: impl Iterator<Item = &'a Bytes>,
        state: &mut NodeState,
    ) {
        if self.current.is_empty() && self.previous.is_empty() {
            return;
        }
        self.age(state.now.mono_ms);
        let mut by_node = VecMap::<NodeId, Vec<WaitedKeyHash>>::new();
        for hash in keys.map(|key| WaitedKeyHash::of(namespace, key)) {
            for notes in [&mut self.current, &mut self.previous] {
                let of_key = (hash, NodeId(0))..=(hash, NodeId(u64::MAX));
                for (_, node) in notes.extract_if(of_key, |_| true) {
                    by_node.entry(node).or_default().push(hash);
                }
            }
        }
        send(by_node, state);
    }

    /// Wakes all waiting nodes, so that they renew their notes at the current leaders.
    pub fn wake_all(&mut self, state: &mut NodeState) {
        let mut by_node = VecMap::<NodeId, Vec<WaitedKeyHash>>::new();
        self.current.append(&mut self.previous);
        for (hash, node) in std::mem::take(&mut self.current) {
            by_node.entry(node).or_default().push(hash);
        }
        send(by_node, state);
    }
}

fn send(by_node: VecMap<NodeId, Vec<WaitedKeyHash>>, state: &mut NodeState) {
    for (node, mut keys) in by_node {
        keys.dedup();
        state.send_plain(node, Message::Channels(Box::new(ChannelMessage::WakeUp(keys))));
    }
}

/// Whether the reply is an array or a string, as opposed to a null, a number or an error.
pub fn has_elements(outcome: &Outcome) -> bool {
    outcome.reply().is_some_and(EncodedReply::has_contents)
}

#[cfg(test)]
mod tests;
