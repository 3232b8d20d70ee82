//! Holds clients' requests after a long pause of this process, until its links work again.
//!
//! The peers close the links of a silent node. When the node resumes, it reads its clients' requests before it has
//! reconnected, and often before it has noticed the closed links. Those requests would fail although all peers are up.

use std::collections::BTreeSet;
use std::time::Duration;

use moim_core::NodeId;
use moim_protocol::Input;

use super::SILENCE_MAX;

/// The shortest pause after which a peer may have closed its link. The link may have been quiet before the pause.
const PAUSE_MIN: Duration = SILENCE_MAX.saturating_sub(Duration::from_secs(1));

/// The time that the links get to notice that they are closed, in milliseconds.
const NOTICE_MS: u64 = 300;

/// The longest wait for the closed links, in milliseconds.
const WAIT_MS_MAX: u64 = 1_000;

/// The requests that wait after a pause. The limits of the clients' connections bound their number.
#[derive(Debug, Default)]
pub(crate) struct ResumeGate {
    active_mono_ms: Option<u64>,
    /// When the pause ended, as long as requests are held.
    resumed_mono_ms: Option<u64>,
    disconnected: BTreeSet<NodeId>,
    held: Vec<Input>,
}

impl ResumeGate {
    /// Records that the peers have heard from this node until now, although it has had no turn.
    pub(crate) fn note_active(&mut self, mono_ms: u64) {
        self.active_mono_ms = Some(mono_ms);
    }

    /// Takes the requests out of a turn's inputs while they must wait, and adds them in order afterwards.
    pub(crate) fn filter(&mut self, inputs: &mut Vec<Input>, mono_ms: u64) {
        let gap_ms =
            self.active_mono_ms.replace(mono_ms).map_or(0, |last| mono_ms.saturating_sub(last));
        if Duration::from_millis(gap_ms) >= PAUSE_MIN {
            self.resumed_mono_ms.get_or_insert(mono_ms);
        }
        let Some(resumed_ms) = self.resumed_mono_ms else { return };
        let mut has_reconnected = false;
        for input in &*inputs {
            if let Input::PeerDown(peer) = input {
                self.disconnected.insert(*peer);
            } else if let Input::PeerUp(hello) = input {
                has_reconnected |= self.disconnected.remove(&hello.info.member.node);
            }
        }
        self.held.extend(inputs.extract_if(.., |input| is_request(input)));
        let wait_ms = if self.disconnected.is_empty() { NOTICE_MS } else { WAIT_MS_MAX };
        if mono_ms >= resumed_ms + wait_ms || (has_reconnected && self.disconnected.is_empty()) {
            inputs.append(&mut self.held);
            *self = Self { active_mono_ms: Some(mono_ms), ..Self::default() };
        }
    }
}

fn is_request(input: &Input) -> bool {
    matches!(
        input,
        Input::Request(..)
            | Input::SilentRequest(..)
            | Input::TransferRequest(..)
            | Input::RequestAfter(..)
            | Input::Channels(_)
    )
}
