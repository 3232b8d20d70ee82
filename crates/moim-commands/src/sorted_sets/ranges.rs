//! Commands that read, count, store or remove a range of a sorted set.

use super::bounds::{Bounds, By};
use super::{Member, Order, read, remove, reply_of, store};
use crate::{Arguments, Keys, Reply, syntax_error};

/// The options of `ZRANGE`. The older commands fix some of them by their names, and reject those as arguments.
#[derive(Clone, Copy, Debug, Default)]
struct Options {
    by: Option<By>,
    order: Option<Order>,
    with_scores: bool,
    /// Whether the command stores the members.
    is_stored: bool,
    /// The offset and the count of `LIMIT`.
    limit: Option<(i64, i64)>,
}

impl Options {
    fn fixed(by: By, order: Order) -> Self {
        Self { by: Some(by), order: Some(order), ..Self::default() }
    }

    /// Adds the options that follow `key min max`.
    fn parse(mut self, arguments: Arguments<'_>, allows_scores: bool) -> Result<Self, Reply> {
        let mut at = 4;
        while at < arguments.len() {
            if allows_scores && arguments.is(at, "WITHSCORES") {
                self.with_scores = true;
            } else if arguments.is(at, "LIMIT") && at + 2 < arguments.len() {
                self.limit = Some((arguments.integer(at + 1)?, arguments.integer(at + 2)?));
                at += 2;
            } else if self.order.is_none() && arguments.is(at, "REV") {
                self.order = Some(Order::Descending);
            } else if self.by.is_none() && arguments.is(at, "BYLEX") {
                self.by = Some(By::Name);
            } else if self.by.is_none() && arguments.is(at, "BYSCORE") {
                self.by = Some(By::Score);
            } else {
                return Err(syntax_error());
            }
            at += 1;
        }
        // With ranks, Redis ignores a `LIMIT` whose count is -1.
        if self.by.is_none_or(|by| by == By::Rank)
            && self.limit.take().is_some_and(|(_, count)| count != -1)
        {
            return Err(Reply::error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if self.with_scores && self.by == Some(By::Name) {
            return Err(Reply::error(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        Ok(self)
    }

    /// The members that `key min max` and these options select.
    fn select(self, keys: &mut Keys, arguments: Arguments<'_>) -> Result<Vec<Member>, Reply> {
        let order = self.order.unwrap_or(Order::Ascending);
        let bounds = Bounds::parse(arguments, 2, self.by.unwrap_or(By::Rank), order)?;
        let set = keys.sorted_set(arguments.get(1))?;
        // A negative offset skips all members, and a negative count takes all.
        let limit: [i64; 2] = self.limit.unwrap_or((0, -1)).into();
        let [skipped, count] = limit.map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        let ranks = order.window(bounds.ranks(&set), skipped, count);
        if self.is_stored {
            keys.check_written_elements(ranks.len() as u64)?;
        }
        read(keys, &set, ranks, order)
    }
}

fn range(keys: &mut Keys, arguments: Arguments<'_>, fixed: Options) -> Result<Reply, Reply> {
    let options = fixed.parse(arguments, true)?;
    Ok(reply_of(options.select(keys, arguments)?, options.with_scores))
}

pub(super) fn zrange(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    range(keys, arguments, Options::default())
}

pub(super) fn zrevrange(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    range(keys, arguments, Options::fixed(By::Rank, Order::Descending))
}

pub(super) fn zrangebyscore(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    range(keys, arguments, Options::fixed(By::Score, Order::Ascending))
}

pub(super) fn zrevrangebyscore(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    range(keys, arguments, Options::fixed(By::Score, Order::Descending))
}

pub(super) fn zrangebylex(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    range(keys, arguments, Options::fixed(By::Name, Order::Ascending))
}

pub(super) fn zrevrangebylex(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    range(keys, arguments, Options::fixed(By::Name, Order::Descending))
}

pub(super) fn zrangestore(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    // After the destination, the arguments are those of `ZRANGE`.
    let source = arguments.tail(1);
    let options = Options { is_stored: true, ..Options::default() };
    let members = options.parse(source, false)?.select(keys, source)?;
    store(keys, arguments.get(1), members)
}

pub(super) fn zcount(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    count(keys, arguments, By::Score)
}

pub(super) fn zlexcount(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    count(keys, arguments, By::Name)
}

fn count(keys: &mut Keys, arguments: Arguments<'_>, by: By) -> Result<Reply, Reply> {
    let bounds = Bounds::parse(arguments, 2, by, Order::Ascending)?;
    Ok(Reply::count(bounds.ranks(&keys.sorted_set(arguments.get(1))?).len()))
}

pub(super) fn zremrangebyrank(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    remove_range(keys, arguments, By::Rank)
}

pub(super) fn zremrangebyscore(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    remove_range(keys, arguments, By::Score)
}

pub(super) fn zremrangebylex(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    remove_range(keys, arguments, By::Name)
}

fn remove_range(keys: &mut Keys, arguments: Arguments<'_>, by: By) -> Result<Reply, Reply> {
    let (key, bounds) = (arguments.get(1), Bounds::parse(arguments, 2, by, Order::Ascending)?);
    let set = keys.sorted_set(key)?;
    let ranks = bounds.ranks(&set);
    let count = ranks.len();
    remove(keys, key, set, ranks)?;
    Ok(Reply::count(count))
}
