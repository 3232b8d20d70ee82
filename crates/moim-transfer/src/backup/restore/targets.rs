//! Decides which namespaces a restore writes to, and prepares them.

use moim_api::client::PageRequest;
use moim_api::document::{Copies, Namespace, Restore};
use moim_api::record::{Bytes, Cursor, KeyRecord};
use moim_core::NamespaceId;

use super::HOW_TO_CONTINUE;
use super::mark::{Claim, Stage};
use super::writer::Writer;
use crate::backup::contents::{Contents, KeyFilter};
use crate::backup::data_file::DataFile;
use crate::backup::database::Database;
use crate::backup::manifest::{SavedNamespace, files_of};
use crate::{Error, ErrorKind, Job, Result, text};

/// The words with which a server rejects copies in a data centre that its cluster lacks.
const UNKNOWN_DATA_CENTRE: &str = "no member is in data centre";

/// A namespace that is restored.
#[derive(Debug)]
pub(super) struct Target<'a> {
    /// The backup's policy, with the name of the target.
    pub(super) policy: Namespace,
    /// The namespace's policy in the cluster, if it exists.
    existing: Option<Namespace>,
    /// Whether the backup's policy replaces the existing one.
    takes_policy: bool,
    /// Whether the operator has named the namespace with `--into`.
    is_chosen: bool,
    pub(super) files: Vec<&'a DataFile>,
    pub(super) keys: u64,
    /// The text of the restore mark. It names the source, so only the same command continues.
    mark: String,
    /// Whether an interrupted run has left the mark.
    pub(super) is_marked: bool,
    /// How far an interrupted run has come.
    stage: Stage,
}

impl<'a> Target<'a> {
    fn files_left(&self) -> &[&'a DataFile] {
        &self.files[self.stage.files(self.files.len())..]
    }

