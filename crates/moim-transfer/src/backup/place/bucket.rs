//! Keeps backups in a bucket of an object store. The crate `object_store` retries the requests.

use std::time::Duration;

use moim_api::record::Bytes;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use tokio::runtime::Runtime;

use super::credentials::Environment;
use super::{FileInfo, Folder, Store};
use crate::{Error, Interrupt, Result, text};

/// How often a running request checks for an interrupt.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Bucket {
    store: Box<dyn ObjectStore>,
    prefix: Path,
    runtime: Runtime,
    interrupt: Interrupt,
}

impl Bucket {
    /// Opens `SCHEME://BUCKET/PREFIX`. `path` is the part after the two slashes.
    pub(super) fn open(
        scheme: &str,
        path: &str,
        instance_credentials: bool,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if bucket.is_empty() || !bucket.bytes().all(is_allowed) {
            return Err(Error::usage(format!(
                "the bucket's name is not valid; write the place as {scheme}://BUCKET/PREFIX"
            )));
        }
        let prefix = Path::parse(prefix).map_err(|error| Error::usage(describe(&error)))?;
        let environment = Environment::of_process(instance_credentials);
        let store: object_store::Result<Box<dyn ObjectStore>> = match scheme {
            "s3" => environment.s3()?.with_bucket_name(bucket).build().map(boxed),
            "gs" => environment.google()?.with_bucket_name(bucket).build().map(boxed),
            _ => environment.azure()?.with_container_name(bucket).build().map(boxed),
        };
        let store = store.map_err(|error| Error::usage(describe(&error)))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Error::failed(describe(&error)))?;
        Ok(Self { store, prefix, runtime, interrupt: interrupt.clone() })
    }

    fn folder(&self, folder: Folder) -> Path {
        self.prefix.parts().chain([folder.name().into()]).collect()
    }

    fn file(&self, folder: Folder, name: &str) -> Path {
        self.prefix.parts().chain([folder.name().into(), name.into()]).collect()
    }

    /// Runs a request until it ends or the command is interrupted.
    fn run<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> Result<T> {
        self.runtime.block_on(async {
            let mut request = std::pin::pin!(request);
            loop {
                match tokio::time::timeout(INTERRUPT_INTERVAL, &mut request).await {
                    Ok(result) => return result.map_err(|error| Error::failed(describe(&error))),
                    Err(_elapsed) => self.interrupt.check()?,
                }
            }
        })
    }

    /// Like [`Self::run`], but returns `None` if the object does not exist.
    fn run_if_found<T>(
        &self,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<Option<T>> {
        self.run(async {
            match request.await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                other => other.map(Some),
            }
        })
    }
}

impl Store for Bucket {
    fn list(&self, folder: Folder) -> Result<Vec<FileInfo>> {
        let listed = self.run(self.store.list_with_delimiter(Some(&self.folder(folder))))?;
        let files = listed.objects.into_iter().filter_map(|object| {
            let modified_ms = u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0);
            let name = object.location.filename()?.to_owned();
            Some(FileInfo { name, bytes: object.size, modified_ms })
        });
        Ok(files.collect())
    }

    fn get(&self, folder: Folder, name: &str) -> Result<Option<Bytes>> {
        self.run_if_found(async { self.store.get(&self.file(folder, name)).await?.bytes().await })
    }

    fn exists(&self, folder: Folder, name: &str) -> Result<bool> {
        Ok(self.run_if_found(self.store.head(&self.file(folder, name)))?.is_some())
    }

    fn put(&self, folder: Folder, name: &str, content: Bytes) -> Result<()> {
        self.run(self.store.put(&self.file(folder, name), content.into())).map(drop)
    }

    fn delete(&self, folder: Folder, name: &str) -> Result<()> {
        self.run_if_found(self.store.delete(&self.file(folder, name))).map(drop)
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
