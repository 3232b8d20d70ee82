//! Tests of the delay before a node redials a peer that did not finish a handshake.

use moim_protocol::wire::{self, Greeting, Throwaway, TlsOffer};

use super::super::dial::Attempt;
use super::*;

/// A peer that sends its greeting and then nothing.
struct SlowPeer {
    listener: TcpListener,
    greeting: Vec<u8>,
}

impl SlowPeer {
    async fn new(id: u64, throwaway: Throwaway) -> Self {
        let hello = Box::new(Hello { challenge: Some([7; 32]), ..hello(id, id) });
        let offer = TlsOffer { has_certificate: false, throwaway };
        let mut greeting = Vec::new();
        wire::encode_greeting(&Greeting::Hello(hello, offer), &mut greeting);
        Self { listener: TcpListener::bind("127.0.0.1:0").await.unwrap(), greeting }
    }

    /// Accepts a connection, and keeps it until the dialing node gives up.
    async fn stall(&self) {
        let (mut socket, _) = self.listener.accept().await.unwrap();
        socket.write_all(&self.greeting).await.unwrap();
        drop(socket.read_to_end(&mut Vec::new()).await);
    }
}

/// Starts node 1 of a cluster of 120 nodes. The member `id` is slow. The members from 3 to 110 are down.
async fn cluster(id: u64, throwaway: Throwaway) -> (Rc<End>, SlowPeer) {
    let end = End::with(Trust::in_secrets(&["s"]), 1, 1, "127.0.0.1:0").await;
    let peer = SlowPeer::new(id, throwaway).await;
    let mut members: BTreeMap<_, _> =
        (1..=120).map(|id| (NodeId(id), hello(id, id).info.peer_address)).collect();
    members.insert(NodeId(id), peer.listener.local_addr().unwrap().to_string());
    // The other members are not dialed, so they do not count as down.
    let dialed = members.iter().filter(|(node, _)| (3..=110).contains(&node.0) || node.0 == id);
    let addresses: Vec<_> = dialed.map(|(node, at)| (at.clone(), Some(*node))).collect();
    end.links.members.replace(members);
    end.links.dial(&addresses);
    (end, peer)
}

/// Whether the node dials again within 2 s of the second handshake that times out.
async fn redials_soon(id: u64, throwaway: Throwaway) -> bool {
    let (_end, peer) = cluster(id, throwaway).await;
    peer.stall().await;
    peer.stall().await;
    tokio::time::timeout(Duration::from_secs(2), peer.listener.accept()).await.is_ok()
}

/// Asserts that the node dials sooner than the long delay after three timeouts, which is at least 6 s.
async fn assert_dialed(peer: &SlowPeer) {
    tokio::time::timeout(Duration::from_secs(5), peer.listener.accept()).await.unwrap().unwrap();
}

#[test]
fn a_node_of_a_large_cluster_waits_longer_after_tls_handshakes_that_time_out() {
    assert!(!run(redials_soon(116, Throwaway::Wanted)));
}

#[test]
fn a_node_of_a_large_cluster_waits_longer_after_proofs_that_time_out() {
    assert!(!run(redials_soon(2, Throwaway::Unsupported)));
}

#[test]
fn the_successors_of_a_slow_node_keep_redialing_it_within_a_second() {
    run(async {
        let (_end, peer) = cluster(117, Throwaway::Unsupported).await;
        for _ in 0..3 {
            peer.stall().await;
        }
        assert_dialed(&peer).await;
    });
}

#[test]
fn a_node_takes_the_place_of_successors_that_are_down() {
    run(async {
        let (end, peer) = cluster(2, Throwaway::Unsupported).await;
        end.links.members.borrow_mut().retain(|node, _| node.0 <= 110);
        for _ in 0..3 {
            peer.stall().await;
        }
        assert_dialed(&peer).await;
    });
}

#[test]
fn a_link_from_the_peer_ends_the_long_delay() {
    run(async {
        let (end, peer) = cluster(2, Throwaway::Unsupported).await;
        for _ in 0..3 {
            peer.stall().await;
        }
        let recovered = End::with(Trust::in_secrets(&["s"]), 2, 2, "127.0.0.1:0").await;
        recovered.dial(&[&end]);
        until("they are linked", || end.linked(2) && recovered.linked(1)).await;
        recovered.stop();
        assert_dialed(&peer).await;
    });
}

#[test]
fn a_refused_address_does_not_hide_an_unfinished_handshake_at_the_same_name() {
    run(async {
        let (end, peer) = (End::new(1).await, SlowPeer::new(2, Throwaway::Wanted).await);
        let closed = hello(3, 3).info.peer_address.parse().unwrap();
        let places = [peer.listener.local_addr().unwrap(), closed];
        let (attempt, ()) = tokio::join!(end.links.attempt_any("peers:1", &places), peer.stall());
        assert!(matches!(attempt, Attempt::Unfinished));
    });
}
