//! The rounds of a chunk, and joining the copies of each key.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::merkle::Cell;
use moim_core::object::{Collection, JoinError, JoinResult, Location, Object};
use moim_protocol::api::{Found, Outcome, ReplicaError};
use moim_protocol::keyspace;
use moim_protocol::mutations::Mutation;
use moim_protocol::objects::{Chunk, Listed, Listing, Objects, Part, Span, found};
use moim_protocol::target::Target;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

use super::{CutRead, NextAction, Silence, members};

/// A chunk ends once its large collections have this many bytes.
const LARGE_BYTES_PER_CHUNK: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Round {
    /// The members of a cut say whether their pins differ.
    Roots,
    /// The nodes that are not owners send their hinted objects.
    Hints,
    /// The nearest owner sends objects, and the others send digests.
    Owners,
    /// Owners send the objects whose digests match no copy.
    Differences,
}

/// A stub whose elements a join needs, with its holder. `None` means that repair must first merge paged copies.
type Needed = Option<Box<(NodeId, Collection)>>;

/// One state of a key.
#[derive(Debug)]
struct KeyCopy {
    holder: NodeId,
    object: Object,
    digest: u128,
    /// Whether an owner has this state, and not only a fallback.
    is_owned: bool,
}

/// The answers for a chunk so far.
#[derive(Debug)]
pub(super) struct ChunkRead {
    from_hash: u32,
    limit: u16,
    cut: Option<CutRead>,
    /// The answers of [`Round::Roots`].
    pub(super) roots: Vec<(NodeId, Option<Cell>)>,
    round: Option<Round>,
    rounds_left: &'static [Round],
    /// The first hash that some answer does not cover.
    end: Option<u32>,
    /// The distinct states of each key that is not joined yet, in hash order.
    copies: BTreeMap<(u32, Bytes), Vec<KeyCopy>>,
    /// The digests that owners have sent, with their keys.
    digests: Vec<(NodeId, (u32, Bytes), u128)>,
    /// How far each owner was complete.
    complete: Vec<(NodeId, Hlc)>,
    entries: Vec<(Bytes, Found)>,
    large_bytes: u64,
    listed_keys: u64,
    listed_bytes: u64,
}

impl ChunkRead {
    pub(super) fn new(from_hash: u32, limit: u16, cut: Option<CutRead>, state: &NodeState) -> Self {
        let rounds_left: &[Round] = if cut.is_some() {
            &[Round::Roots, Round::Hints, Round::Owners, Round::Differences]
        } else if state.has_bug(Mutation::BackupSkipsHints) {
            &[Round::Owners, Round::Differences]
        } else if state.has_bug(Mutation::BackupReadsHintsLast) {
            &[Round::Owners, Round::Differences, Round::Hints]
        } else if state.has_bug(Mutation::BackupTrustsOneOwner) {
            &[Round::Hints, Round::Owners]
        } else {
            &[Round::Hints, Round::Owners, Round::Differences]
        };
        Self {
            from_hash,
            limit,
            cut,
            roots: Vec::new(),
            round: None,
            rounds_left,
            end: None,
            copies: BTreeMap::new(),
            digests: Vec::new(),
            complete: Vec::new(),
            entries: Vec::new(),
            large_bytes: 0,
            listed_keys: 0,
            listed_bytes: 0,
        }
    }

    /// Discards all answers.
    pub(super) fn restart(&mut self, state: &NodeState) {
        *self = Self::new(self.from_hash, self.limit, self.cut, state);
    }

    /// Records a node's answer to the current round. Keys without the prefix are ignored.
    pub(super) fn add_listing(
        &mut self,
        from: NodeId,
        listing: Listing,
        prefix: &[u8],
        state: &NodeState,
    ) -> Result<(), ReplicaError> {
        if listing.complete_below.is_some_and(|end| end <= self.from_hash) {
            return Err(ReplicaError::Unsupported);
        }
        self.end = [self.end, listing.complete_below].into_iter().flatten().min();
        if self.round == Some(Round::Owners) {
            self.complete.push((from, listing.complete_until));
        }
        self.listed_keys = self.listed_keys.max(listing.entries.len() as u64);
        for (key, listed) in &listing.entries {
            if let Listed::Object(encoded) | Listed::Whole(_, encoded) = listed {
                self.listed_bytes += (key.len() + encoded.len()) as u64;
            }
        }
        for (key, listed) in listing.entries.into_iter().filter(|it| it.0.starts_with(prefix)) {
            let key = (keyspace::key_hash(&key), key);
            let (digest, encoded) = match listed {
                Listed::Digest(digest) => {
                    self.digests.push((from, key, digest));
                    continue;
                }
                Listed::Object(encoded) => (None, encoded),
                Listed::Whole(digest, encoded) => (Some(digest), encoded),
            };
            let object = Object::decode(encoded).or(Err(ReplicaError::Unsupported))?;
            self.add_copy(from, key, (digest.unwrap_or_else(|| object.digest()), object), state);
        }
        Ok(())
    }

