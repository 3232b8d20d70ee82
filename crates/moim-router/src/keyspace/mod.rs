//! Commands about all keys, such as `SCAN` and `KEYS`. They page through the partitions, a limited number at a time.
//!
//! A cursor consists of a partition and a hash, so the server keeps no state between two calls of `SCAN`, and any node
//! can continue a scan. A key that exists during the whole scan is listed at least once, even if partitions move.
//!
//! On the cluster port these commands cover only the partitions that this node leads, so that a client can add up the
//! results of all nodes.

pub mod counts;

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::rc::Rc;

use bytes::Bytes;
use moim_commands::glob::{Glob, PATTERN_BYTES_MAX};
use moim_commands::program::reply_too_large;
use moim_commands::{KeyType, Protocol, Reply, syntax_error};
use moim_core::ring::{Partition, Slot};
use moim_protocol::api::{Action, KeysPage};
use moim_protocol::{Outcome, Request};

use crate::answer::mismatch;
use crate::{Call, Connection, Decided, LocalFuture, LocalNode, Route, Router, failure};

/// The number of partitions that are listed concurrently.
const PARTITIONS_AT_ONCE: usize = 64;

/// The most pages that one `SCAN` reads. This limits its latency in a namespace with few keys.
const SCAN_PAGES_MAX: usize = 1_024;

/// After this many pages, a scan fetches the key counts so that it can skip empty partitions.
const PAGES_UNTIL_COUNTED: usize = 32;

/// The smallest page size. Deleted keys count towards the size of a page.
pub const PAGE_KEYS_MIN: u16 = 16;

/// The page size of a command that lists all keys.
const PAGE_KEYS: u16 = 1_000;

/// `SCAN` stops when its reply reaches the output limit divided by this number. The last page can exceed that size.
const SCAN_BYTES_SHARE: usize = 4;

/// The default `COUNT` of `SCAN`.
const SCAN_COUNT_DEFAULT: usize = 10;

/// Pattern matching yields to other tasks after this many steps, which take less than a millisecond.
const STEPS_AT_ONCE: usize = 1 << 18;

/// The step count is checked after this many bytes of a key. With the longest pattern, they use about all steps before a yield.
const PART_BYTES: usize = 4_096;

/// The most bytes of the header of an array.
const HEADER_BYTES_MAX: usize = 24;

/// The start of a page: a partition and a hash.
type PagePosition = (Partition, u32);

/// The partitions and the namespace that a command lists.
#[derive(Clone)]
pub struct Walk {
    /// The router that sends its requests.
    pub router: Rc<Router>,
    /// The partitions, in ascending order.
    pub partitions: Vec<Partition>,
    /// The template for page requests.
    pub template: Request,
}

impl Walk {
    /// Creates a walk over the partitions that this connection's commands cover.
    pub fn new(connection: &Connection) -> Result<Self, Reply> {
        Self::of(connection, connection.request(b"", Action::Get))
    }

    /// Like [`Self::new`], without the partitions that a consistent namespace with one slot does not use.
    pub fn narrow(connection: &Connection) -> Result<Self, Reply> {
        Self::new(connection).map(Self::without_unused_groups)
    }

    /// Listing a partition of a consistent namespace needs its majority, and may make its owners elect a leader.
    #[must_use]
    pub fn without_unused_groups(mut self) -> Self {
        let (namespace, node) = (self.template.namespace, &self.router.node);
        let slot = node.only_slot(namespace).filter(|_| node.is_consistent(namespace));
        let only = node.record(|record| Some(record?.ring.partitions().of(slot?)));
        self.partitions.retain(|partition| only.is_none_or(|only| only == *partition));
        self
    }

    /// Like [`Self::new`], with the namespace and levels of a request.
    pub(crate) fn of(connection: &Connection, template: Request) -> Result<Self, Reply> {
        let router = &connection.router;
        if !connection.client.is_on_cluster_port() {
            return Self::everywhere(router, template);
        }
        let partitions = connection.client.led_partitions()?;
        Ok(Self { router: Rc::clone(router), partitions, template })
    }

    /// Creates a walk over all partitions.
    pub(crate) fn everywhere(router: &Rc<Router>, template: Request) -> Result<Self, Reply> {
        let node = &router.node;
        let partitions =
            node.record(|record| record.map(|record| record.ring.partitions().all().collect()));
        let partitions = partitions.ok_or_else(|| failure::not_ready(node))?;
        Ok(Self { router: Rc::clone(router), partitions, template })
    }

