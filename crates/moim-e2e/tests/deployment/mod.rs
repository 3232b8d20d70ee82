//! Scenarios for the files in `deploy` and for the Dockerfile.
//!
//! | file | contents |
//! |---|---|
//! | `image` | the image and the Compose file |
//! | `systemd` | the unit, and the server's notifications |
//! | `backups` | the timer and the `CronJob` |
//! | `monitoring` | the alerts and the dashboard |
//! | `kubernetes` | the chart and the generated manifests |
//! | `chart` | the chart's output, without Kubernetes |
//! | `control_plane` | a real Kubernetes control plane |
//! | `kubelet` | a stand-in for the kubelet, which runs pods as processes |
//! | `host` | a private network, and the tools of these scenarios |

#![cfg(target_os = "linux")]

mod backups;
mod chart;
mod control_plane;
mod host;
mod image;
mod kubelet;
mod kubernetes;
mod monitoring;
mod systemd;

use anyhow::{Context as _, Result};
use serde_json::Value;

/// Reads a file of the checkout.
fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(moim_e2e::checkout().join(path)).with_context(|| format!("read {path}"))
}

/// The elements of a JSON array. Any other value has none.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The text of a JSON string. Any other value has an empty one.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
