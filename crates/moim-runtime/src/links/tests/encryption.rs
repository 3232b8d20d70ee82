//! Links between nodes with different TLS settings and certificates.

use std::path::Path;

use moim_protocol::wire::{self, Greeting, Throwaway, TlsOffer};

use super::super::encryption::THROWAWAY_BYTE;
use super::*;
use crate::config::{NodeConfig, TlsSetting};
use crate::net::tests::{directory, settings, transport};

async fn end(id: u64, secret: &str, node: &NodeConfig) -> Rc<End> {
    let trust = Trust::in_secrets(&[secret]);
    End::with(trust.over(transport(node)), id, id, "127.0.0.1:0").await
}

/// A node without a certificate.
async fn end_with(id: u64, throwaway: Throwaway) -> Rc<End> {
    let mut trust = Trust::in_secrets(&["s"]);
    trust.throwaway = throwaway;
    End::with(trust, id, id, "127.0.0.1:0").await
}

/// Makes `a` dial a relay to `b`. The relay gets both connections after it has read the greeting of `b`.
async fn dial_through_relay(
    a: &End,
    b: &End,
    prepare: impl AsyncFn(&mut Stream, &mut Stream, Greeting) -> Option<()> + 'static,
) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    a.links.dial(&[(listener.local_addr().unwrap().to_string(), None)]);
    let target = b.address.clone();
    tokio::task::spawn_local(async move {
        loop {
            let mut near = Stream::from(listener.accept().await.unwrap().0);
            let mut far = Stream::from(TcpStream::connect(&target).await.unwrap());
            let Ok((greeting, _)) = hello::hear_greeting(&mut far).await else { continue };
            if prepare(&mut near, &mut far, greeting).await.is_some() {
                drop(tokio::io::copy_bidirectional(&mut near, &mut far).await);
            }
        }
    });
}

async fn send_greeting(stream: &mut Stream, greeting: &Greeting) -> Option<()> {
    let mut frame = Vec::new();
    wire::encode_greeting(greeting, &mut frame);
    stream.write_all(&frame).await.ok()
}

async fn assert_proof_is_rejected(a: &End, b: &End) {
    until("the proof is rejected", || has_logged(b, "different secret")).await;
    assert_eq!((a.count(2), b.count(1)), ((0, 0, 0), (0, 0, 0)));
}

fn is_encrypted(end: &End, peer: u64) -> bool {
    end.links.peers.borrow()[&NodeId(peer)].plain.is_none()
}

fn required(directory: &Path, name: &str) -> NodeConfig {
    settings(directory, name, TlsSetting::Required)
}

fn has_logged(end: &End, part: &str) -> bool {
    end.links.log.borrow().has_said(part) || end.links.trust.transport.has_logged(part)
}

#[test]
fn a_link_uses_tls_with_every_pair_of_modes_that_can_connect() {
    use TlsSetting::{Off, Optional, Required};
    run(async {
        let files = directory();
        for (dialing, accepting) in [
            (Off, Off),
            (Off, Optional),
            (Optional, Off),
            (Optional, Optional),
            (Optional, Required),
            (Required, Optional),
            (Required, Required),
        ] {
            let a = end(1, "s", &settings(files.path(), "node", dialing)).await;
            let b = end(2, "s", &settings(files.path(), "node", accepting)).await;
            a.dial(&[&b]);
            until("they are linked", || a.linked(2) && b.linked(1)).await;
            assert!(is_encrypted(&a, 2) && is_encrypted(&b, 1));
            assert_talking(&a, &b).await;
            // More than the socket takes at once.
            (0..4).for_each(|op| a.say(2, &object(op, 3 << 20)));
            let before = b.count(1).2;
            a.links.flush();
            until("large messages arrive", || b.count(1).2 == before + 4).await;
            a.stop();
        }
    });
}

