//! Talks to servers through the Redis protocol, HTTP and the `moim` command line.
//!
//! All of these authenticate with the server's configured password, if it has one.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::Cluster;
use crate::http::{self, Response};
use crate::process::{Background, Finished, run};
use crate::redis::{Connection, Reply};
use crate::step;
use crate::wait::TIMEOUT;

/// The limit for `moim bench`, which runs for as long as its arguments say.
const BENCH_TIMEOUT: Duration = Duration::from_hours(2);

impl Cluster {
    /// Opens a connection to a server's plain Redis port.
    pub fn redis(&self, server: u16) -> Result<Connection> {
        let config = self.server(server);
        let mut connection = Connection::open(config.addresses.redis)
            .with_context(|| format!("connect to server {server}"))?;
        if let Some(password) = &config.password {
            connection.expect(&["AUTH", password])?;
        }
        Ok(connection)
    }

    /// Opens a connection that reads and writes at a consistency level, such as `ALL`.
    pub fn redis_at(&self, server: u16, level: &str) -> Result<Connection> {
        let mut connection = self.redis(server)?;
        connection.expect(&["MOIM.LEVEL", "READ", level, "WRITE", level])?;
        Ok(connection)
    }

    /// Sends one command on a new connection. Fails if the reply is an error.
    pub fn call(&self, server: u16, words: &[&str]) -> Result<Reply> {
        self.redis(server)?.expect(words).with_context(|| format!("on server {server}"))
    }

    /// Sends an HTTP request. An error status is returned as a response.
    pub fn http(&self, server: u16, method: &str, path: &str, body: &str) -> Result<Response> {
        let config = self.server(server);
        let bearer = config.password.map(|password| format!("Bearer {password}"));
        let header = bearer.as_deref().map(|bearer| ("Authorization", bearer));
        http::request(config.addresses.http, method, path, header.as_slice(), body.as_bytes())
    }

    /// Sends a GET request.
    pub fn get(&self, server: u16, path: &str) -> Result<Response> {
        self.http(server, "GET", path, "")
    }

    /// Sends a PUT request.
    pub fn put(&self, server: u16, path: &str, body: &str) -> Result<Response> {
        self.http(server, "PUT", path, body)
    }

    /// Sends a POST request without a body.
    pub fn post(&self, server: u16, path: &str) -> Result<Response> {
        self.http(server, "POST", path, "")
    }

    /// Fetches a JSON document. Fails unless the status is 200.
    pub fn json(&self, server: u16, path: &str) -> Result<Value> {
        let response = self.get(server, path)?;
        let status = response.status;
        ensure!(status == 200, "GET {path} on server {server}: {status} {}", response.text());
        response.json()
    }

    /// A server's `/v1/status` document.
    pub fn status(&self, server: u16) -> Result<Value> {
        self.json(server, "/v1/status")
    }

    /// The sum of a metric's samples on one server. See [`http::metric_sum`] for the selector.
    pub fn metric(&self, server: u16, selector: &str) -> Result<f64> {
        http::metric_sum(&self.get(server, "/metrics")?.text(), selector)
            .with_context(|| format!("server {server} has no metric {selector}"))
    }

    /// Runs `moim` against the running server with the lowest number. Any exit code is returned;
    /// check it with [`Finished::successful`] or [`Finished::exited_with`].
    pub fn moim(&self, words: &[&str]) -> Result<Finished> {
        self.moim_at(self.first_running(), words)
    }

    /// Like [`Self::moim`], against a given server.
    pub fn moim_at(&self, server: u16, words: &[&str]) -> Result<Finished> {
        step!("moim {}", words.join(" "));
        let finished = run(self.client_command(server, "moim").args(words), TIMEOUT)?;
        step!("{}\n{}", finished.status, finished.output().trim_end());
        Ok(finished)
    }

    /// Starts `moim` in the background, against a given server.
    pub fn spawn_moim(&self, server: u16, words: &[&str]) -> Result<Background> {
        step!("moim {} &", words.join(" "));
        Background::start(self.client_command(server, "moim").args(words))
    }

    /// Runs a script with `sh -e`. In it, `moim` talks to a given server by default.
    pub fn shell(&self, server: u16, script: &str) -> Result<Finished> {
        step!("$ {}", script.trim_end());
        let finished = run(self.client_command(server, "sh").args(["-ec", script]), TIMEOUT)?;
        step!("{}\n{}", finished.status, finished.output().trim_end());
        Ok(finished)
    }

    /// Runs `moim bench` on `keys` keys of 2 KB, and returns its report. Fails if a request failed.
    pub fn bench(&self, keys: u64, words: &[&str]) -> Result<Value> {
        let finished = self.spawn_bench(keys, words)?.wait(BENCH_TIMEOUT)?.successful()?;
        if finished.stdout.trim().is_empty() { Ok(Value::Null) } else { finished.json() }
    }

    /// Starts `moim bench` in the background. It prints its report as JSON.
    pub fn spawn_bench(&self, keys: u64, words: &[&str]) -> Result<Background> {
        let usual = ["bench", "--keys", &keys.to_string(), "--json", "-"];
        self.spawn_moim(self.first_running(), &[&usual, words].concat())
    }

    /// Writes the `keys` keys of 2 KB that `moim bench` uses.
    pub fn fill(&self, keys: u64) -> Result<()> {
        self.bench(keys, &["--fill", "--duration", "0s"]).map(drop)
    }

    pub(crate) fn first_running(&self) -> u16 {
        self.running().first().copied().unwrap_or(1)
    }

    /// A command whose environment has a server's address and password.
    fn client_command(&self, server: u16, program: &str) -> Command {
        let config = self.server(server);
        let mut command = self.command(program);
        command.env("MOIM_ADDR", config.addresses.http.to_string());
        command.envs(config.password.map(|password| ("MOIM_PASSWORD", password)));
        command
    }
}
