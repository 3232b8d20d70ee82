//! Keeps backups in a bucket of an object store.

use std::cell::Cell;
use std::time::{Duration, Instant};

use moim_api::record::Bytes;
use object_store::aws::Checksum;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::Runtime;

use super::credentials::Environment;
use super::retry::{Cause, Limits};
use super::{FileInfo, Folder, Store};
use crate::{Error, ErrorKind, Job, Result, text};

/// How often a running request checks for an interrupt.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Bucket {
    store: Box<dyn ObjectStore>,
    /// A client of S3 that sends a checksum with each upload. A bucket with Object Lock demands
    /// that, and some other servers reject it.
    with_checksums: Option<Box<dyn ObjectStore>>,
    needs_checksums: Cell<bool>,
    has_answered: Cell<bool>,
    prefix: Path,
    limits: Limits,
    runtime: Runtime,
    job: Job,
}

impl Bucket {
    /// Opens `SCHEME://BUCKET/PREFIX`. `path` is the part after the two slashes.
    pub(super) fn open(
        scheme: &str,
        path: &str,
        environment: &Environment,
        limits: Limits,
        job: &Job,
    ) -> Result<Self> {
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if bucket.is_empty() || !bucket.bytes().all(is_allowed) {
            return Err(Error::usage(format!(
                "the bucket's name is not valid; write the place as {scheme}://BUCKET/PREFIX"
            )));
        }
        let prefix = Path::parse(prefix).map_err(|error| Error::usage(describe(&error)))?;
        // A listing has many requests, and one that fails should not start it again.
        let retry = RetryConfig { max_retries: 2, ..RetryConfig::default() };
        let mut with_checksums = None;
        let store: object_store::Result<Box<dyn ObjectStore>> = match scheme {
            "s3" => {
                let s3 = environment.s3()?.with_bucket_name(bucket).with_retry(retry);
                with_checksums = s3.clone().with_checksum_algorithm(Checksum::SHA256).build().ok();
                s3.build().map(boxed)
            }
            "gs" => {
                environment.google()?.with_bucket_name(bucket).with_retry(retry).build().map(boxed)
            }
            _ => environment
                .azure()?
                .with_container_name(bucket)
                .with_retry(retry)
                .build()
                .map(boxed),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(Self {
            store: store.map_err(|error| Error::usage(describe(&error)))?,
            with_checksums: with_checksums.map(boxed),
            needs_checksums: Cell::new(false),
            has_answered: Cell::new(false),
            prefix,
            limits,
            runtime: runtime.map_err(|error| Error::failed(describe(&error)))?,
            job: job.clone(),
        })
    }

    fn folder(&self, folder: Folder) -> Path {
        self.prefix.parts().chain([folder.name().into()]).collect()
    }

    fn file(&self, folder: Folder, name: &str) -> Path {
        self.prefix.parts().chain([folder.name().into(), name.into()]).collect()
    }

    /// Runs a request until it succeeds or fails for good. The request must be safe to repeat.
    fn run<T>(
        &self,
        upload_bytes: usize,
        request: impl AsyncFn() -> object_store::Result<T>,
    ) -> Result<T> {
        let (mut failing_since, mut retries, mut timeouts) = (None, 0, 0);
        loop {
            let timeout = self.limits.timeout(upload_bytes, timeouts);
            let (cause, message) = match self.attempt(timeout, request())? {
                Some(Ok(value)) => {
                    self.has_answered.set(true);
                    if retries > 0 {
                        self.job.progress.set_status(None);
                    }
                    return Ok(value);
                }
                Some(Err(error)) => (Cause::of(&error), describe(&error)),
                None => (Cause::Timeout, format!("no answer within {} s", timeout.as_secs())),
            };
            let limit = match cause {
                Cause::Permanent => return Err(Error::failed(message)),
                Cause::Unreachable if !self.has_answered.get() => self.limits.unknown_max,
                _ => self.limits.failing_max,
            };
            if failing_since.get_or_insert_with(Instant::now).elapsed() >= limit {
                return Err(Error::unavailable(message));
            }
            self.job.progress.set_status(Some(format!("retrying: {message}")));
            self.job.interrupt.sleep(self.limits.wait(retries))?;
            retries += 1;
            timeouts += u32::from(cause == Cause::Timeout);
        }
    }

    /// Returns `None` after the timeout, and fails if the command is interrupted.
    fn attempt<T>(&self, timeout: Duration, request: impl Future<Output = T>) -> Result<Option<T>> {
        self.runtime.block_on(async {
            let (mut request, began) = (std::pin::pin!(request), Instant::now());
            while began.elapsed() < timeout {
                match tokio::time::timeout(INTERRUPT_INTERVAL, &mut request).await {
                    Ok(result) => return Ok(Some(result)),
                    Err(_elapsed) => self.job.interrupt.check()?,
                }
            }
            Ok(None)
        })
    }

    /// Like [`Self::run`], but returns `None` if the object does not exist.
    fn run_if_found<T>(
        &self,
        request: impl AsyncFn() -> object_store::Result<T>,
    ) -> Result<Option<T>> {
        self.run(0, async || match request().await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            other => other.map(Some),
        })
    }
}

impl Store for Bucket {
    fn list(&self, folder: Folder) -> Result<Vec<FileInfo>> {
        let folder = self.folder(folder);
        let listed = self.run(0, async || self.store.list_with_delimiter(Some(&folder)).await)?;
        let files = listed.objects.into_iter().filter_map(|object| {
            let modified_ms = u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0);
            let name = object.location.filename()?.to_owned();
            Some(FileInfo { name, bytes: object.size, modified_ms })
        });
        Ok(files.collect())
    }

    fn get(&self, folder: Folder, name: &str) -> Result<Option<Bytes>> {
        let path = self.file(folder, name);
        self.run_if_found(async || self.store.get(&path).await?.bytes().await)
    }

    fn put(&self, folder: Folder, name: &str, content: Bytes) -> Result<()> {
        let path = self.file(folder, name);
        let put = |store: &dyn ObjectStore| {
            self.run(content.len(), async || store.put(&path, content.clone().into()).await)
                .map(drop)
        };
        let Some(with_checksums) = &self.with_checksums else { return put(&*self.store) };
        if !self.needs_checksums.get() {
            // Servers word the demand for a checksum differently, so any rejection counts.
            match put(&*self.store) {
                Err(error) if error.kind() == ErrorKind::Failed => {}
                other => return other,
            }
        }
        put(&**with_checksums).inspect(|()| self.needs_checksums.set(true))
    }

    fn delete(&self, folder: Folder, name: &str) -> Result<()> {
        let path = self.file(folder, name);
        self.run_if_found(async || self.store.delete(&path).await).map(drop)
    }
}

fn boxed(store: impl ObjectStore) -> Box<dyn ObjectStore> {
    Box::new(store)
}

/// An error and its causes on one line. Only a cause tells a refused connection from a bad
/// certificate.
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut message = String::new();
    for cause in std::iter::successors(Some(error), |error| error.source()) {
        let cause = cause.to_string();
        if !message.contains(&cause) {
            message = if message.is_empty() { cause } else { format!("{message}: {cause}") };
        }
    }
    text::visible(message.as_bytes())
}
