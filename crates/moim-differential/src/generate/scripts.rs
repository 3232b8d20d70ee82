//! The script cache, and fixed scripts that test conversions and Lua's libraries.
//!
//! `script_calls` generates the scripts that call the commands of other families.

use std::fmt::Write as _;

use sha1::{Digest, Sha1};

use super::{Draw, Family};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "scripts",
    weight: 14,
    outside_scripts: &[
        "( EVAL | EVAL | EVAL_RO ) <fixed-script> 1 <slot-key> <value> <float>",
        "EVAL <fixed-script> 1 <slot-key> <value> <float>",
        "EVAL <fixed-script> 1 <slot-key> <value> <float>",
        "( EVAL | EVAL_RO ) <cached-script> ( 0 | 1 <slot-key> | -1 | 9 ) ( <integer> )?",
        "( EVALSHA | EVALSHA_RO ) <cached-digest> ( 0 | 1 <slot-key> ) ( <integer> )?",
        "SCRIPT ( LOAD <cached-script> | EXISTS ( <cached-digest> )+ )",
        "SCRIPT ( LOAD <cached-script> | FLUSH ( SYNC | ASYNC )* | KILL | NOTHING )",
    ],
    placeholders: &[
        ("fixed-script", fixed_script),
        ("cached-script", |draw| draw.word(CACHED)),
        ("cached-digest", cached_digest),
        ("slot-key", |draw| draw.within_slot_if(true, Draw::key)),
    ],
    ..Family::EMPTY
};

/// These are few, so that a case often asks for a script that it has sent before.
const CACHED: &[&str] =
    &["return {KEYS[1], ARGV[1]}", "return redis.call('incr', KEYS[1])", "return ("];

/// One script on each line. Each gets a key, any value and a number.
const FIXED: &str = include_str!("scripts.txt");

fn fixed_script(draw: &mut Draw) -> Bytes {
    let scripts: Vec<_> =
        FIXED.lines().filter(|line| !line.is_empty() && !line.starts_with("--")).collect();
    draw.pick(&scripts).replace("<newline>", "\n").into()
}

fn cached_digest(draw: &mut Draw) -> Bytes {
    let digest = digest(draw.pick(CACHED).as_bytes());
    if draw.one_in(8) { digest.to_ascii_uppercase() } else { digest }
}

/// The name under which `EVALSHA` finds a script.
pub(super) fn digest(script: &[u8]) -> Bytes {
    let mut text = String::new();
    for byte in Sha1::digest(script) {
        write!(text, "{byte:02x}").expect("a string accepts any write");
    }
    text.into()
}
