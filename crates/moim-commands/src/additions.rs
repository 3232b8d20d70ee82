//! Recognises the options that nodes of release 3 do not know.
//!
//! The client's node rejects them until the cluster has feature level 3, because the key's owner may still run that
//! release. They store nothing in a new format, so a script may use them on any owner that knows them.

use crate::{Arguments, scan, streams, strings};

/// Whether a `SET` has `IFEQ` or another comparison.
pub(crate) fn set_compares(arguments: Arguments<'_>) -> bool {
    arguments.len() > 4 && strings::Options::of_set(arguments).is_ok_and(|it| it.compares())
}

/// Whether a `ZSCAN` has `NOSCORES`.
pub(crate) fn omits_scores(arguments: Arguments<'_>) -> bool {
    scan::Scan::parse(arguments, Some("NOSCORES")).is_ok_and(|scan| scan.names_only)
}

/// Whether an `XREAD` or `XREADGROUP` has `CLAIM` or the id `+`.
pub(crate) fn claims_or_reads_last(arguments: Arguments<'_>) -> bool {
    streams::Read::parse(arguments).is_ok_and(|read| {
        read.claim_idle_ms.is_some() || arguments.skip(read.keys.end).any(|id| id == b"+")
    })
}

#[cfg(test)]
mod tests {
    use crate::table;
    use crate::testing::command;

    #[test]
    fn a_key_or_value_is_not_mistaken_for_a_new_option() {
        let needs = |line: &str| {
            let call = command(line);
            table::find(call.borrow()).unwrap().needs_level_3(call.borrow())
        };
        for (new, old) in [
            ("delex k", "del delex"),
            ("set k v EX 1 IFEQ a", "set IFEQ IFEQ EX 1"),
            ("bitcount k 1", "bitcount k 1 2"),
            ("bitop ONE d a", "bitop OR ONE ONE"),
            ("zscan k 0 COUNT 1 NOSCORES", "zscan k 0 MATCH NOSCORES"),
            (
                "geosearch k ASC BYPOLYGON 3 0 0 0 1 1 1",
                "geosearch BYPOLYGON FROMMEMBER BYPOLYGON BYRADIUS 1 m",
            ),
            ("xadd k NOMKSTREAM MAXLEN 1 KEEPREF * f v", "xadd ACKED MAXLEN 1 * ACKED ACKED"),
            ("xtrim k MINID ~ 1 ACKED", "xtrim ACKED MAXLEN 1"),
            ("xread STREAMS a b 0 +", "xread STREAMS + 0"),
            ("xreadgroup GROUP g c CLAIM 1 STREAMS k >", "xreadgroup GROUP CLAIM 1 STREAMS k >"),
        ] {
            assert!(needs(new), "{new}");
            assert!(!needs(old), "{old}");
        }
    }
}