    /// The files that are left, and the patch files that decide which of their records count.
    pub(super) fn files_to_read(&self) -> impl Iterator<Item = &'a DataFile> {
        let written = self.stage.files(self.files.len());
        let patches = self.files[..written].iter().filter(|file| file.is_patch);
        patches.chain(self.files_left()).copied()
    }

    /// Whether the namespace is closed to clients during this run.
    fn needs_mark(&self) -> bool {
        self.is_marked || !self.files_left().is_empty()
    }

    /// Whether a numbered database takes the backup's mode and conflict rule. It keeps any that the
    /// operator has chosen.
    fn converts(&self, existing: &Namespace) -> bool {
        let is_default = |it: &Namespace| it.mode == "available" && it.conflict == "lww";
        self.takes_policy
            && !self.is_chosen
            && NamespaceId::of_name(&existing.name).0 < NamespaceId::NUMBERED
            && is_default(existing)
            && !is_default(&self.policy)
    }

    /// The backup's policy as far as it can apply to an existing namespace. The number of copies and
    /// the read leases belong to the cluster. Only a conversion changes the conflict rule and the mode.
    fn merged_policy(&self, existing: &Namespace) -> Namespace {
        if self.converts(existing) {
            let is_tied = self.policy.mode == "consistent" && existing.n.total().is_multiple_of(2);
            let n = if is_tied { Copies::Anywhere(3) } else { existing.n.clone() };
            let placed = self.policy.placed_like(&n);
            return Namespace { n, ..placed };
        }
        let slots = if existing.slots == "one" { &existing.slots } else { &self.policy.slots };
        let levels = if existing.mode == self.policy.mode { &self.policy } else { existing };
        let levels = &levels.placed_like(existing.wanted_n());
        let has_bound = levels.when_full.is_some()
            || (levels.client_eviction.is_some() && existing.when_full.is_none());
        let bound =
            if has_bound && levels.conflict == existing.conflict { levels } else { existing };
        Namespace {
            mode: existing.mode.clone(),
            r: levels.r.clone(),
            w: levels.w.clone(),
            sloppy: levels.sloppy && !bound.evicts(),
            max_bytes: bound.max_bytes,
            when_full: bound.when_full.clone(),
            client_eviction: bound.client_eviction.clone(),
            read_leases: existing.read_leases,
            refresh_slack_percent: self
                .policy
                .refresh_slack_percent
                .or(existing.refresh_slack_percent),
            n: existing.n.clone(),
            next_n: existing.next_n.clone(),
            conflict: existing.conflict.clone(),
            slots: slots.clone(),
            ..self.policy.clone()
        }
    }

    fn read_mark(&mut self, database: &dyn Database) -> Result<()> {
        let name = &self.policy.name;
        let found = database.restore_mark(name)?;
        let Some(mark) = &found.backup else { return Ok(()) };
        // Release 3 wrote the mark without the suffix.
        if *mark != self.mark && self.mark.strip_suffix(Restore::OWNED) != Some(mark) {
            return Err(Error::failed(format!(
                "another restore into namespace '{name}' is not finished; continue it with {}",
                text::visible(found.flags(name).as_bytes())
            )));
        }
        self.stage = Stage::of(&found);
        if found.position == self.files.len() as u64 && *mark != self.mark {
            self.stage = Stage::Opening;
        }
        (self.mark, self.is_marked) = (mark.clone(), true);
        Ok(())
    }

    /// Starts from the first file if the namespace has fewer keys than an interrupted run has written.
    fn check_progress(&mut self, writer: &Writer<'_>) -> Result<()> {
        let (name, written) = (&self.policy.name, self.stage.files(self.files.len()));
        if !self.is_marked || written == 0 || self.stage == Stage::OpeningWithGaps {
            return Ok(());
        }
        let values = writer.database.fingerprint(name, None)?.values;
        if values >= self.files[..written].iter().map(|file| file.keys).sum() {
            return Ok(());
        }
        // The difference may come from keys that have expired.
        let (contents, mut lasting) = (Contents::open(writer.reader, &self.files)?, 0);
        let now_ms = writer.database.now_ms();
        let is_live =
            |it: &&KeyRecord| it.versions.iter().any(|it| !(1..=now_ms).contains(&it.expires_ms));
        for (index, file) in self.files[..written].iter().enumerate() {
            lasting += contents.records(index)?.unwrap_or_default().iter().filter(is_live).count();
            writer.job.throttle(file.bytes)?;
        }
        if values < lasting as u64 {
            let note = format!("namespace '{name}' has lost restored keys, so it is written again");
            writer.job.progress.note(&note);
            self.stage = Stage::Written(0);
        }
        Ok(())
    }

    /// Checks that an existing namespace can take the backup's keys.
    fn check(&mut self, database: &dyn Database, is_one_of_all: bool, job: &Job) -> Result<()> {
        let Some(existing) = self.existing.as_ref().filter(|_| !self.is_marked) else {
            return Ok(());
        };
        let name = &self.policy.name;
        let differs = self.merged_policy(existing) != *existing;
        let converts = self.converts(existing) && is_empty(database, name, job)?;
        if !converts {
            self.check_mode(existing, job)?;
        }
        if self.files.is_empty() {
            self.takes_policy = self.takes_policy && differs && is_empty(database, name, job)?;
            return Ok(());
        }
        if self.files_left().is_empty() {
            self.takes_policy = false;
            return Ok(());
        }
        let remedy = "restore into a new namespace with -n NAME --into OTHER";
        if existing.evicts() && !self.policy.evicts() && !self.is_chosen {
            return Err(Error::failed(format!(
                "namespace '{name}' evicts keys, but the one in the backup did not; set when_full=reject, or {remedy}"
            )));
        }
        if existing.conflict != self.policy.conflict && !converts {
            return Err(Error::failed(format!(
                "namespace '{name}' has conflict={}, but the backup has conflict={}; {remedy}",
                existing.conflict, self.policy.conflict
            )));
        }
        if !is_empty(database, name, job)? {
            // Clients refill a cache at once, which must not block the other namespaces.
            if is_one_of_all && existing.evicts() && self.policy.evicts() {
                job.progress.note(&format!(
                    "warning: the cache '{name}' is not empty, so its keys are not restored"
                ));
                (self.files, self.keys, self.takes_policy) = (Vec::new(), 0, false);
                return Ok(());
            }
            return Err(Error::failed(format!(
                "namespace '{name}' is not empty; check that --addr or MOIM_ADDR names the right \
                 cluster. Then add --missing to restore only the missing keys, or delete its \
                 keys, or {remedy}"
            )));
        }
        if differs && !self.takes_policy {
            job.progress.note(&format!(
                "warning: namespace '{name}' keeps its settings, which differ from those in the backup"
            ));
        }
        self.takes_policy &= differs;
        Ok(())
    }

    /// Checks an existing namespace's mode. Keys move to another mode only if the operator has asked for that.
    fn check_mode(&self, existing: &Namespace, job: &Job) -> Result<()> {
        let (name, mode, saved) = (&existing.name, &existing.mode, &self.policy.mode);
        if mode == saved {
            return Ok(());
        }
        let difference =
            format!("namespace '{name}' has mode={mode}, but the backup has mode={saved}");
        if self.is_chosen || self.files.is_empty() {
            job.progress.note(&format!("warning: {difference}; the namespace keeps its mode"));
            return Ok(());
        }
        Err(Error::failed(format!(
            "{difference}; restore into a new namespace with -n NAME --into OTHER, or accept this mode with -n {name} \
             --into {name}"
        )))
    }

    /// Creates the namespace. If the cluster lacks one of its data centres, it follows namespace 0.
    fn create(&self, database: &dyn Database, job: &Job) -> Result<()> {
        let error = match database.define_namespace(&self.policy) {
            Err(error) if error.to_string().contains(UNKNOWN_DATA_CENTRE) => error,
            result => return result,
        };
        let model = database.namespaces()?.into_iter().find(|it| it.name == "0").ok_or(error)?;
        let placed = self.policy.placed_like(model.wanted_n());
        database.define_namespace(&placed)?;
        let Namespace { name, n, r, w, .. } = placed;
        job.progress.note(&format!(
            "warning: namespace '{name}' gets n={n} r={r} w={w}, because the cluster lacks a data \
             centre of its saved n={}",
            self.policy.wanted_n()
        ));
        Ok(())
    }

    fn define(&self, database: &dyn Database, job: &Job) -> Result<()> {
        let name = &self.policy.name;
        match &self.existing {
            None => self.create(database, job).map_err(|error| {
                error.context(format!("cannot create namespace '{name}'")).with_remedy(
                    "to choose other settings, create it first with `moim namespace create`",
                )
            }),
            Some(existing) if self.takes_policy && !self.is_marked => {
                match database.define_namespace(&self.merged_policy(existing)) {
                    Err(error) if self.converts(existing) && !self.files.is_empty() => Err(error
                        .context(format!("cannot give namespace '{name}' the backup's settings"))),
                    Err(error) if error.kind() == ErrorKind::Failed => {
                        let note =
                            format!("warning: namespace '{name}' keeps its settings: {error}");
                        job.progress.note(&note);
                        Ok(())
                    }
                    other => other,
                }
            }
            Some(_) => Ok(()),
        }
    }
}

