//! Handshakes in memory, and files as people save them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

use crate::file::{File, Role};
use crate::issue::{self, Authority, Holder, days_from_now};
use crate::x509::Fields;
use crate::{
    Mode, ServerPaths, ServerTls, Validity, client_config, explain, format_time, server_name,
};

type Encoder<'a> = &'a dyn Fn(&str) -> Vec<u8>;

/// From 1999 to 2001, so that both centuries of two-digit years occur.
const EXPIRED: Validity = Validity { from_s: 915_148_800, until_s: 1_000_000_000 };

/// An authority with certificates for a node and for the client `app`.
struct Directory(tempfile::TempDir);

impl Directory {
    fn new(validity: Validity) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::open(directory.path()).unwrap();
        let hosts = ["localhost", "::1", "*.moim.svc"].map(str::to_owned);
        authority.issue(Holder::Node(&hosts), validity).unwrap();
        authority.issue(Holder::Client("app"), validity).unwrap();
        Self(directory)
    }

    fn valid() -> Self {
        Self::new(days_from_now(30))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn der(&self, name: &str) -> Vec<u8> {
        let text = self.text(name);
        STANDARD.decode(text.lines().filter(|it| !it.starts_with('-')).collect::<String>()).unwrap()
    }

    /// The configuration of a server with the files `NAME.pem` and `NAME.key`.
    fn server(&self, name: &str, trusted: &Self, mode: Mode) -> ServerTls {
        let (certificate, key) = issue::paths(self.0.path(), name);
        let paths = ServerPaths { certificate, key, authority: Some(trusted.path("ca.pem")) };
        ServerTls::new(&paths.read().unwrap(), mode).unwrap()
    }

    fn client(&self, own: Option<&Self>) -> Arc<ClientConfig> {
        let own = own.map(|own| issue::paths(own.0.path(), "app"));
        let own = own.as_ref().map(|(certificate, key)| (certificate.as_path(), key.as_path()));
        client_config(Some(&self.path("ca.pem")), own).unwrap()
    }

    /// Loads these contents as a server's certificate and key.
    fn load(&self, certificate: &[u8], key: &[u8]) -> Result<ServerTls, String> {
        let authority = Some(self.path("ca.pem"));
        let paths = ServerPaths { certificate: self.path("c"), key: self.path("k"), authority };
        fs::write(&paths.certificate, certificate).unwrap();
        fs::write(&paths.key, key).unwrap();
        ServerTls::new(&paths.read()?, Mode::Off)
    }
}

/// Runs a handshake. An error names the side that found it.
fn handshake(
    client: &Arc<ClientConfig>,
    host: &str,
    server: &Arc<ServerConfig>,
) -> Result<(), String> {
    let name = server_name(&format!("{host}:1")).unwrap();
    let mut from =
        ("client", Connection::from(ClientConnection::new(Arc::clone(client), name).unwrap()));
    let mut to = ("server", Connection::from(ServerConnection::new(Arc::clone(server)).unwrap()));
    while from.1.wants_write() {
        let mut flight = Vec::new();
        from.1.write_tls(&mut flight).unwrap();
        let mut rest = &flight[..];
        while !rest.is_empty() {
            to.1.read_tls(&mut rest).unwrap();
            to.1.process_new_packets().map_err(|error| format!("{}: {}", to.0, explain(&error)))?;
        }
        std::mem::swap(&mut from, &mut to);
    }
    assert!(!from.1.is_handshaking() && !to.1.is_handshaking());
    Ok(())
}

#[track_caller]
fn assert_fails<T>(result: Result<T, String>, expected: &str) {
    let error = result.err().unwrap_or_else(|| panic!("expected the error '{expected}'"));
    assert!(error.contains(expected), "'{expected}' is not in: {error}");
}

#[test]
fn clients_check_the_authority_the_dates_and_the_name() {
    let (own, foreign, old) = (Directory::valid(), Directory::valid(), Directory::new(EXPIRED));
    let server = own.server("node", &own, Mode::Off).clients;
    for host in ["localhost", "[::1]", "moim-0.moim.svc"] {
        assert_eq!(handshake(&own.client(None), host, &server), Ok(()), "{host}");
    }
    assert_fails(handshake(&own.client(None), "127.0.0.1", &server), "not valid for 127.0.0.1");
    assert_fails(handshake(&foreign.client(None), "localhost", &server), "trusted authority");
    let expired = old.server("node", &old, Mode::Off).clients;
    let error = "client: its certificate expired on 2001-09-09 01:46:40 UTC";
    assert_fails(handshake(&old.client(None), "localhost", &expired), error);
}

