//! [`Subscriptions`]: the subscriptions of one node's clients.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_commands::glob::Glob;
use smallvec::SmallVec;

use super::{
    Audience, Kind, Publication, SURVEY_BYTES_MAX, SURVEY_ENTRY_BYTES, Selection, SubscriberId,
    Survey, SurveyResult, Topic,
};

/// The most distinct patterns on one node. Every message is matched against all of them. A pattern
/// counts once, and once more for every 64 bytes, which is in proportion to the time it takes.
pub const PATTERN_UNITS_MAX: usize = 10_000;

/// The memory of one subscription apart from its name, in bytes. It assumes that no other client
/// subscribes to the same name.
const SUBSCRIPTION_BYTES: usize = 200;

/// The memory of a compiled pattern for each of its units, in bytes.
const UNIT_BYTES: usize = 2_200;

/// The time to match one byte against one unit of a pattern, in nanoseconds.
const STEP_NS: u64 = 2;

/// The time to look at one name, or to deliver a message to one subscriber, in nanoseconds.
const ENTRY_NS: u64 = 50;

/// The most work of one survey, in nanoseconds.
const SURVEY_NS_MAX: u64 = 200_000_000;

/// The limit that further subscriptions would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The subscriptions of one subscriber may take this many bytes.
    SubscriberBytes(usize),
    /// All subscriptions may take this many bytes.
    NodeBytes(usize),
    /// [`PATTERN_UNITS_MAX`].
    Patterns,
}

/// Subscribers in the order of their ids. Most names have one, which then needs no allocation.
type SortedIds = SmallVec<SubscriberId, 2>;

/// The subscriptions of one node, by name and by subscriber.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// For each [`Kind`], the subscribers of each name.
    topics: [BTreeMap<Bytes, SortedIds>; 3],
    globs: BTreeMap<Bytes, Glob>,
    subscribers: BTreeMap<SubscriberId, Subscriber>,
    pattern_units: usize,
    /// The sum of the subscribers' bytes.
    subscriber_bytes: usize,
    /// The time of the node's last turn.
    now_mono_ms: u64,
    is_muted: bool,
    changes: u64,
}

#[derive(Debug, Default)]
struct Subscriber {
    /// For each [`Kind`], the names that it has subscribed to.
    names: [BTreeSet<Bytes>; 3],
    bytes: usize,
    /// A time not after its first subscription.
    since_mono_ms: u64,
}

fn units_of(pattern: &[u8]) -> usize {
    pattern.len() / 64 + 1
}

/// As in Redis, not even `*` matches the empty name.
fn matches(glob: &mut Glob, pattern: &[u8], name: &[u8]) -> bool {
    if name.is_empty() { pattern.is_empty() } else { glob.matches(name) }
}

fn bytes_of(name: &[u8]) -> usize {
    name.len() + SUBSCRIPTION_BYTES
}

