//! The part of a group's state that an owner keeps on disk.
//!
//! It is stored in the meta family, whose writes are synced whatever `node.durability` says. Next to it are two slots
//! for entries, chosen by the parity of the index. One has the last applied entry, and the other the accepted one.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::Place;
use moim_protocol::api::BatchId;
use moim_protocol::consensus::{Ballot, Entry, State};
use moim_protocol::fields::{option, put_option};
use moim_protocol::keyspace;
use moim_protocol::wire::consensus::{ballot, index, put_ballot};
use moim_state::store::Store;
use moim_storage::{Family, Write};

const FORMAT: u8 = 1;

/// An owner's votes, and how far it has applied the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HardState {
    pub(super) promised: Ballot,
    /// The entry that was accepted for the index after `applied`.
    pub(super) accepted: Option<(Ballot, Arc<Entry>)>,
    pub(super) applied: State,
    /// If votes were lost with a disk, the version of a record that names the new disk. Otherwise 0.
    pub(super) lost_until: u64,
    /// Whether the keys are being replaced by a copy.
    pub(super) is_copying: bool,
    /// Set while the keys that a copy must replace come from a salvage, and have not been dropped yet.
    pub(super) damaged: Option<DamagedKeys>,
    /// How far the copy has come, once it has a chunk.
    pub(super) copied: Option<Copied>,
}

/// The position of a copy. It is stored in the batch of each chunk and of the entries on top of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Copied {
    /// Where the next chunk starts, or `None` after the last chunk.
    pub(super) next: Option<Bytes>,
    /// The last entry that was applied on top of the chunks.
    pub(super) replayed: u64,
    /// The highest index that a chunk may reflect.
    pub(super) until: u64,
    /// The version of the cluster record when the first chunk arrived.
    pub(super) record: u64,
}

impl Copied {
    fn put(&self, out: &mut Vec<u8>) {
        put_option(out, self.next.as_ref(), |out, next| out.put_length_prefixed(next));
        for number in [self.replayed, self.until, self.record] {
            out.put_varint(number);
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            next: option(reader, |it| it.slice("start of a page"))?,
            replayed: index(reader)?,
            until: index(reader)?,
            record: reader.varint("record version")?,
        })
    }
}

/// The keys of a group that were salvaged from a damaged disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DamagedKeys {
    /// The version of a cluster record from before any recovery that knows of the damage.
    pub(super) record: u64,
    /// Their number.
    pub(super) keys: u64,
    /// The latest stamp among them.
    pub(super) newest: Hlc,
}

impl HardState {
    /// Adds the state to this turn's batch, and returns the batch. Its entries must have been stored.
    pub(super) fn store(&self, place: Place, store: &mut Store) -> BatchId {
        let key = keyspace::group_key(place, None);
        store.write(Write::Put { family: Family::Meta, key, value: self.encode() })
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(96);
        out.put_u8(FORMAT);
        put_ballot(&mut out, self.promised);
        self.applied.put(&mut out);
        out.put_varint(self.lost_until);
        // Earlier releases reject the value 2, and then trust neither the votes nor the keys.
        out.put_u8(if self.damaged.is_some() { 2 } else { self.is_copying.into() });
        if let Some(DamagedKeys { record, keys, newest }) = self.damaged {
            for field in [record, keys, newest.as_u64()] {
                out.put_varint(field);
            }
        }
        put_option(&mut out, self.accepted.as_ref(), |out, (ballot, entry)| {
            put_ballot(out, *ballot);
            out.put_varint(entry.state.index);
        });
        if let Some(copied) = self.copied.as_ref().filter(|_| self.is_copying) {
            copied.put(&mut out);
        }
        out.into()
    }

    /// Decodes a state and the entries in its slots. Returns it with the last applied entry.
    pub(super) fn decode(
        encoded: Bytes,
        slots: &[Bytes],
    ) -> Result<(Self, Option<Arc<Entry>>), DecodeError> {
        Self::decode_with(encoded, slots, |entry| {
            entry.ok_or(DecodeError::Invalid("accepted entry")).map(Some)
        })
    }

    /// Like [`Self::decode`], but keeps as much as it can. The caller must discard the votes if a record was lost.
    pub(super) fn salvage(encoded: Bytes, slots: &[Bytes]) -> Self {
        let unusable = Self { is_copying: true, ..Self::default() };
        // A copy must start again, because some of its chunks may be lost.
        Self::decode_with(encoded, slots, Ok)
            .map_or(unusable, |(state, _)| Self { copied: None, ..state })
    }

