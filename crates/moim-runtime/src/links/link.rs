//! One connection to a peer after the hellos: its output buffer, the task that reads from it, and
//! the task that writes any bytes that the socket did not accept at once.

use std::cell::{Cell, RefCell};
use std::io::{self, ErrorKind, IoSlice};
use std::rc::Rc;
use std::time::Duration;

use moim_core::NodeId;
use moim_protocol::Input;
use moim_protocol::membership::Hello;
use moim_protocol::message::{MembershipMessage, Message};
use moim_protocol::wire::bundle::Bundling;
use moim_protocol::wire::{self, report};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::frames::FrameBuffer;
use super::introduction::PendingProof;
use super::last_write::LastWrite;
use super::{Dialed, Links, far};
use crate::net::{PlainConnection, SharedStream, Stream};
use crate::out::Out;

/// The send queue's limit for a peer that does not read. If it is exceeded for [`STUCK_MAX`], the
/// connection is closed. The node then counts the peer as unreachable, and retries the missed
/// writes later.
pub(super) const OUT_BYTES_MAX: usize = 32 << 20;

/// The send queue's limit for a peer that reads: two of the largest frames. One pass of the loop
/// can queue much data before the peer can read any. A small node has a lower limit.
pub(super) const OUT_BYTES_LIMIT: usize = 2 * wire::FRAME_BYTES_MAX;

/// How long writes may make no progress while more than [`OUT_BYTES_MAX`] bytes are queued.
pub(super) const STUCK_MAX: Duration = Duration::from_secs(1);

