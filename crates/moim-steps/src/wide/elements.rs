//! Gets the elements of the large collections that a wide step's programs need.
//!
//! A coordinator that has a collection in memory uses that. Otherwise it opens a paged collection
//! on the node that the stub names, and asks for each page that a run has missed. The cost then
//! does not depend on the collection's size. Any other collection is fetched whole, and so is one
//! whose pages a program visits in large numbers.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use moim_commands::Held;
use moim_core::object::Collection;
use moim_core::object::paged::{Miss, Name, Pager, Volume, attempt};
use moim_protocol::keyspace;
use moim_protocol::message::wide::WideMessage;
use moim_protocol::target::Target;
use moim_replication::quorums::{WideCall, WideEvent};
use moim_state::node_state::{NodeState, Task};

use super::remote_pages::{Elements, RemotePages};
use super::requests::{Cx, Denial};
use super::state::Wide;
use super::step::Step;
use super::transaction::Phase;

/// A collection is fetched whole after this many rounds of pages, and one more for each [`ROUND_BYTES`] of its size.
const ROUNDS_MAX: u64 = 48;
const ROUND_BYTES: u64 = 64 << 10;

/// One answer has at most this many rows, and takes no further row once it has this many bytes.
const SUPPLIED_ROWS_MAX: usize = 128;
const SUPPLIED_BYTES: usize = 1 << 20;

/// Returns the first of the rows that a coordinator has asked for.
pub(super) fn supply(keys: &[Bytes], state: &mut NodeState) -> Vec<Bytes> {
    if let [root, data_key] = keys
        && keyspace::place_of_row(data_key).is_none()
    {
        state.store.end_tail(data_key, root);
    }
    let mut bytes = 0;
    let row = |key: &Bytes| {
        (bytes < SUPPLIED_BYTES && keyspace::is_row_of_volume(key)).then_some(())?;
        state.store.pages.pager.row(key).inspect(|row| bytes += row.len())
    };
    keys.iter().take(SUPPLIED_ROWS_MAX).map_while(row).collect()
}

impl Step {
    fn stub(&self, key: &[u8], state: &NodeState) -> Option<(Target, Collection)> {
        let stub = self.keys.get(key)?.header.as_ref()?.large()?.clone();
        Some((state.placement.locate(self.txn.terms.namespace, key)?, stub))
    }

    /// Gives a stub its elements if that costs nothing, which saves a run.
    pub(super) fn use_cached_elements(&mut self, key: &Bytes, state: &mut NodeState) {
        if let Some(Held::Stub { collection, .. }) = self.keys.get(key).map(|it| &it.held)
            && let Some(whole) = state.store.large.find(collection.digest())
            && (whole.is_indexed() || whole.is_paged())
        {
            self.take_elements(key, Some(whole), state);
        }
    }

    /// The memory that the step's large collections take if the keys in `wanted` get their elements too.
    pub(super) fn large_bytes(&self, wanted: &BTreeSet<Bytes>) -> u64 {
        let loaded = self
            .keys
            .iter()
            .filter(|(key, it)| matches!(it.held, Held::Collection(_)) || wanted.contains(*key));
        loaded.filter_map(|(_, it)| Some(it.header.as_ref()?.large()?.memory_bytes())).sum()
    }

    /// Starts to get the elements of a stub.
    pub(super) fn want_elements(&mut self, key: &Bytes, state: &NodeState) {
        let Some((target, stub)) = self.stub(key, state) else {
            return self.deny(key, Denial::Changed);
        };
        let is_own = state
            .store
            .peek_header(&target.data_key)
            .is_some_and(|it| it.digest() == stub.digest());
        // One fetch brings a small collection in fewer round trips than its pages would take.
        let is_small = state.store.pages.replaces_rows() && !state.belongs_in_pages(&stub);
        let is_remote = !is_own && !is_small && stub.location().is_some_and(|it| it.rows != 0);
        let prefix = moim_state::pages::prefix_of(&target.data_key, &stub).filter(|_| is_remote);
        let Some((prefix, entry)) = prefix.zip(self.keys.get_mut(key)) else {
            return self.txn.calls.push_back(WideCall::Elements(key.clone()));
        };
        let pages = Arc::new(RemotePages::default());
        let volume = Volume::new(
            &Pager::new(Arc::<RemotePages>::clone(&pages), state.options.pages),
            prefix,
        );
        entry.elements = Some(Box::new(Elements { pages, volume, rounds: 0 }));
        self.open(key, &stub);
    }

