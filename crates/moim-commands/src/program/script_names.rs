//! The names by which `EVALSHA` calls scripts.

use sha1::{Digest, Sha1};

use crate::Reply;

/// The reply to `EVALSHA` for a script that is not known.
pub fn no_script() -> Reply {
    Reply::error("NOSCRIPT No matching script. Please use EVAL.")
}

/// The SHA-1 of a text in hexadecimal digits, which is the name of a script.
pub fn sha1_hex(text: &[u8]) -> String {
    let digits = b"0123456789abcdef";
    let halves = |byte: &u8| [usize::from(byte >> 4), usize::from(byte & 15)];
    let digest = Sha1::digest(text);
    digest.iter().flat_map(halves).map(|half| char::from(digits[half])).collect()
}
