//! The methods of [`Keys`] that read and write strings.

use bytes::{Bytes, BytesMut};
use moim_core::object::ItemMeta;

use super::{Bits, Held, Keys, Refusal, Value};
use crate::{Expiry, Reply, wrong_type};

impl Keys {
    /// The key's string and deadline. Fails with `WRONGTYPE` if the key holds a collection.
    pub fn value(&mut self, key: &[u8]) -> Result<Option<Value>, Reply> {
        let held = self.look(key)?;
        self.value_of(key, held)
    }

    pub(super) fn value_of(&mut self, key: &[u8], held: Held) -> Result<Option<Value>, Reply> {
        match held {
            Held::Missing => Ok(None),
            Held::Value(value) => Ok(Some(value)),
            held if held.is_bitmap() => {
                let (expires_ms, bitmap) = (held.expires_ms(), self.blocks_of(key, held)?);
                let (implied_nonce, bits) = (bitmap.nonce(), Bits::Blocks(bitmap));
                let bytes = self.read_part(&bits, 0..bits.len())?;
                Ok(Some(Value { implied_nonce, ..Value::new(bytes, expires_ms) }))
            }
            Held::Collection(_) | Held::OmittedCollection { .. } | Held::Stub { .. } => {
                Err(wrong_type())
            }
            Held::Omitted { .. } => Err(self.refuse(Refusal::Omitted)),
            Held::Siblings(siblings) => Err(self.refuse(Refusal::Conflict { siblings })),
        }
    }

    /// The key's string.
    pub fn string(&mut self, key: &[u8]) -> Result<Option<Bytes>, Reply> {
        Ok(self.value(key)?.map(|value| value.bytes))
    }

    /// Sets the key's string and expiry. An expiry in the past deletes the key.
    pub fn set(&mut self, key: &[u8], bytes: Bytes, expiry: Expiry) -> Result<(), Reply> {
        let expires_ms = self.deadline(expiry);
        self.put(key, Value::new(bytes, expires_ms))
    }

    /// Sets the key's string and keeps its deadline. A new key gets the namespace's default expiry.
    pub fn overwrite(&mut self, key: &[u8], bytes: Bytes) -> Result<(), Reply> {
        let expires_ms = self.expires_ms(key)?.unwrap_or_else(|| self.deadline(Expiry::Default));
        self.put(key, Value::new(bytes, expires_ms))
    }

    /// Like [`Self::overwrite`], for a string that was computed from the key's string. It keeps its Memcached flags.
    pub fn replace(&mut self, key: &[u8], bytes: Bytes) -> Result<(), Reply> {
        let Held::Value(held) = self.look(key)? else { return self.overwrite(key, bytes) };
        self.put(key, Value { item: held.item.only_flags(), ..Value::new(bytes, held.expires_ms) })
    }

    /// Changes the key's string in place and keeps its deadline and flags. A missing key starts empty, and the string is
    /// first padded with zeros to `length` bytes. Only the first edit of a key in a run copies its string.
    pub fn edit<T>(
        &mut self,
        key: &[u8],
        length: u64,
        change: impl FnOnce(&mut [u8]) -> T,
    ) -> Result<T, Reply> {
        let (old, expires_ms, item) = match self.value(key)? {
            Some(value) => (value.bytes, value.expires_ms, value.item.only_flags()),
            None => (Bytes::new(), self.deadline(Expiry::Default), ItemMeta::NONE),
        };
        let held_length = old.len() as u64;
        let length = length.max(held_length);
        let entry = self.prepare_write(key, length)?;
        // The entry must not share the string any more.
        entry.held = Held::Missing;
        let (mut bytes, copied) = match old.try_into_mut() {
            Ok(bytes) => (bytes, length - held_length),
            Err(shared) => (BytesMut::from(&*shared), length),
        };
        bytes.resize(usize::try_from(length).expect("the pair limit fits into memory"), 0);
        let result = change(&mut bytes);
        (entry.held, entry.changed) =
            (Held::Value(Value { item, ..Value::new(bytes.freeze(), expires_ms) }), true);
        self.spend(copied / 4)?;
        Ok(result)
    }

    pub(crate) fn put(&mut self, key: &[u8], value: Value) -> Result<(), Reply> {
        let has_listings = self.run.listings.as_ref().is_some_and(|it| !it.is_empty());
        if self.rules.reads_before_writes || has_listings || self.events_need_reads() {
            self.fetch(key)?;
        }
        let length = value.bytes.len() as u64;
        let held = Some(Held::Value(value)).filter(|held| held.is_live(self.now_ms()));
        let entry = self.prepare_write(key, if held.is_some() { length } else { 0 })?;
        (entry.held, entry.changed) = (held.unwrap_or_default(), true);
        Ok(())
    }
}
