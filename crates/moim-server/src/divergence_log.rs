//! Raises an alarm when the owners of a consistent group have different histories, and saves this node's entries in a file.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use moim_protocol::consistent::{Change, ChangeKind, Divergence};
use moim_runtime::handle::NodeHandle;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::error;

/// The interval at which the node is asked for its reports.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The directory of the files, within the data directory.
const DIRECTORY: &str = "diverged";

/// Runs until the runtime ends.
pub(super) async fn watch(handle: NodeHandle, data_dir: PathBuf) {
    let mut last = 0;
    loop {
        sleep(POLL_INTERVAL).await;
        for report in handle.view(|node| node.divergences(last)) {
            last = report.number;
            let (place, peer) = (report.place, report.peer);
            let name =
                handle.view(|node| Some(node.namespaces().get(place.namespace)?.name.clone()));
            let (name, partition) =
                (name.unwrap_or_else(|| place.namespace.0.to_string()), place.partition.get());
            let file = format!("{}-{partition}-{}.jsonl", place.namespace.0, report.time.as_u64());
            let path = data_dir.join(DIRECTORY).join(file);
            let shown = path.display().to_string();
            let saved = spawn_blocking(move || save(&report, &path)).await;
            let entries = match saved.map_err(io::Error::other).and_then(|saved| saved) {
                Ok(()) => format!("This node's latest entries are in {shown}"),
                Err(why) => {
                    format!("This node's latest entries could not be saved in {shown}: {why}")
                }
            };
            error!(
                "ALARM: this node and node {peer} have different histories of partition {partition} of consistent \
                 namespace '{name}', so acknowledged writes are lost. {entries}. See docs/runbooks/alerts.md#moimgroupsdiverged"
            );
        }
    }
}

/// Writes one line for each entry.
fn save(report: &Divergence, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    let mut out = BufWriter::new(&file);
    for entry in &report.entries {
        let changes: Vec<_> = entry.changes.iter().map(change).collect();
        let line = json!({"index": entry.index, "changes": changes, "entry_base64": STANDARD.encode(&entry.encoded)});
        writeln!(out, "{line}")?;
    }
    out.flush()?;
    file.sync_all()
}

fn change(change: &Change) -> Value {
    let (kind, value) = match &change.kind {
        ChangeKind::Set(value) => ("set", Some(value)),
        ChangeKind::Collection => ("collection", None),
        ChangeKind::Deleted => ("deleted", None),
        ChangeKind::Expired => ("expired", None),
    };
    let mut fields = json!({"time_ms": change.stamp.millis(), "kind": kind});
    for (name, bytes) in
        [("key", &change.key)].into_iter().chain(value.map(|value| ("value", value)))
    {
        match str::from_utf8(bytes) {
            Ok(text) => fields[name] = text.into(),
            Err(_) => fields[format!("{name}_base64")] = STANDARD.encode(bytes).into(),
        }
    }
    fields
}
