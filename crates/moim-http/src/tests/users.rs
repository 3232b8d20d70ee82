//! Users over HTTP: `/v1/users`, and their rules on every route.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use moim_runtime::identity::PasswordDigest;
use serde_json::json;

use super::harness::{Reply, Server, Setup, with};
use crate::Settings;
use crate::routes::ROUTES;

pub(super) const ADMIN: &str = "default:s3cret";

pub(super) fn with_password<F: Future<Output = ()>>(test: impl FnOnce(Server) -> F) {
    let settings = Settings {
        password: Some(PasswordDigest::of(b"s3cret")),
        password_penalty: Duration::from_millis(1),
        ..Settings::default()
    };
    with(Setup { settings, faults: true, ..Setup::default() }, test);
}

pub(super) async fn ask(server: &Server, login: &str, line: &str, body: &str) -> Reply {
    let login = STANDARD.encode(login);
    let headers = format!("Authorization: Basic {login}\r\nContent-Type: application/json\r\n");
    server.ask(line, &headers, body).await
}

/// Creates the user `app`, and returns its name and password for [`ask`].
pub(super) async fn create_app(server: &Server, rules: &[&str]) -> String {
    let body = json!({ "rules": rules }).to_string();
    let created = ask(server, ADMIN, "POST /v1/users/app", &body).await;
    assert_eq!(created.status, 201, "{}", created.text());
    format!("app:{}", created.json()["password"].as_str().unwrap())
}

fn record_version(server: &Server) -> u64 {
    server.handle.view(|node| node.record().unwrap().version)
}

