//! A certificate chain with the private key that belongs to it.

use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys};

use crate::file::File;
use crate::x509::Fields;
use crate::{explain, provider};

/// Pairs the key with its certificate, which may be anywhere in the chain's file.
pub(crate) fn identity(chain_file: &File, key_file: &File) -> Result<CertifiedKey, String> {
    let mut chain = chain_file.certificates()?;
    let key = provider().key_provider.load_private_key(key_file.key()?).map_err(|_unusable| {
        format!(
            "{key_file} contains a key that is damaged or not supported: use RSA with 2048 to 4096 bits, ECDSA with \
             P-256 or P-384, or Ed25519"
        )
    })?;
    let mut problem = format!("{key_file} does not belong to {chain_file}");
    for at in 0..chain.len() {
        match CertifiedKey::new(vec![chain[at].clone()], key.clone()).keys_match() {
            Ok(()) => {
                chain[..=at].rotate_right(1);
                return Ok(CertifiedKey::new(chain, key));
            }
            Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {}
            Err(_) if at > 0 => {}
            Err(_) if Fields::of(&chain[at]).is_some_and(|fields| fields.is_version_1) => {
                problem = format!(
                    "{chain_file} contains a certificate of X.509 version 1, which is not supported: issue it again \
                     with a subjectAltName extension"
                );
            }
            Err(error) => problem = format!("{chain_file} cannot be used: {}", explain(&error)),
        }
    }
    Err(problem)
}