    /// The number of keys.
    pub(crate) async fn size(mut self) -> Result<u64, Reply> {
        let mut count = self.take_counted().await;
        let add = async |keys: Vec<Bytes>| {
            count += keys.len() as u64;
            Ok(ControlFlow::Continue(()))
        };
        self.each_page(add).await.map(|()| count)
    }

    /// The keys that match a pattern, unless a reply with them would take more than `bytes_max`.
    pub(crate) async fn list(self, pattern: &[u8], bytes_max: usize) -> Result<Vec<Bytes>, Reply> {
        let mut listed = Vec::new();
        // A listed key shares the memory of its whole page, so it is copied.
        let collect = |key: Bytes| listed.push(Bytes::copy_from_slice(&key));
        self.each_match(pattern, bytes_max, collect).await.map(|()| listed)
    }

    async fn each_match(
        mut self,
        pattern: &[u8],
        bytes_max: usize,
        mut visit: impl FnMut(Bytes),
    ) -> Result<(), Reply> {
        let (mut sieve, mut bytes) = (Sieve::of(pattern, self.node())?, 0);
        let collect = async |keys: Vec<Bytes>| {
            for key in sieve.pick(keys).await {
                bytes += size_of::<Reply>() + key.len();
                visit(key);
            }
            if bytes > bytes_max {
                Err(reply_too_large(bytes_max))
            } else {
                Ok(ControlFlow::Continue(()))
            }
        };
        self.pass_over_empty().await;
        self.each_page(collect).await
    }

    fn node(&self) -> &LocalNode {
        &self.router.node
    }

    fn request(&self, partition: Partition, from_hash: u32, limit: u16) -> Request {
        Request { action: Action::Keys { partition, from_hash, limit }, ..self.template.clone() }
    }

    /// Reads one page of each of these partitions, and returns the pages in the same order.
    async fn pages(&self, wanted: &[PagePosition], limit: u16) -> Result<Vec<KeysPage>, Reply> {
        let requests =
            wanted.iter().map(|(partition, from)| self.request(*partition, *from, limit));
        let outcomes = self.node().all(requests.collect()).await;
        outcomes.into_iter().map(|outcome| self.page(outcome)).collect()
    }

    fn page(&self, outcome: Outcome) -> Result<KeysPage, Reply> {
        match outcome {
            Outcome::Keys(page) => Ok(page),
            Outcome::Failed(failure) => {
                Err(failure::reply(&failure, self.template.namespace, self.node()))
            }
            _ => Err(mismatch()),
        }
    }

    /// Visits all pages of all partitions. `visit` may stop the walk.
    pub(crate) async fn each_page(
        &self,
        visit: impl AsyncFnMut(Vec<Bytes>) -> Result<ControlFlow<()>, Reply>,
    ) -> Result<(), Reply> {
        self.resume(&mut self.start(), visit).await
    }

    /// The position of a walk that has not begun.
    pub fn start(&self) -> Position {
        Position {
            open: self.partitions.iter().map(|partition| (*partition, 0)).collect(),
            pages: 0,
        }
    }

    /// Visits the pages from a position on. After a failure, the position is at the page that has failed.
    pub async fn resume(
        &self,
        position: &mut Position,
        mut visit: impl AsyncFnMut(Vec<Bytes>) -> Result<ControlFlow<()>, Reply>,
    ) -> Result<(), Reply> {
        while !position.open.is_empty() {
            let wanted: Vec<_> = position.open.iter().copied().take(PARTITIONS_AT_ONCE).collect();
            let pages = self.pages(&wanted, PAGE_KEYS).await?;
            for ((partition, _), page) in wanted.into_iter().zip(pages) {
                if !page.keys.is_empty() && visit(page.keys).await?.is_break() {
                    return Ok(());
                }
                position.open.pop_front();
                position.open.extend(page.next_hash.map(|next_hash| (partition, next_hash)));
                position.pages += 1;
            }
        }
        Ok(())
    }
}

/// The progress of a walk.
pub struct Position {
    /// The next page of each partition that is not finished.
    open: VecDeque<PagePosition>,
    /// The number of pages that are finished.
    pub pages: u64,
}

