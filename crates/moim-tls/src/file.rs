//! Reads certificates and keys from PEM and DER files.
//!
//! PEM is ASCII, so a file means the same in every text encoding. Byte-order marks, UTF-16, any line
//! ending, indentation, line breaks written as `\n`, and text between the sections are all accepted.

use std::fmt::{self, Display};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::x509::{self, Fields};

/// The size limit of a file. A system's whole list of authorities has about 220 KB.
const FILE_BYTES_MAX: u64 = 4 << 20;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// The start of a PEM file that was encoded once more, as in a Kubernetes secret.
const BEGIN_IN_BASE64: &str = "LS0tLS1CRUdJTi";

const CERTIFICATE_LABELS: [&str; 2] = ["CERTIFICATE", "X509 CERTIFICATE"];
const KEY_LABELS: [&str; 3] = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];

/// The purpose of a file, for messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Certificate,
    Key,
    Authority,
}

/// A file and its contents.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct File {
    role: Role,
    path: PathBuf,
    bytes: Vec<u8>,
}

/// One object in a file.
enum Item {
    Certificate(CertificateDer<'static>),
    Key(PrivateKeyDer<'static>),
    EncryptedKey,
    /// Something that Moim cannot use, with its description.
    Other(String),
}

impl Display for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match self.role {
            Role::Certificate => "certificate",
            Role::Key => "key",
            Role::Authority => "CA",
        };
        write!(f, "the {role} file {}", self.path.display())
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

impl File {
    pub(crate) fn read(role: Role, path: &Path) -> Result<Self, String> {
        let mut file = Self { role, path: path.to_owned(), bytes: Vec::new() };
        // Pasted contents would appear in the message below, and may be a key.
        if path.to_string_lossy().contains(BEGIN.trim_end()) {
            file.path = "setting".into();
            return Err(format!("{file} holds PEM text instead of the name of a file"));
        }
        let opened = std::fs::File::open(path);
        match opened.and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut file.bytes)) {
            Err(error) => Err(format!("{file} cannot be read: {error}")),
            Ok(bytes) if bytes as u64 > FILE_BYTES_MAX => {
                Err(format!("{file} is larger than the limit of {FILE_BYTES_MAX} bytes"))
            }
            Ok(_) => Ok(file),
        }
    }

    /// Returns the certificates in their order. There is at least one.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let items = self.items()?;
        let certificate = |item: &Item| match item {
            Item::Certificate(certificate) => Some(certificate.clone()),
            _ => None,
        };
        let certificates: Vec<_> = items.iter().filter_map(certificate).collect();
        if certificates.is_empty() {
            Err(self.lacks("certificate", &items))
        } else {
            Ok(certificates)
        }
    }

    /// Returns the only private key.
    pub(crate) fn key(&self) -> Result<PrivateKeyDer<'static>, String> {
        let items = self.items()?;
        let mut keys = items.iter().filter_map(|item| match item {
            Item::Key(key) => Some(key),
            _ => None,
        });
        match (keys.next(), keys.next()) {
            (Some(key), None) => Ok(key.clone_key()),
            (Some(_), Some(_)) => {
                Err(format!("{self} contains several private keys: keep only one"))
            }
            _ if items.iter().any(|item| matches!(item, Item::EncryptedKey)) => Err(format!(
                "{self} is encrypted with a passphrase: decrypt it with `openssl pkey -in {} -out NEW_FILE`",
                self.path.display()
            )),
            _ => Err(self.lacks("private key", &items)),
        }
    }

    /// Describes a file that has other contents than expected.
    fn lacks(&self, wanted: &str, items: &[Item]) -> String {
        let found = match items.first() {
            Some(Item::Certificate(_)) => "a certificate; are the files swapped?",
            Some(Item::Key(_) | Item::EncryptedKey) => "a private key; are the files swapped?",
            Some(Item::Other(description)) => description,
            None if self.bytes.trim_ascii().is_empty() => return format!("{self} is empty"),
            None if self.text().trim_start().starts_with(BEGIN_IN_BASE64) => {
                "PEM that was encoded once more: decode it with `base64 -d`"
            }
            None => "data that is neither PEM (-----BEGIN …) nor DER",
        };
        format!("{self} contains no {wanted}, but {found}")
    }

    fn items(&self) -> Result<Vec<Item>, String> {
        let text = self.text();
        if !text.contains(BEGIN) {
            return Ok(der_items(&self.bytes));
        }
        let items = text.split(BEGIN).skip(1).map(pem_item);
        items.collect::<Result<_, _>>().map_err(|what| format!("{self} is damaged: {what}"))
    }

    /// Returns the file's ASCII characters. That drops byte-order marks and the zero bytes of UTF-16.
    fn text(&self) -> String {
        let ascii = self.bytes.iter().filter(|byte| (1..0x80).contains(*byte));
        ascii
            .map(|&byte| char::from(byte))
            .collect::<String>()
            .replace("\\r", "")
            .replace("\\n", "\n")
    }
}

