//! Decides which commands may use keys of several slots in one program. The node runs such a program in a wide step.

use moim_commands::program::keys_of;
use moim_commands::{Arguments, Flag, KEYS_MAX};
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_core::ring::{Copies, Slot};
use moim_protocol::api::Action;
use moim_protocol::namespace::Namespace;
use moim_protocol::program::{
    ACROSS_GROUPS_KEYS_MAX, ATOMIC_SLOTS_MAX, GROUP_BYTES_MAX, GROUP_KEYS_MAX, Program,
};

use crate::order::LaneId;
use crate::table::Command;
use crate::{Call, Connection, Job};

impl Connection {
    /// Whether this connection's programs may use any keys of a namespace that has several slots.
    ///
    /// In a consistent namespace the cluster port allows that only for some commands ([`Self::may_span_in`]).
    pub(crate) fn may_span(&self, namespace: NamespaceId) -> bool {
        self.has_wide_steps_in(namespace)
            && !(self.client.is_on_cluster_port() && self.router.node.is_consistent(namespace))
    }

    /// Whether this command may use several slots. Every port accepts that for `MGET`, `MSET` and their relatives.
    pub(crate) fn may_span_in(&self, command: &Command, namespace: NamespaceId) -> bool {
        if command.has(Flag::PER_KEY) {
            self.has_wide_steps_in(namespace)
        } else {
            self.may_span(namespace)
        }
    }

    fn has_wide_steps_in(&self, namespace: NamespaceId) -> bool {
        let node = &self.router.node;
        self.has_wide_steps
            && node.allows_wide_steps()
            && node.namespaces(|all| all.get(namespace).is_some_and(Namespace::has_wide_steps))
    }

    /// Whether every node owns all keys of a namespace, and they form one fenced group.
    pub(crate) fn is_one_group(&self, namespace: NamespaceId) -> bool {
        let node = &self.router.node;
        let members = node.record(|record| {
            let settled = record.filter(|it| it.next.is_none())?;
            (settled.ring.machines() == settled.members.len()).then_some(settled.members.len())
        });
        let is_one_group = |it: &Namespace| {
            let copies = it.n.total();
            !it.is_consistent()
                && members.is_some_and(|members| (2..=usize::from(copies)).contains(&members))
                && it.w.resolve(copies) > copies / 2
        };
        node.namespaces(|all| all.get(namespace).is_some_and(is_one_group))
    }

    /// The most keys for which a step on many slots costs about as much as single commands. A larger one locks each slot.
    pub(crate) fn quick_keys_max(&self, namespace: NamespaceId) -> usize {
        let node = &self.router.node;
        let has_fenced_groups = |policy: &Namespace| {
            let copies = node.record(|record| {
                Some(record.filter(|it| it.next.is_none())?.ring.copies(policy.n.total()))
            });
            copies > Some(1) && !policy.is_consistent() && !is_weak(policy, policy.w)
        };
        let may_skip_locks = self.session.borrow().write.is_none() || self.is_one_group(namespace);
        if may_skip_locks
            && node.namespaces(|all| all.get(namespace).is_some_and(has_fenced_groups))
        {
            let limit =
                if self.is_one_group(namespace) { GROUP_KEYS_MAX } else { ACROSS_GROUPS_KEYS_MAX };
            self.atomic_keys_max().min(limit)
        } else {
            ATOMIC_SLOTS_MAX
        }
    }

    /// Whether the node can usually commit an `MSET` or `DEL` of any size without locking each slot.
    fn has_bulk_steps(&self, namespace: NamespaceId) -> bool {
        let node = &self.router.node;
        let has_parts = |policy: &Namespace| !policy.is_consistent() && policy.n.total() > 1;
        self.session.borrow().write.is_none()
            && node.record(|record| record.is_some_and(|it| it.next.is_none()))
            && node.namespaces(|all| all.get(namespace).is_some_and(has_parts))
    }

    /// The most keys of many slots that a command which can be divided takes in one step.
    pub(crate) fn atomic_keys_max(&self) -> usize {
        let keys = self.router.node.borrow_node().options().step_bytes_max / STEP_BYTES_PER_KEY;
        usize::try_from(keys).unwrap_or(KEYS_MAX).clamp(ATOMIC_SLOTS_MAX, KEYS_MAX)
    }