/// Selects the keys that match a pattern. Matching can be slow, so it yields to other tasks regularly.
struct Sieve {
    node: LocalNode,
    pattern: Glob,
    /// Steps since the last pause.
    steps: usize,
}

impl Sieve {
    /// Creates a filter for the pattern at this argument index.
    fn new(call: &Call<'_>, index: usize) -> Result<Self, Reply> {
        Self::of(call.get(index), &call.router().node)
    }

    fn of(pattern: &[u8], node: &LocalNode) -> Result<Self, Reply> {
        let limit = PATTERN_BYTES_MAX;
        if pattern.len() > limit {
            let text = format!("ERR pattern of {} bytes, the limit is {limit}", pattern.len());
            return Err(Reply::error(text));
        }
        Ok(Self { node: node.clone(), pattern: Glob::new(pattern), steps: 0 })
    }

    async fn pick(&mut self, keys: Vec<Bytes>) -> Vec<Bytes> {
        let mut picked = Vec::new();
        for key in keys {
            if self.matches(&key).await {
                picked.push(key);
            }
        }
        picked
    }

    async fn matches(&mut self, key: &[u8]) -> bool {
        self.pattern.begin();
        for part in key.chunks(PART_BYTES) {
            if self.steps >= STEPS_AT_ONCE {
                self.steps = 0;
                self.node.yield_now().await;
            }
            self.steps += self.pattern.steps(part.len());
            if !self.pattern.read(part) {
                break;
            }
        }
        self.pattern.ends()
    }
}

pub(crate) fn keys(call: &Call<'_>) -> Decided {
    let (pattern, walk) = (call.get(1).to_vec(), Walk::narrow(call.connection)?);
    let bytes_max = call.router().settings.output_bytes_max;
    Ok(Route::Task(Box::pin(async move {
        // The keys are encoded as they arrive, after some room for the header. They have the same bytes in both protocols.
        let (mut encoded, mut count) = (vec![0; HEADER_BYTES_MAX], 0);
        let encode = |key| {
            Reply::Bulk(key).encode(Protocol::Resp2, &mut encoded);
            count += 1;
        };
        if let Err(error) = walk.each_match(&pattern, bytes_max, encode).await {
            return error;
        }
        let mut header = Vec::new();
        Reply::put_array_header(&mut header, count);
        let start = HEADER_BYTES_MAX - header.len();
        encoded[start..HEADER_BYTES_MAX].copy_from_slice(&header);
        Reply::Encoded(Bytes::from(encoded).slice(start..).into())
    })))
}

pub(crate) fn dbsize(call: &Call<'_>) -> Decided {
    let walk = Walk::narrow(call.connection)?;
    Ok(Route::Task(Box::pin(
        async move { walk.size().await.map_or_else(|error| error, Reply::count) },
    )))
}

/// The options after the cursor of `SCAN`.
struct ScanOptions {
    sieve: Option<Sieve>,
    count: usize,
    /// The name of the only type to return.
    type_name: Option<Bytes>,
    /// The only slot that `CLUSTERSCAN` lists.
    slot: Option<Slot>,
}

pub(crate) fn scan(call: &Call<'_>) -> Decided {
    let cursor = cursor(call.get(1)).ok_or_else(|| Reply::error("ERR invalid cursor"))?;
    Ok(scan_page(cursor, scan_options(call)?, Walk::narrow(call.connection)?))
}

/// Valkey's `CLUSTERSCAN`, which covers all partitions on either port. Any node can continue it, so it never redirects.
pub fn cluster_scan(call: &Call<'_>) -> Decided {
    let cursor = cursor(call.get(1)).ok_or_else(|| Reply::error("ERR Invalid cursor"))?;
    let options = scan_options(call)?;
    let template = call.connection.request(b"", Action::Get);
    let mut walk = Walk::everywhere(&call.connection.router, template)?.without_unused_groups();
    let only = walk.node().record(|record| Some(record?.ring.partitions().of(options.slot?)));
    walk.partitions.retain(|partition| only.is_none_or(|only| only == *partition));
    Ok(scan_page(cursor, options, walk))
}

