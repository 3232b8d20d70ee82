//! The requests that an import sends to a cluster.

use moim_api::client::{PageRequest, RequestError};
use moim_api::document::RejectedRecord;
use moim_api::record::{Cursor, Record};

use crate::{Cluster, Result};

/// A cluster, as an import sees it. Each method retries temporary failures.
pub trait Target: Send + Sync {
    /// Tells this cluster from others.
    fn id(&self) -> String;

    /// The names of the namespaces.
    fn namespaces(&self) -> Result<Vec<String>>;

    /// Replaces or deletes keys, and returns the records that the namespace cannot hold.
    fn write(&self, namespace: &str, records: &[Record]) -> Result<Vec<RejectedRecord>>;

    /// Reads a page of keys, and returns it with the cursor of the next page.
    fn read(&self, namespace: &str, from: Cursor) -> Result<(Vec<Record>, Option<Cursor>)>;

    /// Loads a function library as `FUNCTION LOAD REPLACE` does. If the cluster rejects the code, returns the reason.
    fn load_library(&self, code: &[u8]) -> Result<Option<String>>;
}

impl Target for Cluster {
    fn id(&self) -> String {
        self.status().cluster.clone().unwrap_or_default()
    }

    fn namespaces(&self) -> Result<Vec<String>> {
        let namespaces = self.retry(moim_api::client::Client::namespaces)?;
        Ok(namespaces.into_iter().map(|namespace| namespace.name).collect())
    }

    fn write(&self, namespace: &str, records: &[Record]) -> Result<Vec<RejectedRecord>> {
        Ok(self.retry(|client| client.write_records(namespace, records))?.rejected)
    }

    fn read(&self, namespace: &str, from: Cursor) -> Result<(Vec<Record>, Option<Cursor>)> {
        let request = PageRequest { from, ..PageRequest::default() };
        let page = self.retry(|client| client.read_page(namespace, &request))?;
        Ok((page.records, page.next))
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
