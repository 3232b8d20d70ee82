//! Scripts of requests and replies, in `tests/resp/*.txt`: whole conversations over a real socket, against the staged node.
//!
//! A case begins with `## its name` and a store of its own. A line is `request → reply`; several requests that are sent
//! in one write are separated by ` ;; `, and so are their replies. Replies are shown as `+simple`, `-error`, `:integer`,
//! `"bulk"`, `nil` (`nil*` for the null array of RESP2, `_` for null of RESP3), `[array]`, `~[set]`, `{map}`, `>[push]`,
//! `,double`, `#boolean`, `=verbatim`, `<silence>` and `<closed>`; `…` stands for anything. Lines that begin with `@`
//! steer the runner (see [`Runner::steer`]), those with `raw` send bytes as they are.
//!
//! Cases without `@` lines or `moim` in their name are about Redis alone. They also run against a plain node, and, in an
//! ignored test that is told `REDIS=127.0.0.1:6379`, against a real Redis, whose data it deletes.
//!
//! The cases in `tests/users/*.txt` change the cluster record, so they run only against a plain node and a real Redis.
//!
//! `UPDATE=1 cargo test` writes the actual replies into the files. Review them before you commit.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;

use moim_protocol::status::PeerState;
use moim_runtime::config::PlainPortMode;
use moim_runtime::identity::PasswordDigest;

use super::harness::{Client, Ports, encode, lone_boot, on_loop, start_node, words};
use super::staged::StagedNode;
use crate::{RedisServer, RespSettings};

const SEPARATOR: &str = " ;; ";
const ARROW: &str = " → ";
const ANYTHING: char = '…';

/// The server on which a case runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Against {
    Staged,
    Node,
    Redis(SocketAddr),
}

/// The server under test.
enum Server {
    Staged(Rc<StagedNode>, RespSettings),
    Node(RespSettings),
    Redis(SocketAddr),
}

/// One case at work.
struct Runner {
    server: Server,
    addresses: BTreeMap<&'static str, SocketAddr>,
    clients: BTreeMap<String, Client>,
    current: String,
    port: &'static str,
}

impl Runner {
    async fn new(against: Against) -> Self {
        let settings = RespSettings { login_delay_ms: 1, ..RespSettings::default() };
        let server = match against {
            Against::Staged => Server::Staged(StagedNode::start().await, settings),
            Against::Node => Server::Node(settings),
            Against::Redis(address) => Server::Redis(address),
        };
        let (addresses, clients) = (BTreeMap::new(), BTreeMap::new());
        Self { server, addresses, clients, current: "a".to_owned(), port: "plain" }
    }

    /// `@as NAME`, `@port plain|cluster` (of new connections), `@advance MS`, `@peer 2|3 up|silent|down`,
    /// `@ring VERSION`, `@founding`, `@filling`, `@setting NAME=VALUE` (before the first request).
    fn steer(&mut self, words: &[&str]) {
        match (words, &mut self.server) {
            (["as", name], _) => return (*name).clone_into(&mut self.current),
            (["setting", setting], Server::Node(settings)) => return set(settings, setting),
            _ => {}
        }
        let Server::Staged(staged, settings) = &mut self.server else { return };
        match words {
            ["port", "plain"] => self.port = "plain",
            ["port", "cluster"] => self.port = "cluster",
            ["advance", ms] => staged.advance(ms.parse().unwrap()),
            ["peer", number, state] => {
                let state = match *state {
                    "up" => PeerState::Up,
                    "silent" => PeerState::Silent,
                    _ => PeerState::Unreachable,
                };
                staged.set_peer(number.parse().unwrap(), state);
            }
            ["ring", version] => staged.set_ring_version(version.parse().unwrap()),
            ["founding"] => staged.set_ready(false),
            ["filling"] => staged.fill(),
            ["setting", setting] => set(settings, setting),
            other => panic!("no such line: @{}", other.join(" ")),
        }
    }

