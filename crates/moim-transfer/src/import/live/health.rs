//! Checks the kind and identity of a source, and whether its data is current.

use std::time::{Duration, Instant};

use super::connection::SILENCE_MAX;
use super::history::{History, Server};
use super::source::Source;
use crate::clock::checked_info;
use crate::import::now_ms;
use crate::{Error, Interrupt, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

const STALE_REMEDY: &str =
    "repair its link, import from the master, or accept old data with --allow-stale";

impl Source {
    pub(super) fn reject_sentinel(&mut self, address: &str) -> Result<()> {
        let info = self.info(address, "server")?;
        let mode = info.get("redis_mode").or_else(|| info.get("server_mode"));
        if mode.is_some_and(|mode| mode == "sentinel") {
            return Err(Error::failed(format!(
                "the source {address} is a Sentinel, which has no keys; name the master in --from. \
                 `SENTINEL GET-MASTER-ADDR-BY-NAME NAME` returns its address"
            )));
        }
        Ok(())
    }

    pub(super) fn history(&mut self) -> Result<History> {
        let mut history = History { read_ms: now_ms(), servers: Vec::new() };
        for master in self.masters() {
            let mut info = checked_info(self.connection(&master)?, "server")?;
            info.append(&mut self.info(&master, "replication")?);
            history.servers.push(Server::of(&info));
        }
        Ok(history)
    }

    /// Fails if the source is a replica without a link to its master. Otherwise returns an upper bound on the time since a
    /// replica last heard from its master.
    pub(super) fn check_current(&mut self) -> Result<Duration> {
        let mut silence = Duration::ZERO;
        if self.allows_stale {
            return Ok(silence);
        }
        for address in self.masters() {
            let info = self.info(&address, "replication")?;
            if info.get("master_link_status").is_some_and(|status| status != "up") {
                return Err(Error::unavailable(format!(
                    "the source {address} is a replica whose link to its master is down, so its keys may be old; \
                     {STALE_REMEDY}"
                )));
            }
            if let Some(Ok(seconds)) =
                info.get("master_last_io_seconds_ago").map(|it| it.parse::<u32>())
            {
                silence = silence.max(Duration::from_secs(u64::from(seconds) + 1));
            }
        }
        Ok(silence)
    }

    /// Waits until a replica has heard from its master after `since`. A link can be broken for a minute before the
    /// replica reports it. A master sends a ping every ten seconds.
    pub(super) fn await_master(&mut self, since: Instant, stop: &Interrupt) -> Result<()> {
        let began = Instant::now();
        while since.elapsed() < self.check_current()? {
            if began.elapsed() > SILENCE_MAX {
                return Err(Error::unavailable(format!(
                    "the source is a replica that hears nothing from its master; {STALE_REMEDY}"
                )));
            }
            stop.sleep(POLL_INTERVAL)?;
        }
        Ok(())
    }
}
