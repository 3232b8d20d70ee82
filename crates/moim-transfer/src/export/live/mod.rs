//! Exports to one running Redis or Valkey server.
//!
//! A *full copy* reads the pages of a file export, and writes each key with `RESTORE`. It then deletes the keys that the
//! export has written earlier and that Moim no longer has. To follow Moim, the export learns only the names of changed keys,
//! and copies those keys again. Whenever a change may have been missed or lost, it makes another full copy. That is also how
//! an export resumes.
//!
//! One thread reads Moim and writes the target, so an older value never overtakes a newer one.
//!
//! | file | contents |
//! |---|---|
//! | `follow` | copies changes until the cut-over |
//! | `feed` | learns which keys have changed, and shows the lag |
//! | `large_keys` | spaces out the copies of large keys |
//! | `reader` | reads changed keys from Moim's Redis port |
//! | `server` | connects to the target, and checks it |
//! | `writer` | writes keys and libraries to the target |
//! | `owned` | the keys that the export may replace or delete |

mod feed;
mod follow;
mod large_keys;
mod owned;
mod reader;
mod server;
mod writer;

use std::collections::BTreeMap;
use std::path::PathBuf;

use moim_api::client::PageRequest;
use moim_api::document::{Fingerprint, Namespace};

use self::large_keys::LargeKeys;
use self::owned::Owned;
use self::writer::Writer;
use super::{Report, Request, rdb, remainder, survey};
use crate::backup::Database as _;
use crate::import::entry::{id, split_id};
use crate::import::live::{Access, await_retry};
use crate::import::sorter::Sorter;
use crate::import::state::State;
use crate::import::with_resume_remedy;
use crate::moment::{Consent, read_at_one_moment};
use crate::{Cluster, Error, Interrupt, Job, Result, pieces};

/// In a full copy, one of these bytes follows each id. The first sorts before the second.
const IN_MOIM: u8 = 0;
const WRITTEN_EARLIER: u8 = 1;

/// The options of an export to a server.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command")]
pub struct Options {
    /// The keys, and the databases of their namespaces.
    pub request: Request,
    /// The server.
    pub target: Access,
    /// The directory for temporary files and for the progress of unfinished exports.
    pub state_directory: PathBuf,
    /// The address of Moim's Redis port, instead of the advertised ones.
    pub redis_address: Option<String>,
    /// Whether to discard the progress of an unfinished export.
    pub restart: bool,
    /// Whether Moim's keys replace the target's own keys with the same names.
    pub overwrites: bool,
    /// Whether a cut-over succeeds although clients still write, and whether a single copy needs no cut.
    pub allows_stale: bool,
    /// Whether the export is finished although it has left keys out.
    pub skips_unsupported: bool,
}

/// An exported namespace.
#[derive(Clone, Debug)]
struct Space {
    policy: Namespace,
    /// The target's database, or the reason why the namespace has none.
    database: Result<u8, &'static str>,
    /// Whether the namespace has had keys since the last full copy began.
    is_used: bool,
}

struct Copier<'a> {
    cluster: &'a Cluster,
    job: &'a Job,
    options: &'a Options,
    writer: Writer<'a>,
    /// It is empty until the first full copy begins.
    spaces: Vec<Space>,
    large_keys: LargeKeys,
    /// The number of retries since the export last caught up.
    retries: u32,
}

/// Copies keys to a server. With `cut_over`, it then copies changes until that flag is raised.
pub fn export(
    cluster: &Cluster,
    job: &Job,
    options: &Options,
    cut_over: Option<&Interrupt>,
) -> Result<Report> {
    let Options { request, target, state_directory, restart, .. } = options;
    // A second run may add `--database`, and must still find the first one's keys.
    let keys = (&request.namespace, &request.prefix);
    let place = (&target.url.address, target.url.database);
    let identity = format!("{:?}", (cluster.cluster_id()?, place, keys));
    let server = server::connect(target, job)?;
    let state = State::open_in(state_directory, "export", &identity, *restart)?;
    let writer = Writer::new(job, server, Owned::open(state.directory())?, options.overwrites);
    let mut copier = Copier {
        cluster,
        job,
        options,
        writer,
        spaces: Vec::new(),
        large_keys: LargeKeys::default(),
        retries: 0,
    };
    copier.run(cut_over).map_err(with_resume_remedy)?;
    let report = copier.writer.finish();
    if report.left_out.is_empty() || options.skips_unsupported {
        state.remove()?;
    }
    Ok(report)
}

