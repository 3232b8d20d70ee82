//! Creates a private authority, and issues certificates for nodes and clients. All keys are ECDSA P-256.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::DnsName;
use time::OffsetDateTime;

use crate::file::{File, Role};
use crate::identity::identity;
use crate::x509::Fields;
use crate::{Validity, now_s};

/// The name of the authority's files, without `.pem` and `.key`.
pub const AUTHORITY: &str = "ca";

/// The name of a node's files.
pub const NODE: &str = "node";

/// The lifetime of a new authority.
pub const AUTHORITY_DAYS: u32 = 3_650;

const DAY_S: i64 = 24 * 60 * 60;

/// Certificates are valid from this long ago, so that machines with a slow clock accept them.
const BACKDATING_S: i64 = 60 * 60;

/// The holder of a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Holder<'a> {
    /// Nodes with these host names and IP addresses.
    Node(&'a [String]),
    /// A client with this name.
    Client(&'a str),
}

/// An authority whose files are in a directory.
#[derive(Debug)]
pub struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    validity: Validity,
    /// Whether the authority was created just now.
    pub is_new: bool,
}

/// Returns the period from now until so many days have passed.
pub fn days_from_now(days: u32) -> Validity {
    let now_s = now_s();
    Validity { from_s: now_s - BACKDATING_S, until_s: now_s + i64::from(days) * DAY_S }
}

/// Returns the paths of the certificate and of the key with this name.
pub fn paths(directory: &Path, name: &str) -> (PathBuf, PathBuf) {
    (directory.join(format!("{name}.pem")), directory.join(format!("{name}.key")))
}

impl Holder<'_> {
    /// Checks the names, so that a mistake is found before any file is written.
    pub fn check(self) -> Result<(), String> {
        let is_host = |host: &&String| {
            let name = host.strip_prefix("*.").unwrap_or(host);
            host.parse::<IpAddr>().is_ok() || DnsName::try_from(name).is_ok()
        };
        let is_of_name = |letter: char| letter.is_ascii_alphanumeric() || "-_.@".contains(letter);
        match self {
            Self::Node(hosts) => hosts.iter().find(|host| !is_host(host)).map_or(Ok(()), |host| {
                Err(format!("'{host}' is neither a host name nor an IP address: leave out any scheme, port and brackets"))
            }),
            Self::Client(name) if [AUTHORITY, NODE].contains(&&*name.to_ascii_lowercase()) => {
                Err(format!("a client cannot be named '{name}', because {name}.pem has another purpose"))
            }
            Self::Client(name) if (1..=64).contains(&name.len()) && name.chars().all(is_of_name) => Ok(()),
            Self::Client(name) => {
                Err(format!("'{name}' is not a client's name: use 1 to 64 letters, digits and -_.@"))
            }
        }
    }
}

impl Authority {
    /// Opens the authority in a directory, or creates one if there is none. It never replaces one.
    pub fn open(directory: &Path) -> Result<Self, String> {
        let (certificate, key) = paths(directory, AUTHORITY);
        let is_new = !certificate.exists() && !key.exists();
        if is_new {
            fs::create_dir_all(directory)
                .map_err(|error| format!("{}: {error}", directory.display()))?;
            let key = KeyPair::generate().map_err(failed)?;
            let params = authority_params(&key, days_from_now(AUTHORITY_DAYS))?;
            write_pair(
                directory,
                AUTHORITY,
                &params.self_signed(&key).map_err(failed)?.pem(),
                &key,
            )?;
        }
        let (certificate, key) =
            (File::read(Role::Authority, &certificate)?, File::read(Role::Key, &key)?);
        let own = identity(&certificate, &key)?;
        let fields = Fields::of(&own.cert[0]).expect("the file's certificates were read");
        let foreign = || {
            format!(
                "{certificate} was not created by `moim certificate`: issue certificates with the tool that created \
                 it, or choose another directory"
            )
        };
        let key = KeyPair::try_from(&key.key()?).map_err(|_unsupported| foreign())?;
        let params = authority_params(&key, fields.validity)?;
        // The issuer's name is derived from the key, so it is right only for an authority from here.
        let derived = params.self_signed(&key).map_err(failed)?;
        if Fields::of(derived.der()).is_none_or(|derived| derived.subject != fields.subject) {
            return Err(foreign());
        }
        if let Some(problem) = fields.validity.problem(now_s()) {
            return Err(format!(
                "{certificate} {problem}: create a new authority in another directory"
            ));
        }
        let (directory, issuer) = (directory.to_owned(), Issuer::new(params, key));
        Ok(Self { directory, issuer, validity: fields.validity, is_new })
    }

    /// Writes a new certificate and key, and replaces any earlier ones of this holder. Returns the
    /// certificate's validity, which ends no later than the authority's.
    pub fn issue(&self, holder: Holder<'_>, mut validity: Validity) -> Result<Validity, String> {
        use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        holder.check()?;
        validity.until_s = validity.until_s.min(self.validity.until_s);
        let (file, name, hosts, usages) = match holder {
            Holder::Node(hosts) => (NODE, "Moim node", hosts, vec![ServerAuth, ClientAuth]),
            Holder::Client(name) => (name, name, &[][..], vec![ClientAuth]),
        };
        let mut params = params(name, hosts, validity)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?;
        write_pair(&self.directory, file, &certificate.pem(), &key)?;
        Ok(validity)
    }
}

/// Each authority has its own name, because clients look an issuer up by name and may trust several.
fn authority_params(key: &KeyPair, validity: Validity) -> Result<CertificateParams, String> {
    let id = CertificateParams::default().key_identifier(key);
    let id = id.iter().take(4).fold(0, |id, &byte| id << 8 | u32::from(byte));
    let mut params = params(&format!("Moim authority {id:08x}"), &[], validity)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

pub(crate) fn params(
    name: &str,
    hosts: &[String],
    validity: Validity,
) -> Result<CertificateParams, String> {
    let time = |unix_s| OffsetDateTime::from_unix_timestamp(unix_s).map_err(failed);
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (time(validity.from_s)?, time(validity.until_s)?);
    Ok(params)
}

fn failed(error: impl std::error::Error) -> String {
    format!("cannot create a certificate: {error}")
}

fn write_pair(
    directory: &Path,
    name: &str,
    certificate: &str,
    key: &KeyPair,
) -> Result<(), String> {
    let (certificate_path, key_path) = paths(directory, name);
    replace(&key_path, &key.serialize_pem(), 0o600)?;
    replace(&certificate_path, certificate, 0o644)
}

/// Replaces a file in one step, so that a running server never reads half of it.
fn replace(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    let new = path.with_added_extension(format!("{}.new", std::process::id()));
    let write = || {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    write().map_err(|error| {
        // The file may not have been created.
        drop(fs::remove_file(&new));
        format!("{} cannot be written: {error}", path.display())
    })
}