/// A method that writes to a stream without blocking.
type WriteParts = fn(&mut Stream, &[IoSlice<'_>]) -> io::Result<usize>;

/// Identifies a link within one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkId(pub(super) u64);

/// A connection on which both sides have exchanged hellos.
pub(super) struct Link {
    pub(super) id: LinkId,
    pub(super) peer: NodeId,
    /// The run of the peer's process.
    pub(super) run: u64,
    pub(super) dialed: Dialed,
    /// Whether the peer is in another data centre.
    pub(super) is_far: bool,
    /// The peer's cluster, by its hello.
    pub(super) cluster: Option<u64>,
    /// The hash of the peer's cluster settings.
    pub(super) agreed: Option<u64>,
    /// The peer address in the peer's hello.
    pub(super) advertised: String,
    pub(super) opened: Instant,
    /// The peer's address, for the log.
    pub(super) address: String,
    /// The peer's hello, until the link is established.
    hello: RefCell<Option<Hello>>,
    stream: SharedStream,
    /// Counts the link if it has no TLS.
    pub(super) plain: Option<PlainConnection>,
    out: RefCell<Out>,
    out_bytes_limit: Cell<usize>,
    /// The bundle that may be open at the end of `out`.
    bundling: RefCell<Bundling>,
    state: Cell<OutState>,
    /// Wakes the writer task: the kernel did not take everything.
    leftover: Notify,
    heard: Cell<Instant>,
    /// When the oldest unanswered ping was queued.
    pub(super) pinged: Cell<Option<std::time::Instant>>,
    /// The time since which the send queue has been over its limit without progress.
    stuck: Cell<Option<Instant>>,
    tasks: RefCell<Vec<AbortHandle>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum OutState {
    #[default]
    Empty,
    /// Queued data will be written at the end of the pass.
    Dirty,
    /// The socket is full. The writer task sends the rest when the peer reads.
    Blocked,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} to {} at {}, dialed {:?}", self.id, self.peer, self.address, self.dialed)
    }
}

impl Link {
    /// A link that does not stand yet.
    pub(super) fn new(
        id: LinkId,
        dialed: Dialed,
        hello: Hello,
        is_far: bool,
        stream: Stream,
        plain: Option<PlainConnection>,
    ) -> Rc<Self> {
        let address = stream
            .socket()
            .peer_addr()
            .map_or_else(|error| error.to_string(), |address| address.to_string());
        let link = Self {
            id,
            peer: hello.info.member.node,
            run: hello.run,
            dialed,
            is_far,
            cluster: hello.cluster,
            agreed: hello.agreed,
            advertised: hello.info.peer_address.clone(),
            opened: Instant::now(),
            address,
            bundling: RefCell::default(),
            hello: RefCell::new(Some(hello)),
            stream: SharedStream::new(stream),
            plain,
            out: RefCell::default(),
            out_bytes_limit: Cell::new(OUT_BYTES_LIMIT),
            state: Cell::default(),
            leftover: Notify::new(),
            heard: Cell::new(Instant::now()),
            pinged: Cell::default(),
            stuck: Cell::default(),
            tasks: RefCell::default(),
        };
        Rc::new(link)
    }

    /// Whether both sides use it (rule 3 of the module).
    pub(super) fn stands(&self) -> bool {
        self.hello.borrow().is_none()
    }

    /// Marks the link as established. Returns the peer's hello the first time.
    pub(super) fn stand(&self) -> Option<Hello> {
        self.hello.take()
    }

    /// Starts reading and writing. If the peer owes a proof, that is read first.
    pub(super) fn start(self: &Rc<Self>, links: &Rc<Links>, owed: Option<PendingProof>) {
        self.out_bytes_limit.set(links.out_bytes_limit.get());
        let mut reader = self.stream.clone();
        let (link, owner) = (Rc::clone(self), Rc::clone(links));
        let reading = tokio::task::spawn_local(async move {
            let proven = match owed {
                Some(pending) => owner.take_proof(&link, &mut reader, pending).await,
                None => Ok(()),
            };
            let why = match proven {
                Ok(()) => link.read(&owner, reader).await,
                Err(why) => why.to_string(),
            };
            owner.close(&link, &why);
        });
        let (link, owner) = (Rc::clone(self), Rc::clone(links));
        let writing = tokio::task::spawn_local(async move {
            let why = link.write_leftovers(&owner).await;
            owner.close(&link, &why);
        });
        self.tasks.borrow_mut().extend([reading.abort_handle(), writing.abort_handle()]);
    }

    /// Stops the reader and writer tasks. The connection closes when its last reference is dropped.
    pub(super) fn abort(&self) {
        for task in self.tasks.borrow_mut().drain(..) {
            task.abort();
        }
    }

    /// When something was last read.
    pub(super) fn heard(&self) -> Instant {
        self.heard.get()
    }

    #[cfg(test)]
    pub(super) fn pretend_heard(&self, at: Instant) {
        self.heard.set(at);
    }

    #[cfg(test)]
    pub(super) fn pretend_stuck(&self, since: Instant) {
        self.stuck.set(Some(since));
    }

    /// Returns the number of bytes not yet written to the socket.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.out.borrow().bytes()
    }

    /// Queues a message on an established link. Returns whether it is the first of this pass. Fails
    /// if the send queue is too long.
    pub(super) fn push(&self, message: Message, last: &mut LastWrite) -> Result<bool, String> {
        self.append(|out, bundling| {
            if !bundling.push(&message, out.own()) {
                bundling.finish(out.own());
                last.push(message, out);
                out.freeze_if_large();
            }
        })
    }

    /// Like [`Self::push`], for a report or a request for one.
    pub(super) fn push_report(&self, frame: &report::Frame) -> Result<bool, String> {
        self.append(|out, bundling| {
            bundling.finish(out.own());
            report::encode(frame, out.own());
        })
    }

    fn append(&self, put: impl FnOnce(&mut Out, &mut Bundling)) -> Result<bool, String> {
        assert!(self.stands(), "nothing is sent over a link that is coming about");
        if self.waiting_bytes() > OUT_BYTES_MAX {
            self.bear_with_it()?;
        }
        put(&mut self.out.borrow_mut(), &mut self.bundling.borrow_mut());
        let first = self.state.get() == OutState::Empty;
        if first {
            self.state.set(OutState::Dirty);
        }
        Ok(first)
    }

    /// Handles a send queue above its limit. The peer is at fault only if the kernel has accepted
    /// nothing for a while.
    fn bear_with_it(&self) -> Result<(), String> {
        let since = self.stuck.get().unwrap_or_else(Instant::now);
        self.stuck.set(Some(since));
        let waiting = self.waiting_bytes();
        if waiting > self.out_bytes_limit.get() {
            return Err(format!("it reads too slowly: {waiting} bytes are queued for it"));
        }
        if since.elapsed() >= STUCK_MAX {
            return Err(format!("it has stopped reading: {waiting} bytes are queued for it"));
        }
        Ok(())
    }

    /// Writes queued bytes and returns their number. The writer task sends those that the kernel
    /// does not take.
    pub(super) fn flush(&self) -> Result<usize, String> {
        if self.state.get() != OutState::Dirty {
            return Ok(0);
        }
        self.flush_with(Stream::try_write_vectored)
    }

    /// Like [`Self::flush`], but also writes the bytes that wait for the writer task.
    pub(super) fn flush_directly(&self) -> Result<usize, String> {
        self.flush_with(Stream::write_directly)
    }

    fn flush_with(&self, send: WriteParts) -> Result<usize, String> {
        let taken = self.write(send)?;
        if self.state.get() == OutState::Blocked {
            self.leftover.notify_one();
        }
        Ok(taken)
    }

    /// Writes until the queue is empty or the socket is full.
    fn write(&self, send: WriteParts) -> Result<usize, String> {
        let mut out = self.out.borrow_mut();
        self.bundling.borrow_mut().finish(out.own());
        let mut taken = 0;
        while out.bytes() > 0 {
            match out.write(|parts| send(&mut self.stream.get(), parts)) {
                Ok((bytes, is_all)) => {
                    taken += bytes;
                    self.stuck.set(None);
                    // TLS takes a limited part at a time, also while the socket has room.
                    if !is_all && self.plain.is_some() {
                        break;
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.to_string()),
            }
        }
        self.state.set(if out.bytes() == 0 { OutState::Empty } else { OutState::Blocked });
        Ok(taken)
    }

    async fn write_leftovers(&self, links: &Links) -> String {
        loop {
            self.leftover.notified().await;
            while self.state.get() == OutState::Blocked {
                if let Err(error) = self.stream.writable().await {
                    return error.to_string();
                }
                match self.write(Stream::try_write_vectored) {
                    Ok(bytes) => links.count_sent(bytes),
                    Err(why) => return why,
                }
            }
        }
    }

    /// Passes the frames of each read to the node until the connection ends. Returns the reason for
    /// the end.
    async fn read(&self, links: &Links, mut reader: SharedStream) -> String {
        let mut frames = FrameBuffer::new(wire::FRAME_BYTES_MAX);
        let mut inputs = Vec::new();
        let mut delivered = Instant::now();
        let delay = links.far_delay.get();
        let way = (self.is_far && !delay.is_zero()).then(|| {
            let (way, bringing) = far::way(Rc::clone(&links.inbox));
            self.tasks.borrow_mut().push(tokio::task::spawn_local(bringing).abort_handle());
            way
        });
        loop {
            match frames.fill(&mut reader).await {
                Ok(0) => return "it closed the connection".to_owned(),
                Ok(bytes) => {
                    self.heard.set(Instant::now());
                    links.count_received(bytes);
                }
                Err(error) => return error.to_string(),
            }
            let malformed = frames.take(self.peer, &mut inputs).err();
            if let Some(Input::Peer(
                _,
                Message::Membership(MembershipMessage::Duplicate { peer_address, known_ms }),
            )) = inputs.first()
            {
                return links.on_duplicate(self.peer, peer_address.clone(), *known_ms);
            }
            if !inputs.is_empty() {
                links.stand(self);
                links.note_pong(self, &inputs);
            }
            if !inputs.is_empty() {
                delivered = self.heard.get();
            } else if self.stands() && self.heard.get() - delivered >= links.progress_interval.get()
            {
                // A large frame holds up the peer's pings and pongs. Both nodes would count each other as silent, and
                // their retries would add more large frames.
                inputs.push(Input::Peer(self.peer, Message::Ping));
                delivered = self.heard.get();
            }
            match &way {
                Some(way) => far::send(way, delay, &mut inputs).await,
                None => links.inbox.append(&mut inputs),
            }
            for frame in frames.reports.drain(..) {
                links.on_report(self.peer, frame);
            }
            if let Some(why) = malformed {
                return why.to_string();
            }
        }
    }
}
