//! Tells other nodes when a key that their clients wait for has received something.
//!
//! A blocking command is a program that does not block and asks for a wake-up. If it finds nothing,
//! the slot's owner notes its keys and the node that sent it. The next step that leaves a value in
//! such a key sends that node one wake-up and drops the note. The node then tries again.
//!
//! Wake-ups only save time. Notes are lost when they are old or the owner changes, so the waiting
//! node also asks about each key once a second, which renews the note.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::{NamespaceId, NodeId};

use crate::api::Outcome;
use crate::message::Message;
use crate::options::Mutation;
use crate::program::Program;
use crate::pubsub::{ChannelMessage, WaitedKeyHash};
use crate::turn::Turn;

/// The most notes in one generation. Two generations take about 5 MB.
const GENERATION_NOTES_MAX: usize = 100_000;

/// A new generation begins after this many milliseconds.
const GENERATION_MS: u64 = 60_000;

/// The nodes that wait for each key. When a generation begins, the notes of the last but one are
/// dropped.
#[derive(Debug, Default)]
pub(crate) struct WakeUps {
    current: BTreeSet<(WaitedKeyHash, NodeId)>,
    previous: BTreeSet<(WaitedKeyHash, NodeId)>,
    began_mono_ms: u64,
}

impl WakeUps {
    /// Notes the keys of a program that has run for a client of `node`, if it wants a wake-up and has returned no elements.
    pub(crate) fn note(
        &mut self,
        (node, namespace): (NodeId, NamespaceId),
        program: &Program,
        outcome: &Outcome,
        turn: &Turn,
    ) {
        let is_dropped = turn.options.mutation == Some(Mutation::WakeUpsDropped);
        if !program.code.wants_wake_up || has_elements(outcome) || is_dropped {
            return;
        }
        for key in &program.keys {
            self.age(turn.now.mono_ms);
            self.current.insert((WaitedKeyHash::of(namespace, key), node));
        }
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
    pub(crate) fn wake<'a>(
        &mut self,
        namespace: NamespaceId,
        keys: impl Iterator<Item = &'a Bytes>,
        turn: &mut Turn,
    ) {
        if self.current.is_empty() && self.previous.is_empty() {
            return;
        }
        self.age(turn.now.mono_ms);
        let mut by_node = BTreeMap::<NodeId, Vec<WaitedKeyHash>>::new();
        for hash in keys.map(|key| WaitedKeyHash::of(namespace, key)) {
            for notes in [&mut self.current, &mut self.previous] {
                let of_key = (hash, NodeId(0))..=(hash, NodeId(u64::MAX));
                for (_, node) in notes.extract_if(of_key, |_| true) {
                    by_node.entry(node).or_default().push(hash);
                }
            }
        }
        for (node, mut keys) in by_node {
            keys.dedup();
            turn.send_plain(node, Message::Channels(Box::new(ChannelMessage::WakeUp(keys))));
        }
    }
}

/// Whether the reply is an array or a string, as opposed to a null, a number or an error.
fn has_elements(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Ran(Some(reply)) if matches!(reply[..], [b'*' | b'$' | b'%', b'0'..=b'9', ..]))
}

#[cfg(test)]
mod tests {
    use moim_commands::OwnedArguments;
    use moim_commands::program::Code;

    use super::*;
    use crate::api::Effect;
    use crate::coordinator::tests::turn;

    fn note(wake_ups: &mut WakeUps, node: u64, reply: &'static str, turn: &Turn) {
        let code = Code::single(OwnedArguments::of(&["blpop", "a", "b", "0"]));
        let program = Program::of(Code { wants_wake_up: true, ..code }, []);
        wake_ups.note(
            (NodeId(node), NamespaceId(0)),
            &program,
            &Outcome::Ran(Some(reply.into())),
            turn,
        );
    }

    fn woken(
        wake_ups: &mut WakeUps,
        namespace: u32,
        key: &'static str,
        turn: &mut Turn,
    ) -> Vec<u64> {
        wake_ups.wake(NamespaceId(namespace), [Bytes::from(key)].iter(), turn);
        let receiver =
            |effect| if let Effect::Send(node, _) = effect { Some(node.0) } else { None };
        turn.effects.drain(..).filter_map(receiver).collect()
    }

    #[test]
    fn a_node_is_woken_once_for_each_key_in_which_it_found_nothing() {
        let (mut wake_ups, mut turn) = (WakeUps::default(), turn());
        note(&mut wake_ups, 2, "*-1\r\n", &turn);
        note(&mut wake_ups, 3, "*2\r\n$1\r\na\r\n$1\r\nx\r\n", &turn);
        assert!(woken(&mut wake_ups, 1, "a", &mut turn).is_empty());
        assert_eq!(woken(&mut wake_ups, 0, "a", &mut turn), [2]);
        assert!(woken(&mut wake_ups, 0, "a", &mut turn).is_empty());
        assert_eq!(woken(&mut wake_ups, 0, "b", &mut turn), [2]);
    }

    #[test]
    fn a_note_that_is_not_renewed_is_dropped() {
        let (mut wake_ups, mut turn) = (WakeUps::default(), turn());
        note(&mut wake_ups, 2, "_\r\n", &turn);
        turn.now.mono_ms += GENERATION_MS;
        note(&mut wake_ups, 3, "_\r\n", &turn);
        assert_eq!(woken(&mut wake_ups, 0, "a", &mut turn), [2, 3]);
        turn.now.mono_ms += GENERATION_MS;
        assert_eq!(woken(&mut wake_ups, 0, "b", &mut turn), [3]);
    }
}