#[test]
fn a_client_certificate_is_checked_unless_the_mode_is_off() {
    let (own, foreign) = (Directory::valid(), Directory::valid());
    for (mode, expected) in [
        (Mode::Off, [true, true, true]),
        (Mode::Optional, [true, true, false]),
        (Mode::Required, [true, false, false]),
    ] {
        let server = own.server("node", &own, mode).clients;
        let admits = |it| handshake(&own.client(it), "localhost", &server).is_ok();
        assert_eq!([Some(&own), None, Some(&foreign)].map(admits), expected, "{mode:?}");
    }
}

#[test]
fn peers_need_a_nodes_certificate_under_any_name() {
    let (own, foreign, old) = (Directory::valid(), Directory::valid(), Directory::new(EXPIRED));
    let link = |dialing: &ServerTls, accepting: &ServerTls| {
        handshake(&dialing.dialing_peers, "10.1.2.3", &accepting.accepting_peers)
    };
    let node = own.server("node", &own, Mode::Off);
    assert_eq!(link(&node, &node), Ok(()));
    for (other, trusted, expected) in [
        (own.server("app", &own, Mode::Off), &own, "is not a node's certificate"),
        (foreign.server("node", &own, Mode::Off), &own, "was not issued by a trusted authority"),
        (old.server("node", &own, Mode::Off), &old, "expired on 2001"),
    ] {
        let node = own.server("node", trusted, Mode::Off);
        assert_fails(link(&other, &node), &format!("server: its certificate {expected}"));
        assert_fails(link(&node, &other), &format!("client: its certificate {expected}"));
        assert!(other.warning.unwrap().contains(expected), "{expected}");
    }
    assert_fails(
        handshake(&own.client(None), "localhost", &node.accepting_peers),
        "no certificate",
    );
}

