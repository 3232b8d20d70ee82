//! A linearizability checker. It searches for a sequential order of the requests that agrees with
//! real time and with every reply.
//!
//! It uses the search of Wing and Gong (1993), with the optimisations of Lowe (2017). A request is
//! placed in the order only when a reply requires it. All distinct partial orders that explain the
//! replies so far are kept side by side, so the search finds the first reply that no order
//! explains. Three rules keep the partial orders few:
//!
//! - A request that changed nothing is placed as soon as its reply fits, because that cannot rule
//!   out any other order.
//! - A request with an unknown outcome need never take effect. Of two partial orders that reach the
//!   same state, only the one that used fewer such requests is kept.
//! - Requests that were answered earlier are common to all partial orders and are not stored.

use std::collections::{BTreeMap, VecDeque};

use crate::history::Moment;

/// A request as the search sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) start: Moment,
    /// The time of the answer. A request without one may take effect at any time after its start,
    /// or never.
    pub(super) end: Option<Moment>,
    /// Whether the reply shows that the request changed nothing.
    pub(super) is_read: bool,
}

/// The result of the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// An order exists that explains all replies.
    Explained,
    /// No order explains the answers up to and including this request, but one explains those
    /// before it.
    Unexplained(usize),
    /// The search has reached its limit.
    TooMany,
}

/// The most partial orders examined in one history. Most histories need a few for each request, and
/// longer searches rarely finish.
const WAYS_MAX: usize = 200_000;

/// The maximum number of open requests, each of which needs one bit. A request with an unknown outcome stays open.
const OPEN_MAX: usize = 128;

/// A bit set of the open requests that have taken effect, indexed by their positions in [`Open`].
type Done = u128;

/// Searches for an order. `step` returns the state after a request, or `None` if the request would
/// have had another answer.
pub(super) fn explain<S: Clone + Ord>(
    spans: &[Span],
    start: S,
    step: &impl Fn(&S, usize) -> Option<S>,
) -> Verdict {
    let begins = spans.iter().enumerate().map(|(at, span)| (span.start, false, at));
    let ends = spans.iter().enumerate().filter_map(|(at, span)| Some((span.end?, true, at)));
    let mut events: Vec<(Moment, bool, usize)> = begins.chain(ends).collect();
    events.sort_unstable();
    let mut states = States::new(step);
    let mut open = Open { spans, at: Vec::new(), looked_at: 0 };
    let mut ways = Ways::default();
    ways.add(states.number(start), 0, 0);
    for (_, is_end, at) in events {
        if !is_end {
            if !open.begin(at) {
                return Verdict::TooMany;
            }
            continue;
        }
        match open.end(at, ways, &mut states) {
            None => return Verdict::TooMany,
            Some(left) if left.count == 0 => return Verdict::Unexplained(at),
            Some(left) => ways = left,
        }
    }
    Verdict::Explained
}

/// The number of a state. States are numbered in the order of their discovery.
type State = usize;

/// The transitions of a state that have been computed so far.
type Next = Vec<(usize, Option<State>)>;

/// Caches the states and their transitions, because many orders lead to the same few states.
struct States<'a, S, F> {
    step: &'a F,
    numbers: BTreeMap<S, State>,
    /// Each state with its transitions, by number.
    known: Vec<(S, Next)>,
}

impl<'a, S: Clone + Ord, F: Fn(&S, usize) -> Option<S>> States<'a, S, F> {
    fn new(step: &'a F) -> Self {
        Self { step, numbers: BTreeMap::new(), known: Vec::new() }
    }

    fn number(&mut self, state: S) -> State {
        if let Some(&number) = self.numbers.get(&state) {
            return number;
        }
        self.known.push((state.clone(), Vec::new()));
        self.numbers.insert(state, self.known.len() - 1);
        self.known.len() - 1
    }

    fn after(&mut self, state: State, request: usize) -> Option<State> {
        let (content, next) = &self.known[state];
        if let Some(&(_, after)) = next.iter().rev().find(|&&(by, _)| by == request) {
            return after;
        }
        let after = (self.step)(content, request).map(|next| self.number(next));
        self.known[state].1.push((request, after));
        after
    }
}

/// Requests that have begun and whose answer has not been reached.
struct Open<'a> {
    spans: &'a [Span],
    /// The request at each position. Free positions are reused.
    at: Vec<Option<usize>>,
    /// The number of partial orders examined so far.
    looked_at: usize,
}

