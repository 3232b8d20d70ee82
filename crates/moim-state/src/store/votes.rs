//! Writes the votes of fenced steps, which may borrow values from the stored objects ([`moim_protocol::stored_vote`]).
//!
//! Invariant: after every batch, the disk has the values that its votes borrow. A vote is written whole in the batch that
//! replaces such a value, and before a compaction may drop the value as expired.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::object::{Header, expiry_of};
use moim_protocol::api::BatchId;
use moim_protocol::message::fence::{Entry, EntryWrite, RoundId, StepWrite};
use moim_protocol::stored_vote::{self, Loan, split_string};
use moim_storage::{Family, Write, splice};

use super::Store;

/// A loan ends this many milliseconds before its value expires.
const MARGIN_MS: u64 = 10_000;

/// A stored vote that borrows values.
#[derive(Debug)]
pub(super) struct Borrower {
    meta_key: Bytes,
    round: RoundId,
    entry: Arc<Entry>,
    /// In the order of their persisted keys.
    loans: Vec<Loan>,
    until_wall_ms: u64,
}

impl Borrower {
    /// Whether the vote loses a value if a key gets this object. The entry's own write keeps the value.
    fn loses_value(&self, key: &Bytes, object: &[u8]) -> bool {
        let loan = self.loans.binary_search_by(|loan| loan.data_key.cmp(key));
        loan.is_ok_and(|at| {
            Header::of(&self.entry.writes[self.loans[at].write].object) != Header::of(object)
        })
    }
}

impl Store {
    /// Marks the writes of an entry that keep the cached value of their key, if the object has at least `bytes_min`.
    pub fn note_same_values(&self, entry: &mut Entry, writes: &[StepWrite], bytes_min: usize) {
        for StepWrite { target, stored, .. } in writes {
            if stored.encoded.len() >= bytes_min
                && let Some((_, new)) = split_string(&stored.encoded)
                && let Some(held) = self.peek_at(&target.data_key).filter(|it| !it.is_header())
                && let Some((header, old)) = split_string(held.encoded())
                && old == new
                && let Some(at) = entry.position_of(target.key())
            {
                entry.writes[at].same_value_as = Some(header.digest());
            }
        }
    }

    /// Adds a vote to this turn's batch, and returns the batch. `locate` returns the persisted key of a user's key.
    /// A string of at least `changed_bytes_min` may borrow from a value that it has changed.
    pub fn write_vote(
        &mut self,
        meta_key: Bytes,
        (round, entry): (RoundId, Option<&Arc<Entry>>),
        (wall_ms, changed_bytes_min): (u64, usize),
        locate: impl Fn(&[u8]) -> Option<Bytes>,
    ) -> BatchId {
        let Some(entry) = entry else {
            return self.put_vote(meta_key, stored_vote::encode(round, None));
        };
        let mut loans = Vec::new();
        let mut until_wall_ms = u64::MAX;
        for (at, write) in entry.writes.iter().enumerate() {
            if (write.same_value_as.is_some() || write.object.len() >= changed_bytes_min)
                && let Some(data_key) = locate(&write.key)
                && let Some((loan, until_ms)) = self.loan_for((at, write), data_key)
                && wall_ms < until_ms
            {
                until_wall_ms = until_wall_ms.min(until_ms);
                loans.push(loan);
            }
        }
        loans.sort_unstable_by(|one, other| one.data_key.cmp(&other.data_key));
        let record = stored_vote::encode_borrowing(round, entry, &loans);
        if loans.is_empty() {
            return self.put_vote(meta_key, record);
        }
        let batch = self.put_vote(meta_key.clone(), record);
        self.borrowers.push(Borrower {
            meta_key,
            round,
            entry: Arc::clone(entry),
            loans,
            until_wall_ms,
        });
        batch
    }

    /// Returns the loan for the write at a position, if its key has most of its value. Also returns the Unix millisecond at
    /// which the loan must end.
    fn loan_for(&self, (at, write): (usize, &EntryWrite), data_key: Bytes) -> Option<(Loan, u64)> {
        let (_, new) = split_string(&write.object)?;
        let cached = self.peek_at(&data_key)?;
        let held = cached.encoded();
        let (header, old) = split_string(held)?;
        let change = match write.same_value_as {
            Some(digest) if digest == header.digest() => None,
            None if !cached.is_header() => {
                Some((header.digest(), splice::between(old, new, 0)?.into()))
            }
            _ => return None,
        };
        let deadlines =
            [expiry_of(held), expiry_of(&write.object)].into_iter().filter(|&it| it != 0);
        let until_ms = deadlines.min().unwrap_or(u64::MAX).saturating_sub(MARGIN_MS);
        Some((Loan { write: at, data_key, change }, until_ms))
    }

    fn put_vote(&mut self, key: Bytes, record: Vec<u8>) -> BatchId {
        self.write(Write::Put { family: Family::Meta, key, value: record.into() })
    }

    /// Ends the loans whose value or vote is about to be replaced.
    pub(super) fn end_loans_before(&mut self, write: &Write) {
        match write {
            Write::Put { family: Family::Data, key, value } => {
                self.end_loans(|it| it.loses_value(key, value));
            }
            Write::Delete { family: Family::Data, key } => {
                self.end_loans(|it| it.loses_value(key, &[]));
            }
            Write::DeleteRange { family: Family::Data, .. } => self.end_loans(|_| true),
            Write::Put { family: Family::Meta, key, .. }
            | Write::Delete { family: Family::Meta, key } => {
                self.borrowers.retain(|it| it.meta_key != key);
            }
            _ => {}
        }
    }

