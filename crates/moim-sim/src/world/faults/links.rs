//! Injects network faults: links that are cut, slow or unreliable.

use super::Sequel;
use crate::world::kinds::Kind;
use crate::world::network::{Cut, Link};
use crate::world::{Event, World};

impl World {
    pub(in crate::world) fn heal(&mut self, link: Link) {
        for delivery in self.network.heal(self.now_us, link) {
            self.plan_arrival(link, delivery);
        }
    }

    /// Some nodes on one side, the rest on the other.
    pub(super) fn split(&mut self, lasts_us: u64) {
        self.count_fault("splits");
        let sides = self.draw_sides();
        let apart = |&(from, to): &Link| sides[from] != sides[to];
        let links: Vec<Link> = self.all_links().into_iter().filter(apart).collect();
        self.cut(links, lasts_us);
    }

    /// Two sides that do not reach each other, and a node between them that reaches all.
    pub(super) fn bridge(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("bridges");
        let sides = self.draw_sides();
        let bridge = self.shards_of(node);
        let apart = |(from, to): &Link| {
            !bridge.contains(from) && !bridge.contains(to) && sides[*from] != sides[*to]
        };
        let links: Vec<Link> = self.all_links().into_iter().filter(apart).collect();
        self.cut(links, lasts_us);
    }

    /// Cuts a node apart from one founder.
    pub(in crate::world) fn duel(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("pairs cut apart");
        let drawn = self.chance.faults.index(self.plan.nodes);
        let other = self.local_peer(node, drawn);
        let mut links = self.all_links();
        links.retain(|&link| link == (node, other) || link == (other, node));
        self.cut(links, lasts_us);
    }

    /// Cuts all links between data centres.
    pub(in crate::world) fn cut_centres_apart(&mut self, lasts_us: u64) {
        self.count_fault("data centres cut apart");
        let apart = |&(from, to): &Link| self.plan.centre(from) != self.plan.centre(to);
        let links: Vec<Link> = self.all_links().into_iter().filter(apart).collect();
        self.cut(links, lasts_us);
    }

    /// Cuts all links of one node, in both directions.
    pub(in crate::world) fn cut_off(&mut self, node: usize, lasts_us: u64) {
        let touches = |&(from, to): &Link| from == node || to == node;
        let links: Vec<Link> = self.all_links().into_iter().filter(touches).collect();
        self.cut(links, lasts_us);
    }

    fn draw_sides(&mut self) -> Vec<bool> {
        let sides: Vec<_> = self.servers.iter().map(|_| self.chance.faults.chance(400)).collect();
        (0..sides.len()).map(|node| sides[self.shards_of(node).start]).collect()
    }

    /// Cuts one direction of one link, or all incoming or all outgoing links of a node.
    pub(in crate::world) fn one_way(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("one-way cuts");
        let kind = self.chance.faults.index(3);
        let drawn = self.chance.faults.index(self.servers.len());
        let other = self.local_peer(node, drawn);
        let links = self.all_links().into_iter().filter(|&(from, to)| match kind {
            0 => (from, to) == (node, other),
            1 => from == node,
            _ => to == node,
        });
        let links: Vec<Link> = links.collect();
        self.cut(links, lasts_us);
    }

    pub(in crate::world) fn all_links(&self) -> Vec<Link> {
        let count = self.servers.len();
        let from_each = |from| (0..count).filter(move |&to| to != from).map(move |to| (from, to));
        (0..count).flat_map(from_each).collect()
    }

    /// Cuts the links that are not cut already. Their connections either break during the cut or survive it.
    pub(in crate::world) fn cut(&mut self, links: Vec<Link>, lasts_us: u64) {
        let manner = *self.chance.faults.pick(&[Cut::Hold, Cut::Lose]);
        let breaks = self.chance.faults.chance(600);
        let mut cut = Vec::new();
        for link in self.between_servers(links) {
            if !self.network.cut(link, manner) {
                continue;
            }
            cut.push(link);
            if let (true, Some(connection)) = (breaks, self.network.connection(link)) {
                let at_us = self.now_us + self.chance.faults.between(1_000, lasts_us.max(1_000));
                self.queue.plan(at_us, Event::Break { link, connection });
            }
        }
        self.plan_sequel(lasts_us, Sequel::Heal(cut));
    }

    pub(super) fn slow_links(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("slow links");
        let slow_us = self.chance.faults.between(5_000, 400_000).min(self.plan.shape.slow_link_us);
        let one = self.chance.faults.index(self.servers.len());
        let touches = |&(from, to): &Link| {
            (from == node || to == node) && (one == node || from == one || to == one)
        };
        let links: Vec<Link> = self.all_links().into_iter().filter(touches).collect();
        for &link in &links {
            self.network.slow(link, slow_us);
        }
        self.plan_sequel(lasts_us, Sequel::Quicken(links));
    }

    /// The links from or to a node, or all links, lose one kind of message.
    pub(super) fn make_links_picky(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("picky links");
        let (kind, side) = (*self.chance.faults.pick(&Kind::ALL), self.chance.faults.index(4));
        let mut links = self.all_links();
        links.retain(|&(from, to)| [from == node, to == node, to != node, true][side]);
        let filter = self.network.filter(links, kind);
        self.plan_sequel(lasts_us, Sequel::Unfilter(filter));
    }

    /// Messages are lost, repeated and overtaken on every link, although connections stand.
    pub(super) fn noise(&mut self, lasts_us: u64) {
        self.count_fault("noise");
        let noise = [(); 3].map(|()| *self.chance.faults.pick(&[0, 10, 50, 150]));
        self.network.disturb(noise);
        self.plan_sequel(lasts_us, Sequel::Quiet);
    }
}
