//! Checks hashes with deadlines that only one client uses ([`crate::collection`]).
//!
//! The client's requests follow each other, so each must read either all fields of the key's current
//! life or none. It must read all of them while no clock has reached the deadline, even if a replica
//! that missed a refresh has let the key expire. It must read none once all clocks have passed the
//! deadline. Fields of an earlier life never come back.

use super::{Findings, Levels, Property};
use crate::collection::Change;
use crate::history::{Call, Operation};

/// The state of the key after the requests so far.
#[derive(Default)]
struct Life {
    fields: Vec<u64>,
    /// In Unix milliseconds, or 0 for none.
    deadline_ms: u64,
    /// The latest time that any clock has shown since the deadline was set.
    reached_ms: u64,
}

/// Judges one key, up to the first write whose outcome is unknown or that missed an earlier write.
pub fn check(operations: &[&Operation], levels: Levels, findings: &mut Findings) {
    let (mut life, mut writes) = (Life::default(), Vec::<&Operation>::new());
    for &request in operations {
        let Call::Change(change) = request.call else { continue };
        let clocks = request.clocks;
        life.reached_ms = life.reached_ms.max(clocks.any.1).max(clocks.reclaimed_ms);
        let is_promised = writes.iter().all(|write| levels.reads(request, write));
        if let Some((property, what)) =
            request.elements().and_then(|read| life.objection(read, clocks.any.0))
        {
            let shown = [&writes[writes.len().saturating_sub(6)..], &[request]].concat();
            findings.add(is_promised, property, what, &shown);
        }
        if request.is_void() {
            continue;
        }
        let Some(read) = request.elements().filter(|_| is_promised) else { return };
        if read.is_empty() {
            life = Life::default();
        }
        life.fields.extend(change.added());
        if let Change::Open(_, deadline_ms) | Change::Refresh(deadline_ms) = change {
            (life.deadline_ms, life.reached_ms) = (deadline_ms, clocks.any.1);
        }
        writes.push(request);
    }
}

impl Life {
    /// Returns why a request must not read these fields, if all clocks showed at least `earliest_ms`.
    fn objection(&self, read: &[u64], earliest_ms: u64) -> Option<(Property, String)> {
        let has_passed = |now_ms| (1..=now_ms).contains(&self.deadline_ms);
        let property = if read.is_empty() && has_passed(self.reached_ms) {
            return None;
        } else if read.iter().any(|field| !self.fields.contains(field)) {
            Property::RemovedStaysAway
        } else if read != self.fields {
            Property::RefreshedKeysStayWhole
        } else if has_passed(earliest_ms) {
            Property::ExpiredIsGone
        } else {
            return None;
        };
        Some((
            property,
            format!("the key has the fields {:?} until {}", self.fields, self.deadline_ms),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::tests::Story;
    use crate::history::Answer;

    /// Returns the promises that a read at `now_ms` breaks. Before it, two fields were set and the deadline was moved
    /// from 2,000 to 5,000.
    fn broken(now_ms: u64, read: &[u64]) -> Vec<Property> {
        let mut story = Story::default();
        let writes = [
            (Change::Open(1, 2_000), &[][..]),
            (Change::Add(2), &[1]),
            (Change::Refresh(5_000), &[1, 2]),
        ];
        for ((change, read), at) in writes.into_iter().zip(0..) {
            story.tell((2 * at, 2 * at + 1), Call::Change(change), Answer::Elements(read.to_vec()));
        }
        story.tell((8, 9), Call::Change(Change::Get), Answer::Elements(read.to_vec())).clocks.any =
            (now_ms, now_ms);
        story.judge(check).0
    }

    #[test]
    fn a_refreshed_key_keeps_all_fields_until_its_new_deadline() {
        assert_eq!(broken(3_000, &[1, 2]), []);
        assert_eq!(broken(3_000, &[]), [Property::RefreshedKeysStayWhole]);
        assert_eq!(broken(3_000, &[2]), [Property::RefreshedKeysStayWhole]);
        assert_eq!(broken(3_000, &[0, 1, 2]), [Property::RemovedStaysAway]);
        assert_eq!(broken(5_000, &[]), []);
        assert_eq!(broken(5_000, &[1, 2]), [Property::ExpiredIsGone]);
    }
}
