//! The conditional write of `MOVE` and similar commands. All other updates are programs.
//!
//! The logs of consistent groups can hold the outcomes of earlier releases' updates, so all replies and errors stay readable.

use bytes::Bytes;
pub use moim_commands::strings::Condition;
use moim_commands::{Expiry, KeyType, Keys, strings};

pub use crate::failure::UpdateError;
use crate::outcome::Outcome;
pub use crate::outcome::Reply;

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
}

impl Update {
    /// Runs the update between [`Keys::begin`] and [`Keys::end`].
    pub fn apply(&self, keys: &mut Keys, key: &[u8]) -> Outcome {
        // After an error, the rejection that `Keys::end` returns replaces this outcome.
        Outcome::Updated(
            self.run(keys, key).unwrap_or(Reply::Set { applied: false, previous: None }),
        )
    }

    fn run(&self, keys: &mut Keys, key: &[u8]) -> Result<Reply, moim_commands::Reply> {
        let Self::Set { value, expiry, condition } = self;
        let previous = string_unless_collection(keys, key)?;
        let applied = strings::set_if(keys, (key, value.clone()), *expiry, *condition)?;
        Ok(Reply::Set { applied, previous })
    }

    /// The size of the value after the update. It lets an oversized update be rejected
    /// before the value is read.
    pub fn bytes_at_least(&self) -> u64 {
        let Self::Set { value, .. } = self;
        value.len() as u64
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
    use moim_commands::{Held, NewValue, Rules, Value};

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
    fn a_conditional_set_writes_only_a_missing_key() {
        let (expiry, condition) = (Some(Expiry::At(8_000)), Condition::IfMissing);
        let set = Update::Set { value: "new".into(), expiry, condition };
        assert_eq!(
            check(None, &set),
            r#"b"new" until 8000; Set { applied: true, previous: None }"#
        );
        assert_eq!(
            check(Some("old"), &set),
            r#"nothing; Set { applied: false, previous: Some(b"old") }"#
        );
    }
}
