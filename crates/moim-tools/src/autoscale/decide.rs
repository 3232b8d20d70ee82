//! Decides whether to add or remove a server, as a pure function of the policy and recent samples.
//!
//! - Nothing changes while the ring is changing, a member is unreachable, or a measurement is missing.
//! - Only one server changes at a time, and adding takes priority over removing.
//! - A server is removed only if the others stay within the policy without it. A constant load
//!   therefore never makes the cluster grow and shrink in turn.

use std::collections::BTreeMap;

use serde::Serialize;

use super::policy::Policy;

/// The cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Sample {
    pub(super) at_ms: u64,
    /// Counts changes of the ring.
    pub(super) ring_version: u64,
    /// The number of replicas, which is the minimum number of servers.
    pub(super) copies: u32,
    /// The replicas that each data centre needs, if namespaces set them by data centre.
    pub(super) copies_within: BTreeMap<String, u32>,
    pub(super) servers: Vec<Server>,
    pub(super) obstacle: Option<Obstacle>,
}

/// The reason why a sample cannot justify a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The ring is changing, or a member is unreachable.
    Unrest(String),
    /// A server sent no figures. If that is rare, the other samples suffice.
    Missing(String),
}

/// A server of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Server {
    /// Its HTTP address.
    pub(super) address: String,
    pub(super) dc: String,
    pub(super) zone: String,
    pub(super) figures: Figures,
}

/// CPU use in percent, operations per second, p99 latency in milliseconds, disk use in percent, and the wait of inputs
/// in microseconds. The order is that of [`Policy::ranges`].
pub(super) type Figures = [f64; 5];

/// Whether each figure is averaged over the servers. Otherwise the worst server counts.
const IS_AVERAGED: [bool; 5] = [true, true, false, false, true];

/// Whether each figure is redistributed when a server leaves. Latency is not.
const IS_SHARED: [bool; 5] = [true, true, false, true, true];

/// The autoscaler's next action.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "decision", rename_all = "snake_case")]
pub(super) enum Decision {
    /// The samples allow no decision yet.
    Wait {
        reason: String,
    },
    /// The size is right, or the policy allows no better one.
    Keep {
        reason: String,
    },
    Add {
        reason: String,
    },
    Remove {
        server: String,
        reason: String,
    },
}

impl Decision {
    /// Returns the number of servers after this decision, if it is known.
    pub(super) fn servers(&self, present: u32) -> Option<u32> {
        match self {
            Self::Wait { .. } => None,
            Self::Keep { .. } => Some(present),
            Self::Add { .. } => Some(present + 1),
            Self::Remove { .. } => Some(present.saturating_sub(1)),
        }
    }
}

/// Returns how long samples must be kept, in milliseconds.
pub(super) fn memory_ms(policy: &Policy) -> u64 {
    u64::from(policy.add_after_ms.max(policy.remove_after_ms).max(policy.cool_down_ms))
        + 2 * u64::from(policy.sample_every_ms)
}

/// Decides from samples that are sorted oldest first.
pub(super) fn decide(policy: &Policy, samples: &[Sample]) -> Decision {
    let wait = |reason: String| Decision::Wait { reason };
    let Some(latest) = samples.last() else {
        return wait("there are no measurements yet".to_owned());
    };
    if let Some(Obstacle::Unrest(reason) | Obstacle::Missing(reason)) = &latest.obstacle {
        return wait(reason.clone());
    }
    let present = u32::try_from(latest.servers.len()).unwrap_or(u32::MAX);
    let least = policy.servers_min.max(latest.copies).min(policy.servers_max);
    if present < least {
        return Decision::Add { reason: format!("there are fewer than {least} servers") };
    }
    let is_steady = |sample: &&Sample| {
        !matches!(sample.obstacle, Some(Obstacle::Unrest(_)))
            && sample.ring_version == latest.ring_version
            && sample.servers.len() == latest.servers.len()
    };
    let steady = samples.iter().rev().take_while(is_steady).count();
    let (before, steady) = samples.split_at(samples.len() - steady);
    let is_recent = |it: &Sample| latest.at_ms - it.at_ms < u64::from(policy.cool_down_ms);
    if before.last().is_some_and(is_recent) {
        return wait("the cluster changed less than cool_down_ms ago".to_owned());
    }
    if present > policy.servers_max {
        return remove(latest, "there are more servers than servers_max".to_owned());
    }
    grow(policy, steady, present).unwrap_or_else(|| shrink(policy, steady, present, least))
}