impl Copier<'_> {
    /// Runs the export, and starts it again after a temporary failure.
    fn run(&mut self, cut_over: Option<&Interrupt>) -> Result<()> {
        let mut result = self.attempt(cut_over);
        while let Err(error) = result {
            // A failure before the first copy is more likely a wrong address than an outage.
            if self.spaces.is_empty() {
                return Err(error);
            }
            await_retry(self.job, error, self.retries, cut_over)?;
            self.retries += 1;
            self.cluster.avoid_hung_member();
            result = server::connect(&self.options.target, self.job).and_then(|server| {
                self.writer.switch_to(server);
                self.attempt(cut_over)
            });
        }
        Ok(())
    }

    fn attempt(&mut self, cut_over: Option<&Interrupt>) -> Result<()> {
        if let Some(cut_over) = cut_over {
            return self.follow(cut_over);
        }
        let (cluster, options, job) = (self.cluster, self.options, self.job);
        let consent = Consent { allows_stale: options.allows_stale, ..Consent::default() };
        let only = options.request.namespace.as_deref();
        let before = read_at_one_moment(cluster, only, (consent, true), job, |_| self.copy_all())?;
        let after = survey(cluster, &before.keys().cloned().collect::<Vec<_>>())?;
        let mut pairs = before.values().zip(after.values());
        if pairs.any(|(old, new)| new.fingerprint.is_none() || old.fingerprint != new.fingerprint) {
            self.job.progress.note(
                "warning: the target may lack writes that clients made during the export; to \
                 migrate, stop the writers first or use --follow",
            );
        }
        self.check_target()
    }

    fn check_target(&mut self) -> Result<()> {
        self.cluster.renew_time()?;
        self.writer.server.check()
    }

    /// Makes a full copy. Returns the fingerprints that the namespaces had before it.
    fn copy_all(&mut self) -> Result<BTreeMap<String, Fingerprint>> {
        self.job.progress.begin("copying");
        let values = self.find_spaces()?;
        let mut ids = Sorter::new(&self.options.state_directory);
        self.writer.begin_copy(&self.spaces, |id| ids.push([id, &[WRITTEN_EARLIER]].concat()))?;
        let (libraries, stays_behind) = remainder::read(self.cluster, &values)?;
        self.writer.report.stays_behind = stays_behind;
        self.writer.load_libraries(&libraries)?;
        let (progress, total) = (&self.job.progress, values.values().map(|it| it.values).sum());
        let mut done = 0;
        for at in 0..self.spaces.len() {
            let found = values.get(&self.spaces[at].policy.name);
            if found.is_some_and(Fingerprint::is_empty) {
                continue;
            }
            let database = self.spaces[at].database.map_or_default(|it| it.to_string());
            self.copy_space(at, &mut |key| {
                progress.set_position(done, total);
                done += 1;
                ids.push([&id(&database, key)[..], &[IN_MOIM]].concat())
            })?;
        }
        let mut previous = Vec::new();
        ids.drain(|item| {
            let Some((database, key, tag)) = split_id(item) else { return Ok(()) };
            let id = &item[..item.len() - tag.len()];
            if tag == [IN_MOIM] {
                id.clone_into(&mut previous);
            } else if let Ok(database) = database.parse()
                && id != previous
            {
                self.writer.delete(database, key)?;
            }
            Ok(())
        })?;
        self.writer.flush()?;
        self.writer.is_updating = true;
        Ok(values)
    }

    /// Lists the namespaces again, and returns their fingerprints.
    fn find_spaces(&mut self) -> Result<BTreeMap<String, Fingerprint>> {
        let (request, policies) = (&self.options.request, self.cluster.namespaces()?);
        let all = || policies.iter().map(|it| it.name.clone()).collect();
        let names: Vec<String> = request.namespace.clone().map_or_else(all, |name| vec![name]);
        let values = survey(self.cluster, &names)?;
        rdb::check_databases(request, &values)?;
        let space = |name: &String| {
            let policy = policies.iter().find(|it| it.name == *name).cloned().ok_or_else(|| {
                Error::failed(format!(
                    "no namespace has the name '{name}'; see `moim namespace list`"
                ))
            })?;
            let is_used = values.get(name).is_some_and(|it| it.values > 0);
            Ok(Space { policy, database: rdb::database_of(request, name), is_used })
        };
        self.spaces = names.iter().map(space).collect::<Result<_>>()?;
        Ok(values)
    }

    /// Copies all keys of a namespace, and passes their names to `visit`.
    fn copy_space(&mut self, at: usize, visit: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let (space, options) = (self.spaces[at].clone(), self.options);
        let request = PageRequest { prefix: &options.request.prefix, ..PageRequest::default() };
        let mut is_used = space.is_used;
        self.copy_pages(&space, &request, &mut |key| {
            is_used = true;
            visit(key).map(|()| true)
        })?;
        self.spaces[at].is_used = is_used;
        Ok(())
    }

    /// Reads a range of pages, and copies the keys for which `is_wanted` returns true.
    fn copy_pages(
        &mut self,
        space: &Space,
        request: &PageRequest<'_>,
        is_wanted: &mut dyn FnMut(&[u8]) -> Result<bool>,
    ) -> Result<()> {
        let (cluster, name) = (self.cluster, &space.policy.name);
        let read_part = |part| cluster.read_part(name, part);
        let mut next = Some(request.from);
        while let Some(from) = next {
            let page =
                cluster.read_page(name, &PageRequest { from, accepts_parts: true, ..*request })?;
            let now_ms = crate::now_ms();
            for record in &page.records {
                if is_wanted(&record.key)? {
                    self.writer.put(space, record, &|visit| {
                        pieces::for_each(record, &read_part, now_ms, visit)
                    })?;
                }
            }
            self.writer.flush()?;
            next = page.next;
        }
        Ok(())
    }
}