    /// `check` gets the accepted entry, or `None` if no slot has it.
    fn decode_with(
        encoded: Bytes,
        slots: &[Bytes],
        check: impl Fn(Option<Arc<Entry>>) -> Result<Option<Arc<Entry>>, DecodeError>,
    ) -> Result<(Self, Option<Arc<Entry>>), DecodeError> {
        let entries = slots.iter().map(|slot| Entry::decode(slot.clone()).map(Arc::new));
        let entries = entries.collect::<Result<Vec<_>, _>>()?;
        let find = |index| entries.iter().find(|entry| entry.state.index == index).cloned();
        let mut reader = Reader::new(encoded);
        if reader.u8("format")? != FORMAT {
            return Err(DecodeError::Invalid("format of a group"));
        }
        let (promised, applied) = (ballot(&mut reader)?, State::take(&mut reader)?);
        let lost_until = reader.varint("record version")?;
        let (is_copying, damaged) = match reader.u8("state of the keys")? {
            0 => (false, None),
            1 => (true, None),
            2 => {
                let (record, keys) =
                    (reader.varint("record version")?, reader.varint("number of keys")?);
                let newest = Hlc::from_u64(reader.varint("time")?);
                (true, Some(DamagedKeys { record, keys, newest }))
            }
            _ => return Err(DecodeError::Invalid("state of the keys")),
        };
        let accepted = option(&mut reader, |reader| {
            let (ballot, entry) = (ballot(reader)?, find(reader.varint("index")?));
            Ok(check(entry)?.map(|entry| (ballot, entry)))
        })?;
        let accepted = accepted.flatten();
        let copied = (is_copying && reader.remaining() > 0).then(|| Copied::take(&mut reader));
        let copied = copied.transpose()?;
        reader.finish()?;
        let last = find(applied.index).filter(|entry| entry.state == applied && !is_copying);
        Ok((Self { promised, accepted, applied, lost_until, is_copying, damaged, copied }, last))
    }
}

/// Adds an entry to this turn's batch.
pub(super) fn store_entry(place: Place, entry: &Entry, store: &mut Store) {
    let key = keyspace::group_key(place, Some(entry.state.index % 2 == 1));
    store.write(Write::Put { family: Family::Meta, key, value: entry.encoded().clone() });
}

/// Deletes a group's state and its entries.
pub(super) fn delete(place: Place, store: &mut Store) {
    for slot in [None, Some(false), Some(true)] {
        store.write(Write::Delete { family: Family::Meta, key: keyspace::group_key(place, slot) });
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NodeId;
    use moim_protocol::consensus::Contents;

    use super::*;

    fn entry(index: u64) -> Arc<Entry> {
        let state = State { index, record: 3, keys: 7, ..State::default() };
        Arc::new(Entry::decode(Contents { state, ..Contents::default() }.encode()).unwrap())
    }

    #[test]
    fn a_state_is_decoded_with_the_entries_in_its_slots() {
        let ballot = Ballot { record: 3, round: 9, node: NodeId(4), run: 5 };
        let (last, next) = (entry(6), entry(7));
        let state = HardState {
            damaged: None,
            promised: ballot,
            accepted: Some((ballot, next.clone())),
            applied: last.state,
            lost_until: 2,
            is_copying: false,
            copied: None,
        };
        let slots = [last.encoded().clone(), next.encoded().clone()];
        assert_eq!(HardState::decode(state.encode(), &slots), Ok((state.clone(), Some(last))));
        assert!(HardState::decode(state.encode(), &slots[..1]).is_err(), "a vote is missing");
    }

    #[test]
    fn the_position_of_a_copy_is_stored() {
        let without = HardState { is_copying: true, ..HardState::default() };
        let copied = Copied { next: Some("key".into()), replayed: 7, until: 9, record: 3 };
        let with = HardState { copied: Some(copied), ..without.clone() };
        assert_eq!(HardState::decode(with.encode(), &[]), Ok((with.clone(), None)));
        assert_eq!(HardState::decode(without.encode(), &[]), Ok((without.clone(), None)));
        assert_eq!(HardState::salvage(with.encode(), &[]), without, "a damaged copy continues");
    }
}
