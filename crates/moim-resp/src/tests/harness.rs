//! Test servers, and a client that turns their replies into readable text.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use moim_core::ring::{Member, PartitionCount};
use moim_core::{MachineId, NodeId};
use moim_e2e::resp::{Reply, command};
use moim_protocol::Boot;
use moim_protocol::membership::MemberInfo;
use moim_runtime::alone;
use moim_runtime::handle::NodeHandle;
use moim_storage::memory::MemoryEngine;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::LocalSet;

use super::staged::StagedNode;
use crate::node::ServerNode;
use crate::parse::{ParseLimits, Parser, Progress};
use crate::{Port, RedisServer, RespSettings};

/// How long a reply is awaited.
const PATIENCE: Duration = Duration::from_secs(20);

/// Runs a future on a server's runtime.
pub(super) fn on_loop<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let output = LocalSet::new().block_on(&runtime, future);
    moim_runtime::clock::stop_at(None);
    output
}

/// Both Redis ports of a node.
pub(super) struct Ports {
    pub(super) server: Rc<RedisServer>,
    pub(super) plain: SocketAddr,
    pub(super) cluster: SocketAddr,
}

impl Ports {
    /// Over a staged node.
    pub(super) async fn of_staged(staged: &Rc<StagedNode>, settings: RespSettings) -> Self {
        Self::of(RedisServer::over(ServerNode::new(Rc::<StagedNode>::clone(staged)), settings))
            .await
    }

    /// Over a staged node of its own.
    pub(super) async fn of_staged_anew(settings: RespSettings) -> Self {
        Self::of_staged(&StagedNode::start().await, settings).await
    }

    /// Over a node without any staging.
    pub(super) async fn of_node(settings: RespSettings) -> Self {
        Self::of(RedisServer::new(start_node(lone_boot()).await, settings)).await
    }

    pub(super) async fn of(server: Rc<RedisServer>) -> Self {
        let plain = listen(&server, Port::Plain).await;
        let cluster = listen(&server, Port::Cluster).await;
        Self { server, plain, cluster }
    }
}

pub(super) async fn listen(server: &Rc<RedisServer>, port: Port) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = Rc::clone(server);
    tokio::task::spawn_local(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let server = Rc::clone(&server);
            tokio::task::spawn_local(async move { server.serve(stream.into(), port).await });
        }
    });
    address
}

/// Returns the boot state of a single-node cluster.
pub(super) fn lone_boot() -> Boot {
    let member = Member {
        node: NodeId(1),
        machine: MachineId(1),
        zone: "z".to_owned(),
        dc: "d".to_owned(),
        weight: 1,
    };
    let address = String::new;
    let info = MemberInfo {
        member,
        peer_address: address(),
        redis_address: address(),
        cluster_address: address(),
        http_address: address(),
    };
    Boot { partitions: PartitionCount::new(256).unwrap(), ..Boot::on_empty_disk(info) }
}

/// A node that is a cluster by itself, and keeps everything in memory.
pub(super) async fn start_node(boot: Boot) -> NodeHandle {
    let scripts = crate::script_runner(moim_script::Limits::default());
    let (handle, turns) =
        alone(moim_node::Node::new, boot, Arc::new(MemoryEngine::new(None)), scripts).unwrap();
    tokio::task::spawn_local(turns);
    while handle.view(|node| node.readiness().is_err()) {
        tokio::task::yield_now().await;
    }
    handle
}

/// A client. It shows replies as scripts write them.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) stream: TcpStream,
    unread: Vec<u8>,
}

impl Client {
    pub(super) async fn connect(address: SocketAddr) -> Self {
        Self { stream: TcpStream::connect(address).await.unwrap(), unread: Vec::new() }
    }

    /// Sends the words of each request in one write, and gives the replies.
    pub(super) async fn ask(&mut self, requests: &[&str]) -> Vec<String> {
        let bytes: Vec<u8> = requests.iter().flat_map(|request| encode(request)).collect();
        self.say(&bytes, requests.len()).await
    }

    /// Sends bytes and reads `replies` replies, or fewer if the server closes or falls silent.
    pub(super) async fn say(&mut self, bytes: &[u8], replies: usize) -> Vec<String> {
        // The server may have closed the connection. The read below detects that.
        drop(self.stream.write_all(bytes).await);
        let mut answers = Vec::new();
        while answers.len() < replies {
            let mut rest = self.unread.as_slice();
            match Reply::read(&mut rest) {
                Ok(reply) => {
                    self.unread = rest.to_vec();
                    answers.push(show(&reply));
                    continue;
                }
                Err(error) => assert_eq!(error.kind(), ErrorKind::UnexpectedEof, "{error}"),
            }
            let mut more = Vec::with_capacity(64 << 10);
            match tokio::time::timeout(PATIENCE, self.stream.read_buf(&mut more)).await {
                Ok(Ok(0) | Err(_)) => {
                    answers.push("<closed>".to_owned());
                    break;
                }
                Ok(Ok(_)) => self.unread.extend(more),
                Err(_) => {
                    answers.push("<nothing>".to_owned());
                    break;
                }
            }
        }
        answers
    }
}

/// The words of an inline command, quotes undone. `«n»` stands for n bytes of `x`.
pub(super) fn words(line: &str) -> Vec<Vec<u8>> {
    let mut line = format!("{line}\n");
    while let Some((before, rest)) = line.split_once('«') {
        let (count, after) = rest.split_once('»').unwrap();
        line = format!("{before}{}{after}", "x".repeat(count.parse().unwrap()));
    }
    let limits = ParseLimits {
        bulk_bytes_max: usize::MAX,
        command_bytes_max: usize::MAX,
        line_bytes_max: usize::MAX,
        arguments_max: usize::MAX,
        stranger: false,
    };
    // A word in front keeps the parser from seeing an array.
    let line = format!("x {line}");
    let mut parser = Parser::default();
    assert_eq!(parser.advance(line.as_bytes(), &limits), Ok(Progress::Command), "{line}");
    parser.arguments(line.as_bytes()).skip(1).map(<[u8]>::to_vec).collect()
}

pub(super) fn encode(request: &str) -> Vec<u8> {
    command(&words(request))
}

/// Formats a reply as a script shows it.
fn show(reply: &Reply) -> String {
    let list =
        |items: &[Reply], separator| items.iter().map(show).collect::<Vec<_>>().join(separator);
    match reply {
        Reply::Line(b'$', _) => "nil".to_owned(),
        Reply::Line(b'*', _) => "nil*".to_owned(),
        Reply::Line(marker, text) => {
            format!("{}{}", char::from(*marker), String::from_utf8_lossy(text))
        }
        Reply::Blob(b'$', bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Blob(_, bytes) => format!("=\"{}\"", bytes.escape_ascii()),
        Reply::Aggregate(b'*', items) => format!("[{}]", list(items, " ")),
        Reply::Aggregate(b'%', items) => {
            let pairs: Vec<_> = items.chunks(2).map(|pair| list(pair, "=")).collect();
            format!("{{{}}}", pairs.join(" "))
        }
        Reply::Aggregate(marker, items) => format!("{}[{}]", char::from(*marker), list(items, " ")),
        Reply::Missing(cause) => panic!("no reply: {cause}"),
    }
}
