//! The writes that are made around a forced recovery, and the judgement of what is left of them.
//!
//! A recovery may lose acknowledged writes, so the checkers of ordinary histories do not apply. The
//! ledger instead marks the writes that must survive. A key must end up with the newest marked
//! write or with something newer.

use std::collections::BTreeMap;

use moim_core::clock::Hlc;

use crate::history::{Key, Use, Value};

/// What became of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It failed or timed out, and may still take effect.
    Unknown,
    /// It was acknowledged with this version, but the recovery may lose it.
    /// `docs/runbooks/majority-lost.md` says: "Writes and deletions that only the lost owners had are
    /// gone, in every kind of namespace."
    Acknowledged(Hlc),
    /// It was acknowledged with this version, and must survive.
    Protected(Hlc),
    /// Only the old members have it, and the recovered cluster must never show it.
    Fenced,
}

/// One write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// The value that it leaves. A deletion leaves none, and neither does a value that expires
    /// before the keys are read.
    pub(super) value: Option<Value>,
    pub(super) fate: Fate,
}

/// The writes of each key.
#[derive(Debug, Default)]
pub(super) struct Ledger(pub(super) BTreeMap<Key, Vec<Entry>>);

impl Ledger {
    /// Protects the acknowledged writes of a key for which `is_held` returns true.
    pub(super) fn protect(&mut self, key: &Key, is_held: impl Fn(Option<Value>, Hlc) -> bool) {
        for entry in self.0.get_mut(key).into_iter().flatten() {
            match entry.fate {
                Fate::Acknowledged(at) if is_held(entry.value, at) => {
                    entry.fate = Fate::Protected(at);
                }
                _ => {}
            }
        }
    }

    /// Returns what is wrong if a key has these live values in the end, each with its version.
    pub(super) fn judge(&self, key: &Key, seen: &[(Option<Value>, Hlc)]) -> Option<String> {
        let entries = self.0.get(key).map_or(&[][..], Vec::as_slice);
        let is_allowed = |value: Option<Value>| {
            value.is_some() && entries.iter().any(|it| it.value == value && it.fate != Fate::Fenced)
        };
        if let Some((value, _)) = seen.iter().find(|(value, _)| !is_allowed(*value)) {
            return Some(format!(
                "{key} has {value:?}, which is fenced, expired or unknown: {entries:?}"
            ));
        }
        let mut protected = entries.iter().filter_map(|entry| match entry.fate {
            Fate::Protected(version) => Some((version, entry.value)),
            _ => None,
        });
        let is_kept = if key.usage == Use::Cart {
            // No write of a cart names another, so all of them stay as siblings.
            protected.all(|(_, value)| seen.iter().any(|(held, _)| *held == value))
        } else {
            protected.max().is_none_or(|(least, _)| match seen.first() {
                Some(&(_, version)) => version >= least,
                None => entries.iter().any(|entry| entry.value.is_none() && entry.may_reach(least)),
            })
        };
        (!is_kept)
            .then(|| format!("{key} has {seen:?}, and has lost a protected write: {entries:?}"))
    }
}

impl Entry {
    fn may_reach(&self, least: Hlc) -> bool {
        match self.fate {
            Fate::Unknown => true,
            Fate::Acknowledged(version) | Fate::Protected(version) => version >= least,
            Fate::Fenced => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(usage: Use, entries: &[(Option<u64>, Fate)], seen: &[(u64, u64)]) -> bool {
        let key = Key::strict(usage, "k");
        let entries = entries.iter().map(|&(value, fate)| Entry { value: value.map(Value), fate });
        let ledger = Ledger([(key.clone(), entries.collect())].into());
        let seen: Vec<_> = seen.iter().map(|&(value, ms)| (Some(Value(value)), at(ms))).collect();
        ledger.judge(&key, &seen).is_none()
    }

    fn at(ms: u64) -> Hlc {
        Hlc::from_millis(ms)
    }

    #[test]
    fn a_protected_value_may_give_way_only_to_a_newer_write() {
        let entries = [
            (Some(1), Fate::Acknowledged(at(1))),
            (Some(2), Fate::Protected(at(2))),
            (Some(3), Fate::Acknowledged(at(3))),
            (Some(4), Fate::Fenced),
        ];
        let is_right = |seen| judge(Use::Register, &entries, seen);
        assert!(is_right(&[(2, 2)]) && is_right(&[(3, 3)]));
        assert!(!is_right(&[(1, 1)]) && !is_right(&[]) && !is_right(&[(4, 4)]));
    }

    #[test]
    fn a_protected_deletion_keeps_older_values_away() {
        let entries = [(Some(1), Fate::Protected(at(1))), (None, Fate::Protected(at(2)))];
        assert!(judge(Use::Register, &entries, &[]));
        assert!(!judge(Use::Register, &entries, &[(1, 1)]));
    }

    #[test]
    fn every_protected_sibling_stays() {
        let entries = [(Some(1), Fate::Protected(at(1))), (Some(2), Fate::Protected(at(2)))];
        assert!(judge(Use::Cart, &entries, &[(1, 1), (2, 2)]));
        assert!(!judge(Use::Cart, &entries, &[(2, 2)]));
    }
}
