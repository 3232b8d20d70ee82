//! Chooses the home slot of a transaction in a `siblings` namespace, and the commands of its main step.

use std::collections::BTreeSet;

use moim_commands::Flag;

use super::{Execution, Kind};
use crate::divided::split::Split;
use crate::order::LaneId;
use crate::session::Watched;

/// How often the main step is widened by commands that share keys with it, before it takes all commands.
const WIDENINGS_MAX: usize = 8;

impl Execution<'_> {
    /// The slot of the main step, if there is one.
    pub(super) fn home(&self, watched: &[Watched]) -> Option<LaneId> {
        let mut used = self.items.iter().filter_map(|item| match item.kind {
            Kind::Slot(lane) => Some(Some(lane)),
            Kind::Wide => Some(None),
            Kind::Keyless | Kind::Connection => None,
        });
        if watched.is_empty() {
            let first = used.next()?;
            return first.filter(|_| used.all(|lane| lane == first));
        }
        let used: BTreeSet<LaneId> = used.flatten().collect();
        let lanes = || watched.iter().map(|it| self.connection.lane_of(it.namespace, &it.key));
        lanes().find(|lane| used.contains(lane)).or_else(|| lanes().next())
    }

    /// The commands of the main step, each with its division if only some of its keys belong there. Also returns whether
    /// these are all the commands that write the home slot.
    pub(super) fn main_step(&self, home: LaneId) -> (Vec<(usize, Option<Split>)>, bool) {
        let guests = self.guests(home);
        let belongs = |key: &[u8]| {
            self.connection.lane_of(home.0, key) == home
                || guests.as_ref().is_none_or(|it| it.contains(key))
        };
        let is_local = self.items.iter().all(|it| {
            matches!(it.kind, Kind::Keyless | Kind::Connection) || it.kind == Kind::Slot(home)
        });
        // Keys that a command outside the main step writes. Later commands on them must not run before it.
        let (mut blocked, mut is_all_blocked) = (BTreeSet::<&[u8]>::new(), false);
        // A script may use keys that it does not name, and a listing depends on all keys.
        let (mut is_home_blocked, has_guests) =
            (false, guests.as_ref().is_none_or(|it| !it.is_empty()));
        let (mut members, mut is_whole) = (Vec::new(), true);
        for (at, item) in self.items.iter().enumerate().filter(|(_, item)| item.reply.is_none()) {
            let keys = item.keys();
            let is_here = item.template.namespace == home.0;
            let touches = is_here
                && (keys.iter().any(|key| belongs(key))
                    || item.kind == Kind::Slot(home)
                    || item.kind == Kind::Keyless && is_local);
            let is_script = item.text.is_some();
            let is_listing = item.kind == Kind::Keyless
                && matches!(item.row.name, "keys" | "dbsize" | "scan" | "randomkey");
            let must_wait = is_all_blocked
                || keys.iter().any(|key| blocked.contains(key))
                || (is_script && is_home_blocked)
                || (is_listing && !blocked.is_empty());
            if touches && !must_wait && item.kind != Kind::Connection {
                let is_divided = !keys.iter().all(|key| belongs(key));
                members.push((
                    at,
                    is_divided.then(|| Split::new(item.row, item.command.borrow(), belongs)),
                ));
            } else if item.writes() || (touches && item.kind != Kind::Connection) {
                is_all_blocked |=
                    is_listing || (keys.is_empty() && item.row.has(Flag::ON_KEYSPACE));
                is_all_blocked |=
                    is_script && is_here && (touches || keys.is_empty() || has_guests);
                is_home_blocked |= keys.iter().any(|key| belongs(key));
                is_whole &= !(touches && item.writes());
                blocked
                    .extend(keys.into_iter().filter(|_| is_here || item.kind == Kind::Connection));
            }
        }
        (members, is_whole)
    }

    /// The keys of other slots that the main step uses, because a command that cannot be divided ties them to the home
    /// slot. `None` stands for all keys.
    fn guests(&self, home: LaneId) -> Option<BTreeSet<&[u8]>> {
        let mut guests = BTreeSet::new();
        for _ in 0..WIDENINGS_MAX {
            let known = guests.len();
            for item in self.items.iter().filter(|item| item.template.namespace == home.0) {
                if item.kind == Kind::Connection
                    || Split::is_possible(item.row, item.command.borrow())
                {
                    continue;
                }
                let (keys, is_home) =
                    (item.keys(), |key: &[u8]| self.connection.lane_of(home.0, key) == home);
                if keys.iter().any(|key| is_home(key) || guests.contains(key)) {
                    guests.extend(keys.into_iter().filter(|key| !is_home(key)));
                }
            }
            if guests.len() == known {
                return Some(guests);
            }
        }
        None
    }
}
