//! The tokens of a connection: the one of its last answer from a consistent namespace, and the one that its reads carry.

use std::rc::Rc;

use moim_protocol::api::Action;
use moim_protocol::consistent::Token;
use moim_protocol::{Outcome, Request};

use crate::wide::is_wide;
use crate::{Callback, CommandNumber, Connection};

/// The state behind `MOIM.TOKEN` and `MOIM.AFTER`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tokens {
    /// The token of the last command that has one.
    pub(crate) last: Option<Token>,
    /// The last pipelined command that has brought a token.
    last_number: Option<CommandNumber>,
    /// The token that reads carry.
    pub(crate) after: Option<Token>,
    /// A wide step returns no token. If it was the last command, this read gets a token that includes it.
    pub(crate) pending: Option<Box<Request>>,
    /// Whether a wide step may have seen a later state than `after`. The leader then answers, until `after` has caught up.
    is_after_behind: bool,
}

impl Tokens {
    /// Notes the token of an answer. Pipelined commands end in any order, so they give their number.
    fn note(&mut self, token: Token, number: Option<CommandNumber>) {
        self.pending = None;
        if number.is_none() || number >= self.last_number {
            (self.last, self.last_number) = (Some(token), number);
        }
        // Reads advance the token too, so that a connection never sees an older state than before.
        if let Some(after) = &mut self.after
            && (after.namespace, after.partition) == (token.namespace, token.partition)
        {
            after.stamp = after.stamp.max(token.stamp);
            self.is_after_behind = false;
        }
    }
}

impl Connection {
    /// Notes the token of the request whose callback is running, if it has one.
    pub(crate) fn note_token(&self, number: Option<CommandNumber>) {
        if let Some(token) = self.router.node.reply_token() {
            self.session.borrow_mut().tokens.note(token, number);
        }
    }

    /// Submits a request with the token of `MOIM.AFTER`. The callback must call [`Self::note_token`].
    pub(crate) fn submit_with_token(&self, mut request: Request, reply: Callback) {
        self.follow_replacements(&mut request);
        let reply = self.reporting_failure(reply);
        if is_wide(&request.action) {
            let reply = self.noting_wide_step(&request, reply);
            return self.router.node.submit(request, reply);
        }
        let Tokens { after, is_after_behind, .. } = self.session.borrow().tokens;
        match after.filter(|_| !is_after_behind) {
            Some(after) if !needs_leader(&request.action) => {
                self.router.node.submit_after(request, after, reply);
            }
            _ => self.router.node.submit(request, reply),
        }
    }

    /// Sends a request of a command that runs alone, and waits for its outcome.
    pub(crate) async fn ask(&self, request: Request) -> Outcome {
        self.ask_all(vec![request]).await.pop().expect("one request has one outcome")
    }

    /// Like [`crate::LocalNode::all`], with the connection's tokens.
    pub(crate) async fn ask_all(&self, requests: Vec<Request>) -> Vec<Outcome> {
        let submit = |request, reply| self.submit_with_token(request, self.noting_token(reply));
        self.router.node.all_by(requests, &submit).await
    }

    /// Makes a callback report a failure to a client that caches values with `NOLOOP`.
    fn reporting_failure(&self, reply: Callback) -> Callback {
        if !self.client.skips_own_writes() {
            return reply;
        }
        let client = Rc::clone(&self.client);
        Box::new(move |outcome| {
            if has_failed(&outcome) {
                client.note_failed_request();
            }
            reply(outcome);
        })
    }

    /// Makes the callback of a wide step mark the connection's tokens as outdated.
    fn noting_wide_step(&self, request: &Request, reply: Callback) -> Callback {
        if !self.router.node.is_consistent(request.namespace) {
            return reply;
        }
        let (connection, read) =
            (self.clone(), Request { key: request.key.clone(), action: Action::Peek, ..*request });
        Box::new(move |outcome| {
            let mut session = connection.session.borrow_mut();
            (session.tokens.pending, session.tokens.is_after_behind) = (Some(Box::new(read)), true);
            drop(session);
            reply(outcome);
        })
    }

    /// Makes a callback note the token of its request.
    pub(crate) fn noting_token(&self, reply: Callback) -> Callback {
        let connection = self.clone();
        Box::new(move |outcome| {
            connection.note_token(None);
            reply(outcome);
        })
    }
}

/// Whether a request is part of a wait. The leader is the first to learn of a write, and it sends the wake-ups.
fn needs_leader(action: &Action) -> bool {
    match action {
        Action::Run(program) => program.code.wants_wake_up,
        Action::Consistent(_) => true,
        _ => false,
    }
}

fn has_failed(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Pipeline(outcomes) => outcomes.iter().any(has_failed),
        outcome => matches!(outcome, Outcome::Failed(_)),
    }
}
