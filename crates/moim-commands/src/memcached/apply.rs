//! Runs an [`Operation`] on its key.

use bytes::Bytes;
use moim_core::object::ItemMeta;

use super::{Answer, Item, Kind, Operation, number};
use crate::keys::Bits;
use crate::{Arguments, Expiry, KeyType, Keys, OwnedArguments, Reply, Value, table};

/// Runs an encoded operation, and returns its encoded answer.
pub(crate) fn run(keys: &mut Keys, arguments: Arguments<'_>) -> Reply {
    let Some(operation) = Operation::of(arguments) else {
        return keys.refuse_with("ERR the node that serves this key cannot decode the operation");
    };
    let (key, operation) = (arguments.get(1), operation.starting_at(keys.now_ms()));
    let result = operation.apply(keys, key, arguments.get(3)).map(|it| Reply::Bulk(it.encode()));
    operation.announce(keys, key, &result);
    result.unwrap_or_else(|error| error)
}

impl Operation {
    fn apply(&self, keys: &mut Keys, key: &[u8], data: &[u8]) -> Result<Answer, Reply> {
        let store = |keys: &mut Keys| self.create_item(keys, key, data, self.expiry);
        match (self.kind, self.cas) {
            (Kind::Add, _) if keys.exists(key)? => return Ok(Answer::NotStored),
            (Kind::Set, None) | (Kind::Add, _) => return store(keys),
            (Kind::Delete, None) => return delete(keys, key),
            _ => {}
        }
        let is_item = keys.kind(key)? == Some(KeyType::String);
        let held = if is_item { keys.value(key)? } else { None };
        let Some(held) = held else { return self.apply_to_missing(keys, key, data) };
        keys.spend(held.bytes.len() as u64 / 4)?;
        if self.cas.is_some_and(|cas| cas != held.cas_token()) {
            return Ok(Answer::Exists);
        }
        match self.kind {
            Kind::Get => self.touch(keys, key, held),
            Kind::Set | Kind::Add | Kind::Replace => store(keys),
            Kind::Delete => delete(keys, key),
            Kind::Append => self.revise(keys, key, &held, [&*held.bytes, data].concat()),
            Kind::Prepend => self.revise(keys, key, &held, [data, &*held.bytes].concat()),
            Kind::Increment | Kind::Decrement => {
                let Some(number) = number::<u64>(&held.bytes) else {
                    return Ok(Answer::NotANumber);
                };
                let result = match self.kind {
                    Kind::Increment => number.wrapping_add(self.delta),
                    _ => number.saturating_sub(self.delta),
                };
                self.revise(keys, key, &held, result.to_string().into_bytes())
            }
        }
    }

    /// The key is missing, or holds another type than a string.
    fn apply_to_missing(&self, keys: &mut Keys, key: &[u8], data: &[u8]) -> Result<Answer, Reply> {
        if self.create.is_some() && keys.exists(key)? {
            return Ok(Answer::NotStored);
        }
        match (self.kind, self.create) {
            (Kind::Append | Kind::Prepend, Some(_)) => {
                self.create_item(keys, key, data, self.create)
            }
            (Kind::Increment | Kind::Decrement, Some(_)) => {
                self.create_item(keys, key, self.initial.to_string().as_bytes(), self.create)
            }
            (Kind::Append | Kind::Prepend, None) => Ok(Answer::NotStored),
            (Kind::Replace, _) if self.cas.is_none() => Ok(Answer::NotStored),
            _ => Ok(Answer::NotFound),
        }
    }

    fn create_item(
        &self,
        keys: &mut Keys,
        key: &[u8],
        data: &[u8],
        expiry: Option<Expiry>,
    ) -> Result<Answer, Reply> {
        let expires_ms = keys.deadline(expiry.unwrap_or(Expiry::Default));
        let item = ItemMeta::with_random_nonce(self.flags, keys.draw());
        let value = Value { item, ..Value::new(Bytes::copy_from_slice(data), expires_ms) };
        self.put(keys, key, value, None)
    }

    /// Gives an item new bytes and a new token. It keeps its flags.
    fn revise(
        &self,
        keys: &mut Keys,
        key: &[u8],
        held: &Value,
        bytes: Vec<u8>,
    ) -> Result<Answer, Reply> {
        let item = ItemMeta::with_random_nonce(held.item.flags(), keys.draw());
        let value = Value { item, ..Value::new(bytes.into(), self.deadline_of(keys, held)) };
        self.put(keys, key, value, Some(held.expires_ms))
    }

    /// Changes the deadline, if the operation has another one. As in memcached, the item keeps its token.
    fn touch(&self, keys: &mut Keys, key: &[u8], held: Value) -> Result<Answer, Reply> {
        let (earlier_ms, expires_ms) = (held.expires_ms, self.deadline_of(keys, &held));
        if expires_ms == earlier_ms || keys.skips_refresh(key, earlier_ms, expires_ms) {
            return Ok(self.answer_with(&held, Some(earlier_ms)));
        }
        if let (Some(Bits::Blocks(_)), Some(expiry)) = (keys.bits(key)?, self.expiry) {
            keys.set_expiry(key, expiry)?;
            return Ok(self.answer_with(&Value { expires_ms, ..held }, Some(earlier_ms)));
        }
        self.put(
            keys,
            key,
            Value { item: held.item_with_nonce(), expires_ms, ..held },
            Some(earlier_ms),
        )
    }

    fn deadline_of(&self, keys: &Keys, held: &Value) -> u64 {
        self.expiry.map_or(held.expires_ms, |expiry| keys.deadline(expiry))
    }

    fn put(
        &self,
        keys: &mut Keys,
        key: &[u8],
        value: Value,
        earlier_expires_ms: Option<u64>,
    ) -> Result<Answer, Reply> {
        let answer = self.answer_with(&value, earlier_expires_ms);
        keys.put(key, value).map(|()| answer)
    }

    /// Causes the keyspace notifications of the Redis command that does the same.
    fn announce(&self, keys: &mut Keys, key: &[u8], result: &Result<Reply, Reply>) {
        if keys.notifier.is_none() {
            return;
        }
        let name = match (self.redis_name(), self.expiry) {
            ("set", Some(Expiry::At(_))) => "setex",
            (name, _) => name,
        };
        let arguments = OwnedArguments::of(&[name.as_bytes(), key, b""]);
        if let Some(command) = table::find(arguments.borrow()) {
            keys.end_command(command, arguments.borrow(), result);
        }
    }
}

fn delete(keys: &mut Keys, key: &[u8]) -> Result<Answer, Reply> {
    Ok(if keys.delete(key)? { Answer::Done(Item::default()) } else { Answer::NotFound })
}
