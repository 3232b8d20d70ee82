//! Reloads the TLS files and the log level on SIGHUP.

use std::sync::Arc;

use moim_runtime::config::{Config, Overrides, process_environment};
use moim_runtime::net::Certificates;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

use super::log;

pub(super) async fn on_hangup(certificates: Option<Arc<Certificates>>, overrides: Overrides) {
    let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
    // A file that blocks must delay neither the certificates nor a shutdown, so a detached thread
    // reads the configuration.
    let (requests, requested) = std::sync::mpsc::sync_channel(1);
    let reader = move || requested.iter().for_each(|()| reload_log_level(&overrides));
    if let Err(error) = std::thread::Builder::new().name("moim-reload".to_owned()).spawn(reader) {
        warn!(%error, "failed to start a thread: SIGHUP will not reload the log level");
    }
    while hangup.recv().await.is_some() {
        if let Some(certificates) = &certificates {
            info!("SIGHUP: reading the TLS files");
            certificates.request_reload();
        }
        // If the queue is full, its request will read the latest file.
        requests.try_send(()).ok();
    }
}

fn reload_log_level(overrides: &Overrides) {
    match process_environment().and_then(|environment| Config::load(overrides, environment)) {
        Ok(config) => {
            log::set_level(&config.node.log_level);
            info!("SIGHUP: read node.log_level; other settings change only with a restart");
        }
        Err(error) => {
            warn!("SIGHUP: the log level stays, because the configuration is invalid: {error}");
        }
    }
}
