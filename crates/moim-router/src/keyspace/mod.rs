//! Commands about all keys, such as `SCAN` and `KEYS`. They read the keys in pages; see [`pager`]. All except `SCAN` and a lone
//! `DBSIZE` see one [`moment`].
//!
//! A cursor consists of a partition and a hash, so the server keeps no state between two calls of `SCAN`, and any node
//! or script can continue a scan. A key that exists during the whole scan is listed at least once, even if partitions move.
//!
//! On the cluster port listings and counts cover only the partitions that this node leads, so that a client can add up the
//! results of all nodes.

pub mod counts;
pub mod flush;
pub(crate) mod lister;
pub mod moment;
pub mod pager;

use std::rc::Rc;

use bytes::Bytes;
use moim_commands::glob::{Glob, PATTERN_BYTES_MAX, literal_prefix};
use moim_commands::program::reply_too_large;
use moim_commands::{KeyOrder, KeyQuery, KeyType, Protocol, Reply, syntax_error};
use moim_core::ring::{Partition, Slot};
use moim_protocol::api::Action;
use moim_protocol::listing::KeysPage;
use moim_protocol::{Outcome, Request};

use self::moment::Moment;
use self::pager::Pager;
use crate::answer::mismatch;
use crate::generations::{REPLACEMENTS_MAX, keeps_being_replaced};
use crate::{Call, Connection, Decided, LocalFuture, LocalNode, Route, Router, failure};

/// The most pages without a live key that one `SCAN` reads. This limits its latency.
const SCAN_EMPTY_PAGES_MAX: usize = 1_024;

/// `SCAN` stops when its reply reaches the output limit divided by this number. The last page can exceed that size.
const SCAN_BYTES_SHARE: usize = 4;

/// The default `COUNT` of `SCAN`.
const SCAN_COUNT_DEFAULT: usize = 10;

/// Pattern matching yields to other tasks after this many steps, which take less than a millisecond.
const STEPS_AT_ONCE: usize = 1 << 18;

