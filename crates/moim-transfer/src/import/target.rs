//! The requests that an import sends to a cluster.

use std::collections::{BTreeMap, BTreeSet};

use moim_api::client::{PageRequest, RequestError};
use moim_api::document::{Namespace, RecordsWritten};
use moim_api::record::{Bytes, Cursor, KeyRecord};
use moim_commands::payload::decode_libraries;

use crate::{Cluster, Error, Result};

/// A cluster, as an import sees it. Each method retries temporary failures.
pub trait Target: Send + Sync {
    /// Returns the identity of the cluster.
    fn id(&self) -> String;

    /// Asks for the cluster's time again.
    fn renew_time(&self) -> Result<()> {
        Ok(())
    }

    /// The names of the namespaces.
    fn namespaces(&self) -> Result<Vec<String>>;

    /// The names of the namespaces that have a maximum TTL.
    fn shortening_namespaces(&self) -> Result<BTreeSet<String>>;

    /// The names of the namespaces that evict keys.
    fn evicting_namespaces(&self) -> Result<BTreeSet<String>>;

    /// The values of `notify-keyspace-events` that are not empty, by namespace.
    fn keyspace_events(&self) -> Result<BTreeMap<String, String>>;

    /// Replaces or deletes keys.
    fn write(&self, namespace: &str, records: &[KeyRecord]) -> Result<RecordsWritten>;

    /// Reads a page of keys, and returns it with the cursor of the next page.
    fn read(&self, namespace: &str, from: Cursor) -> Result<(Vec<KeyRecord>, Option<Cursor>)>;

    /// Reads a later part of a key of which a page has the first.
    fn read_part(&self, namespace: &str, part: (u64, u64)) -> Result<KeyRecord>;

    /// The most bytes of a key with one element, if the namespace exists.
    fn pair_limit_of_parts(&self, namespace: &str) -> Result<Option<u64>>;

    /// Loads a function library as `FUNCTION LOAD REPLACE` does. If the cluster rejects the code, returns the reason.
    fn load_library(&self, code: &[u8]) -> Result<Option<String>>;

    /// The code of each function library.
    fn libraries(&self) -> Result<Vec<Bytes>>;
}

impl Target for Cluster {
    fn id(&self) -> String {
        self.status().cluster.clone().unwrap_or_default()
    }

    fn renew_time(&self) -> Result<()> {
        Self::renew_time(self)
    }

    fn namespaces(&self) -> Result<Vec<String>> {
        let namespaces = self.retry(moim_api::client::Client::namespaces)?;
        Ok(namespaces.into_iter().map(|namespace| namespace.name).collect())
    }

    fn write(&self, namespace: &str, records: &[KeyRecord]) -> Result<RecordsWritten> {
        self.write_batch(namespace, records)
    }

    fn shortening_namespaces(&self) -> Result<BTreeSet<String>> {
        let namespaces = self.retry(moim_api::client::Client::namespaces)?.into_iter();
        Ok(namespaces
            .filter(|it| it.max_ttl_ms.is_some_and(|ms| ms > 0))
            .map(|it| it.name)
            .collect())
    }

    fn evicting_namespaces(&self) -> Result<BTreeSet<String>> {
        let namespaces = self.retry(moim_api::client::Client::namespaces)?.into_iter();
        Ok(namespaces.filter(Namespace::evicts).map(|it| it.name).collect())
    }

    fn keyspace_events(&self) -> Result<BTreeMap<String, String>> {
        self.retry(moim_api::client::Client::events)
    }

    fn libraries(&self) -> Result<Vec<Bytes>> {
        let payload = self.retry(moim_api::client::Client::dump_functions)?;
        decode_libraries(&payload, moim_api::record::BATCH_BYTES_MAX)
            .map_err(|_malformed| Error::failed("the node's function libraries cannot be read"))
    }

    fn read(&self, namespace: &str, from: Cursor) -> Result<(Vec<KeyRecord>, Option<Cursor>)> {
        let request = PageRequest { from, accepts_parts: true, ..PageRequest::default() };
        let page = self.retry(|client| client.read_page(namespace, &request))?;
        Ok((page.records, page.next))
    }

    fn read_part(&self, namespace: &str, part: (u64, u64)) -> Result<KeyRecord> {
        self.retry(|client| client.read_part(namespace, part))
    }

    fn pair_limit_of_parts(&self, namespace: &str) -> Result<Option<u64>> {
        let policies = self.retry(moim_api::client::Client::namespaces)?;
        let policy = policies.into_iter().find(|it| it.name == namespace);
        Ok(policy.map(|it| it.max_pair_bytes))
    }

    fn load_library(&self, code: &[u8]) -> Result<Option<String>> {
        self.retry(|client| match client.restore_functions(code.to_vec()) {
            Err(error @ RequestError::Rejected(_)) if !error.is_temporary() => {
                Ok(Some(error.to_string()))
            }
            result => result.map(|()| None),
        })
    }
}
