//! Requests for reports over a link, and the list of peers that are not members.

use bytes::Bytes;

use super::*;

const TIMEOUT: Duration = Duration::from_mins(1);

async fn request(end: &End, peer: u64, path: &str) -> Result<Bytes, String> {
    end.links.request_report(NodeId(peer), path.to_owned(), TIMEOUT).await
}

#[test]
fn a_report_or_an_error_returns_to_its_request_and_the_node_sees_neither() {
    run(async {
        let (a, b) = (End::new(1).await, End::new(2).await);
        assert!(request(&a, 2, "1").await.unwrap_err().contains("closed"));
        a.dial(&[&b]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
        assert!(request(&a, 2, "1").await.unwrap_err().contains("starting"));

        let (mut requests, links) = (b.links.report_requests(), Rc::clone(&b.links));
        tokio::task::spawn_local(async move {
            while let Some(request) = requests.recv().await {
                let report = request.path.parse().map(|bytes| vec![b'x'; bytes].into());
                links.respond(&request, report.map_err(|_invalid| "unknown".to_owned()));
            }
        });
        a.say(2, &Message::Ping);
        let (large, small, unknown, too_large) = tokio::join!(
            request(&a, 2, "5000000"),
            request(&a, 2, "2"),
            request(&a, 2, "other"),
            request(&a, 2, "9000000"),
        );
        assert_eq!((large.unwrap().len(), small.unwrap().len()), (5_000_000, 2));
        assert_eq!(unknown.unwrap_err(), "unknown");
        assert!(too_large.unwrap_err().contains("exceeds"));
        assert_eq!((a.count(2), b.count(1)), ((1, 0, 0), (1, 0, 1)));
    });
}

#[test]
fn a_node_without_a_cluster_notes_the_member_that_rejects_it() {
    run(async {
        let member = || Hello { cluster: Some(7), ..hello(2, 2) };
        let a = End::new(1).await;
        let b = End::saying(member, Trust::in_anybody(), "127.0.0.1:0").await;
        a.dial(&[&b]);
        until("they are linked", || a.linked(2) && b.linked(1)).await;
        let outsiders = |end: &End| -> Vec<_> {
            end.links.outsiders().into_iter().map(|it| (it.node, it.has_rejected)).collect()
        };
        assert_eq!(outsiders(&a), [(NodeId(2).to_string(), false)]);
        b.links.disconnect(NodeId(1), "it is not a member");
        until("the rejection is noted", || outsiders(&a) == [(NodeId(2).to_string(), true)]).await;
        assert_eq!(outsiders(&b), [(NodeId(1).to_string(), false)]);
    });
}
