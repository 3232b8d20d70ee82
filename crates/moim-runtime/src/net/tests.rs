//! The connection layer on real sockets, with a service that echoes its input.

use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use moim_tls::Validity;
use moim_tls::issue::{Authority, Holder, days_from_now, paths};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, spawn_local};

use super::*;
use crate::config::{NodeConfig, TlsSetting};
use crate::out::Out;

/// Issues a certificate for a node on loopback, and one for the client `app`.
pub(crate) fn issue(directory: &Path, validity: Validity) {
    let authority = Authority::open(directory).unwrap();
    authority.issue(Holder::Node(&["127.0.0.1".to_owned()]), validity).unwrap();
    authority.issue(Holder::Client("app"), validity).unwrap();
}

pub(crate) fn directory() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    issue(directory.path(), days_from_now(30));
    directory
}

/// The settings of a node that uses the files `NAME.pem` and `NAME.key`.
pub(crate) fn settings(directory: &Path, name: &str, tls: TlsSetting) -> NodeConfig {
    let (tls_cert_file, tls_key_file) = paths(directory, name);
    let tls_ca_file = directory.join("ca.pem");
    NodeConfig { tls, tls_cert_file, tls_key_file, tls_ca_file, ..NodeConfig::default() }
}

pub(crate) fn transport(node: &NodeConfig) -> Rc<Transport> {
    Transport::new(Certificates::load(node).unwrap(), 0)
}

struct Echo;

impl Service for Echo {
    async fn serve(&self, mut stream: Stream) {
        let mut buffer = vec![0; 100_000];
        while let Ok(count @ 1..) = stream.read(&mut buffer).await {
            if stream.write_all(&buffer[..count]).await.is_err() {
                return;
            }
        }
    }

    fn reject(&self, why: Rejection) -> Vec<u8> {
        format!("{why:?}").into()
    }
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let test = async { tokio::time::timeout(Duration::from_mins(5), test).await.unwrap() };
    LocalSet::new().block_on(&runtime, test);
}

async fn listen(transport: &Rc<Transport>, connections_max: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (transport, limit) = (Rc::clone(transport), ConnectionLimit::new(connections_max, 0));
    let admission =
        Rc::new(Admission { protocol: Protocol::Redis, transport, limit, service: Echo });
    let admit = move |socket, since| admission.admit(socket, since);
    spawn_local(accept_clients(listener, Protocol::Redis, admit));
    address
}

async fn connect_plain(address: SocketAddr) -> Stream {
    TcpStream::connect(address).await.unwrap().into()
}

async fn connect(address: SocketAddr, trusted: &Path) -> std::io::Result<Stream> {
    let config = moim_tls::client_config(Some(&trusted.join("ca.pem")), None).unwrap();
    Stream::connect_tls(TcpStream::connect(address).await?, config, address.ip().into()).await
}

