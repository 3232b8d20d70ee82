//! Tests of resolving a peer's host name and connecting to it.

use std::io;
use std::net::SocketAddr;

use super::super::dial::Attempt;
use super::*;

#[test]
fn a_name_server_that_takes_its_time_is_waited_for() {
    run(async {
        let end = End::new(1).await;
        let place: SocketAddr = end.address.parse().unwrap();
        let lookup = async {
            // Longer than a connection may take to be made.
            tokio::time::sleep(Duration::from_millis(1_200)).await;
            Ok::<_, io::Error>(vec![place])
        };
        assert_eq!(end.links.resolved("peer:1", lookup).await.unwrap(), [place]);
    });
}

#[test]
fn all_addresses_of_a_name_are_tried() {
    run(async {
        let (own, other) = (End::new(1).await, End::new(2).await);
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let [own_place, other_place] = [&own, &other].map(|end| end.address.parse().unwrap());
        let attempt = |places: Vec<SocketAddr>| {
            let links = Rc::clone(&own.links);
            async move { links.attempt_any("peers:1", &places).await }
        };
        assert!(matches!(attempt(vec![own_place]).await, Attempt::Own));
        let refused = attempt(vec![own_place, closed]).await;
        assert!(matches!(refused, Attempt::Failed(why) if why.contains("refused")));
        assert!(matches!(attempt(Vec::new()).await, Attempt::Failed(_)));
        // A name for all servers leads to this one first.
        let met = attempt(vec![own_place, closed, other_place]).await;
        assert!(matches!(met, Attempt::Met(NodeId(2))));
    });
}
