//! Read-modify-write operations on one key, expressed as enum variants rather than as Redis
//! commands.
//!
//! This version sends programs instead, but version 0.4.0 still sends updates. They call the same functions as the
//! commands do. New commands get no variant here.

use bytes::Bytes;
pub use moim_commands::expiry::ExpiryCondition;
pub use moim_commands::strings::Condition;
use moim_commands::{Held, KeyType, Keys, expiry, strings};

pub use crate::failure::UpdateError;
pub use crate::outcome::Reply;
use moim_commands::Expiry;

use crate::failure::Failure;
use crate::outcome::Outcome;

/// A change that depends on the current value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// Sets the value if the condition holds. Returns [`Reply::Set`] with the previous value.
    Set {
        /// The new value.
        value: Bytes,
        /// The new expiry, or `None` to keep the current one.
        expiry: Option<Expiry>,
        /// The condition for setting the value.
        condition: Condition,
    },
    /// Deletes the key even if no value was found, because the read may have missed one. Returns
    /// [`Reply::Value`] with the previous value.
    Delete,
    /// Deletes the key if a value was found (`GETDEL`). Returns [`Reply::Value`] with that value.
    Take,
    /// Deletes the key if it has this value. Returns [`Reply::Integer`] 1 or 0.
    DeleteIfEqual(Bytes),
    /// Appends to the value. Returns the new length.
    Append(Bytes),
    /// Overwrites the value from an offset, padding with zeros. Returns the new length.
    SetRange {
        /// The offset, in bytes.
        offset: u32,
        /// The bytes to write. An empty patch leaves the key unchanged.
        patch: Bytes,
    },
    /// Adds to a decimal integer. Returns the sum.
    Add(i64),
    /// Adds to a decimal number. Returns [`Reply::Value`] with the sum as text. The field holds the
    /// bits of an `f64`, which stands for its shortest decimal text.
    AddFloat(u64),
    /// Changes the expiry if the condition holds. Returns [`Reply::Integer`] 1 or 0.
    Expire {
        /// The new expiry. [`Expiry::Never`] removes the expiry, and returns 0 if there was none.
        expiry: Expiry,
        /// The condition for changing the expiry.
        condition: ExpiryCondition,
    },
    /// Like [`Self::Expire`], but returns [`Reply::Value`] with the value (`GETEX`).
    GetAndExpire(Expiry),
    /// Changes the expiry if the key has the expected value. Returns [`Reply::Integer`] 1 or 0.
    ExpireIfEqual {
        /// The value to compare with.
        expected: Bytes,
        /// The new expiry.
        expiry: Expiry,
    },
}

impl Update {
    /// Runs the update between [`Keys::begin`] and [`Keys::end`].
    pub fn apply(&self, keys: &mut Keys, key: &[u8]) -> Outcome {
        self.run(keys, key).map_or_else(
            |error| Outcome::Failed(Failure::Update(UpdateError::of(&error))),
            Outcome::Updated,
        )
    }

    fn run(&self, keys: &mut Keys, key: &[u8]) -> Result<Reply, moim_commands::Reply> {
        let length = |length: usize| Reply::Integer(i64::try_from(length).unwrap_or(i64::MAX));
        let truth = |truth: bool| Reply::Integer(truth.into());
        Ok(match self {
            Self::Set { value, expiry, condition } => {
                let previous = string_unless_collection(keys, key)?;
                let applied = strings::set_if(keys, (key, value.clone()), *expiry, *condition)?;
                Reply::Set { applied, previous }
            }
            Self::Delete => Reply::Value(match keys.remove(key)? {
                Held::Missing => None,
                Held::Value(value) => Some(value.bytes),
                Held::Omitted { .. }
                | Held::Collection(_)
                | Held::OmittedCollection { .. }
                | Held::Stub { .. }
                | Held::Siblings(_) => Some(Bytes::new()),
            }),
            Self::Take => Reply::Value(strings::take(keys, key)?),
            Self::DeleteIfEqual(expected) => truth(
                string_unless_collection(keys, key)?.as_ref() == Some(expected)
                    && keys.delete(key)?,
            ),
            Self::Append(tail) => length(strings::append_to(keys, key, tail)?),
            Self::SetRange { offset, patch } => {
                length(strings::patch(keys, key, *offset as usize, patch)?)
            }
            Self::Add(amount) => Reply::Integer(strings::add(keys, key, *amount)?),
            Self::AddFloat(bits) => {
                let amount = f64::from_bits(*bits).to_string();
                Reply::Value(Some(strings::add_float(keys, key, amount.as_bytes())?))
            }
            Self::Expire { expiry, condition } => {
                truth(expiry::expire_if(keys, key, *expiry, &[*condition])?)
            }
            Self::GetAndExpire(expiry) => {
                let value = keys.string(key)?;
                expiry::expire_if(keys, key, *expiry, &[])?;
                Reply::Value(value)
            }
            Self::ExpireIfEqual { expected, expiry } => {
                let is_equal = keys.string(key)?.as_ref() == Some(expected);
                if is_equal {
                    keys.set(key, expected.clone(), *expiry)?;
                }
                truth(is_equal)
            }
        })
    }

