//! Keeps a connection's replies in the order of its commands, even if later commands finish first.

use std::collections::VecDeque;
use std::time::Instant;

pub(crate) use moim_router::CommandNumber;

use super::arguments::Arguments;
use super::command::Command;
use super::encode::Reply;
use super::logged_names::{NameQueue, Names};
use super::memcached::binary::Frame;
use super::reply_sizes::{ReplySizes, SharedReplySizes};

/// The node's resources that a running command uses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    /// Its part of the node's budget (see `throttle`).
    pub(crate) cost: usize,
    /// About how many keys it has.
    pub(crate) keys: usize,
    /// The bytes that are set aside for its reply.
    pub(crate) reply_bytes: usize,
    /// Whether it changes nothing, so that an error may replace its reply.
    pub(crate) is_pure: bool,
}

/// A command whose reply has not been sent.
#[derive(Debug)]
pub(crate) struct PendingReply {
    /// Its index in the command table.
    pub(crate) command: usize,
    /// The size of its part of [`Flow::names`].
    pub(crate) names_bytes: usize,
    /// When it was executed.
    pub(crate) started: Instant,
    /// Whether its reply is suppressed.
    pub(crate) muted: bool,
    /// The number of queued commands, if it is `EXEC` on the plain port.
    pub(crate) queued: Option<u32>,
    /// The fields that its reply repeats, in Memcached's binary protocol.
    pub(crate) frame: Frame,
    /// Its reply, once there is one.
    pub(crate) reply: Option<Reply>,
    /// The size of the reply that an error has replaced for lack of memory, or 0.
    pub(crate) dropped_bytes: usize,
    load: Load,
}

/// Commands in progress.
#[derive(Debug, Default)]
pub(crate) struct Flow {
    first: CommandNumber,
    replies: VecDeque<PendingReply>,
    /// The keys and scripts of the commands. The caller of [`Self::pop`] removes those of its command.
    pub(crate) names: NameQueue,
    /// Commands that have not ended.
    unanswered: usize,
    held_bytes: usize,
    /// The sums of the loads of the commands that have not ended.
    cost: usize,
    expected_bytes: usize,
    reply_sizes: ReplySizes,
    shared_reply_sizes: SharedReplySizes,
    /// The latest command whose reply was suppressed.
    last_muted: Option<CommandNumber>,
}

impl Flow {
    pub(crate) fn new(shared_reply_sizes: SharedReplySizes) -> Self {
        Self { shared_reply_sizes, ..Self::default() }
    }

    /// Commands whose replies have not been sent.
    pub(crate) fn len(&self) -> usize {
        self.replies.len()
    }

    /// The number of commands that have begun.
    pub(crate) fn opened(&self) -> u64 {
        self.first + self.replies.len() as u64
    }

    /// The number of commands that have ended.
    pub(crate) fn ended(&self) -> u64 {
        self.opened() - self.unanswered as u64
    }

    /// The number of commands whose replies have moved to the output.
    pub(crate) fn collected(&self) -> u64 {
        self.first
    }

    /// About how many bytes the replies that wait for their turn take.
    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// The estimated size of the pending replies, or 0 if there are none.
    pub(crate) fn expected_bytes(&self) -> usize {
        self.expected_bytes
    }

    /// Commands that have not ended.
    pub(crate) fn unanswered(&self) -> usize {
        self.unanswered
    }

    /// Whether a command that began by this time has not ended. The last command can be left out.
    pub(crate) fn runs_command_from(&self, time: Instant, skips_last: bool) -> bool {
        let mut pending = self.replies.iter().rev().skip(skips_last.into());
        pending.any(|it| it.reply.is_none() && it.started <= time)
    }

    /// The part of the node's budget that the commands in progress take.
    pub(crate) fn cost(&self) -> usize {
        self.cost
    }

    /// The likely size of a command's reply, and the guess that applies until enough replies were seen, in bytes.
    pub(crate) fn predict_reply(&self, command: usize, keys: usize) -> (usize, usize) {
        (self.reply_sizes.likely(command, keys), self.reply_sizes.guess(command))
    }

    /// Expects replies of up to this size. Actual replies then correct the estimate.
    pub(crate) fn expect(&mut self, reply_bytes: usize) {
        self.reply_sizes.reset(reply_bytes);
    }

    /// Registers a new command, and returns its number.
    pub(crate) fn open(&mut self, command: usize, started: Instant) -> CommandNumber {
        let load = Load::default();
        self.replies.push_back(PendingReply {
            command,
            names_bytes: 0,
            started,
            muted: false,
            queued: None,
            frame: Frame::default(),
            reply: None,
            dropped_bytes: 0,
            load,
        });
        self.unanswered += 1;
        self.first + (self.replies.len() as CommandNumber) - 1
    }

    /// Counts the load of a command until it ends.
    pub(crate) fn count_in(&mut self, number: CommandNumber, load: Load) {
        if let Some(pending) = self.pending(number).filter(|pending| pending.reply.is_none()) {
            pending.load = load;
            self.cost += load.cost;
            self.expected_bytes += load.reply_bytes;
        }
    }

    /// Stops counting the load of the last command, and returns its cost.
    pub(crate) fn release_last(&mut self) -> usize {
        let last = self.replies.back_mut().filter(|pending| pending.reply.is_none());
        let Some(last) = last else { return 0 };
        let rest = Load { is_pure: last.load.is_pure, ..Load::default() };
        let load = std::mem::replace(&mut last.load, rest);
        self.cost -= load.cost;
        self.expected_bytes -= load.reply_bytes;
        load.cost
    }