#[test]
fn users_are_created_changed_and_deleted() {
    with_password(|server| async move {
        let app = create_app(&server, &["+info"]).await;
        assert_eq!(app.len(), "app:".len() + 64);
        assert_eq!(ask(&server, &app, "GET /metrics", "").await.status, 200);
        ask(&server, "app:s3cret", "GET /metrics", "").await.problem(401, "unauthorized");
        ask(&server, ADMIN, "POST /v1/users/app", "").await.problem(409, "user-refused");

        let listed = ask(&server, ADMIN, "GET /v1/users", "").await.json();
        let rules = ["resetchannels", "-@all", "+info"];
        let shown = json!({ "name": "app", "enabled": true, "nopass": false, "passwords": 1, "rules": rules });
        assert_eq!(listed["users"][0], shown);

        let version = record_version(&server);
        let same = ask(&server, ADMIN, "PUT /v1/users/app", r#"{"rules":["on","+info"]}"#).await;
        assert_eq!((same.status, record_version(&server)), (200, version), "nothing has changed");
        let wrong = ask(&server, ADMIN, "PUT /v1/users/app", r#"{"rules":">hunter2"}"#).await;
        assert!(!wrong.problem(400, "bad-request").to_string().contains("hunter2"));

        assert_eq!(ask(&server, ADMIN, "DELETE /v1/users/app", "").await.status, 204);
        ask(&server, &app, "GET /metrics", "").await.problem(401, "unauthorized");
        ask(&server, ADMIN, "DELETE /v1/users/app", "").await.problem(404, "no-such-user");
    });
}

#[test]
fn concurrent_changes_of_one_user_all_take_effect() {
    with_password(|server| async move {
        let add = async |rule: &str| {
            ask(&server, ADMIN, "PUT /v1/users/app", &json!({ "rules": [rule] }).to_string()).await
        };
        let replies = <[Reply; 3]>::from(tokio::join!(add("~a"), add("~b"), add("~c")));
        assert_eq!(replies.iter().filter(|reply| reply.status == 201).count(), 1, "{replies:?}");
        let user = ask(&server, ADMIN, "GET /v1/users/app", "").await;
        assert!(
            ["~a", "~b", "~c"].iter().all(|rule| user.text().contains(rule)),
            "{}",
            user.text()
        );
    });
}

#[test]
fn a_user_without_rules_gets_only_the_static_pages() {
    with_password(|server| async move {
        let app = create_app(&server, &[]).await;
        let mut served = Vec::new();
        for route in ROUTES.iter().filter(|route| route.template != "/v1/batch") {
            let path = route.template.replace("{namespace}", "0").replace(['{', '}'], "");
            for method in route.methods {
                let status = ask(&server, &app, &format!("{method} {path}"), "").await.status;
                served.extend((status != 403).then_some(route.template));
            }
        }
        served.dedup();
        let open = [
            "/healthz",
            "/readyz",
            "/openapi.json",
            "/",
            "/dashboard.css",
            "/dashboard.js",
            "/dashboard/{file}",
        ];
        assert_eq!(served, open);
    });
}

#[test]
fn only_admins_change_the_cluster() {
    with_password(|server| async move {
        let app = create_app(&server, &["~*", "+@all", "-@admin"]).await;
        let of_keys = [
            "/v1/kv/{namespace}/{key}",
            "/v1/lock/{namespace}/{key}",
            "/v1/objects/{namespace}",
            "/v1/cuts",
            "/v1/cuts/{id}",
        ];
        for route in ROUTES.iter().filter(|route| !of_keys.contains(&route.template)) {
            let changes = route.methods.iter().filter(|method| !method.is_safe());
            for method in changes.filter(|_| route.template != "/v1/batch") {
                let line = format!("{method} {}", route.template.replace(['{', '}'], ""));
                ask(&server, &app, &line, "").await.problem(403, "forbidden");
            }
        }
        for (path, status) in [("/v1/status", 200), ("/v1/hot", 403), ("/v1/users", 403)] {
            assert_eq!(
                ask(&server, &app, &format!("GET {path}"), "").await.status,
                status,
                "{path}"
            );
        }
    });
}

#[test]
fn keys_and_namespaces_are_checked_in_values_batches_and_listings() {
    with_password(|server| async move {
        let app = create_app(&server, &["~app:*", "%R~shared", "db=0", "+@all", "-del"]).await;
        assert_eq!(ask(&server, ADMIN, "PUT /v1/kv/0/secret", "s").await.status, 204);
        for (line, status) in [
            ("PUT /v1/kv/0/app%3A1", 204),
            ("GET /v1/kv/0/app:1", 200),
            ("DELETE /v1/kv/0/app:1", 403),
            ("GET /v1/kv/0/shared", 404),
            ("PUT /v1/kv/0/shared", 403),
            ("GET /v1/kv/0/secret", 403),
            ("GET /v1/kv/carts/app:1", 403),
            ("GET /v1/keys/carts", 403),
            ("GET /v1/ring/key/0/app:1", 200),
            ("GET /v1/ring/key/0/secret", 403),
            ("DELETE /v1/namespaces/carts", 403),
        ] {
            assert_eq!(ask(&server, &app, line, "").await.status, status, "{line}");
        }
        let batch = json!({ "operations": [
            { "op": "get", "key": "app:1" },
            { "op": "get", "key_base64": STANDARD.encode("secret") },
            { "op": "put", "key": "app:2", "namespace": "carts", "value_text": "v" },
            { "op": "delete", "key": "app:1" },
        ] });
        let results = ask(&server, &app, "POST /v1/batch", &batch.to_string()).await.json();
        let results = results["results"].as_array().unwrap().iter();
        let statuses: Vec<_> = results.map(|it| it["status"].as_u64().unwrap()).collect();
        assert_eq!(statuses, [200, 403, 403, 403]);

        let (mut keys, mut cursor) = (Vec::new(), Some(String::new()));
        while let Some(query) = cursor {
            let page = ask(&server, &app, &format!("GET /v1/keys/0{query}"), "").await.json();
            keys.extend(page["keys"].as_array().unwrap().clone());
            cursor = page["cursor"].as_str().map(|cursor| format!("?cursor={cursor}"));
        }
        assert_eq!(keys, ["app:1"]);
    });
}

/// Starts a server whose only administrator is `root`.
fn with_only_root<F: Future<Output = ()>>(test: impl FnOnce(Server) -> F) {
    let settings = Settings { has_peer_secret: true, ..Settings::default() };
    with(Setup { settings, ..Setup::default() }, |server| async move {
        // `default` comes first, as in a backup, so its change must wait for the other.
        let users = json!({ "users": [
            { "name": "default", "rules": ["off"] },
            { "name": "root", "rules": ["on", "%3Epw", "+@all"] },
        ] });
        let restored = ask(&server, ADMIN, "PUT /v1/backup/users", &users.to_string()).await;
        assert_eq!(restored.status, 204, "{}", restored.text());
        test(server).await;
    });
}

#[test]
fn the_last_administrator_is_removed_only_by_force() {
    with_only_root(|server| async move {
        let rules = ["off", "resetpass", "reset", "-acl", "-acl|setuser", "-@admin", "-@dangerous"];
        let mut changes =
            rules.map(|rule| ("PUT /v1/users/root", json!({ "rules": [rule] }))).to_vec();
        changes.push(("DELETE /v1/users/root", json!({})));
        changes.push((
            "PUT /v1/backup/users",
            json!({ "users": [{ "name": "root", "rules": ["on"] }] }),
        ));
        for (line, body) in changes {
            let refused = ask(&server, "root:pw", line, &body.to_string()).await;
            assert!(refused.problem(409, "user-refused").to_string().contains("--force"), "{body}");
        }
        let harmless =
            ask(&server, "root:pw", "PUT /v1/users/root", r#"{"rules": ["-flushall"]}"#).await;
        assert_eq!(harmless.status, 200);
        assert_eq!(
            ask(&server, "root:pw", "DELETE /v1/users/root?force=true", "").await.status,
            204
        );
    });
}

#[test]
fn two_administrators_cannot_delete_each_other_at_once() {
    with_only_root(|server| async move {
        let created =
            ask(&server, "root:pw", "POST /v1/users/twin", r#"{"rules": [">pw", "+@all"]}"#).await;
        assert_eq!(created.status, 201);
        let replies = <[Reply; 2]>::from(tokio::join!(
            ask(&server, "root:pw", "DELETE /v1/users/twin", ""),
            ask(&server, "twin:pw", "DELETE /v1/users/root", ""),
        ));
        assert_eq!(replies.iter().filter(|reply| reply.status == 204).count(), 1, "{replies:?}");
    });
}
