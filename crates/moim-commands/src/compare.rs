//! Commands that compare a string before they change it: `DELEX`, `DELIFEQ`, and the conditions of `SET`.

use crate::behaviour::{Events, Lock};
use crate::table::{Command, Function};
use crate::work::charge_bytes;
use crate::{Arguments, KeyType, Keys, Reply, wrong_arity};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "digest" 2 [READONLY FAST] (1 1 1 [RO access]) String "8.4.0" digest, "Returns a hash of a value, for the conditions IFDEQ and IFDNE.";
    "delex" -2 [WRITE FAST] (1 1 1 [RW delete variable_flags]) String "8.4.0" delex, "Deletes a key if its value or its digest meets a condition.",
        events: Events::Deletes, lock: Lock::Deletes;
    "delifeq" 3 [WRITE FAST] (1 1 1 [RM delete]) String "9.0.0" delifeq, "Deletes a key if it has the given value.",
        events: Events::Deletes, lock: Lock::Deletes;
};

/// The number of hexadecimal digits of a digest.
const DIGEST_DIGITS: usize = 16;

/// `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    uses_digest: bool,
    wants_equal: bool,
}

impl Comparison {
    const EQUAL: Self = Self { uses_digest: false, wants_equal: true };

    /// The comparison with this keyword, in any case.
    pub(crate) fn named(word: &[u8]) -> Option<Self> {
        [
            ("IFEQ", false, true),
            ("IFNE", false, false),
            ("IFDEQ", true, true),
            ("IFDNE", true, false),
        ]
        .into_iter()
        .find(|(name, ..)| word.eq_ignore_ascii_case(name.as_bytes()))
        .map(|(_, uses_digest, wants_equal)| Self { uses_digest, wants_equal })
    }

    /// Compares the key's string with the operand. A missing key differs from every operand.
    pub(crate) fn holds(self, keys: &mut Keys, key: &[u8], operand: &[u8]) -> Result<bool, Reply> {
        let Some(value) = keys.string(key)? else { return Ok(!self.wants_equal) };
        charge_bytes(keys, value.len() as u64)?;
        if !self.uses_digest {
            return Ok((value == operand) == self.wants_equal);
        }
        if operand.len() != DIGEST_DIGITS {
            return Err(Reply::error("ERR must be exactly 16 hexadecimal characters"));
        }
        Ok(operand.eq_ignore_ascii_case(digest_of(&value).as_bytes()) == self.wants_equal)
    }
}

/// Clients compute digests too, so this must be the 64-bit XXH3 hash that Redis uses.
fn digest_of(value: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", moim_core::fingerprint(value))
}

fn digest(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let Some(value) = keys.string(arguments.get(1))? else { return Ok(Reply::Null) };
    charge_bytes(keys, value.len() as u64)?;
    Ok(Reply::text(digest_of(&value)))
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
fn delex(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let key = arguments.get(1);
    match arguments.len() {
        2 => return keys.delete(key).map(Reply::count),
        4 => {}
        _ => return Err(wrong_arity("delex")),
    }
    match (keys.kind(key)?, Comparison::named(arguments.get(2))) {
        (None, _) => Ok(Reply::Integer(0)),
        (Some(KeyType::Collection(_)), _) => {
            Err(Reply::error("ERR Key should be of string type if conditions are specified"))
        }
        (_, None) => Err(Reply::error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")),
        (_, Some(comparison)) => delete_if(keys, key, comparison, arguments.get(3)),
    }
}

fn delifeq(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    delete_if(keys, arguments.get(1), Comparison::EQUAL, arguments.get(2))
}

fn delete_if(
    keys: &mut Keys,
    key: &[u8],
    comparison: Comparison,
    operand: &[u8],
) -> Result<Reply, Reply> {
    Ok(Reply::count(comparison.holds(keys, key, operand)? && keys.delete(key)?))
}

#[cfg(test)]
mod tests {
    use crate::testing::{WRONG_TYPE, check};

    #[test]
    fn set_writes_only_if_the_comparison_holds() {
        check(&[
            ("SET k a IFEQ a", "nil"),
            ("SET k a IFNE a EX 9", "OK"),
            ("SET k b IFNE a", "nil"),
            ("SET k b IFEQ x GET", "a"),
            ("SET k hello IFEQ a GET KEEPTTL", "a"),
            ("TTL k", "9"),
            ("DIGEST k", "9555e8555c62dcfd"),
            ("SET k c IFDNE 9555e8555c62dcfd", "nil"),
            ("SET k c IFDEQ 9555E8555C62DCFD", "OK"),
            ("SET k d IFDNE 0 GET", "ERR must be exactly 16 hexadecimal characters"),
            ("SET k d NX IFEQ c", "ERR syntax error"),
            ("GETEX k IFEQ c", "ERR syntax error"),
            ("GET k", "c"),
            ("RPUSH list a", "1"),
            ("SET list a IFNE a", WRONG_TYPE),
            ("SET list a IFEQ a NX", "nil"),
        ]);
    }

    #[test]
    fn a_key_is_deleted_only_if_the_comparison_holds() {
        check(&[
            ("MSET a 1 b 2", "OK"),
            ("DELIFEQ a 2", "0"),
            ("DELIFEQ a 1", "1"),
            ("DELEX a IFNE 1", "0"),
            ("DELEX b IFNE 2", "0"),
            ("DELEX b IFEQ", "ERR wrong number of arguments for 'delex' command"),
            ("DELEX b IFEQ 2", "1"),
            ("RPUSH list a", "1"),
            ("DELIFEQ list a", WRONG_TYPE),
            ("DELEX list IFNE a", "ERR Key should be of string type if conditions are specified"),
            ("DELEX list", "1"),
            ("EXISTS a b list", "0"),
        ]);
    }
}
