//! Runs the commands of a transaction that are not in its main step.

use moim_commands::{KEYS_MAX, Reply, WRITTEN_ELEMENTS_MAX};
use moim_protocol::Request;
use moim_protocol::api::Action;

use super::{Division, Execution, Item, Kind, elements};
use crate::call::run_at_once;
use crate::divided::split::Split;
use crate::order::LaneId;
use crate::{oversized, script};

impl Execution<'_> {
    /// Runs the commands before this position that have no reply yet. The connection keeps its database and its levels.
    pub(super) async fn run_rest(&mut self, end: usize) {
        let mut session = self.connection.request(&[], Action::Get);
        let mut at = 0;
        while at < end {
            self.take_turns().await;
            let neighbours = self.neighbours(at, end);
            if neighbours.len() > 1 {
                self.run_together(neighbours).await;
            } else if self.items[at].reply.is_none() {
                let item = &self.items[at];
                self.use_template(&item.template);
                let reply = match item.text.clone() {
                    Some(text) => script::run(self.connection, item.command.clone(), text).await,
                    None => run_at_once(self.connection, item.command.borrow()).await,
                };
                self.answer(at, reply);
                if matches!(self.items[at].row.name, "flushdb" | "flushall" | "swapdb") {
                    self.follow_generations(&mut session);
                }
            }
            if self.skip_after_rejection(at, end) {
                break;
            }
            // A step that was too large leaves its commands unanswered.
            at += usize::from(self.items[at].reply.is_some());
        }
        self.use_template(&session);
    }

    /// Moves the commands and this template to the generations that the transaction has made current.
    fn follow_generations(&mut self, template: &mut Request) {
        let connection = self.connection;
        if !connection.is_behind() {
            return;
        }
        let before = connection.session.borrow().generations.clone();
        connection.follow_generations();
        template.namespace = connection.router.successor(&before, template.namespace);
        for item in &mut self.items {
            item.template.namespace = connection.router.successor(&before, item.template.namespace);
            if let Kind::Slot(lane) = &mut item.kind {
                lane.0 = item.template.namespace;
            }
        }
    }

    /// Ends a divided transaction if this command is still too large. A later command could delete the data that it
    /// should have copied or returned. Returns whether the transaction has ended.
    fn skip_after_rejection(&mut self, at: usize, end: usize) -> bool {
        let item = &self.items[at];
        let is_rejected =
            item.text.is_none() && item.reply.as_ref().is_some_and(oversized::is_rejection);
        // After a swap that Redis would have done, later commands would use the wrong database.
        let is_failed_swap = item.row.name == "swapdb"
            && item.reply.as_ref().is_some_and(|it| {
                it.error_text().is_some_and(|text| !text.windows(8).any(|it| it == b"DB index"))
            });
        let must_end = is_failed_swap || (self.division == Division::BySlot && is_rejected);
        if !must_end {
            return false;
        }
        for later in at + 1..end {
            if self.items[later].reply.is_none() {
                let cause = if is_failed_swap { "failed" } else { "exceeded a limit" };
                let error = format!(
                    "ERR this command did not run, because an earlier command of its transaction {cause}. See the error of that command"
                );
                self.answer(later, Reply::error(error));
            }
        }
        true
    }

    /// The unanswered commands from this position on that can be one step, because they use the same slot. A wide step
    /// passes over the commands of other namespaces, so that a transaction is atomic in each.
    fn neighbours(&self, from: usize, end: usize) -> Vec<(usize, Option<Split>)> {
        let first = &self.items[from];
        if first.reply.is_some() || !matches!(first.kind, Kind::Slot(_)) {
            return Vec::new();
        }
        let is_wide = matches!(first.kind, Kind::Slot(LaneId(_, None)));
        let (mut keys, mut elements) = (0, 0);
        let mut fits = |item: &Item| {
            (keys, elements) = (keys + item.keys().len(), elements + item.added_elements());
            item.kind == first.kind
                && (item.template.r, item.template.w) == (first.template.r, first.template.w)
                && keys <= KEYS_MAX
                && (!is_wide || elements <= WRITTEN_ELEMENTS_MAX)
        };
        let is_passed = |item: &Item| {
            item.reply.is_some() || (is_wide && item.is_independent_of(first.template.namespace))
        };
        let open = (from..end).filter(|at| !is_passed(&self.items[*at]));
        open.take_while(|at| fits(&self.items[*at])).map(|at| (at, None)).collect()
    }

    async fn run_together(&mut self, members: Vec<(usize, Option<Split>)>) {
        let reply = self.plan(&members, Vec::new()).run(self.connection).await;
        if oversized::limit_of(&reply).is_some() && self.divide_by_slot() {
            return;
        }
        let mut replies = elements(&reply).unwrap_or_default().into_iter();
        for (at, _) in members {
            self.answer(at, replies.next().map_or_else(|| reply.clone(), Reply::Encoded));
        }
    }
}
