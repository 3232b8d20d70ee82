//! No Memcached command changes a namespace that its user may not use.

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::harness::{Client, Ports, listen, on_loop};
use crate::memcached::Verb;
use crate::{Port, RespSettings};

/// A call of each command that uses the port's namespace. The binary protocol has the same operations.
const ON_NAMESPACE: [&str; 19] = [
    "get k",
    "gets k",
    "gat 1 k",
    "gats 1 k",
    "set k 0 0 1\r\n2",
    "add k 0 0 1\r\n2",
    "replace k 0 0 1\r\n2",
    "append k 0 0 1\r\n2",
    "prepend k 0 0 1\r\n2",
    "cas k 0 0 1 1\r\n2",
    "incr k 1",
    "decr k 1",
    "touch k 1",
    "delete k",
    "mg k T1",
    "ms k 1\r\n2",
    "md k",
    "ma k",
    "flush_all",
];

/// The commands that change no namespace.
const ON_NONE: [&str; 8] =
    ["unknown", "mn", "stats", "version", "verbosity", "cache_memlimit", "quit", "sasl"];

#[test]
fn every_command_has_a_row() {
    for name in Verb::NAMES {
        let is_called = |line: &&str| line.split(' ').next() == Some(*name);
        assert!(ON_NAMESPACE.iter().chain(&ON_NONE).any(is_called), "add {name} to a table");
    }
}

#[test]
fn a_user_of_another_namespace_changes_nothing() {
    on_loop(async {
        let settings = RespSettings { memcached_user: "app".to_owned(), ..RespSettings::default() };
        let ports = Ports::of_node(settings).await;
        let mut admin = Client::connect(ports.plain).await;
        let replies = admin.ask(&["SET k 1", "ACL SETUSER app on nopass +@all ~* db=1"]).await;
        assert_eq!(replies, ["+OK", "+OK"]);
        let address = listen(&ports.server, Port::Memcached).await;
        let mut client = BufReader::new(TcpStream::connect(address).await.unwrap());
        for line in ON_NAMESPACE.into_iter().chain(["cache_memlimit 2"]) {
            client.write_all(format!("{line}\r\n").as_bytes()).await.unwrap();
            let mut reply = String::new();
            client.read_line(&mut reply).await.unwrap();
            let is_denied = reply.starts_with("CLIENT_ERROR NOPERM");
            assert_eq!(is_denied, ON_NAMESPACE.contains(&line), "{line}: {reply}");
        }
        let state = admin.ask(&["GET k", "TTL k", "CONFIG GET maxmemory"]).await;
        assert_eq!(state, [r#""1""#, ":-1", r#"["maxmemory" "0"]"#]);
    });
}
