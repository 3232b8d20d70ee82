//! A link of limited bandwidth between two data centres, on the loopback interface.
//!
//! Each server advertises a proxy as its peer port. The connections between odd and even servers
//! share one bandwidth for each direction, and send one packet each in turn. A proxy finds the
//! dialling server's address in its hello, so the peers must not use TLS. The proxies can also cut
//! the link between any two servers.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;

use crate::{Cluster, step};

const PACKET_BYTES: usize = 1_460;
const BUFFER_BYTES: usize = 16 << 10;
/// The unused time that the link makes up for, because a thread may wake late.
const BURST: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The link between the data centres of [`crate::Server::in_two_data_centres`], which adds the delay.
pub struct LongLink {
    /// The proxies' addresses, starting with that of server 1.
    proxies: Vec<SocketAddr>,
    /// The bandwidth, or 0 for no limit.
    bytes_per_second: AtomicU32,
    /// When each data centre may send its next packet.
    free_at: [Mutex<Instant>; 2],
    /// The two servers whose traffic is dropped.
    cut: Mutex<Option<[u16; 2]>>,
}

impl LongLink {
    /// Puts the link between the founders before they start. It has no limit at first.
    pub fn between_founders(cluster: &Cluster) -> Result<Arc<Self>> {
        let bind = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let listeners = cluster.founders().into_iter().map(bind).collect::<io::Result<Vec<_>>>()?;
        let link = Arc::new(Self {
            proxies: listeners.iter().map(TcpListener::local_addr).collect::<io::Result<_>>()?,
            bytes_per_second: AtomicU32::new(0),
            free_at: [Instant::now(); 2].map(Mutex::new),
            cut: Mutex::new(None),
        });
        for (number, listener) in (1_u16..).zip(listeners) {
            let index = usize::from(number - 1);
            cluster.configure(number, |server| {
                server.found.clone_from(&link.proxies);
                server.set("node.encrypt_peer_links", false);
                server.set("node.advertise_peer_port", link.proxies[index].port());
            });
            listener.set_nonblocking(true)?;
            let link = Arc::downgrade(&link);
            let target = cluster.addresses(number).peer;
            thread::spawn(move || Self::accept(&link, &listener, target, number));
        }
        Ok(link)
    }

    /// Sets the bandwidth of each direction. `None` removes the limit.
    pub fn set_bandwidth(&self, bytes_per_second: Option<u32>) {
        step!("set the bandwidth between the data centres to {bytes_per_second:?} bytes a second");
        self.bytes_per_second.store(bytes_per_second.unwrap_or(0), Ordering::Relaxed);
    }

    /// Silently drops the traffic between two servers. `None` lets their new connections work.
    pub fn set_cut(&self, servers: Option<[u16; 2]>) {
        step!("set the cut link to {servers:?}");
        *self.cut.lock() = servers;
    }

    /// Accepts connections for a server, until the link is dropped.
    fn accept(link: &Weak<Self>, listener: &TcpListener, target: SocketAddr, number: u16) {
        loop {
            thread::sleep(POLL_INTERVAL);
            let Some(link) = link.upgrade() else { return };
            if let Ok((dialler, _)) = listener.accept() {
                thread::spawn(move || drop(link.connect(&dialler, target, number)));
            }
        }
    }

    fn connect(&self, dialler: &TcpStream, target: SocketAddr, number: u16) -> io::Result<()> {
        let server = TcpStream::connect(target)?;
        dialler.set_nonblocking(false)?;
        let peer = OnceLock::new();
        thread::scope(|scope| {
            scope.spawn(|| {
                drop(self.forward(&server, dialler, |_| Some([number, (*peer.get()?)?])));
                drop(dialler.shutdown(Shutdown::Both));
            });
            let ends =
                |bytes: &[u8]| Some([(*peer.get_or_init(|| self.sender_of(bytes)))?, number]);
            drop(self.forward(dialler, &server, ends));
            server.shutdown(Shutdown::Both)
        })
    }

    fn sender_of(&self, hello: &[u8]) -> Option<u16> {
        let text = String::from_utf8_lossy(hello);
        let found = (1..).zip(&self.proxies).find(|(_, proxy)| text.contains(&proxy.to_string()));
        found.map(|(number, _)| number)
    }

    /// Copies one direction of a connection. Bytes that cross the link wait for their turn.
    /// `ends` returns the sender and the receiver, once the hello has named them.
    fn forward(
        &self,
        mut source: &TcpStream,
        mut sink: &TcpStream,
        ends: impl Fn(&[u8]) -> Option<[u16; 2]>,
    ) -> Result<()> {
        sink.set_nodelay(true)?;
        let mut buffer = vec![0; BUFFER_BYTES];
        while let count @ 1.. = source.read(&mut buffer)? {
            let bytes = &buffer[..count];
            let Some([from, to]) = ends(bytes) else {
                sink.write_all(bytes)?;
                continue;
            };
            let cut = *self.cut.lock();
            if cut == Some([from, to]) || cut == Some([to, from]) {
                io::copy(&mut source, &mut io::sink())?;
                break;
            }
            let centre = usize::from(from % 2);
            let rate = self.bytes_per_second.load(Ordering::Relaxed);
            if from % 2 == to % 2 || rate == 0 {
                sink.write_all(bytes)?;
                continue;
            }
            for packet in bytes.chunks(PACKET_BYTES) {
                let sent_at = self.reserve(centre, Duration::from_secs(packet.len() as u64) / rate);
                thread::sleep(sent_at.saturating_duration_since(Instant::now() + BURST));
                sink.write_all(packet)?;
            }
        }
        Ok(())
    }

    /// Reserves a data centre's direction for some time, and returns the end of that time.
    fn reserve(&self, centre: usize, duration: Duration) -> Instant {
        let mut free_at = self.free_at[centre].lock();
        *free_at = Instant::now().max(*free_at) + duration;
        *free_at
    }
}
