//! The part of a connection's task that differs on the Memcached port.

use super::Worker;
use super::pacing::Demand;
use super::quiet::is_quiet;
use crate::encode::{Reply, Syntax};
use crate::flow::{CommandNumber, Load};
use crate::memcached::binary::{self, Frame};
use crate::memcached::{self, Verb};
use crate::parse::{ParseLimits, Progress, ProtocolError};

impl Worker {
    /// Parses the next command in the protocol that the client has chosen.
    pub(super) fn parse_memcached(
        &mut self,
        limits: &ParseLimits,
    ) -> Result<Progress, ProtocolError> {
        let input = &self.input[self.begin..];
        let Some(&first) = input.first() else { return Ok(Progress::More) };
        let is_binary = *self.is_binary.get_or_insert(first == binary::REQUEST_MAGIC);
        self.parser.advance_memcached(input, limits, is_binary)
    }

    /// Executes the Memcached command at which the parser stands. Returns whether to go on.
    pub(super) fn execute_memcached(&mut self) -> bool {
        if self.is_binary == Some(true) {
            return self.execute_binary();
        }
        let line = self.parser.arguments(&self.input[self.begin..]);
        let verb = Verb::of(line.get(0));
        let mut demand =
            demand(verb, if verb.has_many_keys() { (line.len() - 1).max(1) } else { 1 });
        let touches = matches!(verb, Verb::MetaGet) && line.skip(2).any(|it| it.starts_with(b"T"));
        demand.is_pure &= !touches;
        self.awaited_reply.note(verb, is_quiet(verb, line));
        let Some(load) = self.admit_memcached(demand, touches) else { return false };
        let number = self.open_command(demand.index, verb.name());
        let input = &self.input[self.begin..];
        let (line, data) = (self.parser.arguments(input), self.parser.memcached_data(input));
        let route = memcached::execute(&self.connection, number, verb, line, data);
        self.finish_command(number, load, route)
    }

    fn execute_binary(&mut self) -> bool {
        let frame = self.parser.binary_request(&self.input[self.begin..]).0.frame;
        let demand = demand(frame.verb(), 1);
        self.awaited_reply.note(frame.verb(), frame.is_quiet());
        let Some(load) = self.admit_memcached(demand, false) else { return false };
        let number = self.open_command(demand.index, frame.verb().name());
        self.connection.flow.borrow_mut().set_frame(number, frame);
        let (header, head, data) = self.parser.binary_request(&self.input[self.begin..]);
        let route = binary::execute(&self.connection, header, head, data);
        self.finish_command(number, load, route)
    }

    /// Reserves the place for the error of a command that will not run.
    pub(super) fn open_abandoned_memcached(&self) -> CommandNumber {
        let input = &self.input[self.begin..];
        if self.is_binary == Some(true) {
            let frame = self.parser.binary_request(input).0.frame;
            let number = self.open_command(frame.verb() as usize, frame.verb().name());
            self.connection.flow.borrow_mut().set_frame(number, frame);
            return number;
        }
        let line = self.parser.arguments(input);
        let verb = Verb::of(line.get(0));
        let number = self.open_command(verb as usize, verb.name());
        if memcached::is_noreply(verb, line) {
            self.connection.flow.borrow_mut().mute(number);
        }
        number
    }

    /// `touches` says whether a read also changes the expiry.
    fn admit_memcached(&mut self, demand: Demand, touches: bool) -> Option<Load> {
        self.pacing.held_until = self.connection.server.pause.holds(|| demand.is_write || touches);
        if self.pacing.held_until.is_some() { None } else { self.admit(demand) }
    }

    /// Returns the syntax for a reply that is about to be sent. Ends the connection if no other reply may follow it.
    pub(super) fn memcached_syntax(&mut self, frame: Frame, reply: &Reply) -> Syntax {
        if self.is_binary != Some(true) {
            return Syntax::Memcached;
        }
        if frame.ends_connection(reply) {
            self.end_after_this_reply();
        }
        Syntax::MemcachedBinary(frame)
    }
}

fn demand(verb: Verb, keys: usize) -> Demand {
    Demand {
        index: verb as usize,
        keys,
        reads_many: verb.returns_values() && keys > 1,
        is_read: verb.returns_values(),
        is_write: verb.writes(),
        is_exec: false,
        is_pure: matches!(verb, Verb::Get | Verb::Gets | Verb::MetaGet),
        may_block: false,
    }
}

/// Whether these bytes begin with a Memcached command that deletes a key.
pub(super) fn begins_with_deletion(input: &[u8]) -> bool {
    input.starts_with(b"delete ")
        || input.starts_with(b"md ")
        || binary::begins_with_deletion(input)
}
