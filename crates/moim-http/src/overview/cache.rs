//! Shares a gathered document among all clients, so that more clients cause no more requests to
//! other servers. Every user who may read such a document sees the same contents.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::task::spawn_local;
use tokio::time::Instant;

use crate::problem::{Kind, Refusal};
use crate::reply;

/// A document as JSON.
#[derive(Clone, Debug)]
pub(super) struct Cached {
    pub(super) json: Bytes,
    pub(super) expires: Instant,
}

impl Cached {
    pub(super) fn new(document: &impl Serialize, lifetime: Duration) -> Self {
        Self { json: reply::text(document).into(), expires: Instant::now() + lifetime }
    }
}

/// The latest version of one document.
#[derive(Debug, Default)]
pub(super) struct Cache(Arc<Mutex<Option<Cached>>>);

impl Cache {
    /// Returns the cached document, or runs `gather` if it has expired.
    ///
    /// Only one `gather` runs at a time. It runs to its end even if its client disconnects.
    pub(super) async fn get_or(
        &self,
        gather: impl Future<Output = Result<Cached, Refusal>> + 'static,
    ) -> Result<Cached, Refusal> {
        let mut latest = Arc::clone(&self.0).lock_owned().await;
        if let Some(cached) = latest.as_ref().filter(|cached| cached.expires > Instant::now()) {
            return Ok(cached.clone());
        }
        let task = spawn_local(async move {
            let cached = gather.await?;
            *latest = Some(cached.clone());
            Ok(cached)
        });
        task.await.unwrap_or_else(|error| Err(Kind::Internal.because(error.to_string())))
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::LocalSet;

    use super::*;

    #[test]
    fn a_document_is_gathered_again_only_after_it_has_expired() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        LocalSet::new().block_on(&runtime, async {
            let cache = Cache::default();
            for (document, lifetime_s, expected) in [(1, 0, "1"), (2, 3_600, "2"), (3, 0, "2")] {
                let lifetime = Duration::from_secs(lifetime_s);
                let gather = async move { Ok(Cached::new(&document, lifetime)) };
                assert_eq!(cache.get_or(gather).await.unwrap().json, expected);
            }
        });
    }
}