    /// Opens a remote collection, or asks for the rows that this needs.
    pub(super) fn open(&mut self, key: &Bytes, stub: &Collection) {
        let Some(entry) = self.keys.get_mut(key) else { return };
        let (Some(remote), Held::Stub { .. }) = (&entry.elements, &entry.held) else { return };
        match attempt(|| remote.volume.open(stub).contents()) {
            Ok(contents) => entry.held = Held::Collection(contents),
            Err(Miss::Later) => self.want_missed_pages(),
            Err(_) => self.deny(key, Denial::Changed),
        }
    }

    fn want_missed_pages(&mut self) {
        for (key, entry) in &mut self.keys {
            let Some(remote) = &mut entry.elements else { continue };
            let missed = std::mem::take(&mut remote.pages.rows().missed);
            let bytes =
                entry.header.as_ref().and_then(|it| it.large()).map_or(0, |it| it.size().bytes);
            if missed.is_empty() {
                continue;
            }
            remote.rounds += 1;
            self.txn.calls.push_back(if remote.rounds > ROUNDS_MAX + bytes / ROUND_BYTES {
                WideCall::Elements(key.clone())
            } else {
                WideCall::Pages(key.clone(), missed.into_iter().collect())
            });
        }
    }

    pub(super) fn take_pages(
        &mut self,
        key: &Bytes,
        mut names: Vec<Bytes>,
        rows: Vec<Bytes>,
        state: &NodeState,
    ) {
        let remote =
            self.keys.get(key).and_then(|it| it.elements.as_ref()).filter(|_| !rows.is_empty());
        let Some((remote, (_, stub))) = remote.zip(self.stub(key, state)) else {
            return self.deny(key, Denial::Changed);
        };
        let rest = names.split_off(rows.len().min(names.len()));
        remote.pages.rows().arrived.extend(names.into_iter().zip(rows));
        if rest.is_empty() {
            self.open(key, &stub);
        } else {
            self.txn.calls.push_back(WideCall::Pages(key.clone(), rest));
        }
    }

    pub(super) fn take_elements(
        &mut self,
        key: &Bytes,
        whole: Option<Collection>,
        state: &mut NodeState,
    ) {
        let found = whole
            .zip(self.stub(key, state))
            .filter(|(whole, (_, stub))| whole.digest() == stub.digest());
        let indexed = found.and_then(|(whole, (target, _))| {
            state.store.large.indexed(&target.data_key, &whole).ok()
        });
        match indexed.zip(self.keys.get_mut(key)) {
            Some((whole, entry)) => {
                (entry.held, entry.elements) = (Held::Collection(whole.contents()), None);
            }
            None => self.deny(key, Denial::Changed),
        }
    }
}

impl Wide {
    /// Asks for the elements or pages that a call names.
    pub(super) fn begin_transfer(&mut self, step: &Step, call: WideCall, state: &mut NodeState) {
        let (WideCall::Elements(key) | WideCall::Pages(key, _)) = &call else { return };
        let timeout_ms =
            u64::from(step.txn.terms.timeout_ms.unwrap_or(state.options.request_timeout_ms));
        let (op, mut until_ms) = (state.next_op(), state.now.mono_ms + timeout_ms / 2);
        if let Some((target, stub)) = step.stub(key, state) {
            let stub = state.with_reachable_source(&target, stub, step.txn.number);
            let source = stub.location().map_or_else(|| state.own(), |it| it.node);
            if let WideCall::Pages(_, names) = &call {
                let may_have_tail = !state.placement.is_consistent(target.namespace)
                    && matches!(&names[..], [only] if Name::of_key(only) == Some(Name::Root));
                let keys = names.iter().chain(may_have_tail.then_some(&target.data_key));
                state.send_wide(source, WideMessage::WantPages(op, keys.cloned().collect()));
            } else {
                // A longer fetch goes on without the locks, and the next step finds its result.
                until_ms += timeout_ms / 2;
                state.tasks.push_back(Task::Fetch(op, source, Box::new((target, stub, until_ms))));
            }
        }
        self.transfers.insert(op, (step.txn.number, call, until_ms));
    }

    /// Gives up the transfers that have had no answer in time.
    pub(super) fn watch_transfers(&mut self, cx: &mut Cx<'_>) {
        let late =
            self.transfers.iter().filter(|(_, (.., until_ms))| *until_ms <= cx.state.now.mono_ms);
        for op in late.map(|(&op, _)| op).collect::<Vec<_>>() {
            self.note_transfer(op, WideEvent::Pages(Vec::new()), cx.delivery);
        }
    }

    /// Asks for the pages that a run has missed. If they are on this node's disk, the step pauses.
    pub(super) fn await_pages(&mut self, step: &mut Step, state: &mut NodeState) {
        step.want_missed_pages();
        if step.txn.calls.is_empty() && matches!(step.txn.phase, Phase::Reading) {
            self.pause(step, state);
        }
    }
}