fn scan_page(cursor: u64, mut options: ScanOptions, walk: Walk) -> Route {
    Route::Task(Box::pin(async move {
        let (next, mut keys) = match walk.scan(cursor, options.count).await {
            Err(error) => return error,
            Ok(found) => found,
        };
        if let Some(slot) = options.slot {
            let only_slot = walk.node().only_slot(walk.template.namespace);
            keys.retain(|key| only_slot.unwrap_or_else(|| Slot::of_key(key)) == slot);
        }
        if let Some(sieve) = &mut options.sieve {
            keys = sieve.pick(keys).await;
        }
        match options.type_name.map(|name| KeyType::named(&name)) {
            None => {}
            Some(None) => keys.clear(),
            Some(Some(only)) => match walk.of_type(keys, only).await {
                Ok(picked) => keys = picked,
                Err(error) => return error,
            },
        }
        let keys = keys.into_iter().map(Reply::Bulk).collect();
        Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(keys)])
    }))
}

/// Parses a cursor with the rules of `strtoul`, as Redis up to 7.2 does. An empty cursor is 0. Signs and leading zeros are
/// allowed.
fn cursor(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?;
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if text.is_empty() {
        return Some(0);
    }
    let number = digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse::<u64>())?;
    number.ok().map(|number| if negative { number.wrapping_neg() } else { number })
}

fn scan_options(call: &Call<'_>) -> Result<ScanOptions, Reply> {
    let mut options =
        ScanOptions { sieve: None, count: SCAN_COUNT_DEFAULT, type_name: None, slot: None };
    let mut pattern = None;
    for at in (2..call.len()).step_by(2) {
        if at + 1 == call.len() {
            return Err(syntax_error());
        } else if call.is(at, "COUNT") {
            let count = call.integer(at + 1)?;
            options.count =
                usize::try_from(count).ok().filter(|count| *count > 0).ok_or_else(syntax_error)?;
        } else if call.is(at, "MATCH") {
            pattern = Some(at + 1);
        } else if call.is(at, "SLOT") && call.command.name == "clusterscan" {
            let slot = u16::try_from(call.integer(at + 1)?).ok().and_then(Slot::new);
            options.slot =
                Some(slot.ok_or_else(|| Reply::error("ERR Invalid or out of range slot"))?);
        } else if call.is(at, "TYPE") {
            options.type_name = Some(call.arguments.bytes(at + 1));
        } else {
            return Err(syntax_error());
        }
    }
    options.sieve = pattern.map(|at| Sieve::new(call, at)).transpose()?;
    Ok(options)
}

/// The partition and hash of a cursor.
fn split_cursor(cursor: u64) -> (u64, u32) {
    (cursor >> 32, u32::try_from(cursor & u64::from(u32::MAX)).unwrap_or(0))
}

impl Walk {
    /// The keys whose values have this type. A listing does not contain types, so each key is read.
    pub(crate) async fn of_type(
        &self,
        keys: Vec<Bytes>,
        only: KeyType,
    ) -> Result<Vec<Bytes>, Reply> {
        let peek =
            |key: &Bytes| Request { key: key.clone(), action: Action::Peek, ..self.template };
        let (reads, mut keys) = (keys.iter().map(peek).collect(), keys.into_iter());
        let mut picked = Vec::new();
        let pick = |outcome| match outcome {
            Outcome::Found(found) => {
                let is_wanted = found.key_type() == Some(only);
                picked.extend(keys.next().filter(|_| is_wanted));
                Ok(())
            }
            Outcome::Failed(failure) => {
                Err(failure::reply(&failure, self.template.namespace, self.node()))
            }
            _ => Err(mismatch()),
        };
        self.node().for_each(reads, pick).await.map(|()| picked)
    }

    /// Returns the next cursor, and the keys from this cursor on.
    async fn scan(&self, cursor: u64, count: usize) -> Result<(u64, Vec<Bytes>), Reply> {
        // A script scans in another order, so only a new start misses no key.
        let cursor = if moim_commands::SCRIPT_CURSORS.contains(&cursor) { 0 } else { cursor };
        let (number, hash) = split_cursor(cursor);
        let number_of = |partition: Partition| u64::from(partition.get());
        // The scan skips a partition that this node no longer leads. The new leader lists its keys.
        let ahead = self.partitions.iter().filter(|partition| number_of(**partition) >= number);
        let from = |partition| (partition, if number_of(partition) == number { hash } else { 0 });
        let mut open: VecDeque<PagePosition> = ahead.copied().map(from).collect();
        let keys = self.gather(&mut open, count, SCAN_PAGES_MAX).await?;
        let next = open
            .front()
            .map_or(0, |(partition, hash)| number_of(*partition) << 32 | u64::from(*hash));
        Ok((next, keys))
    }