    /// Ends the loans whose values will expire soon.
    pub(crate) fn end_expiring_loans(&mut self, wall_ms: u64) {
        self.end_loans(|it| it.until_wall_ms <= wall_ms);
    }

    /// Writes the matching votes whole.
    fn end_loans(&mut self, ends: impl Fn(&Borrower) -> bool) {
        while let Some(at) = self.borrowers.iter().position(&ends) {
            let Borrower { meta_key, round, entry, .. } = self.borrowers.swap_remove(at);
            self.put_vote(meta_key, stored_vote::encode(round, Some(&entry)));
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_core::clock::Hlc;
    use moim_protocol::keyspace::{self, META_FENCE_VOTE};
    use moim_protocol::options::Options;
    use moim_protocol::stored::StoredObject;
    use moim_protocol::stored_vote::Values;
    use moim_protocol::target::Target;
    use moim_storage::memory::MemoryEngine;
    use moim_storage::{Durability, Engine};

    use super::super::cost::stored;
    use super::*;

    fn target() -> Target {
        Target::new(NamespaceId(0), b"session", keyspace::partition(1).unwrap())
    }

    /// The version that the vote writes. It may change the last byte of the value.
    fn voted(is_changed: bool) -> StoredObject {
        let mut encoded = stored(1, true).encoded.to_vec();
        *encoded.last_mut().unwrap() += u8::from(is_changed);
        StoredObject::decode(encoded.into()).unwrap()
    }

    /// Returns what a restart finds after a vote and then `change`. That must not depend on whether the vote changes the value.
    fn after(change: impl Fn(&mut Store, Bytes)) -> Values {
        let [same, changed] = [false, true].map(|it| after_vote(&voted(it), &change));
        assert_eq!(same, changed);
        same
    }

    /// Votes for a write whose replies have the value.
    fn after_vote(voted: &StoredObject, change: impl FnOnce(&mut Store, Bytes)) -> Values {
        let mut store = Store::new(1, &Options::DEFAULT, BatchId(0));
        store.note_loaded(&target().data_key, None, true);
        store.put(target().data_key, stored(0, true));
        let writes =
            [StepWrite { target: target(), stored: voted.clone(), frees_room: false, read: None }];
        let (_, value) = split_string(&voted.encoded).unwrap();
        let replies =
            [&b"$ $1\r\nx $99999\r\n $2048\r\n"[..], value, b"\r\n"].concat().repeat(2).into();
        let mut entry = Entry { replies, ..Entry::new(Hlc::ZERO, &writes, &Vec::new()) };
        store.note_same_values(&mut entry, &writes, 0);
        let entry = Arc::new(entry);
        store.write_vote(
            META_FENCE_VOTE.into(),
            (RoundId::default(), Some(&entry)),
            (0, 0),
            |_| Some(target().data_key),
        );
        assert!(store.batch.last().unwrap().bytes() < 400);

        change(&mut store, target().data_key);
        let disk = MemoryEngine::new(None);
        disk.apply(&[store.batch], Durability::Synced).unwrap();
        let rows = vec![(
            META_FENCE_VOTE.into(),
            disk.get(Family::Meta, META_FENCE_VOTE).unwrap().unwrap(),
        )];
        let rows = stored_vote::fill_in(rows, |key| disk.get(Family::Data, key)).unwrap();
        let (_, restored, values) = stored_vote::decode(rows[0].1.clone()).unwrap();
        assert_eq!(restored == Some(entry), values != Values::Lost);
        values
    }

    #[test]
    fn a_vote_borrows_from_the_earlier_version_or_from_its_own_write() {
        assert_eq!(after(|_, _| {}), Values::Borrowed);
        for own in [false, true].map(voted) {
            assert_eq!(
                after_vote(&own, |store, key| _ = store.put(key, own.clone())),
                Values::Borrowed
            );
        }
    }

    #[test]
    fn a_vote_is_written_whole_before_its_value_is_replaced_removed_or_expired() {
        assert_eq!(after(|store, key| _ = store.put(key, stored(2, true))), Values::Own);
        assert_eq!(after(|store, key| _ = store.remove(&key)), Values::Own);
        assert_eq!(after(|store, _| store.drop_places([target().place()].into())), Values::Own);
        let until_ms = expiry_of(&stored(0, true).encoded) - MARGIN_MS;
        assert_eq!(after(|store, _| store.end_expiring_loans(until_ms - 1)), Values::Borrowed);
        assert_eq!(after(|store, _| store.end_expiring_loans(until_ms)), Values::Own);
    }

    #[test]
    fn a_vote_takes_no_value_from_another_version_on_a_damaged_disk() {
        let (family, value) = (Family::Data, stored(2, true).encoded);
        assert_eq!(
            after(|store, key| store.batch.push(Write::Put { family, key, value: value.clone() })),
            Values::Lost
        );
        assert_eq!(
            after(|store, key| store.batch.push(Write::Delete { family, key })),
            Values::Lost
        );
    }
}
