mod busy;
mod copies;
mod encryption;
mod far;
mod halfway;
mod names;
mod proofs;
mod reports;
mod unfinished;

use std::time::Duration;

use moim_core::MachineId;
use moim_core::ring::{Member, PartitionCount, Ring};
use moim_protocol::membership::{MemberInfo, PROTOCOL};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::LocalSet;

use super::hello::SentHello;
use super::*;

/// One end of a test connection, with its links and all inputs that they delivered.
struct End {
    links: Rc<Links>,
    inbox: Rc<Inbox>,
    seen: RefCell<Vec<Input>>,
    address: String,
    accepting: RefCell<Option<AbortHandle>>,
}

fn hello(id: u64, run: u64) -> Hello {
    let member = Member {
        node: NodeId(id),
        machine: MachineId(id),
        zone: "z".to_owned(),
        dc: "d".to_owned(),
        weight: 1,
    };
    let address = || "127.0.0.1:1".to_owned();
    let info = MemberInfo {
        member,
        peer_address: address(),
        redis_address: address(),
        cluster_address: address(),
        http_address: address(),
    };
    Hello {
        protocol: PROTOCOL,
        cluster: None,
        settings: 0,
        agreed: Some(0),
        run,
        info,
        record: 0,
        joins: false,
        challenge: None,
        seen: moim_protocol::membership::SeenRuns::default(),
        one_slot: [].into(),
    }
}

impl End {
    async fn new(id: u64) -> Rc<Self> {
        Self::at(id, id, "127.0.0.1:0").await
    }

    async fn at(id: u64, run: u64, address: &str) -> Rc<Self> {
        Self::with(Trust::in_anybody(), id, run, address).await
    }

    async fn with(trust: Trust, id: u64, run: u64, address: &str) -> Rc<Self> {
        Self::saying(move || hello(id, run), trust, address).await
    }

    async fn saying(hello: impl Fn() -> Hello + 'static, trust: Trust, address: &str) -> Rc<Self> {
        let inbox = Rc::<Inbox>::default();
        let links = Links::new(hello, trust, Rc::clone(&inbox));
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let end =
            Self { links, inbox, seen: RefCell::default(), address, accepting: RefCell::default() };
        end.accept(listener);
        Rc::new(end)
    }

    fn accept(&self, listener: TcpListener) {
        let links = Rc::clone(&self.links);
        let accepting = crate::net::accept_forever(listener, Protocol::Peer, move |stream| {
            drop(tokio::task::spawn_local(Rc::clone(&links).welcome(stream)));
        });
        self.accepting.replace(Some(tokio::task::spawn_local(accepting).abort_handle()));
    }

    fn dial(&self, others: &[&Self]) {
        let addresses: Vec<_> = others.iter().map(|end| (end.address.clone(), None)).collect();
        self.links.dial(&addresses);
    }

    fn take(&self) {
        self.inbox.take(&mut self.seen.borrow_mut());
        self.inbox.end_pass();
    }

    /// Counts a peer's connects, disconnects and messages, except the pong of rule 2.
    fn count(&self, peer: u64) -> (usize, usize, usize) {
        self.take();
        let seen = self.seen.borrow();
        let count = |is: &dyn Fn(&Input) -> bool| seen.iter().filter(|input| is(input)).count();
        (
            count(
                &|input| matches!(input, Input::PeerUp(hello) if hello.info.member.node.0 == peer),
            ),
            count(&|input| matches!(input, Input::PeerDown(node) if node.0 == peer)),
            count(&|input| match input {
                Input::Peer(node, message) => node.0 == peer && !matches!(message, Message::Pong),
                _ => false,
            }),
        )
    }

    /// Whether a link to this peer is established.
    fn linked(&self, peer: u64) -> bool {
        self.links.peers.borrow().get(&NodeId(peer)).is_some_and(|link| link.stands())
    }

    fn say(&self, peer: u64, message: &Message) {
        self.links.send(NodeId(peer), message.clone());
    }

    /// Imitates a power loss: closes all connections, and stops accepting and sending.
    fn stop(&self) {
        self.accepting.take().unwrap().abort();
        self.links.dial(&[]);
        let links = std::mem::take(&mut *self.links.peers.borrow_mut());
        for link in links.values() {
            link.abort();
        }
    }
}

/// The frame of a hello.
fn said(id: u64, run: u64) -> bytes::Bytes {
    SentHello::new(hello(id, run)).frame
}

