//! The part of a connection's task that differs on the Memcached port.

use super::Worker;
use super::pacing::Demand;
use crate::resp::memcached::{self, Verb};

impl Worker {
    /// Executes the Memcached command at which the parser stands. Returns whether to go on.
    pub(super) fn execute_memcached(&mut self) -> bool {
        let line = self.parser.arguments(&self.input[self.begin..]);
        let verb = Verb::of(line.get(0));
        let demand = Demand {
            index: verb as usize,
            keys: if verb.has_many_keys() { (line.len() - 1).max(1) } else { 1 },
            is_read: verb.returns_values(),
            is_write: verb.writes(),
        };
        let Some(load) = self.admit(demand) else { return false };
        let number = self.open_command(demand.index, verb.name());
        let input = &self.input[self.begin..];
        let (line, data) = (self.parser.arguments(input), self.parser.memcached_data(input));
        let step = memcached::execute(&self.connection, number, verb, line, data);
        self.finish_command(number, load, step)
    }
}

/// Whether these bytes begin with a Memcached command that deletes a key.
pub(super) fn begins_with_deletion(input: &[u8]) -> bool {
    input.starts_with(b"delete ") || input.starts_with(b"md ")
}
