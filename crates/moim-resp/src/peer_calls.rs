//! Calls to the Redis servers of the other nodes, for the commands that cover the whole cluster on the plain port.
//!
//! The nodes relay each call and its reply without reading them. A call is sent once, to every connected peer. The caller
//! waits for the peers that are up, and stops waiting for one that falls silent.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use moim_commands::{EncodedReply, OwnedArguments};
use moim_core::NodeId;
use moim_core::codec::{DecodeError, Put as _, Reader};
use moim_core::maps::SlabMap;
use moim_protocol::pubsub::ChannelRequest;
use tokio::sync::mpsc;

use super::command;
use super::encode::{Protocol, Reply};
use super::redis_server::RedisServer;

/// The most bytes of a call or a reply. A list of 10,000 clients takes about 3 MB.
const BYTES_MAX: usize = 8 << 20;

/// How often a caller checks whether the peers that it waits for are still up.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

const CALL: u8 = 0;
const REPLY: u8 = 1;

/// This node's calls in progress. Each connection has at most one, and a monitor has one more.
#[derive(Debug, Default)]
pub(crate) struct PeerCalls {
    count: Cell<u64>,
    callers: RefCell<SlabMap<u64, mpsc::Sender<(NodeId, Reply)>>>,
}

/// The result of a call to several peers.
#[derive(Debug, Default)]
pub(crate) struct PeerReplies {
    pub(crate) replies: BTreeMap<NodeId, Reply>,
    /// The peers that were called and have not replied. They may still run the call.
    pub(crate) silent: Vec<NodeId>,
}

/// Removes a call when its caller ends, also if the client disconnects.
struct Registration<'a>(&'a PeerCalls, u64);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.callers.borrow_mut().remove(&self.1);
    }
}

impl RedisServer {
    /// Sends each peer its command, and collects the replies that arrive within the timeout.
    pub(crate) async fn call_peers(
        &self,
        peers: Vec<NodeId>,
        command_for: impl Fn(NodeId) -> OwnedArguments,
        timeout: Duration,
    ) -> PeerReplies {
        let calls = &self.peer_calls;
        let id = self.next_call_id();
        let (sender, mut receiver) = mpsc::channel(peers.len().max(1));
        calls.callers.borrow_mut().insert(id, sender);
        let _registration = Registration(calls, id);
        let mut result = PeerReplies::default();
        for peer in peers {
            let mut body = Vec::new();
            command_for(peer).encode(&mut body);
            if body.len() > BYTES_MAX {
                result.replies.insert(peer, too_large());
                continue;
            }
            self.relay(peer, CALL, id, &body);
            result.silent.push(peer);
        }
        let started = Instant::now();
        while started.elapsed() < timeout && result.silent.iter().any(|it| self.node.is_up(*it)) {
            let next = tokio::time::timeout(CHECK_INTERVAL, receiver.recv()).await;
            if let Ok(Some((peer, reply))) = next {
                result.silent.retain(|silent| *silent != peer);
                result.replies.insert(peer, reply);
            }
        }
        result
    }

    /// Sends a peer a short command, and ignores its reply.
    pub(crate) fn notify_peer(&self, peer: NodeId, command: &OwnedArguments) {
        let mut body = Vec::new();
        command.encode(&mut body);
        self.relay(peer, CALL, self.next_call_id(), &body);
    }

    /// The random offset keeps a reply to an earlier run of this node from matching.
    fn next_call_id(&self) -> u64 {
        let count = &self.peer_calls.count;
        self.run_id.wrapping_add(count.replace(count.get() + 1))
    }

    /// Handles a peer's call or reply. If it is malformed, the caller times out.
    pub(crate) fn on_relayed(&self, peer: NodeId, bytes: Bytes) {
        if let Err(error) = self.handle_relayed(peer, Reader::new(bytes)) {
            tracing::debug!(%peer, "ignored a malformed call or reply: {error}");
        }
    }

    fn handle_relayed(&self, peer: NodeId, mut reader: Reader) -> Result<(), DecodeError> {
        match (reader.u8("kind")?, reader.varint("call")?) {
            (CALL, id) => {
                let reply = command::run_for_peer(
                    self,
                    peer,
                    OwnedArguments::decode(&mut reader)?.borrow(),
                );
                let reply = if reply.weight() > BYTES_MAX { too_large() } else { reply };
                self.relay(peer, REPLY, id, EncodedReply::of(&reply, Protocol::Resp3).as_bytes());
            }
            (REPLY, id) => {
                let reply = EncodedReply::from(reader.rest()).decode();
                let reply = reply.ok_or(DecodeError::Invalid("reply"))?;
                if let Some(caller) = self.peer_calls.callers.borrow().get(&id) {
                    // The channel has room for one reply of each peer.
                    drop(caller.try_send((peer, reply)));
                }
            }
            _ => return Err(DecodeError::Invalid("kind")),
        }
        Ok(())
    }

    fn relay(&self, to: NodeId, kind: u8, id: u64, body: &[u8]) {
        let mut bytes = vec![kind];
        bytes.put_varint(id);
        bytes.extend_from_slice(body);
        self.node.submit_to_channels(ChannelRequest::Relay { to, bytes: bytes.into() });
    }
}

fn too_large() -> Reply {
    Reply::error(format!(
        "TOOLARGE the command or another node's reply exceeds {BYTES_MAX} bytes; ask for less, or send the command to \
         each node's cluster port"
    ))
}