/// Chooses and checks the targets. It changes nothing.
pub(super) fn plan<'a>(
    writer: &Writer<'_>,
    sources: &'a [SavedNamespace],
) -> Result<Vec<Target<'a>>> {
    let (database, options, job, id) =
        (writer.database, writer.options, writer.job, &writer.result.id);
    job.progress.begin("checking the namespaces");
    let existing = database.namespaces()?;
    let mut targets = Vec::new();
    for saved in sources {
        let name = options.into.as_ref().unwrap_or(&saved.policy.name);
        let existing = existing.iter().find(|policy| policy.name == *name).cloned();
        let mut target = Target {
            policy: saved.policy_for(name, existing.as_ref()),
            existing,
            // A numbered namespace always exists, so its settings are no choice of the operator.
            takes_policy: *name == saved.policy.name && name.parse::<u8>().is_ok(),
            is_chosen: options.into.is_some(),
            files: files_of(&saved.segments).collect(),
            keys: saved.keys(),
            mark: match &options.namespace {
                Some(source) => format!("{id}/{source}{}", Restore::OWNED),
                None => format!("{id}{}", Restore::OWNED),
            },
            is_marked: false,
            stage: Stage::Written(0),
        };
        if target.existing.is_some() && !target.files.is_empty() {
            target.read_mark(database)?;
        }
        targets.push(target);
    }
    // Marks are removed in order, after all files are written. If a run ended in between, the
    // namespaces before the first marked one are finished.
    let first_marked = targets.iter().position(|target| target.is_marked).unwrap_or(0);
    let (opened, rest) = targets.split_at_mut(first_marked);
    if rest.iter().all(|target| target.files.is_empty() || target.stage >= Stage::Opening) {
        for target in opened.iter_mut().filter(|it| it.existing.is_some() && !it.files.is_empty()) {
            // Another run may have marked the namespace after the first look.
            target.read_mark(database)?;
            if !target.is_marked && !is_empty(database, &target.policy.name, job)? {
                target.stage = Stage::Opening;
            }
        }
    }
    for target in &mut targets {
        target.check_progress(writer)?;
        target.check(database, options.namespace.is_none(), job)?;
    }
    Ok(targets)
}

