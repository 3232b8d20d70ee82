//! Serves the dashboard at `/`, and the `OpenAPI` document.
//!
//! The dashboard consists of the static files in `assets/dashboard`. It needs no build step, loads
//! nothing from other sites, and uses only the public API (INV-10).

use hyper::StatusCode;
use hyper::header::{self, HeaderName};

use super::problem::Kind;
use super::reply::{self, HttpReply, HttpResult};

const OPENER: HeaderName = HeaderName::from_static("cross-origin-opener-policy");

/// Allows only this server's own files and API. It also forbids scripts to turn strings into HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("assets/dashboard/", $name)))),*]
    };
}

/// The modules and style sheets, with their contents. A test compares the list with the directory.
pub(super) const FILES: &[(&str, &str)] = files![
    "app.js",
    "core/api.js",
    "core/bytes.js",
    "core/dom.js",
    "core/format.js",
    "core/live.js",
    "core/preferences.js",
    "core/redraw.js",
    "core/route.js",
    "core/versions.js",
    "dashboard.css",
    "dashboard.js",
    "parts/chart.js",
    "parts/copies.js",
    "parts/members.js",
    "parts/ring.js",
    "parts/table.js",
    "parts/tile.js",
    "parts/user-text.js",
    "parts/widgets.js",
    "styles/controls.css",
    "styles/drawings.css",
    "styles/inspector.css",
    "styles/layout.css",
    "styles/overview.css",
    "styles/tables.css",
    "styles/theme.css",
    "text/en.js",
    "text/index.js",
    "text/ko.js",
    "text/messages-ko.js",
    "text/messages.js",
    "text/template.js",
    "views/change.js",
    "views/events.js",
    "views/findings.js",
    "views/frame.js",
    "views/history.js",
    "views/inspector.js",
    "views/key-list.js",
    "views/limits.js",
    "views/links.js",
    "views/namespaces.js",
    "views/node.js",
    "views/nodes.js",
    "views/overview.js",
    "views/replicas.js",
    "views/ring.js",
    "views/slow-log.js",
    "views/values.js",
    "views/zones.js",
];

/// The page.
pub(super) fn page() -> HttpReply {
    let html = include_str!("assets/dashboard/index.html");
    let mut reply = reply::body(StatusCode::OK, "text/html; charset=utf-8", html);
    reply::set(&mut reply, header::CONTENT_SECURITY_POLICY, POLICY);
    reply::set(&mut reply, header::X_FRAME_OPTIONS, "DENY");
    reply::set(&mut reply, header::REFERRER_POLICY, "no-referrer");
    reply::set(&mut reply, OPENER, "same-origin");
    reply
}

/// A module or a style sheet.
pub(super) fn file(name: &str) -> HttpResult {
    let &(_, contents) = FILES
        .iter()
        .find(|(known, _)| *known == name)
        .ok_or_else(|| Kind::NoSuchPath.because("the dashboard has no such file"))?;
    let content_type = match name.rsplit_once('.') {
        Some((_, "css")) => "text/css; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };
    Ok(reply::body(StatusCode::OK, content_type, contents))
}

/// The description of the HTTP API.
pub(super) fn openapi() -> HttpReply {
    reply::body(StatusCode::OK, "application/json", super::openapi::text())
}
