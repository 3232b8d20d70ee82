//! The dashboard's files, and the routes that supply its data.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::harness::{Server, with_server};
use super::users::{ADMIN, ask, create_app, with_password};
use crate::dashboard::FILES;

/// Lists the files below a directory, with `prefix` before each name.
fn list(directory: &Path, prefix: &str) -> Vec<String> {
    let entries = directory.read_dir().unwrap().map(Result::unwrap);
    let names = entries.flat_map(|entry| {
        let name = format!("{prefix}{}", entry.file_name().to_str().unwrap());
        if entry.path().is_dir() { list(&entry.path(), &format!("{name}/")) } else { vec![name] }
    });
    names.collect()
}

/// Opens the live stream, and reads until its first event.
async fn open_stream(server: &Server, login: &str) -> TcpStream {
    let mut stream = server.connect().await;
    let login = STANDARD.encode(login);
    let request =
        format!("GET /v1/cluster/live HTTP/1.1\r\nHost: x\r\nAuthorization: Basic {login}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains("event: overview\ndata: {") {
        assert!(stream.read_buf(&mut received).await.unwrap() > 0, "{received:?}");
    }
    assert!(String::from_utf8_lossy(&received).contains("content-type: text/event-stream"));
    stream
}

/// Polls `/v1/history` until the condition holds.
async fn await_history(server: &Server, condition: impl Fn(&Value) -> bool) -> Value {
    loop {
        let history = server.get("/v1/history").await.json();
        if condition(&history) {
            return history;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn every_file_of_the_dashboard_is_served() {
    // Tests run in their crate's directory.
    let on_disk = BTreeSet::from_iter(list(Path::new("src/assets/dashboard"), ""));
    let names = FILES.iter().map(|(name, _)| *name).chain(["index.html", "types.d.ts"]);
    assert_eq!(names.map(str::to_owned).collect::<BTreeSet<_>>(), on_disk);
    with_server(|server| async move {
        for (name, contents) in FILES {
            assert_eq!(server.get(&format!("/dashboard/{name}")).await.text(), *contents);
            assert!(!contents.contains("https://"), "{name} refers to another site");
        }
        server.get("/dashboard/../openapi.json").await.problem(404, "no-such-path");
        assert_eq!(server.get("/openapi.json").await.json()["openapi"], "3.1.0");
    });
}

#[test]
fn the_page_may_load_only_files_of_its_own_server() {
    with_server(|server| async move {
        let page = server.get("/").await;
        assert_eq!(page.header("content-type"), Some("text/html; charset=utf-8"));
        let policy = page.header("content-security-policy").unwrap();
        assert!(policy.starts_with("default-src 'none'"), "{policy}");
        assert!(!policy.contains("unsafe") && !policy.contains("http"), "{policy}");
        for (path, kind) in [("/dashboard.js", "text/javascript"), ("/dashboard.css", "text/css")] {
            assert!(page.text().contains(path));
            assert!(server.get(path).await.header("content-type").unwrap().starts_with(kind));
        }
    });
}

#[test]
fn the_overview_has_the_members_and_the_findings() {
    with_server(|server| async move {
        let overview = server.get("/v1/cluster").await.json();
        let member = &overview["members"][0];
        assert_eq!(member["seen"]["node"], "0000000000000a11");
        assert_eq!((&member["answers"], &member["report"]["ready"]), (&json!(true), &json!(true)));
        assert_eq!(overview["totals"]["nodes"], 1);
        let findings = overview["findings"].as_array().unwrap();
        let is_single_copy = |it: &Value| it["check"] == "copies" && it["severity"] == "note";
        assert!(findings.iter().any(is_single_copy), "{findings:?}");
    });
}

#[test]
fn the_history_logs_events_and_can_omit_the_past() {
    with_server(|server| async move {
        await_history(&server, |history| history["events"][0]["kind"] == "started").await;
        let later = server.get(&format!("/v1/history?since={}", u64::MAX)).await.json();
        assert_eq!(later, json!({ "step_ms": 5_000, "points": [], "events": [] }));
        server.get("/v1/history?since=yesterday").await.problem(400, "bad-request");
        assert_eq!(server.get("/v1/cluster/history").await.json()["events"][0]["kind"], "started");
    });
}

#[test]
fn a_stream_ends_when_its_user_loses_access() {
    with_password(|server| async move {
        let mut stream = open_stream(&server, &create_app(&server, &["+info"]).await).await;
        let changed = ask(&server, ADMIN, "PUT /v1/users/app", r#"{"rules":["-info"]}"#).await;
        assert_eq!(changed.status, 200);
        let mut rest = String::new();
        stream.read_to_string(&mut rest).await.unwrap();
        assert!(rest.contains("event: problem\ndata: {") && rest.contains(":forbidden"), "{rest}");
    });
}

#[test]
fn streams_are_limited_and_end_when_the_server_stops() {
    with_password(|mut server| async move {
        let mut streams = Vec::new();
        for _ in 0..64 {
            streams.push(open_stream(&server, ADMIN).await);
        }
        ask(&server, ADMIN, "GET /v1/cluster/live", "").await.problem(503, "overloaded");
        server.stop.take().unwrap().send(()).unwrap();
        for mut stream in streams {
            let mut rest = Vec::new();
            stream.read_to_end(&mut rest).await.unwrap();
            assert!(rest.ends_with(b"0\r\n\r\n"), "the stream was cut instead of ended");
        }
    });
}

#[test]
fn an_inspection_returns_values_only_to_a_user_who_may_read_them() {
    with_password(|server| async move {
        let value = "v".repeat(5_000);
        assert_eq!(ask(&server, ADMIN, "PUT /v1/kv/0/..", &value).await.status, 204);
        let line = "GET /v1/ring/key/0/?key=..&values=true";
        let version =
            ask(&server, ADMIN, line, "").await.json()["replicas"][0]["versions"][0].take();
        assert_eq!(version["value"], STANDARD.encode(&value[..4_096]));
        assert_eq!(version["value_bytes"], 5_000);
        ask(&server, ADMIN, "GET /v1/ring/key/0/a?key=b", "").await.problem(400, "bad-request");

        let app = create_app(&server, &["~*", "+@all", "-get"]).await;
        ask(&server, &app, line, "").await.problem(403, "forbidden");
        let plain = ask(&server, &app, "GET /v1/ring/key/0/?key=..", "").await.json();
        let version = &plain["replicas"][0]["versions"][0];
        assert_eq!((&version["state"], &version["value"]), (&json!("value"), &Value::Null));
    });
}

#[test]
fn the_usage_counts_keys_and_estimates_their_size() {
    with_password(|server| async move {
        for path in ["a", "b", "c?ttl=1h"] {
            let put =
                ask(&server, ADMIN, &format!("PUT /v1/kv/0/{path}"), &"v".repeat(1_000)).await;
            assert_eq!(put.status, 204);
        }
        let app = create_app(&server, &["db=0", "+dbsize"]).await;
        let usage = ask(&server, &app, "GET /v1/usage/0", "").await.json();
        assert_eq!((&usage["keys"], &usage["expiring_keys"]), (&json!(3), &json!(1)));
        assert!((3_000..3_500).contains(&usage["bytes"].as_u64().unwrap()), "{usage}");
        ask(&server, &app, "GET /v1/usage/carts", "").await.problem(403, "forbidden");
        let empty = ask(&server, ADMIN, "GET /v1/usage/carts", "").await.json();
        assert_eq!(empty, json!({ "keys": 0, "expiring_keys": 0, "bytes": 0 }));
    });
}
