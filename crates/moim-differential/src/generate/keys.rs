//! Commands for keys of any type.

use super::{Draw, Family};
use crate::replies::Check;

pub(super) const FAMILY: Family = Family {
    name: "keys",
    weight: 25,
    commands: &[
        "( DEL | UNLINK ) <key>",
        "( DEL | UNLINK ) ( <key> )+",
        "( EXISTS | TOUCH ) ( <key> )+",
        "TYPE <key>",
        "RENAME <key> <key>",
        "RENAMENX <key> <key>",
        "COPY <key> <key> ( REPLACE )*",
        // `OBJECT FREQ` is left out, because Redis answers either it or `OBJECT IDLETIME`, and Moim answers both.
        "OBJECT ( ENCODING | REFCOUNT | NOTHING ) <key>",
    ],
    outside_scripts: &["OBJECT IDLETIME <key>"],
    sequences: &["OBJECT HELP"],
    placeholders: &[("key", Draw::key)],
    checks: &[
        // These describe how a server stores a value, which depends on its settings.
        ("OBJECT ENCODING", Check::Type),
        ("OBJECT REFCOUNT", Check::Type),
        ("OBJECT HELP", Check::Type),
        // Redis shares small integers between keys, and with them their idle time.
        ("OBJECT IDLETIME", Check::Type),
    ],
    ..Family::EMPTY
};
