//! The program as users run it: a server in memory and a cluster of `moim dev`, driven by its own commands.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail the test")]

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use moim_api::document::{Addresses, KeysPage, Node, Nodes, Repair, Repairs};
use moim_e2e::{Cluster, Reply, wait_until};
use rustix::process::{Pid, Signal, kill_process};

const PROGRAM: &str = env!("CARGO_BIN_EXE_moim");

/// A single server with its HTTP address.
struct Server {
    cluster: Cluster,
    address: String,
}

fn moim(arguments: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("MOIM_"))
    {
        command.env_remove(name);
    }
    command.args(arguments).stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> Output {
    moim(arguments).output().unwrap()
}

fn code(output: &Output) -> i32 {
    output.status.code().unwrap()
}

fn out(output: &Output) -> &str {
    str::from_utf8(&output.stdout).unwrap()
}

fn err(output: &Output) -> &str {
    str::from_utf8(&output.stderr).unwrap()
}

/// Runs a command that must succeed, and returns its output.
fn done(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert_eq!(code(&output), 0, "{arguments:?}: {}{}", out(&output), err(&output));
    out(&output).to_owned()
}

fn serve() -> Server {
    serve_with(&[], &[])
}

/// Starts a server with more settings. `login` has the flags that its clients need.
fn serve_with(settings: &[&str], login: &[&str]) -> Server {
    let cluster = Cluster::with_program(Path::new(PROGRAM), 1, 1).unwrap();
    cluster.configure(1, |server| {
        server.found.clear();
        server.settings.clear();
        server.flag("--engine", "memory");
        server.flag("--namespace", "carts:conflict=siblings");
        server.flags.extend(settings.iter().copied().map(str::to_owned));
    });
    cluster.restart(&[1]).unwrap();
    let address = cluster.addresses(1).http.to_string();
    let status = [&["status", "--addr", &address], login].concat();
    wait_until("the status is serving", || {
        Ok(run(&status).stdout.starts_with(b"state    serving"))
    })
    .unwrap();
    Server { cluster, address }
}

#[test]
fn a_benchmark_measures_the_requested_workload() {
    let server = serve();
    let load =
        ["--keys", "100", "--connections", "3", "--value-size", "64", "--fill", "--json", "-"];
    let fixed = ["--rate", "400", "--duration", "500ms"];
    let printed = done(&[&["bench", "--addr", &server.address][..], &load, &fixed].concat());
    let figures: serde_json::Value = serde_json::from_str(&printed).unwrap();
    let count = |kind: &str| figures[kind]["count"].as_u64().unwrap();
    let answered = count("reads") + count("writes");
    assert!(count("reads") > count("writes") && count("writes") > 0, "{printed}");
    assert!(answered <= 210, "more than the rate allows: {printed}");
    assert_eq!((figures["misses"].as_u64(), &figures["errors"]), (Some(0), &serde_json::json!({})));
    assert_eq!(figures["cpu"]["servers"], 1, "{printed}");
    assert_eq!(code(&run(&["bench", "--zipf", "1.5"])), 2);
}

#[test]
fn a_benchmark_sends_each_key_to_the_node_of_its_slot() {
    let server = serve();
    let load =
        "--cluster --keys 100 --connections 4 --value-size 64 --compressible 50 --zipf 0 --json -";
    let at = ["bench", "--addr", &server.address];
    let bench = |more: &str| {
        let words: Vec<_> = at.into_iter().chain(load.split(' ')).chain(more.split(' ')).collect();
        done(&words)
    };
    assert_eq!(bench("--fill --duration 0s"), "", "filling alone measures nothing");
    let printed = bench("--warm-up 1s --duration 300ms");
    let figures: serde_json::Value = serde_json::from_str(&printed).unwrap();
    let count = |kind: &str| figures[kind]["count"].as_u64().unwrap();
    assert_eq!((figures["misses"].as_u64(), &figures["errors"]), (Some(0), &serde_json::json!({})));
    let answered = figures["requests_answered"].as_u64().unwrap();
    assert!(answered > count("reads") + count("writes"), "the warm-up counts: {printed}");
    let measured = figures["seconds"].as_f64().unwrap();
    assert!((0.2..2.0).contains(&measured), "only what was measured: {printed}");
}