    /// Measures the latency of the last command from now on.
    pub(crate) fn restart_clock(&mut self, now: Instant) {
        if let Some(pending) = self.replies.back_mut() {
            pending.started = now;
        }
    }

    /// Suppresses the reply to a command.
    pub(crate) fn mute(&mut self, number: CommandNumber) {
        if let Some(pending) = self.pending(number) {
            pending.muted = true;
            self.last_muted = Some(number);
        }
    }

    /// Whether the client has asked for no reply to its latest command.
    pub(crate) fn is_last_muted(&self) -> bool {
        self.last_muted.is_some_and(|number| number + 1 == self.opened())
    }

    /// Notes that a command is the `EXEC` of this many commands.
    pub(crate) fn set_queued(&mut self, number: CommandNumber, queued: usize) {
        if let Some(pending) = self.pending(number) {
            pending.queued = u32::try_from(queued).ok();
        }
    }

    /// Keeps the keys and the script of the last command until it can be logged, and returns them.
    pub(crate) fn keep_names(&mut self, command: &Command, arguments: Arguments<'_>) -> Names<'_> {
        let last = self.replies.back_mut().expect("the command has just been opened");
        last.names_bytes = self.names.push(command, arguments);
        self.names.newest(last.names_bytes)
    }

    /// Keeps the frame of a request in Memcached's binary protocol for its reply.
    pub(crate) fn set_frame(&mut self, number: CommandNumber, frame: Frame) {
        if let Some(pending) = self.pending(number) {
            pending.frame = frame;
        }
    }

    /// Notes that a reply of this size has no room. Returns false if its command may have changed something.
    pub(crate) fn drop_read(&mut self, number: CommandNumber, bytes: usize) -> bool {
        let Some(pending) = self.pending(number).filter(|it| it.load.is_pure) else { return false };
        pending.dropped_bytes = bytes;
        true
    }

    /// Stores the reply of a finished command. Returns whether it is the next reply to send.
    pub(crate) fn fill(&mut self, number: CommandNumber, reply: Reply) -> bool {
        let Some(pending) = self.pending(number) else { return false };
        assert!(pending.reply.is_none(), "a command ends once");
        let (weight, is_error) = (reply.weight(), reply.is_error());
        pending.reply = Some(reply);
        let (command, load) = (pending.command, pending.load);
        let wanted_bytes = weight.max(pending.dropped_bytes);
        self.unanswered -= 1;
        self.held_bytes += weight;
        self.cost -= load.cost;
        self.expected_bytes -= load.reply_bytes;
        if load.keys > 0 {
            self.reply_sizes.note(command, load.keys, wanted_bytes);
        }
        if load.keys > 1 && !is_error {
            self.shared_reply_sizes.note(command, load.keys, weight);
        }
        number == self.first
    }

    /// Whether the next command in order has ended.
    pub(crate) fn is_ready(&self) -> bool {
        self.replies.front().is_some_and(|pending| pending.reply.is_some())
    }

    /// The next command in order, if it has ended.
    pub(crate) fn pop(&mut self) -> Option<PendingReply> {
        self.replies.front()?.reply.as_ref()?;
        let pending = self.replies.pop_front()?;
        self.first += 1;
        let weight = pending.reply.as_ref().map_or(0, Reply::weight);
        assert!(weight <= self.held_bytes, "a reply weighs the same when it leaves");
        self.held_bytes -= weight;
        Some(pending)
    }

    /// Forgets all commands. Their replies are discarded, including later ones.
    pub(crate) fn abandon(&mut self) {
        self.first += self.replies.len() as CommandNumber;
        self.replies = VecDeque::new();
        self.names = NameQueue::default();
        self.unanswered = 0;
        (self.held_bytes, self.cost, self.expected_bytes) = (0, 0, 0);
    }

    fn pending(&mut self, number: CommandNumber) -> Option<&mut PendingReply> {
        let at = number.checked_sub(self.first)?;
        self.replies.get_mut(usize::try_from(at).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_leave_in_the_order_of_their_commands() {
        let now = Instant::now();
        let mut flow = Flow::default();
        let numbers: Vec<CommandNumber> = (0..3).map(|command| flow.open(command, now)).collect();
        assert!(!flow.fill(numbers[2], Reply::Integer(2)));
        assert!(flow.pop().is_none(), "the first has not ended");
        assert!(flow.fill(numbers[0], Reply::Integer(0)));
        assert_eq!(flow.pop().unwrap().command, 0);
        assert!(flow.pop().is_none());
        flow.fill(numbers[1], Reply::Integer(1));
        assert_eq!(flow.pop().unwrap().command, 1);
        assert_eq!(flow.pop().unwrap().command, 2);
        assert_eq!((flow.len(), flow.held_bytes()), (0, 0));
    }

    #[test]
    fn a_reply_to_an_abandoned_command_is_dropped() {
        let mut flow = Flow::default();
        let old = flow.open(0, Instant::now());
        flow.abandon();
        let new = flow.open(1, Instant::now());
        flow.fill(old, Reply::OK);
        assert!(flow.pop().is_none());
        flow.fill(new, Reply::OK);
        assert_eq!(flow.pop().unwrap().command, 1);
    }
}
