//! Tests of malformed and hostile requests. Each must get a status below 500 or a closed connection, and must never
//! hang. The server must still serve requests afterwards.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::harness::{Server, Setup, read_reply, with, with_server};
use crate::Settings;
use crate::routes::ROUTES;

/// Returns a setup with short timeouts, so that the timeout tests are quick.
fn impatient() -> Setup {
    let patience = Duration::from_millis(500);
    let settings = Settings {
        head_patience: patience,
        body_patience: patience,
        send_patience: patience,
        ..Settings::default()
    };
    Setup { settings, ..Setup::default() }
}

async fn still_serves(server: &Server) {
    assert_eq!(server.get("/healthz").await.text(), "alive\n");
}

#[test]
fn paths_that_are_not_understood_are_refused() {
    with_server(|server| async move {
        for (path, status) in [
            ("/v1/kv/0/%", 400),
            ("/v1/kv/0/%zz", 400),
            ("/v1/kv/0/a?r=%", 400),
            ("/v1/kv/%00/a", 404),
            ("/v1/kv/%ff/a", 400),
            ("/v1/kv/16/a", 404),
            ("/v1/kv/0", 404),
            ("/v1/kv/0/a?unknown=1", 400),
            ("/v1/kv/0/a?r=1&r=1", 400),
            ("/v1/kv/0/a?timeout=10", 400),
            ("/v1/kv/0/a?timeout=1d", 400),
            ("/nothing", 404),
            ("/v1/../healthz", 404),
            ("/v1/dev/cut", 404),
            ("/v1/status?pretty", 400),
        ] {
            let reply = server.get(path).await;
            assert_eq!(reply.status, status, "{path}: {}", reply.text());
            assert_eq!(reply.header("content-type"), Some("application/problem+json"), "{path}");
        }
        still_serves(&server).await;
    });
}

#[test]
fn a_wrong_method_names_the_right_ones() {
    with_server(|server| async move {
        for (line, allow) in [
            ("POST /v1/kv/0/a", "GET, HEAD, PUT, DELETE, OPTIONS"),
            ("DELETE /v1/status", "GET, HEAD, OPTIONS"),
            ("GET /v1/batch", "POST, OPTIONS"),
            ("BREW /metrics", "GET, HEAD, OPTIONS"),
        ] {
            let reply = server.ask(line, "", "").await;
            reply.problem(405, "method-not-allowed");
            assert_eq!(reply.header("allow"), Some(allow));
        }
    });
}

#[test]
fn every_path_says_which_methods_it_takes() {
    let setup = || {
        let settings = Settings {
            password: Some(moim_runtime::identity::PasswordDigest::of(b"p")),
            ..Settings::default()
        };
        Setup { settings, ..Setup::default() }
    };
    with(setup(), |server| async move {
        for route in ROUTES.iter().filter(|route| !route.template.starts_with("/v1/dev/")) {
            let reply = server.ask(&format!("OPTIONS {}", route.template), "", "").await;
            assert_eq!((reply.status, reply.header("allow")), (204, Some(route.allow().as_str())));
        }
        // HAProxy's health check.
        assert_eq!(server.send("OPTIONS / HTTP/1.0\r\n\r\n").await.status, 204);
        assert_eq!(server.send("OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n").await.status, 204);
        server.ask("OPTIONS /nothing", "", "").await.problem(404, "no-such-path");
        assert_eq!(server.get("/v1/status").await.status, 401, "the rest asks for the password");
    });
    with(Setup { founding_members: 3, ..setup() }, |server| async move {
        for (path, status) in [("/", 503), ("/readyz", 503), ("/healthz", 204), ("/metrics", 204)] {
            assert_eq!(
                server.ask(&format!("OPTIONS {path}"), "", "").await.status,
                status,
                "{path}"
            );
        }
    });
}

#[test]
fn a_value_beyond_the_limit_is_refused_however_it_comes() {
    with_server(|server| async move {
        let fits = "x".repeat(10_239);
        assert_eq!(server.ask("PUT /v1/kv/0/k", "", &fits).await.status, 204);
        let problem = server.ask("PUT /v1/kv/0/kk", "", &fits).await.problem(413, "too-large");
        assert_eq!(
            (&problem["limit_bytes"], &problem["maybe_applied"]),
            (&10_240.into(), &false.into())
        );
        // The declared length is rejected before the body is sent, and no memory is reserved for
        // it.
        let declared = "PUT /v1/kv/0/k HTTP/1.1\r\nHost: x\r\nContent-Length: 999999999999\r\n\r\n";
        server.send(declared).await.problem(413, "too-large");
        let chunks = format!("2000\r\n{}\r\n", "x".repeat(0x2000)).repeat(3);
        let streamed = format!(
            "PUT /v1/kv/0/k HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}0\r\n\r\n"
        );
        server.send(streamed).await.problem(413, "too-large");
        let long_key = format!("PUT /v1/kv/0/{}", "k".repeat(10_241));
        server.ask(&long_key, "", "").await.problem(413, "too-large");
        server
            .ask("PUT /v1/kv/0/k", "Content-Encoding: gzip\r\n", "x")
            .await
            .problem(415, "media-type");
        assert_eq!(
            server.get("/v1/kv/0/k").await.body.len(),
            fits.len(),
            "nothing was overwritten"
        );
    });
}

