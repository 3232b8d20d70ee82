//! The parts of a backup and a restore that lie in the cluster record: the mark of a restore, the users, the keyspace
//! notifications, and the time of the last backup.

use std::collections::BTreeMap;

use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use moim_api::record::{Cursor, RESTORE_HEADER};
use moim_commands::events::Classes;
use moim_protocol::NodeApi;
use moim_protocol::membership::{
    BACKUP_ID_BYTES_MAX, BackupChange, Change, ClusterRecord, RestoreMark,
};
use moim_protocol::namespace::SCRIPTS;
use moim_runtime::identity::DEFAULT_USER;
use serde::de::DeserializeOwned;

use super::Scope;
use super::pages::{Pages, Selection};
use crate::access::Caller;
use crate::document::{LastBackup, Restore, SavedUser, SavedUsers, Source};
use crate::percent::{self, Plus};
use crate::problem::{Kind, Refusal};
use crate::query::Query;
use crate::reply::{self, HttpResult};
use crate::ring_change::{agree_on, confirm_record, has_begun};
use crate::site::Site;
use crate::{body, namespaces, users};

/// The largest JSON body. All users' rules fit, even if every byte is percent-encoded.
const BODY_BYTES_MAX: u64 = 2 << 20;

/// The mark of a namespace that is being restored.
pub(super) fn mark(site: &Site, scope: &Scope) -> Option<RestoreMark> {
    site.context.handle.view(|node| node.record()?.backups.restores.get(&scope.id).cloned())
}

/// The marks of all namespaces that are being restored, by name.
pub(crate) fn restores(node: &dyn NodeApi) -> BTreeMap<String, Restore> {
    let marks = node.record().into_iter().flat_map(|record| &record.backups.restores);
    marks
        .filter_map(|(id, mark)| {
            Some((node.namespaces().get(*id)?.name.clone(), shown(mark.clone())))
        })
        .collect()
}

fn shown(mark: RestoreMark) -> Restore {
    Restore { backup: Some(mark.backup), position: mark.position }
}

/// Checks that the mark has the position that the request expects, if it expects one. A restore that was taken over or
/// has ended must not change the namespace any more.
pub(super) fn check_owner(site: &Site, scope: &Scope, request: &Parts) -> Result<(), Refusal> {
    let Some(expected) = request.headers.get(RESTORE_HEADER) else { return Ok(()) };
    let expected = expected.to_str().ok().and_then(|text| text.parse::<u64>().ok());
    let expected = expected.ok_or_else(|| {
        Kind::BadRequest.because("X-Moim-Restore must be the position of the namespace's mark")
    })?;
    if mark(site, scope).is_some_and(|mark| mark.position == expected) {
        return Ok(());
    }
    Err(Kind::NamespaceRefused.because(format!(
        "another command has taken over or ended the restore of namespace '{}'",
        scope.name
    )))
}

/// Checks that a batch may write to the namespace. Only its owner writes during a restore, because the restore would
/// overwrite the keys of an import. A restore of release 3 has no owner.
pub(super) fn check_writer(site: &Site, scope: &Scope, request: &Parts) -> Result<(), Refusal> {
    if !request.headers.contains_key(RESTORE_HEADER)
        && mark(site, scope).is_some_and(|mark| mark.backup.ends_with(Restore::OWNED))
    {
        return Err(Kind::NamespaceRefused.because(format!(
            "namespace '{}' is being restored; finish the restore first",
            scope.name
        )));
    }
    check_owner(site, scope, request)
}

/// Answers `GET /v1/backup/source`.
pub(super) fn source(site: &Site, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let time_ms = Some(site.context.handle.now().wall_ms);
    site.context.handle.view(|node| {
        node.admission()
            .map_err(|failure| site.refuse(&failure, moim_protocol::api::Intent::Read))?;
        let record = node.record().ok_or_else(crate::operation::unexpected)?;
        let events = node
            .namespaces()
            .all()
            .map(|it| (it.name.clone(), record.events_of(it.id()).to_string()));
        Ok(reply::json(&Source {
            cluster: format!("{:016x}", record.cluster),
            time_ms,
            partitions: record.ring.partitions().get(),
            namespaces: node.namespaces().all().map(namespaces::describe).collect(),
            restores: restores(node),
            events: events.filter(|(_, classes)| !classes.is_empty()).collect(),
        }))
    })
}

