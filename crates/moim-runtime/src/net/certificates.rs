//! The server's certificate, key and authorities, which all of its nodes share.
//!
//! The files are read every two seconds and on SIGHUP. Their contents are compared, because Kubernetes
//! replaces links without changing modification times. New connections use the new files, and existing
//! connections go on. Files that cannot be used never replace those in use.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use moim_api::document;
use moim_tls::{Mode, ServerFiles, ServerPaths, ServerTls, format_time, now_s, rejection};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{info, warn};

use crate::config::{ConfigError, NodeConfig};
use crate::log_limit::LogLimit;

/// The interval at which the files are read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The TLS settings of a server that has TLS on.
#[derive(Debug)]
pub struct Certificates {
    pub(super) mode: Mode,
    client_mode: Mode,
    paths: ServerPaths,
    state: Mutex<State>,
    reload_requested: Notify,
}

#[derive(Debug)]
struct State {
    /// The contents from which `tls` was built.
    files: ServerFiles,
    tls: Arc<ServerTls>,
    /// The reason why the files on disk are not in use.
    reload_error: Option<String>,
}

impl Certificates {
    /// Loads the files. Returns `None` if TLS is off.
    pub fn load(node: &NodeConfig) -> Result<Option<Arc<Self>>, ConfigError> {
        let Some((files, tls)) = node.load_tls()? else { return Ok(None) };
        let (mode, client_mode) = (node.tls_mode(), node.tls_client_certs);
        info!(
            mode = mode.name(),
            client_certs = client_mode.name(),
            expires = format_time(tls.validity.until_s),
            "TLS is on"
        );
        tls.warning.iter().for_each(|warning| warn!("{warning}"));
        let state = Mutex::new(State { files, tls: Arc::new(tls), reload_error: None });
        let (paths, reload_requested) = (node.tls_paths(), Notify::new());
        Ok(Some(Arc::new(Self { mode, client_mode, paths, state, reload_requested })))
    }

    /// The configurations for a new connection.
    pub(super) fn current(&self) -> Arc<ServerTls> {
        Arc::clone(&self.state.lock().tls)
    }

    /// The part of `/v1/status` about TLS.
    pub(super) fn status(&self) -> document::Tls {
        let state = self.state.lock();
        document::Tls {
            mode: self.mode.name().to_owned(),
            client_certs: self.client_mode.name().to_owned(),
            valid_from_s: state.tls.validity.from_s,
            expires_s: state.tls.validity.until_s,
            reload_error: state.reload_error.clone(),
            chain: state.tls.chain.clone(),
            authorities: state.tls.authorities.clone(),
        }
    }

    /// Has the files read now.
    pub fn request_reload(&self) {
        self.reload_requested.notify_one();
    }

    /// Reloads the files whenever they change.
    pub async fn watch(self: Arc<Self>) -> Infallible {
        let (mut log, mut last_error) = (LogLimit::default(), None);
        loop {
            let requested = self.reload_requested.notified();
            let is_requested = tokio::time::timeout(RELOAD_INTERVAL, requested).await.is_ok();
            let certificates = Arc::clone(&self);
            let reloaded = tokio::task::spawn_blocking(move || certificates.reload()).await;
            let error = reloaded.unwrap_or_else(|error| Err(error.to_string())).err();
            // A key and its certificate are replaced one after the other, so a single failure is normal.
            let lasting = error.clone().filter(|_| is_requested || last_error.is_some());
            match &lasting {
                Some(error) if log.admits("reload", error) || is_requested => {
                    warn!("cannot reload the TLS files, so the previous ones stay in use: {error}");
                }
                Some(_) => {}
                None => log.forget("reload"),
            }
            self.state.lock().reload_error = lasting;
            last_error = error;
        }
    }

    /// Reads the files, and uses them from now on if they have changed. It blocks.
    pub(super) fn reload(&self) -> Result<(), String> {
        let files = self.paths.read()?;
        if files == self.state.lock().files {
            return Ok(());
        }
        let (tls, now_s) = (ServerTls::new(&files, self.client_mode)?, now_s());
        if let Some(problem) = tls.validity.problem(now_s)
            && self.current().validity.problem(now_s).is_none()
        {
            let path = self.paths.certificate.display();
            return Err(format!("the new certificate in {path}, or its authority, {problem}"));
        }
        info!(expires = format_time(tls.validity.until_s), "reloaded the TLS files");
        if let Some(problem) = rejection(&tls.chain, &self.current().authorities, now_s) {
            warn!(
                "servers that still have the previous CA file will reject new connections with this server, because \
                 its new certificate {problem}. Add the new authority to the CA file of every server, and run `moim doctor`"
            );
        }
        tls.warning.iter().for_each(|warning| warn!("{warning}"));
        *self.state.lock() = State { files, tls: Arc::new(tls), reload_error: None };
        Ok(())
    }
}
