//! Tells other servers the number of this server's shards, and asks for theirs.
//!
//! A new server needs those numbers before it has a node, so this works without a handshake. The answers are not
//! authenticated. A wrong one can only lower the number of shards of a new server.

use std::net::SocketAddr;

use moim_protocol::wire::{self, Greeting, ShardCount};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::hello::{self, HelloError, ended};
use crate::net::Stream;

/// The dialing side sends this byte to ask for the number. No frame begins with it.
pub(super) const QUESTION_BYTE: u8 = b'S';

/// Sends a number of shards on an accepted connection.
pub async fn tell_shards(stream: &mut Stream, count: ShardCount) {
    let mut frame = Vec::new();
    wire::encode_greeting(&Greeting::Shards(count), &mut frame);
    // The other server asks again after a failure.
    stream.write_all(&frame).await.ok();
}

/// Returns the answers of the servers that a peer address leads to.
pub async fn ask_shards(address: &str) -> Vec<ShardCount> {
    let mut answers = Vec::new();
    for place in tokio::net::lookup_host(address).await.into_iter().flatten() {
        answers.extend(hello::in_time(ask(place)).await);
    }
    answers
}

async fn ask(place: SocketAddr) -> Result<ShardCount, HelloError> {
    let mut stream = Stream::from(TcpStream::connect(place).await.map_err(HelloError::Io)?);
    if let Greeting::Shards(count) = hello::hear_greeting(&mut stream).await?.0 {
        return Ok(count);
    }
    stream.write_u8(QUESTION_BYTE).await.map_err(ended)?;
    match hello::hear_greeting(&mut stream).await?.0 {
        Greeting::Shards(count) => Ok(count),
        _ => Err(HelloError::Closed),
    }
}
