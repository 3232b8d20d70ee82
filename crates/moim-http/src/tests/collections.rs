//! Hashes, lists, sets, sorted sets and streams as JSON.

use moim_commands::OwnedArguments;
use moim_commands::program::Code;
use moim_core::NamespaceId;
use moim_protocol::Request;
use moim_protocol::api::Action;
use moim_protocol::program::Program;
use serde_json::json;

use super::harness::{Server, with_server};

/// Runs a Redis command whose words are separated by spaces.
pub(super) async fn run(server: &Server, line: &[u8]) {
    let command = OwnedArguments::gather(line.split(|byte| *byte == b' '));
    let key = command.borrow().bytes(1);
    let action = Action::Run(Box::new(Program::of(Code::single(command), [])));
    let request =
        Request { namespace: NamespaceId(0), key, action, r: None, w: None, timeout_ms: None };
    let outcome = server.handle.request(request).await;
    assert!(outcome.reply().is_some_and(|reply| !reply.is_error()), "{outcome:?}");
}

#[test]
fn each_type_is_returned_with_its_exact_elements() {
    with_server(|server| async move {
        let scored = json!([{ "member": "b", "score": "-inf" }, { "member": "a", "score": "1.5" }]);
        let entries = json!([{ "id": "255-1", "fields": [["f", "a"], ["f", "b"]] }]);
        for (line, kind, base64, name, elements) in [
            (&b"HSET k f \"v\0 g "[..], "hash", false, "fields", json!({ "f": "\"v\0", "g": "" })),
            (b"HSET k f \xff", "hash", true, "fields", json!({ "Zg==": "/w==" })),
            (b"RPUSH k b a b", "list", false, "items", json!(["b", "a", "b"])),
            (b"SADD k \xfe a", "set", true, "members", json!(["YQ==", "/g=="])),
            (b"ZADD k 1.5 a -inf b", "zset", false, "scored_members", scored),
            (b"XADD k 255-1 f a f b", "stream", false, "entries", entries),
            (b"XADD k MAXLEN 0 1 f a", "stream", false, "entries", json!([])),
        ] {
            run(&server, line).await;
            let expected =
                json!({ "type": kind, "base64": base64, "expires_ms": null, name: elements });
            let found = server.get("/v1/kv/0/k").await;
            assert_eq!((found.status, found.json()), (200, expected.clone()));
            assert_eq!(found.header("content-type"), Some("application/json"));
            assert_eq!(found.header("x-moim-type"), Some(kind));

            let batch = r#"{"operations": [{"op": "get", "key": "k"}]}"#;
            let results =
                server.ask("POST /v1/batch", "Content-Type: application/json\r\n", batch).await;
            let result = &results.json()["results"][0];
            assert_eq!((&result["status"], &result["collection"]), (&json!(200), &expected));
            assert!(result.get("siblings").is_none(), "a collection has no string value");

            assert_eq!(server.ask("DELETE /v1/kv/0/k", "", "").await.status, 204);
            server.get("/v1/kv/0/k").await.problem(404, "no-such-key");
        }
    });
}

#[test]
fn the_headers_follow_the_changes_of_a_collection() {
    with_server(|server| async move {
        run(&server, b"SADD k a b").await;
        let tag = server.get("/v1/kv/0/k").await.header("etag").unwrap().to_owned();
        let known = format!("If-None-Match: {tag}\r\n");
        assert_eq!(server.ask("GET /v1/kv/0/k", &known, "").await.status, 304);

        run(&server, b"SREM k a").await;
        assert_eq!(server.ask("GET /v1/kv/0/k", &known, "").await.json()["members"], json!(["b"]));

        run(&server, b"PEXPIREAT k 99999999999999").await;
        let expiring = server.get("/v1/kv/0/k").await;
        assert_eq!(expiring.header("x-moim-expires"), Some("99999999999999"));
        assert_eq!(expiring.json()["expires_ms"], json!(99_999_999_999_999_u64));

        assert_eq!(server.ask("PUT /v1/kv/0/k", "", "text").await.status, 204);
        let replaced = server.get("/v1/kv/0/k").await;
        assert_eq!(
            (replaced.header("x-moim-type"), &replaced.body[..]),
            (Some("string"), &b"text"[..])
        );

        run(&server, b"SADD emptied a").await;
        run(&server, b"SREM emptied a").await;
        server.get("/v1/kv/0/emptied").await.problem(404, "no-such-key");
    });
}