/// Connects to `end` as node 2, and waits until it confirms the link.
async fn visit(end: &End) -> TcpStream {
    let mut stream = TcpStream::connect(&end.address).await.unwrap();
    hello::hear(&mut stream).await.unwrap();
    stream.write_all(&said(2, 2)).await.unwrap();
    assert_eq!(hear_frame(&mut stream).await, frame(&Message::Pong));
    stream
}

/// A message of about this size.
fn object(op: u64, bytes: usize) -> Message {
    let result = moim_protocol::message::ReadResult::Object(Some(vec![7; bytes].into()));
    let complete = moim_core::clock::Hlc::ZERO;
    Message::ReadReply { op: moim_protocol::message::OpId(op), result, from_disk: true, complete }
}

fn frame(message: &Message) -> Vec<u8> {
    let mut frame = Vec::new();
    moim_protocol::wire::encode(message, &mut frame);
    frame
}

/// Reads the next frame, which must be a message without fields.
async fn hear_frame(stream: &mut TcpStream) -> Vec<u8> {
    let mut heard = frame(&Message::Pong);
    stream.read_exact(&mut heard).await.unwrap();
    heard
}

async fn until(what: &str, done: impl Fn() -> bool) {
    for _ in 0..1_000 {
        if done() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("waited in vain until {what}");
}

/// Runs all tasks until they are idle.
async fn settle() {
    for _ in 0..300 {
        tokio::task::yield_now().await;
    }
}

fn run<F: Future>(test: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, test)
}

/// Asserts that both ends use the same connection, so that messages arrive.
async fn assert_talking(a: &End, b: &End) {
    let (id_a, id_b) = (a.links.own.0, b.links.own.0);
    let before = (a.count(id_b).2, b.count(id_a).2);
    a.say(id_b, &Message::Ping);
    a.links.flush();
    b.say(id_a, &Message::Ping);
    b.links.flush();
    until("both have heard each other", || {
        (a.count(id_b).2, b.count(id_a).2) == (before.0 + 1, before.1 + 1)
    })
    .await;
}

#[test]
fn a_cluster_in_which_all_dial_all_ends_with_one_connection_a_pair() {
    run(async {
        for _ in 0..10 {
            let ends = [End::new(1).await, End::new(2).await, End::new(3).await];
            let all = [&*ends[0], &*ends[1], &*ends[2]];
            for end in all {
                end.dial(&all);
            }
            until("all are linked", || {
                all.iter().all(|end| (1..=3).all(|id| id == end.links.own.0 || end.linked(id)))
            })
            .await;
            tokio::time::sleep(Duration::from_millis(100)).await;
            for (a, b) in [(0, 1), (0, 2), (1, 2)] {
                assert_talking(all[a], all[b]).await;
            }
            for end in all {
                let own = end.links.own.0;
                assert!(!end.linked(own), "nobody is linked to itself");
                for peer in (1..=3).filter(|&peer| peer != own) {
                    let (ups, downs, _) = end.count(peer);
                    assert_eq!((ups, downs), (1, 0), "{peer} came to {own}, and did not go");
                }
                end.stop();
            }
        }
    });
}

