//! Watches failures, a join and siblings in the dashboard, and operates it with the keyboard.

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Workload, Writer, eventually, step, wait_until};
use serde_json::{Value, json};

use crate::dashboard::browser::{Browser, ENTER, HOME};

const PASSWORD: &str = "a-password-that-is-long";
const HOSTILE: &str = "<img src=x onerror=window.injected=1>";
const KEY_FIELD: &str = "input[name=key]";

/// A slow rate of background work makes a join last long enough to be watched.
const BACKGROUND_BYTES_PER_SECOND: u32 = 256 << 10;

/// Server 1 serves the page. With four servers, one can keep hints for another.
#[test]
#[ignore = "long"]
fn the_dashboard_shows_what_happens_to_the_cluster() -> Result<()> {
    let cluster = Cluster::start_with(4, |server| {
        server.long_timeouts();
        server.store_sessions();
        server.password = Some(PASSWORD.to_owned());
        server.flag("--namespace", "carts:conflict=siblings,sloppy=false");
        server.set("node.background_bytes_per_second_min", BACKGROUND_BYTES_PER_SECOND);
        server.set("node.background_bytes_per_second_max", BACKGROUND_BYTES_PER_SECOND);
    })?;
    let browser = Browser::start(&cluster)?;
    Writer::fill(&cluster, &[1], Workload { prefix: "old", keys: 2_000, ..Workload::default() })?;
    let load = Workload { keys: 5_000, value_bytes: 50, clients: 1, ..Workload::default() };
    // At ALL, a single owner that is down makes a fallback necessary.
    let load = Workload { level: Some("ALL"), read_back: true, ..load };
    let writer = Writer::start(&cluster, &[2], load);

    open_with_history(&cluster, &browser)?;
    watch_a_failure(&cluster, &browser)?;
    watch_a_join(&cluster, &browser)?;
    writer.stop()?;
    inspect_siblings(&cluster, &browser)?;
    inspect_odd_keys(&cluster, &browser)?;
    switch_language_and_theme(&browser)?;
    browser.ensure_no_errors()?;

    cluster.kill(&[1])?;
    browser.await_text("#verdict", &["연결 끊김"])?;
    cluster.restart(&[1])?;
    wait_until("the page reconnects", || Ok(browser.texts(".notice")?.is_empty()))
}

#[test]
#[ignore = "long"]
fn a_restricted_user_sees_the_cluster_but_no_keys() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.password = Some(PASSWORD.to_owned());
    })?;
    cluster.call(1, &["SET", "secret", "hunter2"])?;
    cluster.redis(1)?.expect(&["ACL", "SETUSER", "viewer", "on", ">look", "+info"])?;
    let browser = Browser::start(&cluster)?;
    browser.open(&format!("http://viewer:look@{}/?lang=en", cluster.addresses(1).http))?;
    browser.await_text("#verdict", &["Healthy"])?;
    browser.await_text("#tile-nodes", &["3 of 3"])?;
    browser.await_text("#cluster-name", &["moim"])?;
    browser.show("namespaces")?;
    browser.await_text("#hot", &["Your user may not see this."])?;
    browser.show("key/0/secret")?;
    browser.await_text("main > .empty", &["Your user may not see this."])?;
    browser.ensure_no_errors()
}

