//! [`ReplySizes`]: predicts how large the reply to a command will be, from earlier replies on the same connection.
//!
//! Each command has its own prediction, because many short replies to `SET` say nothing about the next `GET`.

use std::cell::RefCell;
use std::rc::Rc;

/// What is known about the replies to one command.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    /// The base-2 logarithm of the bytes per key. It follows a larger reply at once, and falls by one with each smaller reply.
    log_bytes: u8,
    /// How many replies there were, up to [`REPLIES_MAX`].
    replies: u8,
}

/// After this many replies, the first guess no longer counts.
const REPLIES_MAX: u8 = 31;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(crate) struct ReplySizes {
    /// The guess for a command that has had no reply yet, in bytes. It is halved with each reply.
    first_guess: usize,
    /// Indexed by a command's place in the table of commands.
    seen: Vec<Seen>,
}

impl ReplySizes {
    /// Forgets all replies, and starts again from this guess.
    pub(crate) fn reset(&mut self, first_guess: usize) {
        self.first_guess = first_guess;
        self.seen.clear();
    }

    /// The bytes to expect for this many keys, judging by earlier replies.
    pub(crate) fn likely(&self, command: usize, keys: usize) -> usize {
        keys.saturating_mul(1 << self.seen(command).log_bytes)
    }

    /// The bytes to allow for while the command has had too few replies to judge by.
    pub(crate) fn guess(&self, command: usize) -> usize {
        self.first_guess >> self.seen(command).replies
    }

    /// Notes the size of a reply.
    pub(crate) fn note(&mut self, command: usize, keys: usize, bytes: usize) {
        if self.seen.len() <= command {
            self.seen.resize(command + 1, Seen::default());
        }
        let log = |number: usize| number.next_power_of_two().trailing_zeros();
        let log_bytes = log(bytes).saturating_sub(keys.max(1).ilog2());
        let seen = &mut self.seen[command];
        let log_bytes = u8::try_from(log_bytes).expect("a size has at most 64 bits");
        seen.log_bytes = log_bytes.max(seen.log_bytes.saturating_sub(1));
        seen.replies = (seen.replies + 1).min(REPLIES_MAX);
    }

    fn seen(&self, command: usize) -> Seen {
        self.seen.get(command).copied().unwrap_or_default()
    }
}

/// The replies to commands with several keys, on all connections of a node.
///
/// A new connection could expect the largest value for each key. But that would slow down the clients that open a
/// connection for each request.
#[derive(Clone, Debug)]
pub(crate) struct SharedReplySizes(Rc<RefCell<ReplySizes>>);

/// The guess for each key, before the node has answered a command.
const KEY_BYTES_FIRST: usize = 1 << 20;

impl Default for SharedReplySizes {
    fn default() -> Self {
        Self(Rc::new(RefCell::new(ReplySizes { first_guess: KEY_BYTES_FIRST, seen: Vec::new() })))
    }
}

impl SharedReplySizes {
    /// Scales a connection's guess for one key to this many keys, as far as the node's recent replies were that large.
    pub(crate) fn scale(&self, guess: usize, command: usize, keys: usize) -> usize {
        let sizes = self.0.borrow();
        let usual = sizes.likely(command, keys).max(sizes.guess(command).saturating_mul(keys));
        usual.min(guess.saturating_mul(keys)).max(guess)
    }

    pub(crate) fn note(&self, command: usize, keys: usize, bytes: usize) {
        self.0.borrow_mut().note(command, keys, bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_connection_expects_a_large_value_for_each_key_unless_recent_replies_were_small() {
        let sizes = SharedReplySizes::default();
        assert_eq!(sizes.scale(500_000, 0, 16), 8_000_000);
        for _ in 0..10 {
            sizes.note(0, 16, 1_000);
        }
        assert_eq!(sizes.scale(500_000, 0, 16), 500_000);
        sizes.note(0, 16, 15_000_000);
        assert_eq!(sizes.scale(500_000, 0, 16), 8_000_000);
    }

    #[test]
    fn replies_to_one_command_do_not_lower_the_guess_for_another() {
        let mut sizes = ReplySizes::default();
        sizes.reset(1 << 20);
        for _ in 0..100 {
            sizes.note(1, 1, 5);
        }
        assert_eq!((sizes.guess(1), sizes.guess(0), sizes.guess(7)), (0, 1 << 20, 1 << 20));
    }

    #[test]
    fn the_prediction_rises_at_once_falls_gradually_and_scales_with_the_keys() {
        let mut sizes = ReplySizes::default();
        sizes.note(0, 4, 4_000);
        assert_eq!((sizes.likely(0, 1), sizes.likely(0, 100)), (1_024, 102_400));
        sizes.note(0, 1, 5);
        assert_eq!(sizes.likely(0, 1), 512);
    }
}