    /// Reads keys from the `open` positions. It stops when it has `count` keys, has read `pages_max` pages, or has filled the
    /// reply. The unread positions stay in `open`, in order.
    pub fn gather<'a>(
        &'a self,
        open: &'a mut VecDeque<PagePosition>,
        count: usize,
        mut pages_max: usize,
    ) -> LocalFuture<'a, Result<Vec<Bytes>, Reply>> {
        Box::pin(async move {
            let bytes_max = self.router.settings.output_bytes_max / SCAN_BYTES_SHARE;
            let (mut keys, mut bytes, mut seen, mut at_once) = (Vec::new(), 0, 0, 1);
            let enough = |keys: usize, bytes: usize| keys >= count || bytes > bytes_max;
            let mut counted = false;
            let mut limit_min = PAGE_KEYS_MIN;
            while !enough(keys.len(), bytes) && seen < pages_max && !open.is_empty() {
                if !counted && seen >= PAGES_UNTIL_COUNTED {
                    counted = true;
                    if let Some(counts) = self.own_counts().await {
                        open.retain(|(partition, _)| counts.contains_key(partition));
                        // Only partitions with keys remain after this.
                        pages_max = usize::MAX;
                        continue;
                    }
                }
                let window: Vec<PagePosition> = open.drain(..open.len().min(at_once)).collect();
                seen += window.len();
                // Ask for one extra key, because the last key of a full page is left for the next page.
                let missing = u16::try_from(count - keys.len()).unwrap_or(u16::MAX);
                let limit = missing.saturating_add(1).clamp(limit_min, PAGE_KEYS);
                let pages = self.pages(&window, limit).await?;
                let mut has_only_dead_keys = false;
                let mut left = window.into_iter().zip(pages);
                while let Some(((partition, _), page)) = left.next() {
                    has_only_dead_keys = page.keys.is_empty() && page.next_hash.is_some();
                    bytes +=
                        page.keys.iter().map(|key| size_of::<Reply>() + key.len()).sum::<usize>();
                    keys.extend(page.keys);
                    let next = page.next_hash.map(|hash| (partition, hash));
                    if next.is_some() || enough(keys.len(), bytes) {
                        let later: Vec<PagePosition> = left.map(|(place, _)| place).collect();
                        next.into_iter()
                            .chain(later)
                            .rev()
                            .for_each(|place| open.push_front(place));
                        break;
                    }
                }
                if has_only_dead_keys {
                    // More dead keys probably follow, so pages of later partitions would be wasted.
                    limit_min = (2 * limit).min(PAGE_KEYS);
                    at_once = 1;
                    continue;
                }
                // Ask for at most one page of keys in total. If the first partition has more, the others must be read again.
                let missing = count.saturating_sub(keys.len()).min(PAGE_KEYS.into());
                at_once = next_window(at_once, missing, keys.len(), seen);
            }
            Ok(keys)
        })
    }
}

/// Estimates from the keys found so far how many partitions to ask next. The number doubles while no key was found.
fn next_window(at_once: usize, missing: usize, found: usize, seen: usize) -> usize {
    let guess = if found == 0 { 2 * at_once } else { (missing * seen).div_ceil(found) };
    guess.clamp(1, PARTITIONS_AT_ONCE)
}

/// Returns up to `limit` keys of one slot, for `CLUSTER COUNTKEYSINSLOT` and `GETKEYSINSLOT`.
pub fn keys_of_slot(
    walk: Walk,
    slot: u16,
    limit: usize,
) -> LocalFuture<'static, Result<Vec<Bytes>, Reply>> {
    Box::pin(async move {
        let mut found = Vec::new();
        let only_slot = walk.node().only_slot(walk.template.namespace);
        let in_slot = |key: &Bytes| only_slot.unwrap_or_else(|| Slot::of_key(key)).get() == slot;
        walk.each_page(async |keys| {
            found.extend(keys.into_iter().filter(in_slot));
            Ok(if found.len() >= limit {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        })
        .await?;
        found.truncate(limit);
        Ok(found)
    })
}