fn is_empty(database: &dyn Database, namespace: &str, job: &Job) -> Result<bool> {
    Ok(find_key(database, namespace, &KeyFilter::Prefix(Vec::new()), job)?.is_none())
}

/// Returns a key of the namespace that the filter selects.
pub(super) fn find_key(
    database: &dyn Database,
    namespace: &str,
    filter: &KeyFilter,
    job: &Job,
) -> Result<Option<Bytes>> {
    let mut next = Some(Cursor::default());
    while let Some(from) = next {
        job.interrupt.check()?;
        let request = PageRequest {
            from,
            prefix: filter.prefix(),
            accepts_parts: true,
            ..PageRequest::default()
        };
        let page = database.read_page(namespace, &request)?;
        if let Some(record) = page.records.into_iter().find(|it| filter.matches(&it.key)) {
            return Ok(Some(record.key));
        }
        next = page.next;
    }
    Ok(None)
}

/// Creates the missing namespaces, marks the ones that get keys, and takes the marks over.
///
/// The cluster checks again that a namespace is empty when it sets the mark. If it rejects one, the
/// marks that this run has set are removed.
pub(super) fn prepare<'a>(
    database: &'a dyn Database,
    targets: &'a [Target<'a>],
    job: &Job,
) -> Result<Vec<(&'a Target<'a>, Claim<'a>)>> {
    job.progress.begin("preparing the namespaces");
    targets.iter().try_for_each(|target| target.define(database, job))?;
    let unmarked: Vec<_> = targets.iter().filter(|it| it.needs_mark() && !it.is_marked).collect();
    for (at, target) in unmarked.iter().enumerate() {
        let name = &target.policy.name;
        let mark = Restore { backup: Some(target.mark.clone()), position: 0 };
        let Err(error) = database.set_restore_mark(name, &mark, None) else { continue };
        let error = error.context(format!("cannot begin to restore namespace '{name}'"));
        if error.kind() != ErrorKind::Failed {
            return Err(error.with_remedy(HOW_TO_CONTINUE));
        }
        unmarked[..at]
            .iter()
            .try_for_each(|it| database.remove_restore_mark(&it.policy.name, 0))?;
        return Err(error);
    }
    let claim =
        |it: &'a Target<'a>| Ok((it, Claim::take(database, &it.policy.name, &it.mark, it.stage)?));
    let claims: Result<_> =
        targets.iter().filter(|target| target.needs_mark()).map(claim).collect();
    claims.map_err(|error| error.with_remedy(HOW_TO_CONTINUE))
}
