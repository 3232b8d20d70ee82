//! JSON files with a checksum: `{"sha256":"…","content":…}`.
//!
//! The checksum covers every byte after it, so any change of the file is detected.

use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

const HEAD: &str = "{\"sha256\":\"";
const MIDDLE: &str = "\",\"content\":";
const TAIL: &str = "}\n";

/// The length of a SHA-256 in hexadecimal digits.
pub(super) const SHA256_DIGITS: usize = 64;

/// The SHA-256 of some bytes, in hexadecimal.
pub(super) fn sha256(bytes: &[u8]) -> String {
    base16ct::lower::encode_string(&Sha256::digest(bytes))
}

pub(super) fn encode(content: &impl Serialize) -> Vec<u8> {
    let json = serde_json::to_string(content).expect("all maps of a backup have string keys");
    let rest = format!("{MIDDLE}{json}{TAIL}");
    format!("{HEAD}{}{rest}", sha256(rest.as_bytes())).into_bytes()
}

/// Returns the JSON text of the content, or `None` if the file is damaged.
pub(super) fn content(file: &[u8]) -> Option<&[u8]> {
    let (checksum, rest) = file.strip_prefix(HEAD.as_bytes())?.split_at_checked(SHA256_DIGITS)?;
    let json = rest.strip_prefix(MIDDLE.as_bytes())?.strip_suffix(TAIL.as_bytes())?;
    (sha256(rest).as_bytes() == checksum).then_some(json)
}

/// Returns the content, or `None` if the file is damaged or holds something else.
pub(super) fn decode<T: DeserializeOwned>(file: &[u8]) -> Option<T> {
    serde_json::from_slice(content(file)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_bit_and_every_truncation_is_detected() {
        let file = encode(&["a", "b"]);
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&file).unwrap()["content"][1], "b");
        assert_eq!(decode::<Vec<String>>(&file).unwrap(), ["a", "b"]);
        for at in 0..file.len() {
            assert_eq!(content(&file[..at]), None);
            for bit in 0..8 {
                let mut changed = file.clone();
                changed[at] ^= 1 << bit;
                assert_eq!(content(&changed), None, "bit {bit} of byte {at}");
            }
        }
    }
}
