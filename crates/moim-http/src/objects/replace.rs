//! Replaces one key with a record. Doing that twice has the same result as doing it once, so failures are retried.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use moim_api::record::{KeyRecord, ValueType, Version};
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{EncodedReply, OwnedArguments, memcached};
use moim_core::object::{Context, ItemMeta, SIBLINGS_MAX};
use moim_protocol::api::{Action, Expiry, Failure, Found, Intent};
use moim_protocol::namespace::{Conflict, Namespace, PAIR_BYTES_MAX};
use moim_protocol::program::{Program, Watched};
use moim_protocol::{Outcome, Request};
use moim_runtime::buffer_pool;

use super::{Scope, TIMEOUT_MS};
use crate::document::RejectionReason;
use crate::failure::too_large;
use crate::operation::unexpected;
use crate::presence::Presence;
use crate::problem::{Kind, Refusal};
use crate::site::Site;

/// The waits before the retries of one record. After the last, the batch fails and its client retries.
const RETRY_WAITS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(250)];

/// Why a record was not written.
pub(super) enum NotWritten {
    /// The namespace cannot hold the record.
    Rejected(RejectionReason, String),
    /// The key has a value, and the batch writes only missing keys.
    Exists,
    /// The cluster cannot write at the moment.
    Failed(Refusal),
    /// Only the client may try again. If it has gone, another client may be writing a later value.
    Stopped(Refusal),
}

impl NotWritten {
    pub(super) fn superseded() -> Self {
        let why = "another client wrote a key while its record was being written; retry the batch";
        Self::Stopped(Kind::Unfinished.because(why))
    }
}

/// Gives the key the values of the record. A record without a value deletes the key.
pub(super) async fn replace(
    site: &Rc<Site>,
    scope: &Scope,
    record: &KeyRecord,
) -> Result<(), NotWritten> {
    let writer = KeyWriter { site, scope, record };
    for wait in RETRY_WAITS {
        match writer.attempt().await {
            Err(NotWritten::Failed(_)) => Box::pin(tokio::time::sleep(wait)).await,
            ended => return ended,
        }
    }
    writer.attempt().await
}

pub(super) struct KeyWriter<'a> {
    pub(super) site: &'a Rc<Site>,
    pub(super) scope: &'a Scope,
    pub(super) record: &'a KeyRecord,
}

