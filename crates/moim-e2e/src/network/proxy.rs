//! TCP proxies that make peer links slow, lossy or stalled, for kernels without `netem`.
//!
//! A proxy holds each chunk back for the link's delay. A lost chunk arrives one retransmission
//! timeout later, and holds up the chunks behind it. Unlike a real link, a proxy acknowledges data
//! before delivering it, so the sender's kernel does not notice the bad link.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;

const CHUNK_BYTES: usize = 16 << 10;
/// Chunks in flight in one direction of a connection. Above this, the sender has to wait.
const CHUNKS_MAX: usize = 1_024;
/// The shortest retransmission timeout of Linux.
const RETRANSMISSION: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The numbers of the sending and the receiving server.
type Link = (u16, u16);
/// Bytes, and the time at which they are delivered.
type Chunk = (Instant, Vec<u8>);

/// How one direction of a link behaves. The default is a perfect link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkQuality {
    /// The one-way delay.
    pub delay: Duration,
    /// How many chunks in a thousand are lost and retransmitted.
    pub lost_per_mille: u64,
    /// Whether the link delivers nothing, without an error.
    pub stalled: bool,
}

/// One proxy for each server.
pub(super) struct Proxies {
    shared: Arc<Shared>,
    acceptors: Vec<JoinHandle<()>>,
}

struct Shared {
    quality: Mutex<BTreeMap<Link, LinkQuality>>,
    /// The servers' real peer addresses, starting with server 1.
    targets: Vec<SocketAddr>,
    is_closed: AtomicBool,
}

impl Proxies {
    pub(super) fn start(listeners: &[SocketAddr], targets: Vec<SocketAddr>) -> Result<Self> {
        let shared = Shared { quality: Mutex::default(), targets, is_closed: false.into() };
        let mut proxies = Self { shared: Arc::new(shared), acceptors: Vec::new() };
        for (to, address) in (1..).zip(listeners) {
            let listener =
                TcpListener::bind(address).with_context(|| format!("listen on {address}"))?;
            listener.set_nonblocking(true)?;
            let shared = Arc::clone(&proxies.shared);
            proxies.acceptors.push(thread::spawn(move || shared.accept(&listener, to)));
        }
        Ok(proxies)
    }

    pub(super) fn set(&self, link: Link, quality: LinkQuality) {
        self.shared.quality.lock().insert(link, quality);
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        // The other threads end when the servers' connections close.
        self.shared.is_closed.store(true, Ordering::Relaxed);
        for acceptor in self.acceptors.drain(..) {
            drop(acceptor.join());
        }
    }
}

impl Shared {
    fn quality(&self, link: Link) -> LinkQuality {
        self.quality.lock().get(&link).copied().unwrap_or_default()
    }

    fn wait_while_stalled(&self, link: Link) {
        while self.quality(link).stalled && !self.is_closed.load(Ordering::Relaxed) {
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn accept(self: &Arc<Self>, listener: &TcpListener, to: u16) {
        while !self.is_closed.load(Ordering::Relaxed) {
            let Ok((stream, sender)) = listener.accept() else {
                thread::sleep(POLL_INTERVAL);
                continue;
            };
            if let Some((from, _)) = (1..).zip(&self.targets).find(|it| it.1.ip() == sender.ip()) {
                let shared = Arc::clone(self);
                // If the target does not listen, the sender's connection is closed.
                thread::spawn(move || drop(shared.connect(&stream, (from, to))));
            }
        }
    }

    fn connect(self: &Arc<Self>, near: &TcpStream, (from, to): Link) -> Result<()> {
        self.wait_while_stalled((from, to));
        let far = TcpStream::connect_timeout(&self.targets[usize::from(to) - 1], CONNECT_TIMEOUT)?;
        near.set_nonblocking(false)?;
        for (source, sink, link) in [(near, &far, (from, to)), (&far, near, (to, from))] {
            source.set_nodelay(true)?;
            let (source, sink) = (source.try_clone()?, sink.try_clone()?);
            let (sender, receiver) = sync_channel(CHUNKS_MAX);
            let (reading, writing) = (Arc::clone(self), Arc::clone(self));
            thread::spawn(move || reading.receive(source, &sender, link));
            thread::spawn(move || writing.deliver(sink, &receiver, link));
        }
        Ok(())
    }

    /// Reads chunks, and decides when each is delivered.
    fn receive(&self, mut source: TcpStream, queue: &SyncSender<Chunk>, link: Link) {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = source.read(&mut buffer) {
            let LinkQuality { delay, lost_per_mille, .. } = self.quality(link);
            let is_lost = fastrand::u64(..1_000) < lost_per_mille;
            let due = Instant::now() + if is_lost { delay + RETRANSMISSION } else { delay };
            if queue.send((due, buffer[..count].to_vec())).is_err() {
                break;
            }
        }
    }

    /// Delivers chunks in order, and then closes both directions of the connection.
    fn deliver(&self, mut sink: TcpStream, queue: &Receiver<Chunk>, link: Link) {
        for (due, chunk) in queue {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            self.wait_while_stalled(link);
            if sink.write_all(&chunk).is_err() {
                break;
            }
        }
        drop(sink.shutdown(Shutdown::Both));
    }
}
