//! `WAIT` and `WAITAOF`.
//!
//! Every acknowledged write has W copies, which answers most calls at once. If a client asks for more, the node compares
//! the owners' copies of the keys that the connection has written. One copy counts as the master's.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::codec::{Put as _, Reader};
use moim_core::object::{Collection, Context};
use moim_protocol::api::{Action, ReplicaCopy};
use moim_protocol::{Outcome, Request};

use super::super::arguments::Arguments;
use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::node::ServerNode;
use super::super::number;
use super::{Call, Command, Decided, Flag, Route};

/// The most bytes of keys that a connection remembers.
const WRITTEN_BYTES_MAX: usize = 4 << 10;

/// The number of keys that are compared at a time. Each brings its value from every owner.
const BATCH_KEYS: usize = 8;

/// The longest pause between two comparisons of a key.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The keys that a connection has written, and whose copies have not been counted yet.
#[derive(Debug, Default)]
pub(crate) struct WrittenKeys {
    /// The namespace and the name of each key.
    encoded: Vec<u8>,
    /// Whether the connection has also written keys that are not listed.
    is_incomplete: bool,
    /// Whether a wait has failed for that reason. The next write then starts a new list.
    has_failed_wait: bool,
}

impl WrittenKeys {
    /// Remembers the keys of a command, if it may write.
    pub(super) fn note(
        &mut self,
        namespace: Option<NamespaceId>,
        command: &Command,
        arguments: Arguments<'_>,
    ) {
        let may_write = || {
            command.has(Flag::WRITE)
                || command.has(Flag::NO_MANDATORY_KEYS) && !command.has(Flag::READONLY)
        };
        if (self.is_incomplete && !self.has_failed_wait) || !may_write() {
            return;
        }
        (self.is_incomplete, self.has_failed_wait) = (false, false);
        let namespace = namespace.filter(|_| command.name != "copy");
        let mut is_listed = false;
        for key in command.key_places(arguments).map(|at| arguments.get(at)) {
            is_listed = namespace.is_some() && self.encoded.len() + key.len() < WRITTEN_BYTES_MAX;
            let Some(namespace) = namespace.filter(|_| is_listed) else { break };
            self.encoded.extend(namespace.0.to_be_bytes());
            self.encoded.put_length_prefixed(key);
        }
        if !is_listed {
            self.note_unlisted();
        }
    }

    /// Records that the connection has written keys which this list cannot name.
    pub(crate) fn note_unlisted(&mut self) {
        *self = Self { is_incomplete: true, ..Self::default() };
    }

    /// Returns whether a wait can count the copies, because all keys are listed.
    fn begin_wait(&mut self) -> bool {
        self.has_failed_wait = self.is_incomplete;
        !self.is_incomplete
    }

    fn distinct(&self) -> BTreeSet<(NamespaceId, Bytes)> {
        let mut reader = Reader::new(self.encoded.clone().into());
        let next = || Some((NamespaceId(reader.u32("namespace").ok()?), reader.slice("key").ok()?));
        std::iter::from_fn(next).collect()
    }
}

/// `WAIT numreplicas timeout`.
pub(super) fn wait(call: &Call<'_>) -> Decided {
    count_replicas(call, 1, Reply::count)
}

/// `WAITAOF numlocal numreplicas timeout`.
pub(super) fn waitaof(call: &Call<'_>) -> Decided {
    if !(0..=1).contains(&call.integer(1)?) {
        return Err(Reply::error("ERR value is out of range, value must between 0 and 1"));
    }
    if call.integer(2)? < 0 {
        return Err(Reply::error("ERR value is out of range, must be positive"));
    }
    if call.server().settings.appendfsync != "always" {
        return Err(Reply::error(
            "ERR WAITAOF cannot be used, because this node acknowledges writes before it syncs them; leave \
             node.durability at its default, or use WAIT",
        ));
    }
    count_replicas(call, 2, |replicas| {
        Reply::Array(vec![Reply::Integer(1), Reply::count(replicas)])
    })
}

/// Answers a command whose number of replicas is at this position, followed by its timeout.
fn count_replicas(call: &Call<'_>, at: usize, reply: fn(usize) -> Reply) -> Decided {
    let replicas = usize::try_from(call.integer(at)?).unwrap_or(0);
    let timeout_ms = number::integer(call.get(at + 1))
        .ok_or_else(|| Reply::error("ERR timeout is not an integer or out of range"))?;
    let timeout_ms = u64::try_from(timeout_ms).or(Err(Reply::error("ERR timeout is negative")))?;
    let (certain, all) = certain_and_all_copies(call);
    let wanted = all.min(replicas.saturating_add(1));
    if wanted <= certain || call.connection.routing.is_executing_transaction() {
        return Ok(Route::Done(reply(certain - 1)));
    }
    let longest_ms = u64::from(call.server().settings.long_timeout_ms);
    let timeout_ms = if timeout_ms == 0 { longest_ms } else { timeout_ms.min(longest_ms) };
    let connection = Rc::clone(call.connection);
    Ok(Route::Task(Box::pin(async move {
        let counting = count_copies(&connection, certain, wanted);
        let copies = tokio::time::timeout(Duration::from_millis(timeout_ms), counting).await;
        reply(copies.unwrap_or(0).max(certain) - 1)
    })))
}

