//! The table of routes. It dispatches requests and supplies the `Allow` header. A test compares it
//! with `openapi.json`.

use hyper::Method;

/// The resource that a path names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Page {
    Value,
    Lock,
    Watch,
    Keys,
    Batch,
    Objects,
    Fingerprint,
    Cuts,
    Restore,
    BackupSource,
    SavedUsers,
    SavedEvents,
    LastBackup,
    Namespaces,
    Namespace,
    Functions,
    Users,
    User,
    Status,
    Nodes,
    History,
    Overview,
    ClusterHistory,
    Live,
    SlowLog,
    Usage,
    Hot,
    Ring,
    KeyOwners,
    Leave,
    Remove,
    Weight,
    RingChange,
    CancelChange,
    RingPlan,
    Recover,
    Upgrade,
    FinishUpgrade,
    Tasks,
    Repair,
    Scrub,
    Cut,
    Heal,
    SlowDisk,
    Clock,
    Metrics,
    Health,
    Ready,
    OpenApi,
    Dashboard,
    DashboardStyle,
    DashboardScript,
    DashboardFile,
}

/// A path and the methods it takes.
#[derive(Debug)]
pub(super) struct Route {
    /// Segments in braces are parameters. A parameter at the end takes the rest of the path, slashes included, so
    /// that keys such as `user/7` need no escaping.
    pub(super) template: &'static str,
    pub(super) methods: &'static [Method],
    pub(super) page: Page,
}

const READ: &[Method] = &[Method::GET, Method::HEAD];
const POST: &[Method] = &[Method::POST];

/// All routes of the HTTP server.
pub(super) const ROUTES: &[Route] = &[
    route(
        "/v1/kv/{namespace}/{key}",
        &[Method::GET, Method::HEAD, Method::PUT, Method::DELETE],
        Page::Value,
    ),
    route("/v1/lock/{namespace}/{key}", &[Method::POST, Method::DELETE], Page::Lock),
    route("/v1/watch/{namespace}/{key}", READ, Page::Watch),
    route("/v1/keys/{namespace}", READ, Page::Keys),
    route("/v1/batch", POST, Page::Batch),
    route("/v1/objects/{namespace}", &[Method::GET, Method::HEAD, Method::POST], Page::Objects),
    route("/v1/fingerprints/{namespace}", READ, Page::Fingerprint),
    route("/v1/cuts", POST, Page::Cuts),
    route("/v1/cuts/{id}", &[Method::PUT, Method::DELETE], Page::Cuts),
    route("/v1/backup/source", READ, Page::BackupSource),
    route(
        "/v1/restores/{namespace}",
        &[Method::GET, Method::HEAD, Method::PUT, Method::DELETE],
        Page::Restore,
    ),
    route("/v1/backup/users", &[Method::GET, Method::HEAD, Method::PUT], Page::SavedUsers),
    route("/v1/backup/events/{namespace}", POST, Page::SavedEvents),
    route("/v1/backup/last", &[Method::GET, Method::HEAD, Method::PUT], Page::LastBackup),
    route("/v1/namespaces", READ, Page::Namespaces),
    route(
        "/v1/namespaces/{name}",
        &[Method::GET, Method::HEAD, Method::PUT, Method::DELETE],
        Page::Namespace,
    ),
    route("/v1/functions", &[Method::GET, Method::HEAD, Method::POST], Page::Functions),
    route("/v1/users", READ, Page::Users),
    route(
        "/v1/users/{name}",
        &[Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE],
        Page::User,
    ),
    route("/v1/status", READ, Page::Status),
    route("/v1/nodes", READ, Page::Nodes),
    route("/v1/history", READ, Page::History),
    route("/v1/cluster", READ, Page::Overview),
    route("/v1/cluster/history", READ, Page::ClusterHistory),
    route("/v1/cluster/live", READ, Page::Live),
    route("/v1/cluster/slowlog", READ, Page::SlowLog),
    route("/v1/usage/{namespace}", READ, Page::Usage),
    route("/v1/hot", READ, Page::Hot),
    route("/v1/ring", READ, Page::Ring),
    route("/v1/ring/key/{namespace}/{key}", READ, Page::KeyOwners),
    route("/v1/nodes/{id}/leave", POST, Page::Leave),
    route("/v1/nodes/{id}/remove", POST, Page::Remove),
    route("/v1/nodes/{id}/weight", POST, Page::Weight),
    route("/v1/ring/change", READ, Page::RingChange),
    route("/v1/ring/change/cancel", POST, Page::CancelChange),
    route("/v1/ring/plan", READ, Page::RingPlan),
    route("/v1/cluster/recover", POST, Page::Recover),
    route("/v1/upgrade", READ, Page::Upgrade),
    route("/v1/upgrade/finish", POST, Page::FinishUpgrade),
    route("/v1/tasks", READ, Page::Tasks),
    route("/v1/repair", &[Method::GET, Method::HEAD, Method::POST], Page::Repair),
    route("/v1/scrub", POST, Page::Scrub),
    route("/v1/dev/cut", POST, Page::Cut),
    route("/v1/dev/heal", POST, Page::Heal),
    route("/v1/dev/slow-disk", POST, Page::SlowDisk),
    route("/v1/dev/clock", POST, Page::Clock),
    route("/metrics", READ, Page::Metrics),
    route("/healthz", READ, Page::Health),
    route("/readyz", READ, Page::Ready),
    route("/openapi.json", READ, Page::OpenApi),
    route("/", READ, Page::Dashboard),
    route("/dashboard.css", READ, Page::DashboardStyle),
    route("/dashboard.js", READ, Page::DashboardScript),
    route("/dashboard/{file}", READ, Page::DashboardFile),
];

