//! Names the source's settings on which clients may depend. An import copies none of them, because
//! they also affect the other keys and clients of the cluster.

use super::Access;
use super::connection::Connection;
use crate::Result;
use crate::import::Import;
use crate::text::visible;

/// The classes of keyspace events for which `A` stands.
const ALL_CLASSES: &str = "g$lshzxetd";

/// Prints a warning for each such setting that one of these namespaces lacks. It never fails the
/// import, because many hosted servers forbid `CONFIG`.
pub(super) fn report(import: &Import, access: &Access, namespaces: &[String]) {
    // A proxy may close the connection on which it gets a forbidden command.
    let connection = Connection::open(access, &access.url.address, &import.job.interrupt);
    let compared = connection.and_then(|mut source| {
        report_users(import, &mut source)?;
        compare(import, &mut source, namespaces)
    });
    if compared.is_err() {
        import.job.progress.note(
            "the settings could not be compared; check notify-keyspace-events and \
             maxmemory-policy yourself, because the import does not copy them",
        );
    }
}

fn report_users(import: &Import, source: &mut Connection) -> Result<()> {
    let reply = source.call(&[b"ACL", b"USERS"])?;
    let names = reply.items().iter().map(|name| visible(name.bytes()));
    let names: Vec<_> = names.filter(|name| name != "default").collect();
    if !names.is_empty() {
        let names = names.join(", ");
        import.job.progress.note(&format!("the import does not copy the source's users: {names}"));
    }
    Ok(())
}

fn compare(import: &Import, source: &mut Connection, namespaces: &[String]) -> Result<()> {
    let mut read = |name: &[u8]| -> Result<String> {
        let reply = source.expect(&[b"CONFIG", b"GET", name])?;
        Ok(reply.items().get(1).map_or_default(|value| visible(value.bytes())))
    };
    let warn = |setting: &str, namespace: &str| {
        import.job.progress.note(&format!(
            "warning: the source has {setting}, which the import does not copy; if clients need \
             that, select namespace '{namespace}' and use CONFIG SET"
        ));
    };
    let events = read(b"notify-keyspace-events")?;
    if events.contains(['K', 'E']) {
        let existing = import.target.keyspace_events()?;
        for name in namespaces {
            if !existing.get(name).is_some_and(|classes| covers(classes, &events)) {
                warn(&format!("notify-keyspace-events {events}"), name);
            }
        }
    }
    let limit_bytes: u64 = read(b"maxmemory")?.parse().unwrap_or(0);
    let policy = read(b"maxmemory-policy")?;
    if limit_bytes > 0 && policy != "noeviction" {
        let evicting = import.target.evicting_namespaces()?;
        for name in namespaces.iter().filter(|name| !evicting.contains(*name)) {
            warn(&format!("maxmemory {limit_bytes} with maxmemory-policy {policy}"), name);
        }
    }
    Ok(())
}

/// Whether one value of `notify-keyspace-events` has all events of another.
fn covers(existing: &str, wanted: &str) -> bool {
    let existing = existing.replace('A', ALL_CLASSES);
    wanted.replace('A', ALL_CLASSES).chars().all(|class| existing.contains(class))
}