/// W and N for the connection. Both are at least 1.
fn certain_and_all_copies(call: &Call<'_>) -> (usize, usize) {
    let Some((level, n)) = call.policy(|policy| (policy.w, policy.n.total())) else {
        return (1, 1);
    };
    let all = call.server().node.record(|record| record.map_or(1, |it| it.ring.copies(n))).max(1);
    let chosen = call.connection.routing.session.borrow().write.filter(|_| !call.is_consistent());
    (chosen.unwrap_or(level).resolve(all).clamp(1, all).into(), all.into())
}

/// The fewest current copies of any key that the connection has written, or 0 if those keys are not all known.
async fn count_copies(connection: &Connection, certain: usize, wanted: usize) -> usize {
    if !connection.session.borrow_mut().written.begin_wait() {
        return 0;
    }
    let template = connection.routing.request(&[], Action::Inspect);
    let keys = connection.session.borrow().written.distinct();
    let request = |(namespace, key)| Request { namespace, key, ..template.clone() };
    let mut requests: Vec<Request> = keys.into_iter().map(request).collect();
    // A flush may have dropped the generation of a key.
    requests.retain(|it| connection.server.node.namespaces(|all| all.get(it.namespace).is_some()));
    if requests.is_empty() {
        // Any key shows how many owners answer.
        requests.push(template);
    }
    let (node, mut fewest) = (&connection.server.node, usize::MAX);
    for batch in requests.chunks(BATCH_KEYS) {
        for (request, outcome) in batch.iter().zip(node.all(batch.to_vec()).await) {
            let first = known_copies(outcome, certain);
            fewest = fewest.min(await_copies(node, request, &first, certain, wanted).await);
        }
    }
    if fewest >= wanted {
        connection.session.borrow_mut().written = WrittenKeys::default();
    }
    fewest
}

/// Waits until enough owners of a key are current, or all owners that answer. Returns their number.
async fn await_copies(
    node: &ServerNode,
    request: &Request,
    first: &[ReplicaCopy],
    certain: usize,
    wanted: usize,
) -> usize {
    let (mut copies, mut pause) = (first.to_vec(), Duration::from_millis(1));
    loop {
        // If other clients keep writing the key, its copies may never be equal. They then pass the first ones.
        let is_current = |copy: &&ReplicaCopy| {
            [first, &copies].iter().any(|others| others.iter().all(|other| covers(copy, other)))
        };
        let current = copies.iter().filter(is_current).count();
        if current >= wanted.min(copies.len()) {
            return current;
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
        copies = known_copies(node.request(request.clone()).await, certain);
    }
}

/// The copies of the owners that answered. It is empty if the other owners alone may have acknowledged a write.
fn known_copies(outcome: Outcome, certain: usize) -> Vec<ReplicaCopy> {
    let Outcome::Inspected(inspection) = outcome else { return Vec::new() };
    let copies = inspection.copies.into_iter().map(|(_, copy)| copy);
    let (unknown, known): (Vec<_>, _) =
        copies.partition(|it| matches!(it, ReplicaCopy::Unknown(_)));
    if unknown.len() < certain { known } else { Vec::new() }
}

/// Whether a copy is equal to another, or newer.
fn covers(copy: &ReplicaCopy, other: &ReplicaCopy) -> bool {
    let ReplicaCopy::Held(other_context, other_versions, other_collection) = other else {
        return true;
    };
    let ReplicaCopy::Held(context, versions, collection) = copy else { return false };
    match (context, other_context) {
        _ if context == other_context => {
            versions == other_versions
                && collection.as_ref().map(Collection::digest)
                    == other_collection.as_ref().map(Collection::digest)
        }
        (Context::Lww(time), Context::Lww(other)) => time > other,
        (Context::Siblings(vector), Context::Siblings(other)) => vector.descends(other),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use moim_commands::OwnedArguments;
    use moim_core::clock::Hlc;

    use super::super::table;
    use super::*;

    #[test]
    fn a_repeated_wait_does_not_confirm_unlisted_writes() {
        let write = |written: &mut WrittenKeys, key: &str| {
            let words = OwnedArguments::of(&["incr", key]);
            let (_, command) = table::find(words.borrow()).unwrap();
            written.note(Some(NamespaceId(0)), command, words.borrow());
        };
        let mut written = WrittenKeys::default();
        write(&mut written, &"k".repeat(WRITTEN_BYTES_MAX));
        write(&mut written, "a");
        assert_eq!([written.begin_wait(), written.begin_wait()], [false, false]);
        write(&mut written, "b");
        assert!(written.begin_wait());
        assert_eq!(written.distinct(), BTreeSet::from([(NamespaceId(0), Bytes::from("b"))]));
    }

    #[test]
    fn an_older_or_missing_copy_does_not_count() {
        let held = |time| ReplicaCopy::Held(Context::Lww(Hlc::from_u64(time)), Vec::new(), None);
        let copies = [ReplicaCopy::Missing, held(1), held(2)];
        for (rank, copy) in copies.iter().enumerate() {
            for (other_rank, other) in copies.iter().enumerate() {
                assert_eq!(covers(copy, other), rank >= other_rank);
            }
        }
    }
}
