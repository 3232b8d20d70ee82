//! The TLS configuration of a client, such as the command line.

use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, SupportedProtocolVersion};

use crate::file::{File, Role};
use crate::identity::identity;
use crate::provider;
use crate::verifier::{Names, NodeVerifier};

/// Returns a configuration that trusts the authorities in a file, or those of the system. `own` names
/// the files of the client's certificate and key.
pub fn client_config(
    authority: Option<&Path>,
    own: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>, String> {
    Ok(Arc::new(build(rustls::ALL_VERSIONS, Arc::new(trusted(authority)?), own_identity(own)?)))
}

pub(crate) fn trusted(authority: Option<&Path>) -> Result<NodeVerifier, String> {
    let verifier = match authority {
        Some(path) => NodeVerifier::of_file(&File::read(Role::Authority, path)?, Names::Checked)?,
        None => NodeVerifier::new(rustls_native_certs::load_native_certs().certs, Names::Checked),
    };
    if verifier.roots.is_empty() {
        return Err("this system has no trusted authorities: name a CA file".to_owned());
    }
    Ok(verifier)
}

pub(crate) fn own_identity(own: Option<(&Path, &Path)>) -> Result<Option<CertifiedKey>, String> {
    let read = |(chain, key)| {
        identity(&File::read(Role::Certificate, chain)?, &File::read(Role::Key, key)?)
    };
    own.map(read).transpose()
}

pub(crate) fn build(
    versions: &[&'static SupportedProtocolVersion],
    verifier: Arc<impl ServerCertVerifier + 'static>,
    own: Option<CertifiedKey>,
) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .expect("the provider has ciphers for TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config
}

/// Returns the name that the certificate of the server at `HOST:PORT` must contain.
pub fn server_name(address: &str) -> Result<ServerName<'static>, String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    ServerName::try_from(host.to_owned())
        .map_err(|_invalid| format!("'{host}' is neither a host name nor an IP address"))
}
