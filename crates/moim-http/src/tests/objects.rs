//! Records over HTTP: pages, batches, fingerprints, the mark of a restore, and the users' rights.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use moim_api::record::{KeyRecord, ValueType, Version};
use moim_commands::{Content, Stream, payload};
use moim_core::object::stream::{Consumer, Counters, Cursor, Pending, StreamId};
use moim_runtime::identity::PasswordDigest;
use serde_json::{Value, json};

use super::harness::{Reply, Server, Setup, with, with_server};
use crate::Settings;

/// A deadline in the year 2100.
const LATER_MS: u64 = 4_102_444_800_000;

pub(super) fn string(key: &str, value: &str) -> KeyRecord {
    KeyRecord::new(key.to_owned().into(), ValueType::String, value.to_owned().into(), 0)
}

pub(super) fn collection(key: &'static str, value_type: ValueType, content: &Content) -> KeyRecord {
    KeyRecord::new(key.into(), value_type, payload::encode_exactly(content), LATER_MS)
}

pub(super) async fn post(server: &Server, namespace: &str, records: &[KeyRecord]) -> Value {
    let line = format!("POST /v1/objects/{namespace}");
    let reply = server.ask(&line, "", KeyRecord::encode_all(records)).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()
}

fn records_of(reply: &Reply) -> Vec<KeyRecord> {
    assert_eq!(reply.status, 200, "{}", reply.text());
    KeyRecord::decode_all(reply.body.clone().into()).map(Result::unwrap).collect()
}

/// Reads all pages. The write times are checked and then removed, and siblings are sorted.
pub(super) async fn read(
    server: &Server,
    namespace: &str,
    query: &str,
) -> BTreeMap<Bytes, KeyRecord> {
    let (mut all, mut from) = (BTreeMap::new(), Some("0".to_owned()));
    while let Some(cursor) = from {
        let page = server.get(&format!("/v1/objects/{namespace}?from={cursor}&{query}")).await;
        for mut record in records_of(&page) {
            for version in &mut record.versions {
                assert!(std::mem::take(&mut version.written_ms) > 0);
            }
            record.versions.sort_by_key(|version| version.value.clone());
            assert!(all.insert(record.key.clone(), record).is_none(), "a key was read twice");
        }
        assert_eq!(page.header("x-moim-complete-for"), Some("1"));
        from = page.header("x-moim-next").map(str::to_owned);
    }
    all
}

fn by_key(records: &[KeyRecord]) -> BTreeMap<Bytes, KeyRecord> {
    records.iter().map(|record| (record.key.clone(), record.clone())).collect()
}

/// A collection of each type with this many elements, in the order in which a page returns them.
pub(super) fn collections(count: u32) -> Vec<KeyRecord> {
    let names = || (0..count).map(|number| Bytes::from(format!("{number:06}")));
    let scored = names().zip(0..).map(|(name, at)| (name, f64::from(at) / 3.0 - 1e-300));
    let deadlines = [0, LATER_MS - 1].into_iter().cycle();
    let expiring = names().zip(deadlines).map(|(name, ms)| (name.clone(), name, ms));
    let mut stream = Stream::default();
    for (name, ms) in names().zip(1..) {
        stream.append(StreamId::new(ms, 0), [&name, &name]);
    }
    let (deleted, last) = (StreamId::new(2, 0), StreamId::new(u64::from(count) + 9, 1));
    stream.remove(deleted);
    let entries_added = u64::from(count) + 5;
    stream.set_counters(Counters { last_id: last, max_deleted_id: deleted, entries_added });
    let cursor = Cursor { last_delivered_id: StreamId::new(3, 0), entries_read: Some(3) };
    stream.start_group(b"g", cursor);
    stream.put_consumer(b"g", b"c", Consumer { seen_ms: 9, active_ms: Some(7) });
    stream.put_consumer(b"g", b"idle", Consumer { seen_ms: 8, active_ms: None });
    for id in [deleted, StreamId::new(3, 0)] {
        let pending = Pending { id, consumer: "c".into(), delivered_ms: 7, deliveries: 2 };
        stream.put_pending(b"g", &pending);
    }
    vec![
        collection("list", ValueType::List, &Content::List(names().collect())),
        collection("set", ValueType::Set, &Content::Set(names().collect())),
        collection("zset", ValueType::SortedSet, &Content::SortedSet(scored.collect())),
        collection("hash", ValueType::Hash, &Content::Hash(names().zip(names()).collect())),
        collection("fields", ValueType::Hash, &Content::ExpiringHash(expiring.collect())),
        collection("stream", ValueType::Stream, &Content::Stream(stream)),
    ]
}