    fn add_copy(
        &mut self,
        holder: NodeId,
        key: (u32, Bytes),
        (digest, object): (u128, Object),
        state: &NodeState,
    ) {
        let is_careless = state.has_bug(Mutation::BackupIgnoresDeletions);
        if is_careless && object.created_ms(state.now.wall_ms).is_none() {
            return;
        }
        let is_owned = self.round != Some(Round::Hints);
        let copies = self.copies.entry(key).or_default();
        if let Some(known) = copies.iter_mut().find(|copy| copy.digest == digest) {
            known.is_owned |= is_owned;
            return;
        }
        // The elements are taken now, because the next write may replace this state in memory.
        let whole = object
            .stub()
            .filter(|_| self.cut.is_none())
            .and_then(|_| state.store.large.find(digest));
        let object = whole.map_or(object, Object::Collection);
        copies.push(KeyCopy { holder, object, digest, is_owned });
    }

    /// Replaces the stub that was requested last with its elements, or with a later state of its holder.
    pub(super) fn add_elements(&mut self, holder: NodeId, whole: Collection) {
        let mut copies = self.copies.values_mut().next().into_iter().flatten();
        if let Some(copy) = copies.find(|it| it.holder == holder && it.object.stub().is_some()) {
            copy.object = Object::Collection(whole);
        }
    }

    pub(super) fn step(
        &mut self,
        admitted: &AdmittedRequest,
        silence: &Silence,
        state: &NodeState,
    ) -> NextAction {
        let owners = &admitted.owners[..usize::from(admitted.sets.in_force)];
        let unready: Vec<_> =
            self.roots.iter().filter(|it| it.1.is_none()).map(|it| it.0).collect();
        let coverage =
            match silence.coverage(admitted, (&admitted.owners, admitted.sets), &unready, state) {
                Ok(coverage) => coverage,
                Err(failure) => return NextAction::Finish(failure),
            };
        if let (Some(cut), Some(Round::Roots)) = (self.cut, self.round)
            && let Some(source) = cut.single_source(&self.roots, owners, state)
        {
            (self.round, self.rounds_left) = (Some(Round::Owners), &[]);
            return NextAction::Ask(self.questions(Round::Owners, &[source], silence, state));
        }
        if let Some((&round, rest)) = self.rounds_left.split_first() {
            (self.round, self.rounds_left) = (Some(round), rest);
            let mut questions = self.questions(round, owners, silence, state);
            questions.retain(|(node, _)| !unready.contains(node));
            return NextAction::Ask(questions);
        }
        let answered = self.complete.iter().filter(|(owner, _)| !silence.has(*owner));
        let complete = if state.has_bug(Mutation::BackupKeepsForgottenHints) {
            None
        } else {
            answered.map(|(_, complete)| *complete).max()
        };
        let wall_ms = self.cut.map_or(state.now.wall_ms, |cut| cut.wall_ms);
        if let Some((key, copy)) = self.join_keys(complete.unwrap_or(Hlc::ZERO), wall_ms) {
            let Some(copy) = copy else {
                let missing = std::iter::once((state.own(), ReplicaError::CatchUp));
                return NextAction::Finish(moim_state::admitted::unavailable(
                    moim_protocol::api::Intent::Read,
                    admitted.w,
                    (1, 0),
                    missing,
                ));
            };
            let target = Target::new(admitted.target.namespace, &key, admitted.target.partition);
            return NextAction::Fetch(copy.0, Box::new((target, copy.1)));
        }
        let entries = std::mem::take(&mut self.entries);
        let chunk = Chunk {
            entries,
            next_hash: self.end,
            listed_keys: self.listed_keys,
            listed_bytes: self.listed_bytes + self.large_bytes,
            coverage,
        };
        NextAction::Finish(Outcome::Objects(Box::new(Objects::Chunk(chunk))))
    }

    fn questions(
        &mut self,
        round: Round,
        owners: &[NodeId],
        silence: &Silence,
        state: &NodeState,
    ) -> Vec<(NodeId, Part)> {
        let limit = self.limit;
        let span = Span { from_hash: self.from_hash, limit, only: Vec::new() };
        match round {
            Round::Roots => {
                let part =
                    |it| if owners.contains(&it) { Part::Roots } else { Part::HintedPartitions };
                members(state).map(|node| (node, part(node))).collect()
            }
            Round::Hints => {
                let others = members(state).filter(|node| !owners.contains(node));
                others.map(|node| (node, Part::Hints(span.clone()))).collect()
            }
            Round::Owners => {
                let usable = owners.iter().filter(|&&it| state.can_ask(it) && !silence.has(it));
                let sender = usable.min_by_key(|&&it| (it != state.own(), !state.is_near(it)));
                let part =
                    |owner| if Some(owner) == sender { Part::Objects } else { Part::Digests };
                owners.iter().map(|owner| (*owner, part(owner)(span.clone()))).collect()
            }
            Round::Differences => {
                let question = |(owner, only): (NodeId, Vec<u32>)| {
                    (owner, Part::Objects(Span { from_hash: only[0], limit, only }))
                };
                self.differences().into_iter().map(question).collect()
            }
        }
    }