    /// Whether a script may name these keys together. On the cluster port they must share a slot.
    pub(crate) fn allows_script(&self, namespace: NamespaceId, call: Arguments<'_>) -> bool {
        let mut lanes = keys_of(call).map(|key| self.lane_of(namespace, key));
        (!self.client.is_on_cluster_port() && self.may_span(namespace))
            || lanes.next().is_none_or(|first| lanes.all(|lane| lane == first))
    }

    /// Returns the scope of a key. One program may use keys together if they have the same scope.
    pub(crate) fn scope_of(&self, namespace: NamespaceId, key: &[u8]) -> LaneId {
        if self.may_span(namespace) {
            LaneId(namespace, None)
        } else {
            self.lane_of(namespace, key)
        }
    }
}

impl Job {
    /// The lanes of the job's keys, if it needs a wide step.
    #[inline]
    pub(crate) fn spanned_lanes(&self) -> Option<impl Iterator<Item = LaneId>> {
        let Action::Run(program) = &self.request.action else { return None };
        let lanes =
            program.keys.iter().map(|key| LaneId(self.request.namespace, Some(Slot::of_key(key))));
        program.spans_slots().then_some(lanes)
    }
}

/// Whether a request needs a wide step.
#[inline]
pub(crate) fn is_wide(action: &Action) -> bool {
    match action {
        Action::Run(program) => program.spans_slots(),
        Action::Pipeline(programs) => programs.iter().any(Program::spans_slots),
        _ => false,
    }
}

/// Whether a level needs no majority of a namespace's copies.
pub(crate) fn is_weak(policy: &Namespace, level: Level) -> bool {
    let (copies, has_centres) = (policy.n.total(), !matches!(policy.n, Copies::Anywhere(_)));
    level.resolve(copies) <= copies / 2 || (has_centres && level.is_local())
}

/// Whether `MGET`, `MSET`, `DEL` or a relative takes its keys of several slots separately.
///
/// It does if its namespace says so, or if it has too many slots. It also does at levels that need no majority,
/// because a wide step would cost more there and still not be isolated.
pub(crate) fn goes_key_by_key(call: &Call<'_>) -> bool {
    let session = call.connection.session.borrow();
    let chosen = if call.command.has(Flag::WRITE) { session.write } else { session.read };
    let is_separate = |policy: &Namespace| {
        let is_weak = |level| is_weak(policy, level);
        policy.goes_key_by_key()
            || (!policy.is_consistent() && (is_weak(policy.w) || chosen.is_some_and(is_weak)))
    };
    call.policy(is_separate).unwrap_or(true) || has_too_many_slots(call)
}

/// The most keys of an atomic read in one group. Single reads are much cheaper, above all across groups.
const READ_KEYS_MAX: usize = 8_192;

/// The memory that a step needs for a key, apart from its name and value.
const STEP_BYTES_PER_KEY: u64 = 2_048;

fn has_too_many_slots(call: &Call<'_>) -> bool {
    let (mut places, mut slots) =
        (call.command.key_places(call.arguments), std::collections::BTreeSet::new());
    let fits = |keys: usize| {
        let namespace = call.connection.session.borrow().namespace;
        if call.command.has(Flag::WRITE) && call.connection.has_bulk_steps(namespace) {
            return keys <= call.connection.atomic_keys_max();
        }
        let is_quick_read = keys <= READ_KEYS_MAX && call.connection.is_one_group(namespace);
        (call.command.has(Flag::WRITE) || is_quick_read)
            && keys <= call.connection.quick_keys_max(namespace)
            && call.arguments.skip(1).map(<[u8]>::len).sum::<usize>() <= GROUP_BYTES_MAX / 2
    };
    places.len() > ATOMIC_SLOTS_MAX
        && !fits(places.len())
        && places
            .any(|at| slots.insert(Slot::of_key(call.get(at))) && slots.len() > ATOMIC_SLOTS_MAX)
}