/// Adds a server if any figure is too high.
fn grow(policy: &Policy, steady: &[Sample], present: u32) -> Option<Decision> {
    let averages = averages(steady, policy.add_after_ms)?;
    let too_high = |((name, _, max), average): (_, f64)| {
        (max > 0 && average > f64::from(max))
            .then(|| format!("{name} is {average:.0}, above {max}"))
    };
    let reason = policy.ranges().into_iter().zip(averages).find_map(too_high)?;
    Some(if present < policy.servers_max {
        Decision::Add { reason }
    } else {
        Decision::Keep { reason: format!("{reason}, but the cluster has reached servers_max") }
    })
}

/// Removes a server if all figures are low and would stay in range without it.
fn shrink(policy: &Policy, steady: &[Sample], present: u32, least: u32) -> Decision {
    let keep = |reason: &str| Decision::Keep { reason: reason.to_owned() };
    let (Some(latest), Some(averages)) = (steady.last(), averages(steady, policy.remove_after_ms))
    else {
        return keep("no measurement is too high");
    };
    if present <= least {
        return keep("no measurement is too high, and the cluster has its minimum size");
    }
    let grows_by = f64::from(present) / f64::from(present - 1);
    let is_low = |((&(_, min, max), average), is_shared): ((&(_, u32, u32), f64), bool)| {
        let without = if is_shared { average * grows_by } else { average };
        max == 0 || (average < f64::from(min) && without <= f64::from(max))
    };
    let ranges = policy.ranges();
    if ranges.iter().zip(averages).zip(IS_SHARED).all(is_low) {
        remove(latest, "all measurements are below their minimum".to_owned())
    } else {
        keep("the measurements are within their ranges")
    }
}

/// Chooses a server of the largest zone, in a data centre with more servers than replicas. Among those it takes the
/// highest address, which is the newest server on one machine and in a `StatefulSet`.
fn remove(latest: &Sample, reason: String) -> Decision {
    let (mut centres, mut zones) = (BTreeMap::<_, u32>::new(), BTreeMap::<_, u32>::new());
    for server in &latest.servers {
        *centres.entry(&server.dc).or_default() += 1;
        *zones.entry((&server.dc, &server.zone)).or_default() += 1;
    }
    let copies = |dc: &String| latest.copies_within.get(dc).copied().unwrap_or(0);
    let may_go = |it: &&Server| centres[&it.dc] > copies(&it.dc);
    let order = |it: &&Server| (zones[&(&it.dc, &it.zone)], it.address.len(), it.address.clone());
    match latest.servers.iter().filter(may_go).max_by_key(order) {
        Some(server) => Decision::Remove { server: server.address.clone(), reason },
        None => Decision::Keep { reason: "each data centre needs all of its servers".to_owned() },
    }
}

/// Averages each figure over a period. Returns `None` if the samples do not cover it, or if half of them are
/// incomplete.
fn averages(steady: &[Sample], over_ms: u32) -> Option<Figures> {
    let (first, latest) = (steady.first()?, steady.last()?);
    let from_ms =
        latest.at_ms.checked_sub(over_ms.into()).filter(|from_ms| first.at_ms <= *from_ms)?;
    let recent = || steady.iter().filter(|it| it.at_ms >= from_ms);
    let whole = recent().filter(|it| it.obstacle.is_none());
    let of: Vec<_> = whole.map(Sample::figures).collect();
    if 2 * of.len() <= recent().count() {
        return None;
    }
    Some(std::array::from_fn(|at| mean(of.iter().map(|figures| figures[at]))))
}

