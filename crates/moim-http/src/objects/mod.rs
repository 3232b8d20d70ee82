//! The routes that transfer whole keys as records (`moim_api::record`), for backups, imports and exports.
//!
//! A restore or an import makes ordinary writes with new timestamps.
//!
//! | file | contents |
//! |---|---|
//! | `read` | `GET /v1/objects/{namespace}` and `GET /v1/fingerprints/{namespace}` |
//! | `pages` | reading the pages of a range of partitions, at a pace that yields to clients |
//! | `window` | reading many chunks at once in a cluster with several data centres |
//! | `cuts` | `/v1/cuts`: views of the cluster at one moment |
//! | `write` | `POST /v1/objects/{namespace}` |
//! | `replace` | replacing one key with a record |
//! | `collection` | writing a collection, so that readers never see a part of it |
//! | `parts` | reading and writing a very large collection as several records |
//! | `backup` | the mark of a restore, the users with their hashes, the keyspace notifications, and the last backup |

mod backup;
mod collection;
mod cuts;
mod pages;
mod parts;
mod read;
mod replace;
mod window;
mod write;

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::Method;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use moim_api::record;
use moim_commands::acl::Action;
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_core::ring::PartitionCount;
use moim_protocol::api::Intent;
use moim_protocol::namespace::{Conflict, SCRIPTS};
use moim_protocol::objects::Summary;

pub(super) use self::backup::restores;
use super::access::Caller;
use super::operation::{no_such_namespace, unexpected};
use super::percent::{self, Plus};
use super::presence::Presence;
use super::problem::Refusal;
use super::reply::HttpResult;
use super::routes::Page;
use super::site::Site;
use super::value::bad_path;

/// The timeout of each request to the node. A large collection takes seconds to load.
const TIMEOUT_MS: u32 = 20_000;

/// Requests to other data centres start in bursts with this pause, so that clients get their turns.
const BURST_PAUSE: Duration = Duration::from_millis(2);

/// The state that all pages and batches on one node share.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    /// The records that are being written.
    writing: Cell<usize>,
    /// Whether a batch above the usual size limit is in memory.
    has_large_batch: Cell<bool>,
    /// When a page last saw clients at work.
    clients_seen: Cell<Option<Instant>>,
    readings: parts::Readings,
    samples: pages::Samples,
}

/// The namespace that a request names.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the properties are independent")]
struct Scope {
    name: String,
    id: NamespaceId,
    origin: NamespaceId,
    /// The cut that the request reads.
    cut: Option<u64>,
    conflict: Conflict,
    is_consistent: bool,
    is_restoring: bool,
    /// Whether a chunk waits for other data centres.
    reads_remotely: bool,
    /// Whether a write waits for other data centres.
    writes_remotely: bool,
    /// Whether a batch leaves the existing keys as they are.
    only_missing: bool,
    cluster: u64,
    partitions: PartitionCount,
    /// The only partition that can have keys, if the namespace has one slot.
    home: Option<u16>,
    /// The time after which a batch returns, and leaves its remaining work to the next request.
    work_until: Option<Instant>,
    /// The time at which a batch's client stops waiting, in Unix milliseconds.
    deadline_ms: Option<u64>,
    /// The connection of a batch that has a deadline.
    client: Option<Presence>,
}

/// Answers a request for one of this module's routes.
pub(super) async fn answer(
    site: &Rc<Site>,
    caller: &Caller,
    (page, request, path): (Page, &Parts, &[&str]),
    body: &mut Incoming,
) -> HttpResult {
    match page {
        Page::SavedUsers => return backup::users(site, caller, request, body).await,
        Page::LastBackup => return backup::last(site, request, body).await,
        Page::Cuts => return cuts::answer(site, caller, request, path).await,
        Page::BackupSource => return backup::source(site, request),
        _ => {}
    }
    let scope = Scope::find(site, caller, path)?;
    if page == Page::Restore && !request.method.is_safe() {
        caller.check(site, "a restore", super::rights::check_all_keys)?;
    }
    match page {
        Page::Restore => backup::restore(site, &scope, request, body).await,
        Page::SavedEvents => backup::events(site, caller, &scope, request).await,
        Page::Fingerprint => read::fingerprint(site, scope, request).await,
        _ if request.method == Method::POST => {
            write::batch(site, caller, scope, request, body).await
        }
        _ => read::page(site, caller, scope, request).await,
    }
}

impl Scope {
    fn is_out_of_time(&self) -> bool {
        self.work_until.is_some_and(|until| Instant::now() >= until)
    }

    /// Whether a summary of a consistent namespace may lack an acknowledged write. An owner's summary includes the entry
    /// that it has only accepted, so a majority knows every such write. A coverage for another level `w` proves no majority.
    fn may_be_stale(&self, summary: &Summary, w: Option<Level>) -> bool {
        let coverage = summary.coverage;
        self.is_consistent && (coverage.is_incomplete || (w.is_some() && coverage.silent > 0))
    }

    /// Finds the namespace, and checks that the user may use it.
    fn find(site: &Site, caller: &Caller, path: &[&str]) -> Result<Self, Refusal> {
        let &[name] = path else { return Err(unexpected()) };
        let name = percent::decode_text(name, Plus::Literal)
            .map_err(|error| bad_path("namespace", &error))?;
        Self::named(site, caller, &name)
    }

    fn named(site: &Site, caller: &Caller, name: &str) -> Result<Self, Refusal> {
        let is_scripts = name == record::SCRIPTS;
        if is_scripts {
            caller.check(site, "a transfer of scripts", |it| it.check_action(Action::BACKUP))?;
        } else {
            caller.check(site, "a transfer of keys", |it| it.check_namespace(name.as_bytes()))?;
        }
        site.context.handle.view(|node| {
            node.admission().map_err(|failure| site.refuse(&failure, Intent::Read))?;
            let record = node.record().ok_or_else(unexpected)?;
            let all = node.namespaces();
            let policy = if is_scripts { all.get(SCRIPTS) } else { all.by_name(name) };
            let policy = policy.ok_or_else(|| no_such_namespace(name))?;
            Ok(Self {
                name: name.to_owned(),
                id: if is_scripts { SCRIPTS } else { policy.id() },
                origin: policy.origin(),
                cut: None,
                conflict: policy.conflict,
                is_consistent: policy.is_consistent(),
                is_restoring: record.backups.restores.contains_key(&policy.id()),
                reads_remotely: record.spans_data_centres(),
                writes_remotely: record.spans_data_centres()
                    && !policy.is_served_within(&node.info().member.dc, policy.w),
                only_missing: false,
                work_until: None,
                deadline_ms: None,
                client: None,
                cluster: record.cluster,
                partitions: record.ring.partitions(),
                home: policy
                    .only_slot()
                    .filter(|_| !is_scripts)
                    .map(|slot| record.ring.partitions().of(slot).get()),
            })
        })
    }
}
