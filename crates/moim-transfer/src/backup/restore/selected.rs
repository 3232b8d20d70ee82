//! Restores selected keys into a namespace that stays open to clients.

use moim_api::record::KeyRecord;

use super::targets::find_key;
use super::writer::Writer;
use crate::backup::contents::{Contents, KeyFilter};
use crate::backup::manifest::{SavedNamespace, files_of};
use crate::{Error, Result, text};

pub(super) fn restore(
    writer: &mut Writer<'_>,
    saved: &SavedNamespace,
    filter: &KeyFilter,
) -> Result<()> {
    let (database, options, job) = (writer.database, writer.options, writer.job);
    let name = options.into.as_ref().unwrap_or(&saved.policy.name);
    let files: Vec<_> = files_of(&saved.segments).collect();
    let contents = Contents::open(writer.reader, &files)?;
    let wanted = find_files(writer, &contents, files.len(), filter)?;
    if wanted.is_empty() {
        return Err(Error::failed(format!(
            "namespace '{}' has no such key in backup {}; `moim backup keys` lists its keys",
            saved.policy.name, writer.result.id
        )));
    }
    let existing = database.namespaces()?.into_iter().find(|policy| policy.name == *name);
    if existing.is_none() {
        database.define_namespace(&saved.policy_for(name, None))?;
    } else if database.restore_mark(name)?.backup.is_some() {
        return Err(Error::failed(format!(
            "namespace '{name}' is being restored; finish that first"
        )));
    } else if !options.replace
        && !options.only_missing
        && let Some(key) = find_key(database, name, filter, job)?
    {
        return Err(Error::failed(format!(
            "namespace '{name}' already has the key '{}'; add --replace to overwrite the keys that \
             the backup has, or --missing to keep them, or restore into another namespace with --into",
            text::visible(&key[..key.len().min(200)])
        )));
    }
    if let Some(existing) = existing.filter(|it| it.mode != saved.policy.mode) {
        job.progress.note(&format!(
            "warning: namespace '{name}' has mode={}, but the backup has mode={}; the namespace \
             keeps its mode",
            existing.mode, saved.policy.mode
        ));
    }

    job.progress.begin(format!("restoring keys of namespace {name}"));
    writer.result.namespaces.push(name.clone());
    // All parts of a key are compared with the same time, even if they are in several files.
    let mut key_ms = writer.database.now_ms();
    let flag = if options.only_missing { "--missing" } else { "--replace" };
    for index in wanted {
        // The server deletes a key whose record has expired, and clients may have written it anew.
        let (now_ms, mut keys, mut expired) = (writer.database.now_ms(), 0, 0);
        let select = |record: &KeyRecord| {
            if record.starts_key() {
                key_ms = now_ms;
            }
            let is_live = record.versions.iter().any(|it| !(1..=key_ms).contains(&it.expires_ms));
            let is_wanted = filter.matches(&record.key);
            keys += u64::from(is_wanted && record.starts_key());
            expired += u64::from(is_wanted && record.starts_key() && !is_live);
            is_wanted && is_live
        };
        let written = writer.write_file(name, None, &contents, index, select);
        written
            .map_err(|error| error.with_remedy(format!("to continue, run it again with {flag}")))?;
        writer.result.keys += keys;
        writer.result.expired += expired;
    }
    Ok(())
}

/// Checks all files, and returns the indexes of those that may have selected keys.
fn find_files(
    writer: &Writer<'_>,
    contents: &Contents<'_>,
    count: usize,
    filter: &KeyFilter,
) -> Result<Vec<usize>> {
    writer.job.progress.begin("searching the backup");
    let mut wanted = Vec::new();
    for index in 0..count {
        writer.job.progress.set_position(index as u64, count as u64);
        match contents.records(index)? {
            Ok(records) if !records.iter().any(|record| filter.matches(&record.key)) => {}
            Err(error) if !writer.options.allow_incomplete => {
                return Err(error.with_remedy("--allow-incomplete searches only the other files"));
            }
            _ => wanted.push(index),
        }
        writer.job.advance(contents.file(index).keys, contents.file(index).bytes)?;
    }
    Ok(wanted)
}