/// The inspector's verdicts on replicas that differ. A real cluster repairs them too soon to look.
#[test]
#[ignore = "long"]
fn the_inspector_tells_stale_replicas_from_concurrent_ones() -> Result<()> {
    let held = |clock: Value, dots: &[&str]| {
        let version = |dot| json!({ "dot": dot, "version": "1", "state": "value" });
        let versions: Vec<_> = dots.iter().map(version).collect();
        json!({ "state": "held", "clock": clock, "versions": versions })
    };
    let (first, second) =
        (held(json!({ "a": "9" }), &["a-9"]), held(json!({ "a": "10" }), &["a-10"]));
    let other = held(json!({ "a": "9", "b": "1" }), &["b-1"]);
    let merged = held(json!({ "a": "10", "b": "1" }), &["a-10", "b-1"]);
    let deleted = held(json!({ "a": "10" }), &[]);
    // These timestamps differ by less than the precision of JavaScript's numbers.
    let older = held(json!({ "time": "117857000000000001" }), &["a-1"]);
    let newer = held(json!({ "time": "117857000000000002" }), &["b-1"]);
    let (missing, silent) = (json!({ "state": "missing" }), json!({ "state": "unknown" }));
    let cases = [
        (json!([first, second, missing]), "behind current behind: a-10"),
        (json!([second, other, silent]), "concurrent concurrent unknown: a-10 b-1"),
        (json!([second, other, merged]), "behind behind current: a-10 b-1"),
        (json!([first, deleted]), "behind current: "),
        (json!([deleted, missing]), "current current: "),
        (json!([older, newer]), "behind current: "),
    ];

    let cluster = Cluster::start(1)?;
    let browser = Browser::start(&cluster)?;
    browser.open(&format!("http://{}/", cluster.addresses(1).http))?;
    let script = "const all = JSON.parse(arguments[0]);
        return import('/dashboard/core/versions.js').then(({ standingOf, siblingsOf }) =>
            all.map((it) => standingOf(it, all)).join(' ') + ': ' +
            siblingsOf(all).map((it) => it.version.dot).join(' '))";
    for (replicas, expected) in cases {
        let verdict = browser.run(script, &[&replicas.to_string()])?;
        ensure!(verdict == expected, "{replicas} gives {verdict}, not {expected}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_dashboard_explains_keys_nodes_and_splits_in_korean() -> Result<()> {
    let cluster = Cluster::start_with(3, moim_e2e::Server::long_timeouts)?;
    cluster.moim(&["namespace", "create", "carts", "conflict=siblings"])?.successful()?;
    cluster
        .moim(&["namespace", "create", "locks", "mode=consistent", "slots=one"])?
        .successful()?;
    for value in ["x", "y", "z"] {
        ensure!(cluster.put(1, "/v1/kv/carts/cart", value)?.status == 204);
    }
    cluster.redis(1)?.expect(&["CONFIG", "SET", "slowlog-log-slower-than", "0"])?;
    cluster.redis(2)?.expect(&[vec!["RPUSH", "queue"], vec!["a-waiting-job"; 2_000]].concat())?;
    cluster.redis(1)?.expect(&["SET", "other", "1"])?;
    let browser = Browser::start(&cluster)?;
    browser.open(&format!("http://{}/?lang=ko#/key/carts/cart", cluster.addresses(1).http))?;
    browser.await_text("select", &["locks"])?;
    browser.await_text("#siblings pre", &["z"])?;
    ensure!(browser.texts("option:checked")? == ["carts"]);
    let dots = std::collections::BTreeSet::from_iter(browser.texts("#siblings code")?);
    ensure!(dots.len() == 3, "{dots:?}");

    browser.show("key/0")?;
    browser.press("#keys input", &format!("que{ENTER}"))?;
    wait_until("only the matching key is listed", || Ok(browser.texts("#keys a")? == ["queue"]))?;
    browser.show("key/0/queue")?;
    browser.press("#elements button", ENTER)?;
    browser.await_text("#elements", &["원소 2,000개", "a-waiting-job"])?;
    browser.show(&format!("node/{}", cluster.node_id(2)?))?;
    browser.await_text("#slow tr", &["RPUSH"])?;
    browser.await_text("#memory .legend", &["MiB"])?;
    browser.ensure_accessible()?;

    cluster.cut(3)?;
    browser.show("overview")?;
    browser.await_text(
        "main > section:first-of-type",
        &["네트워크가 분단되었습니다", &short_name(&cluster, 3)?],
    )?;
    browser.await_text("#findings li", &["노드 3개 중 자신을 포함해 1개에만"])?;
    ensure!(browser.texts("#findings [lang=en]")?.is_empty(), "a finding is not translated");
    browser.resize(375, 800)?;
    browser.ensure_accessible()?;
    browser.show("nodes")?;
    browser.await_text("#ring .mark", &["×"])?;
    browser.ensure_accessible()?;
    browser.ensure_no_errors()
}

/// The name under which the page shows a server's node.
fn short_name(cluster: &Cluster, server: u16) -> Result<String> {
    Ok(cluster.node_id(server)?[..8].to_owned())
}

fn open_with_history(cluster: &Cluster, browser: &Browser) -> Result<()> {
    let first = eventually("the servers have a history of writes", || {
        let history = cluster.json(1, "/v1/cluster/history")?;
        let points = history["points"].as_array().context("no points")?;
        let is_busy = |point: &&Value| point["writes"].as_f64() > Some(0.0) && point["nodes"] == 4;
        ensure!(points.iter().filter(is_busy).count() >= 2, "{history}");
        Ok(points[0]["time_ms"].to_string())
    })?;
    browser.open(&format!("http://default:{PASSWORD}@{}/?lang=en", cluster.addresses(1).http))?;
    browser.await_text("#tile-nodes", &["4 of 4"])?;

    step!("the charts begin before the page was opened");
    let script = "return new Date(Number(arguments[0])).toTimeString().slice(0, 8)";
    let time = browser.run(script, &[&first])?;
    eventually("the Home key moves the cursor to the first point", || {
        browser.press("#throughput .chart[tabindex]", HOME)?;
        let shown = browser.texts("#throughput .aside")?;
        ensure!(time == shown[0], "the cursor is at {shown:?}, not at {time}");
        Ok(())
    })
}

fn hints(browser: &Browser) -> Result<u32> {
    let texts = browser.texts("#tile-hints")?;
    Ok(texts.first().context("no tile")?.replace(',', "").parse()?)
}

fn await_more_hints(browser: &Browser, than: u32) -> Result<u32> {
    eventually(&format!("the page shows more than {than} hints"), || {
        let hints = hints(browser)?;
        ensure!(hints > than, "it shows {hints}");
        Ok(hints)
    })
}

fn watch_a_failure(cluster: &Cluster, browser: &Browser) -> Result<()> {
    let name = short_name(cluster, 4)?;
    cluster.kill(&[4])?;
    browser.await_text("#tile-nodes", &["3 of 4"])?;
    let some = await_more_hints(browser, 0)?;
    let more = await_more_hints(browser, some)?;
    step!("the hints grew from {some} to {more}");
    browser.await_text("#findings li", &["A node is down", &name, "Start the server"])?;
    browser.await_text("#events tr", &["The node is down", &name])?;
    browser.ensure_accessible()?;
    browser.show("nodes")?;
    browser.await_text("#list tr", &[&name, "Down"])?;
    browser.ensure_accessible()?;

    cluster.restart(&[4])?;
    browser.await_text("#list tr", &[&name, "Up"])?;
    browser.show("overview")?;
    eventually("the hints drain", || {
        let hints = hints(browser)?;
        ensure!(hints == 0, "the page shows {hints}");
        Ok(())
    })?;
    browser.press("#events .choice button:nth-child(2)", ENTER)?;
    browser.await_text("#events tr", &["The node is up again", &name])?;
    browser.await_text("#verdict", &["Healthy"])
}

fn watch_a_join(cluster: &Cluster, browser: &Browser) -> Result<()> {
    browser.show("nodes")?;
    cluster.launch(5)?;
    wait_until("data moves", || Ok(cluster.ring_change(1)?["stage"] == "moving"))?;
    cluster.post(5, "/v1/dev/slow-disk?commit=500ms")?;
    let name = short_name(cluster, 5)?;
    browser.await_text("#change", &["4 → 5 members", &name, "Joining"])?;
    browser.await_text("#ring", &[&name, "0% → ", "get a new first owner"])?;
    cluster.slow_disks("")?;
    cluster.await_stable_ring(&[1, 5], 5)?;
    browser.await_text("#list tr", &[&name, "Up"])?;
    wait_until("the ring change disappears", || Ok(browser.texts("#change")?.is_empty()))?;
    browser.show("overview")?;
    browser.await_text("#events tr", &["The node has joined", &name])?;
    browser.await_text("#tile-nodes", &["5 of 5"])
}

fn inspect_siblings(cluster: &Cluster, browser: &Browser) -> Result<()> {
    // Both namespaces have three copies, so they have the same owners.
    let owners = cluster.owners("cart")?;
    let cut = *owners.iter().find(|&&owner| owner != 1).context("no other owner")?;
    cluster.cut(cut)?;
    cluster.await_connected(&[cut], 1)?;
    for (server, value) in [(1, "milk"), (cut, "eggs")] {
        let response = cluster.put(server, "/v1/kv/carts/cart?w=ONE", value)?;
        ensure!(response.status == 204, "{}", response.text());
    }
    browser.show("nodes")?;
    browser.await_text("#list tr", &[&short_name(cluster, cut)?, "Cut off"])?;
    browser.show("key/carts/cart")?;
    browser.await_text("#agreement", &["Some replicas did not answer"])?;
    browser.await_text("#replicas li", &["milk", "Version vector"])?;
    ensure!(browser.texts("#siblings")?.is_empty(), "the other side's value is not visible yet");

    cluster.heal()?;
    browser.await_text("#agreement", &["Replicas agree"])?;
    let mut siblings = browser.texts("#siblings pre")?;
    siblings.sort();
    ensure!(siblings == ["eggs", "milk"], "{siblings:?}");
    browser.await_text("#replicas .vector", &[&short_name(cluster, cut)?])
}

fn inspect_odd_keys(cluster: &Cluster, browser: &Browser) -> Result<()> {
    let huge = "x".repeat(500_000);
    // Each case has a key, the way to type and show it, a value, and the way to show that.
    let cases: [(&[u8], &str, &[u8], &str); 5] = [
        (HOSTILE.as_bytes(), HOSTILE, HOSTILE.as_bytes(), HOSTILE),
        (b"a/\xff\0%41?#", r"a/\xff\x00%41?#", b"\x89PNG\r", r"\x89PNG\x0d"),
        (b"\xe2\x80\xaegpj.exe", r"\xe2\x80\xaegpj.exe", "שלום 안녕".as_bytes(), "שלום 안녕"),
        (b"..", "..", b"up", "up"),
        (b"huge", "huge", huge.as_bytes(), &huge[..4_096]),
    ];
    browser.show("key/0")?;
    browser.await_text("#keys a", &[":"])?;
    for (key, typed, value, shown) in cases {
        ensure!(cluster.redis(1)?.call(&[b"SET", key, value])?.is_ok(), "SET {typed}");
        browser.clear(KEY_FIELD)?;
        browser.press(KEY_FIELD, &format!("{typed}{ENTER}"))?;
        eventually("the page shows the key and three copies of its value", || {
            let (name, values) = (browser.texts("#key-name")?, browser.texts("#replicas pre")?);
            ensure!(name == [typed] && values == [shown; 3], "{name:?} has {values:?}");
            Ok(())
        })?;
        ensure_nothing_was_injected(browser)?;
    }

    cluster.redis(1)?.expect(&["HSET", "profile", HOSTILE, "kim"])?;
    browser.show("key/0/profile")?;
    browser.await_text("#replicas .elements tr", &[HOSTILE, "kim"])?;
    ensure_nothing_was_injected(browser)?;

    browser.show("namespaces")?;
    let mut connection = cluster.redis(1)?;
    eventually("the hostile key is a hot key", || {
        (0..50).try_for_each(|_| connection.expect(&["GET", HOSTILE]).map(drop))?;
        let keys = browser.texts("#hot a")?;
        ensure!(keys.iter().any(|key| key == HOSTILE), "the hot keys are {keys:?}");
        Ok(())
    })?;
    ensure_nothing_was_injected(browser)
}

fn ensure_nothing_was_injected(browser: &Browser) -> Result<()> {
    let is_injected =
        browser.run("return document.images.length > 0 || 'injected' in window", &[])?;
    ensure!(is_injected == false, "a key or a value became HTML");
    Ok(())
}

/// Checks every view in English and light on a laptop, and then in Korean and dark on a phone.
fn switch_language_and_theme(browser: &Browser) -> Result<()> {
    let check_views = |views: [(&str, &str, &str); 4]| {
        views.into_iter().try_for_each(|(view, selector, text)| {
            browser.show(view)?;
            browser.await_text(selector, &[text])?;
            browser.ensure_accessible()
        })
    };
    check_views([
        ("overview", "#throughput h2", "Throughput"),
        ("nodes", "#ring table", "Share of all copies"),
        ("namespaces", "#list table", "Last write wins"),
        ("key/carts/cart", "#siblings h2", "Siblings"),
    ])?;
    browser.press("#language", ENTER)?;
    browser.press("#theme", ENTER)?;
    browser.await_text("html[lang=ko][data-theme=dark] nav", &["개요", "키 검사기"])?;
    browser.resize(375, 800)?;
    check_views([
        ("overview", "#throughput h2", "처리량"),
        ("nodes", "#ring table", "전체 복제본 중 비중"),
        ("namespaces", "#list table", "마지막 쓰기 우선"),
        ("key/carts/cart", "#siblings h2", "형제 값"),
    ])?;
    step!("both choices outlast a reload");
    browser.run("window.isOld = true; location.reload()", &[])?;
    eventually("the page has reloaded", || {
        ensure!(browser.run("return 'isOld' in window", &[])? == false, "not yet");
        Ok(())
    })?;
    browser.await_text("html[lang=ko][data-theme=dark] #siblings", &["형제 값"])
}