/// Sends `ping` and the end, and returns everything that comes back.
async fn ping(mut stream: Stream) -> String {
    stream.write_all(b"ping").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    reply
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn has_metric(transport: &Transport, line: &str) -> bool {
    crate::metrics::print(transport.metrics()).lines().any(|it| it == line)
}

#[test]
fn the_mode_decides_which_clients_are_served() {
    run(async {
        let files = directory();
        for (mode, plain, encrypted) in [
            (TlsSetting::Off, "ping", false),
            (TlsSetting::Optional, "ping", true),
            (TlsSetting::Required, "TlsRequired", true),
            (TlsSetting::Auto, "TlsRequired", true),
        ] {
            let transport = transport(&settings(files.path(), "node", mode));
            let address = listen(&transport, 10).await;
            assert_eq!(ping(connect_plain(address).await).await, plain, "{mode:?}");
            assert_eq!(transport.has_logged("does not use TLS"), plain != "ping");
            let connected = connect(address, files.path()).await;
            assert_eq!(connected.is_ok(), encrypted, "{mode:?}");
            if let Ok(stream) = connected {
                assert_eq!(ping(stream).await, "ping");
            }
        }
    });
}

#[test]
fn plain_connections_are_counted_and_the_limit_covers_both_kinds() {
    run(async {
        let files = directory();
        let transport = transport(&settings(files.path(), "node", TlsSetting::Optional));
        let address = listen(&transport, 2).await;
        let mut plain = connect_plain(address).await;
        plain.write_all(b"x").await.unwrap();
        let _encrypted = connect(address, files.path()).await.unwrap();
        until(|| has_metric(&transport, "moim_plain_connections 1")).await;
        assert_eq!(ping(connect(address, files.path()).await.unwrap()).await, "TooManyConnections");
        assert_eq!(ping(connect_plain(address).await).await, "TooManyConnections");
        drop(plain);
        until(|| has_metric(&transport, "moim_plain_connections 0")).await;
    });
}

/// Nothing is flushed here. Bytes that were reported as written must arrive even so.
#[test]
fn written_bytes_reach_a_slow_reader_without_a_flush() {
    run(async {
        let files = directory();
        let transport = transport(&settings(files.path(), "node", TlsSetting::Required));
        let mut stream = connect(listen(&transport, 1).await, files.path()).await.unwrap();
        socket2::SockRef::from(stream.socket()).set_send_buffer_size(16 << 10).unwrap();
        let (mut out, mut sent, mut blocked) = (Out::default(), Vec::new(), 0);
        for number in 0..200_usize {
            let part = vec![number.to_le_bytes()[0]; 1 + number * 331];
            sent.extend_from_slice(&part);
            out.share(part.into());
        }
        let mut received = Vec::new();
        while !out.is_empty() {
            if out.write(|parts| stream.try_write_vectored(parts)).is_err() {
                blocked += 1;
                let read = stream.read_buf(&mut received);
                drop(tokio::time::timeout(Duration::from_millis(1), read).await);
            }
        }
        while received.len() < sent.len() {
            assert!(stream.read_buf(&mut received).await.unwrap() > 0);
        }
        assert!(blocked > 0 && received == sent);
        assert_eq!(stream.buffered_bytes(), 0);
    });
}

#[test]
fn decrypted_bytes_count_as_unread_and_the_closing_alert_does_not() {
    run(async {
        let files = directory();
        let transport = transport(&settings(files.path(), "node", TlsSetting::Required));
        let mut stream = connect(listen(&transport, 1).await, files.path()).await.unwrap();
        stream.write_all(b"ab").await.unwrap();
        stream.close_write();
        for expected in *b"ab" {
            assert!(std::future::poll_fn(|context| stream.poll_has_unread(context)).await);
            assert_eq!(stream.read_u8().await.unwrap(), expected);
        }
        assert!(!std::future::poll_fn(|context| stream.poll_has_unread(context)).await);
    });
}

#[test]
fn stalled_handshakes_give_their_slots_to_other_clients() {
    run(async {
        let files = directory();
        let transport = transport(&settings(files.path(), "node", TlsSetting::Required));
        let address = listen(&transport, 1_000).await;
        let mut stalled = Vec::new();
        // They time out after a while, so a very slow machine needs more of them.
        while !transport.has_logged("limit of 128 concurrent handshakes") {
            if !has_metric(&transport, "moim_tls_handshakes_in_progress 128") {
                let mut stream = connect_plain(address).await;
                stream.write_all(&[TLS_FIRST_BYTE, 3, 1]).await.unwrap();
                stalled.push(stream);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(ping(connect(address, files.path()).await.unwrap()).await, "ping");
    });
}

#[test]
fn a_handshake_has_a_size_limit() {
    run(async {
        let files = directory();
        let transport = transport(&settings(files.path(), "node", TlsSetting::Required));
        let mut stream = connect_plain(listen(&transport, 1).await).await;
        // Three records of a ClientHello that announces 60,000 bytes.
        let mut record =
            [&[TLS_FIRST_BYTE, 3, 1, 0x30, 0, 1, 0, 0xea, 0x60][..], &[0; 0x3000]].concat();
        record.truncate(5 + 0x3000);
        stream.write_all(&record.repeat(3)).await.unwrap();
        until(|| transport.has_logged("exceeds the limit of 32768 bytes")).await;
    });
}

#[test]
fn only_usable_files_replace_the_certificate() {
    run(async {
        let (files, other) = (directory(), directory());
        let node = settings(files.path(), "node", TlsSetting::Required);
        let certificates = Certificates::load(&node).unwrap().unwrap();
        let address = listen(&Transport::new(Some(certificates.clone()), 0), 10).await;
        let before = connect(address, files.path()).await.unwrap();
        let copy = |name| std::fs::copy(other.path().join(name), files.path().join(name)).unwrap();
        issue(files.path(), Validity { from_s: 0, until_s: 1 });
        assert!(certificates.reload().unwrap_err().contains("expired on 1970"));
        copy("node.key");
        assert!(certificates.reload().unwrap_err().contains("does not belong"));
        assert_eq!(ping(connect(address, files.path()).await.unwrap()).await, "ping");
        assert!(connect(address, other.path()).await.is_err());
        copy("node.pem");
        copy("ca.pem");
        certificates.reload().unwrap();
        assert_eq!(ping(connect(address, other.path()).await.unwrap()).await, "ping");
        assert_eq!(ping(before).await, "ping");
    });
}