#[test]
fn two_addresses_of_one_node_make_one_link() {
    run(async {
        let (a, b) = (End::new(1).await, End::new(2).await);
        let port = b.address.rsplit(':').next().unwrap();
        a.links.dial(&[(b.address.clone(), None), (format!("localhost:{port}"), None)]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!((a.count(2), b.count(1)), ((1, 0, 0), (1, 0, 0)));
        assert_talking(&a, &b).await;
    });
}

#[test]
fn an_address_that_leads_elsewhere_for_a_while_leads_to_its_peer_in_the_end() {
    run(async {
        // The address first leads to the dialing end itself, and then to another linked peer.
        let (a, b, c) = (End::new(1).await, End::new(2).await, End::new(3).await);
        let name = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = name.local_addr().unwrap().to_string();
        let leads_to = Rc::new(RefCell::new(a.address.clone()));
        let now = Rc::clone(&leads_to);
        let forwarding = tokio::task::spawn_local(async move {
            loop {
                let (mut near, _) = name.accept().await.unwrap();
                let to = now.borrow().clone();
                let mut far = TcpStream::connect(to).await.unwrap();
                tokio::task::spawn_local(async move {
                    drop(tokio::io::copy_bidirectional(&mut near, &mut far).await);
                });
            }
        });
        a.links.dial(&[(address.clone(), Some(NodeId(2)))]);
        until("it met itself", || a.links.log.borrow().has_heard_of(&address)).await;
        leads_to.replace(c.address.clone());
        until("another one is linked", || a.linked(3)).await;
        leads_to.replace(b.address.clone());
        until("the peer is linked", || a.linked(2) && b.linked(1)).await;
        assert_eq!(a.count(3), (1, 0, 0), "the other one is still there");
        assert_talking(&a, &b).await;
        forwarding.abort();
    });
}

#[test]
fn an_address_that_passes_to_another_peer_is_redialed() {
    run(async {
        let (a, b, c) = (End::new(1).await, End::new(2).await, End::new(3).await);
        let address = |end: &End, id| (end.address.clone(), Some(NodeId(id)));
        c.dial(&[&a]);
        until("they are linked", || a.linked(3)).await;
        // Waits for as long as that peer is linked.
        a.links.dial(&[address(&b, 3)]);
        settle().await;
        assert!(!a.linked(2));
        a.links.dial(&[address(&b, 2)]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
    });
}

#[test]
fn founders_are_dialed_whatever_addresses_a_record_has() {
    run(async {
        let (a, b) = (End::new(1).await, End::new(2).await);
        // These addresses are no longer in use.
        let members = vec![hello(1, 1).info, hello(2, 2).info];
        let ring = members.iter().map(|info| info.member.clone()).collect();
        let ring = Ring::found(PartitionCount::DEFAULT, ring, 2).unwrap();
        a.links.dial_configured(vec![b.address.clone()]);
        a.links.adopt(&ClusterRecord::new(1, ring, members));
        until("they are linked", || a.linked(2) && b.linked(1)).await;
        assert_talking(&a, &b).await;
    });
}

#[test]
fn a_former_member_is_not_dialed() {
    run(async {
        let (a, b, c) = (End::new(1).await, End::new(2).await, End::new(3).await);
        let info = |end: &End, node| MemberInfo {
            peer_address: end.address.clone(),
            ..hello(node, node).info
        };
        let members = vec![info(&a, 1), info(&b, 2), info(&c, 3)];
        let ring = members.iter().map(|info| info.member.clone()).collect();
        let ring = Ring::found(PartitionCount::DEFAULT, ring, 2).unwrap();
        let record = ClusterRecord::new(1, ring, members);
        a.links.dial_configured(vec![b.address.clone(), c.address.clone()]);
        a.links.adopt(&record);
        until("they are linked", || a.linked(2) && a.linked(3)).await;
        let mut later = record;
        later.members.retain(|info| info.member.node != NodeId(3));
        a.links.adopt(&later);
        let dialed: Vec<_> =
            a.links.dialers.borrow().keys().map(|(address, _)| address.clone()).collect();
        assert_eq!(dialed, std::slice::from_ref(&b.address));
        assert!(a.linked(3), "it may have something to say");
    });
}

#[test]
fn a_peer_that_comes_back_is_found_again() {
    run(async {
        let (a, b) = (End::new(1).await, End::new(2).await);
        a.dial(&[&b]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
        b.stop();
        until("the loss is seen", || a.count(2).1 == 1).await;
        let again = End::at(2, 22, &b.address).await;
        until("they are linked again", || a.linked(2) && again.linked(1)).await;
        assert_talking(&a, &again).await;
    });
}

#[test]
fn a_new_run_replaces_the_link_of_the_old_one() {
    run(async {
        // `a` still has a link to the previous run of `b`, as if `b` had lost power.
        let (a, old) = (End::new(1).await, End::new(2).await);
        a.dial(&[&old]);
        until("they are linked", || a.linked(2)).await;
        let new = End::at(2, 22, "127.0.0.1:0").await;
        new.dial(&[&a]);
        until("the new run is linked", || new.linked(1)).await;
        until("the old one was replaced", || a.count(2).0 == 2).await;
        assert_eq!(a.count(2).1, 1, "what was under way over the old link is lost");
        assert_talking(&a, &new).await;
    });
}

#[test]
fn messages_arrive_in_order_and_whole_whatever_their_size() {
    run(async {
        let (a, b) = (End::new(1).await, End::new(2).await);
        a.dial(&[&b]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
        let sizes = [0, 1, 100, 5_000_000, 3, 200_000, 7];
        for (op, &bytes) in sizes.iter().enumerate() {
            a.say(2, &object(op as u64, bytes));
        }
        a.links.flush();
        until("all have arrived", || b.count(1).2 == sizes.len()).await;
        assert!(a.links.is_flushed());
        let seen = b.seen.borrow();
        let got = seen.iter().filter_map(|input| match input {
            Input::Peer(
                _,
                Message::ReadReply {
                    op,
                    result: moim_protocol::message::ReadResult::Object(Some(value)),
                    from_disk: true,
                    ..
                },
            ) => Some((op.0, value.len())),
            _ => None,
        });
        assert!(got.eq(sizes.iter().enumerate().map(|(op, &bytes)| (op as u64, bytes))));
    });
}

#[test]
fn a_peer_that_does_not_read_is_cut_off_before_the_memory_is_full() {
    run(async {
        let a = End::new(1).await;
        let _stream = visit(&a).await;
        let message = object(1, 1 << 20);
        let link = a.links.peers.borrow()[&NodeId(2)].clone();
        let mut said = 0;
        while a.linked(2) {
            // Pretend that time passes once the kernel's buffer is full.
            if link.waiting_bytes() > link::OUT_BYTES_MAX + (8 << 20) {
                link.pretend_stuck(Instant::now().checked_sub(link::STUCK_MAX).unwrap());
            }
            a.say(2, &message);
            a.links.flush();
            said += 1;
            assert!(said < 100, "{said} MiB wait");
            tokio::task::yield_now().await;
        }
        assert_eq!(a.count(2), (1, 1, 0));
    });
}

#[test]
fn a_peer_that_reads_may_be_sent_more_in_one_pass_than_may_wait_for_long() {
    run(async {
        let (a, b) = (End::new(1).await, End::new(2).await);
        a.dial(&[&b]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
        let sizes = [link::OUT_BYTES_MAX, 1, 1_000_000, 1];
        for (op, &bytes) in sizes.iter().enumerate() {
            a.say(2, &object(op as u64, bytes));
        }
        a.links.flush();
        until("all have arrived", || b.count(1).2 == sizes.len()).await;
        assert_eq!(a.count(2), (1, 0, 0));
    });
}

#[test]
fn the_send_queue_is_bounded_however_fast_a_peer_reads() {
    run(async {
        let (a, b) = (End::new(1).await, End::new(2).await);
        a.dial(&[&b]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
        let said = (0..).take_while(|&op| {
            // Reset the timeout, so that the result does not depend on the machine's speed.
            a.links.peers.borrow()[&NodeId(2)].pretend_stuck(Instant::now());
            a.say(2, &object(op, 16 << 20));
            a.linked(2)
        });
        assert_eq!(said.count(), link::OUT_BYTES_LIMIT.div_ceil(16 << 20));
    });
}

#[test]
fn a_small_node_has_a_shorter_send_queue() {
    run(async {
        let a = End::new(1).await;
        a.links.configure(100, 128 << 20);
        let _stream = visit(&a).await;
        let said = (0..).take_while(|&op| {
            a.links.peers.borrow()[&NodeId(2)].pretend_stuck(Instant::now());
            a.say(2, &object(op, 16 << 20));
            a.linked(2)
        });
        assert_eq!(said.count(), 5);
    });
}

#[test]
fn the_sender_of_an_incomplete_frame_is_heard() {
    run(async {
        let a = End::new(1).await;
        a.links.configure(0, 1 << 30);
        let mut stream = visit(&a).await;
        stream.write_all(&frame(&object(1, 1 << 20))[..100]).await.unwrap();
        until("the node gets a message", || a.count(2).2 > 0).await;
        assert!(matches!(a.seen.borrow().last(), Some(Input::Peer(_, Message::Ping))));
    });
}

#[test]
fn a_link_without_a_word_is_given_up() {
    run(async {
        let (a, b) = (End::new(1).await, End::new(2).await);
        a.dial(&[&b]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
        let watch = tokio::task::spawn_local(Rc::clone(&a.links).watch());
        tokio::time::sleep(SILENCE_CHECK * 3 / 2).await;
        assert_eq!(a.count(2).1, 0, "a second of silence is nothing");
        let link = a.links.peers.borrow().get(&NodeId(2)).cloned().unwrap();
        link.pretend_heard(Instant::now().checked_sub(SILENCE_MAX).unwrap());
        until("it is given up and dialed again", || a.count(2).0 == 2 && b.count(1).0 == 2).await;
        assert_talking(&a, &b).await;
        watch.abort();
    });
}

#[test]
fn a_refused_peer_is_closed_and_left_alone() {
    run(async {
        let (a, b) = (End::new(1).await, End::new(2).await);
        a.dial(&[&b]);
        until("they are linked", || a.linked(2)).await;
        a.links.disconnect(NodeId(2), "its settings differ");
        assert!(!a.linked(2));
        until("both know", || a.count(2).1 == 1 && b.count(1).1 == 1).await;
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        assert_eq!(a.count(2).0, 1, "not dialed again so soon");
    });
}

#[test]
fn a_node_outside_the_cluster_is_told_how_to_join() {
    run(async {
        let member = || Hello { cluster: Some(7), record: 1, ..hello(2, 2) };
        let b = End::saying(member, Trust::in_anybody(), "127.0.0.1:0").await;
        for (joins, is_told) in [(false, true), (true, false)] {
            let own = move || Hello { joins, ..hello(1, 1) };
            let a = End::saying(own, Trust::in_anybody(), "127.0.0.1:0").await;
            a.dial(&[&b]);
            until("they are linked", || a.linked(2) && b.linked(1)).await;
            b.links.disconnect(NodeId(1), "it is not a member of this cluster");
            until("both know", || a.count(2).1 == 1).await;
            let told = a.links.distrust().is_some_and(|why| why.contains("identity.toml"));
            assert_eq!(told, is_told);
            a.links.retire();
        }
    });
}

/// Connects as node 2, and sends these bytes. Returns whether the connection is then closed.
async fn closes_after(bytes: &[u8]) -> bool {
    let a = End::new(1).await;
    let mut stream = visit(&a).await;
    stream.write_all(bytes).await.unwrap();
    let closed =
        tokio::time::timeout(Duration::from_millis(200), stream.read(&mut [0; 8])).await.is_ok();
    assert_eq!(a.count(2).1 == 1, closed);
    closed
}

#[test]
fn malformed_frames_close_the_connection_and_half_ones_do_not() {
    run(async {
        let ping = frame(&Message::Ping);
        assert!(!closes_after(&ping).await);
        assert!(!closes_after(&ping[..ping.len() - 1]).await, "the rest may come");
        let mut damaged = ping.clone();
        *damaged.last_mut().unwrap() ^= 1;
        assert!(closes_after(&damaged).await);
        assert!(closes_after(&[0xff; 4]).await, "too long");
        assert!(closes_after(&[0; 4]).await, "too short");
    });
}

#[test]
fn a_peer_with_the_id_of_a_local_node_is_rejected() {
    run(async {
        let (a, copy, sibling) = (End::new(1).await, End::at(1, 11, "127.0.0.1:0").await, 4);
        let shards = crate::shards::Shards::new(vec![NodeId(1), NodeId(sibling)]);
        a.links.share(shards.shard(0));
        for (id, run) in [(1, 11), (sibling, 44)] {
            let mut stream = TcpStream::connect(&a.address).await.unwrap();
            hello::hear(&mut stream).await.unwrap();
            stream.write_all(&said(id, run)).await.unwrap();
            assert_eq!(stream.read(&mut [0; 8]).await.unwrap_or(0), 0, "closed without a word");
        }
        a.dial(&[&copy]);
        until("it was met", || a.links.log.borrow().has_heard_of(&copy.address)).await;
        settle().await;
        a.take();
        assert!(a.seen.borrow().is_empty());
        assert!(a.links.peers.borrow().is_empty());
    });
}

#[test]
fn a_node_that_no_longer_serves_has_no_links() {
    run(async {
        let (a, b, c) = (End::new(1).await, End::new(2).await, End::new(3).await);
        a.dial(&[&b]);
        c.dial(&[&a]);
        until("they are linked", || a.linked(2) && a.linked(3)).await;
        a.links.retire();
        until("both know", || b.count(1).1 == 1 && c.count(1).1 == 1).await;
        // Neither healing a cut nor a new member list makes the node dial again.
        a.links.cut(Cut::None);
        a.dial(&[&b, &c]);
        assert!(a.links.dialers.borrow().is_empty());
        until("it was dialed in vain", || c.links.log.borrow().has_heard_of(&a.address)).await;
        assert_eq!((a.count(2), a.count(3)), ((1, 1, 0), (1, 1, 0)));
    });
}

#[test]
fn strangers_get_no_link() {
    run(async {
        let a = End::new(1).await;
        for words in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0, 0, 0, 3, 1, 2, 3], &[]] {
            let mut stream = TcpStream::connect(&a.address).await.unwrap();
            hello::hear(&mut stream).await.unwrap();
            stream.write_all(words).await.unwrap();
            stream.shutdown().await.unwrap();
            assert_eq!(stream.read(&mut [0; 8]).await.unwrap_or(0), 0);
        }
        until("nobody is let in", || a.links.unidentified.get() == 0).await;
        a.take();
        assert!(a.seen.borrow().is_empty());
    });
}
