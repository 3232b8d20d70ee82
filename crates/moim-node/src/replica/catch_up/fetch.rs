//! Fetches a large collection from the node that its stub names, one page at a time, and answers such requests.
//!
//! The source supplies exactly the stub's state if that is still in its memory. Otherwise it supplies its own copy,
//! provided that the copy includes that state. All pages then come from one snapshot.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::{Assembly, Collection, Header, Object, PageResult};

use super::{Need, TICK_MS, Transfer, Waiter};
use crate::api::{BatchId, ReplicaError};
use crate::message::{CatchUpMessage, ElementPage, Message, OpId, PageRequest};
use crate::options::Mutation;
use crate::replica::{Replica, Work};
use crate::target::{Asker, Target};
use crate::turn::{NOTHING, Turn};

/// How long a node waits for one page, in milliseconds. The source may first have to load the collection.
const PAGE_MS: u64 = 60_000;

/// The same while the source is unreachable.
const UNREACHABLE_MS: u64 = 2_000;

/// The interval at which a request is repeated, in milliseconds.
const REPEAT_MS: u64 = 500;

/// A collection that is being fetched.
#[derive(Debug)]
pub(super) struct Fetch {
    source: NodeId,
    assembly: Assembly,
    /// The state that the assembly has started from.
    start: Option<Collection>,
    /// Whether the current page is requested with all its elements.
    wants_all: bool,
    op: OpId,
    /// When the current page was first requested, and when last.
    first_mono_ms: u64,
    last_mono_ms: u64,
}

impl Fetch {
    fn ask_next(&mut self, target: &Target, turn: &mut Turn) {
        (self.op, self.first_mono_ms) = (turn.next_op(), turn.now.mono_ms);
        self.ask(target, turn);
    }

    fn ask(&mut self, target: &Target, turn: &mut Turn) {
        self.last_mono_ms = turn.now.mono_ms;
        let request = PageRequest {
            namespace: target.namespace,
            key: target.shared_key(),
            wanted: encode(self.assembly.stub()),
            known: self.start.as_ref().filter(|_| !self.wants_all).map(encode),
            from: self.assembly.next_rank() as u64,
        };
        let message = CatchUpMessage::Request(self.op, request);
        turn.send_plain(self.source, Message::CatchUp(Box::new(message)));
    }

    fn add(&mut self, page: ElementPage) -> Option<PageResult> {
        let (supplied, wanted) = (stub_of(page.stub)?, self.assembly.stub());
        if supplied.digest() != wanted.digest() {
            (self.assembly.next_rank() == 0 && supplied.has_seen(wanted)).then_some(())?;
            self.assembly = Assembly::new(&supplied, self.start.as_ref());
        }
        let result = self.assembly.add_page(page.elements).ok()?;
        let had_all = std::mem::replace(&mut self.wants_all, result == PageResult::Unaccounted);
        (!(had_all && self.wants_all)).then_some(result)
    }
}

fn encode(large: &Collection) -> Bytes {
    Object::Collection(large.clone()).encode()
}

fn stub_of(encoded: Bytes) -> Option<Collection> {
    Object::decode(encoded).ok()?.stub().cloned()
}

/// The receiving side.
impl Replica {
    /// Starts to fetch the elements of `stub`, if there is memory for them.
    pub(super) fn begin_fetch(
        &mut self,
        key: &Bytes,
        (source, stub): (NodeId, &Collection),
        turn: &mut Turn,
    ) {
        let start = turn.store.large.latest(key);
        let shared_bytes = start.as_ref().map_or(0, |start| start.size().memory_bytes());
        let bytes = [0, stub.size().memory_bytes().saturating_sub(shared_bytes)];
        let catch_up =
            self.catch_ups.keys.get(key).filter(|_| self.catch_ups.has_room(bytes, turn));
        let Some(catch_up) = catch_up else { return };
        let (assembly, op) = (Assembly::new(stub, start.as_ref()), turn.last_op());
        let mut fetch = Fetch {
            source,
            assembly,
            start,
            wants_all: false,
            op,
            first_mono_ms: 0,
            last_mono_ms: 0,
        };
        fetch.ask_next(&catch_up.target, turn);
        self.catch_ups.begin(key, Transfer::Fetch(Box::new(fetch)), bytes, turn);
        self.look_for_left_over_rows(turn);
    }

    fn fetch_of(&mut self, key: &Bytes) -> Option<(&mut Fetch, &Target)> {
        let catch_up = self.catch_ups.keys.get_mut(key)?;
        let Some((Transfer::Fetch(fetch), _)) = &mut catch_up.transfer else { return None };
        Some((fetch, &catch_up.target))
    }

    /// Repeats a request that may have been lost, or gives up.
    pub(super) fn watch_fetch(&mut self, key: &Bytes, turn: &mut Turn) {
        let Some((fetch, target)) = self.fetch_of(key) else { return };
        let now_ms = turn.now.mono_ms;
        let patience_ms = if turn.can_supply(fetch.source) { PAGE_MS } else { UNREACHABLE_MS };
        if now_ms >= fetch.first_mono_ms + patience_ms {
            self.fail_fetch(key, turn);
        } else if now_ms >= fetch.last_mono_ms + REPEAT_MS {
            fetch.ask(target, turn);
        }
    }

