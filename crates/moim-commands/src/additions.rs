//! Recognises the commands and options that nodes of release 3 do not know.
//!
//! The client's node rejects them until the cluster has feature level 3, because the key's owner may still run that
//! release. They store nothing in a new format, so a script may use them on any owner that knows them.

use crate::{Arguments, bits, geo, scan, streams, strings};

/// Whether a call of the command with this lower-case name needs feature level 3.
pub fn needs_level_3(name: &str, arguments: Arguments<'_>) -> bool {
    match name {
        "delex" | "delifeq" | "digest" | "msetex" | "xackdel" | "xdelex" => true,
        "set" => {
            arguments.len() > 4 && strings::Options::of_set(arguments).is_ok_and(|it| it.compares())
        }
        "bitcount" => arguments.len() == 3,
        "bitop" => bits::has_newer_operator(arguments),
        "zscan" => scan::Scan::parse(arguments, Some("NOSCORES")).is_ok_and(|scan| scan.names_only),
        "geosearch" => geo::names_polygon(arguments.tail(2)),
        "geosearchstore" => geo::names_polygon(arguments.tail(3)),
        "xadd" | "xtrim" => streams::names_references(arguments),
        "xread" | "xreadgroup" => streams::Read::parse(arguments).is_ok_and(|read| {
            read.claim_idle_ms.is_some() || arguments.skip(read.keys.end).any(|id| id == b"+")
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::command;

    #[test]
    fn a_key_or_value_is_not_mistaken_for_a_new_option() {
        let needs =
            |line: &str| needs_level_3(line.split(' ').next().unwrap(), command(line).borrow());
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
