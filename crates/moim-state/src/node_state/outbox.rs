//! The items that this node has published in this turn. The part `channels` sends them.
//!
//! The node that runs a step publishes the messages of its programs, so they leave in the order of their writes. Two rules keep the
//! order of each connection too. Those messages follow the earlier items of the client's node, whose position is in the
//! program's ticket. The client's node then publishes a receipt, which follows those messages.

use moim_commands::program::ProgramResult;
use moim_core::maps::VecMap;
use moim_protocol::api::{Action, Outcome, Request};
use moim_protocol::outcome::each_result;
use moim_protocol::pubsub::{Item, MessageTicket, Publication, Publisher};

use super::NodeState;

/// This node's items follow those that it has received within this many milliseconds.
const RECENT_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub struct Outbox {
    /// The number of items that were taken.
    taken: u64,
    items: Vec<Item>,
    /// The positions that the next batch follows, each with the time at which this node has learnt it.
    after: VecMap<Publisher, (u64, u64)>,
    tickets: u64,
}

impl Outbox {
    /// The number of the next item.
    pub fn position(&self) -> u64 {
        self.taken + self.items.len() as u64
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Publishes messages that no other node publishes.
    pub fn publish(&mut self, publications: impl IntoIterator<Item = Publication>) {
        self.items.extend(publications.into_iter().map(Item::Plain));
    }

    /// Tells the receivers that the messages of this node's ticket have been published.
    pub fn publish_receipt(&mut self, serial: u64) {
        self.items.push(Item::Receipt(serial));
    }

    /// Publishes a receipt without messages if this node has received items lately. A new leader may lack the last items of
    /// its predecessor. Its own messages follow the receipt, and therefore those items too.
    pub fn pass_on_positions(&mut self, now_mono_ms: u64) {
        if self.items.is_empty() && self.after.values().any(|(_, ms)| now_mono_ms <= ms + RECENT_MS)
        {
            self.tickets += 1;
            self.items.push(Item::Receipt(self.tickets));
        }
    }

    /// Removes and returns the items, and the positions that they follow.
    pub fn take(&mut self, now_mono_ms: u64) -> (Vec<Item>, Vec<(Publisher, u64)>) {
        self.taken = self.position();
        let recent = self.after.iter().filter(|(_, (_, ms))| now_mono_ms <= ms + RECENT_MS);
        let after = recent.map(|(&publisher, &(position, _))| (publisher, position)).collect();
        self.after.clear();
        (std::mem::take(&mut self.items), after)
    }
}

impl NodeState {
    /// Makes this node's unsent and later items follow this many items of a publisher.
    pub fn publish_after(&mut self, publisher: Publisher, position: u64) {
        if position == 0 || publisher == (self.own(), self.run) {
            return;
        }
        let now_ms = self.now.mono_ms;
        if !self.outbox.after.contains_key(&publisher) {
            self.outbox.after.retain(|_, (_, ms)| now_ms <= *ms + RECENT_MS);
        }
        let known = self.outbox.after.entry(publisher).or_default();
        *known = (position.max(known.0), now_ms);
    }

    /// Gives a ticket to each program of a client's request that may publish messages.
    #[inline]
    pub fn issue_tickets(&mut self, request: &mut Request) {
        let programs = match &mut request.action {
            Action::Run(program) => std::slice::from_mut(&mut **program),
            Action::Pipeline(programs) => &mut programs[..],
            _ => return,
        };
        let notifies = self.events_of(request.namespace).is_active();
        for program in programs {
            if notifies || program.code.may_publish() {
                self.outbox.tickets += 1;
                program.code.ticket = Some(Box::new(self.ticket(self.outbox.tickets)));
            }
        }
    }

    fn ticket(&self, serial: u64) -> MessageTicket {
        MessageTicket {
            serial,
            publisher: (self.own(), self.run),
            position: self.outbox.position(),
        }
    }

    /// Publishes the messages of programs that have taken effect, if they have tickets.
    #[inline]
    pub fn publish_ticketed(&mut self, outcome: &mut Outcome) {
        each_result(outcome, &mut |result| {
            if let ProgramResult::Done { published, ticket: Some(ticket), .. } = result
                && !published.is_empty()
            {
                self.publish_after(ticket.publisher, ticket.position);
                self.outbox.items.push(Item::Program(**ticket, std::mem::take(published)));
                **ticket = self.ticket(ticket.serial);
            }
        });
    }

    /// Publishes the remaining messages in the outcome for a client of this node, and receipts for the others.
    ///
    /// A reply that was remembered for a retry still has its messages, although another node may have published them.
    #[inline]
    pub fn publish_for_client(&mut self, outcome: &mut Outcome) {
        self.publish_ticketed(outcome);
        each_result(outcome, &mut |result| {
            let ProgramResult::Done { published, ticket, .. } = result else { return };
            match ticket.take() {
                None => self.outbox.publish(std::mem::take(published)),
                Some(ticket) if ticket.publisher == (self.own(), self.run) => {}
                Some(ticket) => {
                    self.publish_after(ticket.publisher, ticket.position);
                    self.outbox.publish_receipt(ticket.serial);
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NodeId;

    use super::*;

    #[test]
    fn one_receipt_passes_on_the_recent_positions() {
        let (mut outbox, leader) = (Outbox::default(), (NodeId(2), 1));
        *outbox.after.entry(leader).or_default() = (7, 0);
        outbox.pass_on_positions(RECENT_MS + 1);
        assert!(outbox.is_empty());
        *outbox.after.entry(leader).or_default() = (8, 2 * RECENT_MS);
        outbox.pass_on_positions(3 * RECENT_MS);
        outbox.pass_on_positions(3 * RECENT_MS);
        assert_eq!(outbox.take(3 * RECENT_MS), (vec![Item::Receipt(1)], vec![(leader, 8)]));
    }
}
