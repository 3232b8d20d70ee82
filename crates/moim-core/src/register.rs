//! A write-once register whose value is chosen by consensus: single-decree Paxos (Lamport, "Paxos Made Simple").
//!
//! The set of acceptors is fixed, and a majority of them decides. At most one value is chosen, and every node that
//! learns of a decision learns the same value. This holds with any number of concurrent proposers, and when messages
//! are reordered, duplicated or lost.
//!
//! The caller must write an acceptor's state to disk before sending its reply. An acceptor that has lost its disk must
//! never reply for the same register again. Sending messages, timeouts and retries are also left to the caller.

use std::collections::{BTreeMap, BTreeSet};

use crate::NodeId;

/// Identifies an attempt to choose a value. Higher ballots take priority; they are ordered by round and then by
/// proposer. The random `run` keeps ballots unique even if a node has forgotten its earlier attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// The number of the attempt.
    pub round: u64,
    /// The proposing node.
    pub node: NodeId,
    /// A random number drawn when the proposer's process started.
    pub run: u64,
}

impl Ballot {
    /// A ballot lower than that of every attempt.
    pub const NONE: Self = Self { round: 0, node: NodeId(0), run: 0 };
}

/// The state that an acceptor must persist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acceptor<V> {
    /// The acceptor rejects ballots lower than this one.
    pub promised: Ballot,
    /// The last value that it accepted, with its ballot.
    pub accepted: Option<(Ballot, V)>,
}

impl<V> Default for Acceptor<V> {
    fn default() -> Self {
        Self { promised: Ballot::NONE, accepted: None }
    }
}

impl<V: Clone> Acceptor<V> {
    /// Promises to reject lower ballots, and returns the last accepted value. If the acceptor has already promised a
    /// higher ballot, returns that ballot as the error.
    pub fn prepare(&mut self, ballot: Ballot) -> Result<Option<(Ballot, V)>, Ballot> {
        if ballot < self.promised {
            return Err(self.promised);
        }
        self.promised = ballot;
        Ok(self.accepted.clone())
    }

    /// Accepts a value. If the acceptor has promised a higher ballot, returns that ballot as the error instead.
    pub fn accept(&mut self, ballot: Ballot, value: V) -> Result<(), Ballot> {
        if ballot < self.promised {
            return Err(self.promised);
        }
        self.promised = ballot;
        self.accepted = Some((ballot, value));
        Ok(())
    }
}

/// One attempt to have a value chosen.
#[derive(Clone, Debug)]
pub struct Proposer<V> {
    ballot: Ballot,
    acceptors: BTreeSet<NodeId>,
    /// The value to propose: the proposer's own, or one that an earlier attempt may already have had chosen.
    value: V,
    promises: BTreeMap<NodeId, Option<Ballot>>,
    accepted: BTreeSet<NodeId>,
}

impl<V: Clone> Proposer<V> {
    /// Starts an attempt. The caller must then ask all acceptors for their promise.
    pub fn new(ballot: Ballot, acceptors: impl IntoIterator<Item = NodeId>, value: V) -> Self {
        let acceptors: BTreeSet<_> = acceptors.into_iter().collect();
        assert!(!acceptors.is_empty(), "a register needs at least one acceptor");
        Self { ballot, acceptors, value, promises: BTreeMap::new(), accepted: BTreeSet::new() }
    }

    /// Returns the ballot of this attempt.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Returns the nodes that vote.
    pub fn acceptors(&self) -> impl Iterator<Item = NodeId> {
        self.acceptors.iter().copied()
    }

    fn is_majority(&self, count: usize) -> bool {
        2 * count > self.acceptors.len()
    }

    /// Records an acceptor's promise and the value that it had accepted. When this promise completes a majority,
    /// returns the value to send to all acceptors.
    pub fn promised(&mut self, from: NodeId, accepted: Option<(Ballot, V)>) -> Option<V> {
        if !self.acceptors.contains(&from) || self.promises.contains_key(&from) {
            return None;
        }
        let latest = self.promises.values().flatten().max().copied();
        // A majority has already promised, so the value is fixed.
        if self.is_majority(self.promises.len()) {
            return None;
        }
        self.promises.insert(from, accepted.as_ref().map(|(ballot, _)| *ballot));
        if let Some((ballot, value)) = accepted
            && latest.is_none_or(|latest| ballot > latest)
        {
            self.value = value;
        }
        self.is_majority(self.promises.len()).then(|| self.value.clone())
    }

