//! Moves connections to the current generations of their namespaces.
//!
//! A session's ids belong to the table of generations that it has last followed. It follows between two commands, once
//! the earlier ones have ended. A request that is submitted after a replacement goes to the generation that has taken its id's place.

use std::rc::Rc;

use moim_commands::Reply;
use moim_core::NamespaceId;
use moim_core::clock::Dot;
use moim_protocol::Request;
use moim_protocol::api::Action;
use moim_protocol::membership::{Generation, Generations};
use moim_protocol::program::Watched;

use crate::{Router, Routing};

/// The most times that a command starts again because its keys were swapped or flushed.
pub const REPLACEMENTS_MAX: usize = 16;

/// The error after [`REPLACEMENTS_MAX`] attempts.
pub(crate) fn keeps_being_replaced() -> Reply {
    Reply::error(format!(
        "TRYAGAIN the database was swapped or flushed, or a server failed, during each of {REPLACEMENTS_MAX} attempts; nothing \
         was changed"
    ))
}

/// A shared table of generations. It is empty until a namespace has been replaced.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table(Option<Rc<Generations>>);

impl Table {
    #[inline]
    fn is_same(&self, other: &Self) -> bool {
        self.0.as_ref().map(Rc::as_ptr) == other.0.as_ref().map(Rc::as_ptr)
    }

    pub(crate) fn of(&self, origin: NamespaceId) -> Generation {
        self.0.as_ref().map_or(Generation { id: origin, swap: 0 }, |it| it.of(origin))
    }

    fn origin_of(&self, id: NamespaceId) -> NamespaceId {
        self.0.as_ref().and_then(|it| it.origin_of(id)).unwrap_or(id)
    }

    /// Marks a watched key of this origin as changed if a replacement since this table may have changed it.
    fn update_watched(&self, now: &Self, origin: NamespaceId, seen: &mut Watched) {
        // As in Redis, a swap changes no key that is missing before and after. A flush may hide a write. No value has the last dot.
        if self.of(origin) != now.of(origin) {
            let is_flushed = self.of(origin).swap == now.of(origin).swap;
            if is_flushed || seen.live.is_some() {
                seen.live = Some(Dot::LAST);
            }
            seen.context = None;
        }
    }
}

impl Router {
    /// Takes the generations from the cluster record, and returns a test for the origins whose keys were replaced, if there
    /// are any. The host must call this at its start and for each new record.
    pub fn follow_record(&self) -> Option<impl Fn(NamespaceId) -> bool> {
        let current = self.node.record(|it| it.map(|it| it.replacements.current.clone()))?;
        if *self.generations.borrow().0.clone().unwrap_or_default() == current {
            return None;
        }
        let before = self.generations.replace(Table(Some(Rc::new(current))));
        self.waits.wake_all();
        Some(move |origin| before.of(origin) != self.generations.borrow().of(origin))
    }

    /// The id that has taken the place of an id of the table `before`.
    pub(crate) fn successor(&self, before: &Table, id: NamespaceId) -> NamespaceId {
        let origin = before.origin_of(id);
        self.node.namespaces(|all| match all.by_origin(origin) {
            Some(_) => self.generations.borrow().of(origin).id,
            // The namespace is deleted, and another one may have its keys.
            None => (NamespaceId::NUMBERED..u32::MAX)
                .map(NamespaceId)
                .find(|it| all.get(*it).is_none())
                .expect("few ids are in use"),
        })
    }
}

impl Routing {
    /// The origin of the namespace that has this id in the session.
    pub fn origin_of(&self, id: NamespaceId) -> NamespaceId {
        self.session.borrow().generations.origin_of(id)
    }

    /// The id in the session of the namespace with this origin.
    pub fn generation_of(&self, origin: NamespaceId) -> NamespaceId {
        self.session.borrow().generations.of(origin).id
    }

    /// The generation that has taken the place of an id of the session. A dropped generation keeps its id, so that its requests fail:
    /// its successor may have another mode.
    pub(crate) fn current(&self, id: NamespaceId) -> NamespaceId {
        let (before, now) = (&self.session.borrow().generations, self.router.generations.borrow());
        let origin = before.origin_of(id);
        if before.of(origin) == now.of(origin)
            || self.router.node.record(|it| it.is_some_and(|it| it.is_superseded(id)))
        {
            return id;
        }
        self.router.successor(before, id)
    }

    /// Sends a request to the current generation, if the keys were replaced after its command began.
    #[inline]
    pub(crate) fn follow_replacements(&self, request: &mut Request) {
        if self.is_behind() {
            self.redirect(request);
        }
    }

    #[cold]
    fn redirect(&self, request: &mut Request) {
        let origin = self.origin_of(request.namespace);
        request.namespace = self.current(request.namespace);
        let programs = match &mut request.action {
            Action::Run(program) => std::slice::from_mut(&mut **program),
            Action::Pipeline(programs) => &mut programs[..],
            _ => &mut [],
        };
        let (before, now) = (&self.session.borrow().generations, self.router.generations.borrow());
        for seen in programs.iter_mut().flat_map(|it| &mut it.watched) {
            before.update_watched(&now, origin, seen);
        }
    }

    /// Whether the next command must wait, because earlier ones still use the session's ids.
    #[inline]
    pub fn must_drain(&self) -> bool {
        self.is_behind() && !self.order.borrow().is_idle()
    }

    /// Moves the session to the current generations. The client must call this before it checks a command.
    #[inline]
    pub fn follow_generations(&self) {
        if self.is_behind() {
            self.catch_up();
        }
    }

    /// Whether any namespace was replaced since the session last followed.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        !self.session.borrow().generations.is_same(&self.router.generations.borrow())
    }

    #[cold]
    fn catch_up(&self) {
        let mut session = self.session.borrow_mut();
        let now = self.router.generations.borrow().clone();
        let before = std::mem::replace(&mut session.generations, now.clone());
        session.namespace = self.router.successor(&before, session.namespace);
        for watched in &mut session.watched {
            let origin = before.origin_of(watched.namespace);
            watched.namespace = self.router.successor(&before, watched.namespace);
            before.update_watched(&now, origin, &mut watched.seen);
        }
    }
}
