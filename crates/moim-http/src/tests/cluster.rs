//! Tests of the routes that report on the server and the cluster.

use moim_api::document;
use moim_runtime::links::Cut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::harness::{Setup, read_reply, with, with_server};

fn read<T: serde::de::DeserializeOwned>(json: serde_json::Value) -> T {
    serde_json::from_value(json).unwrap()
}

#[test]
fn a_node_alone_describes_its_cluster() {
    with_server(|server| async move {
        let status: document::Status = read(server.get("/v1/status").await.json());
        assert!(status.ready && status.reason.is_none());
        assert_eq!((status.nodes, status.nodes_up, status.machines), (1, 1, 1));
        assert_eq!((status.copies, status.copies_wanted), (1, 3));
        assert_eq!((status.ring_version, status.partitions), (Some(1), Some(256)));
        assert_eq!((status.node.as_str(), status.namespaces), ("0000000000000a11", 17));
        assert!(status.local.memory_bytes > 0);
        let [counts] = status.redundancy.as_slice() else { panic!("{status:?}") };
        assert_eq!((counts.complete, counts.lacking, counts.without_copy), (0, 256, 0));
        assert_eq!((counts.copies_possible, counts.namespaces.len()), (1, 17));
        assert!(status.server.unwrap().files_open > 0);

        let nodes: document::Nodes = read(server.get("/v1/nodes").await.json());
        let [own] = nodes.nodes.as_slice() else { panic!("{nodes:?}") };
        assert!(own.own && own.state == "up" && own.partitions == 256);
        assert!((own.share - 1.0).abs() < 1e-9);
        assert_eq!(own.addresses.redis, "127.0.0.1:7001");

        let ring: document::Ring = read(server.get("/v1/ring").await.json());
        assert_eq!((ring.slots, ring.owner_runs), (16_384, vec![(0, 255, 0)]));
        let tasks: document::Tasks = read(server.get("/v1/tasks").await.json());
        assert_eq!(tasks, document::Tasks::default());
    });
}

#[test]
fn a_recovery_needs_a_confirmation_and_a_lost_majority() {
    with_server(|server| async move {
        let recover = async |query: &str| {
            server.ask(&format!("POST /v1/cluster/recover{query}"), "", "").await
        };
        let unconfirmed = recover("").await.problem(400, "bad-request");
        assert!(unconfirmed["detail"].to_string().contains("accept_data_loss"), "{unconfirmed}");
        recover("?dry_run=true&lost=nobody").await.problem(404, "no-such-node");
        for query in ["?dry_run=true", "?accept_data_loss=true"] {
            let refused = recover(query).await.problem(409, "ring-refused");
            assert!(refused["detail"].to_string().contains("That is a majority"), "{refused}");
        }
        assert_eq!(server.get("/v1/status").await.json()["ring_version"], 1);
    });
}

#[test]
fn the_hottest_key_is_named_and_stays_text() {
    with_server(|server| async move {
        server.ask("PUT /v1/kv/0/%3Cb%3E%00hot", "", "x").await;
        for number in 0..99 {
            server.get("/v1/kv/0/%3Cb%3E%00hot").await;
            server.get(&format!("/v1/kv/0/{number}")).await;
        }
        let hot: document::Hot = read(server.get("/v1/hot").await.json());
        let key = &hot.keys[0];
        assert_eq!((key.key.as_deref(), key.namespace.as_str()), (Some("<b>\0hot"), "0"));
        assert!(key.share > 0.3 && key.share < 0.7, "{hot:?}");
        assert_eq!(key.owners, ["0000000000000a11"]);
        assert_eq!(hot.partitions[0].partition, key.partition);
        let [own] = hot.nodes.as_slice() else { panic!("{hot:?}") };
        assert!((own.fair_share - 1.0).abs() < 1e-9 && own.silent.is_none());
        server.get("/v1/hot?keys=9").await.problem(400, "bad-request");
    });
}

