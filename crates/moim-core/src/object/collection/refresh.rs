//! Refreshes: writes that change only deadlines. They never undo a change of a value, or a removal.
//!
//! A refresh ranks at the last change that it has seen. Its writer records that change, so a
//! concurrent string or deletion still replaces the whole collection. Each of its elements records
//! a change too, because an element's rank must not rise with the next write of its writer. The
//! join would otherwise not be associative.
//!
//! A refreshed field or counter is a new element, which a concurrent removal has not seen. The
//! removal's receipt hides that element (see `receipt`).
//!
//! Version 0.5.0 has stored refreshes without a mark. They rank like any other write.

use super::contents::find;
use super::element::{Body, WriteId};
use super::sum::{Moment, Sum, moment};
use super::{Collection, Contents, Element, Kind};
use crate::clock::{Actor, Epoch};
use crate::object::{Ancestors, Object, Stamp};

impl Element {
    /// Returns the last change of the value, if a refresh has written the element.
    pub(super) fn inherited_change(&self) -> Option<Moment> {
        match self.body {
            Body::Deadline { changed, .. } => changed,
            _ => self.sum.as_ref()?.changed,
        }
    }

    /// Sets that change. Only a deadline, and a field or counter with a sum, can store one.
    pub(super) fn inherit_change(&mut self, change: Option<Moment>) {
        match (&mut self.body, &mut self.sum) {
            (Body::Deadline { changed, .. }, _) => *changed = change,
            (Body::Field { .. } | Body::Counter { .. }, Some(sum)) => sum.changed = change,
            _ => {}
        }
    }

    /// Returns the last change of the value.
    pub(super) fn changed(&self) -> Moment {
        self.inherited_change().unwrap_or_else(|| moment(self.id))
    }

    /// Returns the id by which the element competes with concurrent ones. A refreshed counter must
    /// not hide a later value of another type.
    pub(super) fn ranked_id(&self) -> WriteId {
        match self.body {
            Body::Counter { .. } => WriteId { time: self.changed().0, ..self.id },
            _ => self.id,
        }
    }

    /// Returns the element as a new value of the write `id`.
    pub(super) fn labelled(mut self, id: WriteId) -> Self {
        self.inherit_change(None);
        Self { id, ..self }
    }

    /// Whether this pending field or counter has the value of the element that it replaces.
    pub(super) fn keeps_value(&self) -> bool {
        let pending = moment(WriteId::pending());
        let is_unchanged =
            |sum: &Sum| sum.origin != pending && sum.shares.iter().all(|it| it.first != pending);
        matches!(self.kind(), Some(Kind::Hash | Kind::Counter))
            && self.sum.as_deref().is_some_and(is_unchanged)
    }
}

impl Contents {
    /// Whether the contents differ from `held` only in deadlines, and in fields that have expired.
    pub(super) fn is_refresh_of<V>(&self, held: &Object<V>, wall_ms: u64) -> bool {
        let keeps_value = |touched: &Element| {
            if touched.is_pending() {
                matches!(self.kind(), Kind::Hash | Kind::Counter)
                    && touched.sum.is_some()
                    && find(&self.elements, touched.key()).1.is_some_and(|it| it.keeps_value())
            } else {
                (1..=wall_ms).contains(&touched.expires_ms())
            }
        };
        match (held, &self.delta) {
            (Object::Collection(held), Some(delta)) => {
                !held.is_remnant()
                    && delta.trim.is_none()
                    && delta.cuts.is_none()
                    && delta.touched.iter().all(|it| keeps_value(it))
            }
            // A refresh turns a number or sketch into a counter.
            (Object::Lww(_), None) => {
                self.kind() == Kind::Counter && self.at(0).is_some_and(Element::keeps_value)
            }
            _ => false,
        }
    }
}

impl Collection {
    /// Returns a stamp with the time and node of the last write that was not a refresh.
    pub(in crate::object) fn changed(&self) -> Stamp {
        let (time, node) = self.0.rank.changed;
        WriteId { time, actor: Actor { node, epoch: Epoch { run: 0, serial: 0 } } }.stamp()
    }

    /// Returns the ancestors of a version that ranks like the collection.
    pub(super) fn ancestors(&self) -> Ancestors {
        let is_refresh = self.changed().written < self.written();
        Ancestors { base: self.base(), changed: is_refresh.then(|| self.changed()) }
    }
}
