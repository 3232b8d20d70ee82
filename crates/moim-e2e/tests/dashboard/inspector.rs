//! Inspects collections and cut values, and pages through the keys of a namespace.

use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Server, eventually};

use crate::dashboard::browser::{Browser, DOWN, ENTER};
use crate::dashboard::traffic::Pipeline;

/// Noon on 15 June 2100, which is in that year in every time zone.
const DEADLINE_S: &str = "4116744000";

#[test]
#[ignore = "long"]
fn the_inspector_shows_whole_and_current_facts() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let browser = Browser::start(&cluster)?;
    browser.open(&format!("http://{}/?lang=en", cluster.addresses(1).http))?;
    inspect_collections(&cluster, &browser)?;
    inspect_a_cut_string(&cluster, &browser)?;
    list_keys(&cluster, &browser)?;

    browser.press("#language", ENTER)?;
    browser.show("key/repair/k")?;
    browser.await_text(
        "main > .empty",
        &["'repair' 네임스페이스가 없습니다", "목록을 볼 수 있습니다"],
    )?;
    browser.press("#language", ENTER)?;
    follow_a_large_list(&cluster, &browser)?;
    browser.ensure_no_errors()
}

/// A small collection is in the replica's card. A large one needs a read, and must look the same.
fn inspect_collections(cluster: &Cluster, browser: &Browser) -> Result<()> {
    for (letters, panel, size) in [(1_024, "#replicas", "3 KiB"), (10_240, "#elements", "30 KiB")] {
        let (hash, zset, long) =
            (format!("h{letters}"), format!("z{letters}"), "한".repeat(letters));
        cluster.call(1, &["HSET", &hash, "brief", "1", "lasting", &long])?;
        cluster.call(1, &["HEXPIREAT", &hash, DEADLINE_S, "FIELDS", "1", "brief"])?;
        cluster.call(1, &["ZADD", &zset, "1.5", "kim", "2", &long])?;
        let cut = format!("{}… ({size})", "한".repeat(85));
        let inspect = |key: &str, headings: &[&str]| {
            browser.show(&format!("key/0/{key}"))?;
            browser.await_texts("#key-name", &[key])?;
            if panel == "#elements" {
                browser.press("#elements button", ENTER)?;
            }
            browser.await_texts(&format!("{panel} th"), headings)?;
            browser.ensure_accessible()
        };
        inspect(&hash, &["Field", "Value", "Expires"])?;
        browser.await_text(&format!("{panel} tr"), &["brief", "2100"])?;
        browser.await_text(&format!("{panel} tr"), &[&format!("lasting{cut}–")])?;
        inspect(&zset, &["Member", "Score"])?;
        browser.await_texts(&format!("{panel} td"), &["kim", "1.5", &cut, "2"])?;
    }
    Ok(())
}

fn inspect_a_cut_string(cluster: &Cluster, browser: &Browser) -> Result<()> {
    cluster.call(1, &["SET", "korean", &"한".repeat(2_000)])?;
    browser.show("key/0/korean")?;
    browser.await_texts("#replicas pre", &[&"한".repeat(4_096 / 3)])
}

fn list_keys(cluster: &Cluster, browser: &Browser) -> Result<()> {
    let writes = Pipeline::new((0..40).map(|at| format!("SET other:{at} v")));
    writes.between("SELECT 1", "SELECT 0").send(&mut cluster.redis(1)?)?;
    browser.show("key/0")?;
    browser.await_text("#keys a", &["korean"])?;
    browser.await_text("select", &["15"])?;
    browser.press("select", DOWN)?;
    let page_without = |seen: &[String]| {
        eventually("the list has other keys of database 1", || {
            let keys = browser.texts("#keys a")?;
            let is_new = |key: &String| key.starts_with("other:") && !seen.contains(key);
            ensure!(!keys.is_empty() && keys.iter().all(is_new), "it has {keys:?}");
            Ok(keys)
        })
    };
    let first = page_without(&[])?;
    ensure!(browser.texts("select:focus")?.len() == 1, "the choice has lost the focus");
    browser.press(".pages button:last-child", ENTER)?;
    let second = page_without(&first)?;
    browser.ensure_accessible()?;
    browser.press(".pages button:first-child", ENTER)?;
    page_without(&second)?;

    // The choice follows the address too.
    for namespace in ["0", "1"] {
        browser.show(&format!("key/{namespace}"))?;
        browser.await_texts("option:checked", &[namespace])?;
    }
    Ok(())
}

fn follow_a_large_list(cluster: &Cluster, browser: &Browser) -> Result<()> {
    cluster.call(1, &[vec!["RPUSH", "queue"], vec!["an-old-job"; 5_000]].concat())?;
    browser.show("key/0/queue")?;
    browser.press("#elements button", ENTER)?;
    browser.await_text("#elements", &["5,000 elements"])?;
    browser.stop_clock()?;
    cluster.call(1, &["LPUSH", "queue", "a-new-job"])?;
    browser.advance_clock(Duration::from_secs(5))?;
    browser.await_text("#elements", &["5,001 elements", "a-new-job"])
}
