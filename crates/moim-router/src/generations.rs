//! Moves connections to the current generations of their namespaces.
//!
//! A session's ids belong to the table of generations that it has last followed. It follows between two commands, so all
//! requests of a command use the same generation.

use std::rc::Rc;

use moim_core::NamespaceId;
use moim_core::clock::Dot;
use moim_protocol::membership::{Generation, Generations};

use crate::{Router, Routing};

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
            // As in Redis, a swap changes no key that is missing before and after. A flush may hide a write. No value has the last dot.
            if before.of(origin) != now.of(origin) {
                let is_flushed = before.of(origin).swap == now.of(origin).swap;
                if is_flushed || watched.seen.live.is_some() {
                    watched.seen.live = Some(Dot::LAST);
                }
                watched.seen.context = None;
            }
        }
    }
}