/// Decodes a section, from the text that follows `-----BEGIN `.
fn pem_item(section: &str) -> Result<Item, String> {
    let is_label = |label: &str| {
        label.len() <= 40 && label.bytes().all(|it| it == b' ' || it.is_ascii_alphanumeric())
    };
    let (label, rest) = section
        .split_once(DASHES)
        .filter(|(label, _)| is_label(label))
        .ok_or("a BEGIN line does not end with five dashes")?;
    let (body, _) = rest
        .split_once(&format!("{DASHES}END {label}{DASHES}"))
        .ok_or_else(|| format!("its {label} has no END line, so the file may have been cut off"))?;
    let is_key = KEY_LABELS.contains(&label);
    if label == "ENCRYPTED PRIVATE KEY" || (is_key && body.contains("DEK-Info:")) {
        return Ok(Item::EncryptedKey);
    }
    if !is_key && !CERTIFICATE_LABELS.contains(&label) {
        return Ok(Item::Other(describe_label(label)));
    }
    let der = STANDARD.decode(body.split_ascii_whitespace().collect::<String>());
    let item = der.ok().and_then(|der| if is_key { key(&der) } else { certificate(&der) });
    item.ok_or_else(|| format!("its {label} cannot be decoded; characters may be missing or added"))
}

fn describe_label(label: &str) -> String {
    match label {
        "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {
            "a signing request: have your authority issue a certificate for it".to_owned()
        }
        "PKCS7" => "a PKCS #7 bundle: convert it with `openssl pkcs7 -print_certs`".to_owned(),
        "TRUSTED CERTIFICATE" => {
            "one in OpenSSL's own format: convert it with `openssl x509`".to_owned()
        }
        _ => format!("a PEM section of the type {label}"),
    }
}

/// Identifies a binary file by its structure.
fn der_items(bytes: &[u8]) -> Vec<Item> {
    let (mut items, mut rest) = (Vec::new(), bytes);
    loop {
        let before = rest;
        let Some(mut contents) = x509::take(&mut rest, x509::SEQUENCE) else { return items };
        let der = &before[..before.len() - rest.len()];
        if contents.starts_with(&[x509::INTEGER, 1, 3]) {
            let remedy = "a PKCS #12 archive: convert it with `openssl pkcs12 -noenc`";
            items.push(Item::Other(remedy.to_owned()));
        } else if x509::take(&mut contents, x509::SEQUENCE).is_none() {
            items.extend(key(der));
        } else if x509::take(&mut contents, x509::OCTET_STRING).is_some() {
            items.push(Item::EncryptedKey);
        } else {
            items.extend(certificate(der));
        }
    }
}

fn certificate(der: &[u8]) -> Option<Item> {
    Fields::of(der).map(|_| Item::Certificate(der.to_vec().into()))
}

fn key(der: &[u8]) -> Option<Item> {
    PrivateKeyDer::try_from(der).ok().map(|key| Item::Key(key.clone_key()))
}
