//! Replaces one key with a record. Doing that twice has the same result as doing it once, so failures are retried.

use std::time::Duration;

use bytes::Bytes;
use moim_api::record::{Record, ValueType, Version};
use moim_commands::payload::DumpError;
use moim_commands::program::Code;
use moim_commands::{OwnedArguments, split_array};
use moim_core::object::{Context, ItemMeta, SIBLINGS_MAX};
use moim_node::api::{Action, Expiry, Failure, Intent};
use moim_node::namespace::{Conflict, Namespace};
use moim_node::program::{Program, Watched};
use moim_node::{Outcome, Request};

use super::{Scope, TIMEOUT_MS, parts};
use crate::buffer_pool;
use crate::http::document::RejectionReason;
use crate::http::failure::too_large;
use crate::http::operation::unexpected;
use crate::http::problem::{Kind, Refusal};
use crate::http::site::Site;

/// The waits before the retries of one record. After the last, the batch fails and its client retries.
const RETRY_WAITS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(250)];

/// A larger payload is decoded on another thread.
const INLINE_BYTES_MAX: usize = 32 << 10;

/// Why a record was not written.
pub(super) enum NotWritten {
    /// The namespace cannot hold the record.
    Rejected(RejectionReason, String),
    /// The cluster cannot write at the moment.
    Failed(Refusal),
}

/// Gives the key the values of the record. A record without a value deletes the key.
pub(super) async fn replace(site: &Site, scope: &Scope, record: &Record) -> Result<(), NotWritten> {
    let writer = KeyWriter { site, scope, record };
    for wait in RETRY_WAITS {
        match writer.attempt().await {
            Err(NotWritten::Failed(_)) => Box::pin(tokio::time::sleep(wait)).await,
            ended => return ended,
        }
    }
    writer.attempt().await
}

struct KeyWriter<'a> {
    site: &'a Site,
    scope: &'a Scope,
    record: &'a Record,
}