/// The value of a record. Sets and hashes are sorted, because their order is not defined.
pub(super) fn content_of(record: &KeyRecord) -> (ValueType, u64, Content) {
    let mut content = payload::decode(&record.versions[0].value, 1 << 30).content.unwrap();
    match &mut content {
        Content::Set(members) => members.sort(),
        Content::Hash(fields) => fields.sort(),
        Content::ExpiringHash(fields) => fields.sort(),
        Content::Stream(_) => content = Content::String(record.versions[0].value.clone()),
        _ => {}
    }
    (record.value_type, record.versions[0].expires_ms, content)
}

#[test]
fn small_and_large_collections_replace_any_key_and_are_read_back_exactly() {
    with_server(|server| async move {
        post(&server, "0", &[string("list", "a string"), string("stream", "a string")]).await;
        for count in [5, 500, 3] {
            let records = collections(count);
            let result = post(&server, "0", &records).await;
            assert_eq!((&result["written"], &result["rejected"]), (&json!(6), &json!([])));
            let found = read(&server, "0", "").await;
            assert_eq!(found.len(), records.len());
            for record in &records {
                let is_same = content_of(&found[&record.key]) == content_of(record);
                assert!(is_same, "{:?} with {count} elements", record.key);
            }
        }
    });
}

#[test]
fn pages_return_each_key_once_for_any_size_range_and_prefix() {
    with_server(|server| async move {
        let key = |number: u32| format!("{}{number}", ["{one}", "a b"][number as usize % 2]);
        let records: Vec<_> = (0..400).map(|number| string(&key(number), "v")).collect();
        post(&server, "0", &records).await;
        assert_eq!(read(&server, "0", "").await, by_key(&records));
        assert_eq!(read(&server, "0", "bytes=1").await, by_key(&records));
        assert_eq!(read(&server, "0", "prefix=a%20b").await.len(), 200);
        assert_eq!(read(&server, "1", "").await.len(), 0);
        let mut halves = read(&server, "0", "to=100").await;
        assert!(!halves.is_empty() && halves.len() < records.len());
        let mut from = Some("100".to_owned());
        while let Some(cursor) = from {
            let page = server.get(&format!("/v1/objects/0?from={cursor}")).await;
            for record in records_of(&page) {
                assert!(halves.insert(record.key.clone(), record).is_none());
            }
            from = page.header("x-moim-next").map(str::to_owned);
        }
        assert_eq!(halves.len(), records.len());
        for wrong in ["from=x", "from=9&to=8", "to=257", "w=most", "bytes=0"] {
            server.get(&format!("/v1/objects/0?{wrong}")).await.problem(400, "bad-request");
        }
        server.get("/v1/objects/none").await.problem(404, "no-such-namespace");
    });
}

#[test]
fn a_page_does_not_end_between_large_keys_with_the_same_hash() {
    let mut by_hash = BTreeMap::new();
    let mut keys = (0_u32..).map(|number| format!("{{a}}{number}"));
    let pair = keys.find_map(|key| {
        let hash = moim_protocol::keyspace::key_hash(key.as_bytes());
        Some([by_hash.insert(hash, key.clone())?, key])
    });
    // One read from disk ends after 4 MiB. Only the namespace of scripts takes such values here.
    let records = pair.unwrap().map(|key| string(&key, &"x".repeat(4 << 20)));
    with_server(|server| async move {
        assert_eq!(post(&server, "@scripts", &records).await["written"], 2);
        let found = read(&server, "@scripts", "").await;
        assert!(found.keys().eq(by_key(&records).keys()), "{:?}", found.keys());
    });
}

