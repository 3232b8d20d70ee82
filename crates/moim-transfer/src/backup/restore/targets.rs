//! Decides which namespaces a restore writes to, and prepares them.

use moim_api::client::PageRequest;
use moim_api::document::Namespace;
use moim_api::record::Cursor;

use super::{HOW_TO_CONTINUE, RestoreOptions};
use crate::backup::data_file::DataFile;
use crate::backup::database::Database;
use crate::backup::manifest::{Manifest, SavedNamespace, files_of};
use crate::{Error, ErrorKind, Job, Result, text};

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
    /// The text of the restore mark. It names the source, so only the same command continues.
    pub(super) mark: String,
    /// Whether an interrupted run has left the mark.
    pub(super) is_marked: bool,
    /// The number of files that an interrupted run has written.
    pub(super) position: usize,
}

impl<'a> Target<'a> {
    pub(super) fn files_left(&self) -> &[&'a DataFile] {
        &self.files[self.position..]
    }

    /// Whether the namespace is closed to clients during this run.
    pub(super) fn needs_mark(&self) -> bool {
        self.is_marked || !self.files_left().is_empty()
    }

    /// The backup's policy as far as it can apply to an existing namespace. The number of copies
    /// belongs to the cluster, and the conflict rule, the mode and the slots cannot be undone.
    fn merged_policy(&self, existing: &Namespace) -> Namespace {
        let slots = if existing.slots == "one" { &existing.slots } else { &self.policy.slots };
        let levels = if existing.mode == self.policy.mode { &self.policy } else { existing };
        Namespace {
            mode: existing.mode.clone(),
            r: levels.r.clone(),
            w: levels.w.clone(),
            sloppy: levels.sloppy,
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
        match found.backup {
            None => return Ok(()),
            Some(mark) if mark == self.mark => {}
            Some(mark) => {
                let flags = text::visible(mark.replacen('/', " -n ", 1).as_bytes());
                return Err(Error::failed(format!(
                    "another restore into namespace '{name}' is not finished; continue it with --id {flags}"
                )));
            }
        }
        self.is_marked = true;
        self.position = usize::try_from(found.position).unwrap_or(usize::MAX).min(self.files.len());
        Ok(())
    }

    /// Checks that an existing namespace can take the backup's keys.
    fn check(&mut self, database: &dyn Database, job: &Job) -> Result<()> {
        let Some(existing) = self.existing.as_ref().filter(|_| !self.is_marked) else {
            return Ok(());
        };
        let name = &self.policy.name;
        let differs = self.merged_policy(existing) != *existing;
        self.check_mode(existing, job)?;
        if self.files.is_empty() {
            self.takes_policy = self.takes_policy && differs && is_empty(database, name, job)?;
            return Ok(());
        }
        if self.files_left().is_empty() {
            self.takes_policy = false;
            return Ok(());
        }
        let remedy = "restore into a new namespace with -n NAME --into OTHER";
        if existing.conflict != self.policy.conflict {
            return Err(Error::failed(format!(
                "namespace '{name}' has conflict={}, but the backup has conflict={}; {remedy}",
                existing.conflict, self.policy.conflict
            )));
        }
        if !is_empty(database, name, job)? {
            return Err(Error::failed(format!(
                "namespace '{name}' is not empty; delete its keys, or {remedy}"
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

    fn define(&self, database: &dyn Database, job: &Job) -> Result<()> {
        let name = &self.policy.name;
        match &self.existing {
            None => database.define_namespace(&self.policy).map_err(|error| {
                error.context(format!("cannot create namespace '{name}'")).with_remedy(
                    "to choose other settings, create it first with `moim namespace create`",
                )
            }),
            Some(existing) if self.takes_policy && !self.is_marked => {
                match database.define_namespace(&self.merged_policy(existing)) {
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
    database: &dyn Database,
    manifest: &'a Manifest,
    options: &RestoreOptions,
    job: &Job,
) -> Result<Vec<Target<'a>>> {
    job.progress.begin("checking the namespaces");
    let existing = database.namespaces()?;
    let mut targets = Vec::new();
    for saved in sources(manifest, options.namespace.as_deref())? {
        let name = options.into.as_ref().unwrap_or(&saved.policy.name);
        let mut target = Target {
            policy: Namespace { name: name.clone(), ..saved.policy.clone() },
            existing: existing.iter().find(|policy| policy.name == *name).cloned(),
            // A numbered namespace always exists, so its settings are no choice of the operator.
            takes_policy: *name == saved.policy.name && name.parse::<u8>().is_ok(),
            is_chosen: options.into.is_some(),
            files: files_of(&saved.segments).collect(),
            mark: match &options.namespace {
                Some(source) => format!("{}/{source}", manifest.id),
                None => manifest.id.clone(),
            },
            is_marked: false,
            position: 0,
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
    if rest.iter().all(|target| target.files_left().is_empty()) {
        for target in opened.iter_mut().filter(|target| target.existing.is_some()) {
            if !target.files.is_empty() && !is_empty(database, &target.policy.name, job)? {
                target.position = target.files.len();
            }
        }
    }
    targets.iter_mut().try_for_each(|target| target.check(database, job))?;
    Ok(targets)
}

fn sources<'a>(manifest: &'a Manifest, only: Option<&str>) -> Result<&'a [SavedNamespace]> {
    let Some(name) = only else { return Ok(&manifest.namespaces) };
    manifest.namespace(name).map(std::slice::from_ref).ok_or_else(|| {
        Error::failed(format!(
            "backup {} has no namespace '{}'; `moim backup list` shows the contents of each backup",
            manifest.id,
            text::visible(name.as_bytes())
        ))
    })
}

fn is_empty(database: &dyn Database, namespace: &str, job: &Job) -> Result<bool> {
    let mut next = Some(Cursor::default());
    while let Some(from) = next {
        job.interrupt.check()?;
        let page =
            database.read_page(namespace, &PageRequest { from, ..PageRequest::default() })?;
        if !page.records.is_empty() {
            return Ok(false);
        }
        next = page.next;
    }
    Ok(true)
}

/// Creates the missing namespaces, and marks the ones that get keys.
///
/// The cluster checks again that a namespace is empty when it sets the mark. If it rejects one, the
/// marks that this run has set are removed.
pub(super) fn prepare(database: &dyn Database, targets: &[Target<'_>], job: &Job) -> Result<()> {
    job.progress.begin("preparing the namespaces");
    targets.iter().try_for_each(|target| target.define(database, job))?;
    let unmarked: Vec<_> = targets.iter().filter(|it| it.needs_mark() && !it.is_marked).collect();
    for (at, target) in unmarked.iter().enumerate() {
        let name = &target.policy.name;
        let Err(error) = database.set_restore_mark(name, &target.mark, 0) else { continue };
        let error = error.context(format!("cannot begin to restore namespace '{name}'"));
        if error.kind() != ErrorKind::Failed {
            return Err(error.with_remedy(HOW_TO_CONTINUE));
        }
        unmarked[..at].iter().try_for_each(|it| database.remove_restore_mark(&it.policy.name))?;
        return Err(error);
    }
    Ok(())
}
