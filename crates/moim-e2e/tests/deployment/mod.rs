//! Scenarios for the files in `deploy` and for the Dockerfile.
//!
//! | file | contents |
//! |---|---|
//! | `docker` | the image and the Compose file, under a Docker engine |
//! | `kubernetes` | the chart and the generated manifests, under real kubelets |
//! | `chart` | the chart's output, without Kubernetes |
//! | `systemd` | the unit, and the server's notifications |
//! | `backups` | the timer |
//! | `monitoring` | the alerts and the dashboard |
//! | `host` | a private network, and the tools of these scenarios |
//! | `machines` | simulated machines that run containers |
//! | `image` | the image of a compiled program |
//! | `load` | clients that write during a scenario |

#![cfg(target_os = "linux")]

mod backups;
mod chart;
mod docker;
mod host;
mod image;
mod kubernetes;
mod load;
mod machines;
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

/// The first `sh` block of a page that contains these words.
fn documented(page: &str, words: &str) -> Result<String> {
    let blocks = moim_e2e::code_blocks(&read(page)?, "sh");
    let block = blocks.into_iter().find(|block| block.contains(words));
    block.with_context(|| format!("{page} has no command with '{words}'"))
}
