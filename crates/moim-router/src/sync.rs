//! A channel and a lock for futures on one thread. They work with any executor.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// Returns a function that takes one value, and a future that waits for that value.
pub(crate) fn oneshot<T>() -> (impl FnOnce(T), impl Future<Output = T>) {
    let sender = Rc::new((Cell::new(None), Cell::new(None::<Waker>)));
    let receiver = Rc::clone(&sender);
    let send = move |value| {
        sender.0.set(Some(value));
        if let Some(waker) = sender.1.take() {
            waker.wake();
        }
    };
    let receive = poll_fn(move |context| {
        receiver.1.set(Some(context.waker().clone()));
        receiver.0.take().map_or(Poll::Pending, Poll::Ready)
    });
    (send, receive)
}

/// A lock that tasks get in the order in which they have asked for it. It has [`Self::PLACES`], which tasks can share.
#[derive(Debug, Default)]
pub(crate) struct FairLock {
    /// The tasks by their tickets, each with the places that it needs. The first ones that fit have the lock.
    queue: RefCell<BTreeMap<u64, (usize, Option<Waker>)>>,
    next_ticket: Cell<u64>,
}

/// A task's place in the queue of a [`FairLock`]. Dropping it releases the lock or cancels the wait.
pub(crate) struct Ticket<'a>(&'a FairLock, u64);

impl FairLock {
    pub(crate) const PLACES: usize = 128;

    /// Waits for exclusive access.
    pub(crate) async fn lock(&self) -> Ticket<'_> {
        self.share(Self::PLACES).await
    }

    /// Waits until this many places are free.
    pub(crate) async fn share(&self, places: usize) -> Ticket<'_> {
        let ticket = Ticket(self, self.next_ticket.replace(self.next_ticket.get() + 1));
        poll_fn(|context| {
            let mut queue = self.queue.borrow_mut();
            queue.insert(ticket.1, (places.clamp(1, Self::PLACES), None));
            if holders(&mut queue).any(|(number, _)| number == ticket.1) {
                return Poll::Ready(());
            }
            queue.entry(ticket.1).or_default().1 = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
        ticket
    }
}

/// The tickets that have the lock, with the wakers of their tasks.
fn holders(
    queue: &mut BTreeMap<u64, (usize, Option<Waker>)>,
) -> impl Iterator<Item = (u64, &mut Option<Waker>)> {
    let mut free = FairLock::PLACES;
    queue.iter_mut().map_while(move |(number, (places, waker))| {
        free = free.checked_sub(*places)?;
        Some((*number, waker))
    })
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut queue = self.0.queue.borrow_mut();
        queue.remove(&self.1);
        holders(&mut queue).filter_map(|(_, waker)| waker.take()).for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Context;

    use super::*;

    #[test]
    fn the_lock_goes_to_the_oldest_task_that_still_waits() {
        let (lock, context) = (FairLock::default(), &mut Context::from_waker(Waker::noop()));
        let mut tasks = [(); 4].map(|()| Box::pin(lock.lock()));
        let polled = tasks.each_mut().map(|task| task.as_mut().poll(context));
        assert_eq!(polled.each_ref().map(Poll::is_ready), [true, false, false, false]);
        let [_, second, mut third, mut fourth] = tasks;
        drop((polled, second));
        assert!(fourth.as_mut().poll(context).is_pending());
        assert!(third.as_mut().poll(context).is_ready());
        assert!(fourth.as_mut().poll(context).is_ready());
    }

    #[test]
    fn a_small_share_does_not_overtake_a_large_one() {
        let (lock, context) = (FairLock::default(), &mut Context::from_waker(Waker::noop()));
        let mut tasks = [60, 60, 60, 1].map(|places| Box::pin(lock.share(places)));
        let polled = tasks.each_mut().map(|task| task.as_mut().poll(context));
        assert_eq!(polled.each_ref().map(Poll::is_ready), [true, true, false, false]);
        let ([first, _second, ..], [_, _, mut third, mut fourth]) = (polled, tasks);
        drop(first);
        let polled = [&mut third, &mut fourth].map(|task| task.as_mut().poll(context));
        assert!(polled.iter().all(Poll::is_ready));
    }
}
