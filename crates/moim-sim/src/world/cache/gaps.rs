//! Makes owners miss writes and evictions. The rules of eviction matter only while the owners differ, and repair ends
//! that state too soon after ordinary faults.

use super::{Act, MS, Verdict};
use crate::check::Property;
use crate::check::cached::Call;
use crate::profile::Profile;
use crate::world::kinds::Kind;

/// The filters that are in force, and the time of their end.
#[derive(Debug, Default)]
pub(super) struct Gap {
    filters: Vec<u64>,
    until_us: u64,
}

impl Act<'_> {
    /// Replaces the filters if their time is over.
    pub(super) fn vary_gap(&mut self) {
        if self.world.now_us < self.gap.until_us || self.world.plan.profile == Profile::Calm {
            return;
        }
        for filter in self.gap.filters.drain(..) {
            self.world.network.unfilter(filter);
        }
        self.gap.until_us = self.world.now_us + self.random.between(200 * MS, 1_500 * MS);
        if self.random.chance(500) {
            let (node, mut links) =
                (self.random.index(self.world.plan.nodes), self.world.all_links());
            links.retain(|&(_, to)| to == node);
            let missed = self
                .world
                .network
                .filter(links, *self.random.pick(&[Kind::Write, Kind::Plain, Kind::Accept]));
            self.gap.filters = vec![missed, self.lose(Kind::Limits), self.lose(Kind::Exchange)];
        }
    }

    /// Loses all messages of one kind. Returns the number of the filter.
    pub(super) fn lose(&mut self, kind: Kind) -> u64 {
        let links = self.world.all_links();
        self.world.network.filter(links, kind)
    }

    /// Makes a request whose plain reads and writes do not reach the nodes in `left_out`.
    pub(super) fn ask_without(
        &mut self,
        node: usize,
        left_out: &[usize],
        key: usize,
        call: Call,
    ) -> Result<u64, (Property, String)> {
        let filter =
            self.world.network.filter(left_out.iter().map(|&to| (node, to)).collect(), Kind::Plain);
        let seen = self.ask(node, key, call);
        self.world.network.unfilter(filter);
        seen
    }

    pub(super) fn expect_hit(&mut self, node: usize, key: usize) -> Verdict {
        let is_hit = self.ask(node, key, Call::Read)? != 0;
        is_hit.then_some(()).ok_or_else(|| {
            (Property::NothingVanishes, format!("{} was evicted", self.keys[key].name))
        })
    }
}
