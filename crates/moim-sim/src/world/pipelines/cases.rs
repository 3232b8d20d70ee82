//! The pipelines of the act, and the replies that one Redis would give. Each pipeline has keys of its own.

use moim_commands::Reply;

use crate::random::Random;

/// Commands on two keys of one slot, each with its expected reply.
pub(super) fn within_slot(round: usize, random: &mut Random) -> Vec<(String, Reply)> {
    let keys = [0, 1].map(|at| format!("{{pipeline{round}}}{at}"));
    let mut values = [None::<String>, None];
    let shown = |value: Option<String>| value.map_or(Reply::Null, Reply::text);
    let mut commands = Vec::new();
    for number in 0..random.between(2, 12) {
        let at = usize::from(random.chance(200));
        let (key, value, new) = (&keys[at], &mut values[at], format!("v{number}"));
        commands.push(match random.index(10) {
            0..4 => {
                *value = Some(new.clone());
                (format!("set {key} {new}"), Reply::OK)
            }
            4 => {
                let text = value.get_or_insert_default();
                text.push_str(&new);
                (format!("append {key} {new}"), Reply::count(text.len()))
            }
            5 => (format!("getset {key} {new}"), shown(value.replace(new))),
            6 => (format!("del {key}"), Reply::count(value.take().is_some())),
            7 => (format!("strlen {key}"), Reply::count(value.as_ref().map_or(0, String::len))),
            _ => (format!("get {key}"), shown(value.clone())),
        });
    }
    commands.push((format!("mget {}", keys.join(" ")), Reply::Array(values.map(shown).into())));
    commands
}

/// A change of one key that other clients can observe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Set,
    Increment,
    Acquire,
    /// Deletes the key. All other changes create it.
    Release,
    Script,
    Transaction,
}

/// The pairs of changes on different slots that keep their order in every namespace and at every feature level.
pub(super) const ORDERED: [(Change, Change); 11] = {
    use Change::{Acquire, Increment, Release, Script, Set, Transaction};
    [
        (Acquire, Set),
        (Acquire, Increment),
        (Set, Release),
        (Increment, Release),
        (Release, Release),
        (Script, Set),
        (Increment, Script),
        (Script, Script),
        (Transaction, Set),
        (Increment, Transaction),
        (Transaction, Transaction),
    ]
};

/// The further pairs that keep their order with `pipeline_order=full`, unless the levels are weak.
pub(super) const FULLY_ORDERED: [(Change, Change); 7] = {
    use Change::{Acquire, Increment, Release, Set};
    [
        (Set, Set),
        (Increment, Set),
        (Set, Increment),
        (Increment, Increment),
        (Release, Set),
        (Set, Acquire),
        (Acquire, Acquire),
    ]
};

impl Change {
    pub(super) fn commands(self, key: &str) -> Vec<String> {
        match self {
            Self::Set => vec![format!("set {key} 1")],
            Self::Increment => vec![format!("incr {key}")],
            Self::Acquire => vec![format!("set {key} 1 nx")],
            Self::Release => vec![format!("del {key}")],
            Self::Script => vec![format!("eval 'incr {key}' 1 {key}")],
            Self::Transaction => vec!["multi".to_owned(), format!("incr {key}"), "exec".to_owned()],
        }
    }

    /// The commands that must have succeeded before the pipeline is sent.
    pub(super) fn preparation(self, key: &str) -> Vec<String> {
        match self {
            Self::Release => Self::Set.commands(key),
            // The first call of a script runs alone, because the router has to store its text.
            Self::Script => [self.commands(key), Self::Release.commands(key)].concat(),
            _ => Vec::new(),
        }
    }

    /// Whether a successful `GET` shows that the change has taken effect.
    pub(super) fn is_shown_by(self, reply: &Reply) -> bool {
        reply.is_null() == (self == Self::Release)
    }
}
