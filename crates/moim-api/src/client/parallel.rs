//! Sends blocking requests to many servers at once.

/// Applies `work` to all items on up to `threads_max` threads, so that servers that hang do not
/// delay each other. The results are in the order of the items.
pub fn parallel<T: Sync, R: Send>(
    items: &[T],
    threads_max: usize,
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let mut results = Vec::with_capacity(items.len());
    for group in items.chunks(threads_max) {
        std::thread::scope(|scope| {
            let threads: Vec<_> = group.iter().map(|item| scope.spawn(|| work(item))).collect();
            for thread in threads {
                results
                    .push(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            }
        });
    }
    results
}
