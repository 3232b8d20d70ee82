//! The function libraries of the cluster, for all protocols.
//!
//! The libraries are part of the cluster record, so every node can resolve `FCALL` without a read. A change is computed
//! from this node's record. The members apply it only if the libraries are still the same, and otherwise it is computed
//! again.
//!
//! `FCALL` runs as a script whose text is the library.

mod catalog;

use std::time::Duration;

use bytes::Bytes;
use moim_commands::Reply;
use moim_commands::payload::{self, DumpError};
use moim_protocol::NodeApi;
use moim_protocol::membership::{Change, LIBRARIES_BYTES_MAX, Libraries};
use moim_router::LocalFuture;
use moim_script::Library;

pub use self::catalog::{Catalog, Entry, Existing};
use crate::agreement::{NotAgreed, agree, confirm_record};
use crate::handle::NodeHandle;

/// How often a change is computed again because other nodes changed the libraries first.
const ATTEMPTS_MAX: usize = 50;

/// Why the libraries were not changed.
#[derive(Debug, thiserror::Error)]
pub enum FunctionError {
    /// The request is wrong. This is Redis's error text, without `ERR`.
    #[error("{0}")]
    Invalid(String),
    /// The cluster did not agree on the change.
    #[error(transparent)]
    NotAgreed(#[from] NotAgreed),
}

impl From<Reply> for FunctionError {
    fn from(error: Reply) -> Self {
        let text = error.error_text().unwrap_or_default();
        Self::Invalid(String::from_utf8_lossy(text.strip_prefix(b"ERR ").unwrap_or(text)).into())
    }
}

/// Runs the code of a library to find its functions.
pub fn compile(handle: &NodeHandle, code: Bytes) -> Result<Library, FunctionError> {
    if code.len() > LIBRARIES_BYTES_MAX {
        return Err(too_large());
    }
    let library = handle.scripts().load_library(code, LIBRARIES_BYTES_MAX)?;
    if let Some(variable) = moim_router::script::changed_variable(&library.code) {
        tracing::warn!(
            "a function of the library '{:.128}' changes the library's variable '{:.128}'. Unlike in Redis, each call starts \
             with its initial value; keep state that must last in a key",
            library.name,
            String::from_utf8_lossy(variable)
        );
    }
    Ok(library)
}

/// Compiles the libraries in a payload of `FUNCTION DUMP`.
pub fn compile_payload<'a>(
    handle: &'a NodeHandle,
    payload: &'a [u8],
) -> LocalFuture<'a, Result<Catalog, FunctionError>> {
    Box::pin(async move {
        let invalid = |text: &str| FunctionError::Invalid(text.to_owned());
        let codes =
            payload::decode_libraries(payload, LIBRARIES_BYTES_MAX).map_err(
                |error| match error {
                    DumpError::Checksum => invalid("DUMP payload version or checksum are wrong"),
                    DumpError::Type => invalid("given type is not a function"),
                    DumpError::TooLong => too_large(),
                    DumpError::Content => invalid("failed loading the given functions payload"),
                },
            )?;
        let mut catalog = Catalog::default();
        for code in codes {
            catalog.add(compile(handle, code)?, Existing::Reject)?;
            // A library may run as long as a script, so the node gets a turn after each.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(catalog)
    })
}

fn too_large() -> FunctionError {
    FunctionError::Invalid(format!(
        "the function libraries may take {LIBRARIES_BYTES_MAX} bytes together: shorten them, or use EVAL for some functions"
    ))
}

/// Changes the libraries, and waits until all connected members have them.
///
/// The second argument of `edit` tells whether an earlier attempt may have taken effect.
pub async fn change(
    handle: &NodeHandle,
    edit: impl Fn(&mut Catalog, bool) -> Result<(), FunctionError>,
) -> Result<(), FunctionError> {
    // Each pending change holds a copy of all libraries, so this node makes one at a time.
    let _turn = handle.shared().libraries_lock.lock().await;
    let mut may_be_done = false;
    for _ in 0..ATTEMPTS_MAX {
        let before = handle.view(stored);
        let mut catalog = Catalog::decode(&before.encoded);
        edit(&mut catalog, may_be_done)?;
        let next = before.followed_by(catalog.encode());
        if next.encoded == before.encoded {
            confirm_record(handle).await?;
            if handle.view(stored).revision == before.revision {
                return Ok(());
            }
            continue;
        }
        let has_changed = |node: &dyn NodeApi| stored(node).revision != before.revision;
        agree(handle, &Change::Libraries(next.clone()), has_changed).await?;
        let after = handle.view(stored);
        if after == next {
            return Ok(());
        }
        may_be_done |= after.revision != next.revision;
    }
    Err(NotAgreed::Refused("other clients keep changing the libraries: try again".to_owned())
        .into())
}

/// The libraries in a node's record.
pub fn stored(node: &dyn NodeApi) -> Libraries {
    node.record().map_or_default(|record| record.libraries.clone())
}
