//! `/v1/functions`: saves and restores the function libraries, for backups and imports.

use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use moim_protocol::api::Intent;
use moim_protocol::membership::LIBRARIES_BYTES_MAX;
use moim_runtime::agreement::NotAgreed;
use moim_runtime::functions::{self, Catalog, Existing, FunctionError};

use super::body;
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;

/// The largest body. A payload has a few bytes for each library in addition to its code.
const BODY_BYTES_MAX: u64 = 2 * LIBRARIES_BYTES_MAX as u64;

/// Returns the payload of `FUNCTION DUMP`, or stores the libraries in the body.
pub(super) async fn answer(site: &Site, request: &Parts, body: &mut Incoming) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let handle = &site.context.handle;
    let intent = if request.method.is_safe() { Intent::Read } else { Intent::Write };
    site.check_serving(intent)?;
    if request.method.is_safe() {
        let catalog = Catalog::decode(&handle.view(functions::stored).encoded);
        return Ok(reply::body(StatusCode::OK, "application/octet-stream", catalog.dump()));
    }
    let body = body::read(body, BODY_BYTES_MAX, site.context.settings.body_patience).await;
    let too_large = |_| {
        Kind::TooLarge
            .because(format!("the libraries may take {LIBRARIES_BYTES_MAX} bytes together"))
    };
    let body = body.map_err(|refused| refused.or_too_large(too_large))?;
    let mut new = Catalog::default();
    if body.starts_with(b"#!") {
        let library = functions::compile(handle, body).map_err(refusal)?;
        new.add(library, Existing::Reject).map_err(refusal)?;
    } else {
        new = functions::compile_payload(handle, &body).await.map_err(refusal)?;
    }
    let edit = |catalog: &mut Catalog, _| catalog.add_all(&new, Existing::Replace);
    functions::change(handle, edit).await.map_err(refusal)?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

fn refusal(error: FunctionError) -> Refusal {
    match error {
        FunctionError::Invalid(why) | FunctionError::NotAgreed(NotAgreed::Refused(why)) => {
            Kind::BadRequest.because(why)
        }
        FunctionError::NotAgreed(late @ (NotAgreed::Timeout | NotAgreed::Unconfirmed)) => {
            Kind::Timeout.because(late.to_string())
        }
    }
}
