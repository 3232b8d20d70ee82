//! The TLS configuration for a server that is not Moim's, such as the source of an import.
//!
//! `redis-cli` checks no name, so many Redis servers have certificates that the usual rules reject. The operator can
//! name the name to expect, or the certificate itself.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::client::{build, own_identity, trusted};
use crate::file::{File, Role};
use crate::provider;
use crate::verifier::NodeVerifier;
use crate::x509::{Fields, SEQUENCE, take};

const SET: u8 = 0x31;
const OBJECT_IDENTIFIER: u8 = 0x06;
const COMMON_NAME: [u8; 3] = [0x55, 0x04, 0x03];

/// `UTF8String`, `PrintableString` and `IA5String`.
const TEXT_TAGS: [u8; 3] = [0x0c, 0x13, 0x16];

/// How a server that is not Moim's proves its identity.
#[derive(Clone, Copy, Debug)]
pub enum Expected<'a> {
    /// Its certificate is from a trusted authority, and has this name or the name that was dialed.
    Name {
        /// The file of the authorities, or `None` for those of the system.
        authority: Option<&'a Path>,
        /// The name. With a file of authorities, the common name counts if the certificate has no other names.
        name: &'a str,
    },
    /// Its certificate is one of those in this file. Names, dates and authorities are not checked.
    Pinned(&'a Path),
}

#[derive(Debug)]
enum Verifier {
    Name { authorities: NodeVerifier, name: String, accepts_common_name: bool },
    Pinned(Vec<CertificateDer<'static>>),
}

/// Returns the configuration of a client. `own` names the files of the client's certificate and key.
pub fn foreign_client_config(
    expected: Expected<'_>,
    own: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>, String> {
    let verifier = match expected {
        Expected::Name { authority, name } => Verifier::Name {
            authorities: trusted(authority)?,
            name: name.to_owned(),
            accepts_common_name: authority.is_some(),
        },
        Expected::Pinned(path) => {
            Verifier::Pinned(File::read(Role::Certificate, path)?.certificates()?)
        }
    };
    Ok(Arc::new(build(rustls::ALL_VERSIONS, Arc::new(verifier), own_identity(own)?)))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialed: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (name, accepts_common_name) = match self {
            Self::Pinned(all) if all.iter().any(|pinned| pinned == own) => {
                return Ok(ServerCertVerified::assertion());
            }
            Self::Pinned(_) => {
                return Err(Error::General("its certificate is not the pinned one".into()));
            }
            Self::Name { authorities, name, accepts_common_name } => {
                authorities.verify(own, intermediates, now)?;
                (name, *accepts_common_name)
            }
        };
        let parsed = ParsedCertificate::try_from(own)?;
        let Err(error) = verify_server_name(&parsed, dialed) else {
            return Ok(ServerCertVerified::assertion());
        };
        let has_no_names = matches!(&error,
            Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. })
                if presented.is_empty());
        let is_expected = if has_no_names && accepts_common_name {
            let names = [name.as_str().into(), dialed.to_str()];
            common_name(own)
                .is_some_and(|it| names.iter().any(|name| it.eq_ignore_ascii_case(name.as_bytes())))
        } else {
            ServerName::try_from(name.as_str())
                .is_ok_and(|it| verify_server_name(&parsed, &it).is_ok())
        };
        is_expected.then(ServerCertVerified::assertion).ok_or(error)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if let Self::Name { authorities, .. } = self {
            return ServerCertVerifier::verify_tls12_signature(
                authorities,
                message,
                certificate,
                signature,
            );
        }
        let key = public_key(certificate)?;
        let key =
            webpki::RawPublicKeyEntity::try_from(&key).or(Err(CertificateError::BadEncoding))?;
        let schemes = provider().signature_verification_algorithms.mapping.iter();
        let algorithms =
            schemes.filter(|(scheme, _)| *scheme == signature.scheme).flat_map(|it| it.1);
        let is_valid = { algorithms }
            .any(|it| key.verify_signature(*it, message, signature.signature()).is_ok());
        is_valid
            .then(HandshakeSignatureValid::assertion)
            .ok_or(Error::InvalidCertificate(CertificateError::BadSignature))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if let Self::Name { authorities, .. } = self {
            return ServerCertVerifier::verify_tls13_signature(
                authorities,
                message,
                certificate,
                signature,
            );
        }
        let (key, algorithms) =
            (public_key(certificate)?, provider().signature_verification_algorithms);
        rustls::crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Returns the key of a pinned certificate. It may have X.509 version 1, which rustls does not parse.
fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let key = Fields::of(certificate).map(|fields| fields.public_key.to_vec().into());
    key.ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
}

/// Returns the last common name in the subject of a certificate that an authority has signed.
fn common_name(certificate: &[u8]) -> Option<&[u8]> {
    let (mut subject, mut found) = (Fields::of(certificate)?.subject, None);
    while let Some(mut set) = take(&mut subject, SET) {
        let attribute = &mut take(&mut set, SEQUENCE)?;
        if take(attribute, OBJECT_IDENTIFIER)? == COMMON_NAME {
            found = TEXT_TAGS.iter().find_map(|tag| take(attribute, *tag));
        }
    }
    found
}