impl Subscriptions {
    /// Checks that a subscriber may add these names while all subscriptions stay within
    /// `bytes_max`. One subscriber may use three quarters of that, so that it cannot lock the others out.
    pub fn check_room<'a>(
        &self,
        (id, kind): (SubscriberId, Kind),
        names: impl Iterator<Item = &'a [u8]>,
        bytes_max: usize,
    ) -> Result<(), Limit> {
        let own = self.subscribers.get(&id);
        let (own_bytes, own_bytes_max) = (own.map_or(0, |own| own.bytes), bytes_max / 4 * 3);
        let (mut new, mut bytes, mut units) = (BTreeSet::new(), 0, 0);
        for name in names {
            if own.is_some_and(|own| own.names[kind as usize].contains(name)) || !new.insert(name) {
                continue;
            }
            bytes += bytes_of(name);
            if kind == Kind::Pattern && !self.globs.contains_key(name) {
                units += units_of(name);
            }
            if self.pattern_units + units > PATTERN_UNITS_MAX {
                return Err(Limit::Patterns);
            }
            if own_bytes + bytes > own_bytes_max {
                return Err(Limit::SubscriberBytes(own_bytes_max));
            }
            if self.bytes() + bytes + units * UNIT_BYTES > bytes_max {
                return Err(Limit::NodeBytes(bytes_max));
            }
        }
        Ok(())
    }

    /// Adds a subscription, unless it exists. Call [`Self::check_room`] first.
    pub fn subscribe(&mut self, id: SubscriberId, kind: Kind, name: &[u8]) {
        let topics = &mut self.topics[kind as usize];
        let known = topics.get_key_value(name).map(|(name, _)| name.clone());
        let name = known.unwrap_or_else(|| Bytes::copy_from_slice(name));
        let ids = topics.entry(name.clone()).or_default();
        let Err(position) = ids.binary_search(&id) else { return };
        ids.insert(position, id);
        self.changes += 1;
        if kind == Kind::Pattern && !self.globs.contains_key(&name) {
            self.pattern_units += units_of(&name);
            self.globs.insert(name.clone(), Glob::new(&name));
        }
        let new = || Subscriber { since_mono_ms: self.now_mono_ms, ..Subscriber::default() };
        let subscriber = self.subscribers.entry(id).or_insert_with(new);
        subscriber.bytes += bytes_of(&name);
        self.subscriber_bytes += bytes_of(&name);
        subscriber.names[kind as usize].insert(name);
    }

    /// Removes a subscription, if it exists.
    pub fn unsubscribe(&mut self, id: SubscriberId, kind: Kind, name: &[u8]) {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return };
        if !subscriber.names[kind as usize].remove(name) {
            return;
        }
        subscriber.bytes -= bytes_of(name);
        if subscriber.bytes == 0 {
            self.subscribers.remove(&id);
        }
        self.leave_topic(id, kind, name);
    }

    /// Removes all subscriptions of a subscriber.
    pub fn remove(&mut self, id: SubscriberId) {
        let Some(subscriber) = self.subscribers.remove(&id) else { return };
        for (kind, names) in Kind::ALL.into_iter().zip(subscriber.names) {
            for name in names {
                self.leave_topic(id, kind, &name);
            }
        }
    }

    fn leave_topic(&mut self, id: SubscriberId, kind: Kind, name: &[u8]) {
        self.changes += 1;
        self.subscriber_bytes -= bytes_of(name);
        let topics = &mut self.topics[kind as usize];
        let subscribers = topics.get_mut(name).expect("every subscription is in both indexes");
        if let Ok(position) = subscribers.binary_search(&id) {
            subscribers.remove(position);
        }
        if subscribers.len() <= subscribers.capacity() / 4 {
            subscribers.shrink_to_fit();
        }
        if subscribers.is_empty() {
            topics.remove(name);
            if kind == Kind::Pattern {
                self.globs.remove(name);
                self.pattern_units -= units_of(name);
            }
        }
    }

    /// The names that a subscriber has subscribed to.
    pub fn names_of(&self, id: SubscriberId, kind: Kind) -> Vec<Bytes> {
        let names = self.subscribers.get(&id).map(|it| &it.names[kind as usize]);
        names.into_iter().flatten().cloned().collect()
    }

    /// The number of a subscriber's subscriptions of one kind.
    pub fn count_of(&self, id: SubscriberId, kind: Kind) -> usize {
        self.subscribers.get(&id).map_or(0, |it| it.names[kind as usize].len())
    }

    /// The number of distinct names of one kind.
    pub fn names(&self, kind: Kind) -> usize {
        self.topics[kind as usize].len()
    }

    /// All names that have subscribers.
    pub fn topics(&self) -> impl Iterator<Item = Topic> {
        Kind::ALL.into_iter().zip(&self.topics).flat_map(|(kind, topics)| {
            topics.iter().map(move |(name, ids)| Topic {
                kind,
                name: name.clone(),
                subscribers: ids.len() as u64,
            })
        })
    }

    /// Counts the subscriptions that were added or removed.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// The number of subscribers.
    #[inline]
    pub fn subscribers(&self) -> usize {
        self.subscribers.len()
    }

    /// An upper estimate of the memory that all subscriptions take.
    pub fn bytes(&self) -> usize {
        self.subscriber_bytes + self.pattern_units * UNIT_BYTES
    }

    /// The subscribers that get a message, sorted by pattern. Adds the work to `spent_ns`.
    pub fn audiences(&mut self, publication: &Publication, spent_ns: &mut u64) -> Vec<Audience> {
        let Publication { is_sharded, channel, payload } = publication;
        let audience = |pattern, subscribers: &SortedIds| Audience {
            pattern,
            subscribers: subscribers.to_vec(),
        };
        let kind = if *is_sharded { Kind::Shard } else { Kind::Channel };
        let direct = self.topics[kind as usize].get(channel);
        let mut audiences: Vec<_> = direct.map(|it| audience(None, it)).into_iter().collect();
        if !is_sharded {
            for (pattern, glob) in &mut self.globs {
                *spent_ns += ENTRY_NS + glob.steps(channel.len()) as u64 * STEP_NS;
                if matches(glob, pattern, channel) {
                    let subscribers = &self.topics[Kind::Pattern as usize][pattern];
                    audiences.push(audience(Some(pattern.clone()), subscribers));
                }
            }
        }
        let deliveries: usize = audiences.iter().map(|it| it.subscribers.len()).sum();
        *spent_ns += (1 + deliveries as u64) * ENTRY_NS + payload.len() as u64 / 4;
        audiences
    }

    /// Answers a survey for this node. Adds the work to `spent_ns`.
    pub fn survey(&self, survey: &Survey, spent_ns: &mut u64) -> SurveyResult {
        let topics = &self.topics[survey.kind as usize];
        let mut glob = match &survey.selection {
            Selection::Named(names) => {
                *spent_ns += names.len() as u64 * ENTRY_NS;
                let count = |name: &Bytes| Some((name.clone(), topics.get(name)?.len() as u64));
                return Some(names.iter().filter_map(count).collect());
            }
            Selection::Matching(pattern) => Some((Glob::new(pattern), pattern)),
            Selection::All => None,
        };
        let (mut found, mut bytes, limit_ns) = (Vec::new(), 0, *spent_ns + SURVEY_NS_MAX);
        for (name, subscribers) in topics {
            let steps = glob.as_ref().map_or(0, |(glob, _)| glob.steps(name.len()));
            *spent_ns += ENTRY_NS + steps as u64 * STEP_NS;
            if glob.as_mut().is_none_or(|(glob, pattern)| matches(glob, pattern, name)) {
                bytes += name.len() + SURVEY_ENTRY_BYTES;
                found.push((name.clone(), subscribers.len() as u64));
            }
            if bytes > SURVEY_BYTES_MAX || *spent_ns > limit_ns {
                return None;
            }
        }
        Some(found)
    }

    /// Whether some publishers may be leaving this node out. A new subscription must then wait for the answer to
    /// [`super::ChannelRequest::Listen`].
    pub fn is_muted(&self) -> bool {
        self.is_muted
    }

    /// Records whether this node has muted the publishers.
    #[inline]
    pub fn set_muted(&mut self, is_muted: bool) {
        self.is_muted = is_muted;
    }

    /// Sets the time that later subscriptions are dated with.
    #[inline]
    pub fn set_time(&mut self, mono_ms: u64) {
        self.now_mono_ms = mono_ms;
    }

    /// Removes and returns the subscribers that may have been subscribed at this time.
    pub fn remove_since(&mut self, mono_ms: u64) -> Vec<SubscriberId> {
        let older = self.subscribers.iter().filter(|(_, it)| it.since_mono_ms <= mono_ms);
        let ids: Vec<SubscriberId> = older.map(|(id, _)| *id).collect();
        for id in &ids {
            self.remove(*id);
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SubscriberId = SubscriberId(1);
    const B: SubscriberId = SubscriberId(2);

    fn receivers(subscriptions: &mut Subscriptions, is_sharded: bool) -> Vec<Audience> {
        let publication = Publication { is_sharded, channel: "news.1".into(), payload: "".into() };
        subscriptions.audiences(&publication, &mut 0)
    }

    #[test]
    fn patterns_match_channels_but_not_shard_channels() {
        let mut subscriptions = Subscriptions::default();
        subscriptions.subscribe(A, Kind::Channel, b"news.1");
        subscriptions.subscribe(A, Kind::Pattern, b"news.*");
        subscriptions.subscribe(A, Kind::Pattern, b"sport.*");
        subscriptions.subscribe(B, Kind::Shard, b"news.1");
        let direct = |id| Audience { pattern: None, subscribers: vec![id] };
        let matched = Audience { pattern: Some("news.*".into()), subscribers: vec![A] };
        assert_eq!(receivers(&mut subscriptions, false), [direct(A), matched]);
        assert_eq!(receivers(&mut subscriptions, true), [direct(B)]);
    }

    #[test]
    fn unsubscribing_returns_all_memory() {
        let mut subscriptions = Subscriptions::default();
        for (id, kind) in [A, B, A].into_iter().flat_map(|id| Kind::ALL.map(|kind| (id, kind))) {
            subscriptions.subscribe(id, kind, b"x");
        }
        assert_eq!(subscriptions.bytes(), 6 * bytes_of(b"x") + UNIT_BYTES);
        subscriptions.remove(A);
        for kind in Kind::ALL {
            subscriptions.unsubscribe(B, kind, b"other");
            assert_eq!(subscriptions.names(kind), 1);
            subscriptions.unsubscribe(B, kind, b"x");
        }
        assert_eq!((subscriptions.bytes(), subscriptions.subscribers()), (0, 0));
    }

    #[test]
    fn limits_count_only_new_subscriptions() {
        let mut subscriptions = Subscriptions::default();
        let bytes_max = 4 * bytes_of(b"a");
        let check = |subscriptions: &Subscriptions, id, names: &str| {
            let names = names.split(' ').map(str::as_bytes);
            subscriptions.check_room((SubscriberId(id), Kind::Channel), names, bytes_max)
        };
        assert_eq!(check(&subscriptions, 1, "a b c a b"), Ok(()));
        assert_eq!(
            check(&subscriptions, 1, "a b c d"),
            Err(Limit::SubscriberBytes(3 * bytes_of(b"a")))
        );
        for (id, name) in [(A, b"a"), (A, b"b"), (B, b"a"), (B, b"b")] {
            subscriptions.subscribe(id, Kind::Channel, name);
        }
        assert_eq!(check(&subscriptions, 1, "b a"), Ok(()));
        assert_eq!(check(&subscriptions, 3, "a"), Err(Limit::NodeBytes(bytes_max)));
    }

    #[test]
    fn long_patterns_count_several_times() {
        let patterns: Vec<String> = (0..PATTERN_UNITS_MAX).map(|n| format!("{n:064}")).collect();
        let check = |count: usize| {
            let names = patterns[..count].iter().map(String::as_bytes);
            Subscriptions::default().check_room((A, Kind::Pattern), names, usize::MAX)
        };
        assert_eq!(check(PATTERN_UNITS_MAX / 2), Ok(()));
        assert_eq!(check(PATTERN_UNITS_MAX / 2 + 1), Err(Limit::Patterns));
    }
}
