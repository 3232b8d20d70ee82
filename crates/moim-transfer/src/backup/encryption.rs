//! Encrypts backups in the format of [age](https://age-encryption.org/v1).
//!
//! A backup needs only public keys, so the machine that creates it cannot read older backups.

use std::fmt;
use std::path::Path;

use crate::{Error, Result, text};

/// The public keys for which a backup is encrypted. Without any, it is not encrypted.
#[derive(Clone, Debug, Default)]
pub struct Recipients(Vec<String>);

/// The secret keys with which a backup is decrypted.
#[derive(Clone, Default)]
pub struct Identities(Vec<String>);

impl Recipients {
    /// Parses public keys such as `age1…`.
    pub fn parse(keys: &[String]) -> Result<Self> {
        let mut keys = keys.iter().map(|key| cipher::recipient(key)).collect::<Result<Vec<_>>>()?;
        keys.sort();
        keys.dedup();
        Ok(Self(keys))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The keys as text, sorted.
    pub(super) fn names(&self) -> Vec<String> {
        self.0.clone()
    }

    /// Encrypts a file, or returns it unchanged if there is no key.
    pub(super) fn encrypt(&self, plain: Vec<u8>) -> Result<Vec<u8>> {
        if self.is_empty() { Ok(plain) } else { cipher::encrypt(&self.0, &plain) }
    }
}

impl Identities {
    /// Reads a file that `age-keygen` has written.
    pub fn read(path: &Path) -> Result<Self> {
        let name = text::visible(path.as_os_str().as_encoded_bytes());
        if name.contains("AGE-SECRET-KEY-") && !path.exists() {
            return Err(Error::usage(
                "--identity needs the name of a file, and not the key itself",
            ));
        }
        let file = std::fs::read_to_string(path).map_err(|error| Error::usage(error.to_string()));
        file.and_then(|file| Self::parse(&file))
            .map_err(|error| error.context(format!("cannot read the identity file {name}")))
    }

    pub(super) fn parse(file: &str) -> Result<Self> {
        let lines = file.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
        let keys: Vec<_> = lines.map(str::to_owned).collect();
        cipher::check_identities(&keys)?;
        Ok(Self(keys))
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `None` if no key fits, or if the file is damaged.
    pub(super) fn decrypt(&self, encrypted: &[u8]) -> Option<Vec<u8>> {
        cipher::decrypt(&self.0, encrypted)
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identities").finish_non_exhaustive()
    }
}

#[cfg(feature = "full")]
mod cipher {
    use std::io::{Read as _, Write as _};

    use age::{Identity, Recipient, pq, x25519};

    use crate::{Error, Result};

    /// The error does not quote the text, because it may be a secret key.
    #[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
    fn public_key(text: &str) -> Result<Box<dyn Recipient>> {
        if let Ok(key) = text.parse::<x25519::Recipient>() {
            return Ok(Box::new(key));
        }
        match text.parse::<pq::Recipient>() {
            Ok(key) => Ok(Box::new(key)),
            Err(_) => Err(Error::usage(
                "--encrypt-to needs a public key such as age1…; `age-keygen` prints one",
            )),
        }
    }

    fn secret_key(text: &str) -> Option<Box<dyn Identity>> {
        if let Ok(key) = text.parse::<x25519::Identity>() {
            return Some(Box::new(key));
        }
        Some(Box::new(text.parse::<pq::Identity>().ok()?))
    }

    /// Returns the usual spelling of a public key.
    pub(super) fn recipient(key: &str) -> Result<String> {
        public_key(key.trim()).map(|_| key.trim().to_ascii_lowercase())
    }

    pub(super) fn check_identities(keys: &[String]) -> Result<()> {
        if !keys.is_empty() && keys.iter().all(|key| secret_key(key).is_some()) {
            return Ok(());
        }
        Err(Error::usage(
            "it must have lines such as AGE-SECRET-KEY-1…, as `age-keygen` writes them",
        ))
    }

    pub(super) fn encrypt(keys: &[String], plain: &[u8]) -> Result<Vec<u8>> {
        let keys = keys.iter().map(|key| public_key(key)).collect::<Result<Vec<_>>>()?;
        let failed =
            |error: &dyn std::fmt::Display| Error::failed(format!("cannot encrypt: {error}"));
        let encryptor =
            age::Encryptor::with_recipients(keys.iter().map(|key| &**key as &dyn Recipient));
        let writer = encryptor.map_err(|error| failed(&error))?.wrap_output(Vec::new());
        let encrypted = writer.and_then(|mut writer| {
            writer.write_all(plain)?;
            writer.finish()
        });
        encrypted.map_err(|error| failed(&error))
    }

    pub(super) fn decrypt(keys: &[String], encrypted: &[u8]) -> Option<Vec<u8>> {
        let keys: Vec<_> = keys.iter().filter_map(|key| secret_key(key)).collect();
        let identities = keys.iter().map(|key| &**key as &dyn Identity);
        let mut reader = age::Decryptor::new_buffered(encrypted).ok()?.decrypt(identities).ok()?;
        let mut plain = Vec::with_capacity(encrypted.len());
        reader.read_to_end(&mut plain).ok()?;
        Some(plain)
    }
}

#[cfg(not(feature = "full"))]
mod cipher {
    use crate::{Error, Result};

    fn unsupported<T>() -> Result<T> {
        Err(Error::failed(
            "this program was built without encryption; build the full program with \
             `cargo build --release -p moim`",
        ))
    }

    pub(super) fn recipient(_: &str) -> Result<String> {
        unsupported()
    }

    pub(super) fn check_identities(_: &[String]) -> Result<()> {
        unsupported()
    }

    pub(super) fn encrypt(_: &[String], _: &[u8]) -> Result<Vec<u8>> {
        unsupported()
    }

    pub(super) fn decrypt(_: &[String], _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}
