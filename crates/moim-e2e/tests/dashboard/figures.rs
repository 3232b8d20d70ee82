//! Compares the page's rates, counts and times with what has happened.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Server, eventually, wait_until};

use crate::dashboard::browser::{Browser, ENTER};
use crate::dashboard::traffic::{self, Pipeline, is_near};

const OWN_STATE: &str = "#list tr:has(td:first-child small + small) td:nth-child(2)";

#[test]
#[ignore = "long"]
fn the_figures_are_true_and_old_ones_look_old() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let browser = Browser::start(&cluster)?;
    browser.open(&format!("http://{}/?lang=en", cluster.addresses(1).http))?;
    count_requests(&cluster, &browser)?;
    count_keys(&cluster, &browser)?;
    time_the_states(&cluster, &browser)?;
    lose_the_serving_node(&cluster, &browser)?;
    browser.ensure_no_errors()
}

/// The number at the beginning of the first element that matches.
fn number(browser: &Browser, selector: &str) -> Result<f64> {
    let texts = browser.texts(selector)?;
    let word = texts.first().and_then(|text| text.split(' ').next());
    Ok(word.with_context(|| format!("no {selector}"))?.replace(',', "").parse()?)
}

/// Database 0 has more busy keys than the list has rows.
fn count_requests(cluster: &Cluster, browser: &Browser) -> Result<()> {
    let reads = || Pipeline::new((0..20).map(|at| format!("GET user:{at}")));
    let pipelines = [
        Pipeline::new(vec!["INCR pageviews".to_owned(); 20]),
        reads(),
        reads(),
        Pipeline::new(["GET quiet".to_owned()]).between("SELECT 1", "SELECT 0"),
    ];
    traffic::repeat_until(cluster.redis(2)?, &pipelines, 610, |sent| {
        let shown = number(browser, "#tile-requests")?;
        ensure!(is_near(shown, sent), "the page has {shown} requests a second instead of {sent}");
        Ok(())
    })?;
    browser.show("namespaces")?;
    browser.await_texts("#hot tr:first-child .key", &["pageviews"])?;
    browser.press("#hot .more", ENTER)?;
    browser.await_text("#hot a[href='#/key/1/quiet']", &["quiet"])
}

fn count_keys(cluster: &Cluster, browser: &Browser) -> Result<()> {
    let writes = Pipeline::new((0..40).map(|at| format!("SET key:{at} v")));
    writes.between("SELECT 1", "SELECT 0").send(&mut cluster.redis(2)?)?;
    browser.show("overview")?;
    // Database 0 has the key `pageviews`.
    browser.await_texts("#tile-keys", &["41"])
}

/// The node has been up for over 20 seconds, so its uptime would be too long for both states.
fn time_the_states(cluster: &Cluster, browser: &Browser) -> Result<()> {
    let await_state = |state: &str, change: &dyn Fn() -> Result<()>| {
        let began = Instant::now();
        change()?;
        browser.await_text(OWN_STATE, &[state])?;
        let seconds = eventually("the state is a few seconds old", || {
            let seconds = number(browser, &format!("{OWN_STATE} small"))?;
            ensure!(seconds >= 3.0, "it is {seconds} s old");
            Ok(seconds)
        })?;
        let passed = began.elapsed() + Duration::from_secs(1);
        ensure!(seconds <= passed.as_secs_f64(), "{state} for {seconds} s after {passed:?}");
        Ok(())
    };
    browser.show("nodes")?;
    await_state("Not ready", &|| cluster.cut(1))?;
    await_state("Up", &|| cluster.heal())
}

fn lose_the_serving_node(cluster: &Cluster, browser: &Browser) -> Result<()> {
    let is_grey = || {
        let filter =
            browser.run("return getComputedStyle(document.querySelector('main')).filter", &[])?;
        anyhow::Ok(filter == "grayscale(1)")
    };
    browser.show("overview")?;
    browser.await_text("#findings .summary", &["No problems found"])?;
    cluster.kill(&[1])?;
    browser.await_text("#findings .summary", &["The figures are from"])?;
    ensure!(is_grey()?, "the old figures have their colours");
    browser.ensure_accessible()?;

    browser.show("nodes")?;
    browser.await_texts("#ring .empty", &["The request failed."])?;
    browser.stop_clock()?;
    cluster.restart(&[1])?;
    browser.advance_clock(Duration::from_secs(5))?;
    browser.await_text("#ring table", &["Share of all copies"])?;
    wait_until("the figures have their colours again", || Ok(!is_grey()?))
}
