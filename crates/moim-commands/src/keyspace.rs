//! Commands without keys, as scripts and transactions run them: listings of the namespace, `PING`, `ECHO` and `TIME`.
//!
//! Only the client's node can list a namespace, because that takes requests to the whole cluster. A program that needs
//! a listing is undone and sent again with it. The listing is then corrected by the keys that the program has seen or
//! written. The client's node holds the other clients meanwhile, so the listing is exact.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::hidden::is_hidden;

use crate::behaviour::Events;
use crate::glob::{Glob, PATTERN_BYTES_MAX, literal_prefix};
use crate::program::{Answers, Need};
use crate::scan_order::{Extent, FULL_PAGE_KEYS, PAGE_KEYS_DEFAULT, ScanOrder};
use crate::table::{Command, Function};
use crate::{Arguments, KeyType, Keys, Refusal, Reply, syntax_error, wrong_arity};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "keys" 2 [READONLY DANGEROUS] (0 0 0) {ALL_SHARDS ANY_ORDER} Generic "1.0.0" keys, "Lists the keys that match a pattern.";
    "scan" -2 [READONLY] (0 0 0) {VARIES SPECIAL_REQUEST} Generic "2.8.0" scan, "Lists keys, a page at a time.";
    "dbsize" 1 [READONLY FAST ON_KEYSPACE] (0 0 0) {ALL_SHARDS AGG_SUM} Server "1.0.0" dbsize, "Counts the keys of the namespace.";
    "randomkey" 1 [READONLY] (0 0 0) {ALL_SHARDS VARIES} Generic "1.0.0" randomkey, "Returns a random key.";
    "flushdb" -1 [WRITE DANGEROUS ON_KEYSPACE] (0 0 0) {ALL_SHARDS ALL_SUCCEEDED} Server "1.0.0" flushdb, "Deletes all keys of the namespace.",
        events: Events::Silent;
    "ping" -1 [FAST] (0 0 0) {ALL_SHARDS ALL_SUCCEEDED} Connection "1.0.0" ping, "Returns PONG, or its argument.";
    "echo" 2 [LOADING STALE FAST] (0 0 0) Connection "1.0.0" echo, "Returns its argument.";
    "time" 1 [LOADING STALE FAST] (0 0 0) {VARIES} Server "2.6.0" time, "Returns the time of this node.";
};

/// Listings of the namespace, which the client's node collects shortly before a program runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listings {
    /// The number of keys.
    pub count: Option<u64>,
    /// Queries, each with the keys that match it.
    pub patterns: Vec<(KeyQuery, Arc<[Bytes]>)>,
    /// The listings for a script's `SCAN`, one for each query. It is `None` without a script.
    pub scans: Option<Vec<ScanListing>>,
    /// The answers for scripts, or `None` if the program has no script.
    pub answers: Option<Arc<Answers>>,
    /// The listed keys that may expire before the program runs.
    pub deadlines: Deadlines,
}

/// Keys with their deadlines, in Unix milliseconds.
pub type Deadlines = Arc<[(Bytes, u64)]>;

/// The keys that match a query within a part of the order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanListing {
    /// The query.
    pub query: KeyQuery,
    /// The part of the order.
    pub extent: Extent,
    /// The matches.
    pub keys: Arc<[Bytes]>,
}

/// The keys that a listing contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyQuery {
    /// The pattern that their names match.
    pub pattern: Bytes,
    /// The type of their values, or `None` for all types.
    pub only: Option<KeyType>,
}

impl KeyQuery {
    /// The query of `KEYS *`.
    pub const ALL: Self = Self { pattern: Bytes::from_static(b"*"), only: None };

    /// The query of `FLUSHDB`. It differs from that of `KEYS *`, which covers only one node on the cluster port.
    pub const FLUSH: Self = Self { pattern: Bytes::from_static(b"****************"), only: None };

    /// The pattern that selects its keys. As in Redis, only a single star matches the empty name.
    pub fn glob(&self) -> &[u8] {
        if *self == Self::FLUSH { b"*" } else { &self.pattern }
    }
}

impl Listings {
    /// The keys that `FLUSHDB` deletes, once they are listed.
    pub fn flushed(&self) -> Option<&Arc<[Bytes]>> {
        self.patterns.iter().find(|it| it.0 == KeyQuery::FLUSH).map(|it| &it.1)
    }

    /// Forgets the listed keys and their count, so that the program asks for them again.
    pub fn clear(&mut self) {
        (self.count, self.deadlines) = Default::default();
        self.patterns.clear();
        self.scans.iter_mut().for_each(Vec::clear);
    }

    /// Whether no keys were listed or counted.
    pub fn is_empty(&self) -> bool {
        self.count.is_none() && self.key_lists().next().is_none()
    }