fn mean(figures: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = u32::try_from(figures.len().max(1)).unwrap_or(u32::MAX);
    // An empty sum is -0.
    (figures.sum::<f64>() + 0.0) / f64::from(count)
}

impl Sample {
    /// Each figure of the cluster.
    pub(super) fn figures(&self) -> Figures {
        let mut all = Figures::default();
        for (at, figure) in all.iter_mut().enumerate() {
            let of = self.servers.iter().map(|server| server.figures[at]);
            *figure = if IS_AVERAGED[at] { mean(of) } else { of.fold(0.0, f64::max) };
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const EVERY_MS: u64 = 1_000;

    fn policy() -> Policy {
        Policy {
            servers_min: 3,
            servers_max: 6,
            sample_every_ms: 1_000,
            add_after_ms: 5_000,
            remove_after_ms: 20_000,
            cool_down_ms: 10_000,
            ..Policy::default()
        }
    }

    /// Returns a sample in which the servers share a load. `load` is in percent of one server.
    fn sample(second: u64, servers: u32, load: f64) -> Sample {
        let server = |number: u32| Server {
            address: format!("127.0.0.1:80{number:02}"),
            dc: String::new(),
            zone: String::new(),
            figures: [load / f64::from(servers), 0.0, 0.0, 10.0, 0.0],
        };
        Sample {
            at_ms: second * EVERY_MS,
            ring_version: servers.into(),
            copies: 3,
            copies_within: BTreeMap::new(),
            servers: (1..=servers).map(server).collect(),
            obstacle: None,
        }
    }

    fn samples(seconds: std::ops::Range<u64>, servers: u32, load: f64) -> Vec<Sample> {
        seconds.map(|second| sample(second, servers, load)).collect()
    }

    fn kind(samples: &[Sample]) -> &'static str {
        kind_of(&decide(&policy(), samples))
    }

    fn kind_of(decision: &Decision) -> &'static str {
        match decision {
            Decision::Wait { .. } => "wait",
            Decision::Keep { .. } => "keep",
            Decision::Add { .. } => "add",
            Decision::Remove { .. } => "remove",
        }
    }

    #[test]
    fn high_load_adds_and_low_load_takes_away() {
        assert_eq!(kind(&[]), "wait");
        assert_eq!(kind(&samples(0..5, 3, 270.0)), "keep", "not for long enough");
        assert_eq!(kind(&samples(0..6, 3, 270.0)), "add");
        assert_eq!(kind(&samples(0..90, 6, 900.0)), "keep", "there are as many as there may be");
        assert_eq!(kind(&samples(0..20, 5, 50.0)), "keep", "not for long enough");
        assert_eq!(kind(&samples(0..21, 5, 50.0)), "remove");
        assert_eq!(kind(&samples(0..90, 3, 10.0)), "keep", "there are as few as there may be");
        assert_eq!(kind(&samples(0..90, 4, 160.0)), "keep", "in range");
    }

    #[test]
    fn limits_hold_whatever_the_load() {
        assert_eq!(kind(&samples(0..1, 2, 0.0)), "add");
        assert_eq!(kind(&samples(0..1, 7, 900.0)), "remove");
        let mut more_copies = samples(0..90, 4, 10.0);
        for it in &mut more_copies {
            it.copies = 5;
        }
        assert_eq!(kind(&more_copies), "add");
        for it in &mut more_copies {
            it.copies = 4;
        }
        assert_eq!(kind(&more_copies), "keep");
    }

    #[test]
    fn a_short_peak_is_no_load() {
        let mut peak = samples(0..30, 4, 160.0);
        peak[29] = sample(29, 4, 400.0);
        assert_eq!(kind(&peak), "keep");
        // Each figure counts alone.
        for server in peak.iter_mut().flat_map(|it| &mut it.servers) {
            server.figures = [10.0, 0.0, 0.0, 76.0, 0.0];
        }
        let Decision::Add { reason } = decide(&policy(), &peak) else { panic!("disks are full") };
        assert_eq!(reason, "disk_percent is 76, above 75");
    }

