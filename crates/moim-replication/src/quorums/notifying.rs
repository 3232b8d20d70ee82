//! Keyspace notifications for puts and deletes, which are not programs and do not read their key.
//!
//! Some events depend on what the key held: `new`, `del`, and the `expired` of a value that is overwritten right after its
//! deadline. If one of them is switched on, the write follows a *probe*, which is an `EXISTS` in the queue of the key's
//! slot. The write itself is unchanged, and its events are published once it is acknowledged.

use bytes::Bytes;
use moim_commands::EncodedReply;
use moim_commands::events::{Class, Notifier, events_of_set};
use moim_protocol::api::{Action, Effect, Expiry, Outcome, Request, RequestId};
use moim_protocol::outcome::each_result;
use moim_protocol::pubsub::Publication;
use moim_state::node_state::{CheckResult, NodeState};

use super::Quorums;
use crate::quorums::Referral;

/// The next action after a request has ended.
#[derive(Debug)]
pub enum Notifying {
    /// The request is the probe for this write. A silent write has no notifier.
    Probe(RequestId, Request, Option<Notifier>),
    /// The client gets the outcome. These messages replace those of the request, and are published if it has written.
    Reply(RequestId, Vec<Publication>),
    /// The request examines the key of this deadline row.
    Deadline(Bytes),
}

impl Notifying {
    pub(super) fn is_of_client(&self) -> bool {
        self.client().is_some()
    }

    /// The client's request that gets the outcome.
    pub(super) fn client(&self) -> Option<RequestId> {
        if let Self::Reply(id, _) = self { Some(*id) } else { None }
    }
}

impl Quorums {
    pub(super) fn finish_notifying(
        &mut self,
        next: Notifying,
        mut outcome: Outcome,
        state: &mut NodeState,
    ) {
        each_result(&mut outcome, &mut |result| drop(result.take_published()));
        match next {
            // If the probe has failed, the write goes ahead as if the key existed.
            Notifying::Probe(id, write, notifier) => {
                let existed = outcome.reply().and_then(EncodedReply::integer) != Some(0);
                let messages =
                    messages_of(&write, notifier.as_ref().map(|it| (it, existed)), state);
                self.refer(Referral::Probed(id, write, messages), state);
            }
            Notifying::Reply(id, messages) => {
                if matches!(outcome, Outcome::Written { .. }) {
                    state.outbox.publish(messages);
                }
                state.effects.push(Effect::Reply(id, outcome));
            }
            Notifying::Deadline(row) => {
                let result = match outcome.reply().and_then(EncodedReply::integer) {
                    _ if matches!(outcome, Outcome::Failed(_)) => CheckResult::Failed,
                    Some(1) => CheckResult::Exists,
                    _ => CheckResult::Missing,
                };
                state.end_check(row, result);
            }
        }
    }
}

/// Returns the messages of a put or delete. `events` has the notifier, and says whether the key existed.
pub fn messages_of(
    write: &Request,
    events: Option<(&Notifier, bool)>,
    state: &NodeState,
) -> Vec<Publication> {
    let mut messages = Vec::new();
    match (events, &write.action) {
        (Some((notifier, existed)), Action::Put { expiry, .. }) => {
            let deadline_ms = if let Expiry::At(at_ms) = expiry { Some(*at_ms) } else { None };
            let is_live = deadline_ms.is_none_or(|at_ms| at_ms > state.now.wall_ms);
            for (class, event) in events_of_set(existed, deadline_ms.is_some(), is_live) {
                messages.extend(notifier.messages(class, event, &write.key));
            }
        }
        (Some((notifier, true)), _) => {
            messages.extend(notifier.messages(Class::Generic, "del", &write.key));
        }
        _ => {}
    }
    messages
}