    /// Records that an acceptor has accepted the value. When this completes a majority, the value is chosen and is
    /// returned. Acceptances that arrive before a majority has promised are ignored.
    pub fn accepted(&mut self, from: NodeId) -> Option<V> {
        if !self.is_majority(self.promises.len()) {
            return None;
        }
        let is_new = self.acceptors.contains(&from) && self.accepted.insert(from);
        let is_last = is_new
            && self.is_majority(self.accepted.len())
            && !self.is_majority(self.accepted.len() - 1);
        is_last.then(|| self.value.clone())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Message {
        Prepare(Ballot),
        Promise(Ballot, Option<(Ballot, u32)>),
        Accept(Ballot, u32),
        Accepted(Ballot),
    }

    /// Simulates nodes that propose when `steps` say so, over a network that reorders, duplicates and drops messages.
    fn run(count: u64, steps: Vec<(u8, u16)>) -> BTreeSet<u32> {
        let nodes: Vec<_> = (1..=count).map(NodeId).collect();
        let mut acceptors: BTreeMap<_, _> =
            nodes.iter().map(|&node| (node, Acceptor::<u32>::default())).collect();
        let mut proposers: BTreeMap<Ballot, Proposer<u32>> = BTreeMap::new();
        let mut flying: Vec<(NodeId, NodeId, Message)> = Vec::new();
        let (mut chosen, mut round) = (BTreeSet::new(), 0);
        for (kind, pick) in steps {
            if kind < 16 || flying.is_empty() {
                round += u64::from(kind % 2);
                let node = nodes[usize::from(pick) % nodes.len()];
                let ballot = Ballot { round, node, run: u64::from(pick) };
                if proposers.contains_key(&ballot) {
                    continue;
                }
                proposers.insert(ballot, Proposer::new(ballot, nodes.clone(), u32::from(pick)));
                flying.extend(nodes.iter().map(|&to| (node, to, Message::Prepare(ballot))));
                continue;
            }
            let at = usize::from(pick) % flying.len();
            let (from, to, message) =
                if kind < 40 { flying[at].clone() } else { flying.swap_remove(at) };
            if kind > 240 {
                continue;
            }
            let acceptor = acceptors.get_mut(&to).unwrap();
            match message {
                Message::Prepare(ballot) => {
                    if let Ok(accepted) = acceptor.prepare(ballot) {
                        flying.push((to, from, Message::Promise(ballot, accepted)));
                    }
                }
                Message::Accept(ballot, value) => {
                    if acceptor.accept(ballot, value).is_ok() {
                        flying.push((to, from, Message::Accepted(ballot)));
                    }
                }
                Message::Promise(ballot, accepted) => {
                    let value = proposers.get_mut(&ballot).unwrap().promised(from, accepted);
                    let all = nodes.iter().zip(value.into_iter().cycle());
                    let accept = |(&node, value)| (to, node, Message::Accept(ballot, value));
                    flying.extend(all.map(accept));
                }
                Message::Accepted(ballot) => {
                    chosen.extend(proposers.get_mut(&ballot).unwrap().accepted(from));
                }
            }
        }
        chosen
    }

    proptest! {
        #[test]
        fn at_most_one_value_is_chosen(
            count in 1_u64..6,
            steps in proptest::collection::vec(any::<(u8, u16)>(), 0..600),
        ) {
            prop_assert!(run(count, steps).len() <= 1);
        }
    }

    #[test]
    fn a_value_is_chosen_if_no_message_is_lost() {
        let steps = std::iter::once((0, 7)).chain(std::iter::repeat_n((100, 0), 40));
        assert_eq!(run(5, steps.collect()), BTreeSet::from([7]));
    }

    #[test]
    fn a_possibly_chosen_value_is_proposed_again() {
        let ballot = |round| Ballot { round, node: NodeId(1), run: 1 };
        let mut proposer = Proposer::new(ballot(9), [1, 2, 3].map(NodeId), "new");
        assert_eq!(proposer.accepted(NodeId(1)), None, "it was not asked yet");
        assert_eq!(proposer.promised(NodeId(1), None), None);
        assert_eq!(proposer.promised(NodeId(1), None), None, "one vote each");
        assert_eq!(proposer.promised(NodeId(7), None), None, "a stranger has none");
        assert_eq!(proposer.promised(NodeId(2), Some((ballot(4), "old"))), Some("old"));
        assert_eq!(proposer.accepted(NodeId(1)), None);
        assert_eq!(proposer.accepted(NodeId(3)), Some("old"));
        assert_eq!(proposer.accepted(NodeId(2)), None, "it was said already");
    }
}