    /// The minimum size of the value after the update. It lets an oversized update be rejected
    /// before the value is read.
    pub fn bytes_at_least(&self) -> u64 {
        match self {
            Self::Set { value, .. } => value.len() as u64,
            Self::Append(tail) => tail.len() as u64,
            Self::SetRange { patch, .. } if patch.is_empty() => 0,
            Self::SetRange { offset, patch } => u64::from(*offset) + patch.len() as u64,
            _ => 0,
        }
    }
}

/// The key's string. A collection equals no string, and a conditional write may replace it.
fn string_unless_collection(
    keys: &mut Keys,
    key: &[u8],
) -> Result<Option<Bytes>, moim_commands::Reply> {
    if matches!(keys.kind(key)?, Some(KeyType::Collection(_))) {
        Ok(None)
    } else {
        keys.string(key)
    }
}

#[cfg(test)]
mod tests {
    use moim_commands::{NewValue, Rules, Value};

    use super::*;

    /// Applies an update to a key, and formats the resulting write and reply.
    fn check(held: Option<&'static str>, update: &Update) -> String {
        let mut keys = Keys::new(Rules::default());
        let value = held.map(|text| Held::Value(Value::new(text.into(), 5_000)));
        keys.load("k".into(), value.unwrap_or_default());
        keys.begin(1_000);
        let answer = match update.apply(&mut keys, b"k") {
            Outcome::Updated(reply) => format!("{reply:?}"),
            other => format!("{other:?}"),
        };
        keys.end().unwrap();
        let written = keys.into_edits().next().map(|edit| match edit.value {
            NewValue::String(value) => format!("{:?} until {}", value.bytes, value.expires_ms),
            NewValue::Deleted => "deleted".to_owned(),
            NewValue::Collection(_) => "a collection".to_owned(),
        });
        format!("{}; {answer}", written.unwrap_or_else(|| "nothing".to_owned()))
    }

    #[test]
    fn delete_writes_a_tombstone_even_for_a_missing_key() {
        assert_eq!(check(Some("v"), &Update::Delete), r#"deleted; Value(Some(b"v"))"#);
        assert_eq!(check(None, &Update::Delete), "deleted; Value(None)");
        assert_eq!(check(Some("v"), &Update::Take), r#"deleted; Value(Some(b"v"))"#);
        assert_eq!(check(None, &Update::Take), "nothing; Value(None)");
    }

    #[test]
    fn comparisons_act_only_on_the_expected_value() {
        let delete = |expected: &'static str| Update::DeleteIfEqual(expected.into());
        assert_eq!(check(Some("mine"), &delete("mine")), "deleted; Integer(1)");
        assert_eq!(check(Some("mine"), &delete("yours")), "nothing; Integer(0)");
        assert_eq!(check(None, &delete("mine")), "nothing; Integer(0)");
        let extend = Update::ExpireIfEqual { expected: "mine".into(), expiry: Expiry::At(8_000) };
        assert_eq!(check(Some("mine"), &extend), r#"b"mine" until 8000; Integer(1)"#);
        assert_eq!(check(Some("yours"), &extend), "nothing; Integer(0)");
    }

    #[test]
    fn errors_keep_the_codes_that_older_releases_know() {
        for (held, update, error) in [
            ("x", Update::Add(1), "NotAnInteger"),
            ("9223372036854775807", Update::Add(1), "Overflow"),
            ("x", Update::AddFloat(0), "NotAFloat"),
            ("1", Update::AddFloat(f64::INFINITY.to_bits()), "NotFinite"),
        ] {
            assert_eq!(check(Some(held), &update), format!("nothing; Failed(Update({error}))"));
        }
        let tenth = Update::AddFloat(0.1_f64.to_bits());
        assert_eq!(check(Some("10.5"), &tenth), r#"b"10.6" until 5000; Value(Some(b"10.6"))"#);
    }
}