#[test]
fn a_batch_deletes_expires_and_rejects_record_by_record() {
    with_server(|server| async move {
        post(&server, "0", &[string("deleted", "v"), string("expired", "v")]).await;
        let value = |value: &'static str| Version { value: value.into(), ..Version::default() };
        let siblings = KeyRecord { versions: vec![value("a"), value("b")], ..string("two", "") };
        let mut items = vec![Bytes::from("x"); 500];
        items.push(vec![b'x'; 20_000].into());
        let batch = [
            string("twice", "first"),
            KeyRecord::deletion("deleted".into()),
            KeyRecord::new("expired".into(), ValueType::String, "v".into(), 1),
            string("large", &"x".repeat(20_000)),
            siblings,
            KeyRecord::new("damaged".into(), ValueType::Hash, "no payload".into(), 0),
            collection("large item", ValueType::List, &Content::List(items)),
            string("twice", "last"),
        ];
        let result = post(&server, "0", &batch).await;
        assert_eq!([&result["written"], &result["deleted"], &result["expired"]], [2, 1, 1]);
        let rejected = result["rejected"].as_array().unwrap().iter();
        let reasons: Vec<_> = rejected.map(|it| json!([it["index"], it["reason"]])).collect();
        let expected =
            json!([[3, "too-large"], [4, "siblings"], [5, "malformed"], [6, "too-large"]]);
        assert_eq!(json!(reasons), expected);
        assert_eq!(read(&server, "0", "").await, by_key(&batch[7..]));

        let cut = KeyRecord::encode_all(&[string("a", "1"), string("b", "2")]);
        let reply = server.ask("POST /v1/objects/0", "", &cut[..cut.len() - 1]).await;
        reply.problem(400, "bad-request");
        let many = KeyRecord::encode_all(&vec![string("a", "1"); 10_001]);
        server.ask("POST /v1/objects/0", "", many).await.problem(413, "too-large");
        assert_eq!(server.get("/v1/kv/0/a").await.status, 404);
    });
}

#[test]
fn siblings_keep_their_deadlines_and_do_not_double() {
    with_server(|server| async move {
        assert_eq!(server.ask("PUT /v1/kv/carts/k", "", "old").await.status, 204);
        let version = |(value, expires_ms): (&'static str, u64)| Version {
            value: value.into(),
            expires_ms,
            ..Version::default()
        };
        let versions = [("a", 0), ("b", LATER_MS), ("c", 0)].map(version).to_vec();
        let batch = [KeyRecord { versions, ..string("k", "") }];
        for _ in 0..2 {
            assert_eq!(post(&server, "carts", &batch).await["written"], 1);
            assert_eq!(read(&server, "carts", "").await, by_key(&batch));
        }
        assert_eq!(
            post(&server, "carts", &collections(3)[..1]).await["rejected"][0]["reason"],
            "type"
        );
        post(&server, "carts", &[KeyRecord::deletion("k".into())]).await;
        assert_eq!(read(&server, "carts", "").await.len(), 0);
    });
}

#[test]
fn a_fingerprint_changes_with_the_keys_of_its_range() {
    with_server(|server| async move {
        let of =
            async |query: &str| server.get(&format!("/v1/fingerprints/0?{query}")).await.json();
        // The key `foo` is in partition 190 of 256.
        post(&server, "0", &[string("foo", "1")]).await;
        let (all, other) = (of("").await, of("from=0&to=190").await);
        assert_eq!([&all["values"], &other["values"], &all["partitions"]], [1, 0, 256]);
        assert!(all["fingerprint"].is_string());
        assert_eq!(of("").await, all);
        post(&server, "0", &[string("foo", "2")]).await;
        assert_ne!(of("").await, all);
        assert_eq!(of("from=0&to=190").await, other);
    });
}

