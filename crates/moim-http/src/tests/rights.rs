//! Every route needs the rights of the Redis command with the same effect.

use std::collections::BTreeSet;

use hyper::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::harness::Server;
use super::users::{ADMIN, ask, with_password};
use crate::routes::{self, ROUTES};

/// Each request, with the commands and the action that it needs. `HEAD` needs the same as `GET`.
///
/// The requests are invalid or name nothing where they would otherwise change the cluster.
#[rustfmt::skip]
const NEEDS: &[(&str, &str)] = &[
    ("GET /v1/kv/0/k", "get"),
    ("PUT /v1/kv/0/k", "set"),
    ("DELETE /v1/kv/0/k", "del"),
    ("POST /v1/lock/0/k", "moim.lock"),
    ("DELETE /v1/lock/0/k", "moim.unlock"),
    ("GET /v1/watch/0/k", "moim.watch"),
    ("GET /v1/keys/0", "scan"),
    // Its operations are checked one by one, as a test in `users` shows.
    ("POST /v1/batch", ""),
    ("GET /v1/objects/0", "scan dump"),
    ("POST /v1/objects/0", "restore"),
    ("GET /v1/fingerprints/0", "scan"),
    ("POST /v1/cuts", "scan dump"),
    ("PUT /v1/cuts/0", "scan dump"),
    ("DELETE /v1/cuts/0", "scan dump"),
    ("GET /v1/backup/source", "dump"),
    ("GET /v1/restores/0", "info"),
    ("PUT /v1/restores/0", "moim.admin|restore restore config|set"),
    ("DELETE /v1/restores/0", "moim.admin|restore restore config|set"),
    ("GET /v1/backup/users", "acl|list"),
    ("PUT /v1/backup/users", "acl|setuser"),
    ("GET /v1/backup/last", "info"),
    ("PUT /v1/backup/last", "moim.admin|backup bgsave"),
    ("GET /v1/namespaces", "info"),
    ("GET /v1/namespaces/0", "info"),
    ("PUT /v1/namespaces/0", "moim.admin|set-namespace config|set"),
    ("DELETE /v1/namespaces/none", "moim.admin|delete-namespace flushdb config|set"),
    ("GET /v1/functions", "function|dump"),
    ("POST /v1/functions", "moim.admin|restore function|load function|restore"),
    ("GET /v1/users", "acl|list"),
    ("GET /v1/users/none", "acl|getuser"),
    ("POST /v1/users/default", "acl|setuser"),
    ("PUT /v1/users/default", "acl|setuser"),
    ("DELETE /v1/users/none", "acl|deluser"),
    ("GET /v1/status", "info"),
    ("GET /v1/nodes", "info"),
    ("GET /v1/history", "info"),
    ("GET /v1/cluster", "info"),
    ("GET /v1/cluster/history", "info"),
    ("GET /v1/cluster/live", "info"),
    ("GET /v1/cluster/slowlog", "slowlog|get"),
    ("GET /v1/usage/0", "dbsize"),
    ("GET /v1/hot", "moim.admin|inspect hotkeys|get"),
    ("GET /v1/ring", "info"),
    ("GET /v1/ring/key/0/k", "moim.admin|inspect moim.ring"),
    ("POST /v1/backup/events/0", "moim.admin|restore config|set"),
    ("POST /v1/scrub", "moim.admin|repair cluster|replicate"),
    ("POST /v1/nodes/none/leave", "moim.admin|ring cluster|forget shutdown"),
    ("POST /v1/nodes/none/remove", "moim.admin|remove cluster|forget"),
    ("POST /v1/nodes/none/weight", "moim.admin|ring cluster|setslot"),
    ("GET /v1/ring/change", "info"),
    ("POST /v1/ring/change/cancel", "moim.admin|ring cluster|setslot"),
    ("GET /v1/ring/plan", "moim.admin|inspect cluster|meet"),
    ("POST /v1/cluster/recover", "moim.admin|recover cluster|failover"),
    ("GET /v1/upgrade", "info"),
    ("POST /v1/upgrade/finish", "moim.admin|upgrade config|set"),
    ("GET /v1/tasks", "info"),
    ("GET /v1/repair", "info"),
    ("POST /v1/repair", "moim.admin|repair cluster|replicate"),
    ("POST /v1/dev/cut", "moim.admin|experiment debug"),
    ("POST /v1/dev/heal", "moim.admin|experiment debug"),
    ("POST /v1/dev/slow-disk", "moim.admin|experiment debug"),
    ("POST /v1/dev/clock", "moim.admin|experiment debug"),
    ("GET /metrics", "info"),
    ("GET /healthz", ""),
    ("GET /readyz", ""),
    ("GET /openapi.json", ""),
    ("GET /", ""),
    ("GET /dashboard.css", ""),
    ("GET /dashboard.js", ""),
    ("GET /dashboard/none", ""),
];

