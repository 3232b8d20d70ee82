//! The last figures of other data centres, so that `INFO` need not wait for them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::encode::Reply;

#[derive(Debug, Default)]
pub(crate) struct RemoteFigures {
    /// The replies of the nodes in other data centres.
    pub(crate) clients: Rc<Refreshed<Vec<Reply>>>,
    /// The lines of the namespaces whose counts need other data centres, on the plain port.
    pub(crate) plain_keyspace: Rc<Refreshed<String>>,
    /// The same lines on the cluster port.
    pub(crate) cluster_keyspace: Rc<Refreshed<String>>,
}

/// A value that is refreshed in the background after each use.
#[derive(Debug, Default)]
pub(crate) struct Refreshed<T> {
    value: RefCell<T>,
    is_refreshing: Cell<bool>,
}

impl<T: Clone + 'static> Refreshed<T> {
    /// Returns the last value. Starts `refresh` unless an earlier one is still running.
    pub(crate) fn get(self: &Rc<Self>, refresh: impl Future<Output = T> + 'static) -> T {
        if !self.is_refreshing.replace(true) {
            let this = Rc::clone(self);
            tokio::task::spawn_local(async move {
                this.value.replace(refresh.await);
                this.is_refreshing.set(false);
            });
        }
        self.value.borrow().clone()
    }
}