#[test]
fn a_password_may_have_any_letters() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "비밀: päss\n").unwrap();
    let login = ["--password-file", file.path().to_str().unwrap()];
    let server = serve_with(&login, &login);
    let at = [&["--addr", server.address.as_str()], &login[..]].concat();
    done(&[&["put", "k", "v"], &at[..]].concat());
    assert_eq!(done(&[&["get", "k"], &at[..]].concat()), "v");
    let without = run(&["get", "k", "--addr", &server.address]);
    assert!(err(&without).contains("--password-file"), "{}", err(&without));
}

#[test]
fn get_prints_a_collection_as_json() {
    let server = serve();
    assert_eq!(server.cluster.call(1, &["RPUSH", "jobs", "b", "a"]).unwrap(), Reply::Integer(2));

    let list = r#"{"type":"list","base64":false,"expires_ms":null,"items":["b","a"]}"#;
    assert_eq!(done(&["get", "jobs", "--addr", &server.address]).trim_end(), list);
    let found = done(&["get", "jobs", "--json", "--addr", &server.address]);
    assert!(found.contains(&format!(r#""collection":{list}"#)), "{found}");
}

#[test]
fn values_come_and_go() {
    let server = serve();
    let at = ["--addr", server.address.as_str()];
    let with = |arguments: &[&str]| run(&[arguments, &at].concat());

    let missing = with(&["get", "k"]);
    assert_eq!((code(&missing), out(&missing)), (3, ""));
    assert!(err(&missing).contains("no such key"));
    assert_eq!(code(&with(&["put", "k", "v", "--ttl", "1h", "--w", "one"])), 0);
    assert_eq!(out(&with(&["get", "k", "--r", "QUORUM"])), "v", "nothing is added in a pipe");
    let json: serde_json::Value =
        serde_json::from_str(out(&with(&["get", "k", "--json"]))).unwrap();
    assert_eq!(json["siblings"][0]["value"], "dg==");
    assert!(json["siblings"][0]["expires_ms"].is_u64());
    assert!(json["siblings"][0]["dot"].as_str().unwrap().ends_with("-1"));
    assert_eq!(code(&with(&["del", "k"])), 0);
    assert_eq!(code(&with(&["get", "k"])), 3);

    let mut child = moim(&["put", "binary", "-"])
        .args(at)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"\x00\xff\n").unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(with(&["get", "binary"]).stdout, b"\x00\xff\n");
    assert_eq!(out(&with(&["keys"])), "binary\n");
    assert_eq!(out(&with(&["keys", "--prefix", "x"])), "");
}

#[test]
fn a_number_below_zero_is_no_flag() {
    let server = serve();
    let at = ["--addr", server.address.as_str()];
    // The address comes first, because flags after -- would be taken as values.
    let with = |words: &[&str]| done(&[&words[..1], &at, &words[1..]].concat());
    for value in [&["-5"][..], &["-0.5"], &["--", "-x"], &["--", "--"]] {
        with(&[&["put", "temp"], value].concat());
        assert_eq!(with(&["get", "temp"]), value[value.len() - 1]);
    }
    with(&["del", "temp"]);
    with(&["put", "-7", "-5"]);
    assert_eq!(with(&["get", "-7"]), "-5");
    assert_eq!(with(&["keys", "--prefix", "-"]), "-7\n");
    assert!(with(&["ring", "--key", "-7"]).starts_with("key -7 of namespace 0"));
    with(&["put", "-ncarts", "temp", "-5"]);
    assert_eq!(with(&["get", "-ncarts", "temp"]), "-5", "flags stay flags");
}

#[test]
fn siblings_and_troubles_have_exit_codes() {
    let server = serve();
    let at = ["--addr", server.address.as_str()];
    let with = |arguments: &[&str]| run(&[arguments, &at].concat());

    for value in ["milk", "eggs"] {
        assert_eq!(code(&with(&["put", "-n", "carts", "7", value])), 0);
    }
    let several = with(&["get", "-n", "carts", "7"]);
    assert_eq!(code(&several), 4);
    assert!(
        out(&several).contains("milk\n") && out(&several).contains("eggs\n"),
        "{}",
        out(&several)
    );
    let context = out(&several).lines().find_map(|line| line.strip_prefix("# context ")).unwrap();
    assert_eq!(code(&with(&["put", "-n", "carts", "7", "both", "--context", context])), 0);
    assert_eq!(out(&with(&["get", "-n", "carts", "7"])), "both");

    let unavailable = with(&["put", "k", "v", "--w", "ALL", "--json"]);
    assert_eq!(code(&unavailable), 0, "one machine holds all the copies there can be");
    let unavailable = with(&["put", "k", "v", "--w", "3", "--json"]);
    assert_eq!(code(&unavailable), 5);
    assert_eq!(code(&with(&["get", "k", "--r", "5"])), 1, "no further machine would help");
    assert_eq!(code(&with(&["put", "k", "v", "--w", "4"])), 1);
    let problem: serde_json::Value = serde_json::from_str(err(&unavailable)).unwrap();
    assert_eq!((&problem["needed"], &problem["status"]), (&3.into(), &503.into()));
    assert_eq!(code(&with(&["get", "-n", "nowhere", "k"])), 1);
    assert_eq!(code(&with(&["put", "k", "v", "--w", "most"])), 1);

    let ring = with(&["ring", "--key", "7", "-n", "carts"]);
    assert!(out(&ring).starts_with("key 7 of namespace carts: slot "), "{}", out(&ring));
    assert!(out(&with(&["ring"])).contains("ring version 1"));
    let nodes: serde_json::Value = serde_json::from_str(out(&with(&["nodes", "--json"]))).unwrap();
    assert_eq!(nodes["nodes"][0]["addresses"]["http"], server.address);
}

#[test]
fn a_pair_over_the_limit_gets_a_remedy() {
    let server = serve();
    let at = ["--addr", server.address.as_str()];
    done(&["namespace", "set", "0", "max_pair_bytes=1048576", at[0], at[1]]);
    done(&["put", "page", &"x".repeat(100_000), at[0], at[1]]);
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(1 << 20).unwrap();
    let mut put = moim(&["put", "k", "-", at[0], at[1]]);
    let refused = put.stdin(file.reopen().unwrap()).output().unwrap();
    assert_eq!(code(&refused), 1);
    let remedy = "moim namespace set 0 max_pair_bytes=1049600";
    assert!(err(&refused).contains("the limit is 1048576"), "{}", err(&refused));
    assert!(err(&refused).contains(remedy), "{}", err(&refused));
    done(&["namespace", "set", "0", "max_pair_bytes=1049600", at[0], at[1]]);
    done(&["put", "k", &"x".repeat(10), at[0], at[1]]);
    let mut put = moim(&["put", "k", "-", at[0], at[1]]);
    assert_eq!(code(&put.stdin(file.reopen().unwrap()).output().unwrap()), 0);
    let listed = done(&["namespace", "list", at[0], at[1]]);
    let carts = listed.lines().find(|line| line.starts_with("carts ")).unwrap();
    assert!(carts.contains("siblings") && carts.ends_with(" 16777216"), "{listed}");
}

#[test]
fn the_program_and_the_server_show_the_same_commit() {
    let server = serve();
    let build = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");
    assert_eq!(done(&["--version"]), format!("moim {build}\n"));
    for command in ["nodes", "status"] {
        let shown = done(&[command, "--addr", &server.address]);
        assert!(shown.contains(build), "{shown}");
    }
}

#[test]
fn mistakes_are_explained() {
    for (arguments, expected, words) in [
        (&["put", "k"][..], 2, "VALUE"),
        (&["put", "k", "v", "--ttl", "5"], 2, "not a duration"),
        (&["put", "k", "v", "--ttl", "-5m"], 2, "not a duration"),
        (&["status", "--addr", "127.0.0.1:1"], 5, "nothing listens at 127.0.0.1:1"),
        (&["status", "--addr", "no address"], 2, "no address"),
        (&["node", "weight", "a1", "0"], 2, "<WEIGHT>"),
        (&["namespace", "set", "0", "n"], 2, "the form key=value"),
        (&["server", "--weight", "heavy"], 2, "--weight"),
        (&["server", "--join", "h"], 2, "'h' is not a peer address"),
        (&["dev", "--nodes", "0"], 2, "--nodes"),
        (&["dev", "kill"], 2, "<N>"),
        (&["status", "--watch", "--interval", "0s"], 2, "at least 100ms"),
        (&["dev", "--data", "/nonexistent", "status"], 1, "no cluster"),
        (&["autoscale"], 2, "--policy"),
        (&["autoscale", "--policy", "/nonexistent"], 2, "/nonexistent: cannot be read"),
        (&["plan", "--reads", "1M"], 2, "--keys"),
        (&["plan", "--keys", "1M", "--disk", "1XB"], 2, "'1XB' is not a size"),
        (&["set", "a", "b"], 2, "`moim put KEY VALUE`"),
        (&["restore"], 2, "`moim backup restore`"),
        (&["dev", "cut", "1", "--from", "1"], 2, "both sides"),
        (&["ring", "--since", "/nonexistent", "--addr", "127.0.0.1:1"], 2, "moim ring --json"),
        (&["fly"], 2, "fly"),
    ] {
        let output = run(arguments);
        assert_eq!(code(&output), expected, "{arguments:?}: {}", err(&output));
        assert!(err(&output).contains(words), "{arguments:?}: {}", err(&output));
        assert_eq!(out(&output), "", "{arguments:?}");
    }
    assert!(done(&["completions", "bash"]).contains("--base-port"));
    assert!(done(&["version"]).starts_with("moim "));
    let versions: serde_json::Value = serde_json::from_str(&done(&["version", "--json"])).unwrap();
    assert_eq!(versions["disk_format"], 8);
    let printed = done(&["server", "--zone", "here", "--print-config"]);
    assert!(printed.contains("zone = \"here\"") && printed.contains("[cluster]"), "{printed}");
}

/// Starts a fake node, and returns its address. `answer` maps the first line of a request to a document.
fn pretend(answer: impl Fn(&str) -> String + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let body = answer(&lines.next().unwrap());
            lines.find(String::is_empty).unwrap();
            let head = format!("Connection: close\r\nContent-Length: {}", body.len());
            // A client may have gone by now.
            write!(stream, "HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}").ok();
        }
    });
    address
}