impl KeyWriter<'_> {
    async fn attempt(&self) -> Result<(), NotWritten> {
        let Record { value_type, versions, .. } = self.record;
        match (self.scope.conflict, value_type, &versions[..]) {
            (_, _, []) => self.send(Action::Delete { context: None }).await.map(drop),
            (Conflict::Lww, ValueType::String, [version]) => self.put(version, None).await,
            (Conflict::Lww, _, [version]) => Box::pin(self.put_collection(version)).await,
            (Conflict::Siblings, ValueType::String, _) => Box::pin(self.put_siblings()).await,
            (Conflict::Lww, _, _) => Err(NotWritten::Rejected(
                RejectionReason::Siblings,
                format!(
                    "the key has {} siblings, and namespace '{}' keeps only one value; use a namespace with conflict = \
                     \"siblings\"",
                    versions.len(),
                    self.scope.name
                ),
            )),
            (Conflict::Siblings, _, _) => Err(NotWritten::Rejected(
                RejectionReason::Type,
                format!(
                    "the value is a {}, and namespace '{}' stores only strings; use a namespace with conflict = \"lww\"",
                    value_type.name(),
                    self.scope.name
                ),
            )),
        }
    }

    async fn put(&self, version: &Version, context: Option<Context>) -> Result<(), NotWritten> {
        let value = buffer_pool::draft_with_item(&version.value, ItemMeta::of_flags(version.flags));
        let expiry = Expiry::of_deadline(version.expires_ms);
        self.send(Action::Put { value, expiry, context }).await.map(drop)
    }

    /// Writes each sibling with the context of one read. They replace what that read has found, but not each other.
    async fn put_siblings(&self) -> Result<(), NotWritten> {
        let Record { key, versions, .. } = self.record;
        if versions.len() > SIBLINGS_MAX {
            let why =
                format!("the key has {} siblings, the limit is {SIBLINGS_MAX}", versions.len());
            return Err(NotWritten::Rejected(RejectionReason::Siblings, why));
        }
        if versions.iter().any(|version| version.flags != 0) {
            let why = format!(
                "the value has Memcached flags, which namespace '{}' cannot store; use a namespace with conflict = \"lww\"",
                self.scope.name
            );
            return Err(NotWritten::Rejected(RejectionReason::Type, why));
        }
        let limit_bytes = self.site.context.handle.view(|node| {
            node.namespaces().get(self.scope.id).map_or(u64::MAX, Namespace::pair_bytes_max)
        });
        let sizes = versions.iter().map(|version| (key.len() + version.value.len()) as u64);
        if let Some(pair_bytes) = sizes.max().filter(|bytes| *bytes > limit_bytes) {
            return Err(self.not_written(&Failure::TooLarge { pair_bytes, limit_bytes }));
        }
        let Outcome::Found(found) = self.send(Action::Peek).await? else {
            return Err(NotWritten::Failed(unexpected()));
        };
        for version in versions {
            self.put(version, found.context.clone()).await?;
        }
        Ok(())
    }

    async fn put_collection(&self, version: &Version) -> Result<(), NotWritten> {
        let bytes_max = self.site.context.handle.view(|node| node.options().collection_bytes_max);
        let (key, version) = (self.record.key.clone(), version.clone());
        let is_small = version.value.len() <= INLINE_BYTES_MAX;
        let split = move || parts::split(&key, &version, bytes_max);
        let transactions = if is_small {
            split()
        } else {
            tokio::task::spawn_blocking(split)
                .await
                .map_err(|_panicked| NotWritten::Failed(unexpected()))?
        };
        let transactions = transactions.map_err(|error| bad_payload(error, bytes_max))?;
        let needs_guard = self.scope.is_consistent && transactions.len() > 1;
        for (index, commands) in transactions.into_iter().enumerate() {
            let guard = if needs_guard { Some(self.guard().await?) } else { None };
            let result = self.run(commands, guard).await;
            // A part of a collection must not stay behind as if it were the whole.
            if index > 0 && matches!(result, Err(NotWritten::Rejected(..))) {
                self.send(Action::Delete { context: None }).await?;
            }
            result?;
        }
        Ok(())
    }

    /// Watches the key, as `WATCH` does. In a consistent namespace, a part that has timed out may still be applied later.
    /// With this guard it is not applied once a retry has written the key.
    async fn guard(&self) -> Result<(Bytes, Watched), NotWritten> {
        let since_ms = self.site.context.handle.now().wall_ms;
        let Outcome::Found(found) = self.send(Action::Peek).await? else {
            return Err(NotWritten::Failed(unexpected()));
        };
        Ok((self.record.key.clone(), Watched::new(0, &found, since_ms)))
    }

    async fn run(
        &self,
        commands: Vec<OwnedArguments>,
        guard: Option<(Bytes, Watched)>,
    ) -> Result<(), NotWritten> {
        let program = Program::of(Code::transaction(commands), guard);
        let reply = match self.send(Action::Run(Box::new(program))).await? {
            Outcome::Ran(Some(reply)) => reply,
            Outcome::Ran(None) => {
                let why = "another write changed a key while its record was being written; retry the batch";
                return Err(NotWritten::Failed(Kind::Unavailable.because(why)));
            }
            _ => return Err(NotWritten::Failed(unexpected())),
        };
        let replies = split_array(&reply).unwrap_or_else(|| vec![reply]);
        let Some(error) = replies.iter().find_map(|reply| reply.strip_prefix(b"-")) else {
            return Ok(());
        };
        let error = String::from_utf8_lossy(error);
        let (code, text) = error.trim_end().split_once(' ').unwrap_or_default();
        let reason = match code {
            "OOM" | "TOOLARGE" => RejectionReason::TooLarge,
            _ => RejectionReason::Other,
        };
        Err(NotWritten::Rejected(reason, text.to_owned()))
    }

    async fn send(&self, action: Action) -> Result<Outcome, NotWritten> {
        let (namespace, key) = (self.scope.id, self.record.key.clone());
        let timeout_ms = Some(TIMEOUT_MS);
        let request = Request { namespace, key, action, r: None, w: None, timeout_ms };
        match self.site.context.handle.transfer(request).await {
            Outcome::Failed(failure) => Err(self.not_written(&failure)),
            outcome => Ok(outcome),
        }
    }

    fn not_written(&self, failure: &Failure) -> NotWritten {
        match failure {
            Failure::TooLarge { pair_bytes, limit_bytes } => {
                let problem = too_large(*pair_bytes, *limit_bytes, &self.scope.name);
                NotWritten::Rejected(RejectionReason::TooLarge, problem.detail)
            }
            failure => NotWritten::Failed(self.site.refuse(failure, Intent::Write)),
        }
    }
}

fn bad_payload(error: DumpError, bytes_max: u64) -> NotWritten {
    let (reason, why) = match error {
        DumpError::Checksum | DumpError::Content => {
            (RejectionReason::Malformed, "the value is not a valid payload of DUMP".to_owned())
        }
        DumpError::Type => (
            RejectionReason::Type,
            "Moim stores only strings, hashes, lists, sets, sorted sets and streams".to_owned(),
        ),
        DumpError::TooLong => (
            RejectionReason::TooLarge,
            format!(
                "one collection may take {bytes_max} bytes of memory, and this one takes more; raise \
                 node.memory_bytes on all servers"
            ),
        ),
    };
    NotWritten::Rejected(reason, why)
}
