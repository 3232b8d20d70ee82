//! Input from a server's surroundings: files as editors save them, load balancers' health checks,
//! limits on memory and open files, and large values.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Reply, Server, eventually, needs, redis};

/// The default limit for a key and its value together.
const PAIR_BYTES_MAX: usize = 16 << 20;

#[test]
#[ignore = "long"]
fn files_with_byte_order_marks_and_windows_line_ends_are_read() -> Result<()> {
    let utf16 = |text: &str| -> Vec<u8> {
        [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    let cluster = Cluster::new(1)?;
    cluster.write_file("moim.toml", utf16("[node]\r\npassword_file = 'password'\r\n"))?;
    for (content, hint) in [(&b"\ns3cret\n"[..], "empty"), (b"caf\xe9\n", "UTF-8")] {
        cluster.write_file("password", content)?;
        let printed = cluster.shell(1, "env -u MOIM_ADDR moim server --print-config")?;
        ensure!(!printed.status.success() && printed.stderr.contains(hint), "{printed:?}");
    }
    for content in ["\u{feff}s3cret\r\n".into(), utf16("s3cret\r\n")] {
        cluster.write_file("password", content)?;
        cluster.restart(&[1])?;
        cluster.call(1, &["AUTH", "s3cret"])?;
        cluster.kill(&[1])?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn leaked_connections_on_all_ports_leave_descriptors_for_files() -> Result<()> {
    needs::program("prlimit")?;
    let cluster = Cluster::with_shards(1, 2)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.wrapper = vec!["prlimit".to_owned(), "--nofile=512".to_owned()];
    });
    cluster.start_founders()?;
    let (mut client, at) = (cluster.redis(1)?, cluster.addresses(1));
    client.expect(&["SET", "key", "before"])?;
    let mut leaked = Vec::new();
    for (port, count) in [(at.redis, 400), (at.http, 120), (at.peer, 150)] {
        for _ in 0..count {
            leaked.push(TcpStream::connect(port)?);
        }
    }
    // A port accepts its connections in order, and a server closes those that it does not serve.
    for last in [399, 519, 669] {
        drop(leaked[last].read_to_end(&mut Vec::new()));
    }
    client.expect(&["SET", "key", "after"])?;
    let log = cluster.log(1);
    ensure!(!log.contains("Too many open files"), "{log}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_ignored_variable_stops_a_new_server_but_not_a_member() -> Result<()> {
    for shards in [1, 2] {
        let cluster = Cluster::with_shards(1, shards)?;
        let refused = cluster.shell(1, "MOIM_CONFIG=app.toml moim server --data new")?;
        ensure!(refused.exited_with(2)?.stderr.contains("use --config"));
        cluster.start_founders()?;
        cluster.stop(1)?;
        let names = ["MOIM_CONFIG", "MOIM_SECRET", "MOIM_REQUIREPASS"];
        cluster.configure(1, |server| {
            for name in names {
                server.env(name, "unused");
            }
        });
        cluster.restart(&[1])?;
        let log = cluster.log(1);
        ensure!(names.iter().all(|name| log.contains(&format!("ignoring {name}: "))), "{log}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_default_memory_is_half_of_a_container_limit() -> Result<()> {
    const LIMIT_BYTES: u64 = 512 << 20;
    needs::root()?;
    let cluster = Cluster::new(1)?;
    let group = create_cgroup(&cluster, 1, LIMIT_BYTES)?;
    let script = format!(
        "echo $$ >{}/cgroup.procs; exec env -u MOIM_ADDR moim server --print-config",
        group.display()
    );
    let printed = cluster.shell(1, &script)?.successful()?.stdout;
    let expected = format!("memory_bytes = {}", LIMIT_BYTES / 2);
    ensure!(printed.lines().any(|line| line == expected), "expected {expected}");
    Ok(())
}

/// Creates a control group with a memory limit, in version 1 or 2 of the hierarchy.
pub(crate) fn create_cgroup(cluster: &Cluster, server: u16, limit_bytes: u64) -> Result<PathBuf> {
    for (tree, limit) in
        [("/sys/fs/cgroup/memory", "memory.limit_in_bytes"), ("/sys/fs/cgroup", "memory.max")]
    {
        let group = Path::new(tree).join(format!("moim-e2e-{}-{server}", cluster.base_port()));
        if fs::create_dir(&group).is_ok() {
            cluster.defer(&format!("rmdir {}", group.display()))?;
            let limit = group.join(limit);
            if limit.exists() && fs::write(limit, limit_bytes.to_string()).is_ok() {
                return Ok(group);
            }
        }
    }
    Err(needs::missing("a writable control group with a memory limit"))
}

#[test]
#[ignore = "long"]
fn load_balancers_scrapers_and_shells_get_what_they_expect() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let exchange = |request: &str| -> Result<String> {
        let (mut stream, mut response) =
            (redis::connect(cluster.addresses(1).http)?, String::new());
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut response)?;
        Ok(response.to_lowercase())
    };
    // HAProxy's `option httpchk` sends this.
    for path in ["/", "/readyz", "/healthz"] {
        let response = exchange(&format!("OPTIONS {path} HTTP/1.0\r\n\r\n"))?;
        ensure!(
            response.starts_with("http/1.0 204") && response.contains("\nallow: "),
            "{response}"
        );
    }
    let head = "PUT /v1/kv/0/k HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\n";
    let response = exchange(&format!("{head}Content-Length: 20000000\r\n\r\n"))?;
    ensure!(response.starts_with("http/1.1 413"), "{response}");

    cluster.moim(&["put", "temperature", "-5"])?.successful()?;
    let value = cluster.moim(&["get", "temperature"])?.successful()?.stdout;
    ensure!(value == "-5", "moim get printed {value}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_error_for_a_large_value_names_a_remedy_that_works() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 512 << 20);
    })?;
    for bytes in [11_000, PAIR_BYTES_MAX - "page".len()] {
        let value = "x".repeat(bytes);
        cluster.call(1, &["SET", "page", &value])?;
        ensure!(cluster.call(2, &["GET", "page"])? == Reply::from(value.as_str()));
    }
    cluster.moim(&["namespace", "set", "0", "max_pair_bytes=1MiB"])?.successful()?;
    let value = "x".repeat(1 << 20);
    let reply = cluster.redis(1)?.call(&["SET", "page", &value])?;
    let remedy = reply.error().and_then(|it| it.split('`').find(|it| it.starts_with("moim ")));
    cluster.shell(1, remedy.with_context(|| format!("no remedy in {reply}"))?)?.successful()?;
    for server in [1, 2, 3] {
        eventually("the value is accepted", || cluster.call(server, &["SET", "page", &value]))?;
    }
    Ok(())
}