fn json(document: &impl serde::Serialize) -> String {
    serde_json::to_string(document).unwrap()
}

#[test]
fn output_that_does_not_arrive_is_a_failure() {
    let value = pretend(|_| "a value".to_owned());
    for arguments in [&["version"][..], &["get", "k", "--addr", &value]] {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let output = moim(arguments).stdout(full).output().unwrap();
        assert_eq!(code(&output), 1, "{arguments:?}");
        assert!(err(&output).contains("No space left on device"), "{}", err(&output));
    }
}

#[test]
fn a_listing_ends_with_its_reader() {
    let page = KeysPage {
        keys: vec!["k".to_owned()],
        cursor: Some("1".to_owned()),
        ..KeysPage::default()
    };
    let endless = pretend(move |_| json(&page));
    let mut child = moim(&["keys", "--addr", &endless])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "k");
    drop(lines);
    let began = Instant::now();
    while child.try_wait().unwrap().is_none() {
        if began.elapsed() > Duration::from_secs(10) {
            child.kill().unwrap();
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), err(&output)), (Some(0), ""));
}

#[test]
fn a_repair_without_some_nodes_is_not_done() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let asked = Node { own: true, ..Node::default() };
    let addresses = Addresses { http: silent.clone(), ..Addresses::default() };
    let other = Node { addresses, state: "unreachable".to_owned(), ..Node::default() };
    let nodes = json(&Nodes { nodes: vec![asked, other] });
    let begun = |done| {
        let repairs = vec![Repair { id: 7, done, ..Repair::default() }];
        json(&Repairs { repairs, ..Repairs::default() })
    };
    let play = |done| {
        let (nodes, begun) = (nodes.clone(), begun(done));
        pretend(move |request| match request.split(' ').collect::<Vec<_>>()[..2] {
            ["GET", "/v1/nodes"] => nodes.clone(),
            ["POST", "/v1/repair"] => begun.clone(),
            // The node has forgotten the repair when it is asked for the progress.
            _ => json(&Repairs::default()),
        })
    };

    let partly = run(&["repair", "--addr", &play(true)]);
    assert_eq!(code(&partly), 5, "{}", err(&partly));
    assert!(out(&partly).contains("done in"), "{}", out(&partly));
    assert!(err(&partly).contains(&format!("nothing listens at {silent}")), "{}", err(&partly));
    assert!(err(&partly).contains("1 of 2 nodes could not be asked"), "{}", err(&partly));

    let restarted = run(&["repair", "--here", "--json", "--addr", &play(false)]);
    assert_eq!(code(&restarted), 5, "{}", err(&restarted));
    let told: serde_json::Value = serde_json::from_str(err(&restarted)).unwrap();
    assert!(told["detail"].as_str().unwrap().contains("no longer knows of its repair"), "{told}");
    assert_eq!(code(&run(&["repair", "--here", "--addr", &play(true)])), 0);
}

