//! Tests of the wake-ups that an owner sends to nodes whose clients wait.

use bytes::Bytes;
use moim_commands::OwnedArguments;
use moim_commands::program::{Code, ProgramResult};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{Effect, Outcome};
use moim_protocol::program::Program;

use super::{GENERATION_MS, WakeUps};
use crate::node_state::NodeState;

fn note(wake_ups: &mut WakeUps, node: u64, reply: &'static str, state: &NodeState) {
    let code = Code::single(OwnedArguments::of(&["blpop", "a", "b", "0"]));
    let program = Program::of(Code { wants_wake_up: true, ..code }, []);
    wake_ups.note(
        (NodeId(node), NamespaceId(0)),
        &program,
        &Outcome::Ran(ProgramResult::of(reply)),
        state,
    );
}

fn woken(
    wake_ups: &mut WakeUps,
    namespace: u32,
    key: &'static str,
    state: &mut NodeState,
) -> Vec<u64> {
    wake_ups.wake(NamespaceId(namespace), [Bytes::from(key)].iter(), state);
    let receiver = |effect| if let Effect::Send(node, _) = effect { Some(node.0) } else { None };
    state.effects.drain(..).filter_map(receiver).collect()
}

#[test]
fn a_node_is_woken_once_for_each_key_in_which_it_found_nothing() {
    let (mut wake_ups, mut state) = (WakeUps::default(), NodeState::first_of_three());
    note(&mut wake_ups, 2, "*-1\r\n", &state);
    note(&mut wake_ups, 3, "*2\r\n$1\r\na\r\n$1\r\nx\r\n", &state);
    assert!(woken(&mut wake_ups, 1, "a", &mut state).is_empty());
    assert_eq!(woken(&mut wake_ups, 0, "a", &mut state), [2]);
    assert!(woken(&mut wake_ups, 0, "a", &mut state).is_empty());
    assert_eq!(woken(&mut wake_ups, 0, "b", &mut state), [2]);
}

#[test]
fn a_note_that_is_not_renewed_is_dropped() {
    let (mut wake_ups, mut state) = (WakeUps::default(), NodeState::first_of_three());
    note(&mut wake_ups, 2, "_\r\n", &state);
    state.now.mono_ms += GENERATION_MS;
    note(&mut wake_ups, 3, "_\r\n", &state);
    assert_eq!(woken(&mut wake_ups, 0, "a", &mut state), [2, 3]);
    state.now.mono_ms += GENERATION_MS;
    assert_eq!(woken(&mut wake_ups, 0, "b", &mut state), [3]);
}
