//! The TLS flags of the commands that connect to a node.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use moim_tls::rustls::{self, AlertDescription, CertificateError, ClientConfig, InvalidMessage};

use crate::ending::Trouble;

/// How to use TLS.
#[derive(Clone, Debug, Default, Args)]
pub struct TlsFlags {
    /// Connect with TLS, and trust the system's authorities. The other TLS flags and an https:// address imply it.
    #[arg(long = "tls", id = "tls")]
    pub(crate) is_on: bool,
    /// Connect with TLS, and trust the authorities in this file.
    #[arg(long = "tls-ca", id = "tls_ca", value_name = "FILE", env = "MOIM_TLS_CA")]
    authority: Option<PathBuf>,
    /// A file with a client certificate to present.
    #[arg(
        long = "tls-cert",
        id = "tls_cert",
        value_name = "FILE",
        env = "MOIM_TLS_CERT",
        requires = "tls_key"
    )]
    certificate: Option<PathBuf>,
    /// A file with the private key of the client certificate.
    #[arg(
        long = "tls-key",
        id = "tls_key",
        value_name = "FILE",
        env = "MOIM_TLS_KEY",
        requires = "tls_cert"
    )]
    key: Option<PathBuf>,
}

impl TlsFlags {
    /// Returns the TLS configuration, or `None` if neither the flags nor the address ask for TLS.
    pub fn config(&self, address: Option<&str>) -> Result<Option<Arc<ClientConfig>>, Trouble> {
        let scheme = address.and_then(|address| address.trim().split_once("://"));
        let is_https = scheme.is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"));
        if !self.is_on && !is_https && self.authority.is_none() && self.certificate.is_none() {
            return Ok(None);
        }
        let own = self.certificate.as_deref().zip(self.key.as_deref());
        moim_tls::client_config(self.authority.as_deref(), own).map(Some).map_err(Trouble::usage)
    }
}

/// Describes a failed TLS connection, with the flag that may help.
pub(crate) fn describe(error: &rustls::Error) -> String {
    use rustls::Error::{AlertReceived, InvalidCertificate};
    let remedy = match error {
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "; name its authority with --tls-ca"
        }
        InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
            "; use one of those names, or issue a certificate that contains this one"
        }
        AlertReceived(AlertDescription::CertificateRequired) => {
            "; give one with --tls-cert and --tls-key"
        }
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "; if that node has TLS off, leave out the TLS flags and variables"
        }
        _ => "",
    };
    format!("{}{remedy}", moim_tls::explain(error))
}