#[test]
fn a_node_without_tls_or_with_a_wrong_certificate_gets_no_link() {
    run(async {
        let (files, other) = (directory(), directory());
        let foreign = NodeConfig {
            tls_ca_file: files.path().join("ca.pem"),
            ..required(other.path(), "node")
        };
        for (node, here, there) in [
            (NodeConfig::default(), "does not use TLS", "it requires TLS"),
            (foreign, "not issued by a trusted authority", "does not trust the authority"),
            (
                required(files.path(), "app"),
                "is not a node's certificate",
                "rejected this side's certificate",
            ),
        ] {
            let a = end(1, "s", &required(files.path(), "node")).await;
            let b = end(2, "s", &node).await;
            b.dial(&[&a]);
            until("both log the reason", || has_logged(&a, here) && has_logged(&b, there)).await;
            b.links.dial(&[]);
            a.dial(&[&b]);
            until("the dialing side reports it", || {
                a.links.distrust().is_some_and(|it| it.contains(here))
            })
            .await;
            assert_eq!((a.count(2), b.count(1)), ((0, 0, 0), (0, 0, 0)));
            a.stop();
        }
    });
}

/// The relay has a node's certificate but not the secret. It decrypts and forwards both directions.
#[test]
fn a_proof_cannot_be_relayed_from_one_tls_connection_to_another() {
    run(async {
        let files = directory();
        let node = required(files.path(), "node");
        let (a, b, relay) = (end(1, "s", &node).await, end(2, "s", &node).await, transport(&node));
        dial_through_relay(&a, &b, async move |near, far, greeting| {
            send_greeting(near, &greeting).await?;
            relay.accept(near, Protocol::Peer).await.ok()?;
            relay.dial(far).await.ok()
        })
        .await;
        assert_proof_is_rejected(&a, &b).await;
    });
}

#[test]
fn a_relay_with_its_own_throwaway_certificate_gets_no_link() {
    run(async {
        let (a, b) = (end_with(1, Throwaway::Wanted).await, end_with(2, Throwaway::Wanted).await);
        let relay = crate::net::Transport::plain();
        dial_through_relay(&a, &b, async move |near, far, greeting| {
            send_greeting(near, &greeting).await?;
            assert_eq!(near.read_u8().await.ok()?, THROWAWAY_BYTE);
            relay.accept_throwaway(near).await.ok()?;
            far.write_u8(THROWAWAY_BYTE).await.ok()?;
            relay.dial_throwaway(far).await.ok()
        })
        .await;
        assert_proof_is_rejected(&a, &b).await;
    });
}

#[test]
fn a_relay_that_removes_the_offer_of_tls_gets_no_link() {
    run(async {
        let (a, b) = (end_with(1, Throwaway::Wanted).await, end_with(2, Throwaway::Wanted).await);
        dial_through_relay(&a, &b, async |near, _far, greeting| {
            let Greeting::Hello(hello, _) = greeting else { panic!("{greeting:?}") };
            let offer = TlsOffer { has_certificate: false, throwaway: Throwaway::Unsupported };
            send_greeting(near, &Greeting::Hello(hello, offer)).await
        })
        .await;
        assert_proof_is_rejected(&a, &b).await;
    });
}

#[test]
fn a_link_is_plain_only_with_an_older_version_or_if_both_nodes_decline() {
    use Throwaway::{Available, Unsupported, Wanted};
    run(async {
        for (dialing, accepting, expected) in [
            (Wanted, Wanted, true),
            (Wanted, Available, true),
            (Available, Wanted, true),
            (Available, Available, false),
            (Wanted, Unsupported, false),
            (Unsupported, Wanted, false),
        ] {
            let (a, b) = (end_with(1, dialing).await, end_with(2, accepting).await);
            a.dial(&[&b]);
            until("they are linked", || a.linked(2) && b.linked(1)).await;
            assert_eq!(is_encrypted(&a, 2), expected, "{dialing:?} dials {accepting:?}");
            assert_talking(&a, &b).await;
            a.stop();
        }
    });
}