#[test]
fn a_cluster_survives_injected_faults() {
    let cluster = DevCluster::new();
    let port = cluster.harness.base_port().to_string();
    let started = done(&[
        "dev",
        "--data",
        &cluster.data,
        "--engine",
        "memory",
        "--base-port",
        &port,
        "--detach",
    ]);
    assert!(started.contains("Try:"), "{started}");
    let http = |number: u16| cluster.harness.addresses(number).http.to_string();

    done(&["put", "greeting", "hello", "--addr", &http(1)]);
    assert_eq!(done(&["get", "greeting", "--addr", &http(2)]), "hello");
    let again = run(&["dev", "--data", &cluster.data]);
    assert_eq!(code(&again), 1);
    assert!(err(&again).contains("running already"), "{}", err(&again));

    cluster.play("kill", &["2"]);
    assert_eq!(cluster.states(), ["running", "gone", "running"]);
    assert_eq!(
        code(&run(&["dev", "--data", &cluster.data, "kill", "2"])),
        1,
        "nobody is there to kill"
    );
    assert_eq!(done(&["get", "greeting", "--addr", &http(1)]), "hello");
    done(&["put", "greeting", "without two", "--addr", &http(3)]);
    cluster.play("start", &["2"]);
    assert_eq!(done(&["get", "greeting", "--addr", &http(2)]), "without two");

    cluster.play("pause", &["3"]);
    assert_eq!(cluster.states(), ["running", "running", "paused"]);
    assert_eq!(done(&["get", "greeting", "--addr", &http(1)]), "without two");
    cluster.play("start", &["3"]);

    cluster.play("cut", &["1"]);
    let alone = run(&["get", "greeting", "--addr", &http(1), "--timeout", "500ms"]);
    assert_eq!(code(&alone), 5, "{}", err(&alone));
    cluster.play("heal", &[]);
    let began = Instant::now();
    while code(&run(&["get", "greeting", "--addr", &http(1)])) != 0 {
        assert!(began.elapsed() < Duration::from_secs(20), "the links do not come back");
        std::thread::sleep(Duration::from_millis(50));
    }
    cluster.play("stop", &[]);
    assert_eq!(cluster.states(), ["gone", "gone", "gone"]);
    let ended = ended_twice_at_once(&cluster.data);
    assert!(!ended.contains("killed") && ended.contains("stopped"), "{ended}");
}

