//! Checks that a slot behaves like one Redis, also after requests with an unknown outcome.
//!
//! Each write appends its id to a list, increments a counter and lengthens a string, in one program. The list is then the
//! order of all writes, and every reply says how many of them its request has seen.

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// A program that changes all three keys.
    Write,
    /// A program that reads all three keys.
    Audit,
    /// A plain read of the counter.
    GetCounter,
    /// A plain read of the string.
    GetString,
}

/// How a request has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The number of writes that each of its keys has shown.
    Saw(Vec<usize>),
    /// The request has failed without effect.
    Refused,
    /// The outcome is unknown.
    Unknown,
}

/// One request.
#[derive(Clone, Debug)]
pub struct Request {
    /// The request's number.
    pub id: u64,
    /// The node that the client has asked.
    pub node: usize,
    /// The kind of the request.
    pub call: Call,
    /// When the request began, in microseconds.
    pub start_us: u64,
    /// When the request ended. After an unknown outcome this is not before its deadline.
    pub end_us: u64,
    /// How it ended.
    pub end: End,
}

impl Request {
    fn is_plain(&self) -> bool {
        matches!(self.call, Call::GetCounter | Call::GetString)
    }
}

/// Judges the requests of one slot by the final list. If faults have overlapped, a plain read may miss a write that was not
/// acknowledged, although its deadline has passed.
pub fn check(requests: &[Request], order: &[u64], is_one_fault: bool) -> Result<(), String> {
    let mut counted = Vec::new();
    for request in requests {
        counted.extend(count_of(request, order)?.map(|count| (request, count)));
    }
    for &(later, count) in &counted {
        let seen = count - usize::from(later.call == Call::Write);
        // `docs/guarantees.md` says: "A request that failed or got no reply can still take effect"
        let is_excused =
            |earlier: &Request| !is_one_fault && later.is_plain() && earlier.end == End::Unknown;
        let missed = counted.iter().find(|(earlier, count)| {
            earlier.end_us < later.start_us && *count > seen && !is_excused(earlier)
        });
        if let Some((earlier, count)) = missed {
            return Err(format!("{later:?} follows {seen} writes, but {earlier:?} had {count}"));
        }
    }
    Ok(())
}

/// The number of writes up to and including a request, unless it has had no effect and no reply.
fn count_of(request: &Request, order: &[u64]) -> Result<Option<usize>, String> {
    let places: Vec<usize> =
        (1..).zip(order).filter(|it| *it.1 == request.id).map(|it| it.0).collect();
    match (&request.end, &places[..]) {
        (_, [_, _, ..]) => Err(format!("{request:?} has run twice")),
        (End::Refused, [_]) => Err(format!("{request:?} has taken effect")),
        (End::Refused | End::Unknown, _) => Ok(places.first().copied()),
        (End::Saw(counts), _) if counts.iter().any(|count| *count != counts[0]) => {
            Err(format!("{request:?} has seen a part of a step"))
        }
        (End::Saw(counts), _) if request.call == Call::Write && places != counts[..1] => {
            Err(format!("{request:?} is at {places:?} in the end"))
        }
        (End::Saw(counts), _) if counts[0] > order.len() => {
            Err(format!("{request:?} has seen a write that is gone"))
        }
        (End::Saw(counts), _) => Ok(Some(counts[0])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges requests that follow each other. Their ids count from 1.
    fn is_right(requests: &[(Call, End)], order: &[u64]) -> bool {
        let numbered = (1..).zip(requests.iter().cloned());
        let request = |(id, (call, end))| Request {
            id,
            node: 0,
            call,
            start_us: 2 * id,
            end_us: 2 * id + 1,
            end,
        };
        check(&numbered.map(request).collect::<Vec<_>>(), order, true).is_ok()
    }

    fn saw(count: usize) -> End {
        End::Saw(vec![count; 3])
    }

    #[test]
    fn a_failed_write_comes_before_later_requests_or_never() {
        let after_failure = |count, order| {
            is_right(&[(Call::Write, End::Unknown), (Call::Write, saw(count))], order)
        };
        assert!(after_failure(1, &[2]) && after_failure(2, &[1, 2]));
        assert!(!after_failure(1, &[2, 1]));
        assert!(!is_right(&[(Call::Write, End::Unknown), (Call::GetString, saw(0))], &[1]));
    }

    #[test]
    fn a_write_takes_effect_whole_and_once() {
        assert!(!is_right(&[(Call::Write, saw(1))], &[1, 1]));
        assert!(!is_right(&[(Call::Write, saw(1))], &[]));
        assert!(!is_right(&[(Call::Write, End::Refused)], &[1]));
        assert!(!is_right(
            &[(Call::Write, End::Unknown), (Call::Audit, End::Saw(vec![1, 0, 1]))],
            &[1]
        ));
    }
}