#[test]
fn the_owners_of_a_key_report_their_copies() {
    with_server(|server| async move {
        let owners = |path: &'static str| async {
            read::<document::KeyOwners>(server.get(path).await.json())
        };
        let before = owners("/v1/ring/key/0/foo").await;
        assert_eq!((before.slot, before.partition), (12_182, 12_182 / 64));
        assert_eq!(before.replicas[0].state, "missing");
        let written = server.ask("PUT /v1/kv/0/foo?ttl=1h", "", "x").await;
        let after = owners("/v1/ring/key/0/foo").await;
        let replica = &after.replicas[0];
        assert_eq!(
            (replica.state.as_str(), replica.address.as_deref()),
            ("held", Some("127.0.0.1:9001"))
        );
        assert_eq!(replica.context.as_deref(), written.header("x-moim-context"));
        assert_eq!(replica.versions[0].version, written.header("x-moim-version").unwrap());
        assert_eq!(replica.versions[0].state, "value");
        assert!(replica.versions[0].expires_ms.is_some());
        server.ask("DELETE /v1/kv/0/foo", "", "").await;
        assert_eq!(owners("/v1/ring/key/0/foo").await.replicas[0].versions[0].state, "deleted");
        server.ask("PUT /v1/kv/carts/foo", "", "x").await;
        let cart = owners("/v1/ring/key/carts/foo").await;
        assert_eq!(cart.replicas[0].clock.values().collect::<Vec<_>>(), ["1"]);
        server.get("/v1/ring/key/nowhere/foo").await.problem(404, "no-such-namespace");
    });
}

#[test]
fn namespaces_are_shown() {
    with_server(|server| async move {
        let all: document::Namespaces = read(server.get("/v1/namespaces").await.json());
        assert_eq!(all.namespaces.len(), 17);
        let configured = all.configured;
        assert_eq!(configured.iter().map(|it| &it.name[..]).collect::<Vec<_>>(), ["carts"]);
        let carts: document::Namespace = read(server.get("/v1/namespaces/carts").await.json());
        assert_eq!(
            (carts.conflict.as_str(), carts.mode.as_str(), carts.sloppy),
            ("siblings", "available", false)
        );
        let expected = (document::Copies::Anywhere(3), 16 << 20, None);
        assert_eq!((carts.n, carts.max_pair_bytes, carts.ttl_ms), expected);
        server.get("/v1/namespaces/nowhere").await.problem(404, "no-such-namespace");
    });
}

#[test]
fn a_new_cluster_is_at_the_latest_feature_level() {
    with_server(|server| async move {
        let latest = document::Upgrade { level: 7, latest_level: 7, ..Default::default() };
        assert_eq!(read::<document::Upgrade>(server.get("/v1/upgrade").await.json()), latest);
        let finished = server.ask("POST /v1/upgrade/finish", "", "").await;
        assert_eq!(read::<document::Upgrade>(finished.json()), latest);
        assert_eq!(server.get("/v1/status").await.json()["upgrade"]["level"], 7);
        assert!(server.get("/metrics").await.text().contains("\nmoim_feature_level 7\n"));
    });
}