#[test]
fn a_watch_survives_the_node_that_it_asks_and_ends_with_its_reader() {
    let cluster = DevCluster::new();
    let port = cluster.harness.base_port().to_string();
    done(&["dev", "--data", &cluster.data, "--engine", "memory", "--base-port", &port, "--detach"]);
    cluster.play("wait", &[]);
    let first = cluster.harness.addresses(1).http.to_string();
    let watch = ["status", "--watch", "--interval", "100ms", "--json", "--addr", &first];
    let mut child = moim(&watch).stdout(Stdio::piped()).spawn().unwrap();
    let mut askers = BufReader::new(child.stdout.take().unwrap()).lines().map(|line| {
        let report: serde_json::Value = serde_json::from_str(&line.unwrap()).unwrap();
        report["status"]["node"].as_str().unwrap()[..8].to_owned()
    });
    assert_eq!(askers.next().unwrap(), "00000001");
    cluster.play("kill", &["1"]);
    assert!(askers.any(|asked| asked != "00000001"), "the watch ended with node 1");
    drop(askers);
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(code(&run(&watch)), 5, "a watch fails if its first request does");
}

#[test]
fn a_cluster_goes_on_with_the_nodes_that_it_had() {
    let cluster = DevCluster::new();
    let port = cluster.harness.base_port().to_string();
    let http = |number: u16| cluster.harness.addresses(number).http.to_string();
    done(&["dev", "--data", &cluster.data, "--nodes", "2", "--base-port", &port, "--detach"]);
    done(&["put", "greeting", "hello", "--addr", &http(1)]);
    cluster.play("add", &[]);
    assert_eq!(done(&["get", "greeting", "--addr", &http(3)]), "hello");
    cluster.play("remove", &["1"]);
    assert_eq!(cluster.states(), ["running", "running"]);
    let gone = run(&["dev", "--data", &cluster.data, "start", "1"]);
    assert!(err(&gone).contains("this cluster has nodes 2, 3"), "{}", err(&gone));
    cluster.play("stop", &[]);
    let again = done(&["dev", "--data", &cluster.data, "--detach"]);
    assert!(!again.contains(&http(1)) && again.contains(&http(3)), "{again}");
    assert_eq!(done(&["get", "greeting", "--addr", &http(2)]), "hello");
}

