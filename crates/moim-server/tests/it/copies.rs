//! A test with a second server that has the identity of a running one.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use moim_runtime::config::EngineKind;
use moim_server::Server;

use crate::{call, config, found, until};

/// Clients fail over when their connection closes, but not when they receive errors.
#[test]
fn a_server_that_no_longer_serves_closes_its_connections() {
    let root = tempfile::tempdir().unwrap();
    let founders = found(["1", "2", "3"].map(|name| {
        let mut config = config(&root.path().join(name));
        config.node.engine = EngineKind::Memory;
        config
    }));
    let mut copy = founders[2].1.clone();
    copy.node.data_dir = root.path().join("copy");
    fs::create_dir(&copy.node.data_dir).unwrap();
    for file in ["identity.toml", "format.toml"] {
        fs::copy(root.path().join("3").join(file), copy.node.data_dir.join(file)).unwrap();
    }
    // The client connects before the server runs and learns that it is a copy.
    let copy = Server::open(copy).unwrap();
    let at = copy.addresses();
    let mut client = TcpStream::connect(at.redis).unwrap();
    client.write_all(b"PING\r\n").unwrap();
    let _copy = copy.spawn().unwrap();
    let mut answers = Vec::new();
    client.read_to_end(&mut answers).unwrap();
    assert_eq!(answers, b"+PONG\r\n");
    let is_closed = |port| TcpStream::connect(port).is_err();
    until("new clients are refused", || is_closed(at.redis) && is_closed(at.cluster));
    let ready = call(at.http, "GET", "/readyz");
    assert_eq!(ready.status, 503);
    assert!(ready.text().contains("a data directory was copied"), "{ready:?}");
}
