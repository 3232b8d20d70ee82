//! Programs of others: memcached as the reference for replies, and the test suites of client libraries. Each suite runs
//! on three servers, and again after one of them has been killed.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Result, ensure};
use moim_e2e::process::{Background, Finished, run};
use moim_e2e::{Cluster, TIMEOUT, eventually, needs, step};

use crate::memcached::client::Client;
use crate::memcached::{ALL, SAME, connect, start, transcript};

/// Runs the command that `make` returns for the addresses of the running servers. Its output must contain `success`.
fn run_suite(success: &str, make: impl Fn(&Cluster, &[SocketAddr]) -> Command) -> Result<()> {
    let cluster = start(3, |_| {})?;
    for killed in [&[][..], &[1]] {
        cluster.kill(killed)?;
        let running = cluster.running();
        cluster.await_connected(&running, running.len() as u64)?;
        let addresses: Vec<_> =
            running.iter().map(|it| cluster.addresses(*it).memcached()).collect();
        let output = run(&mut make(&cluster, &addresses), 10 * TIMEOUT)?.successful()?.output();
        step!("killed servers: {killed:?}\n{output}");
        ensure!(output.contains(success), "{output}");
        connect(&cluster, running[0])?.expect(&["flush_all"], &["OK"])?;
    }
    Ok(())
}

/// Runs `memccapable` with the flag that selects a protocol.
fn run_memccapable(protocol: &str) -> Result<()> {
    needs::program("memccapable")?;
    run_suite("All tests passed", |cluster, addresses| {
        let mut command = cluster.command("memccapable");
        command.args([
            protocol,
            "-t",
            "60",
            "-h",
            "127.0.0.1",
            "-p",
            &addresses[0].port().to_string(),
        ]);
        command
    })
}

#[test]
#[ignore = "long"]
fn memccapable_passes_with_the_text_protocol() -> Result<()> {
    run_memccapable("-a")
}

#[test]
#[ignore = "long"]
fn memccapable_passes_with_the_binary_protocol() -> Result<()> {
    run_memccapable("-b")
}

/// Runs a client program that takes addresses, and again with SASL on a server that has a password.
fn run_binary_client(interpreter: &str, file: &str) -> Result<()> {
    let make = |cluster: &Cluster, addresses: &[SocketAddr]| {
        let mut command = cluster.command(interpreter);
        command.arg(needs::client_file(file)).args(addresses.iter().map(SocketAddr::to_string));
        command
    };
    run_suite("passed", make)?;
    let cluster = start(1, |server| server.password = Some("sesame".to_owned()))?;
    cluster.call(1, &["ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all"])?;
    for (password, is_right) in [("secret", true), ("mistake", false)] {
        let mut command = make(&cluster, &[cluster.addresses(1).memcached()]);
        let ran = run(command.env("SASL_USER", "app").env("SASL_PASSWORD", password), TIMEOUT)?;
        ensure!(ran.status.success() == is_right, "with '{password}': {}", ran.output());
    }
    Ok(())
}

#[test]
#[ignore = "release"]
fn phps_sessions_work_with_their_defaults() -> Result<()> {
    let check = run(Command::new("php").args(["-r", "new Memcached();"]), TIMEOUT);
    needs::available("php-memcached", check.and_then(Finished::successful))?;
    run_binary_client("php", "memcached/with_sessions.php")
}

#[test]
#[ignore = "release"]
fn dalli_works_with_its_defaults() -> Result<()> {
    let check = run(Command::new("ruby").args(["-e", "require 'dalli'"]), TIMEOUT);
    needs::available("ruby-dalli", check.and_then(Finished::successful))?;
    run_binary_client("ruby", "memcached/with_dalli.rb")
}

#[test]
#[ignore = "release"]
fn pymemcaches_integration_tests_pass() -> Result<()> {
    let python = needs::python(&["pymemcache", "pytest", "django"])?;
    run_suite(" passed", |cluster, addresses| {
        let mut command = cluster.command(&python);
        command.args([
            "-m",
            "pytest",
            "-q",
            "-p",
            "no:cacheprovider",
            "-p",
            "pymemcache.test.conftest",
        ]);
        command.args([
            "--noconftest",
            "--pyargs",
            "pymemcache.test.test_integration",
            "-k",
            "not tls",
        ]);
        command.args(["--server", "127.0.0.1", "--port", &addresses[0].port().to_string()]);
        command
    })
}

#[test]
#[ignore = "long"]
fn djangos_cache_and_sessions_work() -> Result<()> {
    let python = needs::python(&["pymemcache", "pytest", "django"])?;
    run_suite("passed", |cluster, addresses| {
        let mut command = cluster.command(&python);
        command.arg(needs::client_file("memcached/with_django.py"));
        command.args(addresses.iter().map(SocketAddr::to_string));
        command
    })
}