/// Answers a request to set a namespace's `notify-keyspace-events`.
pub(super) async fn events(
    site: &Site,
    caller: &Caller,
    scope: &Scope,
    request: &Parts,
) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["classes"])?;
    match query.text("classes")?.and_then(Classes::parse) {
        Some(classes) if scope.id != SCRIPTS => {
            let change = Change::Events(ClusterRecord::events_entry(scope.origin), classes);
            confirm_record(site).await?;
            if !site.context.handle.view(|node| has_begun(node, &change)) {
                caller.check(site, "a change of notifications", |it| {
                    it.check_shared_events(scope.origin)
                })?;
                agree_on(site, change, Kind::NamespaceRefused).await?;
            }
            Ok(reply::empty(StatusCode::NO_CONTENT))
        }
        _ => Err(Kind::BadRequest.because(
            "name a namespace, and pass a value of notify-keyspace-events, as in ?classes=Ex",
        )),
    }
}

/// Answers a request to show, set or remove the mark of a restore.
pub(super) async fn restore(
    site: &Site,
    scope: &Scope,
    request: &Parts,
    body: &mut Incoming,
) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    if request.method == Method::PUT {
        let restore: Restore = document(site, body, r#"{"backup": "ID"}"#).await?;
        let (backup, position) = (restore.backup.unwrap_or_default(), restore.position);
        let wanted = RestoreMark { backup, position };
        // A repeated request finds the mark that it has set.
        if mark(site, scope).is_none_or(|mark| mark != wanted) {
            check_owner(site, scope, request)?;
        }
        begin_restore(site, scope, wanted).await?;
    } else if request.method == Method::DELETE {
        if mark(site, scope).is_none() {
            confirm_record(site).await?;
        }
        if let Some(RestoreMark { backup, .. }) = mark(site, scope) {
            check_owner(site, scope, request)?;
            change(site, BackupChange::EndRestore(scope.id, backup)).await?;
        }
        return Ok(reply::empty(StatusCode::NO_CONTENT));
    }
    Ok(reply::json(&mark(site, scope).map_or_default(shown)))
}

async fn begin_restore(site: &Site, scope: &Scope, wanted: RestoreMark) -> Result<(), Refusal> {
    let backup = wanted.backup.clone();
    let is_valid = (1..=BACKUP_ID_BYTES_MAX).contains(&backup.len())
        && backup.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_valid || scope.id == SCRIPTS {
        return Err(Kind::BadRequest.because(format!(
            "name a namespace, and a backup whose id has 1 to {BACKUP_ID_BYTES_MAX} ASCII characters without spaces"
        )));
    }
    let is_new = mark(site, scope).is_none();
    if is_new {
        check_empty(site, scope).await?;
        change(site, BackupChange::BeginRestore(scope.id, wanted)).await?;
    } else {
        change(site, BackupChange::ContinueRestore(scope.id, wanted)).await?;
    }
    if let Some(other) = mark(site, scope).map(|mark| mark.backup).filter(|other| *other != backup)
    {
        return Err(Kind::NamespaceRefused.because(format!(
            "backup {other} is being restored into namespace '{}'. Finish that restore, or give it up with DELETE \
             /v1/restores/{0}",
            scope.name
        )));
    }
    // A client may have written a key before the mark reached its node.
    if is_new && let Err(refusal) = check_empty(site, scope).await {
        change(site, BackupChange::EndRestore(scope.id, backup)).await?;
        return Err(refusal);
    }
    Ok(())
}

async fn check_empty(site: &Site, scope: &Scope) -> Result<(), Refusal> {
    let range = (Cursor::default(), scope.partitions.get());
    let mut pages = Pages::new(site, scope, Selection::default(), range);
    while pages.next().is_some() {
        if !pages.step(1 << 20).await?.is_empty() {
            return Err(Kind::NamespaceRefused.because(format!(
                "namespace '{}' is not empty, and a restore would mix its keys with those of the backup. Restore into \
                 another namespace with --into, or delete the keys with FLUSHDB",
                scope.name
            )));
        }
    }
    Ok(())
}