#[test]
fn a_client_can_finish_an_oversized_body_and_read_the_error() {
    with_server(|server| async move {
        let body = vec![b'x'; 20 << 20];
        let head =
            format!("PUT /v1/kv/0/k HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n", body.len());
        let mut stream = server.connect().await;
        // Most libraries read only when they have written everything.
        stream.write_all(&[head.as_bytes(), &body].concat()).await.unwrap();
        read_reply(&mut stream, false).await.problem(413, "too-large");
    });
}

#[test]
fn a_client_that_asks_before_sending_is_answered_at_once() {
    with_server(|server| async move {
        let ask = |target: &str, bytes: usize| {
            format!(
                "{target} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nExpect: 100-continue\r\n\
                 Content-Length: {bytes}\r\n\r\n"
            )
        };
        for target in ["PUT /v1/kv/0/k", "POST /v1/batch"] {
            let refused = server.send(ask(target, 9 << 20)).await;
            refused.problem(413, "too-large");
            assert_eq!(refused.header("connection"), Some("close"), "the body is not awaited");
        }
        let mut stream = server.connect().await;
        stream.write_all(ask("PUT /v1/kv/0/k", 1).as_bytes()).await.unwrap();
        let mut word = [0; 25];
        stream.read_exact(&mut word).await.unwrap();
        assert_eq!(&word, b"HTTP/1.1 100 Continue\r\n\r\n");
        stream.write_all(b"x").await.unwrap();
        assert_eq!(read_reply(&mut stream, false).await.status, 204);
    });
}

#[test]
fn conditions_are_refused_rather_than_ignored() {
    with_server(|server| async move {
        for condition in ["If-Match: \"1\"\r\n", "If-None-Match: *\r\n"] {
            let problem =
                server.ask("PUT /v1/kv/0/a", condition, "x").await.problem(400, "not-served");
            assert!(problem["detail"].as_str().unwrap().contains("consistent namespace"));
            server.ask("DELETE /v1/kv/0/a", condition, "").await.problem(400, "not-served");
        }
        server.get("/v1/kv/0/a").await.problem(404, "no-such-key");
    });
}

#[test]
fn bytes_that_are_no_request_end_the_connection() {
    with_server(|server| async move {
        let long_line = format!("GET /{} HTTP/1.1\r\nHost: x\r\n\r\n", "a".repeat(1 << 20));
        let long_header =
            format!("GET / HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", "a".repeat(1 << 20));
        let many = format!("GET / HTTP/1.1\r\nHost: x\r\n{}\r\n", "X: y\r\n".repeat(100));
        for (bytes, statuses) in [
            ("*1\r\n$4\r\nPING\r\n", &[400][..]),
            ("\x16\x03\x01\x02\x00\x01\x00\x01\u{fc}\x03\x03", &[400]),
            ("GET /v1/kv/0/a b HTTP/1.1\r\nHost: x\r\n\r\n", &[400]),
            ("GET / HTTP/1.1\r\nHost: x\r\nBad\x00: y\r\n\r\n", &[400]),
            ("GET / HTTP/1.1\r\nHost: x\r\n: y\r\n\r\n", &[400]),
            (long_line.as_str(), &[414, 431]),
            (long_header.as_str(), &[431]),
            (many.as_str(), &[431]),
            (
                "PUT /v1/kv/0/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
                &[400],
            ),
            ("PUT /v1/kv/0/a HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n", &[400]),
            ("PUT /v1/kv/0/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip\r\n\r\n", &[400]),
            (
                "PUT /v1/kv/0/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
                &[400],
            ),
        ] {
            let reply = server.send(bytes).await;
            assert!(
                statuses.contains(&reply.status),
                "{:?}: {}",
                &bytes[..60.min(bytes.len())],
                reply.status
            );
        }
        still_serves(&server).await;
    });
}

#[test]
fn a_length_beside_chunks_smuggles_nothing() {
    with_server(|server| async move {
        let mut stream = server.connect().await;
        let smuggled = "GET /v1/status HTTP/1.1\r\nHost: x\r\n\r\n";
        let bytes = format!(
            "PUT /v1/kv/0/a HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n{smuggled}",
            smuggled.len() + 5
        );
        stream.write_all(bytes.as_bytes()).await.unwrap();
        let mut replies = Vec::new();
        drop(timeout(Duration::from_millis(500), stream.read_to_end(&mut replies)).await);
        let text = String::from_utf8_lossy(&replies);
        assert_eq!(
            text.matches("HTTP/1.1 ").count(),
            1,
            "one request, one answer, and an end: {text}"
        );
    });
}