impl Open<'_> {
    /// Assigns a position to a request. Returns false if too many requests are open.
    fn begin(&mut self, request: usize) -> bool {
        match self.at.iter().position(Option::is_none) {
            Some(free) => self.at[free] = Some(request),
            None => self.at.push(Some(request)),
        }
        self.at.len() <= OPEN_MAX
    }

    /// Returns the positions of the requests that may never take effect.
    fn unsure(&self) -> Done {
        let is_unsure = |of: &Option<usize>| of.is_some_and(|of| self.spans[of].end.is_none());
        let places = self.at.iter().enumerate().filter(|of| is_unsure(of.1));
        places.fold(0, |places, (place, _)| places | 1 << place)
    }

    fn not_in(&self, done: Done) -> impl Iterator<Item = (usize, usize)> {
        let requests = self.at.iter().enumerate().filter_map(|(place, &of)| Some((place, of?)));
        requests.filter(move |(place, _)| done & (1 << place) == 0)
    }

    /// Returns every continuation of `ways` that includes `request`, or `None` if there are too
    /// many.
    fn end<S: Clone + Ord, F: Fn(&S, usize) -> Option<S>>(
        &mut self,
        request: usize,
        ways: Ways,
        states: &mut States<'_, S, F>,
    ) -> Option<Ways> {
        let place = self.at.iter().position(|&of| of == Some(request))?;
        let unsure = self.unsure();
        let (mut left, mut seen) = (Ways::default(), Ways::default());
        // Search breadth first, because orders that use fewer requests make the others redundant.
        let mut next: VecDeque<(State, Done)> = ways.into_iter().collect();
        while let Some((state, done)) = next.pop_front() {
            let done = self.read(state, done, states);
            if done & (1 << place) != 0 {
                left.add(state, done & !(1 << place), unsure);
                continue;
            }
            if !seen.add(state, done, unsure) {
                continue;
            }
            self.looked_at += 1;
            if self.looked_at > WAYS_MAX {
                return None;
            }
            let steps = self.not_in(done);
            next.extend(
                steps.filter_map(|(at, of)| Some((states.after(state, of)?, done | 1 << at))),
            );
        }
        self.at[place] = None;
        Some(left)
    }

    /// Applies all requests that change nothing and whose answers match the current state.
    fn read<S: Clone + Ord, F: Fn(&S, usize) -> Option<S>>(
        &self,
        state: State,
        done: Done,
        states: &mut States<'_, S, F>,
    ) -> Done {
        let reads = self.not_in(done).filter(|&(_, of)| self.spans[of].is_read);
        let right = reads.filter(|&(_, of)| states.after(state, of).is_some());
        right.fold(done, |done, (place, _)| done | 1 << place)
    }
}

/// The reachable states, each with the minimal sets of requests that lead to it.
#[derive(Default)]
struct Ways {
    of: BTreeMap<State, Vec<Done>>,
    count: usize,
}

impl Ways {
    /// Adds a partial order unless a known one subsumes it. `unsure` has the positions of the
    /// requests that may never take effect.
    fn add(&mut self, state: State, done: Done, unsure: Done) -> bool {
        let stands_for =
            |one: Done, other: Done| one & !unsure == other & !unsure && one & !other == 0;
        let known = self.of.entry(state).or_default();
        if known.iter().any(|&known| stands_for(known, done)) {
            return false;
        }
        self.count -= known.len();
        known.retain(|&known| !stands_for(done, known));
        known.push(done);
        self.count += known.len();
        true
    }

    fn into_iter(self) -> impl Iterator<Item = (State, Done)> {
        self.of
            .into_iter()
            .flat_map(|(state, ways)| ways.into_iter().map(move |done| (state, done)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A register of one number: writes, and reads that saw one.
    #[derive(Clone, Copy)]
    enum Call {
        Write(u8),
        Read(u8),
    }

    fn judge(calls: &[((u64, u64), Call)]) -> Verdict {
        let moment = |at_us| Moment { at_us, step: at_us };
        let span = |&((start, end), call): &((u64, u64), Call)| Span {
            start: moment(start),
            end: (end > 0).then(|| moment(end)),
            is_read: matches!(call, Call::Read(_)),
        };
        let spans: Vec<Span> = calls.iter().map(span).collect();
        explain(&spans, 0, &|&state: &u8, at| match calls[at].1 {
            Call::Write(value) => Some(value),
            Call::Read(value) => (value == state).then_some(state),
        })
    }

    #[test]
    fn only_concurrent_requests_may_be_reordered() {
        use Call::{Read, Write};
        assert_eq!(judge(&[((1, 2), Write(1)), ((3, 4), Read(1))]), Verdict::Explained);
        assert_eq!(judge(&[((1, 2), Write(1)), ((3, 4), Read(0))]), Verdict::Unexplained(1));
        assert_eq!(judge(&[((1, 4), Write(1)), ((2, 3), Read(0))]), Verdict::Explained);
        let both = [((1, 9), Write(1)), ((1, 9), Write(2))];
        for seen in [[1, 2], [2, 1], [1, 1], [0, 2]] {
            let reads = [((2, 3), Read(seen[0])), ((4, 5), Read(seen[1]))];
            assert_eq!(judge(&[both, reads].concat()), Verdict::Explained, "{seen:?}");
        }
        let back = [((2, 3), Read(1)), ((4, 5), Read(2)), ((6, 7), Read(1))];
        assert_eq!(judge(&[&both[..], &back].concat()), Verdict::Unexplained(4));
    }

    #[test]
    fn a_request_without_an_outcome_may_apply_late_once_or_never() {
        use Call::{Read, Write};
        let unsure = ((1, 0), Write(1));
        let then = |seen: &[u8]| {
            let reads =
                seen.iter().zip(5_u64..).map(|(&seen, at)| ((2 * at, 2 * at + 1), Read(seen)));
            judge(&[unsure, ((2, 3), Write(2))].into_iter().chain(reads).collect::<Vec<_>>())
        };
        assert_eq!(then(&[2, 2]), Verdict::Explained);
        assert_eq!(then(&[2, 1]), Verdict::Explained);
        assert_eq!(then(&[1, 2]), Verdict::Unexplained(3));
    }

    #[test]
    fn many_without_an_outcome_are_borne() {
        let unsure = (0..100).map(|value| ((1, 0), Call::Write(value + 1)));
        let reads = (0..100).map(|value| {
            let at = 2 * u64::from(value) + 10;
            ((at, at + 1), Call::Read(100 - value))
        });
        assert_eq!(judge(&unsure.chain(reads).collect::<Vec<_>>()), Verdict::Explained);
    }
}
