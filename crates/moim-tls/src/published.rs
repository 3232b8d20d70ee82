//! The certificates that a server publishes in its status, as base64 of their DER form. They show
//! whether one server would accept another on a new connection.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::Error;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::explain::certificate_problem;
use crate::verifier::{Names, NodeVerifier};

/// A longer list is not published. A private authority takes about 1 KB, and a system's bundle 150 KB.
const LIST_BYTES_MAX: usize = 32 << 10;

/// Encodes a list of certificates. The result is empty if the list is too long.
pub(crate) fn encode(certificates: &[CertificateDer<'_>]) -> Vec<String> {
    if certificates.iter().map(|der| der.len()).sum::<usize>() > LIST_BYTES_MAX {
        return Vec::new();
    }
    certificates.iter().map(|der| STANDARD.encode(der)).collect()
}

fn decode(texts: &[String]) -> Vec<CertificateDer<'static>> {
    texts.iter().filter_map(|text| STANDARD.decode(text).ok().map(Into::into)).collect()
}

/// Returns why a node that trusts `authorities` would reject a node that presents `chain`. The text
/// completes the sentence "The certificate …". It returns `None` if either list is empty.
pub fn rejection(chain: &[String], authorities: &[String], now_s: i64) -> Option<String> {
    let (chain, authorities) = (decode(chain), decode(authorities));
    let (own, intermediates) = chain.split_first().filter(|_| !authorities.is_empty())?;
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s.max(0).cast_unsigned()));
    match NodeVerifier::new(authorities, Names::Ignored).verify(own, intermediates, now).err()? {
        Error::InvalidCertificate(problem) => Some(certificate_problem(&problem)),
        other => Some(format!("is invalid: {other}")),
    }
}