#[test]
fn slow_heads_and_bodies_are_given_up() {
    with(impatient(), |server| async move {
        let mut idle = server.connect().await;
        let mut head = server.connect().await;
        head.write_all(b"GET /healthz HT").await.unwrap();
        let mut body = server.connect().await;
        body.write_all(b"PUT /v1/kv/0/a HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\nabc")
            .await
            .unwrap();
        read_reply(&mut body, false).await.problem(408, "slow-body");
        for stream in [&mut idle, &mut head] {
            let mut rest = Vec::new();
            timeout(Duration::from_secs(5), stream.read_to_end(&mut rest))
                .await
                .expect("closed")
                .unwrap();
        }
        still_serves(&server).await;
    });
}

#[test]
fn a_client_that_does_not_read_is_cut() {
    with(impatient(), |server| async move {
        let mut stream = server.connect().await;
        let request = b"GET /dashboard.js HTTP/1.1\r\nHost: x\r\n\r\n";
        // The replies first fill the buffers of both sockets. The server then hangs up.
        while stream.write_all(&request.repeat(100)).await.is_ok() {}
        still_serves(&server).await;
    });
}

/// Unsent replies take memory too. A client that sends requests without reading gets no more of it.
#[test]
fn a_batch_takes_its_room_until_it_is_read() {
    let settings = Settings { gatherings_max: 1, ..Settings::default() };
    with(Setup { settings, ..Setup::default() }, |server| async move {
        server.ask("PUT /v1/kv/0/k", "", "x".repeat(10_000)).await;
        // The response is larger than the kernel's socket buffers.
        let gets = vec![serde_json::json!({"op": "get", "key": "k"}); 1_000];
        let gets = serde_json::json!({"operations": gets}).to_string();
        let json = "Content-Type: application/json\r\n";
        let mut stream = server.connect().await;
        let length = gets.len();
        let head =
            format!("POST /v1/batch HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n{json}\r\n");
        stream.write_all(&[head.as_bytes(), gets.as_bytes()].concat()).await.unwrap();
        let mut begun = [0; 12];
        stream.read_exact(&mut begun).await.unwrap();
        assert_eq!(&begun, b"HTTP/1.1 200");
        let empty = r#"{"operations":[]}"#;
        server.ask("POST /v1/batch", json, empty).await.problem(503, "overloaded");
        server.get("/v1/keys/0").await.problem(503, "overloaded");
        assert_eq!(server.get("/metrics").await.status, 200);
        drop(stream);
        while server.ask("POST /v1/batch", json, empty).await.status != 200 {}
    });
}

#[test]
fn connections_beyond_the_limit_get_an_error() {
    let settings = Settings { connections_max: 2, connections_reserved: 1, ..Settings::default() };
    with(Setup { settings, ..Setup::default() }, |server| async move {
        let held = [server.connect().await, server.connect().await, server.connect().await];
        let mut extra = server.connect().await;
        read_reply(&mut extra, false).await.problem(503, "overloaded");
        drop(held);
        while server.get("/healthz").await.status != 200 {}
    });
}

#[test]
fn pages_of_other_sites_change_nothing() {
    with_server(|server| async move {
        let foreign = "Origin: http://evil.example\r\n";
        server.ask("PUT /v1/kv/0/a", foreign, "x").await.problem(403, "foreign-origin");
        server.ask("POST /v1/batch", foreign, "{}").await.problem(403, "foreign-origin");
        server.get("/v1/kv/0/a").await.problem(404, "no-such-key");
        // A name that was made to resolve to this server.
        let rebound = "PUT /v1/kv/0/a HTTP/1.1\r\nHost: evil.example\r\nOrigin: http://evil.example\r\nContent-Length: 1\r\n\r\nx";
        server.send(rebound).await.problem(403, "foreign-origin");
        let member = format!(
            "GET /v1/status HTTP/1.1\r\nHost: {}\r\nOrigin: http://localhost:8001\r\n\r\n",
            server.address
        );
        let reply = server.send(member).await;
        assert_eq!((reply.status, reply.header("access-control-allow-origin")), (200, None));
    });
}

#[test]
fn a_password_is_asked_for_everywhere_but_at_the_probes() {
    let settings = Settings {
        password: Some(moim_runtime::identity::PasswordDigest::of(b"s3cret")),
        password_penalty: Duration::from_millis(1),
        ..Settings::default()
    };
    with(Setup { settings, ..Setup::default() }, |server| async move {
        for path in ["/", "/metrics", "/v1/status", "/v1/kv/0/a", "/nothing"] {
            let refused = server.get(path).await;
            refused.problem(401, "unauthorized");
            assert!(refused.header("www-authenticate").unwrap().starts_with("Basic"));
        }
        let wrong = server.ask("GET /v1/status", "Authorization: Bearer guess\r\n", "").await;
        assert!(!wrong.problem(401, "unauthorized").to_string().contains("s3cret"));
        assert_eq!(
            server.ask("GET /v1/status", "Authorization: Bearer s3cret\r\n", "").await.status,
            200
        );
        assert_eq!(server.get("/healthz").await.status, 200);
        assert_eq!(server.get("/readyz").await.status, 200);
    });
}