#[test]
fn a_namespace_rejects_clients_while_it_is_restored() {
    with_server(|server| async move {
        let begin = async |backup: &str| {
            server.ask("PUT /v1/restores/0", "", json!({ "backup": backup }).to_string()).await
        };
        post(&server, "0", &[string("k", "v")]).await;
        begin("a").await.problem(409, "namespace-refused");
        post(&server, "0", &[KeyRecord::deletion("k".into())]).await;
        begin("").await.problem(400, "bad-request");
        assert_eq!(begin("a").await.json(), json!({ "backup": "a", "position": 0 }));
        post(&server, "0", &[string("k", "restored")]).await;
        assert_eq!(begin("a").await.status, 200, "the same restore continues");
        let further = json!({ "backup": "a", "position": 7 });
        assert_eq!(server.ask("PUT /v1/restores/0", "", further.to_string()).await.json(), further);
        begin("b").await.problem(409, "namespace-refused");
        for line in ["GET /v1/kv/0/k", "PUT /v1/kv/0/k", "DELETE /v1/kv/0/k", "GET /v1/keys/0"] {
            server.ask(line, "", "").await.problem(503, "not-ready");
        }
        assert_eq!(server.ask("PUT /v1/kv/1/k", "", "v").await.status, 204);
        for _ in 0..2 {
            assert_eq!(server.ask("DELETE /v1/restores/0", "", "").await.status, 204);
        }
        assert_eq!(
            server.get("/v1/restores/0").await.json(),
            json!({ "backup": null, "position": 0 })
        );
        assert_eq!(server.get("/v1/kv/0/k").await.text(), "restored");
    });
}

#[test]
fn a_restore_that_was_taken_over_or_has_ended_changes_nothing() {
    with_server(|server| async move {
        let ask = async |line: &str, expected: u64, body: Vec<u8>| {
            server.ask(line, &format!("X-Moim-Restore: {expected}\r\n"), body).await.status
        };
        let mark =
            |position: u64| json!({ "backup": "a", "position": position }).to_string().into_bytes();
        let batch = || KeyRecord::encode_all(&[string("k", "restored")]);
        assert_eq!(ask("PUT /v1/restores/0", 1, mark(2)).await, 409, "a late request sets no mark");
        assert_eq!(server.ask("PUT /v1/restores/0", "", mark(1)).await.status, 200);
        for _ in 0..2 {
            assert_eq!(ask("PUT /v1/restores/0", 1, mark(2)).await, 200);
        }
        assert_eq!(ask("PUT /v1/restores/0", 1, mark(3)).await, 409);
        assert_eq!(ask("POST /v1/objects/0", 1, batch()).await, 409);
        assert_eq!(ask("DELETE /v1/restores/0", 1, Vec::new()).await, 409);
        assert_eq!(ask("POST /v1/objects/0", 2, batch()).await, 200);
        assert_eq!(ask("DELETE /v1/restores/0", 2, Vec::new()).await, 204);
        server.ask("PUT /v1/kv/0/k", "", "client").await;
        assert_eq!(ask("POST /v1/objects/0", 2, batch()).await, 409);
        assert_eq!(server.get("/v1/kv/0/k").await.text(), "client");
    });
}

#[test]
fn a_cut_keeps_the_keys_of_its_moment_until_it_ends() {
    with_server(|server| async move {
        super::consistent::create(&server).await;
        let old =
            [collections(3_000), vec![string("changed", "old"), string("gone", "old")]].concat();
        let mut new =
            [collections(3_100), vec![string("changed", "new"), string("later", "new")]].concat();
        new.push(KeyRecord::deletion("gone".into()));
        for namespace in ["0", "c"] {
            post(&server, namespace, &old).await;
            let before = read(&server, namespace, "").await;
            let cut =
                server.ask(&format!("POST /v1/cuts?namespace={namespace}"), "", "").await.json();
            let id = cut["id"].as_str().unwrap();
            post(&server, namespace, &new).await;
            assert_eq!(read(&server, namespace, &format!("cut={id}")).await, before);
            server.get(&format!("/v1/objects/1?cut={id}")).await.problem(410, "gone");
            assert_eq!(server.ask(&format!("DELETE /v1/cuts/{id}"), "", "").await.status, 204);
            server.get(&format!("/v1/objects/{namespace}?cut={id}")).await.problem(410, "gone");
        }
    });
}