    async fn listen(&mut self) {
        if !self.addresses.is_empty() {
            return;
        }
        let ports = match &self.server {
            Server::Redis(address) => {
                self.addresses.insert("plain", *address);
                return;
            }
            Server::Node(settings) => {
                let mut boot = lone_boot();
                // A script with many rounds must also finish on a busy machine.
                boot.options.request_timeout_ms = 30_000;
                Ports::of(RedisServer::new(start_node(boot).await, settings.clone())).await
            }
            Server::Staged(staged, settings) => Ports::of_staged(staged, settings.clone()).await,
        };
        self.addresses = BTreeMap::from([("plain", ports.plain), ("cluster", ports.cluster)]);
    }

    async fn client(&mut self) -> &mut Client {
        self.listen().await;
        let address = self.addresses[self.port];
        if !self.clients.contains_key(&self.current) {
            let mut client = Client::connect(address).await;
            if matches!(self.server, Server::Redis(_)) && self.clients.is_empty() {
                client.ask(&["FLUSHALL", "ACL DELUSER app other", "ACL LOG RESET"]).await;
            }
            self.clients.insert(self.current.clone(), client);
        }
        self.clients.get_mut(&self.current).unwrap()
    }

    /// Sends the requests of a line and returns the replies.
    async fn ask(&mut self, requests: &str, replies: &str) -> String {
        let bytes = match requests.strip_prefix("raw ") {
            Some(text) => words(text).concat(),
            None => requests.split(SEPARATOR).flat_map(encode).collect(),
        };
        let parts = replies.split(SEPARATOR).filter(|part| *part != "<silence>").count();
        let wanted = if replies.is_empty() { requests.split(SEPARATOR).count() } else { parts };
        let mut answers = self.client().await.say(&bytes, wanted).await;
        if answers.is_empty() {
            answers.push("<silence>".to_owned());
        }
        answers.join(SEPARATOR)
    }
}

fn set(settings: &mut RespSettings, setting: &str) {
    let (name, value) = setting.split_once('=').unwrap();
    let number = || value.parse().unwrap();
    match name {
        "password" => settings.password = Some(PasswordDigest::of(value.as_bytes())),
        "has_peer_secret" => settings.has_peer_secret = value.parse().unwrap(),
        "plain_port_mode" if value == "standalone" => {
            settings.plain_port_mode = PlainPortMode::Standalone;
        }
        "clients_max" => settings.clients_max = number(),
        "pipeline_max" => settings.pipeline_max = number(),
        "bulk_bytes_max" => settings.bulk_bytes_max = number(),
        "query_bytes_max" => settings.query_bytes_max = number(),
        "output_bytes_max" => settings.output_bytes_max = number(),
        "output_bytes_soft" => settings.output_bytes_soft = number(),
        "transaction_bytes_max" => settings.transaction_bytes_max = number(),
        "unfinished_timeout_ms" => settings.unfinished_timeout_ms = value.parse().unwrap(),
        "long_timeout_ms" => settings.long_timeout_ms = value.parse().unwrap(),
        "login_timeout_ms" => settings.login_timeout_ms = value.parse().unwrap(),
        _ => panic!("no such setting: {name}"),
    }
}

/// Whether a reply matches the expected text, in which `…` matches anything.
fn fits(expected: &str, answer: &str) -> bool {
    let Some((first, mut parts)) = expected.split_once(ANYTHING) else { return expected == answer };
    let Some(mut rest) = answer.strip_prefix(first) else { return false };
    while let Some((part, others)) = parts.split_once(ANYTHING) {
        let Some(at) = rest.find(part) else { return false };
        (rest, parts) = (&rest[at + part.len()..], others);
    }
    rest.ends_with(parts)
}

