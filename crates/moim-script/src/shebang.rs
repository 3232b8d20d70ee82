//! The optional first line of a script.

use moim_commands::Reply;

use super::library::FLAGS;

/// Whether a script's first line allows writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Writes {
    /// The script has no shebang.
    Unknown,
    /// Its shebang lacks the flag `no-writes`.
    Declared,
    Forbidden,
}

/// Whether a script's first line has the flag `no-writes`.
pub fn forbids_writes(text: &[u8]) -> bool {
    Shebang::parse(text).is_ok_and(|it| it.writes == Writes::Forbidden)
}

/// The first line of a script may name the engine and flags: `#!lua flags=no-writes`.
pub(super) struct Shebang {
    /// The length of the line without its line break. The break stays, so lines keep their numbers.
    pub(super) length: usize,
    pub(super) writes: Writes,
    pub(super) allows_oom: bool,
}

impl Shebang {
    pub(super) const NONE: Self = Self { length: 0, writes: Writes::Unknown, allows_oom: false };

    pub(super) fn parse(text: &[u8]) -> Result<Self, Reply> {
        if !text.starts_with(b"#!") {
            return Ok(Self::NONE);
        }
        let wrong = |why: &str, what: &str| Err(Reply::error(format!("ERR {why}{what}")));
        let Some(length) = text.iter().position(|byte| *byte == b'\n') else {
            return wrong("Invalid script shebang", "");
        };
        let mut shebang = Self { length, writes: Writes::Declared, ..Self::NONE };
        let line = String::from_utf8_lossy(&text[..length]);
        let mut words = line.split_whitespace();
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            return wrong("Unexpected engine in script shebang: ", engine);
        }
        for word in words {
            let Some(flags) = word.strip_prefix("flags=") else {
                return wrong("Unknown lua shebang option: ", word);
            };
            for flag in flags.split(',') {
                match flag {
                    "no-writes" => shebang.writes = Writes::Forbidden,
                    "allow-oom" => shebang.allows_oom = true,
                    flag if FLAGS.contains(&flag) => {}
                    flag => return wrong("Unexpected flag in script shebang: ", flag),
                }
            }
        }
        Ok(shebang)
    }
}