    /// The keys of each listing.
    pub fn key_lists(&self) -> impl Iterator<Item = &[Bytes]> {
        let scans = self.scans.iter().flatten().map(|it| &*it.keys);
        self.patterns.iter().map(|(_, keys)| &**keys).chain(scans)
    }
}

type Answer = Result<Reply, Reply>;

fn listings(keys: &mut Keys) -> Result<Listings, Reply> {
    keys.listings().ok_or_else(|| {
        keys.refuse_with(
            "ERR commands that list or count keys are not allowed from script until the node that the client is \
             connected to has been upgraded; nothing was changed",
        )
    })
}

fn query_of(keys: &mut Keys, pattern: &[u8], only: Option<KeyType>) -> Result<KeyQuery, Reply> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(keys.refuse_with(format!("ERR the pattern exceeds {PATTERN_BYTES_MAX} bytes")));
    }
    Ok(KeyQuery { pattern: Bytes::copy_from_slice(pattern), only })
}

fn matching(keys: &mut Keys, pattern: &[u8]) -> Result<Vec<Bytes>, Reply> {
    let query = query_of(keys, pattern, None)?;
    all_matches(keys, &query)
}

fn all_matches(keys: &mut Keys, query: &KeyQuery) -> Result<Vec<Bytes>, Reply> {
    let listings = listings(keys)?;
    if let Some((_, listed)) = listings.patterns.iter().find(|(known, _)| known == query) {
        return corrected(keys, query, listed);
    }
    match within_prefix(keys, query, &listings)? {
        Some(found) => Ok(found),
        None => Err(keys.refuse(Refusal::Needs(Need::Listing(query.clone())))),
    }
}

/// Finds the matches in a listing of all keys with their prefix, if the program has one.
fn within_prefix(
    keys: &mut Keys,
    query: &KeyQuery,
    listings: &Listings,
) -> Result<Option<Vec<Bytes>>, Reply> {
    let prefix = literal_prefix(&query.pattern);
    let covers = |known: &KeyQuery| {
        let start = known.pattern.strip_suffix(b"*");
        known.only == query.only && start.is_some_and(|it| prefix.starts_with(it))
    };
    let Some((_, listed)) = listings.patterns.iter().find(|it| covers(&it.0)) else {
        return Ok(None);
    };
    let mut glob = Glob::new(&query.pattern);
    let mut found: Vec<_> = listed.iter().filter(|key| key.starts_with(prefix)).collect();
    keys.spend(
        (5 * listed.len() + found.iter().map(|key| glob.steps(key.len())).sum::<usize>()) as u64,
    )?;
    found.retain(|key| glob.matches(key));
    corrected(keys, query, &found.into_iter().cloned().collect::<Vec<_>>()).map(Some)
}

/// Corrects a listing by the keys that have expired, and by those that the program has seen or written.
fn corrected(keys: &mut Keys, query: &KeyQuery, listed: &[Bytes]) -> Result<Vec<Bytes>, Reply> {
    let (mut glob, only) = (Glob::new(query.glob()), query.only);
    let prefix = literal_prefix(&query.pattern);
    let steps_of =
        |key: &Bytes| if key.starts_with(prefix) { 100 + glob.steps(key.len()) } else { 10 };
    let steps: usize = keys.known().map(|(key, _)| steps_of(key)).sum();
    let deadlines = listings(keys)?.deadlines;
    keys.spend((steps + 100 * listed.len() + deadlines.len()) as u64)?;
    let mut exists: BTreeMap<&Bytes, bool> = listed.iter().map(|key| (key, true)).collect();
    exists.extend(deadlines.iter().filter(|it| it.1 <= keys.now_ms()).map(|it| (&it.0, false)));
    let is_wanted = |kind: Option<KeyType>| kind.is_some() && (only.is_none() || kind == only);
    let known = keys
        .known()
        .filter(|(key, _)| key.starts_with(prefix) && !is_hidden(key) && glob.matches(key));
    exists.extend(known.map(|(key, kind)| (key, is_wanted(kind))));
    let found = exists.into_iter().filter(|(_, exists)| *exists);
    Ok(found.map(|(key, _)| key.clone()).collect())
}

fn array(found: Vec<Bytes>) -> Reply {
    Reply::Array(found.into_iter().map(Reply::Bulk).collect())
}

fn keys(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    matching(keys, arguments.get(1)).map(array)
}

