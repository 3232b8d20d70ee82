//! A channel, a lock and shared reads for futures on one thread. They work with any executor.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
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

/// Lets concurrent tasks with the same question share one read. A task only gets the result of a read that began after it
/// had arrived, so the result includes every write that was acknowledged before.
#[derive(Debug)]
pub(crate) struct SharedReads<Q, R>(RefCell<Vec<(Q, Weak<Line<R>>)>>);

/// The tasks that have one question.
#[derive(Debug)]
struct Line<R> {
    turn: FairLock,
    /// The number of reads that have begun.
    begun: Cell<u64>,
    /// The last read that has ended, with its number.
    last: RefCell<Option<(u64, Rc<R>)>>,
}

impl<Q, R> Default for SharedReads<Q, R> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<Q: PartialEq, R> SharedReads<Q, R> {
    /// Returns the result of `read`, or of another task's read. A task waits for at most one earlier read.
    pub(crate) async fn get(&self, question: Q, read: impl AsyncFnOnce() -> R) -> Rc<R> {
        let line = self.line_of(question);
        let earlier = line.begun.get();
        let _turn = line.turn.lock().await;
        if let Some((_, result)) = line.last.borrow().as_ref().filter(|it| it.0 > earlier) {
            return Rc::clone(result);
        }
        line.begun.update(|it| it + 1);
        let result = Rc::new(read().await);
        line.last.replace(Some((line.begun.get(), Rc::clone(&result))));
        result
    }

    fn line_of(&self, question: Q) -> Rc<Line<R>> {
        let mut lines = self.0.borrow_mut();
        lines.retain(|(_, line)| line.strong_count() > 0);
        let known = lines.iter().find(|it| it.0 == question).and_then(|it| it.1.upgrade());
        known.unwrap_or_else(|| {
            let (turn, begun, last) = Default::default();
            let line = Rc::new(Line { turn, begun, last });
            lines.push((question, Rc::downgrade(&line)));
            line
        })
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
    fn tasks_share_only_a_read_that_began_after_they_arrived() {
        let (reads, context) = (SharedReads::default(), &mut Context::from_waker(Waker::noop()));
        let (begun, ended) = (Cell::new(0), Cell::new(0));
        let read = async || {
            let number = begun.replace(begun.get() + 1) + 1;
            poll_fn(|_| if ended.get() >= number { Poll::Ready(number) } else { Poll::Pending })
                .await
        };
        let mut tasks = ["a", "a", "a", "b"].map(|question| Box::pin(reads.get(question, read)));
        assert!(tasks.iter_mut().all(|task| task.as_mut().poll(context).is_pending()));
        ended.set(9);
        let results = tasks.each_mut().map(|task| task.as_mut().poll(context).map(|it| *it));
        assert_eq!(results, [1, 3, 3, 2].map(Poll::Ready));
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
