//! Starts, stops, kills and pauses servers.

use std::fs::{self, File};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::{Cluster, DISK_LIMIT_VARIABLE};
use crate::cleanup::quote;
use crate::http::Response;
use crate::process::{run, tail};
use crate::server::variable;
use crate::step;
use crate::wait::{TIMEOUT, wait_until};

impl Cluster {
    /// Starts all founders, and waits until they are ready and connected to each other.
    pub fn start_founders(&self) -> Result<()> {
        let founders = self.founders();
        self.restart(&founders)?;
        self.await_all_up(&founders)
    }

    /// Starts the founders with `moim dev` and the settings of server 1, and returns its output.
    ///
    /// The servers have their usual addresses, but only `moim dev` commands can kill or start them.
    pub fn start_with_moim_dev(&self) -> Result<String> {
        self.defer(&format!("cd {} && bin/moim dev stop", quote(&self.root)))?;
        let mut command = self.command("moim");
        command.args(["dev", "--detach", "--nodes", &self.founders.to_string()]);
        command.args(["--base-port", &self.base_port().to_string()]);
        command.envs(self.server(1).settings.iter().map(|(key, value)| (variable(key), value)));
        Ok(run(&mut command, TIMEOUT)?.successful()?.stdout)
    }

    /// Starts servers that are not running, and waits until they are ready.
    pub fn restart(&self, servers: &[u16]) -> Result<()> {
        servers.iter().try_for_each(|server| self.launch(*server))?;
        servers.iter().try_for_each(|server| self.await_ready(*server))
    }

    /// Starts a server, and does not wait for it.
    pub fn launch(&self, server: u16) -> Result<()> {
        let config = self.server(server);
        let words = config.command_line();
        let mut command = self.command(&words[0]);
        command.args(&words[1..]).envs(&config.environment);
        if let Some(password) = &config.password {
            let file = self.write_file(&format!("server-{server}.password"), password)?;
            command.arg("--password-file").arg(file);
        }
        self.launch_command(server, &mut command)
    }

    /// Starts a server from a line of shell such as `moim server --join …`, and does not wait.
    ///
    /// The server's directory, addresses and settings are passed as `MOIM_…` variables, so flags
    /// in the line override them. Its `found`, `join`, `flags` and password are not passed.
    pub fn launch_shell(&self, server: u16, line: &str) -> Result<()> {
        let mut shell = self.command("sh");
        // With `exec`, signals reach the server. `env` accepts leading variable assignments.
        shell.args(["-c", &format!("exec env {}", line.trim())]);
        self.launch_command(server, shell.envs(self.server(server).as_variables()))
    }

    /// Starts any command made by [`Self::command`] as a server's process, and does not wait.
    pub fn launch_command(&self, server: u16, command: &mut Command) -> Result<()> {
        ensure!(!self.is_running(server), "server {server} is already running");
        step!("start server {server}");
        if self.server(server).has_own_disk {
            command.env_remove(DISK_LIMIT_VARIABLE);
        }
        let log = File::options().create(true).append(true).open(self.log_path(server))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let process = command.spawn().with_context(|| {
            format!("start {} as server {server}", command.get_program().display())
        })?;
        self.processes.lock().insert(server, process);
        Ok(())
    }

    /// Waits until a server's `/readyz` returns 200. Fails at once if its process exits.
    pub fn await_ready(&self, server: u16) -> Result<()> {
        let mut last = String::new();
        let waited = wait_until(&format!("server {server} is ready"), || {
            if let Some(status) = self.exit_status(server) {
                bail!("server {server} ended with {status}:\n{}", tail(&self.log(server)));
            }
            let response = self.get(server, "/readyz");
            last = response.as_ref().map_or_else(|error| format!("{error:#}"), Response::text);
            Ok(response.is_ok_and(|response| response.status == 200))
        });
        waited.with_context(|| format!("the last response from /readyz was: {last}"))
    }

    /// Kills servers with SIGKILL, and waits until their processes are gone.
    pub fn kill(&self, servers: &[u16]) -> Result<()> {
        step!("kill servers {servers:?}");
        servers.iter().try_for_each(|server| self.signal(*server, Signal::KILL))?;
        servers.iter().try_for_each(|server| self.await_exit(*server).map(drop))
    }

    /// Stops a server with SIGTERM. Fails unless it exits with code 0.
    pub fn stop(&self, server: u16) -> Result<()> {
        step!("stop server {server}");
        self.signal(server, Signal::TERM)?;
        let status = self.await_exit(server)?;
        ensure!(status.success(), "server {server} ended with {status} after SIGTERM");
        Ok(())
    }

    /// Freezes a server with SIGSTOP.
    pub fn pause(&self, server: u16) -> Result<()> {
        step!("pause server {server}");
        self.signal(server, Signal::STOP)
    }

    /// Lets a paused server continue.
    pub fn resume(&self, server: u16) -> Result<()> {
        step!("resume server {server}");
        self.signal(server, Signal::CONT)
    }

    /// Sends a signal to a running server.
    pub fn signal(&self, server: u16, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(self.pid(server)?.cast_signed()).expect("a child's id is positive");
        Ok(kill_process(pid, signal)?)
    }

    /// Waits until a server's process exits.
    pub fn await_exit(&self, server: u16) -> Result<ExitStatus> {
        wait_until(&format!("server {server} exits"), || Ok(!self.is_running(server)))?;
        self.exit_status(server).with_context(|| format!("server {server} was never started"))
    }

    /// How a server's last process exited; `None` if it is running or was never started.
    pub fn exit_status(&self, server: u16) -> Option<ExitStatus> {
        self.processes.lock().get_mut(&server)?.try_wait().ok()?
    }

    /// Whether a server's process is running or paused.
    pub fn is_running(&self, server: u16) -> bool {
        self.pid(server).is_ok()
    }

    /// The numbers of the running servers.
    pub fn running(&self) -> Vec<u16> {
        let started: Vec<u16> = self.processes.lock().keys().copied().collect();
        started.into_iter().filter(|server| self.is_running(*server)).collect()
    }

    /// The resident memory of a running server.
    pub fn resident_bytes(&self, server: u16) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid(server)?))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        Ok(kib.context("/proc reports no resident memory")? << 10)
    }

    /// The process id of a running server.
    pub fn pid(&self, server: u16) -> Result<u32> {
        let mut processes = self.processes.lock();
        let process = processes.get_mut(&server);
        let process = process.with_context(|| format!("server {server} was never started"))?;
        match process.try_wait()? {
            None => Ok(process.id()),
            Some(status) => bail!("server {server} is not running: it ended with {status}"),
        }
    }
}