/// Replaces the rules of the user `app`.
async fn set_rules(server: &Server, rules: &str) {
    let rules: Vec<_> =
        ["reset", "on", ">pw"].into_iter().chain(rules.split_whitespace()).collect();
    let set = ask(server, ADMIN, "PUT /v1/users/app", &json!({ "rules": rules }).to_string()).await;
    assert!(matches!(set.status, 200 | 201), "{}", set.text());
}

/// Sends a request as `app`. Only the status is read, because some responses never end.
async fn is_forbidden(server: &Server, line: &str) -> bool {
    let mut stream = server.connect().await;
    let head = "HTTP/1.1\r\nHost: x\r\nAuthorization: Basic YXBwOnB3\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(format!("{line} {head}").as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert!(!status.ends_with(b"401") && !status.ends_with(b"405"), "{line}");
    status.ends_with(b"403")
}

#[test]
fn every_route_has_an_entry() {
    let listed = NEEDS.iter().map(|(line, _)| {
        let (method, path) = line.split_once(' ').unwrap();
        format!("{method} {}", routes::find(path).unwrap().0.template)
    });
    let served = ROUTES.iter().flat_map(|route| {
        let methods = route.methods.iter().filter(|method| **method != Method::HEAD);
        methods.map(|method| format!("{method} {}", route.template))
    });
    assert_eq!(listed.collect::<BTreeSet<_>>(), served.collect(), "add the route to NEEDS");
}

#[test]
fn every_route_needs_exactly_the_rights_in_its_entry() {
    for (line, needs) in NEEDS {
        with_password(|server| async move {
            let lines = [(*line).to_owned(), line.replace("GET ", "HEAD ")];
            let granted: Vec<_> = needs.split_whitespace().map(|name| format!("+{name}")).collect();
            set_rules(&server, &format!("~* {}", granted.join(" "))).await;
            for line in &lines {
                assert!(!is_forbidden(&server, line).await, "{line} needs more than {needs}");
            }
            for name in needs.split_whitespace() {
                let parent = name.split('|').next().unwrap();
                for forbidden in [name, parent] {
                    set_rules(&server, &format!("~* &* +@all -{forbidden}")).await;
                    for line in &lines {
                        assert!(is_forbidden(&server, line).await, "{line} ignores -{forbidden}");
                    }
                }
            }
        });
    }
}

/// The requests that change something other than a namespace: users, libraries, members or the whole cluster.
const OF_THE_CLUSTER: [&str; 12] = [
    "/v1/cuts/",
    "/v1/backup/users",
    "/v1/backup/last",
    "/v1/functions",
    "/v1/users/",
    "/v1/nodes/",
    "/v1/ring/change/cancel",
    "/v1/cluster/recover",
    "/v1/upgrade/finish",
    "/v1/repair",
    "/v1/scrub",
    "/v1/dev/",
];