fn scan(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let cursor =
        std::str::from_utf8(arguments.get(1)).ok().and_then(|text| text.parse::<i128>().ok());
    let cursor = cursor.ok_or_else(|| Reply::error("ERR invalid cursor"))?;
    let mut count = PAGE_KEYS_DEFAULT;
    let (mut pattern, mut type_name) = (b"*".as_slice(), None);
    for at in (2..arguments.len()).step_by(2) {
        if at + 1 == arguments.len() {
            return Err(syntax_error());
        } else if arguments.is(at, "MATCH") {
            pattern = arguments.get(at + 1);
        } else if arguments.is(at, "TYPE") {
            type_name = Some(arguments.get(at + 1));
        } else if arguments.is(at, "COUNT") {
            let wanted = usize::try_from(arguments.integer(at + 1)?).ok();
            count = wanted.filter(|it| *it > 0).ok_or_else(syntax_error)?;
        } else {
            return Err(syntax_error());
        }
    }
    let (next, found) = match type_name.map(KeyType::named) {
        Some(None) => (0, Vec::new()),
        only => {
            let query = query_of(keys, pattern, only.flatten())?;
            match keys.answers() {
                Some(_) => scan_page(keys, query, cursor, count)?,
                // The client of a transaction without scripts may not expect a cursor.
                None => (0, all_matches(keys, &query)?),
            }
        }
    };
    Ok(Reply::Array(vec![Reply::text(next.to_string()), array(found)]))
}

/// Returns the next cursor and a page. A run sorts the matches once for each scan.
fn scan_page(
    keys: &mut Keys,
    query: KeyQuery,
    cursor: i128,
    count: usize,
) -> Result<(u64, Vec<Bytes>), Reply> {
    let listings = listings(keys)?;
    let scans = listings.scans.as_deref().unwrap_or_default();
    let cursor = u64::try_from(cursor).unwrap_or(0);
    let ask = |keys: &mut Keys, query| {
        let count = (count.max(FULL_PAGE_KEYS) as u64).saturating_add(1);
        keys.refuse(Refusal::Needs(Need::Scan { query, cursor, count }))
    };
    let begun = keys.scans().extract_if(.., |it| it.query == query).next();
    let order = match begun {
        Some(order) if cursor != 0 => order,
        _ if let Some(listing) = scans.iter().find(|it| it.query == query) => {
            let found = corrected(keys, &query, &listing.keys)?;
            ScanOrder::new(query, listing.extent, found)
        }
        _ => {
            let Some((other, found)) = scans.first().zip(within_prefix(keys, &query, &listings)?)
            else {
                return Err(ask(keys, query));
            };
            ScanOrder::new(query, Extent { from: 0, next: 0, ..other.extent }, found)
        }
    };
    let Some((next, mut page)) = order.page(cursor, count) else {
        return Err(ask(keys, order.query));
    };
    keys.spend(100 * page.len() as u64)?;
    page.retain(|key| keys.may_have(key, order.query.only));
    keys.scans().push(order);
    Ok((next, page))
}

fn dbsize(keys: &mut Keys, _arguments: Arguments<'_>) -> Answer {
    let listings = listings(keys)?;
    if listings.patterns.iter().any(|it| it.0 == KeyQuery::ALL) {
        return all_matches(keys, &KeyQuery::ALL).map(|found| Reply::count(found.len()));
    }
    let Some(count) = listings.count else {
        return Err(keys.refuse(Refusal::Needs(Need::Count)));
    };
    keys.spend(100 * keys.key_count() as u64)?;
    Ok(Reply::count(count.saturating_add_signed(keys.growth())))
}

fn randomkey(keys: &mut Keys, _arguments: Arguments<'_>) -> Answer {
    let found = matching(keys, b"*")?;
    let at = keys.draw().checked_rem(found.len() as u64).and_then(|at| usize::try_from(at).ok());
    Ok(Reply::value(at.map(|at| found[at].clone())))
}

/// Checks the arguments of `FLUSHDB` or `FLUSHALL`.
pub fn check_flush(arguments: Arguments<'_>) -> Result<(), Reply> {
    match arguments.len() {
        1 => Ok(()),
        2 if arguments.is(1, "ASYNC") || arguments.is(1, "SYNC") => Ok(()),
        _ => Err(syntax_error()),
    }
}

fn flushdb(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    check_flush(arguments)?;
    let Some(listed) = listings(keys)?.flushed().cloned() else {
        return Err(keys.refuse(Refusal::Needs(Need::Listing(KeyQuery::FLUSH))));
    };
    for key in corrected(keys, &KeyQuery::FLUSH, &listed)? {
        keys.delete(&key)?;
    }
    Ok(Reply::OK)
}

fn ping(_keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    match arguments.len() {
        1 => Ok(Reply::Simple("PONG".into())),
        2 => Ok(Reply::copy(arguments.get(1))),
        _ => Err(wrong_arity("ping")),
    }
}

#[expect(clippy::unnecessary_wraps, reason = "all commands have one signature")]
fn echo(_keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::copy(arguments.get(1)))
}

#[expect(clippy::unnecessary_wraps, reason = "all commands have one signature")]
fn time(keys: &mut Keys, _arguments: Arguments<'_>) -> Answer {
    let (seconds, micros) = (keys.now_us() / 1_000_000, keys.now_us() % 1_000_000);
    Ok(Reply::Array(vec![Reply::text(seconds.to_string()), Reply::text(micros.to_string())]))
}