    /// Matches the digests with the copies. Returns, for each owner, the sorted hashes of the keys in which it differs.
    fn differences(&mut self) -> VecMap<NodeId, Vec<u32>> {
        let mut differences = VecMap::<NodeId, Vec<u32>>::new();
        for (owner, key, digest) in std::mem::take(&mut self.digests) {
            let mut copies = self.copies.get_mut(&key).into_iter().flatten();
            if let Some(copy) = copies.find(|copy| copy.digest == digest) {
                copy.is_owned = true;
            } else if self.end.is_none_or(|end| key.0 < end) {
                differences.entry(owner).or_default().push(key.0);
            }
        }
        for hashes in differences.values_mut() {
            hashes.sort_unstable();
        }
        differences
    }

    /// Joins the keys in order. Returns the key, the holder and the stub if it needs the elements of a large collection.
    fn join_keys(&mut self, complete: Hlc, wall_ms: u64) -> Option<(Bytes, Needed)> {
        while let Some(first) = self.copies.first_entry()
            && self.end.is_none_or(|end| first.key().0 < end)
        {
            let joined = match join(first.get(), (complete, wall_ms), self.cut.is_some()) {
                Ok(joined) => joined,
                Err(copy) => return Some((first.key().1.clone(), copy)),
            };
            let ((hash, key), _) = first.remove_entry();
            let Some(object) = joined else { continue };
            self.large_bytes += object.large().map_or(0, |large| large.size().bytes);
            self.entries.push((key, found(&object, wall_ms)));
            if self.large_bytes >= LARGE_BYTES_PER_CHUNK {
                self.end = [self.end, hash.checked_add(1)].into_iter().flatten().min();
            }
        }
        None
    }
}

/// Joins the copies of a key, and returns the result if it is live. The error is a stub whose elements are needed, with
/// its holder. A cut fetches no elements. It returns a stub that names its holder instead.
fn join(
    copies: &[KeyCopy],
    (complete, wall_ms): (Hlc, u64),
    is_cut: bool,
) -> Result<Option<Object>, Needed> {
    let (mut joined, mut owned): (Option<Object>, Option<Object>) = (None, None);
    let stub_of = |copy: &KeyCopy| Some(Box::new((copy.holder, copy.object.stub()?.clone())));
    let (of_owners, hinted) =
        (copies.iter().filter(|it| it.is_owned), copies.iter().filter(|it| !it.is_owned));
    for copy in of_owners.chain(hinted) {
        let object = if copy.is_owned {
            Some(copy.object.clone())
        } else {
            unless_forgotten(&copy.object, owned.as_ref(), complete)
        };
        let Some(object) = object else { continue };
        match joined.as_ref().map_or(Ok(JoinResult::Incoming), |held| held.join(&object)) {
            Ok(JoinResult::Incoming) => joined = Some(object),
            Ok(JoinResult::Merged(both)) => joined = Some(both),
            Ok(JoinResult::Unchanged) | Err(JoinError::KindMismatch) => {}
            Err(JoinError::NeedsElements) => {
                return Err(copies.iter().find_map(stub_of).filter(|_| !is_cut));
            }
        }
        if copy.is_owned && copies.len() > 1 {
            owned.clone_from(&joined);
        }
    }
    let joined = joined.filter(|object| object.created_ms(wall_ms).is_some());
    let Some(stub) = joined.as_ref().and_then(Object::stub) else { return Ok(joined) };
    let mut same = copies.iter().filter(|copy| copy.digest == stub.digest());
    let same = same.find_map(stub_of);
    if !is_cut {
        return Err(same.or_else(|| copies.iter().find_map(stub_of)));
    }
    let ((node, stub), location) = same.map(|it| *it).zip(stub.location()).ok_or(None)?;
    Ok(Some(Object::Collection(stub.to_stub(Location { node, ..location }))))
}

/// Removes from a hinted object what the owners would reject as forgotten (`replica/refusal`). A fallback that starts
/// from an old copy of its disk can have such hints.
fn unless_forgotten(hinted: &Object, owned: Option<&Object>, complete: Hlc) -> Option<Object> {
    match (hinted, owned) {
        (Object::Siblings(hinted), Some(Object::Siblings(known))) => {
            Some(Object::Siblings(hinted.without_forgotten(Some(known), complete).0))
        }
        (Object::Siblings(hinted), _) => {
            Some(Object::Siblings(hinted.without_forgotten(None, complete).0))
        }
        (_, None) if hinted.written() <= complete => None,
        _ => Some(hinted.clone()),
    }
}
