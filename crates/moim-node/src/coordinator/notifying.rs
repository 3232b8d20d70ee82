//! Keyspace notifications for puts and deletes, which are not programs and do not read their key.
//!
//! Some events depend on what the key held: `new`, `del`, and the `expired` of a value that is overwritten right after its
//! deadline. If one of them is switched on, the write follows a *probe*, which is an `EXISTS` in the queue of the key's
//! slot. The write itself is unchanged, and its events are published once it is acknowledged.

use bytes::Bytes;
use moim_commands::events::{Class, Notifier, events_of_set};
use moim_commands::program::Code;
use moim_commands::{EncodedReply, OwnedArguments};

use super::{Coordinator, Origin};
use crate::api::{Action, Effect, Expiry, Outcome, Request, RequestId};
use crate::program::{Program, detach_publications};
use crate::pubsub::Publication;
use crate::turn::{Task, Turn};

/// The next action after a request has ended.
#[derive(Debug)]
pub(crate) enum Notifying {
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

/// The action that asks whether a key exists, in the queue of its slot.
pub(super) fn probe_of(key: &[u8]) -> Action {
    Action::Run(Box::new(Program::of(Code::single(OwnedArguments::of(&[b"exists", key])), [])))
}

impl Coordinator {
    /// Coordinates a request of this node's client.
    #[inline]
    pub(crate) fn coordinate_for_client(
        &mut self,
        id: RequestId,
        request: Request,
        turn: &mut Turn,
    ) {
        if matches!(request.action, Action::Put { .. } | Action::Delete { .. })
            && let Some(notifier) = turn.notifier(request.namespace)
        {
            let is_delete = matches!(request.action, Action::Delete { .. });
            if notifier.classes.need_reads() || (is_delete && notifier.classes.has(Class::Generic))
            {
                return self.probe(id, request, Some(notifier), turn);
            }
            return self.write_and_announce(id, request, Some((&notifier, true)), turn);
        }
        self.coordinate(Origin::Client(id), request, 0, turn);
    }

    /// Coordinates a request that causes no events of its own. A value that it overwrites may still expire first.
    pub(crate) fn on_silent_request(&mut self, id: RequestId, request: Request, turn: &mut Turn) {
        let notifier = turn.notifier(request.namespace);
        let announces_expiry = notifier.is_some_and(|it| it.classes.has(Class::Expired));
        if announces_expiry && matches!(request.action, Action::Put { .. }) {
            self.probe(id, request, None, turn);
        } else {
            self.write_and_announce(id, request, None, turn);
        }
    }

    fn probe(
        &mut self,
        id: RequestId,
        write: Request,
        notifier: Option<Notifier>,
        turn: &mut Turn,
    ) {
        let probe = Request { key: write.key.clone(), action: probe_of(&write.key), ..write };
        let origin = Origin::Notifying(Box::new(Notifying::Probe(id, write, notifier)));
        self.coordinate(origin, probe, 0, turn);
    }

    /// Starts a write. `events` has the notifier, and says whether the key existed.
    fn write_and_announce(
        &mut self,
        id: RequestId,
        write: Request,
        events: Option<(&Notifier, bool)>,
        turn: &mut Turn,
    ) {
        let mut messages = Vec::new();
        match (events, &write.action) {
            (Some((notifier, existed)), Action::Put { expiry, .. }) => {
                let deadline_ms = if let Expiry::At(at_ms) = expiry { Some(*at_ms) } else { None };
                let is_live = deadline_ms.is_none_or(|at_ms| at_ms > turn.now.wall_ms);
                for (class, event) in events_of_set(existed, deadline_ms.is_some(), is_live) {
                    messages.extend(notifier.messages(class, event, &write.key));
                }
            }
            (Some((notifier, true)), _) => {
                messages.extend(notifier.messages(Class::Generic, "del", &write.key));
            }
            _ => {}
        }
        self.coordinate(
            Origin::Notifying(Box::new(Notifying::Reply(id, messages))),
            write,
            0,
            turn,
        );
    }

    pub(super) fn finish_notifying(
        &mut self,
        next: Notifying,
        mut outcome: Outcome,
        turn: &mut Turn,
    ) {
        detach_publications(&mut outcome, &mut drop);
        match next {
            // If the probe has failed, the write goes ahead as if the key existed.
            Notifying::Probe(id, write, notifier) => {
                let existed = outcome.reply().and_then(EncodedReply::integer) != Some(0);
                self.write_and_announce(id, write, notifier.as_ref().map(|it| (it, existed)), turn);
            }
            Notifying::Reply(id, messages) => {
                if matches!(outcome, Outcome::Written { .. }) {
                    turn.tasks.extend(messages.into_iter().map(Task::Publish));
                }
                turn.effects.push(Effect::Reply(id, outcome));
            }
            Notifying::Deadline(row) => turn.end_check(row, matches!(outcome, Outcome::Failed(_))),
        }
    }
}