/// Answers a request to show or report the last backup.
pub(super) async fn last(site: &Site, request: &Parts, body: &mut Incoming) -> HttpResult {
    let has_failed = Query::parse(request.uri.query(), &["failed"])?.flag("failed")?;
    let handle = &site.context.handle;
    if request.method == Method::PUT {
        let reported: LastBackup = document(site, body, r#"{"started_ms": 1700000000000}"#).await?;
        // A time in the future would silence the alert about old backups until then.
        let now_ms = handle.now().wall_ms;
        let started_ms = reported.started_ms.map_or(now_ms, |ms| ms.min(now_ms));
        let result =
            if has_failed { BackupChange::Failed } else { BackupChange::Succeeded(started_ms) };
        change(site, result).await?;
    }
    let last_ms = handle.view(|node| node.record().map(|record| record.backups.last_ms));
    Ok(reply::json(&LastBackup { started_ms: last_ms.filter(|ms| *ms > 0) }))
}

/// Answers a request to save or restore users.
pub(super) async fn users(
    site: &Site,
    caller: &Caller,
    request: &Parts,
    body: &mut Incoming,
) -> HttpResult {
    let force = Query::parse(request.uri.query(), &["force"])?.flag("force")?;
    if request.method != Method::PUT {
        let handle = &site.context.handle;
        // Without a record, the list would be empty although the cluster has users.
        let admission = handle.view(NodeApi::admission);
        admission.map_err(|failure| site.refuse(&failure, moim_protocol::api::Intent::Read))?;
        let users = handle.view(|node| node.record().map(|record| record.users.clone()));
        let users = users.unwrap_or_default();
        let saved = users.all().map(|(name, entry)| SavedUser {
            name: name.to_owned(),
            rules: entry
                .rules
                .split(|byte| *byte == b' ')
                // A restore must not let the passwords of `default` into another cluster.
                .filter(|rule| name != DEFAULT_USER || !rule.starts_with(b"#"))
                .map(percent::encode)
                .collect(),
        });
        return Ok(reply::json(&SavedUsers { users: saved.collect() }));
    }
    let saved: SavedUsers = document(site, body, "the response of GET /v1/backup/users").await?;
    let mut changes = Vec::new();
    for user in saved.users {
        // The password of `default` is part of each node's configuration, so its rules are reset without it.
        let is_default = user.name == DEFAULT_USER;
        let resets: &[&str] = if is_default {
            &["resetkeys", "resetchannels", "alldbs", "-@all", "clearselectors"]
        } else {
            &["reset"]
        };
        let all = resets.iter().copied().chain(user.rules.iter().map(String::as_str));
        let rules: Result<Vec<_>, _> =
            all.map(|rule| percent::decode(rule, Plus::Literal)).collect();
        let rules = rules.map_err(|why| Kind::BadRequest.because(format!("in a rule, {why}")))?;
        changes.push((user.name, rules));
    }
    users::set_all(site, caller, &changes, force).await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

async fn change(site: &Site, change: BackupChange) -> Result<(), Refusal> {
    agree_on(site, Change::Backup(change), Kind::NamespaceRefused).await
}

/// Reads a JSON body. The parser's own message is not shown, because it can quote the hash of a password.
pub(super) async fn document<T: DeserializeOwned>(
    site: &Site,
    body: &mut Incoming,
    example: &str,
) -> Result<T, Refusal> {
    let body = body::read(body, BODY_BYTES_MAX, site.context.settings.body_patience).await;
    let too_large =
        |_| Kind::TooLarge.because(format!("the body must take less than {BODY_BYTES_MAX} bytes"));
    let body = body.map_err(|refused| refused.or_too_large(too_large))?;
    serde_json::from_slice(&body).map_err(|error| {
        Kind::BadRequest.because(format!(
            "send a JSON object such as {example}; the body differs from that at line {}, column {}",
            error.line(),
            error.column()
        ))
    })
}
