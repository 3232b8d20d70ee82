//! The keys that steps read from a majority, because the other owners had other copies.

use std::collections::BTreeMap;

use moim_core::NamespaceId;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

/// Steps read a key from a majority for this many milliseconds after an owner could not confirm it. A key under constant
/// plain writes would otherwise make every step of its group run twice.
const CONTESTED_MS: u64 = 100;

/// The most keys that are remembered as contested.
const CONTESTED_MAX: usize = 4_096;

/// The keys that an owner could not confirm lately, by hash, each with the time until which it counts as contested.
#[derive(Debug, Default)]
pub(super) struct Contested(BTreeMap<(NamespaceId, u32), u64>);

impl Contested {
    pub(super) fn has(&self, target: &Target, state: &NodeState) -> bool {
        self.0
            .get(&(target.namespace, target.hash()))
            .is_some_and(|&until_ms| state.now.mono_ms < until_ms)
    }

    pub(super) fn add<'key>(
        &mut self,
        targets: impl Iterator<Item = &'key Target>,
        state: &NodeState,
    ) {
        self.0.retain(|_, until_ms| state.now.mono_ms < *until_ms);
        let new = targets.take(CONTESTED_MAX.saturating_sub(self.0.len()));
        self.0.extend(new.map(|it| ((it.namespace, it.hash()), state.now.mono_ms + CONTESTED_MS)));
    }
}
