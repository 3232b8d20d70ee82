//! Records with collections that take more than one write.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use moim_api::record::{KeyRecord, ValueType};
use moim_commands::Content;
use serde_json::{Value, json};

use super::harness::{Server, Setup, read_reply, with, with_server};
use super::objects::{collection, collections, content_of, post, read, string};
use crate::Settings;

/// A list of numbers. A part has 128 items, and one write has up to 256.
fn list(numbers: impl Iterator<Item = u32>) -> KeyRecord {
    let items = numbers.map(|number| Bytes::from(number.to_string())).collect();
    collection("k", ValueType::List, &Content::List(items))
}

fn short_requests() -> Settings {
    Settings { batch_work_time: Duration::ZERO, ..Settings::default() }
}

/// Runs a test in an available and in a consistent namespace. A request returns as early as it can.
fn in_short_requests(test: impl AsyncFn(&Server, &str)) {
    let settings = short_requests();
    with(Setup { settings, ..Setup::default() }, |server| async move {
        super::consistent::create(&server).await;
        test(&server, "0").await;
        test(&server, "c").await;
    });
}

/// Sends one request, and returns whether it has finished the record.
async fn send(server: &Server, namespace: &str, record: &KeyRecord) -> bool {
    let body = KeyRecord::encode_all(std::slice::from_ref(record));
    let reply = server.ask(&format!("POST /v1/objects/{namespace}"), "", body).await;
    if reply.status == 200 {
        assert_eq!(reply.json()["written"], 1, "{}", reply.text());
    } else {
        reply.problem(503, "unfinished");
    }
    reply.status == 200
}

/// Repeats a request until the record is written, and returns the number of requests.
async fn finish(server: &Server, namespace: &str, record: &KeyRecord) -> u32 {
    let mut requests = 1;
    while !send(server, namespace, record).await {
        requests += 1;
    }
    let found = read_key(server, namespace, &record.key).await.unwrap();
    assert!(content_of(&found) == content_of(record), "{:?}", record.key);
    requests
}

/// Reads only the key's partition, because a survey of all partitions is slow.
async fn read_key(server: &Server, namespace: &str, key: &[u8]) -> Option<KeyRecord> {
    let partition = server.handle.view(|node| node.record().unwrap().ring.partition_of(key).get());
    let mut from = partition.to_string();
    loop {
        let path = format!("/v1/objects/{namespace}?from={from}&to={}", partition + 1);
        let page = server.get(&path).await;
        assert_eq!(page.status, 200);
        let mut records = KeyRecord::decode_all(page.body.clone().into()).map(Result::unwrap);
        if let Some(record) = records.find(|record| record.key == key) {
            return Some(record);
        }
        from = page.header("x-moim-next")?.to_owned();
    }
}

async fn status(server: &Server, namespace: &str) -> u16 {
    server.get(&format!("/v1/kv/{namespace}/k")).await.status
}

#[test]
fn each_request_continues_a_large_key_which_is_missing_until_it_is_complete() {
    in_short_requests(async |server, namespace| {
        assert!(!send(server, namespace, &list(0..640)).await);
        assert_eq!(status(server, namespace).await, 404);
        assert!(read(server, namespace, "").await.is_empty());
        assert_eq!(finish(server, namespace, &list(0..640)).await, 3);
        for record in collections(500) {
            assert!(finish(server, namespace, &record).await > 1);
        }
    });
}

#[test]
fn a_repeated_or_slightly_changed_value_takes_one_write() {
    in_short_requests(async |server, namespace| {
        for (old, new) in collections(500).iter().zip(collections(503)) {
            finish(server, namespace, old).await;
            for record in [old, &new, old] {
                assert_eq!(finish(server, namespace, record).await, 1);
            }
        }
    });
}

#[test]
fn a_key_keeps_its_value_until_a_large_value_has_replaced_it() {
    in_short_requests(async |server, namespace| {
        finish(server, namespace, &list(0..640)).await;
        assert!(!send(server, namespace, &list(1_000..1_640)).await);
        let found = read(server, namespace, "").await;
        assert_eq!(found.len(), 1);
        assert_eq!(content_of(&found[&b"k"[..]]), content_of(&list(0..640)));
        finish(server, namespace, &list(2_000..2_640)).await;
        assert_eq!(finish(server, namespace, &list(3_000..3_256)).await, 1);
    });
}

#[test]
fn a_batch_writes_nothing_after_its_deadline() {
    with_server(|server| async move {
        let ask = async |deadline_ms: u64| {
            let header = format!("X-Moim-Deadline: {deadline_ms}\r\n");
            server
                .ask("POST /v1/objects/0", &header, KeyRecord::encode_all(&[string("k", "v")]))
                .await
        };
        let late = ask(1).await;
        late.problem(503, "unfinished");
        assert_eq!(status(&server, "0").await, 404);
        let node_ms: u64 = late.header("x-moim-time").unwrap().parse().unwrap();
        assert_eq!(ask(node_ms + 600_000).await.json()["written"], 1);
    });
}