#[test]
fn the_last_backup_is_a_metric_that_never_goes_back_or_ahead() {
    with_server(|server| async move {
        let report = async |started_ms: u64| {
            let body = json!({ "started_ms": started_ms }).to_string();
            server.ask("PUT /v1/backup/last", "", body).await.json()["started_ms"].as_u64().unwrap()
        };
        assert_eq!([report(5_000).await, report(4_000).await], [5_000; 2]);
        let metrics = server.get("/metrics").await;
        let mut lines = metrics.text().lines();
        let value =
            lines.find_map(|it| it.strip_prefix("moim_backup_last_success_timestamp_seconds "));
        assert_eq!(value.map(str::parse), Some(Ok(5.0)));
        assert!(report(LATER_MS).await < LATER_MS);
    });
}

#[test]
fn records_follow_the_rules_of_their_user_and_users_can_be_restored() {
    let settings =
        Settings { password: Some(PasswordDigest::of(b"s3cret")), ..Settings::default() };
    with(Setup { settings, ..Setup::default() }, |server| async move {
        let ask = async |login: &str, line: &str, body: Vec<u8>| {
            let header = format!("Authorization: Basic {}\r\n", STANDARD.encode(login));
            server.ask(line, &header, body).await
        };
        let (admin, app) = ("default:s3cret", "app:pw");
        let rules = json!({ "rules": [">pw", "~app:*", "db=0", "+@all", "-@admin", "-del"] });
        assert_eq!(ask(admin, "POST /v1/users/app", rules.to_string().into()).await.status, 201);
        let saved = ask(admin, "GET /v1/backup/users", Vec::new()).await.body;
        assert_eq!(ask(admin, "DELETE /v1/users/app", Vec::new()).await.status, 204);
        assert_eq!(ask(admin, "PUT /v1/backup/users", saved.clone()).await.status, 204);
        assert_eq!(ask(admin, "GET /v1/backup/users", Vec::new()).await.body, saved);

        let batch =
            [string("app:1", "v"), string("secret", "v"), KeyRecord::deletion("app:2".into())];
        let result = ask(app, "POST /v1/objects/0", KeyRecord::encode_all(&batch)).await.json();
        assert_eq!(result["written"], 1);
        assert_eq!(
            [&result["rejected"][0]["reason"], &result["rejected"][1]["reason"]],
            ["forbidden"; 2]
        );
        // Both keys are in partition 242.
        let batch = [string("app:{a}", "v"), string("secret{a}", "v")];
        ask(admin, "POST /v1/objects/0", KeyRecord::encode_all(&batch)).await;
        let own = ask(app, "GET /v1/objects/0?from=242&to=243&prefix=app:%7B", Vec::new()).await;
        assert_eq!(own.status, 200);
        for line in [
            "GET /v1/objects/0?from=242&to=243",
            "GET /v1/objects/carts",
            "GET /v1/objects/@scripts",
            "GET /v1/fingerprints/carts",
            "GET /v1/backup/users",
            "POST /v1/objects/carts",
        ] {
            ask(app, line, Vec::new()).await.problem(403, "forbidden");
        }
    });
}

#[test]
fn a_consistent_namespace_is_restored_and_read_back_even_if_a_batch_is_repeated() {
    with_server(|server| async move {
        super::consistent::create(&server).await;
        assert_eq!(server.ask("PUT /v1/restores/c", "", r#"{"backup": "b"}"#).await.status, 200);
        server.get("/v1/kv/c/plain").await.problem(503, "not-ready");
        let mut collections = collections(300);
        for _ in 0..2 {
            assert_eq!(post(&server, "c", &collections).await["written"], collections.len());
            assert_eq!(post(&server, "c", &[string("plain", "v")]).await["written"], 1);
        }
        assert_eq!(server.ask("DELETE /v1/restores/c", "", "").await.status, 204);
        let mut found = read(&server, "c", "").await;
        assert_eq!(found.remove(&b"plain"[..]), Some(string("plain", "v")));
        collections.sort_by_key(|record| record.key.clone());
        assert!(found.values().map(content_of).eq(collections.iter().map(content_of)));
    });
}
