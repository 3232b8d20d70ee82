//! Builds the Dockerfile with buildah, and runs the services of the Compose file from that image.
//!
//! The scenario uses no registry and does not compile Moim. Its build image is made of this
//! machine's programs, with a `cargo` that checks the sources and delivers the binary under test.

use std::fmt::Write as _;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Connection, checkout, eventually, moim_binary, needs};
use serde_json::Value;

use crate::deployment::host::Host;
use crate::deployment::{items, text};

const BUILDAH: &str = "buildah --root \"$PWD/store\" --runroot \"$PWD/run\" --storage-driver vfs";

const CARGO: &str = "#!/bin/sh -e
if [ $1 = tree ]; then
  mkdir -p $CARGO_HOME/registry/src/index/example-1.0.0
  echo 'Copyright of the example' >$CARGO_HOME/registry/src/index/example-1.0.0/LICENSE-MIT
  echo 'example v1.0.0|MIT|'
  exit
fi
test -f Cargo.lock -a -f .cargo/config.toml -a -f crates/moim/src/main.rs -a -f bench/measure/Cargo.toml
test ! -e target -a ! -e .git
mkdir -p target/dist
cp /prebuilt target/dist/moim
";

const BUILD_IMAGE: &str = "
    mkdir -p base/bin base/tmp base/etc/ssl/certs
    for name in sh bash cat cp dirname find mkdir ldd sed sort; do cp \"$(command -v $name)\" base/bin/; done
    mkdir base/usr; ln -s ../bin base/usr/bin
    cp /etc/ssl/certs/ca-certificates.crt base/etc/ssl/certs/
    install cargo base/bin/
    cp -L --parents $(ldd base/bin/* base/prebuilt 2>/dev/null | grep -o '[[:space:]]/[^ ]*' | sort -u) base/
    printf 'FROM scratch\\nCOPY . /\\nENV PATH=/bin CARGO_HOME=/cargo\\n' >base.Dockerfile";

#[test]
#[ignore = "release"]
fn the_image_builds_and_runs_the_services_of_the_compose_file() -> Result<()> {
    needs::program("buildah")?;
    let host = Host::enter()?;
    host.scenario.write_file("cargo", CARGO)?;
    let build = format!("{BUILDAH} build --isolation chroot --pull-never --format docker");
    host.step(&format!(
        "mkdir base; cp '{}' base/prebuilt {BUILD_IMAGE}
         {build} -t builder -f base.Dockerfile base
         {build} -t moim:0.7.0 --build-arg BUILD_IMAGE=builder '{}'",
        moim_binary()?.display(),
        checkout().canonicalize()?.display()
    ))?;
    let image = host.shell(&format!("{BUILDAH} inspect --type image moim:0.7.0"))?;
    let image = serde_json::from_str::<Value>(&image)?["Docker"]["config"].take();
    ensure!(image["User"] == "65532:65532", "{image}");

    let compose = "docker-compose -f deploy/compose/compose.yaml config --format json";
    host.step(&format!("! {compose}"))?;
    let compose: Value =
        serde_json::from_str(&host.step(&format!("MOIM_PASSWORD=sesame {compose}"))?)?;
    let mut services = compose["services"].as_object().context("the file has no services")?.clone();
    let secret = services.remove("secret").context("no service generates the secret")?;
    let hosts: Vec<_> = services.keys().map(|name| format!("{} {name}\n", ip(name))).collect();
    host.scenario.write_file("hosts", hosts.concat())?;
    let line = |words: &[Value]| words.iter().map(text).collect::<Vec<_>>().join(" ");
    let run = format!("{BUILDAH} run --no-hosts --isolation chroot -v \"$PWD/hosts:/etc/hosts\"");
    host.step(&format!(
        "install -d -o 65532 secret; {BUILDAH} from --pull-never --name probe moim:0.7.0"
    ))?;
    // Buildah 1.28 chooses at random between a mount and the image's own volume at the same path.
    host.step(&format!("{BUILDAH} config --volume /data- probe"))?;
    host.step(&format!(
        "{run} {} probe -- moim {}",
        mount_secret(&secret)?,
        line(items(&secret["command"]))
    ))?;
    for (name, service) in &services {
        host.step(&format!(
            "{BUILDAH} from --pull-never --name {name} {}",
            text(&service["image"])
        ))?;
        // The containers share one network here, so each listens on an address of its own.
        let mut script = format!("exec {run} -e MOIM_NODE_DISK_USED_PERCENT_MAX=100");
        for variable in items(&image["Env"]) {
            write!(script, " -e {}", text(variable).replace("0.0.0.0", &ip(name)))?;
        }
        for (variable, value) in service["environment"].as_object().into_iter().flatten() {
            write!(script, " -e {variable}={}", text(value))?;
        }
        let words = [items(&image["Entrypoint"]), items(&service["command"])].concat();
        write!(script, " {} {name} -- {}", mount_secret(service)?, line(&words))?;
        let mut command = host.command("sh");
        host.log_to(name, command.args(["-c", &script]))?;
        // The scenario kills its process group at the end.
        command.spawn().map(drop)?;
    }

    let notices =
        host.shell(&format!("cat \"$({BUILDAH} mount probe)/usr/share/doc/moim/LICENSES\""))?;
    ensure!(notices.contains("Apache License") && notices.contains("Copyright of the example"));
    let health_check = line(&items(&image["Healthcheck"]["Test"])[1..]);
    for name in services.keys() {
        let script = format!("sleep 1; {run} -e MOIM_ADDR={name}:7379 probe -- {health_check}");
        eventually(&format!("{name} is healthy"), || host.shell(&script))?;
    }
    ensure_replication()
}

/// The flag that mounts the volume `secret` where a service expects it.
fn mount_secret(service: &Value) -> Result<String> {
    let volume = items(&service["volumes"]).iter().find(|it| it["source"] == "secret");
    Ok(format!(
        "-v \"$PWD/secret:{}\"",
        text(&volume.context("the secret is not mounted")?["target"])
    ))
}

fn ip(service: &str) -> String {
    service.replace("moim-", "127.0.1.")
}

fn ensure_replication() -> Result<()> {
    let call = |name: &str, words: &[&str]| {
        let mut redis = Connection::open(SocketAddr::new(ip(name).parse()?, 6_379))?;
        redis.expect(&["AUTH", "sesame"])?;
        redis.expect(words)
    };
    eventually("a write succeeds", || call("moim-1", &["SET", "greeting", "hello"]))?;
    let value = eventually("a read succeeds", || call("moim-3", &["GET", "greeting"]))?;
    ensure!(value.text().as_deref() == Some("hello"), "{value}");
    Ok(())
}
