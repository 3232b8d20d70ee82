//! The methods of [`Keys`] that work on a value of any type.

use super::{Held, KeyType, Keys, Refusal, Value, Want};
use crate::transfer::copy::StagedCopy;
use crate::work::Work;
use crate::{Expiry, Reply};

impl Keys {
    /// Whether the key has a value.
    pub fn exists(&mut self, key: &[u8]) -> Result<bool, Reply> {
        Ok(self.look(key)? != Held::Missing)
    }

    /// The key's deadline in Unix milliseconds (0 for never), or `None` if it has no value.
    pub fn expires_ms(&mut self, key: &[u8]) -> Result<Option<u64>, Reply> {
        match self.look(key)? {
            Held::Missing => Ok(None),
            Held::Siblings(siblings) => Err(self.refuse(Refusal::Conflict { siblings })),
            held => Ok(Some(held.expires_ms())),
        }
    }

    /// The type of the key's value.
    pub fn kind(&mut self, key: &[u8]) -> Result<Option<KeyType>, Reply> {
        Ok(self.look(key)?.key_type())
    }

    /// Whether the namespace's slack lets a key keep the deadline `held_ms`, although a client has
    /// asked for `wanted_ms`. Both are 0 for never.
    ///
    /// `held_ms` is the stored deadline, so the errors of several skipped refreshes do not add up.
    pub(crate) fn skips_refresh(&self, key: &[u8], held_ms: u64, wanted_ms: u64) -> bool {
        if held_ms == 0 || wanted_ms < held_ms {
            return false;
        }
        let added_ms = u128::from(wanted_ms - held_ms);
        let ttl_ms = u128::from(wanted_ms.saturating_sub(self.now_ms()));
        // If the program has written the key anyway, the exact deadline costs nothing.
        added_ms * 100 < ttl_ms * u128::from(self.rules.refresh_slack_percent)
            && !self.has_written(key)
    }

    /// Changes the key's expiry and returns whether it has a value. An expiry in the past deletes the key.
    pub fn set_expiry(&mut self, key: &[u8], expiry: Expiry) -> Result<bool, Reply> {
        let expires_ms = self.deadline(expiry);
        match self.look(key)? {
            Held::Missing => return Ok(false),
            Held::Value(value) => {
                let increments = self.increments(key);
                self.put(key, Value { expires_ms, ..value })?;
                self.record(key, increments);
            }
            Held::Collection(mut contents) => {
                contents.set_expires_ms(expires_ms);
                self.put_collection(key, contents)?;
            }
            Held::Stub { .. } if (1..=self.now_ms()).contains(&expires_ms) => {
                return self.delete(key);
            }
            Held::Stub { .. } => return Err(self.want(key, Want::Elements)),
            Held::Omitted { .. } | Held::OmittedCollection { .. } => {
                return Err(self.refuse(Refusal::Omitted));
            }
            Held::Siblings(siblings) => return Err(self.refuse(Refusal::Conflict { siblings })),
        }
        Ok(true)
    }

    /// Replaces `target` with the value, deadline and flags of `source`. Returns whether `source` has a value.
    pub fn copy(&mut self, source: &[u8], target: &[u8]) -> Result<bool, Reply> {
        match self.look(source)? {
            Held::Missing => return Ok(false),
            held if let Some(&copy) = self.run.staged.as_deref() => {
                let expires_ms = self.deadline(Expiry::of_deadline(held.expires_ms()));
                self.put_staged(copy, target, expires_ms)?;
            }
            Held::Value(value) => {
                let expires_ms = self.deadline(Expiry::of_deadline(value.expires_ms));
                let item = value.item.only_flags();
                self.put(target, Value { item, ..Value::new(value.bytes, expires_ms) })?;
            }
            Held::Collection(mut contents) => {
                Work::Change.charge(self, contents.expired_fields(self.now_ms()))?;
                contents.remove_expired_fields(self.now_ms(), usize::MAX);
                self.check_written_bytes(contents.bytes())?;
                let expiry = Expiry::of_deadline(contents.expires_ms());
                self.store(target, contents, expiry)?;
            }
            Held::Stub { collection, length } => {
                let fields_expire = collection.next_field_deadline_ms().is_some();
                self.check_written_elements(length.filter(|_| !fields_expire).unwrap_or(0) as u64)?;
                return Err(self.want(source, Want::Elements));
            }
            Held::Omitted { .. } | Held::OmittedCollection { .. } => {
                return Err(self.refuse(Refusal::Omitted));
            }
            Held::Siblings(siblings) => return Err(self.refuse(Refusal::Conflict { siblings })),
        }
        Ok(true)
    }

    /// Makes [`Self::copy`] take this copy in the current run.
    pub(crate) fn use_staged_copy(&mut self, copy: StagedCopy) {
        self.run.staged = Some(Box::new(copy));
    }

    /// Only the owner of a slot can pass pages to another key. A wide step therefore writes an empty string with the
    /// deadline, and must tell the owner to store the copy in its place.
    fn put_staged(
        &mut self,
        copy: StagedCopy,
        target: &[u8],
        expires_ms: u64,
    ) -> Result<(), Reply> {
        if !self.rules.renames_pages {
            return self.put(target, Value::new(bytes::Bytes::new(), expires_ms));
        }
        let contents = copy.take(self, target, expires_ms)?;
        self.put_transferred(target, contents)
    }

    /// Gives the value of `source` to another key. That key takes over the pages of a paged collection.
    pub(crate) fn rename(&mut self, source: &[u8], target: &[u8]) -> Result<(), Reply> {
        if self.rules.renames_pages
            && self.share_pages(source, target)
            && let Held::Collection(contents) = self.look(source)?
            && let Some(mut renamed) = contents.renamed()
        {
            renamed.set_expires_ms(self.deadline(Expiry::of_deadline(contents.expires_ms())));
            self.put_transferred(target, renamed)?;
        } else {
            self.copy(source, target)?;
        }
        self.delete(source).map(drop)
    }

    /// Deletes the key and returns whether it had a value. The deletion is stored even if it had none, because a
    /// replica that was not read may hold one.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Reply> {
        Ok(self.remove(key)? != Held::Missing)
    }

    /// As [`Self::delete`], but returns what the key held.
    pub fn remove(&mut self, key: &[u8]) -> Result<Held, Reply> {
        let now_ms = self.now_ms();
        self.fetch(key)?;
        let entry = self.prepare_write(key, 0)?;
        let held = Some(std::mem::take(&mut entry.held)).filter(|held| held.is_live(now_ms));
        entry.changed |= held.is_some();
        Ok(held.unwrap_or_default())
    }
}
