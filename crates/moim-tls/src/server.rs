//! The TLS configurations of a server. They are built together from one reading of its files, so that
//! they can be replaced together.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, Error, ServerConfig, SupportedProtocolVersion};

use crate::explain::certificate_problem;
use crate::file::{File, Role};
use crate::identity::identity;
use crate::verifier::{Names, NodeVerifier};
use crate::x509::Fields;
use crate::{Validity, client, now_s, provider, published};

/// Whether the other side must use something, such as TLS or a client certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It is not used.
    Off,
    /// The other side chooses.
    Optional,
    /// Connections without it are rejected.
    Required,
}

impl Mode {
    /// The mode as settings spell it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Optional => "optional",
            Self::Required => "required",
        }
    }
}

/// The names of a server's files.
#[derive(Clone, Debug)]
pub struct ServerPaths {
    /// Its certificate, and any intermediate certificates.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authorities of its peers and clients. Without them it trusts no certificate.
    pub authority: Option<PathBuf>,
}

/// The contents of a server's files at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFiles {
    certificate: File,
    key: File,
    authority: Option<File>,
}

/// Everything that a server needs for new TLS connections.
#[derive(Debug)]
pub struct ServerTls {
    /// For accepting clients.
    pub clients: Arc<ServerConfig>,
    /// For accepting other nodes.
    pub accepting_peers: Arc<ServerConfig>,
    /// For dialing other nodes.
    pub dialing_peers: Arc<ClientConfig>,
    /// The period in which the certificate, its chain and its authority are all valid.
    pub validity: Validity,
    /// The reason why clients or other nodes will probably reject the certificate.
    pub warning: Option<String>,
    /// The certificate and its intermediates, in the form that [`crate::rejection`] takes.
    pub chain: Vec<String>,
    /// The trusted authorities, in the same form.
    pub authorities: Vec<String>,
}

impl ServerPaths {
    /// Reads the files.
    pub fn read(&self) -> Result<ServerFiles, String> {
        let authority = self.authority.as_ref().map(|path| File::read(Role::Authority, path));
        Ok(ServerFiles {
            certificate: File::read(Role::Certificate, &self.certificate)?,
            key: File::read(Role::Key, &self.key)?,
            authority: authority.transpose()?,
        })
    }
}

impl ServerTls {
    /// Builds the configurations. `client_certificates` needs a CA file unless it is off.
    pub fn new(files: &ServerFiles, client_certificates: Mode) -> Result<Self, String> {
        let own = identity(&files.certificate, &files.key)?;
        let nodes = Arc::new(match &files.authority {
            Some(file) => NodeVerifier::of_file(file, Names::Ignored)?,
            None => NodeVerifier::new(Vec::new(), Names::Ignored),
        });
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&nodes.roots), provider());
        let clients = match client_certificates {
            Mode::Off => Ok(WebPkiClientVerifier::no_client_auth()),
            Mode::Optional => clients.allow_unauthenticated().build(),
            Mode::Required => clients.build(),
        };
        let clients = clients.map_err(|_no_roots| "client certificates require a CA file")?;
        let validity = validity(&own.cert, &nodes.authorities);
        let warning = warning(files, &own, &nodes, validity);
        let mut dialing_peers = client::build(&[&TLS13], Arc::clone(&nodes), Some(own.clone()));
        dialing_peers.enable_sni = false;
        Ok(Self {
            chain: published::encode(&own.cert),
            authorities: published::encode(&nodes.authorities),
            clients: accepting(rustls::ALL_VERSIONS, clients, own.clone()),
            accepting_peers: accepting(&[&TLS13], nodes, own),
            dialing_peers: Arc::new(dialing_peers),
            validity,
            warning,
        })
    }
}

pub(crate) fn accepting(
    versions: &[&'static SupportedProtocolVersion],
    verifier: Arc<dyn ClientCertVerifier>,
    own: CertifiedKey,
) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .expect("the provider has ciphers for TLS 1.2 and 1.3")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    // A resumed session would admit a client whose certificate has expired in the meantime.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

fn validity(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Validity {
    let chain: Vec<_> = chain.iter().filter_map(|der| Fields::of(der)).collect();
    let issuers = authorities.iter().filter_map(|der| Fields::of(der));
    let issuers = issuers.filter(|it| chain.iter().any(|issued| issued.issuer == it.subject));
    // While an authority is renewed, the file lists it twice.
    let issuer = issuers.map(|it| it.validity).max_by_key(|validity| validity.until_s);
    let all = chain.iter().map(|it| it.validity).chain(issuer);
    all.reduce(Validity::intersection).expect("a chain has a certificate whose fields were read")
}

fn warning(
    files: &ServerFiles,
    own: &CertifiedKey,
    nodes: &NodeVerifier,
    validity: Validity,
) -> Option<String> {
    let file = &files.certificate;
    if let Some(problem) = validity.problem(now_s()) {
        return Some(format!("the certificate in {file}, or its authority, {problem}"));
    }
    let authority = files.authority.as_ref()?;
    let problem = match nodes.verify(&own.cert[0], &own.cert[1..], UnixTime::now()).err()? {
        Error::InvalidCertificate(problem) => certificate_problem(&problem),
        other => format!("is invalid: {other}"),
    };
    Some(format!(
        "nodes that use {authority} will reject this server: the certificate in {file} {problem}"
    ))
}
