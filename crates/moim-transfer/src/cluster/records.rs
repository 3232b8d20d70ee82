//! Writes a batch of records with as many requests as it takes.

use moim_api::client::{Client, RequestError};
use moim_api::document::{BatchProgress, RecordsWritten, RejectedRecord};
use moim_api::record::KeyRecord;

use super::Cluster;
use crate::text::visible;
use crate::{Error, Result};

/// The most requests that work on one key. A key that needs more is being overwritten by another client.
const REQUESTS_PER_KEY_MAX: u32 = 100;

/// Sends records in one request.
type SendRecords<'a> = &'a dyn Fn(&Client, &[KeyRecord]) -> Result<RecordsWritten, RequestError>;

impl Cluster {
    /// Replaces or deletes the keys of these records. The time limit on retries begins again whenever a request has made
    /// progress, and the next request continues that work.
    pub fn write_batch(&self, namespace: &str, records: &[KeyRecord]) -> Result<RecordsWritten> {
        self.write_with(namespace, records, &|client, rest| client.write_records(namespace, rest))
    }

    /// Like [`Self::write_batch`], with another request.
    pub(crate) fn write_with(
        &self,
        namespace: &str,
        records: &[KeyRecord],
        send: SendRecords<'_>,
    ) -> Result<RecordsWritten> {
        let (mut total, mut requests) = (BatchProgress::default(), 0);
        while total.records < records.len() {
            let rest = &records[total.records..];
            let (done, status) = self.retry(|client| match send(client, rest) {
                Ok(result) => Ok((BatchProgress { records: rest.len(), result }, None)),
                Err(RequestError::Rejected(problem))
                    if problem.kind.ends_with(":unfinished")
                        || problem.progress.as_ref().is_some_and(|it| it.records > 0) =>
                {
                    let status = visible(problem.detail.as_bytes());
                    Ok((problem.progress.unwrap_or_default(), Some(status)))
                }
                Err(error) => Err(error),
            })?;
            if status.is_some() || requests > 0 {
                self.job.progress.set_status(status);
            }
            requests = if done.records == 0 { requests + 1 } else { 1 };
            if requests >= REQUESTS_PER_KEY_MAX {
                return Err(Error::unavailable(format!(
                    "a large key is not complete after {requests} requests; stop the other clients that write it"
                )));
            }
            add(&mut total, done);
        }
        if total.result.shortened > 0 {
            self.ttl_warning.call_once(|| {
                self.job.progress.note(&format!(
                    "warning: the max_ttl_ms of namespace '{}' makes keys expire earlier than in their source",
                    visible(namespace.as_bytes())
                ));
            });
        }
        Ok(total.result)
    }
}

/// Adds the result of the records that follow those of `total`.
fn add(total: &mut BatchProgress, BatchProgress { records, result }: BatchProgress) {
    let (first, sum) = (total.records, &mut total.result);
    sum.written += result.written;
    sum.shortened += result.shortened;
    sum.deleted += result.deleted;
    sum.kept += result.kept;
    sum.expired += result.expired;
    let moved = |it: RejectedRecord| RejectedRecord { index: it.index.saturating_add(first), ..it };
    sum.rejected.extend(result.rejected.into_iter().map(moved));
    total.records = first.saturating_add(records);
}