/// The step count is checked after this many bytes of a key. With the longest pattern, they use about all steps before a yield.
const PART_BYTES: usize = 4_096;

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

    /// Creates a walk over these partitions, which must ascend.
    pub fn over(connection: &Connection, partitions: Vec<Partition>) -> Self {
        let template = connection.request(b"", Action::Get);
        Self { router: Rc::clone(&connection.router), partitions, template }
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
    pub fn everywhere(router: &Rc<Router>, template: Request) -> Result<Self, Reply> {
        let node = &router.node;
        let partitions =
            node.record(|record| record.map(|record| record.ring.partitions().all().collect()));
        let partitions = partitions.ok_or_else(|| failure::not_ready(node))?;
        Ok(Self { router: Rc::clone(router), partitions, template })
    }

    /// The number of keys.
    pub(crate) async fn size(mut self) -> Result<u64, Reply> {
        let mut count = self.take_counted().await;
        let mut pager = self.pager(0);
        while pager.position().is_some() {
            count += self.next_page(&mut pager, usize::MAX).await?.keys.len() as u64;
        }
        Ok(count)
    }

    /// The keys that match a query, unless a reply with them would take more than `bytes_max`.
    pub(crate) async fn list(
        &self,
        query: &KeyQuery,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, Reply> {
        Ok(self.list_from(query, (0, usize::MAX), bytes_max).await?.1)
    }

    /// Like [`Self::list`], for the generation that is current when the listing ends.
    async fn list_at_one_moment(
        mut self,
        connection: &Connection,
        query: KeyQuery,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, Reply> {
        let named = self.template.namespace;
        for _ in 0..REPLACEMENTS_MAX {
            self.template.namespace = connection.current(named);
            let moment = Moment::begin(&self, literal_prefix(&query.pattern)).await?;
            let mut lists = [(query.clone(), self.list(&query, bytes_max).await?)];
            if let Some(mut moment) = moment {
                moment.settle(&mut lists).await?;
            }
            if self.template.namespace == connection.current(named) {
                let [(_, keys)] = lists;
                return Ok(keys);
            }
        }
        Err(keeps_being_replaced())
    }

    /// Like [`Self::list`], but begins at a cursor, and stops once it has `count` keys. Also returns the next cursor.
    pub(crate) async fn list_from(
        &self,
        query: &KeyQuery,
        (cursor, count): (u64, usize),
        bytes_max: usize,
    ) -> Result<(u64, Vec<Bytes>), Reply> {
        let mut listed = Vec::new();
        let mut sieve = Sieve::of(query.glob(), self.node())?;
        let mut pager = self.pager(cursor);
        pager.prefix = sieve.prefix.clone();
        let (mut missing, mut skipped, mut bytes) = (count, 0, 0);
        while missing > 0 && pager.position().is_some() {
            // The pages grow if few keys match.
            let page = self.next_page(&mut pager, missing.saturating_add(skipped)).await?;
            let examined = page.keys.len() + page.omitted;
            let mut keys = sieve.pick(page.keys).await;
            if query.only.is_some() {
                keys = self.existing(keys, query.only).await?.into_iter().map(|it| it.0).collect();
            }
            skipped += examined - keys.len();
            missing = missing.saturating_sub(keys.len());
            bytes += reply_bytes(&keys);
            if bytes > bytes_max {
                return Err(reply_too_large(bytes_max));
            }
            // A listed key shares the memory of its whole page, so it is copied.
            listed.extend(keys.iter().map(|key| Bytes::copy_from_slice(key)));
        }
        Ok((pager.position().map_or(0, KeyOrder::cursor), listed))
    }

    /// Whether a key is in one of the partitions.
    fn has(&self, key: &[u8]) -> bool {
        let partition =
            self.node().record(|it| Some(it?.partition_of(self.template.namespace, key)));
        partition.is_some_and(|it| self.partitions.binary_search(&it).is_ok())
    }

    fn node(&self) -> &LocalNode {
        &self.router.node
    }

    /// Creates a pager that starts at a cursor. It skips a partition that this node no longer leads, because the new
    /// leader lists its keys.
    pub fn pager(&self, cursor: u64) -> Pager {
        let hash = u32::try_from(cursor & u64::from(u32::MAX)).unwrap_or(0);
        let partitions = self.partitions.iter().copied();
        Pager::new(self.node(), &self.router.page_budget, &self.template, partitions)
            .starting_at(cursor >> 32, hash)
    }

    /// Like [`Pager::next_page`], with an error reply for a failure.
    pub async fn next_page(&self, pager: &mut Pager, wanted: usize) -> Result<KeysPage, Reply> {
        let page = pager.next_page(wanted).await;
        page.map_err(|failure| failure::reply(&failure, self.template.namespace, self.node()))
    }
}

/// The memory of these keys in a reply.
fn reply_bytes(keys: &[Bytes]) -> usize {
    keys.iter().map(|key| size_of::<Reply>() + key.len()).sum()
}

/// Selects the keys that match a pattern. Matching can be slow, so it yields to other tasks regularly.
struct Sieve {
    node: LocalNode,
    pattern: Glob,
    /// The start of every match.
    prefix: Bytes,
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
        let prefix = Bytes::copy_from_slice(literal_prefix(pattern));
        Ok(Self { node: node.clone(), pattern: Glob::new(pattern), prefix, steps: 0 })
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
    let query = KeyQuery { pattern: Bytes::copy_from_slice(call.get(1)), only: None };
    let walk = Walk::narrow(call.connection)?;
    let (connection, bytes_max) =
        (call.connection.clone(), call.router().settings.output_bytes_max);
    Ok(Route::Task(Box::pin(async move {
        let keys = match walk.list_at_one_moment(&connection, query, bytes_max).await {
            Ok(keys) => keys,
            Err(error) => return error,
        };
        // The keys have the same bytes in both protocols.
        let mut encoded = Vec::new();
        Reply::put_array_header(&mut encoded, keys.len());
        for key in keys {
            Reply::Bulk(key).encode(Protocol::Resp2, &mut encoded);
        }
        Reply::Encoded(Bytes::from(encoded).into())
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
        let (next, mut keys) = match walk.scan(cursor, &options).await {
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
            Some(Some(only)) => match walk.existing(keys, Some(only)).await {
                Ok(picked) => keys = picked.into_iter().map(|it| it.0).collect(),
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

impl Walk {
    /// Reads these keys, and returns those that exist with this type, or with any. Each comes with its deadline, or 0.
    /// The reads are silent, so they pass a hold.
    async fn existing(
        &self,
        keys: Vec<Bytes>,
        only: Option<KeyType>,
    ) -> Result<Vec<(Bytes, u64)>, Reply> {
        let peek =
            |key: &Bytes| Request { key: key.clone(), action: Action::Peek, ..self.template };
        let (reads, mut keys) = (keys.iter().map(peek).collect(), keys.into_iter());
        let mut picked = Vec::new();
        let pick = |outcome| match outcome {
            Outcome::Found(found) => {
                let is_wanted =
                    found.key_type().is_some_and(|it| only.is_none_or(|only| only == it));
                let expires_ms = found.versions.first().map_or(0, |it| it.expires_ms);
                picked.extend(keys.next().filter(|_| is_wanted).map(|key| (key, expires_ms)));
                Ok(())
            }
            Outcome::Failed(failure) => {
                Err(failure::reply(&failure, self.template.namespace, self.node()))
            }
            _ => Err(mismatch()),
        };
        let submit = |read, reply| self.node().submit_silently(read, reply);
        self.node().for_each_by(reads, &submit, pick).await.map(|()| picked)
    }

    /// Returns the next cursor, and the keys from this cursor on. As in Redis, `COUNT` limits the live keys that are
    /// examined, whether they match or not.
    async fn scan(&self, cursor: u64, options: &ScanOptions) -> Result<(u64, Vec<Bytes>), Reply> {
        let mut pager = self.pager(cursor);
        pager.prefix = options.sieve.as_ref().map_or_default(|it| it.prefix.clone());
        let bytes_max = self.router.settings.output_bytes_max / SCAN_BYTES_SHARE;
        let (mut keys, mut missing, mut bytes, mut empty_pages) = (Vec::new(), options.count, 0, 0);
        while missing > 0
            && bytes <= bytes_max
            && empty_pages < SCAN_EMPTY_PAGES_MAX
            && pager.position().is_some()
        {
            let page = self.next_page(&mut pager, missing).await?;
            let live = page.keys.len() + page.omitted;
            missing = missing.saturating_sub(live);
            empty_pages += usize::from(live == 0);
            bytes += reply_bytes(&page.keys);
            keys.extend(page.keys);
        }
        Ok((pager.position().map_or(0, KeyOrder::cursor), keys))
    }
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
        let mut pager = walk.pager(0);
        while found.len() < limit && pager.position().is_some() {
            let page = walk.next_page(&mut pager, usize::MAX).await?;
            found.extend(page.keys.into_iter().filter(in_slot));
        }
        found.truncate(limit);
        Ok(found)
    })
}
