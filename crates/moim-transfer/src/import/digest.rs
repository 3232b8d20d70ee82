//! A digest of a value that depends neither on its pieces, nor on the order in which a server lists a set or hash.

use moim_commands::{Content, Stream};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed, xxh3_128, xxh3_128_with_seed};

use crate::value;

#[derive(Default)]
pub(super) struct Digest {
    /// The bytes of a string, or the elements of a list or stream.
    ordered: Xxh3,
    /// The sum of the hashes of other elements.
    unordered: u128,
    /// The last piece of a stream.
    stream: Option<Stream>,
    /// The earliest deadline of a field.
    pub(super) field_expires_ms: Option<u64>,
}

impl Digest {
    /// Adds a whole value, or its next piece.
    pub(super) fn add(&mut self, piece: Content) {
        match piece {
            Content::String(bytes) => self.ordered.update(&bytes),
            Content::List(items) => {
                for item in items {
                    self.add_item(&item);
                }
            }
            Content::Set(members) => {
                for name in members {
                    self.add_named(&name, &[], 0);
                }
            }
            Content::Hash(fields) => {
                for (name, value) in fields {
                    self.add_named(&name, &value, 0);
                }
            }
            Content::ExpiringHash(fields) => {
                let deadlines = fields.iter().map(|field| field.2).filter(|ms| *ms != 0);
                self.field_expires_ms = deadlines.chain(self.field_expires_ms).min();
                for (name, value, deadline_ms) in fields {
                    self.add_named(&name, &value, deadline_ms);
                }
            }
            Content::SortedSet(members) => {
                for (name, score) in members {
                    // Moim stores a score of -0 as 0.
                    self.add_named(&name, &[], (score + 0.0).to_bits());
                }
            }
            Content::Stream(stream) => {
                for entry in stream.iter() {
                    self.ordered.update(&entry.id().to_bytes());
                    entry.words().for_each(|word| self.add_item(&word));
                }
                self.stream = Some(stream);
            }
        }
    }

    fn add_item(&mut self, item: &[u8]) {
        self.ordered.update(&xxh3_128(item).to_le_bytes());
    }

    fn add_named(&mut self, name: &[u8], value: &[u8], number: u64) {
        let hash = xxh3_128_with_seed(
            value,
            xxh3_64_with_seed(&number.to_le_bytes(), xxh3_64_with_seed(name, 0)),
        );
        self.unordered = self.unordered.wrapping_add(hash);
    }

    pub(super) fn finish(mut self) -> u128 {
        if let Some(stream) = &self.stream {
            // Older formats lack the time at which a consumer was last active, and only `XINFO` shows it.
            let mut rest = stream.without_entries();
            for (group, _) in stream.groups() {
                for (name, mut consumer) in stream.consumers(&group) {
                    consumer.active_ms = None;
                    rest.put_consumer(&group, &name, consumer);
                }
            }
            self.ordered.update(&value::encode(&Content::Stream(rest)));
        }
        self.ordered.update(&self.unordered.to_le_bytes());
        self.ordered.digest128()
    }
}