/// Starts a cluster in the foreground, and signals it twice, as happens under make. Returns its output after that.
fn ended_twice_at_once(data: &str) -> String {
    let mut child = moim(&["dev", "--data", data])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().contains("Try:")), "it ended before it was ready");
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    for _ in 0..2 {
        kill_process(pid, Signal::TERM).unwrap();
        // The kernel merges a signal with one that is still pending.
        std::thread::sleep(Duration::from_millis(20));
    }
    let rest: Vec<_> = said.map(Result::unwrap).collect();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", err(&output));
    format!("{}\n{}", rest.join("\n"), err(&output))
}

/// The directory and the ports for `moim dev`. Its nodes are stopped when the test ends.
struct DevCluster {
    data: String,
    harness: Cluster,
}

impl DevCluster {
    fn new() -> Self {
        let harness = Cluster::with_program(Path::new(PROGRAM), 0, 1).unwrap();
        let data = harness.root().join("cluster").display().to_string();
        harness.defer(&format!("'{PROGRAM}' dev --data '{data}' stop")).unwrap();
        Self { data, harness }
    }

    fn play(&self, what: &str, nodes: &[&str]) {
        done(&[&["dev", "--data", &self.data, what], nodes].concat());
    }

    fn states(&self) -> Vec<String> {
        let printed = done(&["dev", "--data", &self.data, "status", "--json"]);
        let nodes: serde_json::Value = serde_json::from_str(&printed).unwrap();
        let states = nodes.as_array().unwrap().iter();
        states.map(|node| node["state"].as_str().unwrap().to_owned()).collect()
    }
}