#[test]
fn a_batch_with_a_deadline_writes_nothing_after_its_client_has_closed_the_connection() {
    with_server(|server| async move {
        let body = KeyRecord::encode_all(&[string("k", "v")]);
        let head =
            format!("POST /v1/objects/0 HTTP/1.1\r\nHost: x\r\nContent-Length: {}", body.len());
        for (header, expected) in [("X-Moim-Deadline", (503, 404)), ("X-Other", (200, 200))] {
            // The server shares this thread, so it is paused during these blocking calls.
            let mut stream = std::net::TcpStream::connect(server.address).unwrap();
            write!(stream, "{head}\r\n{header}: {}\r\n\r\n", u64::MAX).unwrap();
            stream.write_all(&body).unwrap();
            stream.shutdown(std::net::Shutdown::Write).unwrap();
            stream.set_nonblocking(true).unwrap();
            let reply = read_reply(&mut stream.try_into().unwrap(), false).await;
            assert_eq!((reply.status, status(&server, "0").await), expected);
        }
    });
}

#[test]
fn only_the_owner_of_a_restore_writes_to_its_namespace() {
    with_server(|server| async move {
        let mark = r#"{"backup": "b@2", "position": 7}"#;
        assert_eq!(server.ask("PUT /v1/restores/0", "", mark).await.status, 200);
        let batch = || KeyRecord::encode_all(&[string("k", "v")]);
        server.ask("POST /v1/objects/0", "", batch()).await.problem(409, "namespace-refused");
        let owned = server.ask("POST /v1/objects/0", "X-Moim-Restore: 7\r\n", batch()).await;
        assert_eq!(owned.json()["written"], 1);
    });
}

#[test]
fn overlapping_requests_leave_exactly_one_of_their_values() {
    with_server(|server| async move {
        super::consistent::create(&server).await;
        let (first, second) = (list(0..2_000), list(5_000..7_000));
        for namespace in ["0", "c"] {
            for other in [&first, &second] {
                post(&server, namespace, &[KeyRecord::deletion("k".into())]).await;
                let both =
                    tokio::join!(send(&server, namespace, &first), send(&server, namespace, other));
                let found = read(&server, namespace, "").await;
                let found = content_of(&found[&b"k"[..]]);
                assert!(
                    (both.0 && found == content_of(&first))
                        || (both.1 && found == content_of(other))
                );
            }
        }
    });
}

#[test]
fn a_batch_that_runs_out_of_time_says_where_to_continue() {
    in_short_requests(async |server, namespace| {
        let batch = KeyRecord::encode_all(&[string("a", "1"), string("b", "2")]);
        let reply = server.ask(&format!("POST /v1/objects/{namespace}"), "", batch).await;
        let progress = &reply.problem(503, "unfinished")["progress"];
        assert_eq!([&progress["records"], &progress["result"]["written"]], [1, 1]);
    });
}

#[test]
fn a_rejected_value_leaves_the_old_one_and_a_restore_accepts_it() {
    with_server(|server| async move {
        let mut items = vec![Bytes::from("x"); 500];
        items.push(vec![b'x'; 20_000].into());
        let large = collection("k", ValueType::List, &Content::List(items));
        let batch = [large, string("s", &"x".repeat(20_000))];
        post(&server, "0", &[string("k", "old")]).await;
        assert_eq!(post(&server, "0", &batch).await["written"], 0);
        assert_eq!(server.get("/v1/kv/0/k").await.text(), "old");
        assert_eq!(server.ask("PUT /v1/restores/1", "", r#"{"backup": "b"}"#).await.status, 200);
        assert_eq!(post(&server, "1", &batch).await["written"], 2);
    });
}

#[test]
fn records_that_the_maximum_ttl_shortens_are_counted() {
    with_server(|server| async move {
        let policy = json!({ "name": "brief", "max_ttl_ms": 600_000 }).to_string();
        let created = server.ask("PUT /v1/namespaces/brief", "", policy).await;
        assert!(created.status < 300, "{}", created.text());
        let soon_ms = server.handle.now().wall_ms + 300_000;
        let soon = KeyRecord::new("soon".into(), ValueType::String, "v".into(), soon_ms);
        let result: Value = post(&server, "brief", &[string("a", "1"), soon, list(0..640)]).await;
        assert_eq!([&result["written"], &result["shortened"]], [3, 2]);
    });
}

#[test]
fn in_random_sequences_of_abandoned_writes_a_reader_sees_the_last_finished_value() {
    let values = [list(0..640), list(3..645), list(1_000..1_400), list(0..200), string("k", "v")];
    in_short_requests(async |server, namespace| {
        let mut finished = None;
        for step in 0_u64..30 {
            let draw = usize::from(moim_core::fingerprint(&step.to_le_bytes()).to_le_bytes()[0]);
            let record = &values[draw % values.len()];
            for _ in 0..=draw / 64 {
                finished = send(server, namespace, record).await.then_some(record).or(finished);
                let found = read_key(server, namespace, b"k").await;
                let value = |record: &KeyRecord| record.versions[0].value.clone();
                assert!(found.as_ref().map(value) == finished.map(value), "step {step}");
            }
            if draw.is_multiple_of(7) {
                finished = None;
                post(server, namespace, &[KeyRecord::deletion("k".into())]).await;
            }
        }
    });
}