#[test]
#[ignore = "long"]
fn a_client_with_a_certificate_needs_no_login_and_a_plain_one_is_rejected() -> Result<()> {
    let python = needs::python(&["pymemcache", "pytest", "django"])?;
    let cluster = Cluster::new(1)?;
    cluster.shell(1, "moim certificate --dir tls --host 127.0.0.1 --client app")?.successful()?;
    cluster.configure(1, |server| {
        server.long_timeouts();
        server.serve_memcached();
        server.password = Some("not sent by the client".to_owned());
        server.set("node.memcached_user", "default");
        server.set("node.tls_cert_file", "tls/node.pem");
        server.set("node.tls_key_file", "tls/node.key");
        server.set("node.tls_ca_file", "tls/ca.pem");
        server.set("node.tls_client_certs", "required");
    });
    cluster.restart(&[1])?;
    let mut command = cluster.command(&python);
    command.arg(needs::client_file("memcached/with_tls.py"));
    run(command.arg(cluster.addresses(1).memcached().port().to_string()), TIMEOUT)?.successful()?;
    let reply = connect(&cluster, 1)?.call(&["get k"])?;
    ensure!(reply.starts_with("SERVER_ERROR this node requires TLS"), "{reply}");
    Ok(())
}

/// Starts memcached on the Memcached port of a server that does not run.
pub(crate) fn start_memcached(cluster: &Cluster, server: u16) -> Result<(Background, Client)> {
    needs::program("memcached")?;
    let address = cluster.addresses(server).memcached();
    let mut command = cluster.command("memcached");
    command.args(["-l", "127.0.0.1", "-U", "0", "-u", "nobody", "-p", &address.port().to_string()]);
    let process = Background::start(&mut command)?;
    Ok((process, eventually("memcached listens", || Client::open(address))?))
}

#[test]
#[ignore = "long"]
fn memcached_gives_the_replies_of_the_transcript() -> Result<()> {
    let cluster = Cluster::new(1)?;
    let (_process, client) = start_memcached(&cluster, 1)?;
    transcript::play(SAME, &mut [client], None)
}

/// A command with random arguments, many of which are wrong, followed by its data. Its reply has no token or time.
fn random_command(random: &mut fastrand::Rng) -> String {
    const NUMBERS: [&str; 9] = ["0", "1", "7", "+3", "-1", "x", "", "1e3", "18446744073709551616"];
    const FLAGS: [&str; 20] = [
        "v", "f", "k", "q", "u", "Oab", "O", "T0", "T-1", "Tx", "F3", "C0", "D0", "D9", "J5", "MA",
        "MP", "ME", "MR", "MD",
    ];
    let mut pick = |words: &[&'static str]| words[random.usize(..words.len())];
    let (key, end) = (pick(&["a", "b", "c"]), pick(&["", "", "", "noreply", "x", "x y"]));
    let (number, expiry) = (pick(&NUMBERS), pick(&["0", "0", "0", "9000", "-1", "2592001", "x"]));
    let (flags, data) =
        ([pick(&FLAGS), pick(&FLAGS)].join(" "), pick(&["1", "5", "9", "9", "x", "123"]));
    match pick(&[
        "set", "add", "replace", "append", "prepend", "cas", "get", "gat", "incr", "touch",
        "delete", "mg", "ms", "md", "ma",
    ]) {
        "cas" => format!("cas {key} {number} {expiry} 1 0 {end}\r\n{data}"),
        "get" => format!("get {key} {end}"),
        "gat" => format!("gat {expiry} {key}"),
        "incr" => format!("incr {key} {number} {end}"),
        "touch" => format!("touch {key} {expiry} {end}"),
        "delete" => format!("delete {key} {} {end}", pick(&["", "0", "1"])),
        "ms" => format!("ms {key} 1 {flags}\r\n{}", &data[..1]),
        // memcached pads a number that gets shorter, so the next command replaces it.
        "ma" => format!("ma {key} {flags} {}\r\nset {key} 0 0 1\r\n{data:.1}", pick(&["", "N0"])),
        verb @ ("mg" | "md") => format!("{verb} {key} {flags}"),
        verb => format!("{verb} {key} {number} {expiry} 1 {end}\r\n{data}"),
    }
}

#[test]
#[ignore = "long"]
fn random_pipelines_get_the_same_replies_as_from_memcached() -> Result<()> {
    let cluster = start(3, |_| {})?;
    cluster.await_all_up(&ALL)?;
    let (_process, mut reference) = start_memcached(&cluster, 4)?;
    let mut clients = crate::memcached::connect_all(&cluster)?;
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..1_000 {
        let commands: Vec<_> = (0..8).map(|_| random_command(&mut random)).collect();
        let (expected, replies) =
            (reference.pipeline(&commands)?, clients[round % 3].pipeline(&commands)?);
        ensure!(
            replies == expected,
            "round {round}: {commands:#?} got {replies:#?}, not {expected:#?}"
        );
    }
    Ok(())
}