const fn route(template: &'static str, methods: &'static [Method], page: Page) -> Route {
    Route { template, methods, page }
}

impl Route {
    /// Returns the value of the `Allow` header. It includes `OPTIONS`, which every path accepts.
    pub(super) fn allow(&self) -> String {
        let methods = self.methods.iter().chain([&Method::OPTIONS]);
        methods.map(Method::as_str).collect::<Vec<_>>().join(", ")
    }
}

/// The route of a path, and its parameters, still percent-encoded.
pub(super) fn find(path: &str) -> Option<(&'static Route, Vec<&str>)> {
    ROUTES.iter().find_map(|route| Some((route, parameters(route.template, path)?)))
}

fn parameters<'a>(template: &str, path: &'a str) -> Option<Vec<&'a str>> {
    let mut found = Vec::new();
    let mut rest = path.strip_prefix('/')?;
    let mut segments = template.strip_prefix('/')?.split('/').peekable();
    while let Some(segment) = segments.next() {
        let last = segments.peek().is_none();
        let (head, tail) = if last { (rest, "") } else { rest.split_once('/')? };
        match segment.starts_with('{') {
            true => found.push(head),
            false if segment != head => return None,
            false => {}
        }
        rest = tail;
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_find_their_pages() {
        for (path, page, parameters) in [
            ("/", Page::Dashboard, &[][..]),
            ("/v1/kv/0/a", Page::Value, &["0", "a"]),
            ("/v1/kv/carts/a/b%2Fc", Page::Value, &["carts", "a/b%2Fc"]),
            ("/v1/kv/0/", Page::Value, &["0", ""]),
            ("/v1/keys/0", Page::Keys, &["0"]),
            ("/v1/namespaces", Page::Namespaces, &[]),
            ("/v1/namespaces/0", Page::Namespace, &["0"]),
            ("/v1/ring", Page::Ring, &[]),
            ("/v1/ring/key/0/a", Page::KeyOwners, &["0", "a"]),
            ("/v1/ring/change", Page::RingChange, &[]),
            ("/v1/nodes/a1/leave", Page::Leave, &["a1"]),
        ] {
            let (route, found) = find(path).unwrap_or_else(|| panic!("{path}"));
            assert_eq!((route.page, found.as_slice()), (page, parameters), "{path}");
        }
        for unknown in [
            "",
            "*",
            "/v1",
            "/v1/",
            "/v1/kv/0",
            "/v1/nodes/a1",
            "/v1/status/",
            "//",
            "/v2/kv/0/a",
            "/V1/status",
        ] {
            assert!(find(unknown).is_none(), "{unknown}");
        }
    }
}
