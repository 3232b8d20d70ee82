//! Links between nodes with different TLS settings and certificates.

use std::path::Path;

use moim_tls::Mode;

use super::*;
use crate::config::{NodeConfig, TlsSetting};
use crate::net::tests::{directory, settings, transport};
use crate::server::proven::Proven;

async fn end(id: u64, secret: &str, node: &NodeConfig) -> Rc<End> {
    let disk = tempfile::tempdir().unwrap();
    let trust = Trust::in_secrets(&[secret], Proven::read(disk.path()).unwrap());
    End::with(trust.over(transport(node)), (id, id), "127.0.0.1:0").await
}

fn required(directory: &Path, name: &str) -> NodeConfig {
    settings(directory, name, TlsSetting::Required)
}

fn has_logged(end: &End, part: &str) -> bool {
    end.links.log.borrow().has_said(part) || end.links.trust.transport.has_logged(part)
}

#[test]
fn a_link_uses_tls_if_both_nodes_have_it_on() {
    use TlsSetting::{Off, Optional, Required};
    run(async {
        let files = directory();
        for (dialing, accepting) in [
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
            let is_plain = [&a, &b].iter().any(|end| end.links.trust.transport.mode() == Mode::Off);
            assert_eq!(a.links.peers.borrow()[&NodeId(2)].plain.is_some(), is_plain);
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
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        a.links.dial(&[(listener.local_addr().unwrap().to_string(), None)]);
        let target = b.address.clone();
        tokio::task::spawn_local(async move {
            loop {
                let mut near = Stream::from(listener.accept().await.unwrap().0);
                let mut far = Stream::from(TcpStream::connect(&target).await.unwrap());
                let Ok((_, frame)) = hello::hear_greeting(&mut far).await else { continue };
                if near.write_all(&frame).await.is_ok()
                    && relay.accept(&mut near, Protocol::Peer).await.is_ok()
                    && relay.dial(&mut far).await.is_ok()
                {
                    drop(tokio::io::copy_bidirectional(&mut near, &mut far).await);
                }
            }
        });
        until("the proof is rejected", || has_logged(&b, "different secret")).await;
        assert_eq!((a.count(2), b.count(1)), ((0, 0, 0), (0, 0, 0)));
    });
}
