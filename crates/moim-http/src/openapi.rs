//! The OpenAPI description of the HTTP API.
//!
//! The routes are described by hand in `assets/openapi.json`. The schemas of the documents are
//! generated from the types in `moim-api`, and added here.

use std::sync::LazyLock;

use serde_json::{Map, Value};

/// The body of `GET /openapi.json`.
pub(super) fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let mut description: Value = serde_json::from_str(include_str!("assets/openapi.json"))
            .expect("a test has parsed this file");
        let schemas: Map<String, Value> =
            serde_json::from_str(moim_api::document::SCHEMAS).expect("a test has parsed this file");
        for (name, schema) in schemas {
            description["components"]["schemas"][name] = schema;
        }
        format!("{description:#}\n")
    });
    &TEXT
}