/// Runs the lines of one case; gives the lines as they should have been.
async fn run_case(name: &str, lines: &[&str], against: Against) -> (Vec<String>, Vec<String>) {
    let mut runner = Runner::new(against).await;
    let (mut actual, mut wrong) = (Vec::new(), Vec::new());
    for text in lines {
        if text.is_empty() || text.starts_with("# ") {
            actual.push((*text).to_owned());
        } else if let Some(words) = text.strip_prefix('@') {
            runner.steer(&words.split(' ').collect::<Vec<_>>());
            actual.push((*text).to_owned());
        } else {
            let (request, expected) =
                text.split_once(ARROW).unwrap_or_else(|| (text.trim_end_matches(" →"), ""));
            let answer = runner.ask(request, expected).await;
            if fits(expected, &answer) {
                actual.push((*text).to_owned());
            } else {
                wrong.push(format!(
                    "{name}\n  {request}\n    expected {expected}\n    answered {answer}"
                ));
                actual.push(format!("{request}{ARROW}{answer}"));
            }
        }
    }
    (actual, wrong)
}

/// Splits a file into its preamble and its cases, each with a name and lines.
fn cases(text: &str) -> (Vec<&str>, Vec<(&str, Vec<&str>)>) {
    let (mut head, mut cases) = (Vec::new(), Vec::<(&str, Vec<&str>)>::new());
    for line in text.lines() {
        match (line.strip_prefix("## "), cases.last_mut()) {
            (Some(name), _) => cases.push((name, Vec::new())),
            (None, Some((_, lines))) => lines.push(line),
            (None, None) => head.push(line),
        }
    }
    (head, cases)
}

fn files(directory: &str) -> Vec<PathBuf> {
    let directory = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests").join(directory);
    let mut files: Vec<_> =
        std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

#[test]
fn scripts_are_answered_as_written() {
    let update = std::env::var_os("UPDATE").is_some();
    let mut failures = Vec::new();
    for file in files("resp") {
        let text = std::fs::read_to_string(&file).unwrap();
        let (head, cases) = cases(&text);
        let mut written = head.iter().map(|line| (*line).to_owned()).collect::<Vec<_>>();
        for (name, lines) in cases {
            let (actual, wrong) = on_loop(run_case(name, &lines, Against::Staged));
            written.push(format!("## {name}"));
            written.extend(actual);
            let file = file.file_name().unwrap().to_string_lossy().into_owned();
            failures.extend(wrong.into_iter().map(|wrong| format!("{file}: {wrong}")));
        }
        if update {
            std::fs::write(&file, written.join("\n") + "\n").unwrap();
        }
    }
    assert!(
        update || failures.is_empty(),
        "{} lines differ:\n{}",
        failures.len(),
        failures.join("\n")
    );
}

/// Whether a case is about Redis alone.
fn is_about_redis(name: &str, lines: &[&str]) -> bool {
    !name.contains("moim") && lines.iter().all(|line| !line.starts_with('@'))
}

/// Runs the selected cases of a directory.
fn compare(directory: &str, against: Against, selects: fn(&str, &[&str]) -> bool) {
    let mut failures = Vec::new();
    for file in files(directory) {
        let text = std::fs::read_to_string(&file).unwrap();
        for (name, lines) in cases(&text).1 {
            if selects(name, &lines) {
                failures.extend(on_loop(run_case(name, &lines, against)).1);
            }
        }
    }
    assert!(failures.is_empty(), "{} lines differ:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn a_node_without_staging_answers_the_same() {
    compare("resp", Against::Node, is_about_redis);
}

#[test]
fn users_and_their_rules_work_as_written() {
    compare("users", Against::Node, |_, _| true);
}

#[test]
#[ignore = "needs a Redis to compare with, whose data it deletes: set REDIS"]
fn redis_answers_the_same() {
    let redis = Against::Redis(std::env::var("REDIS").unwrap().parse().unwrap());
    compare("users", redis, |name, _| !name.contains("moim"));
    compare("resp", redis, is_about_redis);
}
