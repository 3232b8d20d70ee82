//! Reads and writes the frames of the handshake. The peer is still unknown, so their size and time
//! are limited.

use std::fmt;
use std::io::{ErrorKind, IoSlice};
use std::time::Duration;

use bytes::Bytes;
use moim_core::codec::DecodeError;
use moim_protocol::membership::{Hello, HelloRejection, Proof};
use moim_protocol::wire::{self, Greeting, HELLO_BYTES_MAX, LENGTH_BYTES};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::guesses::{IN_TOTAL, PER_SOURCE};
use crate::net::{HandshakeError, Stream};

/// The timeout for a peer's hello and its proof.
const HELLO_WAIT: Duration = Duration::from_secs(3);

/// The remedy that errors about the secret suggest.
const SAME_SECRET: &str =
    "every node needs the same node.peer_secret_file, or the same password if that is not set";

/// The reason why a hello was missing or invalid.
#[derive(Debug)]
pub(super) enum HelloError {
    /// The peer closed the connection instead of answering.
    Closed,
    Silent,
    TooLong(usize),
    Malformed(DecodeError),
    Io(std::io::Error),
    /// The other side asks for the cluster's secret.
    NoSecretHere,
    /// The other side has no secret to prove.
    NoSecretThere,
    OtherSecret,
    /// The proof was not checked, because a limit on wrong proofs is reached.
    TooManyGuesses,
    /// The peer's protocol version is no longer supported.
    TooOld(u16),
    /// The other side requires TLS, and this node has it off.
    NoTlsHere,
    /// This node requires TLS, and the other side has it off.
    NoTlsThere,
    Tls(HandshakeError),
    /// The other side has no node yet.
    ChoosesShards,
}

impl fmt::Display for HelloError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("it closed the connection without a hello"),
            Self::Silent => {
                write!(f, "it did not complete the handshake within {} s", HELLO_WAIT.as_secs())
            }
            Self::TooLong(bytes) => {
                write!(
                    f,
                    "its hello has {bytes} bytes and the limit is {HELLO_BYTES_MAX}, so it is probably not a Moim node"
                )
            }
            Self::Malformed(error) => write!(f, "its hello is malformed: {error}"),
            Self::ChoosesShards => f.write_str("it is still choosing its number of shards"),
            Self::Io(error) => error.fmt(f),
            Self::Tls(error) => error.fmt(f),
            Self::NoTlsHere => f.write_str(
                "it requires TLS, and this node has TLS off: set --tls-cert, --tls-key and --tls-ca",
            ),
            Self::NoTlsThere => f.write_str(
                "it does not use TLS, and node.tls is 'required' here: give that node a certificate, or use \
                 'optional' until all nodes have one",
            ),
            Self::NoSecretHere => {
                write!(f, "it asks for the cluster's secret, and this node has none: {SAME_SECRET}")
            }
            Self::NoSecretThere => {
                write!(f, "it does not have the cluster's secret, nor any other: {SAME_SECRET}")
            }
            Self::OtherSecret => {
                write!(f, "it has a different secret from this node: {SAME_SECRET}")
            }
            Self::TooManyGuesses => write!(
                f,
                "its proof of the secret was not checked, because too many proofs were wrong. The limits are {} a \
                 second for one address and {} for all",
                PER_SOURCE.per_second, IN_TOTAL.per_second
            ),
            Self::TooOld(protocol) => HelloRejection::TooOld(*protocol).fmt(f),
        }
    }
}

impl HelloError {
    /// Whether it can be mended by giving both nodes the same secret, by other TLS settings, or by upgrading one.
    pub(super) fn is_distrust(&self) -> bool {
        matches!(
            self,
            Self::NoSecretHere
                | Self::NoSecretThere
                | Self::OtherSecret
                | Self::TooOld(_)
                | Self::NoTlsHere
                | Self::NoTlsThere
                | Self::Tls(HandshakeError::Tls(_))
        )
    }
}

/// A hello, and its frame as it was sent.
pub(super) struct SentHello {
    pub(super) hello: Hello,
    pub(super) frame: Bytes,
}

impl SentHello {
    pub(super) fn new(hello: Hello) -> Self {
        let mut frame = Vec::new();
        wire::encode_hello(&hello, &mut frame);
        assert!(frame.len() <= HELLO_BYTES_MAX, "configuration bounds names and addresses");
        Self { hello, frame: frame.into() }
    }
}

/// Applies the handshake timeout to a peer that is still unknown.
pub(super) async fn in_time<T>(
    words: impl Future<Output = Result<T, HelloError>>,
) -> Result<T, HelloError> {
    tokio::time::timeout(HELLO_WAIT, words).await.unwrap_or(Err(HelloError::Silent))
}

/// Reads a hello, without consuming any bytes after it.
pub(super) async fn hear(stream: &mut (impl AsyncRead + Unpin)) -> Result<SentHello, HelloError> {
    let frame = read(stream).await?;
    let hello = wire::decode_hello(&frame.slice(LENGTH_BYTES..)).map_err(HelloError::Malformed)?;
    Ok(SentHello { hello, frame })
}

/// Reads the first frame of the accepting side.
pub(super) async fn hear_greeting(stream: &mut Stream) -> Result<(Greeting, Bytes), HelloError> {
    let frame = read(stream).await?;
    let greeting = wire::decode_greeting(&frame.slice(LENGTH_BYTES..));
    Ok((greeting.map_err(HelloError::Malformed)?, frame))
}

/// Reads the proof that follows a hello, without consuming any bytes after it.
pub(super) async fn hear_proof(stream: &mut (impl AsyncRead + Unpin)) -> Result<Proof, HelloError> {
    let frame = read(stream).await?;
    wire::decode_proof(&frame.slice(LENGTH_BYTES..)).map_err(HelloError::Malformed)
}

/// Writes a frame without waiting. The buffer of a new connection always has room for it.
pub(super) fn say_at_once(stream: &mut Stream, frames: &[u8]) -> Result<(), HelloError> {
    match stream.try_write_vectored(&[IoSlice::new(frames)]) {
        Ok(written) if written == frames.len() => Ok(()),
        Ok(_part) => Err(HelloError::Io(ErrorKind::WriteZero.into())),
        Err(error) => Err(HelloError::Io(error)),
    }
}

/// Sends a proof without waiting.
pub(super) fn say_proof(stream: &mut Stream, proof: &Proof) -> Result<(), HelloError> {
    let mut frame = Vec::new();
    wire::encode_proof(proof, &mut frame);
    say_at_once(stream, &frame)
}

async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Result<Bytes, HelloError> {
    let mut frame = vec![0; LENGTH_BYTES];
    stream.read_exact(&mut frame).await.map_err(ended)?;
    let length = frame.first_chunk().map_or(0, |length| u32::from_be_bytes(*length)) as usize;
    if length > HELLO_BYTES_MAX {
        return Err(HelloError::TooLong(length));
    }
    frame.resize(LENGTH_BYTES + length, 0);
    stream.read_exact(&mut frame[LENGTH_BYTES..]).await.map_err(ended)?;
    Ok(frame.into())
}

/// Classifies a failed read or write.
pub(super) fn ended(error: std::io::Error) -> HelloError {
    // In TLS 1.3, the dialing side learns only at its first read that its certificate was rejected.
    if let Some(error) = moim_tls::tls_error(&error) {
        return HelloError::Tls(error.clone().into());
    }
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            HelloError::Closed
        }
        _ => HelloError::Io(error),
    }
}
