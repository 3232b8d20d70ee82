//! Backups of a running cluster.
//!
//! A backup is a logical copy: one record for each live key, read page by page through the HTTP
//! API. The pages come from a cut, so they show one moment. A [`Place`] holds any number of backups in three folders:
//!
//! | file | contents |
//! |---|---|
//! | `data/<SHA-256>` | compressed records; several backups can name the same file |
//! | `backups/<id>.json` | the manifest, which is written last |
//! | `runs/<id>-….json` | the journal of a backup that is not finished |
//!
//! Every file is written once, under a name that no other command uses. The commands take no locks,
//! because some object stores have no conditional writes. The header of `prune.rs` explains why
//! they can still run at the same time.

mod bookmark;
mod choice;
mod contents;
mod create;
mod data_file;
mod database;
mod encryption;
mod id;
mod journal;
mod loss;
mod manifest;
mod place;
mod prune;
mod restore;
mod sealed;
#[cfg(test)]
mod tests;
mod verify;

pub use self::contents::{KeyFilter, KeysOptions, keys};
pub use self::create::{Caches, CreateOptions, Created, create};
pub use self::database::Database;
pub use self::encryption::{Identities, Recipients};
pub use self::manifest::{Listing, Summary, list};
pub use self::place::Place;
pub use self::prune::{PrunePlan, Retention, plan_prune};
pub use self::restore::{Missing, RestoreOptions, Restored, restore};
pub use self::verify::{VerifyOptions, verify};
