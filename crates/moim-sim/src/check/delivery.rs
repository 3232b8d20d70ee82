//! Checks what a subscriber has received: each message once and in its publisher's order, and no
//! message missing unless the subscriber's connection was closed before it.

use std::collections::BTreeMap;

/// A node, and the run in which it served a client.
pub type Run = (usize, u32);

/// The answer that a publisher got for its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The node has confirmed it.
    Published,
    /// The node has returned an error.
    Rejected,
    /// The node has not answered.
    Unknown,
}

/// A message. Messages are numbered by their position in the list of all, which is in time order.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    /// The node through which it was published.
    pub through: Run,
    /// Identifies its channel.
    pub channel: usize,
    /// The answer that the message's publisher got.
    pub fate: Fate,
}

/// A client with one subscription.
#[derive(Clone, Debug)]
pub struct Subscriber {
    /// The channels that the subscription covers.
    pub channels: Vec<usize>,
    /// The number of the first message that was sent after the subscription.
    pub first: usize,
    /// The numbers of the messages that it has received, in order.
    pub received: Vec<usize>,
    /// Whether its connection is still open at the end.
    pub is_open: bool,
}

/// Describes the first broken promise. `is_running` says whether a run lasted to the end. The last
/// messages of other runs may be lost.
/// `docs/reference/messages.md` says: "A crash can lose its last messages."
pub fn judge(
    sent: &[Sent],
    subscriber: &Subscriber,
    is_running: impl Fn(Run) -> bool,
) -> Result<(), String> {
    let mut last = BTreeMap::<Run, usize>::new();
    for &number in &subscriber.received {
        let message = &sent[number];
        if message.fate == Fate::Rejected || !subscriber.channels.contains(&message.channel) {
            return Err(format!("received message {number}, which is {message:?}"));
        }
        if subscriber.received.iter().filter(|other| **other == number).count() > 1 {
            return Err(format!("received message {number} twice"));
        }
        // A client that got no answer cannot know when its message took effect.
        if message.fate == Fate::Published
            && let Some(later) = last.insert(message.through, number).filter(|it| *it > number)
        {
            return Err(format!("received message {number} after message {later}"));
        }
    }
    let is_due = |number: usize, message: &Sent| {
        let is_overtaken = last.get(&message.through).is_some_and(|last| *last > number);
        message.fate == Fate::Published
            && subscriber.channels.contains(&message.channel)
            && (is_overtaken || subscriber.is_open && is_running(message.through))
    };
    let mut later = sent.iter().enumerate().skip(subscriber.first);
    match later.find(|(number, it)| is_due(*number, it) && !subscriber.received.contains(number)) {
        Some((number, _)) => Err(format!("missed message {number} without being disconnected")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prefix_is_accepted_and_only_after_a_disconnection_or_a_crash() {
        let mut sent = [Sent { through: (0, 1), channel: 0, fate: Fate::Published }; 5];
        sent[4].fate = Fate::Rejected;
        for (received, is_open, is_running, is_right) in [
            (vec![1, 2, 3], true, true, true),
            (vec![0, 1, 2, 3], true, true, true),
            (vec![1], false, true, true),
            (vec![1], true, false, true),
            (vec![1], true, true, false),
            (vec![1, 3], false, false, false),
            (vec![1, 3, 2], true, true, false),
            (vec![1, 2, 2, 3], true, true, false),
            (vec![1, 2, 3, 4], true, true, false),
        ] {
            let subscriber = Subscriber { channels: vec![0], first: 1, received, is_open };
            let verdict = judge(&sent, &subscriber, |_| is_running);
            assert_eq!(verdict.is_ok(), is_right, "{subscriber:?}: {verdict:?}");
        }
    }
}
