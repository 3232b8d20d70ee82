//! Runs the commands of a transaction that are not in its main step.

use moim_commands::{Reply, SMALL_KEYS_MAX};
use moim_protocol::Request;
use moim_protocol::api::Action;

use super::{Execution, Item, Kind, elements};
use crate::call::run_at_once;
use crate::divided::split::Split;
use crate::script;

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
            at += 1;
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

    /// The unanswered commands from this position on that can be one step, because they use the same slot.
    fn neighbours(&self, from: usize, end: usize) -> Vec<(usize, Option<Split>)> {
        let first = &self.items[from];
        if first.reply.is_some() || !matches!(first.kind, Kind::Slot(_)) {
            return Vec::new();
        }
        let mut keys = 0;
        let mut fits = |item: &Item| {
            keys += item.keys().len();
            item.kind == first.kind
                && (item.template.r, item.template.w) == (first.template.r, first.template.w)
                && keys <= SMALL_KEYS_MAX
        };
        let open = (from..end).filter(|at| self.items[*at].reply.is_none());
        open.take_while(|at| fits(&self.items[*at])).map(|at| (at, None)).collect()
    }

    async fn run_together(&mut self, members: Vec<(usize, Option<Split>)>) {
        let reply = self.plan(&members, Vec::new()).run(self.connection).await;
        let mut replies = elements(&reply).unwrap_or_default().into_iter();
        for (at, _) in members {
            self.answer(at, replies.next().map_or_else(|| reply.clone(), Reply::Encoded));
        }
    }
}
