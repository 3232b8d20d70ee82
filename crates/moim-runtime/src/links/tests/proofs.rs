//! Tests of which peers get a link to a node that has a secret.

use moim_protocol::membership::{PROTOCOL_MIN, Proof};

use super::*;

/// The time that an end has to close a rejected connection. It exceeds the timeout of a hello.
const CLOSED_WITHIN: Duration = Duration::from_secs(20);

/// Creates an end that proves the first secret and accepts all of them.
async fn exposed(id: u64, secrets: &str) -> Rc<End> {
    let secrets: Vec<_> = secrets.split_whitespace().collect();
    let trust = Trust::in_secrets(&secrets);
    End::with(trust, id, id, "127.0.0.1:0").await
}

/// An end with a secret and with `node.encrypt_peer_links` off, so that a proxy can read its proofs.
async fn unencrypted(id: u64) -> Rc<End> {
    let trust = Trust::in_secrets(&["s"]);
    End::with(trust.encrypting(false), id, id, "127.0.0.1:0").await
}

/// Makes this end a member of a cluster of 1, 2 and 3.
fn in_cluster(end: &End) {
    let members: Vec<_> = (1..=3).map(|id| hello(id, id).info).collect();
    let ring = members.iter().map(|info| info.member.clone()).collect();
    let ring = Ring::found(PartitionCount::DEFAULT, ring, 2).unwrap();
    end.links.adopt(&ClusterRecord::new(1, ring, members));
    // No node listens at those addresses.
    end.links.dial(&[]);
}

fn proof_frame(proof: &Proof) -> Vec<u8> {
    let mut frame = Vec::new();
    moim_protocol::wire::encode_proof(proof, &mut frame);
    frame
}

/// Sends bytes after an end's hello, and reads until that end closes the connection.
async fn answer_to(end: &End, words: impl FnOnce(SentHello) -> Vec<u8>) -> Vec<u8> {
    let mut stream = TcpStream::connect(&end.address).await.unwrap();
    let theirs = hello::hear(&mut stream).await.unwrap();
    stream.write_all(&words(theirs)).await.unwrap();
    let mut answer = Vec::new();
    let reading = stream.read_to_end(&mut answer);
    drop(tokio::time::timeout(CLOSED_WITHIN, reading).await.expect("it closes the connection"));
    answer
}

/// Asserts that the node has seen no peer, and that no connection remains.
async fn assert_nobody_came(end: &End) {
    until("nobody is left", || end.links.unidentified.get() == 0).await;
    until("nothing is coming about", || end.links.peers.borrow().is_empty()).await;
    end.take();
    assert!(end.seen.borrow().is_empty());
}

