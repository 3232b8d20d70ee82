//! The chart and the generated manifests, under real kubelets.
//!
//! Starting Kubernetes is expensive, so each scenario passes through several events.
//!
//! | file | contents |
//! |---|---|
//! | `faults` | crashes, hangs, a drain, dead nodes, a lost volume, and the backup's job |
//! | `upgrade` | the upgrade from the previous release, and the way back |
//! | `resizing` | TLS, scaling and autoscaling |
//! | `sizing` | `shards: auto`, and a new memory limit for a running pod |
//! | `manifests` | the plain manifests, and the move from them to the chart |
//! | `cluster` | Kubernetes itself, which `cluster.sh` runs |
//! | `servers` | the `StatefulSet` of Moim |
//! | `metrics_adapter` | a stand-in for Prometheus and its adapter |

mod cluster;
mod faults;
mod manifests;
mod metrics_adapter;
mod resizing;
mod servers;
mod sizing;
mod upgrade;

use anyhow::Result;

/// The `sh` block of the manual's Kubernetes page that contains these words.
fn documented(words: &str) -> Result<String> {
    crate::deployment::documented("docs/operations/kubernetes.md", words)
}
