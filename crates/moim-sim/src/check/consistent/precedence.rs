//! Finds the requests that must come before others in any order that explains a round's replies.

use super::{Call, End, Reply, Request};

/// For each request, the set of positions that must be ordered before it.
pub(super) fn predecessors(requests: &[Request]) -> Vec<u128> {
    let sums: Vec<u64> = requests.iter().filter_map(sum).collect();
    let of = |(later_at, later): (usize, &Request)| {
        let precedes = |&(at, earlier): &(usize, &Request)| match (earlier.call, later.call) {
            (Call::Push(first), Call::Push(second)) => is_ahead(requests, first, second),
            (Call::Increment(first), Call::Increment(second)) => {
                let shows = |bit: u32| sums.iter().map(move |sum| sum >> bit & 1 == 1);
                // Increments without a reply that always show together can be taken in the order of their starts.
                let are_alike = earlier.end == End::Unknown && later.end == End::Unknown;
                shows(first).zip(shows(second)).any(|(first, second)| first && !second)
                    || (are_alike && at < later_at && shows(first).eq(shows(second)))
            }
            _ => later.fresh_as == Some(at),
        };
        requests.iter().enumerate().filter(precedes).map(|(at, _)| 1 << at).sum()
    };
    requests.iter().enumerate().map(of).collect()
}

/// The counter that a reply shows.
fn sum(request: &Request) -> Option<u64> {
    match request.reply()? {
        Reply::Sum(sum) => Some(*sum),
        Reply::All(all) => Some(all.counter),
        _ => None,
    }
}

/// The items of the queue that a reply shows.
fn items(request: &Request) -> &[u64] {
    match (request.call, request.reply()) {
        (Call::Pop, Some(Reply::Value(item))) => item.as_slice(),
        (_, Some(Reply::All(all))) => &all.queue,
        _ => &[],
    }
}

/// Whether replies show that one item was ahead of another in the queue.
fn is_ahead(requests: &[Request], first: u64, second: u64) -> bool {
    let position = |request: &Request, item| items(request).iter().position(|&it| it == item);
    let popped_us = requests.iter().find_map(|request| match request.end {
        End::Replied(end_us, _) if request.call == Call::Pop && items(request) == [first] => {
            Some(end_us)
        }
        _ => None,
    });
    requests.iter().any(|request| {
        let Some(at) = position(request, second) else { return false };
        let is_later =
            request.fresh_as.is_none() && popped_us.is_some_and(|it| it <= request.start_us);
        is_later || position(request, first).is_some_and(|before| before < at)
    })
}