#[test]
fn peers_with_the_secret_are_linked_whichever_side_dials() {
    run(async {
        let (a, b) = (exposed(1, "s").await, exposed(2, "s").await);
        a.dial(&[&b]);
        b.dial(&[&a]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
        assert_talking(&a, &b).await;
    });
}

#[test]
fn a_secret_can_be_changed_node_by_node() {
    run(async {
        for (one, other) in [("s", "s t"), ("s t", "t s"), ("t s", "t")] {
            let (a, b) = (exposed(1, one).await, exposed(2, other).await);
            a.dial(&[&b]);
            until("they are linked", || a.linked(2) && b.linked(1)).await;
            let c = exposed(3, one).await;
            b.dial(&[&c]);
            until("they are linked", || b.linked(3) && c.linked(2)).await;
        }
    });
}

#[test]
fn a_wrong_or_missing_secret_is_rejected_and_both_sides_say_why() {
    run(async {
        for (theirs, here, there) in [
            ("t", "different secret from this node", "different secret from this node"),
            ("", "does not have the cluster's secret", "and this node has none"),
        ] {
            let (a, b) = (exposed(1, "s").await, exposed(2, theirs).await);
            let said = |end: &End, what: &str| end.links.log.borrow().has_said(what);
            b.dial(&[&a]);
            until("both say why", || said(&a, here) && said(&b, there)).await;
            b.links.dial(&[]);
            a.dial(&[&b]);
            until("both say why", || said(&a, here) && said(&b, there)).await;
            a.links.dial(&[]);
            assert_nobody_came(&a).await;
            assert_nobody_came(&b).await;
        }
    });
}

#[test]
fn reflected_and_replayed_proofs_are_rejected() {
    run(async {
        let (a, b) = (unencrypted(1).await, unencrypted(2).await);
        // A proxy records the handshake of `b`, up to its codes.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        b.links.dial(&[(listener.local_addr().unwrap().to_string(), None)]);
        let (mut near, _) = listener.accept().await.unwrap();
        let mut far = TcpStream::connect(&a.address).await.unwrap();
        let of_a = hello::hear(&mut far).await.unwrap();
        near.write_all(&of_a.frame).await.unwrap();
        let of_b = hello::hear(&mut near).await.unwrap();
        b.links.dial(&[]);
        let shares = proof_frame(&hello::hear_proof(&mut near).await.unwrap());
        far.write_all(&[&of_b.frame[..], &shares].concat()).await.unwrap();
        near.write_all(&proof_frame(&hello::hear_proof(&mut far).await.unwrap())).await.unwrap();
        let codes = proof_frame(&hello::hear_proof(&mut near).await.unwrap());
        drop(far);
        // The codes go back to `b` as if they were those of the accepting side.
        near.write_all(&[&codes[..], &frame(&Message::Pong)].concat()).await.unwrap();
        assert_eq!(near.read(&mut [0; 8]).await.unwrap_or(0), 0, "closed without a reply");
        assert!(b.links.log.borrow().has_said("different secret"));
        let replayed = answer_to(&a, |_| [&of_b.frame[..], &shares, &codes].concat()).await;
        assert!(replayed.ends_with(&proof_frame(&Proof::OtherSecret)));
        assert_nobody_came(&a).await;
        assert_nobody_came(&b).await;
    });
}

/// Asserts that the sender of a hello gets neither a link nor a proof, whichever side dials.
async fn assert_rejected(end: &End, old: &SentHello, remedy: &str) {
    assert!(answer_to(end, |_| old.frame.to_vec()).await.is_empty());
    assert!(end.links.log.borrow().has_said(remedy));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    end.links.dial(&[(listener.local_addr().unwrap().to_string(), None)]);
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.write_all(&old.frame).await.unwrap();
    assert_eq!(stream.read(&mut [0; 8]).await.unwrap_or(0), 0, "closed without a reply");
    let is_reported = || end.links.distrust().is_some_and(|it| it.contains(remedy));
    until("the readiness check has the remedy", is_reported).await;
    end.links.dial(&[]);
    assert_nobody_came(end).await;
}

#[test]
fn a_member_before_version_0_7_is_rejected_with_or_without_a_secret() {
    run(async {
        for (protocol, agreed, secret) in
            [(0x0101, None, "s"), (0x0101, None, ""), (0x0105, Some(0), "s"), (0x0109, Some(0), "")]
        {
            let old = SentHello::new(Hello { protocol, agreed, ..hello(2, 2) });
            let a = exposed(1, secret).await;
            in_cluster(&a);
            assert_rejected(&a, &old, "`moim upgrade finish`").await;
        }
    });
}

#[test]
fn strangers_without_a_proof_hear_a_hello_and_no_more() {
    run(async {
        let a = exposed(1, "s").await;
        in_cluster(&a);
        let hello = || said(2, 2).to_vec();
        let code = proof_frame(&Proof::Codes(vec![[0; 32]]));
        for behind in [&frame(&Message::Pong)[..], &code, &[0xff; 40], &[0, 0, 0, 0], &code[..9]] {
            let mut stream = TcpStream::connect(&a.address).await.unwrap();
            hello::hear(&mut stream).await.unwrap();
            stream.write_all(&[&hello(), behind].concat()).await.unwrap();
            stream.shutdown().await.unwrap();
            assert_eq!(stream.read(&mut [0; 8]).await.unwrap_or(0), 0, "{behind:?}");
        }
        // The node does not wait for a peer that sends nothing more.
        assert!(answer_to(&a, |_| hello()).await.is_empty());
        assert_nobody_came(&a).await;
    });
}

#[test]
fn a_stranger_who_guesses_fast_gets_no_more_answers_and_the_node_still_dials_out() {
    run(async {
        let (a, b) = (exposed(1, "s").await, exposed(2, "s").await);
        let stranger = Hello { protocol: PROTOCOL_MIN, challenge: Some([1; 32]), ..hello(9, 9) };
        let share = curve25519_dalek::constants::RISTRETTO_BASEPOINT_COMPRESSED.to_bytes();
        let proofs =
            [Proof::Shares(vec![share]), Proof::Codes(vec![[0; 32]])].map(|it| proof_frame(&it));
        let guess = [&SentHello::new(stranger).frame[..], &proofs.concat()].concat();
        let mut answers = 0;
        while answer_to(&a, |_| guess.clone()).await.ends_with(&proof_frame(&Proof::OtherSecret)) {
            answers += 1;
            assert!(answers < 1_000, "there is no limit");
        }
        assert!(answers >= 20 && a.links.log.borrow().has_said("too many proofs were wrong"));
        a.dial(&[&b]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
    });
}
