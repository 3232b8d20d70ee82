//! Passwords. The server keeps only their digests, and compares them in constant time.

use moim_api::document::SECRET_BYTES_MIN;
use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

/// Whether a password or secret is short enough to be guessed.
pub(crate) fn is_short(secret: &[u8]) -> bool {
    secret.len() < SECRET_BYTES_MIN
}

/// The SHA-256 of a password, as in Redis. It protects a long random password, but a weak one can be guessed from it.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordDigest([u8; 32]);

impl PasswordDigest {
    /// The digest of a password.
    pub fn of(password: &[u8]) -> Self {
        Self(Sha256::digest(password).into())
    }

    /// Reads the 64 lower-case hexadecimal digits of an ACL rule.
    pub(super) fn from_hex(digits: &[u8]) -> Option<Self> {
        let mut digest = [0_u8; 32];
        let length = base16ct::lower::decode(digits, &mut digest).ok()?.len();
        (length == digest.len()).then_some(Self(digest))
    }

    /// Returns the digest in hexadecimal.
    pub fn to_hex(&self) -> String {
        base16ct::lower::encode_string(&self.0)
    }

    /// Whether it is one of these. The time does not depend on where they differ.
    pub(super) fn is_among(&self, digests: &[Self]) -> bool {
        digests.iter().fold(Choice::from(0), |found, it| found | it.0.ct_eq(&self.0)).into()
    }
}

impl std::fmt::Debug for PasswordDigest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PasswordDigest(hidden)")
    }
}

/// A password of hexadecimal digits with at least this many random bits.
pub fn random_password(bits: usize) -> Result<String, String> {
    let mut bytes = vec![0; bits.div_ceil(8)];
    getrandom::fill(&mut bytes)
        .map_err(|error| format!("the system provides no random numbers: {error}"))?;
    let mut password = base16ct::lower::encode_string(&bytes);
    password.truncate(bits.div_ceil(4));
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_read_from_hexadecimal_and_hidden_from_debug_output() {
        let hex = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
        let digest = PasswordDigest::of(b"secret");
        assert_eq!(digest.to_hex(), hex);
        assert_eq!(PasswordDigest::from_hex(hex.as_bytes()).as_ref(), Some(&digest));
        for wrong in [
            &hex[1..],
            &hex[2..],
            &hex.repeat(2),
            &hex.replace('b', "g"),
            &hex.replace('0', "+"),
            &hex.to_uppercase(),
        ] {
            assert_eq!(PasswordDigest::from_hex(wrong.as_bytes()), None, "{wrong}");
        }
        assert!(!format!("{digest:?}").contains("2bb8"));
    }
}
