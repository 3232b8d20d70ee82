//! The keys and the script of each command in progress, for the logs of slow and large commands.
//!
//! A command's input is gone when the command turns out to be slow. So a connection appends these
//! names to one buffer, which it reuses. Only a logged command causes an allocation.

use moim_commands::MoreKeys;
use moim_commands::program::sha1_hex;
use moim_commands::table::Group;

use super::arguments::{Arguments, OwnedArguments};
use super::command::Command;

/// A log shows at most this many keys of a command, and this many bytes of each.
const KEYS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 128;

/// An empty buffer keeps at most this capacity, in bytes.
const IDLE_BYTES_MAX: usize = 4 << 10;

/// A record begins with one of these kinds, and a length of four bytes.
const HEAD_BYTES: usize = 5;
/// The record continues with the first bytes of a key.
const KEY: u8 = 0;
/// The record continues with the first bytes of a script's SHA-1 or a function's name.
const SCRIPT_NAME: u8 = 1;
/// The record continues with the whole text of a script.
const SCRIPT_TEXT: u8 = 2;
/// The length is the number of keys that are left out.
const MORE_KEYS: u8 = 3;

/// The names of a connection's commands, oldest first.
#[derive(Debug, Default)]
pub(crate) struct NameQueue {
    bytes: Vec<u8>,
    /// Where the names of the oldest command begin.
    start: usize,
}

/// The encoded names of one command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Names<'a>(&'a [u8]);

impl NameQueue {
    /// Appends the names of a command, and returns their size in bytes.
    pub(crate) fn push(&mut self, command: &Command, arguments: Arguments<'_>) -> usize {
        // Shard channels have the positions of keys, but other rights apply to them.
        if !command.has_keys() || command.group == Group::PubSub {
            return 0;
        }
        let before = self.bytes.len();
        // Most commands have one key, and need no search for it.
        if (command.keys, command.more_keys) == ((1, 1, 1), MoreKeys::None) && arguments.len() > 1 {
            let key = arguments.get(1);
            self.put(KEY, key.len(), key);
            return self.bytes.len() - before;
        }
        if command.group == Group::Scripting {
            let has_text = matches!(command.name, "eval" | "eval_ro");
            let script = arguments.get(1);
            self.put(if has_text { SCRIPT_TEXT } else { SCRIPT_NAME }, script.len(), script);
        }
        let places = command.key_places(arguments);
        let count = places.len();
        let kept = if count > KEYS_MAX { KEYS_MAX - 1 } else { count };
        for key in places.take(kept).map(|at| arguments.get(at)) {
            self.put(KEY, key.len(), key);
        }
        if kept < count {
            self.put(MORE_KEYS, count - kept, &[]);
        }
        self.bytes.len() - before
    }

    #[inline]
    fn put(&mut self, kind: u8, length: usize, name: &[u8]) {
        let mut head = [kind; HEAD_BYTES];
        head[1..].copy_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes());
        self.bytes.extend_from_slice(&head);
        self.bytes.extend_from_slice(&name[..stored_bytes(kind, length)]);
    }

    /// Returns the names of the newest command, given their size.
    pub(crate) fn newest(&self, size_bytes: usize) -> Names<'_> {
        Names(&self.bytes[self.bytes.len() - size_bytes..])
    }

    /// Returns the names of the oldest command, given their size.
    pub(crate) fn oldest(&self, size_bytes: usize) -> Names<'_> {
        Names(&self.bytes[self.start..][..size_bytes])
    }

    /// Removes the names of the oldest command, given their size.
    pub(crate) fn pop(&mut self, size_bytes: usize) {
        self.start += size_bytes;
        if self.start == self.bytes.len() {
            self.start = 0;
            self.bytes.clear();
            self.bytes.shrink_to(IDLE_BYTES_MAX);
        } else if self.start > IDLE_BYTES_MAX.max(self.bytes.len() / 2) {
            // A pipeline may never run empty.
            self.bytes.drain(..std::mem::take(&mut self.start));
        }
    }
}

impl Names<'_> {
    /// Returns the script's SHA-1 or the function's name, and the keys. Long and numerous names are
    /// cut, as in Redis. A script's text may contain keys and values, so it is replaced by its SHA-1.
    pub(crate) fn decode(self) -> (Option<Vec<u8>>, Option<OwnedArguments>) {
        let (mut script, mut keys, mut rest) = (None, Vec::new(), self.0);
        while let Some((&[kind, length @ ..], body)) = rest.split_first_chunk::<HEAD_BYTES>() {
            let length = u32::from_le_bytes(length) as usize;
            let (name, next) = body.split_at(stored_bytes(kind, length));
            rest = next;
            let abridged = || match length - name.len() {
                0 => name.to_vec(),
                more => [name, format!("... ({more} more bytes)").as_bytes()].concat(),
            };
            match kind {
                SCRIPT_TEXT => script = Some(sha1_hex(name).into_bytes()),
                SCRIPT_NAME => script = Some(abridged()),
                MORE_KEYS => keys.push(format!("... ({length} more arguments)").into_bytes()),
                _ => keys.push(abridged()),
            }
        }
        (script, (!keys.is_empty()).then(|| OwnedArguments::of(&keys)))
    }
}

/// The number of bytes that follow the head of a record.
fn stored_bytes(kind: u8, length: usize) -> usize {
    match kind {
        SCRIPT_TEXT => length,
        MORE_KEYS => 0,
        _ => length.min(NAME_BYTES_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table;

    #[test]
    fn an_endless_pipeline_keeps_its_keys_in_order_and_in_bounded_memory() {
        let mut queue = NameQueue::default();
        let push = |queue: &mut NameQueue, number: u32| {
            let words = OwnedArguments::of(&["get", &format!("key:{number}")]);
            queue.push(table::find(words.borrow()).unwrap().1, words.borrow())
        };
        let mut oldest_bytes = push(&mut queue, 0);
        for number in 0..10_000 {
            let next_bytes = push(&mut queue, number + 1);
            let keys = OwnedArguments::of(&[format!("key:{number}")]);
            assert_eq!(queue.oldest(oldest_bytes).decode(), (None, Some(keys)));
            queue.pop(std::mem::replace(&mut oldest_bytes, next_bytes));
            assert!(queue.bytes.len() < 2 * IDLE_BYTES_MAX);
        }
    }
}