    #[test]
    fn after_a_change_the_cluster_is_left_alone() {
        let mut all = samples(0..30, 3, 270.0);
        all.extend(samples(30..39, 4, 400.0));
        assert_eq!(kind(&all), "wait");
        all.extend(samples(39..41, 4, 400.0));
        assert_eq!(kind(&all), "add");
    }

    #[test]
    fn a_server_that_is_silent_now_and_then_holds_nothing_up() {
        let mut all = samples(0..60, 5, 50.0);
        let silent = || Some(Obstacle::Missing("a server is silent".to_owned()));
        all[50].obstacle = silent();
        assert_eq!(kind(&all), "remove");
        for sample in all.iter_mut().skip(1).step_by(2) {
            sample.obstacle = silent();
        }
        assert_eq!(kind(&all[..59]), "keep", "half of what there is");
        assert_eq!(kind(&all), "wait", "it is silent");
    }

    #[test]
    fn zones_stay_alike() {
        let mut all = samples(0..30, 5, 50.0);
        for it in &mut all {
            for (server, zone) in it.servers.iter_mut().zip(["a", "a", "b", "b", "c"]) {
                server.zone = zone.to_owned();
            }
        }
        let Decision::Remove { server, .. } = decide(&policy(), &all) else {
            panic!("load is low")
        };
        assert_eq!(server, "127.0.0.1:8004");
        // Two zones of one data centre, which must have four copies, and another data centre.
        for it in &mut all {
            for server in &mut it.servers {
                server.dc = "seoul".to_owned();
            }
            it.servers[4].dc = "oregon".to_owned();
            it.copies_within = [("seoul".to_owned(), 4), ("oregon".to_owned(), 0)].into();
        }
        let Decision::Remove { server, .. } = decide(&policy(), &all) else {
            panic!("load is low")
        };
        assert_eq!(server, "127.0.0.1:8005");
        all[29].copies_within.insert("oregon".to_owned(), 1);
        assert_eq!(kind(&all), "keep");
    }

    proptest! {
        #[test]
        fn nothing_happens_at_the_wrong_moment(
            servers in 1_u32..9, load in 0.0..1e3, before in 0_u64..60, after in 0_u64..9,
        ) {
            let mut all = samples(0..before, servers, load);
            let obstacle = Some(Obstacle::Unrest("a member is down".to_owned()));
            all.push(Sample { obstacle, ..sample(before, servers, load) });
            prop_assert_eq!(kind(&all), "wait");
            // The member has just returned. Only a cluster below its minimum size must grow.
            all.extend(samples(before + 1..before + 2 + after, servers, load));
            prop_assert_eq!(kind(&all), if servers < 3 { "add" } else { "wait" });
        }

        /// Under a constant load, the cluster reaches a stable size.
        #[test]
        fn a_constant_load_comes_to_rest(first in 1_u32..9, load in 0.0..1e3) {
            let (mut servers, mut second) = (first, 0);
            let (mut all, mut steps) = (Vec::new(), Vec::new());
            let remembered = usize::try_from(memory_ms(&policy()) / EVERY_MS).unwrap();
            while second < 400 {
                all.push(sample(second, servers, load));
                second += 1;
                let oldest = all.len().saturating_sub(remembered);
                let decision = decide(&policy(), &all[oldest..]);
                if let Some(next) = decision.servers(servers).filter(|next| *next != servers) {
                    steps.push(kind_of(&decision));
                    servers = next;
                }
            }
            steps.dedup();
            prop_assert!(steps.len() <= 1, "{:?} with {} servers in the end", steps, servers);
            prop_assert!((3..=6).contains(&servers));
            let each = load / f64::from(servers);
            prop_assert!(each <= 60.0 || servers == 6, "{} percent", each);
        }
    }
}