impl KeyWriter<'_> {
    async fn attempt(&self) -> Result<(), NotWritten> {
        let KeyRecord { value_type, versions, .. } = self.record;
        match (self.scope.conflict, value_type, &versions[..]) {
            (_, _, []) => self.delete().await,

            (Conflict::Lww, _, [version]) if let Some(part) = self.record.part => {
                Box::pin(self.put_part(part, version)).await
            }
            (Conflict::Lww, ValueType::String, [version]) if self.is_bitmap(version) => {
                Box::pin(self.put_bitmap(version)).await
            }
            (Conflict::Lww, ValueType::String, [version]) if self.scope.only_missing => {
                Box::pin(self.put_guarded(version)).await
            }
            (Conflict::Lww, ValueType::String, [version]) => self.put(version, None).await,
            (Conflict::Lww, _, [version]) => Box::pin(self.put_collection(version)).await,
            (Conflict::Siblings, ValueType::String, _) if self.record.part.is_none() => {
                Box::pin(self.put_siblings()).await
            }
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
                    if *value_type == ValueType::String {
                        "large bitmap"
                    } else {
                        value_type.name()
                    },
                    self.scope.name
                ),
            )),
        }
    }

    pub(super) async fn delete(&self) -> Result<(), NotWritten> {
        if self.scope.only_missing {
            return Box::pin(self.watch()).await.map(drop);
        }
        self.send(Action::Delete { context: None }).await.map(drop)
    }

    /// Writes a string in a transaction, because a plain write cannot have a guard.
    async fn put_guarded(&self, version: &Version) -> Result<(), NotWritten> {
        let item = ItemMeta::of_flags(version.flags);
        let expiry = Expiry::of_deadline(version.expires_ms);
        let set = memcached::set_command(&self.record.key, &version.value, item, expiry, false);
        self.run(vec![set], None).await.map(drop)
    }

    async fn put(&self, version: &Version, context: Option<Context>) -> Result<(), NotWritten> {
        let value = buffer_pool::draft_with_item(&version.value, ItemMeta::of_flags(version.flags));
        let expiry = Expiry::of_deadline(version.expires_ms);
        self.send(Action::Put { value, expiry, context }).await.map(drop)
    }

    /// Writes each sibling with the context of one read. They replace what that read has found, but not each other.
    async fn put_siblings(&self) -> Result<(), NotWritten> {
        let KeyRecord { key, versions, .. } = self.record;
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
        let limit_bytes = self.pair_bytes_max();
        let sizes = versions.iter().map(|version| (key.len() + version.value.len()) as u64);
        if let Some(pair_bytes) = sizes.max().filter(|bytes| *bytes > limit_bytes) {
            return Err(self.not_written(&Failure::TooLarge { pair_bytes, limit_bytes }));
        }
        let (found, _) = self.watch().await?;
        for version in versions {
            self.put(version, found.context.clone()).await?;
        }
        Ok(())
    }

    /// The limit of a key with one value or element. A restore also accepts those that a higher limit has allowed.
    pub(super) fn pair_bytes_max(&self) -> u64 {
        self.site.context.handle.view(|node| {
            let policy = node.namespaces().get(self.scope.id).filter(|_| !self.scope.is_restoring);
            policy.map_or(PAIR_BYTES_MAX, Namespace::pair_bytes_max)
        })
    }

    /// Reads the key without its elements. The guard makes a later write depend on this read, as `WATCH` does.
    /// It fails if the key exists and the batch writes only missing keys.
    pub(super) async fn watch(&self) -> Result<(Found, (Bytes, Watched)), NotWritten> {
        let since_ms = self.site.context.handle.now().wall_ms;
        let Outcome::Found(found) = self.send(Action::Peek).await? else {
            return Err(NotWritten::Failed(unexpected()));
        };
        if self.scope.only_missing && !found.versions.is_empty() {
            return Err(NotWritten::Exists);
        }
        let guard = (self.record.key.clone(), Watched::new(0, &found, since_ms));
        Ok((found, guard))
    }

    /// Runs a transaction. Returns its last reply if that is a number, and otherwise 0. Returns `None` if the guard has
    /// stopped the transaction. If the batch writes only missing keys, every transaction has a guard.
    pub(super) async fn run(
        &self,
        commands: Vec<OwnedArguments>,
        guard: Option<(Bytes, Watched)>,
    ) -> Result<Option<i64>, NotWritten> {
        let guard = if self.scope.only_missing { Some(self.watch().await?.1) } else { guard };
        let program = Program::of(Code::transaction(commands), guard);
        let reply = match self.send(Action::Run(Box::new(program))).await? {
            Outcome::Ran(ProgramResult::Done { reply, .. }) => reply,
            Outcome::Ran(ProgramResult::WatchedKeyChanged) if self.scope.only_missing => {
                return Err(NotWritten::superseded());
            }
            Outcome::Ran(ProgramResult::WatchedKeyChanged) => return Ok(None),
            _ => return Err(NotWritten::Failed(unexpected())),
        };
        let replies = reply.elements().unwrap_or_else(|| vec![reply]);
        let Some(error) = replies.iter().find_map(EncodedReply::error_text) else {
            let number = replies.last().and_then(EncodedReply::integer);
            return Ok(Some(number.unwrap_or(0)));
        };
        let error = String::from_utf8_lossy(error);
        let (code, text) = error.trim_end().split_once(' ').unwrap_or_default();
        let reason = match code {
            "OOM" | "TOOLARGE" => RejectionReason::TooLarge,
            _ => RejectionReason::Other,
        };
        Err(NotWritten::Rejected(reason, text.to_owned()))
    }

    pub(super) async fn send(&self, action: Action) -> Result<Outcome, NotWritten> {
        let now_ms = self.site.context.handle.now().wall_ms;
        let left_ms = self.scope.deadline_ms.map_or(u64::MAX, |ms| ms.saturating_sub(now_ms));
        if left_ms == 0 || self.scope.client.as_ref().is_some_and(Presence::has_left) {
            let why = "the deadline of the batch has passed, or its connection is closed; retry the batch";
            return Err(NotWritten::Stopped(Kind::Unfinished.because(why)));
        }
        let (namespace, key) = (self.scope.id, self.record.key.clone());
        let timeout_ms = Some(u32::try_from(left_ms).unwrap_or(u32::MAX).min(TIMEOUT_MS));
        let request = Request { namespace, key, action, r: None, w: None, timeout_ms };
        match self.site.context.handle.transfer(request).await {
            Outcome::Failed(failure) => Err(self.not_written(&failure)),
            outcome => Ok(outcome),
        }
    }

    pub(super) fn not_written(&self, failure: &Failure) -> NotWritten {
        match failure {
            Failure::TooLarge { pair_bytes, limit_bytes } => {
                let problem = too_large(*pair_bytes, *limit_bytes, &self.scope.name);
                NotWritten::Rejected(RejectionReason::TooLarge, problem.detail)
            }
            failure => NotWritten::Failed(self.site.refuse(failure, Intent::Write)),
        }
    }
}