    fn fail_fetch(&mut self, key: &Bytes, turn: &mut Turn) {
        self.catch_ups.end(key, turn);
        self.end_job(key, Err(ReplicaError::CatchUp), turn);
        self.continue_catch_up(key, turn);
    }

    pub(crate) fn on_catch_up(&mut self, from: NodeId, message: CatchUpMessage, turn: &mut Turn) {
        match message {
            _ if turn.halted.is_some() => {}
            CatchUpMessage::Request(op, request) => {
                let asker = turn.asker(from, op, turn.options.exchange_answer_ms);
                self.on_page_request(asker, request, turn);
            }
            CatchUpMessage::Page(op, page) => {
                let asked = self.catch_ups.keys.iter().find(|(_, it)| {
                    matches!(&it.transfer, Some((Transfer::Fetch(it), _)) if (it.source, it.op) == (from, op))
                });
                if let Some(key) = asked.map(|(key, _)| key.clone()) {
                    self.on_page(&key, page, turn);
                }
            }
        }
    }

    fn on_page(&mut self, key: &Bytes, page: Option<ElementPage>, turn: &mut Turn) {
        let Some((fetch, target)) = self.fetch_of(key) else { return };
        let stops_early = turn.options.mutation == Some(Mutation::PagesUnaccounted);
        match page.and_then(|page| fetch.add(page)) {
            None => return self.fail_fetch(key, turn),
            Some(PageResult::More) if stops_early => {}
            Some(PageResult::More | PageResult::Unaccounted) => {
                return fetch.ask_next(target, turn);
            }
            Some(PageResult::Complete) => {}
        }
        let Some(Transfer::Fetch(fetch)) = self.catch_ups.end(key, turn) else { return };
        let added_bytes = fetch.assembly.added_bytes();
        let Some(whole) = turn.store.large.finish(fetch.assembly) else {
            return self.fail_fetch(key, turn);
        };
        turn.stats.collections_fetched += 1;
        self.take_fetched(key, (whole, added_bytes), turn);
    }
}

/// The supplying side.
impl Replica {
    fn on_page_request(&mut self, asker: Asker, request: PageRequest, turn: &mut Turn) {
        let digest = stub_of(request.wanted.clone()).map(|wanted| wanted.digest());
        let lent = |digest| self.catch_ups.lent.get(&digest).map(|(state, _)| state.clone());
        if let Some(state) = digest.and_then(|it| lent(it).or_else(|| turn.store.large.find(it))) {
            return self.supply(asker, &request, (state, NOTHING), turn);
        }
        match turn.placement.locate(request.namespace, &request.key) {
            Some(target) if request.from == 0 => {
                self.work(Work::Supply { asker, target, request: Box::new(request) }, turn);
            }
            _ => Self::send_page(asker, None, NOTHING, turn),
        }
    }

    /// Answers a request for the first page from this node's copy, which `batch` has written.
    pub(in crate::replica) fn supply_own(
        &mut self,
        (asker, target, request): (Asker, Target, Box<PageRequest>),
        (held, batch): (Option<&Header>, BatchId),
        turn: &mut Turn,
    ) {
        let own = held.and_then(Header::large).zip(stub_of(request.wanted.clone()));
        let Some((own, _)) = own.filter(|(own, wanted)| own.has_seen(wanted)) else {
            return Self::send_page(asker, None, NOTHING, turn);
        };
        if let Some(state) = turn.store.large.find(own.digest()) {
            return self.supply(asker, &request, (state, batch), turn);
        }
        let limits = (asker.until_mono_ms, request.wanted.len());
        let work = Box::new(Work::Supply { asker, target: target.clone(), request });
        self.await_elements(&target, (Need::Own, Waiter::Work(work)), limits, turn);
    }

    fn supply(
        &mut self,
        asker: Asker,
        request: &PageRequest,
        (state, reveals): (Collection, BatchId),
        turn: &mut Turn,
    ) {
        let to_usize = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let (known, bytes) =
            (request.known.clone().and_then(stub_of), turn.options.catch_up_page_bytes);
        let elements = state.page(to_usize(request.from), known.as_ref(), to_usize(bytes));
        Self::send_page(asker, Some(ElementPage { stub: encode(&state), elements }), reveals, turn);
        let until_mono_ms = turn.now.mono_ms + u64::from(turn.options.exchange_answer_ms);
        self.catch_ups.lent.insert(state.digest(), (state, until_mono_ms));
        self.catch_ups.tick_within(TICK_MS, turn);
    }

    /// Sends a page, or `None` if this node cannot supply the state.
    pub(in crate::replica) fn send_page(
        asker: Asker,
        page: Option<ElementPage>,
        reveals: BatchId,
        turn: &mut Turn,
    ) {
        let message = Message::CatchUp(Box::new(CatchUpMessage::Page(asker.op, page)));
        turn.send(asker.node, reveals, message);
    }
}
