//! Consistent namespaces over HTTP: conditions, tokens, locks and watches.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::harness::{Server, Setup, with, with_server};
use super::users::{ADMIN, ask, create_app, with_password};
use crate::Settings;

/// Creates the consistent namespace `c`.
pub(super) async fn create(server: &Server) {
    let created =
        server.ask("PUT /v1/namespaces/c", LOGIN, r#"{"mode": "consistent", "n": 1}"#).await;
    assert_eq!(created.status, 201, "{}", created.text());
}

/// The password of `with_password`. A server without a password accepts any.
const LOGIN: &str = "Authorization: Bearer s3cret\r\n";

/// Writes a key of `c`, and returns its version.
async fn put(server: &Server, key: &str, value: impl AsRef<[u8]>) -> String {
    let reply = server.ask(&format!("PUT /v1/kv/c/{key}"), LOGIN, value).await;
    assert_eq!(reply.status, 204, "{}", reply.text());
    reply.header("x-moim-version").unwrap().to_owned()
}

/// An open watch. It uses HTTP/1.0, whose responses are not split into chunks.
struct Events(BufReader<TcpStream>);

impl Events {
    async fn open(server: &Server, target: &str, headers: &str) -> Self {
        let mut stream = server.connect().await;
        let request = format!("GET /v1/watch/c/{target} HTTP/1.0\r\nHost: x\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut events = Self(BufReader::new(stream));
        let head = events.lines().await;
        assert!(
            head[0].contains(" 200 ")
                && head.contains(&"content-type: text/event-stream".to_owned()),
            "{head:?}"
        );
        assert_eq!(events.next().await.unwrap().0, "position");
        events
    }

    /// The lines before the next empty one.
    async fn lines(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        loop {
            let mut line = String::new();
            self.0.read_line(&mut line).await.unwrap();
            match line.trim_end() {
                "" => return lines,
                line => lines.push(line.to_owned()),
            }
        }
    }

    /// The name and the data of the next event, or `None` at the end of the stream.
    async fn next(&mut self) -> Option<(String, Value)> {
        let lines = self.lines().await;
        let field = |name| lines.iter().find_map(|line| line.strip_prefix(name));
        let data: Value = serde_json::from_str(field("data: ")?).unwrap();
        assert_eq!(field("id: "), data["stamp"].as_str());
        Some((field("event: ")?.to_owned(), data))
    }

    /// The next event that is not a position.
    async fn next_news(&mut self) -> Option<(String, Value)> {
        loop {
            let event = self.next().await?;
            if event.0 != "position" {
                return Some(event);
            }
        }
    }

    async fn changes(&mut self) -> Value {
        let (name, data) = self.next_news().await.unwrap();
        assert_eq!(name, "change", "{data}");
        data["changes"].clone()
    }
}

#[test]
fn a_conditional_write_happens_exactly_when_its_condition_holds() {
    with_server(|server| async move {
        create(&server).await;
        // TAG stands for the key's entity tag. The flags say whether the condition holds without and with the key.
        let conditions = [
            ("If-Match: *", false, true),
            ("If-Match: TAG", false, true),
            ("If-Match: \"1\", \"x\"\r\nIf-Match: TAG", false, true),
            ("If-Match: \"1\"", false, false),
            ("If-Match: W/TAG", false, false),
            ("If-None-Match: *", true, false),
            ("If-None-Match: \"1\"", true, true),
            ("If-None-Match: \"1\", W/TAG", true, false),
            ("If-Match: *\r\nIf-None-Match: \"1\"", false, true),
            ("If-Match: *\r\nIf-None-Match: *", false, false),
            ("If-Match: TAG\r\nIf-None-Match: TAG", false, false),
        ];
        for (condition, without_key, with_key) in conditions {
            for (method, exists) in
                [("PUT", false), ("PUT", true), ("DELETE", false), ("DELETE", true)]
            {
                let tag = format!("\"{}\"", put(&server, "k", "old").await);
                if !exists {
                    assert_eq!(server.ask("DELETE /v1/kv/c/k", "", "").await.status, 204);
                }
                let headers = condition.replace("TAG", &tag) + "\r\n";
                let body = if method == "PUT" { "new" } else { "" };
                let reply = server.ask(&format!("{method} /v1/kv/c/k"), &headers, body).await;
                let holds = if exists { with_key } else { without_key };
                let case = format!("{method} with {condition}, exists: {exists}");
                assert_eq!(reply.status, if holds { 204 } else { 412 }, "{case}");
                assert!(reply.header("x-moim-token").is_some(), "{case}");
                let expected = if holds {
                    (method == "PUT").then_some("new")
                } else {
                    exists.then_some("old")
                };
                let read = server.get("/v1/kv/c/k").await;
                assert_eq!((read.status == 200).then(|| read.text()), expected, "{case}");
            }
        }
        server.ask("PUT /v1/kv/c/k", "If-Match: 1\r\n", "v").await.problem(400, "bad-request");
        server
            .ask("PUT /v1/kv/c/k", "If-Unmodified-Since: x\r\n", "v")
            .await
            .problem(400, "not-served");
    });
}

#[test]
fn responses_have_tags_and_tokens_and_other_levels_are_rejected() {
    with_server(|server| async move {
        create(&server).await;
        let written = server.ask("PUT /v1/kv/c/k?w=QUORUM", "", "v").await;
        let (tag, token) =
            (written.header("etag").unwrap(), written.header("x-moim-token").unwrap());
        let read = server.get(&format!("/v1/kv/c/k?after={token}")).await;
        assert_eq!((read.text(), read.header("etag")), ("v", Some(tag)));
        assert_eq!(
            server.ask("GET /v1/kv/c/k", &format!("If-None-Match: {tag}\r\n"), "").await.status,
            304
        );
        assert!(server.get("/v1/kv/c/missing").await.header("x-moim-token").is_some());
        assert_eq!(server.get("/v1/kv/0/k").await.header("x-moim-token"), None);
        server.get(&format!("/v1/kv/0/k?after={token}")).await.problem(400, "not-consistent");
        for line in [
            "GET /v1/kv/c/k?after=1",
            "GET /v1/kv/c/k?r=ONE",
            "PUT /v1/kv/c/k?w=ALL",
            "GET /v1/keys/c?r=ONE",
        ] {
            server.ask(line, "", "").await.problem(400, "bad-request");
        }
    });
}

#[test]
fn the_document_of_a_namespace_creates_one_with_the_same_mode() {
    with_server(|server| async move {
        create(&server).await;
        let mut policy = server.get("/v1/namespaces/c").await.json();
        assert_eq!(policy["mode"], "consistent");
        policy["name"] = json!("d");
        assert_eq!(server.ask("PUT /v1/namespaces/d", "", policy.to_string()).await.status, 201);
        assert_eq!(server.get("/v1/namespaces/d").await.json(), policy);
        policy["w"] = json!("ONE");
        server
            .ask("PUT /v1/namespaces/d", "", policy.to_string())
            .await
            .problem(400, "bad-request");
        let status = server.get("/v1/status").await.json();
        assert_eq!(status["consistent_namespaces"].as_array().unwrap().len(), 2);
        let owned = status["local"]["groups"]["owned"].as_u64().unwrap();
        assert_eq!(owned, 2 * 256);
        assert!(server.get("/metrics").await.text().contains(&format!("\nmoim_groups {owned}\n")));
    });
}

#[test]
fn a_lock_has_one_holder_and_growing_fencing_numbers() {
    with_server(|server| async move {
        create(&server).await;
        let lock = async |holder: &str| {
            server.ask(&format!("POST /v1/lock/c/a/b?holder={holder}&ttl=1h"), "", "").await
        };
        let unlock = async |holder: &str| {
            server.ask(&format!("DELETE /v1/lock/c/a/b?holder={holder}"), "", "").await
        };
        let first = lock("ann").await.json()["fence"].as_u64().unwrap();
        lock("bob").await.problem(409, "locked");
        unlock("bob").await.problem(409, "locked");
        let extended = lock("ann").await.json()["fence"].as_u64().unwrap();
        assert_eq!(server.get("/v1/kv/c/a/b").await.text(), "ann");
        assert_eq!(unlock("ann").await.status, 204);
        unlock("ann").await.problem(409, "locked");
        let next = lock("bob").await.json()["fence"].as_u64().unwrap();
        assert!(first < extended && extended < next);
        for query in
            ["ttl=1s", "holder=&ttl=1s", "holder=a", "holder=a&ttl=0s", "holder=a&ttl=soon"]
        {
            server
                .ask(&format!("POST /v1/lock/c/k?{query}"), "", "")
                .await
                .problem(400, "bad-request");
        }
        server
            .ask("POST /v1/lock/0/k?holder=a&ttl=1s", "", "")
            .await
            .problem(400, "not-consistent");
    });
}

#[test]
fn a_watch_sends_each_change_and_resumes_at_the_last_event() {
    with_server(|server| async move {
        create(&server).await;
        let mut events = Events::open(&server, "%7Ba%7D?prefix=true", "").await;
        let first = put(&server, "%7Ba%7D1", "one\n\ntwo").await;
        put(&server, "x%7Ba%7D", "another prefix").await;
        let second = put(&server, "%7Ba%7D%FF", b"\xfe").await;
        server.ask("DELETE /v1/kv/c/%7Ba%7D1", "", "").await;
        let binary = json!([{ "key_base64": "e2F9/w==", "kind": "set", "value": null, "value_base64": "/g==" }]);
        let deleted = json!([{ "key": "{a}1", "kind": "del", "value": null }]);
        assert_eq!(
            events.changes().await,
            json!([{ "key": "{a}1", "kind": "set", "value": "one\n\ntwo" }])
        );
        assert_eq!(events.changes().await, binary);
        assert_eq!(events.changes().await, deleted);

        let target = format!("%7Ba%7D?prefix=true&after={first}");
        assert_eq!(Events::open(&server, &target, "").await.changes().await, binary);
        let header = format!("Last-Event-ID: {second}\r\n");
        assert_eq!(Events::open(&server, &target, &header).await.changes().await, deleted);
    });
}

#[test]
fn invalid_watches_are_rejected_before_the_stream() {
    with_server(|server| async move {
        create(&server).await;
        server.get("/v1/watch/0/k").await.problem(400, "not-consistent");
        for target in ["a?prefix=true", "%7Ba?prefix=true", "?prefix=true", "k?after=soon"] {
            server.get(&format!("/v1/watch/c/{target}")).await.problem(400, "bad-request");
        }
        server
            .ask("GET /v1/watch/c/k", "Last-Event-ID: x\r\n", "")
            .await
            .problem(400, "bad-request");
    });
}

#[test]
fn watchers_are_limited_and_end_with_the_server() {
    let settings = Settings { connections_max: 4, ..Settings::default() };
    with(Setup { settings, ..Setup::default() }, |mut server| async move {
        create(&server).await;
        let mut staying = Events::open(&server, "k", "").await;
        let leaving = Events::open(&server, "k", "").await;
        server.get("/v1/watch/c/k").await.problem(503, "overloaded");
        drop(leaving);
        while server.ask("HEAD /v1/watch/c/k", "", "").await.status != 200 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        server.stop.take().unwrap().send(()).unwrap();
        assert_eq!(staying.next_news().await, None);
    });
}

#[test]
fn locks_and_watches_follow_the_current_rules_of_their_user() {
    with_password(|server| async move {
        create(&server).await;
        let app = create_app(&server, &["%R~{a}", "~{a}own", "+moim.watch", "+moim.lock"]).await;
        for (line, status) in [
            ("GET /v1/watch/c/other", 403),
            ("POST /v1/lock/c/%7Ba%7D?holder=h&ttl=1h", 403),
            ("POST /v1/lock/c/%7Ba%7Down?holder=h&ttl=1h", 200),
            ("DELETE /v1/lock/c/%7Ba%7Down?holder=h", 403),
        ] {
            assert_eq!(ask(&server, &app, line, "").await.status, status, "{line}");
        }
        let login = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, &app);
        let mut events = Events::open(
            &server,
            "%7Ba%7D?prefix=true",
            &format!("Authorization: Basic {login}\r\n"),
        )
        .await;
        put(&server, "%7Ba%7Dsecret", "s").await;
        put(&server, "%7Ba%7Down", "v").await;
        assert_eq!(events.changes().await[0]["key"], "{a}own");

        ask(&server, ADMIN, "PUT /v1/users/app", r#"{"rules": ["resetkeys"]}"#).await;
        put(&server, "%7Ba%7Down", "later").await;
        let (name, problem) = events.next_news().await.unwrap();
        assert_eq!((name.as_str(), &problem["status"]), ("problem", &json!(403)));
        assert_eq!(events.next().await, None);
    });
}