#[test]
fn no_route_changes_the_namespace_of_another_user() {
    with_password(|server| async move {
        set_rules(&server, "~* &* +@all db=1").await;
        for (line, _) in NEEDS.iter().filter(|(line, _)| !line.starts_with("GET")) {
            let is_of_cluster = OF_THE_CLUSTER.iter().any(|path| line.contains(path));
            if !is_of_cluster && *line != "POST /v1/batch" {
                assert!(is_forbidden(&server, line).await, "{line} ignores db=");
            }
        }
        for operation in [r#""op": "put", "value": "v""#, r#""op": "delete""#] {
            let batch = format!(r#"{{"operations": [{{{operation}, "key": "k"}}]}}"#);
            let results = ask(&server, "app:pw", "POST /v1/batch", &batch).await.json();
            assert_eq!(results["results"][0]["status"], 403, "{results}");
        }
        // The databases 0 to 15 share this setting.
        let events = "POST /v1/backup/events/1?classes=Ex";
        assert!(is_forbidden(&server, events).await);
        assert_eq!(ask(&server, ADMIN, events, "").await.status, 204);
        assert!(!is_forbidden(&server, events).await);
    });
}

#[test]
fn rules_that_are_common_for_redis_forbid_the_administrative_routes() {
    with_password(|server| async move {
        let by_name = "~* +@all -flushall -flushdb -config -acl -function -script -cluster -shutdown \
                       -replicaof -debug -bgsave";
        set_rules(&server, by_name).await;
        let changes = NEEDS.iter().filter(|(line, _)| !line.starts_with("GET"));
        for (line, _) in changes.filter(|(_, needs)| needs.starts_with("moim.admin")) {
            assert!(is_forbidden(&server, line).await, "{line}");
        }
        for rules in ["%R~* +@all -@write -acl", "~* +@all -@write", "~* +@write +config +function"]
        {
            set_rules(&server, rules).await;
            for line in [
                "DELETE /v1/namespaces/carts",
                "PUT /v1/namespaces/carts",
                "POST /v1/functions",
                "PUT /v1/restores/0",
            ] {
                assert!(is_forbidden(&server, line).await, "{line} with {rules}");
            }
        }
        set_rules(&server, "~app:* +@all").await;
        assert!(is_forbidden(&server, "PUT /v1/restores/0").await);
        set_rules(&server, "+@admin").await;
        assert!(!is_forbidden(&server, "PUT /v1/namespaces/0").await);
        assert!(!is_forbidden(&server, "POST /v1/nodes/none/remove").await);
    });
}

#[test]
fn reading_a_collection_needs_the_command_of_its_type() {
    with_password(|server| async move {
        for (write, read) in [
            ("HSET k f v", "hgetall"),
            ("RPUSH k v", "lrange"),
            ("SADD k v", "smembers"),
            ("ZADD k 1 v", "zrange"),
            ("XADD k 1-1 f v", "xrange"),
        ] {
            super::collections::run(&server, b"DEL k").await;
            super::collections::run(&server, write.as_bytes()).await;
            for (sign, status) in [('-', 403), ('+', 200)] {
                set_rules(&server, &format!("~* +get +moim.admin +moim.ring {sign}{read}")).await;
                for line in ["GET /v1/kv/0/k", "GET /v1/ring/key/0/k?values=true"] {
                    assert_eq!(ask(&server, "app:pw", line, "").await.status, status, "{read}");
                }
                let batch = r#"{"operations": [{"op": "get", "key": "k"}]}"#;
                let results = ask(&server, "app:pw", "POST /v1/batch", batch).await.json();
                assert_eq!(results["results"][0]["status"], status, "{read}");
            }
        }
    });
}

#[test]
fn rules_may_name_the_commands_of_redis_8_but_no_unknown_action() {
    with_password(|server| async move {
        set_rules(&server, "-delex -VADD +hotkeys|get -@array -@json -json.set -cluster|migration")
            .await;
        for unknown in ["-moim.admin|none", "+moim.admin|none", "-json.", "-@none"] {
            let body = json!({ "rules": [unknown] }).to_string();
            ask(&server, ADMIN, "PUT /v1/users/app", &body).await.problem(400, "bad-request");
        }
    });
}

#[test]
fn moims_own_commands_on_keys_are_in_the_categories_of_their_counterparts() {
    for (name, category) in [
        ("moim.get", "string"),
        ("moim.put", "string"),
        ("moim.lock", "string"),
        ("moim.watch", "string"),
        ("moim.del", "keyspace"),
    ] {
        let command = moim_resp::command_named(name.as_bytes()).unwrap();
        assert!(command.categories().contains(&category), "{name}");
    }
}
