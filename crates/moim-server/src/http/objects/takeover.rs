//! Completes a half-replaced collection whose client does not return.
//!
//! The first part of a large value removes the old one, and the key then answers `-LOADING`. The server has received the
//! whole value by then, so it can write the rest if the command is killed. It never sends the first part, and the other
//! parts apply only while the key has their mark. So a takeover cannot overwrite a later write.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use moim_api::record::KeyRecord;
use moim_commands::transfer::{Elements, Parts};
use moim_core::NamespaceId;
use tokio::task::{JoinHandle, spawn_local};

use super::Scope;
use super::replace::{KeyWriter, NotWritten};

/// The most values that a node holds for takeovers. An import has this many batches in flight.
const VALUES_MAX: usize = 4;

/// The most attempts of one takeover.
const ATTEMPTS_MAX: usize = 60;

/// The takeovers of one node, by namespace and key.
#[derive(Debug, Default)]
pub(super) struct Takeovers(RefCell<BTreeMap<(NamespaceId, Bytes), JoinHandle<()>>>);

impl KeyWriter<'_> {
    /// Leaves the key to the current request.
    pub(super) fn cancel_takeover(&self) {
        let id = (self.scope.id, self.record.key.clone());
        if let Some(task) = self.site.transfers.takeovers.0.borrow_mut().remove(&id) {
            task.abort();
        }
    }

    /// Writes the remaining parts after a delay, unless another request for the key arrives.
    pub(super) fn schedule_takeover(&self, elements: Elements, parts: Parts, expires_ms: u64) {
        self.cancel_takeover();
        let mut tasks = self.site.transfers.takeovers.0.borrow_mut();
        tasks.retain(|_, task| !task.is_finished());
        if tasks.len() >= VALUES_MAX {
            return;
        }
        // The key is copied, so that the map does not keep the request's body in memory.
        let key = Bytes::copy_from_slice(&self.record.key);
        let (site, record) = (Rc::clone(self.site), KeyRecord::deletion(key.clone()));
        let scope =
            Scope { work_until: None, deadline_ms: None, client: None, ..self.scope.clone() };
        let task = spawn_local(async move {
            let writer = KeyWriter { site: &site, scope: &scope, record: &record };
            for _ in 0..ATTEMPTS_MAX {
                tokio::time::sleep(site.context.settings.takeover_delay).await;
                if writer.watch().await.is_ok_and(|(found, _)| found.unfinished().is_none()) {
                    return;
                }
                let result = writer.put_parts(&elements, &parts, 1, expires_ms).await;
                if matches!(result, Ok(()) | Err(NotWritten::Rejected(..))) {
                    return;
                }
            }
        });
        tasks.insert((self.scope.id, key), task);
    }
}
