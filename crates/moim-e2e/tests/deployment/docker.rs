//! The image and the Compose file under a Docker engine, which has no registry.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{checkout, eventually, moim_binary, needs, step};

use crate::deployment::host::Host;
use crate::deployment::image::{self, VERSION};
use crate::deployment::load::{Load, PASSWORD};
use crate::deployment::machines::{self, Container};
use crate::deployment::{documented, read};

const PAGE: &str = "docs/operations/deployment.md";
const COMPOSE: &str = "docker compose -f deploy/compose/compose.yaml";

/// Runs in a machine of `machines.sh`. Its DNS server is an address of its own bridge.
const ENGINE: &str = r#"
    mount -t tmpfs none /etc/docker
    mkdir /var/lib/docker /var/lib/docker/volumes
    mount --bind volumes /var/lib/docker/volumes
    exec dockerd --host "unix://$PWD/docker.sock" --containerd /run/containerd/containerd.sock \
      --exec-opt native.cgroupdriver=cgroupfs --bip 10.76.0.1/24 --dns 10.76.0.1 --log-level warn"#;

/// Checks the sources, and delivers the program under test instead of compiling it.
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

/// Collects the files of a build image from this machine.
const BUILD_FILES: &str = r#"
    mkdir -p base/bin base/tmp base/usr base/etc/ssl/certs
    for name in sh bash cat cp dirname find mkdir ldd sed sort; do cp "$(command -v $name)" base/bin/; done
    ln -s ../bin base/usr/bin
    cp /etc/ssl/certs/ca-certificates.crt base/etc/ssl/certs/
    install cargo base/bin/
    cp -L bin/moim base/prebuilt
    cp -L --parents /etc/ld.so.cache $(ldd base/bin/* base/prebuilt 2>/dev/null | grep -o '[[:space:]]/[^ ]*' | sort -u) base/"#;

#[test]
#[ignore = "release"]
fn the_released_image_runs_alone_and_under_compose() -> Result<()> {
    let docker = Docker::start()?;
    image::build(&docker.host, &moim_binary()?, VERSION)?;
    docker.step(&format!("docker load -i \"$HOME/images/moim-{VERSION}.tar\""))?;
    docker.run_one_server()?;

    let up = format!("{COMPOSE} up --wait");
    docker.step(&format!("! MOIM_PASSWORD= {up}"))?;
    docker.step(&up)?;
    docker.ensure_services_are_healthy()?;
    let load = Load::start(&docker.host, "key", &[6_379, 6_380, 6_381].map(published))?;

    // Docker does not restart a container after `docker kill`, so the signal comes from outside.
    let id = docker.inspect("moim-moim-2-1", ".Id")?;
    let container = Container::find(&docker.host, &id)?;
    let kill = || docker.step(&format!("kill -s KILL {}", container.pid)).map(drop);
    load.interrupt(&container, kill)?;
    eventually("Docker has restarted the server", || {
        ensure!(docker.inspect(&id, ".RestartCount")? == "1");
        docker.ensure_services_are_healthy()
    })?;

    docker.step(&format!("{COMPOSE} down; test -z \"$(docker ps --all --quiet)\""))?;
    docker.step(&up)?;
    docker.ensure_services_are_healthy()?;
    load.verify()
}

#[test]
#[ignore = "release"]
fn the_dockerfile_builds_and_the_commands_of_the_manual_work() -> Result<()> {
    needs::program("redis-cli")?;
    let docker = Docker::start()?;
    docker.import_build_image()?;
    let output = docker.step(&documented(PAGE, "docker compose")?)?;
    ensure!(output.trim_end().ends_with("OK"), "{output}");
    docker.ensure_services_are_healthy()?;
    let value = docker.step("REDISCLI_AUTH=$MOIM_PASSWORD redis-cli -p 6381 GET greeting")?;
    ensure!(value.trim() == "hello", "{value}");
    let notices =
        docker.step("docker cp moim-moim-1-1:/usr/share/doc/moim/LICENSES - | tar -xO")?;
    ensure!(notices.contains("Apache License") && notices.contains("Copyright of the example"));
    docker.step(&format!("{COMPOSE} down --volumes; docker rmi moim:{VERSION}"))?;

    docker.step(&manual_command("docker build")?)?;
    let check = docker.shell(&format!(
        "docker inspect --format {{{{.Config.Healthcheck.Test}}}} moim:{VERSION}"
    ))?;
    ensure!(check.trim() == "[CMD moim ready]", "{check}");
    docker.run_one_server()
}

/// The line of the manual's section on the image that begins with these words.
fn manual_command(words: &str) -> Result<String> {
    let block = documented(PAGE, "docker run")?;
    let line = block.lines().find(|line| line.starts_with(words));
    Ok(line.with_context(|| format!("{PAGE} has no command '{words}'"))?.to_owned())
}

fn published(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// A Docker engine with its own socket, data and control group. It publishes ports in the host's network.
struct Docker {
    host: Host,
    checkout: PathBuf,
}

impl Docker {
    fn start() -> Result<Self> {
        machines::ensure_supported()?;
        ["docker", "dockerd", "iptables"].into_iter().try_for_each(needs::program)?;
        let host = Host::enter("compose", "docker-compose=2")?;
        machines::prepare(&host)?;
        host.shell(
            r#"mkdir -p .docker/cli-plugins; ln -s "$(command -v docker-compose)" .docker/cli-plugins/"#,
        )?;
        host.spawn("docker", &format!("exec scripts/machines.sh boot docker sh -ec '{ENGINE}'"))?;
        let docker = Self { host, checkout: checkout() };
        eventually("the engine answers", || docker.shell("sleep 0.5; docker info"))?;
        step!("{}", docker.shell("docker version; docker compose version")?);
        Ok(docker)
    }

    /// Runs a script in the checkout, as the manual's reader does. `$HOME` is the scenario's directory.
    fn shell(&self, script: &str) -> Result<String> {
        self.host.shell(&format!(
            "export DOCKER_HOST=\"unix://$HOME/docker.sock\" MOIM_PASSWORD={PASSWORD}\ncd '{}'\n{script}",
            self.checkout.display()
        ))
    }

    fn step(&self, script: &str) -> Result<String> {
        step!("$ {}", script.trim());
        self.shell(script)
    }

    fn inspect(&self, container: &str, field: &str) -> Result<String> {
        let script = format!("docker container inspect --format '{{{{{field}}}}}' {container}");
        Ok(self.shell(&script)?.trim().to_owned())
    }

    /// Gives the Dockerfile a build image of this machine's programs, under the name of its default.
    fn import_build_image(&self) -> Result<()> {
        let dockerfile = read("Dockerfile")?;
        let name = dockerfile.lines().find_map(|line| line.strip_prefix("ARG BUILD_IMAGE="));
        self.host.scenario.write_file("cargo", CARGO)?;
        self.host.shell(BUILD_FILES)?;
        self.step(&format!(
            "tar -c -C \"$HOME/base\" . | docker import -c 'ENV PATH=/bin CARGO_HOME=/cargo' - {}",
            name.context("the Dockerfile names no build image")?
        ))
        .map(drop)
    }

    /// Runs the manual's server, and then replaces its container. The volume must keep the data.
    fn run_one_server(&self) -> Result<()> {
        let (run, status) = (manual_command("docker run")?, manual_command("docker exec")?);
        self.step(&run)?;
        eventually("the server reports its status", || self.shell(&status))?;
        let user = self.inspect("moim", ".Config.User")?;
        ensure!(user == "65532:65532", "the server runs as {user}");
        let written = Load::start(&self.host, "alone", &[published(6_379)])?.stop()?;
        self.step("docker stop --time 120 moim")?;
        ensure!(self.inspect("moim", ".State.ExitCode")? == "0", "the server did not stop cleanly");
        self.step(&format!("docker rm moim; {run}"))?;
        written.verify()?;
        self.step("docker rm --force moim").map(drop)
    }

    fn ensure_services_are_healthy(&self) -> Result<()> {
        for number in 1..=3 {
            let health = self.inspect(&format!("moim-moim-{number}-1"), ".State.Health.Status")?;
            ensure!(health == "healthy", "moim-{number} is {health}");
        }
        Ok(())
    }
}
