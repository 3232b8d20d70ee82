//! [`ShardTask`]: work that one node of a server runs on the thread of another.

use std::any::Any;
use std::fmt;
use std::pin::Pin;
use std::rc::Rc;

type TaskFuture = Pin<Box<dyn Future<Output = ()>>>;

/// Work for another node of this server.
///
/// The work receives that node's state, which cannot leave its thread. The type of the state is
/// erased, because it belongs to a module above this one.
pub struct ShardTask(Box<dyn FnOnce(Rc<dyn Any>) -> TaskFuture + Send>);

impl ShardTask {
    /// Wraps work that needs the other thread's state of type `S`.
    pub fn new<S, F>(work: impl FnOnce(Rc<S>) -> F + Send + 'static) -> Self
    where
        S: 'static,
        F: Future<Output = ()> + 'static,
    {
        Self(Box::new(|state| {
            let state = state.downcast().expect("all nodes of a server have one type of state");
            Box::pin(work(state))
        }))
    }

    /// Starts the work on the receiving node's thread.
    pub fn start<S: 'static>(self, state: Rc<S>) -> TaskFuture {
        (self.0)(state)
    }
}

impl fmt::Debug for ShardTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ShardTask")
    }
}
