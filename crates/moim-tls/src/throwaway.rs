//! TLS between nodes that have no configured certificate.
//!
//! The accepting node presents a certificate that it generated itself, and the dialing node accepts
//! any certificate. The handshake therefore only encrypts. The nodes authenticate each other
//! afterwards, with a proof of the cluster's secret that is bound to the TLS connection.

use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme};

use crate::{client, provider, server};

/// The configurations for peer links with a throwaway certificate. Its key exists only in memory.
#[derive(Debug)]
pub struct ThrowawayTls {
    /// For accepting other nodes.
    pub accepting: Arc<ServerConfig>,
    /// For dialing other nodes. Credentials must never be sent with it.
    pub dialing: Arc<ClientConfig>,
}

/// Accepts any certificate whose key has signed the handshake.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ThrowawayTls {
    /// Generates a key and a certificate.
    pub fn generate() -> Result<Self, Error> {
        let failed = |error| Error::General(format!("cannot create a certificate: {error}"));
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = CertificateParams::default().self_signed(&key).map_err(failed)?;
        let (key, provider) = (PrivatePkcs8KeyDer::from(key.serialize_der()), provider());
        let own = CertifiedKey::from_der(vec![certificate.der().clone()], key.into(), &provider)?;
        let verifier = Arc::new(AnyCertificate(provider.signature_verification_algorithms));
        let mut dialing = client::build(&[&TLS13], verifier, None);
        dialing.enable_sni = false;
        let accepting = server::accepting(&[&TLS13], WebPkiClientVerifier::no_client_auth(), own);
        Ok(Self { accepting, dialing: Arc::new(dialing) })
    }
}

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _own: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
