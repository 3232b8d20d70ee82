//! Describes why a TLS connection failed. The texts contain no current time, so that a repeated
//! failure gives the same log line.

use std::io;

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, ExtendedKeyPurpose, InvalidMessage};

use crate::format_time;

/// Returns the TLS error inside an IO error, if there is one.
pub fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Like [`explain`], for an error of a TLS stream.
pub fn explain_io(error: &io::Error) -> String {
    tls_error(error).map_or_else(|| error.to_string(), explain)
}

/// Describes an error. "It" is the other side of the connection.
pub fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(problem) => {
            format!("its certificate {}", certificate_problem(problem))
        }
        Error::NoCertificatesPresented => {
            "it presented no certificate, and one is required".to_owned()
        }
        Error::AlertReceived(alert) => received(*alert),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "it sent data that is not TLS".to_owned()
        }
        Error::PeerIncompatible(why) => format!(
            "it has no TLS version or cipher in common with this side, which needs TLS 1.2 or 1.3 with ECDHE and \
             AES-GCM or ChaCha20 ({why:?})"
        ),
        other => other.to_string(),
    }
}

/// Completes the sentence "The certificate …".
pub(crate) fn certificate_problem(problem: &CertificateError) -> String {
    let time = |at: &UnixTime| format_time(at.as_secs().cast_signed());
    match problem {
        CertificateError::Expired => "has expired".to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired on {}", time(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}; check the clocks", time(not_before))
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "was not issued by a trusted authority, or lacks an intermediate certificate".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented }
            if presented.is_empty() =>
        {
            format!("has no subjectAltName, so it is not valid for {}", expected.to_str())
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names = presented.join(", ");
            format!("is not valid for {}, but only for {names}", expected.to_str())
        }
        CertificateError::InvalidPurposeContext {
            required: ExtendedKeyPurpose::ServerAuth,
            ..
        } => "is not a node's certificate, because it lacks the extended key usage serverAuth"
            .to_owned(),
        CertificateError::InvalidPurposeContext { .. } => {
            "is not a client's certificate, because it lacks the extended key usage clientAuth"
                .to_owned()
        }
        CertificateError::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "is self-signed or that of an authority (CA:TRUE), and is not trusted for this use"
                    .to_owned()
            }
            Some(webpki::Error::UnsupportedCertVersion) => {
                "has X.509 version 1, which is not supported: issue it again with extensions"
                    .to_owned()
            }
            _ => format!("is invalid: {other}"),
        },
        other => format!("is invalid: {other}"),
    }
}

fn received(alert: AlertDescription) -> String {
    let what = match alert {
        AlertDescription::CertificateRequired => "requires a client certificate",
        AlertDescription::CertificateExpired => {
            "rejected this side's certificate as expired or not yet valid"
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "does not trust the authority of this side's certificate"
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => "rejected this side's certificate",
        _ => "aborted the connection",
    };
    format!("it {what} (TLS alert {alert:?})")
}

/// Returns the reason of the certificate verifier, where rustls has no variant for it.
pub(crate) fn webpki_error(error: &Error) -> Option<&webpki::Error> {
    match error {
        Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref(),
        _ => None,
    }
}
