//! Decides which programs may use keys of several slots, and gathers the router's facts for
//! [`choose`]. The node runs such a program in one step of a group if it can, and otherwise in a
//! wide step.

use moim_commands::program::keys_of;
use moim_commands::{Arguments, Flag, Reply, SMALL_KEYS_MAX, SizeLimits};
use moim_core::NamespaceId;
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Request};
use moim_protocol::namespace::Namespace;
use moim_protocol::program::Program;
use moim_protocol::route::{
    Command, Facts, Kind, Reason, Replication, Route, Spread, Voting, choose,
};

use crate::order::LaneId;
use crate::{Call, Connection, Job};

impl Connection {
    /// Whether this connection's programs may use any keys of a namespace that has several slots.
    pub(crate) fn may_span(&self, namespace: NamespaceId) -> bool {
        let node = &self.router.node;
        node.namespaces(|all| all.get(namespace).is_some_and(Namespace::has_wide_steps))
            && !(self.client.is_on_cluster_port() && node.is_consistent(namespace))
    }

    /// The facts about a small request across slots, or `None` if its namespace does not exist.
    pub(crate) fn facts_across_slots(&self, template: &Request, kind: Kind) -> Option<Facts> {
        let of_policy = |policy: &Namespace| self.facts_of(policy, template, kind);
        let mut facts =
            self.router.node.namespaces(|all| all.get(template.namespace).map(of_policy))?;
        self.add_cluster(&mut facts);
        Some(facts)
    }

    /// The facts about a small request across slots, in a cluster that has room for all copies.
    #[inline]
    pub(crate) fn facts_of(&self, policy: &Namespace, template: &Request, kind: Kind) -> Facts {
        Facts {
            is_consistent: policy.is_consistent(),
            r: template.r,
            w: template.w,
            spread: Spread::Unknown,
            ..Facts::new(self.configured(policy), kind)
        }
    }

    /// The replication of a namespace with all copies that it asks for.
    #[inline]
    fn configured(&self, policy: &Namespace) -> Replication {
        let node = &self.router.node;
        let replication = Replication::of(policy, policy.n.total());
        if replication.has_centres && node.borrow_record().is_some() {
            return Replication::configured_in(policy, &node.borrow_node().info().member.dc);
        }
        replication
    }

    /// Adds the facts that depend on the ring. This allocates, so small commands do without them.
    fn add_cluster(&self, facts: &mut Facts) {
        let Some(record) = self.router.node.borrow_record() else { return };
        let servers = record.ring.machines();
        let copies = facts.replication.copies.min(u8::try_from(servers).unwrap_or(u8::MAX));
        facts.replication.copies = copies.max(1);
        facts.is_one_server = servers == 1;
        let has_one_group = if facts.voting() == Voting::Regional {
            let node = self.router.node.borrow_node();
            let local = record.members.iter().filter(|it| it.member.dc == node.info().member.dc);
            local.count() == usize::from(facts.replication.region_copies)
        } else {
            record.members.len() == usize::from(copies)
        };
        if has_one_group && record.next.is_none() {
            facts.spread = Spread::OnlyGroup;
        }
    }

    /// Counts a command or transaction that takes several requests.
    pub(crate) fn count_divided(&self, reason: Reason) {
        self.router.node.borrow_node().routes().add(Route::Divided(reason), 1);
    }

    /// The most keys and elements of a program across slots.
    pub(crate) fn size_limits(&self) -> SizeLimits {
        self.router.node.borrow_node().options().size_limits()
    }

    /// Rejects more keys than one program may use. Only a wide step takes more than the lowest limit.
    #[inline]
    pub(crate) fn check_key_count(
        &self,
        keys: usize,
        is_wide: impl FnOnce() -> bool,
    ) -> Result<(), Reply> {
        if keys <= SMALL_KEYS_MAX {
            return Ok(());
        }
        if is_wide() { self.size_limits() } else { SizeLimits::SMALL }.check_keys(keys)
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
    /// The lanes of the job's keys, if they are in several slots.
    #[inline]
    pub(crate) fn spanned_lanes(&self) -> Option<impl Iterator<Item = LaneId>> {
        let Action::Run(program) = &self.request.action else { return None };
        let lanes =
            program.keys.iter().map(|key| LaneId(self.request.namespace, Some(Slot::of_key(key))));
        program.spans_slots().then_some(lanes)
    }
}

/// Whether the programs of a request have keys in several slots.
#[inline]
pub(crate) fn is_wide(action: &Action) -> bool {
    match action {
        Action::Run(program) => program.spans_slots(),
        Action::Pipeline(programs) => {
            let slot_of = |it: &Program| it.keys.first().map(|key| Slot::of_key(key));
            let is_elsewhere =
                |it: &Program| it.code.may_span && slot_of(it) != slot_of(&programs[0]);
            programs.iter().any(|it| it.spans_slots() || is_elsewhere(it))
        }
        _ => false,
    }
}

/// Chooses the route of a command on several keys. Returns the reason if it must be divided.
pub(crate) fn division_of(
    call: &Call<'_>,
    template: &Request,
    is_one_slot: bool,
) -> Option<Reason> {
    let Call { command, connection, .. } = *call;
    let kind = if command.has(Flag::WRITE) { Kind::Update } else { Kind::Read };
    let facts = call.policy(|policy| Facts {
        spread: if is_one_slot { Spread::Slot } else { Spread::Unknown },
        command: Some(Command {
            is_per_key: command.has(Flag::PER_KEY),
            overwrites: command.has(Flag::OVERWRITES),
            prefers_key_by_key: policy.goes_key_by_key(),
            n: policy.n.total(),
        }),
        ..connection.facts_of(policy, template, kind)
    })?;
    if let Route::Divided(reason) = choose(&facts) { Some(reason) } else { None }
}
