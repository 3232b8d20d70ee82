//! Pings that leave while the node's thread is occupied.

use std::time::Instant;

use moim_protocol::options::Options;

use super::*;

async fn pair() -> (Rc<End>, Rc<End>, BusyPings) {
    let (a, b) = (End::new(1).await, End::new(2).await);
    a.dial(&[&b]);
    until("the link stands", || a.linked(2) && b.linked(1)).await;
    let pings = BusyPings::new(&a.links, &Options::default());
    (a, b, pings)
}

#[test]
fn a_long_pass_is_announced_before_the_node_can_be_late() {
    run(async {
        let (a, _b, pings) = pair().await;
        let began = Instant::now();
        let sends = |&ms: &u64| {
            let before = a.links.stats().sent_bytes;
            pings.on_progress(began + Duration::from_millis(ms));
            a.links.stats().sent_bytes > before
        };
        pings.begin_pass(began);
        assert_eq!((0..200).filter(sends).collect::<Vec<_>>(), [6, 25, 106, 125]);
    });
}

#[test]
fn a_long_pass_pings_once_per_interval_unless_the_node_is_cut_off() {
    run(async {
        let (a, b, pings) = pair().await;
        let began = Instant::now();
        let sends = |&ms: &u64| {
            let before = a.links.stats().sent_bytes;
            pings.on_progress(began + Duration::from_millis(ms));
            a.links.stats().sent_bytes > before
        };
        pings.begin_pass(began);
        assert_eq!(
            (0..400).filter(sends).collect::<Vec<_>>(),
            [6, 25, 106, 125, 206, 225, 306, 325]
        );
        assert!(pings.take_pinged() && !pings.take_pinged());
        until("the pings arrive", || b.count(1) == (1, 0, 8)).await;
        a.links.cut(Cut::All);
        assert_eq!((400..800).find(sends), None);
    });
}

#[test]
fn a_link_that_fails_during_a_pass_is_closed_after_it() {
    run(async {
        let a = End::new(1).await;
        drop(visit(&a).await);
        let pings = BusyPings::new(&a.links, &Options::default());
        occupy_until(&pings, || !a.links.is_flushed());
        assert!(a.linked(2));
        a.links.flush();
        assert_eq!(a.count(2), (1, 1, 0));
    });
}

/// Reports progress like a script, and lets no other task run.
fn occupy_until(pings: &BusyPings, done: impl Fn() -> bool) {
    let began = Instant::now();
    while !done() {
        assert!(began.elapsed() < Duration::from_mins(1), "the condition was never met");
        pings.on_progress(Instant::now());
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Counts the replies that arrived before the first ping. Returns `None` until a ping arrives.
fn replies_before_ping(end: &End) -> Option<usize> {
    end.take();
    let seen = end.seen.borrow();
    let ping = seen.iter().position(|input| matches!(input, Input::Peer(_, Message::Ping)))?;
    let is_reply = |input: &&Input| matches!(input, Input::Peer(_, Message::ReadReply { .. }));
    Some(seen[..ping].iter().filter(is_reply).count())
}

#[test]
fn a_ping_follows_whole_frames_through_a_socket_that_was_full() {
    for is_encrypted in [false, true] {
        let trust = move || Trust::in_anybody().encrypting(is_encrypted);
        run(async {
            let a = End::with(trust(), 1, 1, "127.0.0.1:0").await;
            let address = a.address.clone();
            let (linked, is_linked) = tokio::sync::oneshot::channel();
            let (filled, is_filled) = std::sync::mpsc::channel();
            let peer = std::thread::spawn(move || {
                run(async {
                    let b = End::with(trust(), 2, 2, "127.0.0.1:0").await;
                    b.links.dial(&[(address, None)]);
                    until("the link stands", || b.linked(1)).await;
                    linked.send(()).unwrap();
                    let sent: usize = is_filled.recv().unwrap();
                    for count in 0..sent {
                        until("the next message arrives", || b.count(1).2 > count).await;
                    }
                    // Notices that the node is busy can arrive before and after the ping.
                    until("a ping arrives", || replies_before_ping(&b).is_some()).await;
                    assert_eq!(replies_before_ping(&b), Some(sent));
                    assert_eq!(b.count(1).1, 0);
                });
            });
            is_linked.await.unwrap();
            assert_eq!(a.links.peers.borrow()[&NodeId(2)].plain.is_none(), is_encrypted);
            let mut sent = 0;
            while a.links.stats().waiting_bytes < 1 << 20 {
                a.say(2, &object(1, 300_000));
                a.links.flush();
                sent += 1;
                settle().await;
            }
            filled.send(sent).unwrap();
            occupy_until(&BusyPings::new(&a.links, &Options::default()), || peer.is_finished());
            peer.join().unwrap();
        });
    }
}