#[test]
fn only_an_empty_namespace_is_given_one_slot() {
    with_server(|server| async move {
        let put = async |name: &str, body: &str| {
            server.ask(&format!("PUT /v1/namespaces/{name}"), "", body).await
        };
        let slot = async |key: &str| {
            server.get(&format!("/v1/ring/key/{key}")).await.json()["slot"].clone()
        };
        assert_eq!(put("jobs", r#"{"slots": "one"}"#).await.json()["slots"], "one");
        assert_eq!(slot("jobs/a").await, slot("jobs/b").await);
        assert_eq!(put("jobs", r#"{"ttl_ms": 5000}"#).await.json()["slots"], "one");
        put("jobs", r#"{"slots": "by-key"}"#).await.problem(409, "namespace-refused");
        put("jobs", r#"{"slots": "two"}"#).await.problem(400, "bad-request");

        let both = r#"{"slots": "one", "w": "ALL"}"#;
        server.ask("PUT /v1/kv/0/a", "", "x").await;
        put("0", both).await.problem(409, "namespace-refused");
        let unchanged: document::Namespace = read(server.get("/v1/namespaces/0").await.json());
        assert_eq!((&unchanged.slots[..], &unchanged.w[..]), ("by-key", "QUORUM"));
        assert_ne!(slot("0/a").await, slot("0/b").await);

        server.ask("DELETE /v1/kv/0/a", "", "").await;
        let changed: document::Namespace = read(put("0", both).await.json());
        assert_eq!((&changed.slots[..], &changed.w[..]), ("one", "ALL"));
        assert_eq!(slot("0/a").await, slot("0/b").await);
        assert_eq!(server.get("/v1/kv/0/a").await.status, 404);
        assert_eq!(put("0", both).await.status, 200, "asking again changes nothing");
    });
}

#[test]
fn namespaces_are_made_changed_and_deleted() {
    with_server(|server| async move {
        let put = async |name: &str, body: &str| {
            server.ask(&format!("PUT /v1/namespaces/{name}"), "", body).await
        };
        let made = put("profiles", r#"{"n": 2, "ttl_ms": 5000}"#).await;
        assert_eq!(made.status, 201);
        let made: document::Namespace = read(made.json());
        assert_eq!((made.n, made.ttl_ms), (document::Copies::Anywhere(2), Some(5_000)));
        server.ask("PUT /v1/kv/profiles/a", "", "x").await;
        let changed = put("profiles", r#"{"name": "profiles", "w": "ALL", "ttl_ms": null}"#).await;
        assert_eq!(changed.status, 200);
        let changed: document::Namespace = read(changed.json());
        assert_eq!((changed.w.as_str(), changed.ttl_ms), ("ALL", None));
        assert_eq!(server.get("/v1/kv/profiles/a").await.body, b"x");

        for (name, body, status, kind) in [
            ("profiles", r#"{"conflict": "siblings"}"#, 409, "namespace-refused"),
            ("profiles", r#"{"n": {"seoul": 3}}"#, 409, "namespace-refused"),
            ("profiles", r#"{"w": 9}"#, 400, "bad-request"),
            ("profiles", r#"{"mode": "consistent"}"#, 400, "bad-request"),
            ("profiles", r#"{"nn": 3}"#, 400, "bad-request"),
            ("profiles", r#"{"name": "carts"}"#, 400, "bad-request"),
            ("profiles", "[]", 400, "bad-request"),
            ("a%20b", "", 400, "bad-request"),
        ] {
            put(name, body).await.problem(status, kind);
        }
        server.ask("DELETE /v1/namespaces/7", "", "").await.problem(409, "namespace-refused");
        assert_eq!(server.ask("DELETE /v1/namespaces/profiles", "", "").await.status, 204);
        server.get("/v1/kv/profiles/a").await.problem(404, "no-such-namespace");
        put("profiles", "").await;
        server.get("/v1/kv/profiles/a").await.problem(404, "no-such-key");
        server.ask("DELETE /v1/namespaces/carts", "", "").await;
        server.get("/v1/namespaces/carts").await.problem(404, "no-such-namespace");
    });
}

#[test]
fn metrics_are_well_formed() {
    with_server(|server| async move {
        server.ask("PUT /v1/kv/0/a", "", "x").await;
        server.get("/v1/kv/0/a").await;
        let text = String::from_utf8(server.get("/metrics").await.body).unwrap();
        let mut typed = std::collections::BTreeMap::new();
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').unwrap();
                assert!(typed.insert(name.to_owned(), kind.to_owned()).is_none(), "{name} twice");
                assert!(name.starts_with("moim_"), "{name}");
                assert_eq!(name.ends_with("_total"), kind == "counter", "{name} is a {kind}");
            } else if !line.starts_with('#') {
                let (name, value) = line.rsplit_once(' ').unwrap();
                let name = name.split('{').next().unwrap();
                let base = ["_bucket", "_sum", "_count"]
                    .iter()
                    .find_map(|suffix| name.strip_suffix(suffix));
                let known =
                    typed.contains_key(name) || base.is_some_and(|base| typed[base] == "histogram");
                assert!(known, "{name} has no type");
                assert!(value.parse::<f64>().is_ok(), "{line}");
            }
        }
        for figure in [
            "moim_reads_total 1\n",
            "moim_writes_total 1\n",
            "moim_ready 1\n",
            "moim_http_connections ",
        ] {
            assert!(text.contains(figure), "{figure}");
        }
        for name in [
            "moim_storage_log_syncs_total",
            "moim_storage_filter_false_hits_total",
            "moim_storage_memtable_bytes",
        ] {
            assert!(typed.contains_key(name), "{name}");
        }
    });
}

#[test]
fn a_node_that_waits_for_others_is_alive_and_not_ready() {
    with(Setup { founding_members: 3, ..Setup::default() }, |server| async move {
        assert_eq!(server.get("/healthz").await.status, 200);
        let problem = server.get("/readyz").await.problem(503, "not-ready");
        let detail = problem["detail"].as_str().unwrap();
        assert!(
            detail.starts_with("1 of 3 founding members") && detail.ends_with("another secret")
        );
        server.get("/v1/kv/0/a").await.problem(503, "not-ready");
        let write = server.ask("PUT /v1/kv/0/a", "", "x").await.problem(503, "not-ready");
        assert_eq!(write["maybe_applied"], false);
        server.get("/v1/keys/0").await.problem(503, "not-ready");
        server.get("/v1/ring").await.problem(503, "not-ready");
        let status: document::Status = read(server.get("/v1/status").await.json());
        assert!(!status.ready && status.reason.unwrap().ends_with("another secret"));
        assert!(server.get("/metrics").await.text().contains("moim_ready 0\n"));
    });
}

#[test]
fn a_halted_node_fails_both_probes_and_counts_no_copies() {
    with_server(|server| async move {
        server.handle.input(moim_protocol::Input::DiskFailed("sync failed".to_owned()));
        while server.get("/healthz").await.status == 200 {}
        for path in ["/healthz", "/readyz"] {
            let reply = server.get(path).await;
            assert!(reply.status == 503 && reply.text().contains("sync failed"), "{reply:?}");
        }
        let status: document::Status = read(server.get("/v1/status").await.json());
        assert!(!status.ready && status.shards[0].halted);
        assert_eq!((status.nodes_up, status.redundancy[0].without_copy), (0, 256));
    });
}

#[test]
fn metrics_count_copies_for_each_namespace_with_its_own_n() {
    with_server(|server| async move {
        assert_eq!(server.ask("PUT /v1/namespaces/one", "", r#"{"n": 1}"#).await.status, 201);
        let reply = server.get("/metrics").await;
        let text = reply.text();
        let lines: Vec<_> = text.lines().filter(|it| it.starts_with("moim_partitions")).collect();
        let expected = [
            r#"moim_partitions{namespace="0"} 256"#,
            r#"moim_partitions{namespace="one"} 256"#,
            r#"moim_partitions_complete{namespace="0"} 0"#,
            r#"moim_partitions_complete{namespace="one"} 256"#,
            r#"moim_partitions_lacking_copies{namespace="0"} 256"#,
            r#"moim_partitions_lacking_copies{namespace="one"} 0"#,
            r#"moim_partitions_without_copy{namespace="0"} 0"#,
            r#"moim_partitions_without_copy{namespace="one"} 0"#,
        ];
        assert_eq!(lines, expected);
    });
}

#[test]
fn a_change_of_the_ring_is_planned_and_refused_with_a_remedy() {
    with_server(|server| async move {
        let rests: document::RingChange = read(server.get("/v1/ring/change").await.json());
        assert_eq!((rests.stage.as_str(), rests.version, rests.members_after), ("rests", 1, 1));
        let plan: document::RingPlan = read(server.get("/v1/ring/plan?weight=1").await.json());
        assert_eq!((plan.copies_moved, plan.copies, plan.members_after), (256, 512, 2));
        server.get("/v1/ring/plan?weight=0").await.problem(400, "bad-request");
        server.get("/v1/nodes/a11/leave").await.problem(405, "method-not-allowed");

        let ask = |what: &'static str, body: &'static str| {
            let line = format!("POST /v1/nodes/{what}");
            let server = &server;
            async move { server.ask(&line, "", body).await }
        };
        let last = ask("a11/leave", "").await.problem(409, "ring-refused");
        assert!(last["detail"].as_str().unwrap().contains("stop it instead"), "{last}");
        let living = ask("a11/remove", "").await.problem(409, "ring-refused");
        assert!(living["detail"].as_str().unwrap().contains("`moim node leave"), "{living}");
        ask("b22/leave", "").await.problem(404, "no-such-node");
        ask("a11/leave?dry_run=perhaps", "").await.problem(400, "bad-request");
        for wrong in ["", "{}", r#"{"weight":-1}"#, r#"{"weight":0}"#, r#"{"wait":1}"#] {
            ask("a11/weight", wrong).await.problem(400, "bad-request");
        }

        let dry = ask("a11/weight?weight=7&dry_run=true", "").await;
        assert_eq!((dry.status, dry.json()["copies_moved"].as_u64()), (200, Some(0)));
        let begun = ask("a11/weight", r#"{"weight":7}"#).await;
        assert_eq!(begun.status, 202);
        assert_eq!(begun.json()["asked"][0], "weight 0000000000000a11 7");
        let status: document::Status = read(server.get("/v1/status").await.json());
        assert!(status.ring_change.is_some());
    });
}

#[test]
fn links_are_cut_only_where_experiments_are_allowed() {
    with(Setup { faults: true, ..Setup::default() }, |server| async move {
        assert_eq!(server.ask("POST /v1/dev/cut", "", "").await.status, 204);
        assert_eq!(server.cut.get(), Cut::All);
        assert_eq!(server.ask("POST /v1/dev/cut?far=true", "", "").await.status, 204);
        assert_eq!(server.cut.get(), Cut::Far);
        assert_eq!(server.ask("POST /v1/dev/heal", "", "").await.status, 204);
        assert_eq!(server.cut.get(), Cut::None);
        server.ask("POST /v1/dev/cut?peer=7", "", "").await.problem(404, "no-such-node");
        server.ask("POST /v1/dev/cut?peer=7&far=true", "", "").await.problem(400, "bad-request");
        server.get("/v1/dev/cut").await.problem(405, "method-not-allowed");
        assert_eq!(server.ask("POST /v1/dev/slow-disk?read=50ms", "", "").await.status, 204);
        assert_eq!(server.slow_disk.get(), (50, 0));
        let unclear = server.ask("POST /v1/dev/slow-disk?commit=much", "", "").await;
        unclear.problem(400, "bad-request");
        server.ask("POST /v1/dev/clock?ahead=366d", "", "").await.problem(400, "bad-request");
    });
    with_server(|server| async move {
        server.ask("POST /v1/dev/cut", "", "").await.problem(404, "no-such-path");
        server.ask("POST /v1/dev/clock?ahead=1h", "", "").await.problem(404, "no-such-path");
        assert_eq!(server.cut.get(), Cut::None);
    });
}

#[test]
fn stopping_lets_a_request_end_and_idle_connections_go() {
    with_server(|mut server| async move {
        let mut idle = server.connect().await;
        let mut busy = server.connect().await;
        busy.write_all(b"PUT /v1/kv/0/a HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nx")
            .await
            .unwrap();
        while server.handle.view(|node| node.readiness().is_err())
            || !server.get("/metrics").await.text().contains("moim_http_connections 3")
        {}
        server.stop.take().unwrap().send(()).unwrap();
        let mut rest = Vec::new();
        idle.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b"");
        busy.write_all(b"y").await.unwrap();
        assert_eq!(read_reply(&mut busy, false).await.status, 204);
        (&mut server.serving).await.unwrap();
        assert!(tokio::net::TcpStream::connect(server.address).await.is_err(), "nobody listens");
    });
}
