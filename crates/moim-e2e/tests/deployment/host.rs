//! Runs a scenario in a network namespace of its own, so that it can use the manifests' fixed ports.

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use anyhow::Result;
use moim_e2e::process::run;
use moim_e2e::{Cluster, TIMEOUT, checkout, needs, step};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// A directory, and a network that has only loopback. The thread that creates the host is inside
/// that network until it drops the host, and so are the threads and processes that it starts.
pub(crate) struct Host {
    /// Has no servers. It owns the directory, and kills the processes at the end.
    pub(crate) scenario: Cluster,
    path: OsString,
    outer_network: File,
}

impl Host {
    /// Installs packages of conda-forge under a name, and then enters the network.
    pub(crate) fn enter(name: &str, packages: &str) -> Result<Self> {
        needs::root()?;
        let script = format!("micromamba create -y -q -p ./tools -c conda-forge {packages}");
        let mut path = needs::install(name, &[], &script)?.join("tools/bin:").into_os_string();
        let scenario = Cluster::new(0)?;
        path.push(scenario.root().join("bin:"));
        path.push(env::var_os("PATH").unwrap_or_default());
        let outer_network = File::open("/proc/thread-self/ns/net")?;
        let host = Self { scenario, path, outer_network };
        let name = format!("moim{}host", host.scenario.base_port());
        let script = format!("ip netns add {name}; ip -n {name} link set lo up");
        host.scenario.defer(&format!("ip netns del {name}"))?;
        needs::available("network namespaces (iproute2)", host.shell(&script))?;
        let network = File::open(format!("/run/netns/{name}"))?;
        move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
        fs::create_dir(host.file("logs"))?;
        std::os::unix::fs::symlink(checkout().join("deploy"), host.file("deploy"))?;
        let scripts = checkout().join("crates/moim-e2e/tests/deployment");
        std::os::unix::fs::symlink(scripts, host.file("scripts"))?;
        Ok(host)
    }

    /// A path in the scenario's directory, which has links to `deploy` and to this module's `scripts`.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.scenario.root().join(name)
    }

    /// A command that finds the tools, and none of the user's settings for them.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = self.scenario.command(program);
        command.env_clear().env("PATH", &self.path).env("HOME", self.scenario.root());
        command.env("KUBECONFIG", self.file("kubeconfig"));
        command
    }

    /// Runs a script that must succeed, and returns its standard output.
    pub(crate) fn shell(&self, script: &str) -> Result<String> {
        Ok(run(self.command("sh").args(["-ec", script]), TIMEOUT)?.successful()?.stdout)
    }

    /// Like [`Self::shell`], as a step of the scenario.
    pub(crate) fn step(&self, script: &str) -> Result<String> {
        step!("$ {}", script.trim());
        self.shell(script)
    }

    /// Starts a script that runs until the scenario ends. Its output goes to the log with this name.
    pub(crate) fn spawn(&self, name: &str, script: &str) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.file("logs").join(name))?;
        let mut command = self.command("sh");
        command.args(["-ec", script]).stdout(log.try_clone()?).stderr(log);
        // The scenario kills its process group at the end.
        Ok(command.spawn().map(drop)?)
    }

    pub(crate) fn log(&self, name: &str) -> String {
        fs::read_to_string(self.file("logs").join(name)).unwrap_or_default()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        step!("{}", self.shell("tail -n 25 logs/* | cut -c -400").unwrap_or_default());
        let outer = self.outer_network.as_fd();
        move_into_link_name_space(outer, Some(LinkNameSpaceType::Network)).ok();
    }
}
