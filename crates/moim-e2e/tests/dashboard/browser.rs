//! Controls headless Chromium with the W3C `WebDriver` protocol.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::{Cluster, eventually, http, needs, step, wait_until};
use serde_json::{Value, json};

/// Without most of these flags, Chromium would contact Google's servers.
const FLAGS: [&str; 9] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

/// The most times that a page is loaded again after an aborted request.
const LOADS_MAX: u32 = 5;

/// The name under which the protocol returns the id of an element.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// The protocol's codes for keys.
pub(crate) const ENTER: &str = "\u{e007}";
pub(crate) const HOME: &str = "\u{e011}";
pub(crate) const DOWN: &str = "\u{e015}";

/// One window of Chromium. Dropping it closes the browser.
pub(crate) struct Browser {
    address: SocketAddr,
    session: String,
    /// The address of Chromium's own debugging protocol.
    debugger: String,
    axe: String,
    _driver: Background,
}

impl Browser {
    pub(crate) fn start(cluster: &Cluster) -> Result<Self> {
        Self::trusting(cluster, "")
    }

    /// Starts a browser that also trusts the certificate authorities in this PEM text.
    pub(crate) fn trusting(cluster: &Cluster, pem: &str) -> Result<Self> {
        needs::program("chromedriver")?;
        let axe = needs::node_modules(&["axe-core@4.14.2"])?.join("axe-core/axe.min.js");
        let driver = Background::start(cluster.command("chromedriver").arg("--port=0"))?;
        let address = eventually("chromedriver prints its port", || {
            let output = driver.stdout()?;
            let (_, rest) = output.split_once("successfully on port ").context("no port yet")?;
            let (port, _) = rest.split_once('.').context("the line is incomplete")?;
            Ok(SocketAddr::from(([127, 0, 0, 1], port.parse()?)))
        })?;
        let mut flags = FLAGS.map(str::to_owned).to_vec();
        flags.push(format!("--user-data-dir={}", cluster.root().join("chromium").display()));
        // Chromium refuses to run as root with its sandbox.
        flags.extend(needs::root().is_ok().then(|| "--no-sandbox".to_owned()));
        let blocks = pem.split("-----").skip(2).step_by(4);
        let authorities: Vec<_> = blocks.map(|block| block.replace('\n', "")).collect();
        let preferences = json!({ "certificates": { "ca_certificates": authorities } });
        let capabilities = json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "args": flags, "prefs": preferences },
            "goog:loggingPrefs": { "browser": "SEVERE" },
            "timeouts": { "script": 80_000 },
        } } });
        let session = call(address, "POST", "/session", &capabilities)?;
        let debugger = session["capabilities"]["goog:chromeOptions"]["debuggerAddress"].as_str();
        let debugger = debugger.context("no debugger address")?.to_owned();
        let session = session["sessionId"].as_str().context("no session id")?.to_owned();
        let browser =
            Self { address, session, debugger, axe: fs::read_to_string(axe)?, _driver: driver };
        browser.resize(1_366, 900)?;
        Ok(browser)
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        call(self.address, "POST", &format!("/session/{}/{path}", self.session), body)
    }

    pub(crate) fn open(&self, url: &str) -> Result<()> {
        self.post("url", &json!({ "url": url }))?;
        // Chromium aborts its requests when another scenario adds or removes a network interface.
        let is_aborted = |it: &Value| it["message"].to_string().contains("ERR_NETWORK_CHANGED");
        for _ in 0..LOADS_MAX {
            if !self.take_network_errors()?.iter().any(is_aborted) {
                break;
            }
            self.post("refresh", &json!({}))?;
        }
        Ok(())
    }

    /// Goes to a view of the dashboard, such as `key/0/name`.
    pub(crate) fn show(&self, view: &str) -> Result<()> {
        self.run("location.hash = arguments[0]", &[&format!("#/{view}")]).map(drop)
    }

    /// Answers the next password prompts with these `NAME:PASSWORD` pairs. The program prints a line for each prompt.
    pub(crate) fn answer_prompts(&self, cluster: &Cluster, logins: &[&str]) -> Result<Background> {
        let mut node = cluster.command("node");
        node.env("NODE_PATH", needs::node_modules(&["ws@8.23.4"])?);
        node.arg(needs::client_file("password_prompt.js")).arg(&self.debugger).args(logins);
        let mut program = Background::start(&mut node)?;
        wait_until("the prompts are watched", || {
            program.ensure_running()?;
            Ok(program.stdout()?.contains("ready"))
        })?;
        Ok(program)
    }

    /// Sets the size of the page. A window cannot be as narrow as a phone, so the size is emulated.
    pub(crate) fn resize(&self, width: u32, height: u32) -> Result<()> {
        let params =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": params });
        self.post("goog/cdp/execute", &command).map(drop)
    }

    /// Runs the body of a function in the page, and waits for its result.
    pub(crate) fn run(&self, script: &str, arguments: &[&str]) -> Result<Value> {
        self.post("execute/sync", &json!({ "script": script, "args": arguments }))
    }

    /// Stops the clock by which the page repeats its requests, so that a scenario need not measure time.
    pub(crate) fn stop_clock(&self) -> Result<()> {
        self.run("window.now = performance.now(); performance.now = () => window.now", &[])
            .map(drop)
    }

    /// Advances that clock once no request is running. A later response would count its pause from the new time.
    pub(crate) fn advance_clock(&self, by: Duration) -> Result<()> {
        let script = "return import('/dashboard/core/api.js').then(({ isLoading }) =>
            !isLoading() && Boolean(window.now += Number(arguments[0])))";
        let by_ms = by.as_millis().to_string();
        wait_until("the page's clock advances", || Ok(self.run(script, &[&by_ms])? == true))
    }

    /// The texts of all elements that match a selector.
    pub(crate) fn texts(&self, selector: &str) -> Result<Vec<String>> {
        let script =
            "return [...document.querySelectorAll(arguments[0])].map((it) => it.textContent)";
        Ok(serde_json::from_value(self.run(script, &[selector])?)?)
    }

    /// Waits until an element that matches the selector contains all `parts`.
    pub(crate) fn await_text(&self, selector: &str, parts: &[&str]) -> Result<()> {
        eventually(&format!("{selector} shows {parts:?}"), || {
            let texts = self.texts(selector)?;
            let has_all = |text: &String| parts.iter().all(|part| text.contains(part));
            ensure!(texts.iter().any(has_all), "the page has {texts:?}");
            Ok(())
        })?;
        step!("{selector} shows {parts:?}");
        Ok(())
    }

    /// Waits until the elements that match a selector have exactly these texts.
    pub(crate) fn await_texts(&self, selector: &str, expected: &[&str]) -> Result<()> {
        eventually(&format!("{selector} shows exactly {expected:?}"), || {
            let texts = self.texts(selector)?;
            ensure!(texts == expected, "the page has {texts:?}");
            Ok(())
        })
    }

    /// Focuses an element and presses keys.
    pub(crate) fn press(&self, selector: &str, keys: &str) -> Result<()> {
        let element = self.element(selector)?;
        self.post(&format!("element/{element}/value"), &json!({ "text": keys })).map(drop)
    }

    /// Empties a text field.
    pub(crate) fn clear(&self, selector: &str) -> Result<()> {
        self.post(&format!("element/{}/clear", self.element(selector)?), &json!({})).map(drop)
    }

    fn element(&self, selector: &str) -> Result<String> {
        let query = json!({ "using": "css selector", "value": selector });
        let found = eventually(&format!("{selector} exists"), || self.post("element", &query))?;
        Ok(found[ELEMENT].as_str().context("no element id")?.to_owned())
    }

    /// Fails if axe-core finds a violation of any severity, or if the page scrolls sideways.
    pub(crate) fn ensure_accessible(&self) -> Result<()> {
        if self.run("return 'axe' in window", &[])? == false {
            self.run(&self.axe, &[])?;
        }
        // Preloading would fetch the style sheets, which axe-core looks for at the wrong addresses.
        let script = "return axe.run({ preload: false }).then(({ violations }) => violations.map(
            (it) => [it.id, it.impact, it.nodes.map((node) => node.html + node.failureSummary)]))";
        let violations = self.run(script, &[])?;
        ensure!(violations == json!([]), "axe-core found {violations:#}");
        let script =
            "const root = document.documentElement; return root.scrollWidth - root.clientWidth";
        let excess = self.run(script, &[])?;
        ensure!(excess == 0, "the page is {excess} pixels wider than the window");
        Ok(())
    }

    /// Fails if a script has thrown an error or has violated the content security policy.
    pub(crate) fn ensure_no_errors(&self) -> Result<()> {
        // Requests do fail while a scenario kills and cuts servers.
        self.take_network_errors().map(drop)
    }

    /// Empties the browser's log, and returns the failed requests. Fails if it has any other error.
    fn take_network_errors(&self) -> Result<Vec<Value>> {
        let log: Vec<Value> =
            serde_json::from_value(self.post("se/log", &json!({ "type": "browser" }))?)?;
        let (failed, errors): (Vec<_>, Vec<_>) =
            log.into_iter().partition(|it| it["source"] == "network");
        ensure!(errors.is_empty(), "the browser logged {errors:#?}");
        Ok(failed)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        drop(call(self.address, "DELETE", &format!("/session/{}", self.session), &json!({})));
    }
}

fn call(address: SocketAddr, method: &str, path: &str, body: &Value) -> Result<Value> {
    let headers = [("Content-Type", "application/json")];
    let response = http::request(address, method, path, &headers, body.to_string().as_bytes())?;
    let value = response.json()?["value"].take();
    ensure!(response.status == 200, "{method} {path}: {}", value["message"]);
    Ok(value)
}
