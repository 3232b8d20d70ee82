//! Peers in other data centres.

use super::*;

#[test]
fn a_peer_that_is_cut_off_for_being_far_away_is_dialed_on() {
    run(async {
        let a = End::new(1).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut far = hello(2, 2);
        far.info.member.dc = "another".to_owned();
        let far = SentHello::new(far).frame;
        a.links.cut(Cut::Far);
        a.links.dial(&[(listener.local_addr().unwrap().to_string(), None)]);
        for cut in [Cut::Far, Cut::None] {
            a.links.cut(cut);
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(&far).await.unwrap();
            assert_eq!(hello::hear(&mut stream).await.is_ok(), cut == Cut::None);
        }
    });
}
