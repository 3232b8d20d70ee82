//! Reloads the TLS files, the log level and the rates of background work on SIGHUP.

use std::sync::{Arc, LazyLock};

use moim_protocol::Input;
use moim_runtime::config::{Config, NodeConfig, Overrides, process_environment};
use moim_runtime::handle::NodeHandle;
use moim_runtime::net::Certificates;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tracing::{info, warn};

use super::log;

/// The settings that the last SIGHUP has read.
static RELOADED: LazyLock<watch::Sender<Option<NodeConfig>>> =
    LazyLock::new(watch::Sender::default);

/// Passes the reloaded rates to one of the server's nodes. Ends with the runtime.
pub(super) async fn follow(handle: NodeHandle, shards: u32) {
    let mut reloaded = RELOADED.subscribe();
    reloaded.mark_changed();
    while reloaded.changed().await.is_ok() {
        let Some(node) = reloaded.borrow_and_update().clone() else { continue };
        // A new number of shards takes effect only at a restart.
        let options = NodeConfig { shards, ..node }.of_shard(0).options;
        handle.input(Input::Reloaded(Box::new(options)));
    }
}

pub(super) async fn on_hangup(certificates: Option<Arc<Certificates>>, overrides: Overrides) {
    let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
    // A file that blocks must delay neither the certificates nor a shutdown, so a detached thread
    // reads the configuration.
    let (requests, requested) = std::sync::mpsc::sync_channel(1);
    let reader = move || requested.iter().for_each(|()| reload_settings(&overrides));
    if let Err(error) = std::thread::Builder::new().name("moim-reload".to_owned()).spawn(reader) {
        warn!(%error, "failed to start a thread: SIGHUP will not reload any setting");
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

fn reload_settings(overrides: &Overrides) {
    match process_environment().and_then(|environment| Config::load(overrides, environment)) {
        Ok(config) => {
            log::set_level(&config.node.log_level);
            RELOADED.send_replace(Some(config.node));
            info!(
                "SIGHUP: read node.log_level and the rates of background work; other settings change only with a restart"
            );
        }
        Err(error) => {
            warn!("SIGHUP: the settings stay, because the configuration is invalid: {error}");
        }
    }
}
