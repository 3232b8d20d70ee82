//! Certificates, keys and TLS configurations, for the server and for its clients.
//!
//! The protocol itself is rustls's. This crate has no sockets and no async runtime. Its errors are
//! sentences for an operator that name the file and the remedy. They never quote a key.
//!
//! | module | contents |
//! |---|---|
//! | `server` | [`ServerTls`]: the configurations for clients and for peers, from one set of files |
//! | `client` | [`client_config`], for the command line |
//! | `foreign` | [`foreign_client_config`], for the source of an import |
//! | [`issue`] | creates an authority, and certificates for nodes and clients |
//! | `throwaway` | [`ThrowawayTls`]: the configurations for peers that have no certificate |
//! | `published` | [`rejection`]: checks one server's certificate against another's authorities |
//! | `verifier` | checks the certificate of a node |
//! | `explain` | describes a failed handshake |
//! | `identity` | a certificate chain with its key |
//! | `file` | reads PEM and DER files |
//! | `x509` | reads the dates and names of a certificate |

mod client;
mod explain;
mod file;
mod foreign;
mod identity;
pub mod issue;
mod published;
mod server;
#[cfg(test)]
mod tests;
mod throwaway;
mod verifier;
mod x509;

use std::sync::Arc;

pub use rustls;
use rustls::crypto::CryptoProvider;

pub use self::client::{client_config, server_name};
pub use self::explain::{explain, explain_io, tls_error};
pub use self::foreign::{Expected, foreign_client_config};
pub use self::published::rejection;
pub use self::server::{Mode, ServerFiles, ServerPaths, ServerTls};
pub use self::throwaway::ThrowawayTls;
pub use self::x509::{Validity, format_time, now_s};

/// Seeds the random number generator of the ciphers. With aws-lc-rs, the first call in a process takes
/// about 140 ms of CPU time, which would otherwise delay the first handshake.
pub fn seed_random() {
    // A failure is reported by the handshakes.
    provider().secure_random.fill(&mut [0]).ok();
}

/// Returns the implementation of the ciphers.
#[cfg(feature = "aws-lc-rs")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Returns an implementation of the ciphers that compiles quickly, for `make dev`.
#[cfg(not(feature = "aws-lc-rs"))]
fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "it lacks only post-quantum key exchange")]
    Arc::new(rustls::crypto::ring::default_provider())
}