#[test]
fn a_self_signed_certificate_is_trusted_only_if_it_is_listed_and_valid() {
    let self_signed = |validity| {
        let (directory, key) = (Directory::valid(), rcgen::KeyPair::generate().unwrap());
        let mut params = issue::params("self", &["localhost".to_owned()], validity).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        fs::write(directory.path("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(directory.path("ca.key"), key.serialize_pem()).unwrap();
        directory
    };
    let (own, other, old) =
        (self_signed(days_from_now(1)), self_signed(days_from_now(1)), self_signed(EXPIRED));
    let connect = |client: &Directory, host, server: &Directory| {
        handshake(&client.client(None), host, &server.server("ca", server, Mode::Off).clients)
    };
    assert_eq!(connect(&own, "localhost", &own), Ok(()));
    assert_fails(connect(&own, "elsewhere", &own), "not valid for elsewhere");
    assert_fails(connect(&other, "localhost", &own), "self-signed");
    assert_fails(connect(&old, "localhost", &old), "expired");
    assert_fails(Authority::open(own.0.path()), "was not created by `moim certificate`");
}

#[test]
fn an_authority_is_kept_and_keys_are_private() {
    let directory = Directory::valid();
    let (before, old_key) = (directory.text("ca.pem"), directory.text("node.key"));
    let authority = Authority::open(directory.0.path()).unwrap();
    let validity = authority.issue(Holder::Node(&["h".to_owned()]), days_from_now(9_000)).unwrap();
    assert!(!authority.is_new && directory.text("ca.pem") == before);
    assert_ne!(directory.text("node.key"), old_key);
    assert_eq!(validity.until_s, Fields::of(&directory.der("ca.pem")).unwrap().validity.until_s);
    assert_eq!(directory.server("node", &directory, Mode::Off).warning, None);
    for key in ["ca.key", "node.key", "app.key"] {
        assert_eq!(fs::metadata(directory.path(key)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    fs::remove_file(directory.path("ca.key")).unwrap();
    assert_fails(Authority::open(directory.0.path()), "ca.key cannot be read");
    assert_eq!(directory.text("ca.pem"), before);
    for host in ["", "h:6379", "[::1]", "http://h", "a b", "*"] {
        assert_fails(Holder::Node(&[host.to_owned()]).check(), "neither a host name");
    }
    for name in ["", "ca", "Node", "../x"] {
        assert!(Holder::Client(name).check().is_err(), "{name}");
    }
}

#[test]
fn files_are_read_however_they_were_saved() {
    let directory = Directory::new(EXPIRED);
    let (certificate, key) = (directory.text("node.pem"), directory.text("node.key"));
    let utf16 =
        |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    let forms: [Encoder<'_>; 11] = [
        &|text| format!("\u{feff}{text}").into(),
        &|text| text.replace('\n', "\r\n").into(),
        &|text| text.replace('\n', "\r").into(),
        &|text| text.replace('\n', " ").into(),
        &|text| text.replace('\n', "\\n").into(),
        &|text| text.replace('\n', " \n\u{a0}\t").into(),
        &|text| format!("Bag Attributes\n    friendlyName: 모임\n{}", text.trim_end()).into(),
        &|text| utf16(&format!("\u{feff}{text}"), u16::to_le_bytes),
        &|text| utf16(text, u16::to_be_bytes),
        &|_| format!("{}{certificate}", key.trim_end()).into(),
        &|text| format!("{}{text}", directory.text("ca.pem")).into(),
    ];
    let (der, key_der) = (directory.der("node.pem"), directory.der("node.key"));
    let saved = forms.iter().map(|form| (form(&certificate), form(&key)));
    for (number, (certificate, key)) in saved.chain([(der.clone(), key_der)]).enumerate() {
        directory.load(&certificate, &key).unwrap_or_else(|error| panic!("form {number}: {error}"));
        let read = |role, name| File::read(role, &directory.path(name)).unwrap();
        let own = crate::identity::identity(&read(Role::Certificate, "c"), &read(Role::Key, "k"));
        assert_eq!(*own.unwrap().cert[0], der, "form {number}");
    }
    assert_eq!(Fields::of(&der).unwrap().validity, EXPIRED);
}

#[test]
fn an_unusable_file_is_named_with_the_cause() {
    let directory = Directory::valid();
    let (certificate, key) = (directory.text("node.pem"), directory.text("node.key"));
    let legacy = "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
    let secret = key.lines().nth(1).unwrap();
    let wrong_keys: [(Vec<u8>, &str); 10] = [
        (
            certificate.clone().into(),
            "contains no private key, but a certificate; are the files swapped?",
        ),
        (directory.text("app.key").into(), "does not belong to the certificate file"),
        (key.replace("PRIVATE", "ENCRYPTED PRIVATE").into(), "is encrypted with a passphrase"),
        (key.replacen("KEY-----\n", legacy, 1).into(), "is encrypted with a passphrase"),
        (b"\x30\x05\x30\x00\x04\x01x".to_vec(), "is encrypted with a passphrase"),
        (b"\x30\x03\x02\x01\x03".to_vec(), "contains no private key, but a PKCS #12 archive"),
        (key.repeat(2).into(), "contains several private keys"),
        (key[..150].into(), "is damaged: its PRIVATE KEY has no END line"),
        (
            STANDARD.encode(&key).into(),
            "contains no private key, but PEM that was encoded once more",
        ),
        (b"\n".to_vec(), "is empty"),
    ];
    for (wrong, expected) in wrong_keys {
        let error = directory.load(certificate.as_bytes(), &wrong).unwrap_err();
        assert!(error.starts_with("the key file /") && error.contains(expected), "{error}");
        assert!(!error.contains(secret), "{error}");
    }
    for (wrong, expected) in [
        (key.clone(), "but a private key; are the files swapped?"),
        (certificate.replace("CERTIFICATE", "CERTIFICATE REQUEST"), "a signing request"),
        (certificate.replacen("MI", "M", 1), "its CERTIFICATE cannot be decoded"),
        ("hello".to_owned(), "neither PEM"),
    ] {
        assert_fails(directory.load(wrong.as_bytes(), key.as_bytes()), expected);
    }
    let pasted = File::read(Role::Key, key.as_ref()).unwrap_err();
    assert_eq!(pasted, "the key file setting holds PEM text instead of the name of a file");
    assert_fails(File::read(Role::Key, "/dev/zero".as_ref()), "larger than the limit");
}

#[test]
fn dates_after_2049_have_four_digits() {
    let validity = Validity { from_s: 0, until_s: 4_102_444_799 };
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = issue::params("x", &[], validity).unwrap().self_signed(&key).unwrap();
    assert_eq!(Fields::of(certificate.der()).unwrap().validity, validity);
    assert_eq!(format_time(validity.until_s), "2099-12-31 23:59:59 UTC");
}

proptest! {
    #[test]
    fn a_truncated_or_changed_certificate_does_not_panic(at in 0..300_usize, byte: u8) {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = issue::params("a name that makes it long enough", &[], EXPIRED).unwrap();
        let mut der = params.self_signed(&key).unwrap().der().to_vec();
        let at = at % der.len();
        prop_assert!(Fields::of(&der[..at]).is_none());
        der[at] = byte;
        Fields::of(&der);
    }
}
